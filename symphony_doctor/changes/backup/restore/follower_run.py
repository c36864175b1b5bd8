"""The part of a restore's execution for the followers: the streams that mirror or source a restored stream."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Iterator, Mapping
from contextlib import AbstractAsyncContextManager, nullcontext, suppress

import msgspec
from msgspec.structs import replace

from symphony_doctor.changes.backup.restore.history import MIRROR, Recorder
from symphony_doctor.changes.backup.restore.origins import Key, in_waves
from symphony_doctor.changes.backup.restore.plan import RestorePlan, StreamDecision
from symphony_doctor.changes.backup.restore.result import RestoreResult
from symphony_doctor.changes.backup.restore.sources import (
    LastCopied,
    last_copied,
    may_lag,
    positions,
    remove_starts,
    wait_until_filled,
    with_equivalent_filters,
    with_starts,
)
from symphony_doctor.changes.backup.restore.stream import SUBJECTS, LoadedStream
from symphony_doctor.changes.jetstream.client import JetStreamClient
from symphony_doctor.changes.jetstream.errors import FAILURES, RequestFailed
from symphony_doctor.changes.session.temporary_keys import AccountClients, RenewableLogin
from symphony_doctor.formats.backup_manifest import SavedStream
from symphony_doctor.formats.nats.api_responses import Config, StreamInfo
from symphony_doctor.model.action import Access
from symphony_doctor.model.server_versions import SOURCE_MOVES_BACK, SOURCE_POSITIONS
from symphony_doctor.safety.ledger import settings_changed
from symphony_doctor.sources.backups import Backup

_POSITION_ERROR = "Cannot keep the position of {} in its source: {}"


class _RestoredOrigin(msgspec.Struct, frozen=True):
    """A stream that is being restored, as seen by the sources that copy from it.

    A source's position is the origin's sequence up to which it has copied.
    """

    last_seq: int
    has_unrelated_sequences: bool
    """whether the sources have copied from a stream that shares only its name with the saved one"""
    may_have_moved_back: bool
    """in a rollback: whether the server may have moved the sources back to the end of what the failed restore loaded"""

    def has_position(self, position: int) -> bool:
        """Tell whether a source's position is a sequence of the restored stream."""
        return 0 < position <= self.last_seq and not self.has_unrelated_sequences

    def start_after(self, position: int) -> int:
        """Return where a source must continue: after its position if the stream has that, or else after its end."""
        return position + 1 if self.has_position(position) else self.last_seq + 1

    def can_resume(self, position: int, stored_seq: int) -> bool:
        """Tell whether a source continues correctly by itself, after ``stored_seq``, the last message it stored."""
        may_repeat = self.may_have_moved_back and stored_seq <= position
        return self.has_position(position) and stored_seq <= self.last_seq and not may_repeat


