"""The streams of a filled Symphony: system buckets, their mirrors in every account, extension buckets."""

from __future__ import annotations

import asyncio
import contextlib
import json
from collections.abc import Iterable
from typing import Any

import nats.errors
from nats.aio.client import Client

from symphony_doctor.changes.jetstream.errors import TEMPORARY
from symphony_doctor.common.polling import poll
from symphony_doctor.lab.errors import LabError
from symphony_doctor.lab.identity import MIRROR_API, MIRROR_DELIVERY
from symphony_doctor.model import timing

SYSTEM_BUCKETS = (
    "roles",
    "role_assignments",
    "shares",
    "licenses",
    "usage",
    "business_units",
    "enforcement",
)
EXTENSION_BUCKETS = ("ext_catalog", "ext_jobs")
_FIRST_WRITE = 30.0
"""Seconds for a write to a new bucket. On a busy machine, its first leader can be lost, and an election takes 9 s."""
_RECORDS = 5
_RETRY_SECONDS = 0.1
# A create that meets a leader change is never answered; the same create again is harmless.
_ATTEMPT_SECONDS = 1.5

Config = dict[str, Any]

_KEY_VALUE: Config = {
    "max_msgs_per_subject": 1,
    "max_bytes": -1,
    "max_msg_size": -1,
    "discard": "new",
    "allow_rollup_hdrs": True,
    "deny_delete": True,
    "allow_direct": True,
}


def system_stream(bucket: str) -> str:
    """Name the stream of one of the seven buckets."""
    return f"KV_symphony_{bucket}"


def bucket_config(stream: str, replicas: int) -> Config:
    """Describe a key-value bucket's stream as the client libraries do."""
    bucket = stream.removeprefix("KV_")
    return _KEY_VALUE | {
        "name": stream,
        "subjects": [f"$KV.{bucket}.>"],
        "storage": "file",
        "num_replicas": replicas,
        "duplicate_window": 120 * timing.NANOSECONDS,
    }


def mirror_config(stream: str, account: str, replicas: int) -> Config:
    """Describe a user's memory-backed view of a Symphony bucket, across the account boundary."""
    return _KEY_VALUE | {
        "name": stream,
        "storage": "memory",
        "num_replicas": replicas,
        "mirror_direct": True,
        "mirror": {
            "name": stream,
            "external": {"api": MIRROR_API, "deliver": f"{MIRROR_DELIVERY}.{account}"},
        },
    }


async def request(
    client: Client, subject: str, body: Config | None = None, *, within: float = 10.0, attempt: float = _ATTEMPT_SECONDS
) -> Config:
    """Send a request to the JetStream API, and return the response.

    The request is repeated for ``within`` seconds while there is no response within ``attempt`` seconds, or a
    temporary error, as from a cluster that is starting. Raises ``LabError`` then, or at once for any other error.
    """
    last_error = "no response"
    data = json.dumps(body).encode() if body is not None else b""
    async for _ in poll(within, _RETRY_SECONDS):
        try:
            message = await client.request(f"$JS.API.{subject}", data, timeout=attempt)
        except nats.errors.NoRespondersError:
            last_error = "no responders"
        except nats.errors.TimeoutError:
            pass  # keep the earlier, more specific error
        else:
            answer: Config = json.loads(message.data)
            error = answer.get("error")
            if error is None:
                return answer
            last_error = f"{error.get('code')} / {error.get('err_code')} {error.get('description')}"
            if error.get("err_code") not in TEMPORARY:
                break
    raise LabError(f"{subject}: {last_error}")


async def create_streams(client: Client, configurations: Iterable[Config]) -> None:
    """Create streams, all at once."""
    await asyncio.gather(*(request(client, f"STREAM.CREATE.{config['name']}", config) for config in configurations))


async def create_buckets(client: Client, buckets: Iterable[str], replicas: int) -> None:
    """Create key-value buckets with some records in them."""
    names = list(buckets)
    await create_streams(client, (bucket_config(name, replicas) for name in names))
    await asyncio.gather(*(put_records(client, name) for name in names))


async def put_records(client: Client, stream: str, count: int = _RECORDS) -> None:
    """Put records into a bucket, each acknowledged."""
    bucket = stream.removeprefix("KV_")
    await asyncio.gather(
        *(
            put(client, f"$KV.{bucket}.record-{number}", json.dumps({"number": number}).encode(), within=_FIRST_WRITE)
            for number in range(count)
        )
    )


async def put(client: Client, subject: str, data: bytes, *, within: float = 5.0) -> None:
    """Publish with an acknowledgement from the stream."""
    async for _ in poll(within, _RETRY_SECONDS):
        with contextlib.suppress(nats.errors.NoRespondersError, nats.errors.TimeoutError):
            response = await client.request(subject, data, timeout=2)
            if "error" not in json.loads(response.data):
                return
    raise LabError(f"{subject}: not stored")
