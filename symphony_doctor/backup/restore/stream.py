"""The restore of one stream with its consumers, up to the point where it is complete and still closed."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import BinaryIO, Final

import msgspec
from msgspec import Struct

from symphony_doctor.backup.memory_streams import replay
from symphony_doctor.backup.restore.capacity import consumer_replicas
from symphony_doctor.backup.restore.consumers import restore_consumers
from symphony_doctor.backup.restore.plan import backup_id
from symphony_doctor.backup.saved_gaps import gap_after_loading
from symphony_doctor.backup.shortfall import require_messages
from symphony_doctor.formats.backup_manifest import SavedFile, SavedStream
from symphony_doctor.formats.nats.s2 import S2Error
from symphony_doctor.formats.nats.stream_archive import NEW_ARCHIVES, TAR, Archive
from symphony_doctor.jetstream.client import JetStream
from symphony_doctor.jetstream.closing import for_restore, reopened
from symphony_doctor.jetstream.errors import NAME_TAKEN, NO_ROOM, Code, RequestFailed, ignoring
from symphony_doctor.jetstream.responses import Config, State, StreamInfo
from symphony_doctor.jetstream.scaling import scale
from symphony_doctor.jetstream.snapshots import Head, upload
from symphony_doctor.polling import poll
from symphony_doctor.safety.ledger import StreamCopy
from symphony_doctor.sources.backups import Backup, reason_of

SUBJECTS: Final = ("$JS.API.>", "$JS.SNAPSHOT.>", "$JS.ACK.>", "_symphony_doctor.>")
"""The subjects that a restore publishes to."""

LIMITS_OF_TIER: Final = NO_ROOM | {Code.NO_TIER, Code.MAX_BYTES_REQUIRED, Code.MAX_BYTES_EXCEEDED}
"""Errors of an account that has no tier for one replica, or no room in it."""

_ATTEMPTS: Final = 10
"""A name can be taken by a client, or for 5 s by a restore that the server has not given up yet."""

_SERVED: Final = 30.0
_SETTLED: Final = 3.0
"""Seconds to wait for replicas before the ledger takes over, which asks every server and less often."""

_POLL: Final = 0.05
_PAUSE: Final = 0.25


MakeWay = Callable[[], Awaitable[None]]


class UploadOptions(Struct, frozen=True):
    """The closed configuration for an upload, and whether the archive announces no size."""

    config: Config
    is_unsized: bool = False


class Loaded(Struct, frozen=True):
    """A closed stream. ``expected`` is for the ledger, and ``config`` opens the stream. ``at`` is the server's time."""

    saved: SavedStream
    config: Config
    expected: StreamCopy
    messages: int
    last: int
    at: str
    notes: tuple[str, ...]
    has_expired: bool = False
    gap: str = ""
    """what it lacks, by the counts of the cluster that was saved"""