class FollowerHandler:
    """Orders the mirrors of one restore, and keeps the positions of sources. Its requests raise ``RequestFailed``."""

    def __init__(
        self, backup: Backup, plan: RestorePlan, clients: AccountClients, recorder: Recorder, result: RestoreResult
    ) -> None:
        """Prepare to handle the followers in one restore: the streams that mirror or source a restored stream."""
        self._backup = backup
        self._plan = plan
        self._clients = clients
        self._recorder = recorder
        self._result = result
        self._update_lock = asyncio.Lock()
        """serializes the updates of followers, because several origins of one can be restored at once"""
        self._logins = dict[str, RenewableLogin]()
        """the logins to the followers' accounts, by public key; they last for the whole restore"""
        self._planned = {step.saved.key: step.saved for step in plan.streams if step.action.changes}
        """the saved streams that the plan restores"""
        self._loaded_last_seq = dict[Key, int]()
        """the last sequence of each stream that this run has loaded"""
        self._first_positions = dict[tuple[Key, int], int]()
        """the origin's sequence that a source had reached before the restore, by stream and index of the source"""
        self._opened_with: dict[Key, tuple[Config, dict[int, int]]] = {}
        """for each stream opened to clients, its configuration and the added start sequences by source index"""

    def log_in(self, account: str) -> AbstractAsyncContextManager[RenewableLogin]:
        """Log in to an account, or reuse the login of ``prepare``: an account can have only one temporary key."""
        login = self._logins.get(account)
        return nullcontext(login) if login else self._clients.log_in(Access(account, SUBJECTS))

    async def prepare(self) -> None:
        """Record the mirrors, and log in to the accounts of the streams that stay and source a restored stream.

        If such a login fails, the origins of that stream are marked as failed, and are not restored.
        """
        plan = self._plan
        self._record_mirrors()
        for follower in plan.followers:
            try:
                self._logins[follower.account] = await self._clients.enter_async_context(self.log_in(follower.account))
            except FAILURES as error:
                reason = _POSITION_ERROR.format(plan.label(follower.key), error)
                for origin_key in self._planned.keys() & plan.index.origins(follower):
                    self._result.failed[plan.label(origin_key)] = reason

    def _record_mirrors(self) -> None:
        """Write the definition of each mirror that the plan rebuilds to the journal, before any is deleted.

        The backup may lack such a mirror, so after an interruption only the journal lets a later run create it
        again.
        """
        entries = []
        for step in self._plan.streams:
            mirror = step.saved
            if mirror.key not in self._plan.mirrors:
                continue
            title = f"Record the definition of mirror {self._plan.label(mirror.key)}"
            # the rebuild is allowed unless it still awaits a confirmation; ``confirm_with`` is the word to type for
            # that
            is_allowed = not step.confirm_with
            definition = msgspec.json.encode((mirror, is_allowed)).decode()
            entries.append(
                self._recorder.entry(MIRROR, title, account=mirror.account, stream=mirror.name, definition=definition)
            )
        self._recorder.journal.append(*entries)

    def rounds(self) -> Iterator[list[StreamDecision]]:
        """Yield the plan's stream steps in rounds, so that a mirror is rebuilt only after its origin is restored.

        The caller must finish a round before it takes the next, because each round depends on the results so far. A
        round omits the streams that have already failed, and the mirrors whose origin should have been restored and
        was not.
        """
        plan = self._plan
        origins_by_stream = {key: plan.index.origins(saved) for key, saved in self._planned.items()}
        round_by_stream = self._assign_rounds(origins_by_stream)
        for round_number in sorted({0, *round_by_stream.values()}):
            skipped = self._streams_to_skip(origins_by_stream)
            steps = [step for step in plan.streams if round_by_stream.get(step.saved.key, 0) == round_number]
            yield [step for step in steps if step.saved.key not in skipped]

    def _streams_to_skip(self, origins_by_stream: Mapping[Key, list[Key]]) -> set[Key]:
        """Return the streams that have failed so far, and the mirrors whose origin is planned but not restored.

        ``origins_by_stream`` has every stream that the plan restores, with the streams that it copies from.
        """
        plan = self._plan
        not_restored = origins_by_stream.keys() - self._result.restored.keys()
        without_origin = {key for key in plan.mirrors if not_restored.intersection(origins_by_stream.get(key, ()))}
        failed = {key for key in origins_by_stream if plan.label(key) in self._result.failed}
        return without_origin | failed

    def _assign_rounds(self, origins_by_stream: Mapping[Key, list[Key]]) -> dict[Key, int]:
        """Return the number of the round in which each stream is restored, starting at 0.

        Each round costs a login to its accounts, so a stream shares the round of its latest origin. Only a mirror that
        is rebuilt comes one round later.
        """
        round_by_stream = dict[Key, int]()
        for wave in in_waves(origins_by_stream, lambda key: origins_by_stream[key]):
            for key in wave:
                origin_rounds = [round_by_stream.get(origin, 0) for origin in origins_by_stream[key]]
                round_by_stream[key] = max(origin_rounds, default=0)
                if key in self._plan.mirrors:
                    round_by_stream[key] += 1
        return round_by_stream

    async def move_sources(self, origin: SavedStream, loaded: LoadedStream | None = None) -> None:
        """Make each existing stream that sources ``origin`` continue at the right message when that origin is restored.

        Without this, such a stream could skip messages or copy them twice. Which moment is right for the change
        depends on the server, so call this twice: before the origin is loaded, and afterwards with ``loaded``.

        A failure raises ``RequestFailed``. If ``origin`` is being rolled back, it only becomes a note in the result.
        """
        for follower in self._plan.followers:
            if origin.key not in self._plan.index.origins(follower):
                continue
            try:
                async with self._update_lock, self._clients.connect(self._logins[follower.account]) as client:
                    await self._move_follower(client, follower.key, origin, loaded)
            except FAILURES as error:
                reason = _POSITION_ERROR.format(self._plan.label(follower.key), error)
                if not self._is_rollback(origin):
                    raise RequestFailed(reason) from None
                # nothing may prevent a rollback
                self._result.notes.append(reason)

    def _is_rollback(self, saved: SavedStream) -> bool:
        """Tell whether a stream is not that of the plan, but the copy of a replaced one, loaded after a failure."""
        return saved is not self._planned.get(saved.key)

    async def _move_follower(
        self, client: JetStreamClient, key: Key, origin: SavedStream, loaded: LoadedStream | None
    ) -> None:
        """Update the sources of the existing stream ``key``, so that it skips and repeats no message of ``origin``.

        That origin is being restored. A source's position is the origin's sequence up to which it has copied. The
        source must continue after its position if the restored origin has that sequence, and otherwise after the
        origin's end.

        This is called twice: before the origin is loaded, when ``loaded`` is ``None``, and afterwards.

        - A server from NATS 2.15 on can detect that the origin is a new stream, and then uses the source's start
          sequence. So the first call sets one.
        - Any other server resumes after the last message that the stream stores from the source. If that is the wrong
          place, the second call changes the source's filters, so that the server ignores that message, and sets a
          start.

        In a rollback, ``origin`` is the replaced stream, which is loaded again after a failed restore.
        """
        account, name = key
        info = await client.stream(name)
        restored_origin = self._describe_origin(origin, loaded)
        sources = info.config.get("sources") or []  # changes to this list also change ``info.config``
        is_new_server = info.version in SOURCE_POSITIONS

        reported_positions = await positions(client, info)
        last_messages = await last_copied(client, info.name, sources)
        start_by_index = {}
        for index, last_message in enumerate(last_messages):
            if not self._depends_on_restore(account, sources[index], origin):
                continue
            current_position = _estimate_position(info, index, reported_positions[index], last_message.origin_seq)
            # the position from the first call counts, because the restore itself can move the source
            position = self._first_positions.setdefault((key, index), current_position)
            start = restored_origin.start_after(position)

            if _detects_new_origin(last_message, is_new_server=is_new_server):
                if not loaded:
                    start_by_index[index] = start
            elif loaded and not restored_origin.can_resume(position, last_message.origin_seq):
                sources[index] = with_equivalent_filters(sources[index], loaded.loaded_at)
                start_by_index[index] = start

        await _apply_starts(client, info.config, start_by_index, loaded, is_new_server=is_new_server)

    def _depends_on_restore(self, account: str, source: Config, origin: SavedStream) -> bool:
        """Tell whether the restore of ``origin`` can move a source of a stream in ``account`` to the wrong message.

        That is so if the source copies from that origin, unless it names a consumer, which keeps the position itself.
        """
        return self._plan.index.find(account, source) == origin.key and not source.get("consumer")

    def _describe_origin(self, origin: SavedStream, loaded: LoadedStream | None) -> _RestoredOrigin:
        """Return the facts about an origin that decide where sources continue. ``loaded`` is set after its load."""
        is_rollback = self._is_rollback(origin)
        return _RestoredOrigin(
            last_seq=loaded.last_seq if loaded else origin.last_seq,
            has_unrelated_sequences=not is_rollback and bool(self._plan.recreated.get(origin.key)),
            may_have_moved_back=is_rollback and self._plan.version in SOURCE_MOVES_BACK,
        )

    async def before_opening(self, client: JetStreamClient, loaded: LoadedStream) -> Config:
        """Return the configuration that opens a restored stream to clients, after preparing the streams around it.

        A mirror first copies its origin. The existing streams that source this one are then set to continue at the
        right message. If the stream has sources itself, the configuration gives them start sequences, so that they
        continue at their saved positions. ``after_opening`` removes those again.
        """
        saved = loaded.saved
        self._loaded_last_seq[saved.key] = loaded.last_seq
        # a mirror without saved messages fills itself from its origin; the wait updates ``_loaded_last_seq``
        if saved.method == "definition" and not self._is_rollback(saved):
            await self._wait_for_mirror(client, saved)
        filled = replace(loaded, last_seq=self._loaded_last_seq[saved.key])
        await self.move_sources(saved, filled)

        config = dict(loaded.config)
        starts: dict[int, int] = {}
        if config.get("sources"):
            config["sources"], starts = await self._resume_sources(client, loaded)
        self._opened_with[saved.key] = (config, starts)
        return with_starts(config, starts)

    async def _wait_for_mirror(self, client: JetStreamClient, mirror: SavedStream) -> None:
        """Wait until a newly created mirror has copied its origin, if that origin was restored."""
        origin_key = self._plan.index.origins(mirror)[0]
        is_origin_restored = mirror.key in self._plan.mirrors or origin_key in self._loaded_last_seq
        if not is_origin_restored:
            return
        last_seq = self._loaded_last_seq.get(origin_key, mirror.last_seq)
        self._loaded_last_seq[mirror.key] = last_seq
        _, origin_name = origin_key
        # any further setting of the mirror, such as a filter or a start, can exclude messages
        copies_whole_bucket = origin_name.startswith("KV_") and mirror.config["mirror"].keys() <= {"name", "external"}
        min_messages = mirror.messages if copies_whole_bucket else 0
        await wait_until_filled(client, mirror.name, last_seq, min_messages)

    async def _resume_sources(
        self, client: JetStreamClient, loaded: LoadedStream
    ) -> tuple[list[Config], dict[int, int]]:
        """Work out how the sources of a restored stream continue where they were when it was saved.

        Return the stream's sources, some of them changed, and the start sequences that they need, by a source's index.

        A source's position is the origin's sequence up to which it has copied. By itself, a server resumes after the
        last message that the stream stores from that source. If that is not the position, the source gets other,
        equivalent filters, which make the server ignore the message. A start sequence then names the right place.
        """
        saved = loaded.saved
        origin_keys = self._plan.index.origins(saved)
        sources = list(loaded.config["sources"])
        last_messages = await last_copied(client, saved.name, sources)
        starts = {}
        for index, last_message in enumerate(last_messages):
            origin_key = origin_keys[index]
            if not self._needs_saved_position(sources[index], origin_key):
                continue
            position = _saved_position(saved, index, last_message)
            if not position:
                # neither the backup nor a stored message shows the position
                sources[index] = self._start_by_time(saved, sources[index])
                continue
            is_origin_restored = origin_key in self._loaded_last_seq
            if is_origin_restored:
                # new messages follow the end of the restored origin, even if the source had copied beyond it
                position = min(position, self._loaded_last_seq[origin_key])

            if _needs_other_filters(saved, last_message, position, is_origin_restored=is_origin_restored):
                sources[index] = with_equivalent_filters(sources[index], loaded.loaded_at)
            if _needs_start_sequence(saved, last_message, position):
                starts[index] = position + 1
        return sources, starts

    def _needs_saved_position(self, source: Config, origin_key: Key) -> bool:
        """Tell whether a source of a restored stream must be set to the position that it had when it was saved.

        There are two exceptions. If the source names a consumer, that consumer keeps the position. If its origin was
        created again since the backup and is not restored, the sequences there belong to other messages.
        """
        has_unrelated_sequences = origin_key in self._plan.recreated and origin_key not in self._loaded_last_seq
        return not source.get("consumer") and not has_unrelated_sequences

    def _start_by_time(self, saved: SavedStream, source: Config) -> Config:
        """Return a source of a restored stream, set to start at the time of the stream's last saved message.

        This is the fallback if the source's position in its origin is unknown, and is what servers before 2.15 do.
        The source is returned unchanged if the stream has never dropped a message, if the source has a start
        sequence, if the backup has no state of the stream (``meta``), and in a rollback.
        """
        has_dropped_messages = saved.first_seq > 1
        if not has_dropped_messages or "opt_start_seq" in source:
            return source
        if not saved.meta or self._is_rollback(saved):
            return source
        note = f"the backup has no position for source {source['name']}. It continues by time, and can skip a backlog"
        self._result.notes.append(f"Stream {self._plan.label(saved.key)}: {note}.")
        state = json.loads(self._backup.read(saved.meta))["state"]
        return {**source, "opt_start_time": state.get("last_ts")}

    async def after_opening(self, client: JetStreamClient, loaded: LoadedStream) -> list[str]:
        """Remove the temporary start sequences from the sources of a restored stream, now that it is open to clients.

        ``before_opening`` has added them, so that the sources continue at their saved positions. Return a note for
        each of those sources whose settings still differ from the saved ones.
        """
        config, starts = self._opened_with[loaded.saved.key]
        if not starts:
            return []
        final_config = with_starts(config, starts)
        is_new_server = self._plan.version in SOURCE_POSITIONS
        # after a failure, the starts stay, and the notes report them
        with suppress(RequestFailed):
            final_config = await remove_starts(client, config, starts, is_new_server=is_new_server)
        notes = []
        for index in starts:
            settings = settings_changed(loaded.config["sources"][index], final_config["sources"][index])
            if settings:
                notes.append(f"a source keeps its position through {', '.join(settings)}")
        return notes


