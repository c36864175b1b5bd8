"""The restore of one stream with its consumers, up to the point where it is complete and still closed."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Iterator, Mapping
from typing import Any, Final

import msgspec
from msgspec import Struct
from nats.aio.client import Client

from symphony_doctor.backup.memory_streams import replay
from symphony_doctor.backup.restore_closing import Config, for_restore, reopened
from symphony_doctor.backup.restore_consumers import restore_consumers
from symphony_doctor.backup.restore_plan import NEW_ARCHIVES, backup_id
from symphony_doctor.backup.restore_room import consumer_replicas
from symphony_doctor.formats.backup_manifest import SavedStream
from symphony_doctor.jetstream.connection import Connection
from symphony_doctor.jetstream.restore_requests import Info, stream_info
from symphony_doctor.jetstream.scaling import is_settled, scale
from symphony_doctor.jetstream.servers import RequestFailed, ask_jetstream
from symphony_doctor.jetstream.stream_backup import send_archive, start_restore
from symphony_doctor.safety.ledger import StreamCopy
from symphony_doctor.sources.backups import Backup, reason_of

SUBJECTS: Final = ("$JS.API.>", "$JS.SNAPSHOT.>", "$JS.ACK.>", "_symphony_doctor.>")
"""The subjects that a restore publishes to."""

_NAME_IN_USE: Final = frozenset({10058, 10130})
_LIMITS_OF_TIER: Final = frozenset({10002, 10027, 10028, 10047, 10113, 10120, 10122})
"""Errors of an account that has no tier for one replica, or no room in it."""

_ATTEMPTS: Final = 10
"""A name can be taken by a client, or for 5 s by a restore that the server has not given up yet."""

_SERVED: Final = 30.0
_SETTLED: Final = 3.0
"""Seconds to wait for replicas before the ledger takes over, which asks every server and less often."""

_POLL: Final = 0.05
_PAUSE: Final = 0.25
_EXPIRING: Final = ("max_age", "allow_msg_ttl", "allow_msg_schedules")


class _Head(Struct):
    state: dict[str, Any]


class Loaded(Struct, frozen=True):
    """A closed stream. ``expected`` is for the ledger, and ``config`` opens the stream. ``at`` is the server's time."""

    saved: SavedStream
    config: Config
    expected: StreamCopy
    messages: int
    last: int
    at: str
    notes: tuple[str, ...]


