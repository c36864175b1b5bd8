"""Execution of a restore plan: account JWTs first, then origins before the streams that follow them."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Sequence
from contextlib import AsyncExitStack, suppress
from functools import cached_property, partial
from itertools import chain
from typing import Final

from msgspec import Struct, field
from msgspec.structs import replace

from symphony_doctor.changes.backup.restore import history as restore_history
from symphony_doctor.changes.backup.restore import holding
from symphony_doctor.changes.backup.restore.capacity import consumer_replicas, fewer_replicas, saved_replicas
from symphony_doctor.changes.backup.restore.follower_run import FollowerHandler
from symphony_doctor.changes.backup.restore.history import Recorder, RestoreHistory
from symphony_doctor.changes.backup.restore.origins import Key, in_waves
from symphony_doctor.changes.backup.restore.plan import AccountDecision, RestoreAction, RestorePlan, StreamDecision
from symphony_doctor.changes.backup.restore.replaced_streams import ReplacedStreams, RollbackCopy, has_content
from symphony_doctor.changes.backup.restore.replacing import StreamInTheWay, reopen
from symphony_doctor.changes.backup.restore.result import RestoreResult
from symphony_doctor.changes.backup.restore.stream import LIMITS_OF_TIER, LoadedStream, Loader, MakeWay
from symphony_doctor.changes.jetstream.account_edit import editing
from symphony_doctor.changes.jetstream.client import JetStreamClient
from symphony_doctor.changes.jetstream.closing import restoring
from symphony_doctor.changes.jetstream.concurrency import for_each
from symphony_doctor.changes.jetstream.errors import FAILURES, Code, RequestFailed
from symphony_doctor.changes.jetstream.ledger import Ledger, Servers, read_reached_limits
from symphony_doctor.changes.jetstream.snapshots import UPLOAD_ABANDONED_SECONDS, free_name, is_store_failure
from symphony_doctor.changes.jetstream.trials import trial_name
from symphony_doctor.changes.session import journal as journals
from symphony_doctor.changes.session.temporary_keys import AccountClients
from symphony_doctor.common.errors import JournalError
from symphony_doctor.formats.backup_manifest import SavedStream
from symphony_doctor.formats.nats.api_responses import StreamInfo
from symphony_doctor.formats.nats.jwt_change import JwtChangeError, issued_at
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import shell_line
from symphony_doctor.model.words import plural
from symphony_doctor.output.reports.stream_progress import StreamWorkProgress
from symphony_doctor.safety.ledger import DifferenceKind, LedgerDifference, LedgerRecord, settings_changed
from symphony_doctor.safety.room import Room
from symphony_doctor.sources.backups import Backup

_ACCOUNTS_AT_ONCE: Final = 16
_STREAMS_AT_ONCE: Final = 24
_LARGE_STREAM_BYTES: Final = 16 * 1024 * 1024
_LARGE_STREAMS_AT_ONCE: Final = 2
"""A leader that is too busy loses its election, and with it the restore."""

_BATCH_STREAMS: Final = 32
_BATCH_BYTES: Final = 256 * 1024 * 1024
"""Streams are opened in batches of this size. An interruption costs the batches that are under way."""

_REFUSALS_OF_REPLICAS: Final = LIMITS_OF_TIER | {Code.INVALID_CONFIG, Code.NO_PEERS, Code.NO_RESOURCES}
"""The errors that can depend on the number of replicas."""

_MAX_ATTEMPTS: Final = 3
LOGIN_LASTS: Final = 7 * 24 * 3600.0
"""Seconds: a server closes the connection of a user that expires."""


GetClient = Callable[[], Awaitable[JetStreamClient]]
"""Returns a client of an account: a new one if the connection is lost."""


class RestoreExecution(Struct, dict=True):
    """One execution of a plan. ``cluster`` has the accounts of the plan."""

    backup: Backup
    plan: RestorePlan
    cluster: Cluster
    clients: AccountClients
    system: JetStreamClient
    recorder: Recorder
    progress: StreamWorkProgress
    history: RestoreHistory
    result: RestoreResult = field(default_factory=RestoreResult)
    _cleared: set[Key] = set()
    """the streams whose names this run has found or made free"""
    _upload_slots: asyncio.Semaphore = field(default_factory=lambda: asyncio.Semaphore(_STREAMS_AT_ONCE))
    _large_upload_slots: asyncio.Semaphore = field(default_factory=lambda: asyncio.Semaphore(_LARGE_STREAMS_AT_ONCE))

    async def execute(self) -> RestoreResult:
        """Execute the plan: push the accounts' JWTs, then restore the streams. The journal records start and end.

        A failure affects only its account or stream, and is noted in the returned result.
        """
        title = f"Restore the backup {self.backup.folder.name}"
        self.recorder.write(restore_history.RESTORE, title, phase=journals.PLANNED)
        account_steps = [step for step in self.plan.accounts if step.action.changes]
        await for_each(self._push_jwt, account_steps, _ACCOUNTS_AT_ONCE)
        # ``_following`` handles the streams that mirror or source restored ones, and puts mirrors in later rounds
        await self._following.prepare()
        for steps in self._following.rounds():
            await self._restore_round(steps)
        # the run stays unfinished while mirrors remain, so that the next one does not replace their origin again
        remaining_mirrors = self.plan.mirrors - self.result.restored.keys()
        phase = journals.FAILED if self.result.failed or remaining_mirrors else journals.DONE
        self.recorder.write(restore_history.RESTORE, title, phase=phase)
        return self.result

    async def _restore_round(self, steps: Iterable[StreamDecision]) -> None:
        """Restore streams account by account. An account waits for those whose streams it mirrors or sources."""
        by_account: dict[str, list[StreamDecision]] = {}
        for step in steps:
            if step.needs_work:
                by_account.setdefault(step.saved.account, []).append(step)

        def origin_accounts(account: str) -> Iterator[str]:
            """Yield the accounts whose streams this account mirrors or sources."""
            for step in by_account[account]:
                for origin_account, _ in self.plan.index.origins(step.saved):
                    yield origin_account

        for wave in in_waves(by_account, origin_accounts):
            await for_each(self._restore_account, [by_account[account] for account in wave], _ACCOUNTS_AT_ONCE)

    @cached_property
    def _following(self) -> FollowerHandler:
        """Return the handler of the streams that mirror or source the restored ones."""
        return FollowerHandler(self.backup, self.plan, self.clients, self.recorder, self.result)

    @cached_property
    def _replaced_streams(self) -> ReplacedStreams:
        """Return the keeper of the replaced streams, which starts with the rollback copies of interrupted runs.

        It adds the folders that it writes directly to ``result.copies``.
        """
        room = Room.of_cluster(self.cluster)
        return ReplacedStreams(
            plan=self.plan,
            room=room,
            recorder=self.recorder,
            folders=dict(self.history.replaced_streams),
            copies=self.result.copies,
        )

    @property
    def _running_server_count(self) -> int:
        return sum(1 for node in self.cluster.nodes if node.is_up)

    def _fail(self, name: str, error: BaseException | str) -> None:
        """Note in the result why an account or a stream failed. An error of the journal is raised: it ends the run."""
        if isinstance(error, JournalError):
            raise error
        self.result.failed[name] = str(error)

    async def _push_jwt(self, step: AccountDecision) -> None:
        """Push the saved JWT of an account to the resolvers, and note the success or the failure in the result.

        Nothing is pushed if a resolver has got another JWT since the plan that is at least as new. To rule that out,
        every server must report its JWT first.
        """
        jwt = step.jwt
        name = self.plan.names[step.key]
        if jwt is None:
            return
        try:
            async with editing(self.system, step.key) as edit:
                resolver_reports = await edit.read()
                server_count = max(self._running_server_count, resolver_reports.servers)
                if resolver_reports.responded < server_count:
                    raise JwtChangeError("not every server reported its JWT")  # noqa: TRY301 - reported below
                for current in resolver_reports.jwts():
                    supersedes_saved_jwt = issued_at(current) >= issued_at(jwt) and current.text != jwt.text
                    if supersedes_saved_jwt:
                        self.result.notes.append(f"Account {name}: its JWT has changed since the plan, so it stays.")
                        return
                await edit.push(jwt, resolver_reports.servers)
        except (JwtChangeError, *FAILURES) as error:
            self._fail(name, f"cannot push its JWT: {error}")
        else:
            self.recorder.write(restore_history.ACCOUNT, f"Push the JWT of account {name}", account=step.key)
            self.result.accounts.append(step.key)

    async def _restore_account(self, steps: Sequence[StreamDecision]) -> None:
        """Log in to the account of the ``steps``, and restore its streams in batches, each after its origins.

        If an error ends this, it is noted in the result for each stream that is not restored and has no error yet.
        """
        account = steps[0].saved.account
        to_restore = {step.saved.key: step for step in steps if step.action.changes}
        try:
            async with self._following.log_in(account) as login, AsyncExitStack() as stack:
                client = await stack.enter_async_context(self.clients.connect(login))

                async def get_client() -> JetStreamClient:
                    """Return the client of the account, after reconnecting if its connection is closed."""
                    nonlocal client
                    if client.is_closed:
                        client = await stack.enter_async_context(self.clients.connect(login))
                    return client

                await self._clean_up_interrupted_run(client, steps)
                for batch in self._batches_after_origins(to_restore):
                    await self._restore_or_roll_back(get_client, batch)
        except FAILURES as error:
            self._fail_unrestored(account, to_restore, error)

    def _batches_after_origins(self, steps: dict[Key, StreamDecision]) -> Iterator[Sequence[StreamDecision]]:
        """Yield the steps in batches, so that each stream comes in a later batch than the streams that it copies."""
        # a wave has the streams whose origins are all in earlier waves
        for wave in in_waves(steps, lambda key: self.plan.index.origins(steps[key].saved)):
            yield from _in_batches(steps[key] for key in wave)

    def _fail_unrestored(self, account: str, keys: Iterable[Key], error: Exception) -> None:
        """Note an error that has ended the restore of an account, for each of its streams that is not restored.

        A stream that has failed before keeps its first reason. If all are restored, the error is noted for the account.
        """
        failed_names = [self.plan.label(key) for key in keys if key not in self.result.restored]
        if not failed_names:
            failed_names = [self.plan.names[account]]
        for name in failed_names:
            earlier_reason = self.result.failed.get(name)
            self._fail(name, earlier_reason or error)

    async def _clean_up_interrupted_run(self, client: JetStreamClient, steps: Sequence[StreamDecision]) -> None:
        """Delete leftover trial streams, and reopen the closed streams that this run does not replace.

        A restore tests a backup on a temporary trial stream, and closes a stream to clients before it replaces it.
        """
        trial_names = {trial_name(step.saved.name) for step in steps if step.existing}
        if trial_names:
            leftover_trials = trial_names.intersection(await client.stream_names())
            if leftover_trials:
                await asyncio.sleep(UPLOAD_ABANDONED_SECONDS)  # until the server has abandoned an interrupted upload
                await for_each(client.delete_stream, leftover_trials)
        for step in steps:
            if not step.action.changes:
                await reopen(client, step.saved.name)
                if step.has_held_consumers:
                    await holding.release(client, step.saved)
                # the stream is in use again, so no later run may roll it back to a saved copy
                self._replaced_streams.release(step.saved.key)

    async def _restore_or_roll_back(self, get_client: GetClient, steps: Sequence[StreamDecision]) -> None:
        """Restore a batch of streams. Roll back each that fails, and note the reason and the outcome in the result."""
        batch_error: BaseException | None = None
        try:
            await self._restore_batch(await get_client(), steps)
        except FAILURES as error:
            batch_error = error
        for step in steps:
            key = step.saved.key
            has_failed = self.plan.label(key) in self.result.failed or batch_error is not None
            if has_failed and key not in self.result.restored:
                await self._roll_back_and_report(get_client, key, batch_error)
        # the run cannot continue without its journal, but the rollbacks had to come first
        if isinstance(batch_error, JournalError):
            raise batch_error

    async def _roll_back_and_report(self, get_client: GetClient, key: Key, batch_error: BaseException | None) -> None:
        """Roll back a stream whose restore has failed. Note in the result why it failed, and how the rollback ended.

        The reason is the stream's own failure if it has one, or else the error that has ended its whole batch.
        """
        label = self.plan.label(key)
        outcome = await self._try_roll_back(get_client, key)
        reason = self.result.failed.get(label) or str(batch_error)
        self._fail(label, ". ".join(sentence for sentence in (reason, outcome) if sentence))

    async def _try_roll_back(self, get_client: GetClient, key: Key) -> str:
        """Roll back a stream, and return the outcome for the operator; after a failure, how to load the saved copy."""
        folder = self._replaced_streams.folders.get(key)
        try:
            return await self._roll_back(get_client, key)
        except FAILURES as error:
            if not folder:
                return str(error)
            command = shell_line("symphony-doctor", "backup", "restore", folder, "--temporary-keys")
            return f"The former stream is NOT back: {error}. To load its copy: {command}"

    async def _roll_back(self, get_client: GetClient, key: Key) -> str:
        """Undo the failed restore of a stream: bring back the stream that it was to replace, if there was one.

        Return a sentence for the operator if that stream had to be loaded from its copy; otherwise an empty text.
        """
        copy = await self._prepare_rollback(await get_client(), key)
        if copy is None:
            # nothing has to be loaded, now or by a later run
            self._replaced_streams.release(key)
            return ""
        # a failure of the journal must not prevent the rollback
        with suppress(JournalError):
            self._record_begun([key])
        # Try each count twice, because an election can spoil an upload. Fewer replicas help if a node has failed. The
        # account can lack a tier for them, so the last attempt, whose error is raised, has the original count.
        original_replicas = saved_replicas(copy.stream)
        fewest_replicas = max(1, consumer_replicas(copy.stream))
        for replicas in (original_replicas, original_replicas, fewest_replicas, fewest_replicas):
            with suppress(*FAILURES):
                return await self._load_rollback_copy(await get_client(), copy, replicas)
        return await self._load_rollback_copy(await get_client(), copy, original_replicas)

    async def _prepare_rollback(self, client: JetStreamClient, key: Key) -> RollbackCopy | None:
        """Clean up after the failed restore of a stream. Return the copy of the replaced stream if that must be loaded.

        Return ``None`` if nothing must be loaded: no stream was replaced; or the stream still exists, and is opened to
        clients again here; or it was empty, and a client has created it again.
        """
        _, name = key
        copy = self._replaced_streams.rollback_copy(key, self.backup)
        # an upload begins only after any former stream of this name is deleted
        has_begun_upload = key in self._cleared
        if has_begun_upload:
            saved = next(step.saved for step in self.plan.streams if step.saved.key == key)
            if copy is None and await self._find_in_use(client, saved):
                raise RequestFailed("It stays closed, because its consumers have delivered messages")
            return await self._prepare_rollback_of_upload(client, name, copy)
        if copy is None:
            return None
        # the former stream was saved, but may still exist, and only be closed to clients
        info = await client.find_stream(name)
        still_exists = info and not restoring(info.config)
        if still_exists:
            await reopen(client, name)
            return None
        return copy

    @staticmethod
    async def _find_in_use(client: JetStreamClient, saved: SavedStream) -> StreamInfo | None:
        """Return the stream of an unfinished restore if its consumers have delivered messages."""
        try:
            info = await client.find_stream(saved.name)
        except RequestFailed:
            return None  # a failed upload can leave a name without a stream; ``make_way`` deletes no such stream
        return info if info and await holding.is_in_use(client, saved, info) else None

    @staticmethod
    async def _prepare_rollback_of_upload(
        client: JetStreamClient, name: str, copy: RollbackCopy | None
    ) -> RollbackCopy | None:
        """Clean up after the failed upload of a stream. Return ``copy`` if it must be loaded, or else ``None``.

        ``copy`` is the saved stream that was deleted to make way for the upload, or ``None`` if there was no such
        stream.
        """
        if copy is not None and copy.stream.messages:
            # the loading of the copy removes the remains of the failed upload
            return copy
        await free_name(client, name)  # removes only the remains of the failed upload
        if copy is None:
            return None
        # a copy without messages does not replace a stream that a client has created meanwhile
        created_by_client = await client.find_stream(name)
        return None if created_by_client else copy

    async def _load_rollback_copy(self, client: JetStreamClient, copy: RollbackCopy, replicas: int) -> str:
        """Bring back a replaced stream after a failed restore: load its saved ``copy``, and open it to clients.

        Unlike in a restore, differences from the copy do not make this fail. Return a sentence for the operator that
        has the counts and names such differences.
        """
        stream = copy.stream
        loader = Loader(client.for_new_streams(), copy.backup, self.plan.version)
        # if a client takes the name meanwhile, ``clear_name`` saves and deletes its stream
        replacement = StreamDecision(stream, RestoreAction.REPLACE)
        clear_name = partial(self._replaced_streams.clear, loader, replacement, is_first=False)
        await free_name(client, stream.name)  # removes the remains of the failed upload
        notes = []
        try:
            # the streams that source this one must keep their positions in it
            await self._following.move_sources(stream)
        except FAILURES as error:
            notes.append(str(error))
        # the result is not needed: the call waits until all servers have learned that the room is free
        await read_reached_limits(client, None, has_changed=True)

        # a damaged stream counts more messages than it has, so the loader must not require the saved count
        without_count = replace(stream, messages=0, fingerprint="", check="blocks")
        loaded = await loader.load(without_count, replicas, clear_name)

        # compare the replicas with the loaded state; asking each server needs the system account's connection
        servers = None if self.system.is_closed else Servers(self.system, self._running_server_count)
        expected = LedgerRecord(stream.account, (loaded.expected,))
        differences = await Ledger(client, servers).compare(expected, {})
        notes += [difference.text for difference in differences if difference.stream]
        notes += await self._open(client, loaded)

        outcome = f"The former stream is back, with {loaded.messages:,} of {stream.messages:,} messages"
        if replicas < saved_replicas(stream):
            outcome += f" and {replicas} of {saved_replicas(stream)} replicas"
        return "; ".join((outcome, *notes))

    async def _restore_batch(self, client: JetStreamClient, steps: Sequence[StreamDecision]) -> None:
        """Load some streams of one account, compare every replica with the backup, and only then open them to clients.

        A stream that fails to load or differs is tried again, up to ``_MAX_ATTEMPTS`` times in all. The called
        methods note each failure in the result.
        """
        account = steps[0].saved.account
        ledger = Ledger(client, Servers(self.system, self._running_server_count))
        pending = {step.saved.name: step for step in steps}
        for _ in range(_MAX_ATTEMPTS):
            if not pending:
                return
            self.system.require_open("cannot compare the replicas")
            names_in_use = await self._claim_names(client, account, pending)
            # ``_load`` returns ``None`` after a failure, and drops the stream from ``pending`` if a retry is pointless
            outcomes = await for_each(partial(self._load, client, pending, names_in_use), pending)
            loaded_streams = [loaded for loaded in outcomes if loaded is not None]
            if not loaded_streams:
                continue
            verified = await self._verify_replicas(ledger, account, loaded_streams)
            await self._record_and_finish(client, verified)
            for loaded in verified:
                del pending[loaded.saved.name]

    async def _record_and_finish(self, client: JetStreamClient, verified: Sequence[LoadedStream]) -> None:
        """Record in the journal that the verified streams are complete, and only then open them to clients."""
        entries = [self._completion_entry(loaded) for loaded in verified]
        self.recorder.journal.append(*entries)
        await asyncio.gather(*(self._finish(client, loaded) for loaded in verified))

    async def _verify_replicas(
        self, ledger: Ledger, account: str, streams: Sequence[LoadedStream]
    ) -> list[LoadedStream]:
        """Return the loaded streams whose replicas all match the backup. Note the others as failed in the result."""
        expected = LedgerRecord(account, tuple(loaded.expected for loaded in streams))
        differing_names = set()
        for difference in await ledger.compare(expected, {}):
            if _is_harmless_before_opening(difference):
                continue
            differing_names.add(difference.stream)
            if difference.stream:
                self._fail(self.plan.label((account, difference.stream)), difference.text)
            elif difference.kind is DifferenceKind.FULL:
                # this difference says that the account has reached a limit, which fails no stream
                self._note_once(f"Account {self.plan.names[account]}: {difference.text}.")
        return [loaded for loaded in streams if loaded.saved.name not in differing_names]

    def _note_once(self, note: str) -> None:
        """Add a note to the result, unless the result has it already."""
        if note not in self.result.notes:
            self.result.notes.append(note)

    async def _claim_names(self, client: JetStreamClient, account: str, names: Collection[str]) -> set[str]:
        """Return those stream ``names`` that are in use in an account. For each other, record that its upload begins.

        An upload that was given up can leave its name assigned, without a stream on any server
        (jetstream_cluster.go, ``processStreamAssignmentResults``). If the doctor has begun such an upload, and every
        server confirms that it has no such stream, the name is freed here.
        """
        names_in_use = set(await client.stream_names()).intersection(names)
        # the uploads that earlier runs and this run have begun
        begun_uploads = self.history.begun | self._cleared
        names_of_uploads = {name for name in names_in_use if (account, name) in begun_uploads}
        if names_of_uploads:
            await asyncio.sleep(UPLOAD_ABANDONED_SECONDS)  # until the server has abandoned an interrupted upload
            streams_by_server = await Servers(self.system, len(self.cluster.nodes)).streams(account)
            has_every_server_responded = len(streams_by_server) == len(self.cluster.nodes)
            if has_every_server_responded:
                stored_names = {stream.name for stream in chain.from_iterable(streams_by_server.values())}
                orphaned_names = names_of_uploads - stored_names
                await for_each(client.delete_stream, orphaned_names)
                names_in_use -= orphaned_names
        self._record_begun([(account, name) for name in names if name not in names_in_use])
        return names_in_use

    def _record_begun(self, keys: Sequence[Key]) -> None:
        """Write to the journal that the names of these streams are free, and that their uploads begin."""
        entries = []
        for account, name in keys:
            title = f"Restore stream {self.plan.label((account, name))}"
            entries.append(
                self.recorder.entry(restore_history.STREAM, title, phase=journals.PLANNED, account=account, stream=name)
            )
        self.recorder.journal.append(*entries)
        self._cleared.update(keys)

    def _completion_entry(self, loaded: LoadedStream) -> journals.JournalEntry:
        """Return the journal entry that records a stream as completely loaded."""
        account, name = loaded.saved.key
        title = f"Restore stream {self.plan.label((account, name))}"
        outcome = f"{loaded.messages:,} messages"
        return self.recorder.entry(
            restore_history.STREAM, title, words=outcome, account=account, stream=name, complete=loaded.loaded_at
        )

    async def _load(
        self, client: JetStreamClient, pending: dict[str, StreamDecision], names_in_use: set[str], name: str
    ) -> LoadedStream | None:
        """Load the stream ``name`` from the backup, and leave it closed to clients. Return ``None`` after a failure.

        If the name is among ``names_in_use``, the existing stream is first saved and deleted, unless an earlier
        attempt has loaded it and its consumers have delivered messages. A failure is noted in the result.

        ``pending`` has the steps that remain to be tried, by stream name; the stream is removed from it if a retry
        would fail in the same way.
        """
        step = pending[name]
        label = self.plan.label(step.saved.key)
        advance = partial(self.progress.advance, step.saved.key, size=upload_size(step.saved))
        loader = Loader(client.for_new_streams(), self.backup, self.plan.version, advance)

        async def clear_name() -> None:
            """Save and delete the existing stream of that name, and record that the upload begins."""
            # if this run has freed the name before, a client has created the stream since
            is_first = step.saved.key not in self._cleared
            await self._replaced_streams.clear(loader, step, is_first=is_first)
            self._record_begun([step.saved.key])

        slots = self._large_upload_slots if step.saved.bytes > _LARGE_STREAM_BYTES else self._upload_slots
        try:
            async with slots:
                in_use = await self._find_in_use(client, step.saved) if name in names_in_use else None
                if in_use and holding.can_continue(step.saved, self.plan.backup, in_use.config, in_use.state.last_seq):
                    return await loader.resume(step.saved, step.replicas)
                if name in names_in_use:
                    await clear_name()
                # the streams that source this one must keep their positions in it
                await self._following.move_sources(step.saved)
                return await _load_with_any_replicas(loader, step, clear_name)
        except StreamInTheWay as error:
            del pending[name]
            # the backup has only the configuration of this mirror, so the client's new one is as good
            if step.saved.method == "definition" and step.existing is None:
                self.result.notes.append(f"Stream {label}: a client has created this mirror meanwhile.")
            else:
                self._fail(label, error)
        except FAILURES as error:
            self._fail(label, error)
            if is_store_failure(error):
                del pending[name]
        return None

    async def _finish(self, client: JetStreamClient, loaded: LoadedStream) -> None:
        """Open a verified stream to clients, and note the outcome in the result."""
        saved = loaded.saved
        label = self.plan.label(loaded.saved.key)
        try:
            notes = await self._open(client, loaded)
        except FAILURES as error:
            self._fail(label, f"cannot open the restored stream: {error}")
            return
        # an earlier attempt can have failed
        self.result.failed.pop(label, None)
        self.result.restored[saved.key] = loaded.messages
        self.result.replicas[saved.key] = loaded.config["num_replicas"]
        if loaded.has_expired:
            self.result.has_expired = True
        # a gap describes keys or messages that the cluster had and the backup lacks
        gap = loaded.gap or self.plan.gaps.get(saved.key)
        if gap:
            self.result.gaps[saved.key] = gap
        self.progress.end(saved.key, upload_size(saved))
        self.result.notes += [f"Stream {label}: {note}." for note in notes]

    async def _open(self, client: JetStreamClient, loaded: LoadedStream) -> list[str]:
        """Open a loaded stream to clients by applying its saved configuration. Return notes for the operator.

        ``_following`` keeps the positions of its sources, and of the streams that source it. Once it is open, the
        stream that it replaces can no longer be rolled back.
        """
        config = await self._following.before_opening(client, loaded)
        notes = list(loaded.notes)
        # the mark of an unfinished restore goes last, so that no consumer stays paused unnoticed
        if loaded.saved.consumers:
            await holding.release(client, loaded.saved)
        opened = await client.update_stream(config)
        self._replaced_streams.release(loaded.saved.key)
        if changed := settings_changed(config, opened.config):
            notes.append(f"the server has changed its settings {', '.join(changed)}")
        notes += await self._following.after_opening(client, loaded)
        return notes


async def _load_with_any_replicas(loader: Loader, step: StreamDecision, clear_name: MakeWay) -> LoadedStream:
    """Load a stream from the backup with its planned replica count, or else with the next lower one that is accepted.

    Only a stream that the cluster lacks falls back to fewer replicas, and then gets a note with the reason. The
    replacement of an existing stream fails instead. ``clear_name`` is called whenever the stream's name is taken.
    """
    is_missing = step.existing is None or restoring(step.existing.config)
    replicas = step.replicas
    first_refusal = None
    while True:
        try:
            loaded = await loader.load(step.saved, replicas, clear_name)
        except RequestFailed as error:
            # this is 0 if no lower count is possible
            replicas = fewer_replicas(step.saved, replicas)
            can_retry = is_missing and replicas and error.code in _REFUSALS_OF_REPLICAS
            if not can_retry:
                raise
            if first_refusal is None:
                first_refusal = error
            continue
        return _with_replica_note(loaded, step.replicas, replicas, first_refusal)


def _is_harmless_before_opening(difference: LedgerDifference) -> bool:
    """Tell whether a loaded stream differs from its backup only in the configuration of the stream itself.

    A client that declares its stream may have changed that configuration since the upload. This does no harm, because
    the saved configuration is applied again when the stream is opened to clients.
    """
    return difference.kind is DifferenceKind.CONFIGURATION and not difference.consumer


def _with_replica_note(loaded: LoadedStream, planned: int, actual: int, refusal: RequestFailed | None) -> LoadedStream:
    """Add a note to a loaded stream on why it has fewer replicas than ``planned``; none without a ``refusal``."""
    if refusal is None:
        return loaded
    reason = f"the servers refused {planned}: {refusal.reason}"
    note = f"it has {plural(actual, 'replica')}, because {reason}"
    return replace(loaded, notes=(*loaded.notes, note))


def upload_size(saved: SavedStream) -> int:
    """Return the bytes that the restore of a stream sends."""
    return saved.archive.size if saved.archive else 0


def _in_batches(steps: Iterable[StreamDecision]) -> Iterator[list[StreamDecision]]:
    """Yield the steps of a restore in batches, which are limited in their number of streams and in their bytes.

    A step that replaces a stream with content forms a batch of its own, so that no other stream takes the room that
    its rollback needs. Those steps come first, beginning with the one that frees the most room.
    """
    batch: list[StreamDecision] = []
    for step in sorted(steps, key=_added_bytes):
        # ``_added_bytes`` is infinite if no stream with content is replaced
        is_replacement = _added_bytes(step) < math.inf
        if is_replacement:
            yield [step]
            continue
        batch_bytes = sum(member.saved.bytes for member in batch)
        is_full = len(batch) == _BATCH_STREAMS or batch_bytes + step.saved.bytes > _BATCH_BYTES
        if batch and is_full:
            yield batch
            batch = []
        batch.append(step)
    if batch:
        yield batch


def _added_bytes(step: StreamDecision) -> float:
    """Return the bytes that a replacement adds; infinity if no stream with content is in the way.

    As a sort key, this puts the replacements first. The remains of an interrupted restore do not count as content.
    """
    live = step.existing
    if live is None or restoring(live.config):
        return math.inf
    if not has_content(live.config, live.last, len(live.consumers)):
        return math.inf
    return step.saved.bytes - live.size