def _detects_new_origin(last_message: LastCopied, *, is_new_server: bool) -> bool:
    """Tell whether a server will notice by itself that the origin of a source was replaced by a new stream.

    Only NATS 2.15 and later (``is_new_server``) can. If the stream stores a message from the source, the last such
    message must name the time at which its origin was created, because the server compares that time.
    """
    return is_new_server and (last_message.has_creation_time or not last_message.origin_seq)


async def _apply_starts(
    client: JetStreamClient, config: Config, starts: dict[int, int], loaded: LoadedStream | None, *, is_new_server: bool
) -> None:
    """Give the sources of a stream start sequences, by the index of a source. Do nothing if ``starts`` is empty.

    If their origin is ``loaded`` already, the sources can use the start sequences at once. So wait for that, and
    remove the start sequences again.
    """
    if not starts:
        return
    await client.update_stream(with_starts(config, starts))
    if loaded:
        await remove_starts(client, config, starts, is_new_server=is_new_server)


def _saved_position(saved: SavedStream, index: int, last_message: LastCopied) -> int:
    """Return the origin's sequence up to which the source with this index had copied at the backup; 0 if unknown."""
    recorded_position = saved.positions[index] if index < len(saved.positions) else 0
    return max(last_message.origin_seq, recorded_position)