class Loader(Struct, frozen=True):
    """Restores streams of a backup through a client of their account. ``advance`` gets the bytes that are sent."""

    client: JetStream
    backup: Backup
    version: tuple[int, ...]
    advance: Callable[[int], None] = lambda _: None
    sourced: frozenset[tuple[str, str]] = frozenset()
    """the streams that are a source of another one"""

    async def load(self, saved: SavedStream, replicas: int, make_way: MakeWay) -> Loaded:
        """Restore a stream, closed. ``make_way`` is called whenever its name is taken. Raises ``RequestFailed``."""
        config = {**reopened(saved.config), "num_replicas": replicas}
        info, first = await self._upload_somehow(saved, replicas, make_way)
        state = info.state
        (count, gone) = await require_messages(saved, self.backup, info)
        if first < consumer_replicas(saved):
            await scale(self.client, saved.name, first := replicas)
        info = await self._settled(saved.name, first)
        last = max(state.last_seq, info.state.last_seq)
        consumers, notes = await restore_consumers(
            self.client,
            saved,
            in_archive=state.consumer_count,
            last=last,
            can_reset=self.version >= NEW_ARCHIVES,
        )
        if first != replicas:
            await scale(self.client, saved.name, replicas)
        counts = State(0, 0, 0, 0) if saved.method == "definition" else state
        # the server has added its defaults to the configuration
        stored = {**info.config, "num_replicas": replicas}
        messages = counts.messages
        start = counts.first_seq
        expected = StreamCopy(saved.name, stored, "", messages, start, counts.last_seq, "", (), {}, tuple(consumers))
        gap = "" if gone else gap_after_loading(self.backup, saved, state)
        return Loaded(saved, config, expected, count, last, info.ts or info.created, (*gone, *notes), bool(gone), gap)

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

    def ways(self, saved: SavedStream, replicas: int) -> Iterator[UploadOptions]:
        """Yield the ways to upload a stream, the best first. The later ones need less room, or another tier."""
        consumers = max(len(saved.consumers), self.head(saved).state.get("consumer_count", 0))
        closed = for_restore(reopened(saved.config), backup_id(self.backup.manifest), consumers)
        fewest = 1 if saved.archive and consumer_replicas(saved) <= 1 else replicas
        for count in dict.fromkeys((self._first_replicas(saved, replicas), replicas, fewest)):
            yield UploadOptions(config := {**closed, "num_replicas": count})
            if not (size := self.unpacked_size(saved)):
                yield from [UploadOptions(config, is_unsized=True)] if saved.archive and not self.replays(saved) else []
            elif (most := config.get("max_bytes", -1)) > 0:
                # the server reserves max_bytes and the size of the files
                yield from (UploadOptions({**config, "max_bytes": each}) for each in (-1, size) if each < most)

    def replays(self, saved: SavedStream) -> bool:
        """Tell whether the messages are published again, because the server cannot read their archive."""
        return saved.method == "messages" and self.version < NEW_ARCHIVES

    def head(self, saved: SavedStream) -> Head:
        """Return the backup.json of a stream. Raises ``RequestFailed``."""
        if saved.meta is None:
            return Head(saved.config, {})
        try:
            return msgspec.json.decode(self.backup.read(saved.meta), type=Head)
        except msgspec.DecodeError:
            raise RequestFailed(f"{self.backup.folder / saved.meta.path} is not valid") from None

    def unpacked_size(self, saved: SavedStream) -> int:
        """Return the bytes of a tar file, which include deleted messages; 0 for another archive."""
        if saved.archive is None or not saved.archive.path.endswith(TAR):
            return 0
        with self.archive(saved.archive) as file:
            return Archive(file).size

    @contextmanager
    def archive(self, entry: SavedFile) -> Iterator[BinaryIO]:
        """Open an archive. A failure to read it in the block becomes ``RequestFailed``."""
        try:
            with self.backup.open(entry) as file:
                yield file
        except (OSError, S2Error) as error:
            why = reason_of(error) if isinstance(error, OSError) else error
            raise RequestFailed(f"cannot read {self.backup.folder / entry.path}: {why}") from None

    async def _upload_somehow(self, saved: SavedStream, replicas: int, make_way: MakeWay) -> tuple[StreamInfo, int]:
        """Return the stream of the first way that the limits allow, and its replicas."""
        refusals = []
        for way in self.ways(saved, replicas):
            try:
                return await self._upload_when_free(saved, way, make_way), way.config["num_replicas"]
            except RequestFailed as error:
                if error.code not in LIMITS_OF_TIER:
                    raise
                refusals.append(error)
        raise max(refusals, key=lambda each: each.code in NO_ROOM)

    async def _upload_when_free(self, saved: SavedStream, way: UploadOptions, make_way: MakeWay) -> StreamInfo:
        async for attempt in poll():
            if attempt.count == _ATTEMPTS:
                break
            with ignoring(*NAME_TAKEN):
                return await self._upload(saved, way)
            await make_way()
            attempt.every = _PAUSE * (attempt.count - 1)
        return await self._upload(saved, way)

    async def _upload(self, saved: SavedStream, way: UploadOptions) -> StreamInfo:
        """Create the stream with its messages, and return its STREAM.INFO."""
        if saved.archive is None:
            return await self.client.create_stream({**way.config, "first_seq": saved.config.get("first_seq", 0)})
        with self.archive(saved.archive) as file:
            if self.replays(saved):
                await replay(self.client, way.config, file)
                self.advance(saved.archive.size)
                return await self._settled(saved.name, 0)
            head = Head(way.config, self.head(saved).state)
            return await upload(self.client, head, file, self.advance, is_unsized=way.is_unsized)

    async def _settled(self, name: str, replicas: int) -> StreamInfo:
        """Return STREAM.INFO when the stream has these replicas, or after a short time."""
        async for attempt in poll(_SERVED, _POLL):
            # the leader confirms a restore just before it serves the stream
            info = await self.client.find_stream(name)
            if info is not None and (not replicas or info.is_settled(replicas) or attempt.waited > _SETTLED):
                return info
        raise RequestFailed("the server has removed the stream after its restore")
