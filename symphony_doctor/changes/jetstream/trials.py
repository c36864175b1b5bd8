"""Trials that show whether the servers would load a stream, while a stream of its name is still in use.

A trial stream has another name, accepts no message of a client, delivers none, and keeps one message at most. So it
needs almost no room. Each function raises ``RequestFailed`` with the server's reason for a refusal.
"""

from __future__ import annotations

import hashlib
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager
from typing import BinaryIO, Final

from msgspec.structs import replace

from symphony_doctor.changes.jetstream.client import JetStreamClient
from symphony_doctor.changes.jetstream.closing import TRIAL, for_restore
from symphony_doctor.changes.jetstream.concurrency import for_each
from symphony_doctor.changes.jetstream.connection import RESPONSE_TIMEOUT_SECONDS
from symphony_doctor.changes.jetstream.errors import NAME_TAKEN, Code, RequestFailed, ignoring
from symphony_doctor.changes.jetstream.snapshots import SnapshotHeader, upload
from symphony_doctor.formats.nats.api_responses import Config, ListPage

_OTHER_NAME: Final = "stream names do not match"
"""The server has unpacked all of a tar file. Its checksums depend on the name, so a trial can get no further."""


def trial_name(name: str) -> str:
    """Return the name of the trial stream for a stream."""
    return TRIAL + hashlib.sha256(name.encode("utf-8", "replace")).hexdigest()[:12]


@asynccontextmanager
async def trial_stream(client: JetStreamClient, config: Config, *further_keys: str) -> AsyncIterator[Config]:
    """Yield the configuration of a trial stream: a tiny one that tests whether the servers would accept ``config``.

    It has the storage, replicas and placement of the original, and the settings that ``further_keys`` name. The
    caller creates the stream. A stream of its name is deleted before and afterwards.
    """
    copied_keys = ("storage", "num_replicas", "placement", *further_keys)
    copied_settings = {key: config[key] for key in copied_keys if key in config}
    # an account can require max_bytes, so it is 1 if the original has this limit, and otherwise -1 (unlimited)
    limits = {"max_msgs": 1, "max_bytes": min(1, config.get("max_bytes", -1))}
    name = trial_name(config["name"])
    client = replace(client, seconds=RESPONSE_TIMEOUT_SECONDS)
    await client.delete_stream(name)
    try:
        yield for_restore({**limits, **copied_settings, "name": name}, "trial")
    finally:
        await client.delete_stream(name)


async def try_archive(client: JetStreamClient, config: Config, archive: BinaryIO, state: Config) -> None:
    """Let a server read every message of an archive."""
    async with trial_stream(client, config) as trial:
        try:
            await upload(client, SnapshotHeader(trial, state), archive, is_unsized=True)
        except RequestFailed as error:
            if _OTHER_NAME not in error.reason:
                raise


async def try_settings(client: JetStreamClient, config: Config, *, is_clustered: bool) -> None:
    """Test whether the server would accept ``config`` if the existing stream of its name were deleted.

    Nothing is changed. The test is a request to restore the stream, which must fail because the stream exists.
    Raises ``RequestFailed`` if the server refuses it for another reason, or if another stream has one of its
    subjects.
    """
    name = config["name"]
    # the server checks settings and limits before it finds the name taken, so that error means success
    expected_errors = set(NAME_TAKEN)
    if not is_clustered:
        # a single server counts the reservations of both the existing and the new stream
        expected_errors |= {Code.NO_STORAGE, Code.NO_MEMORY}
    with ignoring(*expected_errors):
        await client.read(f"$JS.API.STREAM.RESTORE.{name}", object, SnapshotHeader(config, {}))
    for subject in config.get("subjects") or ():
        page = await client.read("$JS.API.STREAM.NAMES", ListPage[str], {"subject": subject})
        if other_streams := set(page.streams or ()) - {name}:
            raise RequestFailed(f"stream {min(other_streams)} has its subject {subject}")


async def try_consumers(client: JetStreamClient, stream: str, configs: Iterable[Config]) -> None:
    """Let the server validate the settings of consumers, without creating any. Raises ``RequestFailed`` for a refusal.

    Each configuration is sent as an update of a consumer that does not exist. The server checks the settings first.
    """

    async def try_consumer(config: Config) -> None:
        # no consumer has this name; 0 replicas means as many as the stream has
        trial_config = {**config, "name": trial_name(stream), "num_replicas": 0}
        if "durable_name" in config:
            trial_config["durable_name"] = trial_name(stream)
        try:
            await client.update_consumer(stream, trial_config)
        except RequestFailed as error:
            consumer_name = config.get("durable_name") or config.get("name")
            raise type(error)(f"consumer {consumer_name}: {error.reason}") from None

    await for_each(try_consumer, configs)