def _resumes_wrongly(saved: SavedStream, last_message: LastCopied, position: int) -> bool:
    """Tell whether a source would skip or repeat messages if it continued after its last stored message.

    It should continue after the origin's sequence ``position``. Suppose that is 10. After a stored message 12, the
    source would skip 11 and 12. A stored message 8 matters only in a queue, which removes finished jobs: the source
    would copy the finished jobs 9 and 10 again.
    """
    would_skip = last_message.origin_seq > position
    would_repeat_jobs = 0 < last_message.origin_seq < position and saved.config["retention"] != "limits"
    return would_skip or would_repeat_jobs


def _needs_other_filters(
    saved: SavedStream, last_message: LastCopied, position: int, *, is_origin_restored: bool
) -> bool:
    """Tell whether a source's filters must change, so that the server ignores a misleading last stored message.

    From NATS 2.15 on, that message names the time at which its origin was created. A restored origin has another
    creation time, so the server then ignores the message anyway.
    """
    is_message_ignored = last_message.has_creation_time and is_origin_restored
    return _resumes_wrongly(saved, last_message, position) and not is_message_ignored


def _needs_start_sequence(saved: SavedStream, last_message: LastCopied, position: int) -> bool:
    """Tell whether a source needs a start sequence to continue after the origin's sequence ``position``.

    It needs none only if the server can rely on the last message that the stream stores from it. That message must
    exist and lead to the right place. It must not name a creation time, which can make the server ignore it.
    """
    if not last_message.origin_seq or last_message.has_creation_time:
        return True
    return _resumes_wrongly(saved, last_message, position)


def _estimate_position(info: StreamInfo, index: int, reported_seq: int, stored_seq: int) -> int:
    """Return the origin's sequence that the source with this index has reached; 0 if unknown.

    Without a ``reported_seq``, it is ``stored_seq``: that of the last message from this source that the stream stores.
    A work queue or an interest stream uses that only if the source may have messages left to copy.
    """
    if reported_seq:
        return reported_seq
    # a queue can have finished later jobs than those that it stores
    is_stored_seq_usable = info.config["retention"] == "limits" or may_lag(info, index)
    return stored_seq if is_stored_seq_usable else 0