class Loader(Struct, frozen=True):
    """Restores streams of a backup through a client of their account. ``advance`` gets the bytes that are sent."""

    client: Client
    backup: Backup
    version: tuple[int, ...]
    advance: Callable[[int], None] = lambda _: None
    sourced: frozenset[tuple[str, str]] = frozenset()
    """the streams that are a source of another one"""

    async def load(self, saved: SavedStream, replicas: int, make_way: Callable[[], Awaitable[None]]) -> Loaded:
        """Restore a stream, closed. ``make_way`` is called whenever its name is taken. Raises ``RequestFailed``."""
        config = {**reopened(saved.config), "num_replicas": replicas}
        closed = for_restore(config, backup_id(self.backup.manifest))
        first = self._first_replicas(saved, replicas)
        try:
            state = (await self._upload_when_free(saved, {**closed, "num_replicas": first}, make_way))["state"]
        except RequestFailed as error:
            if first == replicas or error.code not in _LIMITS_OF_TIER:
                raise
            first = replicas
            state = (await self._upload_when_free(saved, closed, make_way))["state"]
        if difference := next(_differences(saved, state), ""):
            raise RequestFailed(difference)
        if first < consumer_replicas(saved):
            await scale(Connection(self.client), saved.name, first := replicas)
        info = await self._settled(saved.name, first)
        last = max(state["last_seq"], info["state"]["last_seq"])
        consumers, notes = await restore_consumers(
            self.client,
            saved,
            in_archive=state.get("consumer_count", 0),
            last=last,
            can_reset=self.version >= NEW_ARCHIVES,
        )
        if first != replicas:
            await scale(Connection(self.client), saved.name, replicas)
        counts = dict.fromkeys(state, 0) if saved.method == "definition" else state
        # the server has added its defaults to the configuration
        stored = {**info["config"], "num_replicas": replicas}
        messages, start = counts["messages"], counts["first_seq"]
        expected = StreamCopy(saved.name, stored, "", messages, start, counts["last_seq"], "", (), {}, tuple(consumers))
        return Loaded(saved, config, expected, state["messages"], last, info.get("ts") or info["created"], tuple(notes))

    def _first_replicas(self, saved: SavedStream, replicas: int) -> int:
        """Return the replicas with which an archive is uploaded.

        Before 2.15 an empty replica can win an election during the upload. The server that receives the archive then
        crashes (jetstream_cluster.go, ``monitorStream``). So it starts alone, and the others copy from it.
        Messages that are published again must not enter a Raft log either: a replica that restarts would apply them
        without the transform of their subjects.

        On 2.15, the leader of a replicated upload has its own creation time until it restarts. A stream that has it as
        a source then takes it for a new stream, and copies all messages again. A single replica gets the right time.
        """
        if (self.version >= NEW_ARCHIVES and saved.key not in self.sourced) or saved.method == "definition":
            return replicas
        has_consumers = saved.method == "snapshot" or self.version >= NEW_ARCHIVES
        return replicas if has_consumers and consumer_replicas(saved) > 1 else 1

    async def _upload_when_free(
        self, saved: SavedStream, config: Config, make_way: Callable[[], Awaitable[None]]
    ) -> Info:
        attempts = 0
        while True:
            try:
                return await self._upload(saved, config)
            except RequestFailed as error:
                attempts += 1
                if error.code not in _NAME_IN_USE or attempts == _ATTEMPTS:
                    raise
            await make_way()
            await asyncio.sleep(_PAUSE * (attempts - 1))

    async def _upload(self, saved: SavedStream, config: Config) -> Info:
        """Create the stream with its messages, and return its STREAM.INFO."""
        if saved.archive is None or saved.meta is None:
            return await ask_jetstream(self.client, f"STREAM.CREATE.{saved.name}", config)
        try:
            with self.backup.open(saved.archive) as file:
                if saved.method == "messages" and self.version < NEW_ARCHIVES:
                    await replay(self.client, config, file)
                    self.advance(saved.archive.size)
                    return await self._settled(saved.name, 0)
                head = msgspec.json.decode(self.backup.read(saved.meta), type=_Head)
                target = await start_restore(self.client, {"config": config, "state": head.state})
                return await send_archive(self.client, saved.name, target, file, self.advance)
        except OSError as error:
            raise RequestFailed(f"cannot read {self.backup.folder / saved.archive.path}: {reason_of(error)}") from None
        except msgspec.DecodeError:
            raise RequestFailed(f"{self.backup.folder / saved.meta.path} is not valid") from None

    async def _settled(self, name: str, replicas: int) -> Info:
        """Return STREAM.INFO when the stream has these replicas, or after a short time."""
        began = time.monotonic()
        while True:
            # the leader confirms a restore just before it serves the stream
            info, seconds = await stream_info(self.client, name), time.monotonic() - began
            if info is not None and (not replicas or is_settled(info, replicas) or seconds > _SETTLED):
                return info
            if seconds > _SERVED:
                raise RequestFailed("the server has removed the stream after its restore")
            await asyncio.sleep(_POLL)


def _differences(saved: SavedStream, state: Mapping[str, Any]) -> Iterator[str]:
    """Compare the result of a restore with the manifest."""
    if saved.method == "definition":
        return
    messages, last = state["messages"], state["last_seq"]
    can_shrink = not saved.fingerprint or any(saved.config.get(key) for key in _EXPIRING)
    # the archive of a queue can have acknowledgements that its counts do not reflect yet
    can_shrink = can_shrink or saved.config.get("retention", "limits") != "limits"
    if last < saved.last_seq or (last == saved.last_seq and messages != saved.messages and not can_shrink):
        yield (
            f"the archive has {messages:,} messages up to sequence {last:,}; "
            f"the manifest lists {saved.messages:,} up to {saved.last_seq:,}"
        )
