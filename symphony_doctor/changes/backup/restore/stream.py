"""The restore of one stream with its consumers, up to the point where it is complete and still closed."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any, BinaryIO, Final

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.changes.backup.live_stream import read_stream
from symphony_doctor.changes.backup.memory_streams import replay
from symphony_doctor.changes.backup.restore.consumers import (
    restore_consumers,
    restore_replicas,
    settings_for_upload,
    with_inherited_replicas,
)
from symphony_doctor.changes.backup.restore.plan import backup_id
from symphony_doctor.changes.backup.saved_gaps import gap_after_loading
from symphony_doctor.changes.backup.shortfall import require_messages
from symphony_doctor.changes.jetstream.client import JetStreamClient
from symphony_doctor.changes.jetstream.closing import for_restore, reopened
from symphony_doctor.changes.jetstream.errors import NAME_TAKEN, NO_ROOM, Code, RequestFailed, ignoring
from symphony_doctor.changes.jetstream.scaling import scale
from symphony_doctor.changes.jetstream.snapshots import SnapshotHeader, upload
from symphony_doctor.common.polling import poll
from symphony_doctor.formats.backup_manifest import SavedFile, SavedStream
from symphony_doctor.formats.nats.api_responses import Config, StreamContents, StreamInfo
from symphony_doctor.formats.nats.s2 import S2Error
from symphony_doctor.formats.nats.stream_archive import TAR, Archive
from symphony_doctor.model.server_versions import NEW_ARCHIVES
from symphony_doctor.safety.ledger import StreamCopy
from symphony_doctor.sources.backups import Backup, reason_of

SUBJECTS: Final = ("$JS.API.>", "$JS.SNAPSHOT.>", "$JS.ACK.>", "_symphony_doctor.>")
"""The subjects that a restore publishes to."""

LIMITS_OF_TIER: Final = NO_ROOM | {Code.NO_TIER, Code.MAX_BYTES_REQUIRED, Code.MAX_BYTES_EXCEEDED}
"""Errors of an account that has no tier for one replica, or no room in it."""

_MAX_ATTEMPTS: Final = 10
"""A name can be taken by a client, or for 5 s by a restore that the server has yet to abandon."""

_SERVE_SECONDS: Final = 30.0
_SETTLE_SECONDS: Final = 3.0
"""Seconds to wait for replicas before the ledger takes over, which asks every server and less often."""

_POLL_SECONDS: Final = 0.05
_PAUSE_SECONDS: Final = 0.25


MakeWay = Callable[[], Awaitable[None]]
"""Frees the name of the stream that is being restored."""


class UploadOptions(Struct, frozen=True):
    """The closed configuration for an upload, and whether the archive announces no size."""

    config: Config
    is_unsized: bool = False


class LoadedStream(Struct, frozen=True):
    """A stream that is restored, but still closed to clients, and whose consumers are held.

    ``config`` opens it. The ledger compares each replica with ``expected``. ``loaded_at`` is by the server's clock.
    """

    saved: SavedStream
    config: Config
    expected: StreamCopy
    messages: int
    last_seq: int
    loaded_at: str
    notes: tuple[str, ...]
    has_expired: bool = False
    gap: str = ""
    """a description of the data that it lacks, by the counts of the cluster that was saved"""


class Loader(Struct, frozen=True):
    """Restores streams of a backup through a client of their account. ``advance`` gets the bytes that are sent."""

    client: JetStreamClient
    backup: Backup
    version: str
    advance: Callable[[int], None] = lambda _: None

    async def load(self, saved: SavedStream, replicas: int, make_way: MakeWay) -> LoadedStream:
        """Restore a saved stream with its consumers and ``replicas``, check its counts, and leave it closed to clients.

        The result has the configuration that opens the stream, and the state that the caller should find on each
        replica first. ``make_way`` is called whenever the stream's name is taken. Raises ``RequestFailed``.
        """
        uploaded, current_replicas = await self._upload_within_limits(saved, replicas, make_way)
        counted = await require_messages(saved, self.backup, uploaded)
        return await self._complete(saved, uploaded, counted, current_replicas, replicas, is_in_use=False)

    async def resume(self, saved: SavedStream, replicas: int) -> LoadedStream:
        """Do the same as ``load`` with the stream that an earlier attempt has uploaded, and keep its consumers."""
        live = await read_stream(self.client, saved.name)
        # a queue has removed the messages that were consumed since
        consumed = replace(saved, consumers=replace(live, consumers=live.consumers + live.ephemeral).saved_consumers)
        counted = await require_messages(consumed, self.backup, live.info)
        # this also ends an interrupted scaling
        await scale(self.client, saved.name, replicas)
        return await self._complete(saved, live.info, counted, replicas, replicas, is_in_use=True)

    async def _complete(
        self,
        saved: SavedStream,
        uploaded: StreamInfo,
        counted: tuple[int, list[str]],
        current_replicas: int,
        replicas: int,
        *,
        is_in_use: bool,
    ) -> LoadedStream:
        """Give an uploaded stream its consumers and ``replicas``. ``counted`` is the result of ``require_messages``."""
        message_count, expiry_notes = counted
        info = await self._wait_until_settled(saved.name, current_replicas)
        last_seq = max(uploaded.state.last_seq, info.state.last_seq)
        consumers, consumer_notes = await restore_consumers(
            self.client,
            with_inherited_replicas(saved),
            self.version,
            in_archive=uploaded.state.consumer_count,
            last_seq=last_seq,
            is_in_use=is_in_use,
        )
        if current_replicas != replicas:
            await scale(self.client, saved.name, replicas)
        consumers = await restore_replicas(self.client, saved, consumers)

        # a stream that is created from its definition has no saved messages to compare
        expected_state = StreamContents(0, 0, 0, 0) if saved.method == "definition" else uploaded.state
        expected = StreamCopy(
            name=saved.name,
            config={**info.config, "num_replicas": replicas},  # with the defaults that the server has added
            created="",
            messages=expected_state.messages,
            first=expected_state.first_seq,
            last=expected_state.last_seq,
            leader="",
            members=(),
            consumers=tuple(consumers),
        )
        # a count of the keys shows whether the backup lacks some, but only if none has expired
        gap = "" if expiry_notes else gap_after_loading(self.backup, saved, uploaded.state)
        return LoadedStream(
            saved=saved,
            config={**reopened(saved.config), "num_replicas": replicas},
            expected=expected,
            messages=message_count,
            last_seq=last_seq,
            loaded_at=info.ts or info.created,
            notes=(*expiry_notes, *consumer_notes),
            has_expired=bool(expiry_notes),
            gap=gap,
        )

    def upload_options(self, saved: SavedStream, replicas: int) -> Iterator[UploadOptions]:
        """Yield the configurations with which to try a stream's upload, until the account's limits accept one.

        One replica comes first, then the final count (``replicas``). Each is tried with the saved limits first, and
        then with variants for which the server reserves less storage. There are three reasons to start with one:

        - Before NATS 2.14.8 and 2.15.1, an empty replica can win an election during the upload. The server that
          receives the archive can then crash (jetstream_cluster.go, ``monitorStream``).
        - Before 2.15, messages that are published again must not enter a Raft log. A replica that restarts would apply
          them without the transform of their subjects.
        - The leader of a replicated upload has a creation time of its own until it restarts. A stream that sources this
          one, now or later, then takes it for a new stream, and copies all messages again.
        """
        consumers_in_archive = self.head(saved).state.get("consumer_count", 0)
        consumer_count = max(len(saved.consumers), consumers_in_archive)
        # the stream is uploaded without its subjects, so that clients cannot write to it until it is verified
        closed_config = for_restore(reopened(saved.config), backup_id(self.backup.manifest), consumer_count)
        # a stream without an archive is only created
        for count in dict.fromkeys((1, replicas) if saved.archive else (replicas,)):
            config = {**closed_config, "num_replicas": count}
            yield UploadOptions(config)
            yield from self._options_that_reserve_less(saved, config)

    def _options_that_reserve_less(self, saved: SavedStream, config: dict[str, Any]) -> Iterator[UploadOptions]:
        """Yield the variants of a stream's ``config`` for whose upload the server reserves less storage.

        Before NATS 2.15, an archive is a tar file, and the server reserves both its unpacked size and the stream's
        max_bytes. So the variants have no max_bytes, or a lower one. For a later archive, the server reserves the size
        that the upload announces, so the variant announces none.
        """
        tar_size = self.unpacked_size(saved)
        is_tar_file = bool(tar_size)
        if not is_tar_file:
            if saved.archive and not self.replays(saved):
                yield UploadOptions(config, is_unsized=True)
            return
        max_bytes = config.get("max_bytes", -1)
        if max_bytes > 0:
            yield UploadOptions({**config, "max_bytes": -1})
            if tar_size < max_bytes:
                yield UploadOptions({**config, "max_bytes": tar_size})

    def replays(self, saved: SavedStream) -> bool:
        """Tell whether the messages are published again, because the server cannot read their archive."""
        return saved.method == "messages" and self.version not in NEW_ARCHIVES

    def head(self, saved: SavedStream) -> SnapshotHeader:
        """Return the backup.json of a stream. Raises ``RequestFailed``."""
        if saved.meta is None:
            return SnapshotHeader(saved.config, {})
        try:
            return msgspec.json.decode(self.backup.read(saved.meta), type=SnapshotHeader)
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
            reason = reason_of(error) if isinstance(error, OSError) else error
            raise RequestFailed(f"cannot read {self.backup.folder / entry.path}: {reason}") from None

    async def _upload_within_limits(
        self, saved: SavedStream, replicas: int, make_way: MakeWay
    ) -> tuple[StreamInfo, int]:
        """Upload a stream with the first options that the limits allow. Return its STREAM.INFO and replica count.

        ``replicas`` is the final count. ``make_way`` is called whenever the stream's name is taken.
        """
        refusals = []
        for options in self.upload_options(saved, replicas):
            try:
                info = await self._upload_when_free(saved, options, make_way)
            except RequestFailed as error:
                if error.code not in LIMITS_OF_TIER:
                    raise
                refusals.append(error)
            else:
                return info, options.config["num_replicas"]
        # all options were refused; a lack of room is the most useful reason to report
        for refusal in refusals:
            if refusal.code in NO_ROOM:
                raise refusal
        raise refusals[0]

    async def _upload_when_free(self, saved: SavedStream, options: UploadOptions, make_way: MakeWay) -> StreamInfo:
        """Upload a stream. While its name is taken, call ``make_way`` and retry; the last attempt raises that error."""
        async for attempt in poll():
            if attempt.count == _MAX_ATTEMPTS:
                break
            with ignoring(*NAME_TAKEN):
                return await self._upload(saved, options)
            await make_way()
            attempt.every = _PAUSE_SECONDS * (attempt.count - 1)
        return await self._upload(saved, options)

    async def _upload(self, saved: SavedStream, options: UploadOptions) -> StreamInfo:
        """Create the stream with its messages, and return its STREAM.INFO.

        Without an archive, it is created empty. If the server cannot read the archive, the messages are published
        again.
        """
        if saved.archive is None:
            return await self.client.create_stream({**options.config, "first_seq": saved.config.get("first_seq", 0)})
        with self.archive(saved.archive) as file:
            if self.replays(saved):
                await replay(self.client, options.config, file)
                self.advance(saved.archive.size)
                return await self._wait_until_settled(saved.name, replicas=0)
            # the restore request has the configuration to use, and the stream's saved state
            head = SnapshotHeader(options.config, self.head(saved).state)
            has_consumers = saved.consumers or head.state.get("consumer_count")
            edit = partial(settings_for_upload, saved, self.version) if has_consumers else None
            return await upload(self.client, head, file, self.advance, is_unsized=options.is_unsized, edit=edit)

    async def _wait_until_settled(self, name: str, replicas: int) -> StreamInfo:
        """Return STREAM.INFO once the stream is served. Also wait briefly for its ``replicas``, unless that is 0."""
        async for attempt in poll(_SERVE_SECONDS, _POLL_SECONDS):
            # the leader confirms a restore just before it serves the stream
            info = await self.client.find_stream(name)
            if info is None:
                continue
            has_replicas = not replicas or info.is_settled(replicas)
            if has_replicas or attempt.waited > _SETTLE_SECONDS:
                return info
        raise RequestFailed("the server has removed the stream after its restore")
