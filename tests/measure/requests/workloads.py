"""What the client does in each workload, and what its user sees of one attempt."""

from __future__ import annotations

import asyncio
import base64
import contextlib
import itertools
import traceback
from dataclasses import dataclass
from typing import Any

import nats.errors
from nats.js.errors import KeyNotFoundError

from symphony_doctor.common.polling import poll

from .baselines import BATCH
from .client import PlannedClient
from .deployment import STORED_VALUE, Deployment
from .servers import CLIENT_NODE, RefusedError

_TIMEOUT = 1.0
_ATTEMPT_TIMEOUT = 2.5
_NUMBERS = itertools.count(1)


@dataclass(frozen=True)
class Outcome:
    works: bool
    error: str = ""
    """what the user sees; empty for a wrong result"""

    def __str__(self) -> str:
        return "works" if self.works else self.error or "wrong result"


@dataclass(frozen=True)
class _Attempt:
    deployment: Deployment
    client: PlannedClient
    names: dict[str, str]
    domain: str | None
    value: bytes

    @property
    def jetstream(self):
        return self.client.jetstream(timeout=_TIMEOUT, domain=self.domain)

    async def bucket(self):
        return await self.jetstream.key_value(self.names["bucket"])


async def attempt(deployment: Deployment) -> Outcome:
    """Run the workload once on a new connection. Raises `RefusedError` if another party fails."""
    request = deployment.identities.resolve(deployment.plan["request"])
    client = PlannedClient(request)
    errors: list[str] = []

    async def log(error: Exception) -> None:
        errors.append(traceback.format_exception_only(error)[-1].strip())

    value = f"value {next(_NUMBERS)} ".encode().ljust(len(STORED_VALUE), b".")
    context = _Attempt(deployment, client, request["names"], request["options"].get("domain"), value)
    works = False
    try:
        async with asyncio.timeout(_ATTEMPT_TIMEOUT):
            await client.connect(
                deployment.lab.urls(CLIENT_NODE),
                user_credentials=str(deployment.credentials),
                name=deployment.identities.names["user"],
                allow_reconnect=False,
                connect_timeout=_TIMEOUT,
                error_cb=log,
                inbox_prefix=request["options"].get("inbox_prefix", "_INBOX"),
            )
            works = await _WORKLOADS[deployment.plan["workload"]](context)
    except RefusedError:
        raise
    except Exception as error:  # noqa: BLE001 - the user sees whatever the library raises
        if client.is_closed and client.last_error:
            await log(client.last_error)
        await log(error)
    finally:
        with contextlib.suppress(nats.errors.Error, OSError):
            await asyncio.wait_for(client.close(), _TIMEOUT)
    return Outcome(works, "" if works else "\n".join(dict.fromkeys(errors)))


async def _is_stored(context: _Attempt, subject: str) -> bool:
    """Tell whether another user finds the client's message under its subject."""
    stream = context.deployment.plan["stream"]["name"]
    response = await context.deployment.api(f"STREAM.MSG.GET.{stream}", {"last_by_subj": subject})
    message: dict[str, Any] = response.get("message", {})
    is_deletion = subject.startswith("$KV.") and b"KV-Operation" in base64.b64decode(message.get("hdrs", ""))
    return base64.b64decode(message.get("data", "")) == context.value and not is_deletion


async def _put(context: _Attempt) -> bool:
    bucket = await context.bucket()
    await bucket.put(context.names["key"], context.value)
    return await _is_stored(context, f"$KV.{context.names['bucket']}.{context.names['key']}")


async def _get(context: _Attempt) -> bool:
    bucket = await context.bucket()
    return (await bucket.get(context.names["key"])).value == STORED_VALUE


async def _watch(context: _Attempt) -> bool:
    """Expect the current values of both keys, and then an update."""
    watcher = await (await context.bucket()).watchall()
    keys = []
    while len(keys) < 2:
        if entry := await watcher.updates(_TIMEOUT):
            keys.append(entry.key)
        elif keys:
            return False
    await context.deployment.store(context.deployment.plan["subject"], context.value)
    update = await watcher.updates(_TIMEOUT) or await watcher.updates(_TIMEOUT)
    return len(set(keys)) == 2 and update.value == context.value


async def _declare(context: _Attempt) -> bool:
    await context.jetstream.create_key_value(bucket=context.names["bucket"])
    return True


async def _read_mirror(context: _Attempt) -> bool:
    """Expect a new value of the origin to arrive."""
    await context.deployment.store(context.deployment.plan["subject"], context.value, "provider")
    bucket = await context.bucket()
    async for _ in poll(_TIMEOUT, 0.03):
        with contextlib.suppress(KeyNotFoundError):
            if (await bucket.get(context.names["key"])).value == context.value:
                return True
    return (await bucket.get(context.names["key"])).value == context.value


async def _store_object(context: _Attempt) -> bool:
    store = await context.jetstream.object_store(context.names["bucket"])
    content = context.value * 80  # two chunks
    await store.put(context.names["object"], content)
    return (await store.get(context.names["object"])).data == content


async def _publish(context: _Attempt) -> bool:
    await context.jetstream.publish(context.names["subject"], context.value)
    return await _is_stored(context, context.names["subject"])


async def _pull(context: _Attempt) -> bool:
    """Expect a batch of new messages, each once."""
    values = [context.value + bytes([number]) for number in range(BATCH)]
    for value in values:
        await context.deployment.store(context.deployment.plan["subject"], value)
    subscription = await context.jetstream.pull_subscribe_bind(context.names["consumer"], context.names["stream"])
    messages = await subscription.fetch(BATCH, timeout=_TIMEOUT)
    for message in messages:
        await message.ack_sync(_TIMEOUT)
    return [message.data for message in messages] == values


async def _call(context: _Attempt) -> bool:
    response = await context.client.request(context.names["subject"], context.value, timeout=_TIMEOUT)
    return response.data == context.value


async def _call_many(context: _Attempt) -> bool:
    inbox = await context.client.subscribe(context.client.new_inbox())
    await context.client.publish(context.names["subject"], context.value, reply=inbox.subject)
    for _ in range(BATCH):
        response = await inbox.next_msg(_TIMEOUT)
        if (response.headers or {}).get("Status") == "503":
            raise nats.errors.NoRespondersError
        if response.data != context.value:
            return False
    return True


_WORKLOADS = {
    "put": _put,
    "get": _get,
    "watch": _watch,
    "declare": _declare,
    "mirror": _read_mirror,
    "object": _store_object,
    "publish": _publish,
    "pull": _pull,
    "call": _call,
    "call-many": _call_many,
}
