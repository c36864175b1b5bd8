"""Execution of a restore plan: account JWTs first, then origins before the streams that follow them."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Sequence
from contextlib import AsyncExitStack, suppress
from functools import cached_property, partial
from typing import Final

from msgspec import Struct, field
from msgspec.structs import replace

from symphony_doctor.backup.restore import history as restore_history
from symphony_doctor.backup.restore.capacity import consumer_replicas, fewer_replicas, saved_replicas
from symphony_doctor.backup.restore.follower_run import Following
from symphony_doctor.backup.restore.history import History, Recorder
from symphony_doctor.backup.restore.origins import Key, in_waves
from symphony_doctor.backup.restore.plan import (
    AccountStep,
    Action,
    RestorePlan,
    StreamStep,
)
from symphony_doctor.backup.restore.replaced_streams import ReplacedStreams, has_content
from symphony_doctor.backup.restore.replacing import StreamInTheWay, reopen
from symphony_doctor.backup.restore.result import Result
from symphony_doctor.backup.restore.stream import LIMITS_OF_TIER, Loaded, Loader, MakeWay
from symphony_doctor.changes import journal as journals
from symphony_doctor.changes.temporary_keys import AccountClients
from symphony_doctor.errors import JournalError
from symphony_doctor.formats.backup_manifest import SavedStream
from symphony_doctor.formats.nats.jwt_change import JwtChangeError, issued_at
from symphony_doctor.jetstream.account_edit import editing
from symphony_doctor.jetstream.client import JetStream
from symphony_doctor.jetstream.closing import is_replacing, restoring
from symphony_doctor.jetstream.concurrency import for_each
from symphony_doctor.jetstream.errors import FAILURES, Code, RequestFailed
from symphony_doctor.jetstream.ledger import Ledger, Servers, read_full
from symphony_doctor.jetstream.snapshots import GIVEN_UP, free_name
from symphony_doctor.jetstream.trials import trial_name
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import shell_line
from symphony_doctor.model.words import plural
from symphony_doctor.reports.stream_progress import Progress
from symphony_doctor.safety.ledger import Kind, Record, settings_changed
from symphony_doctor.safety.room import Room
from symphony_doctor.sources.backups import Backup

_ACCOUNTS_AT_ONCE: Final = 16
_STREAMS_AT_ONCE: Final = 24
_LARGE: Final = 16 * 1024 * 1024
_LARGE_AT_ONCE: Final = 2
"""A leader that is too busy loses its election, and with it the restore."""

_BATCH: Final = 32
_BATCH_BYTES: Final = 256 * 1024 * 1024
"""Streams are opened in batches of this size. An interruption costs the batches that are under way."""

_REFUSALS_OF_REPLICAS: Final = LIMITS_OF_TIER | {Code.INVALID_CONFIG, Code.NO_PEERS, Code.NO_RESOURCES}
"""The errors that can depend on the number of replicas."""

_ATTEMPTS: Final = 3
LOGIN_LASTS: Final = 7 * 24 * 3600.0
"""Seconds: a server closes the connection of a user that expires."""


Connected = Callable[[], Awaitable[JetStream]]
"""Returns a client of an account: a new one if the connection is lost."""


class Restore(Struct, dict=True):
    """One execution of a plan. ``cluster`` has the accounts of the plan."""

    backup: Backup
    plan: RestorePlan
    cluster: Cluster
    clients: AccountClients
    system: JetStream
    recorder: Recorder
    progress: Progress
    history: History
    result: Result = field(default_factory=Result)
    _cleared: set[Key] = set()
    """the streams whose names this call has found or made free"""
    _streams: asyncio.Semaphore = field(default_factory=lambda: asyncio.Semaphore(_STREAMS_AT_ONCE))
    _large: asyncio.Semaphore = field(default_factory=lambda: asyncio.Semaphore(_LARGE_AT_ONCE))

    async def carry_out(self) -> Result:
        """Restore all that the plan allows. A failure costs only the account or the stream that it concerns."""
        plan = self.plan
        title = f"Restore the backup {self.backup.folder.name}"
        self.recorder.write(restore_history.RESTORE, title, phase=journals.PLANNED)
        await for_each(self._push, [each for each in plan.accounts if each.action.changes], _ACCOUNTS_AT_ONCE)
        await self._following.prepare()
        for steps in self._following.rounds():
            await self._restore(steps)
        # the call that rebuilds the remaining mirrors must not replace their origin again
        phase = journals.FAILED if self.result.failed or plan.mirrors - self.result.restored.keys() else journals.DONE
        self.recorder.write(restore_history.RESTORE, title, phase=phase)
        return self.result

    async def _restore(self, steps: Iterable[StreamStep]) -> None:
        by_account: dict[str, list[StreamStep]] = {}
        for step in steps:
            is_closed = step.existing is not None and is_replacing(step.existing.config)
            if step.action.changes or is_closed:
                by_account.setdefault(step.saved.account, []).append(step)

        def exporters(account: str) -> Iterator[str]:
            return (key[0] for each in by_account[account] for key in self.plan.index.origins(each.saved))

        for wave in in_waves(by_account, exporters):
            await for_each(self._account, [by_account[each] for each in wave], _ACCOUNTS_AT_ONCE)

    @cached_property
    def _following(self) -> Following:
        return Following(self.backup, self.plan, self.clients, self.recorder, self.result)

    @cached_property
    def _replaced_streams(self) -> ReplacedStreams:
        room = Room.of_cluster(self.cluster)
        return ReplacedStreams(self.plan, room, self.recorder, dict(self.history.replaced_streams), self.result.copies)

    @property
    def _servers(self) -> int:
        return sum(node.is_up for node in self.cluster.nodes)

    def _fail(self, name: str, error: BaseException | str) -> None:
        if isinstance(error, JournalError):
            raise error
        self.result.failed[name] = str(error)

    async def _push(self, step: AccountStep) -> None:
        """Push a saved JWT, unless a resolver has got a newer one since the plan."""
        jwt = step.jwt
        name = self.plan.names[step.key]
        if jwt is None:
            return
        try:
            async with editing(self.system, step.key) as edit:
                copies = await edit.read()
                if copies.responded < max(self._servers, copies.servers):
                    raise JwtChangeError("not every server reported its JWT")  # noqa: TRY301 - as the failures below
                if any(issued_at(each) >= issued_at(jwt) and each.text != jwt.text for each in copies.jwts()):
                    return
                await edit.push(jwt, copies.servers)
        except (JwtChangeError, *FAILURES) as error:
            self._fail(name, f"cannot push its JWT: {error}")
        else:
            self.recorder.write(restore_history.ACCOUNT, f"Push the JWT of account {name}", account=step.key)
            self.result.accounts.append(step.key)

    async def _account(self, steps: Sequence[StreamStep]) -> None:
        account = steps[0].saved.account
        wanted = {each.saved.key: each for each in steps if each.action.changes}
        try:
            async with self._following.log_in(account) as login, AsyncExitStack() as stack:
                client = await stack.enter_async_context(self.clients.connect(login))

                async def connected() -> JetStream:
                    nonlocal client
                    if client.is_closed:
                        client = await stack.enter_async_context(self.clients.connect(login))
                    return client

                trials = {trial_name(each.saved.name) for each in steps if each.existing}
                if trials and (trials := trials.intersection(await client.stream_names())):
                    await asyncio.sleep(GIVEN_UP)
                    await for_each(client.delete_stream, trials)
                for step in steps:
                    if not step.action.changes:
                        await reopen(client, step.saved.name)
                        self._replaced_streams.release(step.saved.key)
                for wave in in_waves(wanted, lambda key: self.plan.index.origins(wanted[key].saved)):
                    for batch in _batches(wanted[key] for key in wave):
                        await self._batch_or_back(connected, batch)
        except FAILURES as error:
            left = [self.plan.label(key) for key in wanted if key not in self.result.restored]
            for name in left or [self.plan.names[account]]:
                self._fail(name, self.result.failed.get(name) or error)

    async def _batch_or_back(self, connected: Connected, steps: Sequence[StreamStep]) -> None:
        """Restore streams, and give each that fails its former state back."""
        failure: BaseException | None = None
        try:
            await self._batch(await connected(), steps)
        except FAILURES as error:
            failure = error
        for key in (each.saved.key for each in steps if each.saved.key not in self.result.restored):
            label = self.plan.label(key)
            folder = self._replaced_streams.folders.get(key)
            if label not in self.result.failed and failure is None:
                continue
            try:
                outcome = await self._put_back(connected, key)
            except FAILURES as error:
                command = shell_line("symphony-doctor", "backup", "restore", folder or "", "--temporary-keys")
                outcome = (
                    f"The former stream is NOT back: {error}. To load its copy: {command}" if folder else str(error)
                )
            self._fail(label, ". ".join(filter(None, (self.result.failed.get(label) or str(failure), outcome))))
        if isinstance(failure, JournalError):
            raise failure

    async def _put_back(self, connected: Connected, key: Key) -> str:
        """Undo a failed restore of a stream. Return a sentence if the former one had to be loaded."""
        client, former = await connected(), self._replaced_streams.former(key, self.backup)
        if key not in self._cleared:
            if former and (info := await client.find_stream(key[1])) and not restoring(info.config):
                await reopen(client, key[1])
                former = None
        elif not (former and former[1].messages):
            # a stream that a client has created meanwhile gives way only to former messages
            await free_name(client, key[1])
            former = None if not former or await client.find_stream(key[1]) else former
        if former is None:
            self._replaced_streams.release(key)
            return ""
        with suppress(JournalError):
            self._begin([key])
        # an election can spoil an upload, a node can have failed, and an account can lack a tier for fewer replicas
        wanted = saved_replicas(former[1])
        fewest = max(1, consumer_replicas(former[1]))
        for replicas in (wanted, wanted, fewest, fewest):
            with suppress(*FAILURES):
                return await self._load_former(await connected(), *former, replicas)
        return await self._load_former(await connected(), *former, wanted)

    async def _load_former(self, client: JetStream, backup: Backup, copy: SavedStream, replicas: int) -> str:
        loader = Loader(client.for_new_streams(), backup, self.plan.version, sourced=self._following.sourced)
        clear = partial(self._replaced_streams.clear, loader, StreamStep(copy, Action.REPLACE), is_first=False)
        await free_name(client, copy.name)
        notes = []
        try:
            await self._following.move_sources(copy)
        except FAILURES as error:
            notes.append(str(error))
        await read_full(client, None, has_changed=True)
        # a damaged stream counts more messages than it has
        loaded = await loader.load(replace(copy, messages=0, fingerprint="", check="blocks"), replicas, clear)
        ledger = Ledger(client, None if self.system.is_closed else Servers(self.system, self._servers))
        notes += [
            each.text for each in await ledger.compare(Record(copy.account, (loaded.expected,)), {}) if each.stream
        ]
        notes += await self._open(client, loaded)
        fewer = f" and {replicas} of {saved_replicas(copy)} replicas" if replicas < saved_replicas(copy) else ""
        return "; ".join(
            (f"The former stream is back, with {loaded.messages:,} of {copy.messages:,} messages{fewer}", *notes)
        )

    async def _batch(self, client: JetStream, steps: Sequence[StreamStep]) -> None:
        """Restore streams, compare every replica, and open them. A closed stream that differs is restored again."""
        account = steps[0].saved.account
        result = self.result
        ledger = Ledger(client, Servers(self.system, self._servers))
        left = {each.saved.name: each for each in steps}
        for _ in range(_ATTEMPTS):
            if not left:
                return
            self.system.require_open("cannot compare the replicas")
            taken = await self._take_stock(client, account, left)
            loaded = [each for each in await for_each(partial(self._load, client, left, taken), left) if each]
            if not loaded:
                continue
            differences = await ledger.compare(Record(account, tuple(each.expected for each in loaded)), {})
            # a client that declares its stream can have opened it; ``_open`` sets and compares the configuration
            differences = [each for each in differences if each.kind is not Kind.CONFIGURATION or each.consumer]
            for each in differences:
                if each.stream:
                    self._fail(self.plan.label((account, each.stream)), each.text)
                elif (
                    each.kind is Kind.FULL
                    and (note := f"Account {self.plan.names[account]}: {each.text}.") not in result.notes
                ):
                    result.notes.append(note)
            whole = [each for each in loaded if all(other.stream != each.saved.name for other in differences)]
            self.recorder.journal.append(*map(self._entry, whole))
            await asyncio.gather(*(self._finish(client, each) for each in whole))
            for done in whole:
                del left[done.saved.name]

    async def _take_stock(self, client: JetStream, account: str, names: Collection[str]) -> set[str]:
        """Return the names that existing streams have, and record the others as begun.

        An upload that was given up can leave its name assigned, without a stream on any server (jetstream_cluster.go,
        ``processStreamAssignmentResults``). Such a name of an earlier upload is freed here.
        """
        taken = set(await client.stream_names()).intersection(names)
        begun = self.history.begun | self._cleared
        if suspects := {each for each in taken if (account, each) in begun}:
            await asyncio.sleep(GIVEN_UP)
            answers = await Servers(self.system, len(self.cluster.nodes)).streams(account)
            held = {each.name for streams in answers.values() for each in streams}
            if len(answers) == len(self.cluster.nodes):
                await for_each(client.delete_stream, suspects - held)
                taken -= suspects - held
        self._begin([(account, each) for each in names if each not in taken])
        return taken

    def _begin(self, keys: Sequence[Key]) -> None:
        def entry(key: Key) -> journals.Entry:
            title = f"Restore stream {self.plan.label(key)}"
            return self.recorder.entry(
                restore_history.STREAM, title, phase=journals.PLANNED, account=key[0], stream=key[1]
            )

        self.recorder.journal.append(*map(entry, keys))
        self._cleared.update(keys)

    def _entry(self, loaded: Loaded) -> journals.Entry:
        account, name = loaded.saved.key
        title = f"Restore stream {self.plan.label((account, name))}"
        words = f"{loaded.messages:,} messages"
        return self.recorder.entry(
            restore_history.STREAM, title, words=words, account=account, stream=name, complete=loaded.at
        )

    async def _load(self, client: JetStream, left: dict[str, StreamStep], taken: set[str], name: str) -> Loaded | None:
        """Restore one stream, closed. After a failure that would repeat, remove it from ``left``."""
        step = left[name]
        label = self.plan.label(left[name].saved.key)
        advance = partial(self.progress.advance, step.saved.key, size=upload_size(step.saved))
        loader = Loader(client.for_new_streams(), self.backup, self.plan.version, advance, self._following.sourced)

        async def clear() -> None:
            await self._replaced_streams.clear(loader, step, is_first=step.saved.key not in self._cleared)
            self._begin([step.saved.key])

        try:
            async with self._large if step.saved.bytes > _LARGE else self._streams:
                if name in taken:
                    await clear()
                await self._following.move_sources(step.saved)
                return await _load_with_any_replicas(loader, step, clear)
        except StreamInTheWay as error:
            del left[name]
            if step.saved.method == "definition" and step.existing is None:
                self.result.notes.append(f"Stream {label}: a client has created this mirror meanwhile.")
            else:
                self._fail(label, error)
        except FAILURES as error:
            self._fail(label, error)
        return None

    async def _finish(self, client: JetStream, loaded: Loaded) -> None:
        saved = loaded.saved
        label = self.plan.label(loaded.saved.key)
        try:
            notes = await self._open(client, loaded)
        except FAILURES as error:
            self._fail(label, f"cannot open the restored stream: {error}")
            return
        self.result.failed.pop(label, None)
        self.result.restored[saved.key] = loaded.messages
        self.result.replicas[saved.key] = loaded.config["num_replicas"]
        self.result.has_expired |= loaded.has_expired
        if gap := loaded.gap or self.plan.gaps.get(saved.key):
            self.result.gaps[saved.key] = gap
        self.progress.end(saved.key, upload_size(saved))
        self.result.notes += [f"Stream {label}: {each}." for each in notes]

    async def _open(self, client: JetStream, loaded: Loaded) -> list[str]:
        """Give a loaded stream its own configuration, and return notes on it."""
        config = await self._following.opening(client, loaded)
        notes = list(loaded.notes)
        opened = await client.update_stream(config)
        self._replaced_streams.release(loaded.saved.key)
        if changed := settings_changed(config, opened.config):
            notes.append(f"the server has changed its settings {', '.join(changed)}")
        return notes + await self._following.opened(client, loaded)


async def _load_with_any_replicas(loader: Loader, step: StreamStep, clear: MakeWay) -> Loaded:
    """Load a stream with the planned replicas. If the servers refuse them, a missing stream comes back with fewer."""
    is_missing = step.existing is None or restoring(step.existing.config)
    replicas = step.replicas
    first_refusal = None
    while True:
        try:
            loaded = await loader.load(step.saved, replicas, clear)
        except RequestFailed as error:
            replicas = fewer_replicas(step.saved, replicas)
            if not (is_missing and replicas and error.code in _REFUSALS_OF_REPLICAS):
                raise
            first_refusal = first_refusal or error
            continue
        if first_refusal is None:
            return loaded
        reason = f"the servers refused {step.replicas}: {first_refusal.reason}"
        note = f"it has {plural(replicas, 'replica')}, because {reason}"
        return replace(loaded, notes=(*loaded.notes, note))


def upload_size(saved: SavedStream) -> int:
    """Return the bytes that the restore of a stream sends."""
    return saved.archive.size if saved.archive else 0


def _batches(steps: Iterable[StreamStep]) -> Iterator[list[StreamStep]]:
    """Yield each replacement alone and first, so that no other stream takes the room that its way back needs."""
    batch: list[StreamStep] = []
    for step in sorted(steps, key=_growth):
        if _growth(step) < math.inf:
            yield [step]
            continue
        if batch and (
            len(batch) == _BATCH or step.saved.bytes + sum(each.saved.bytes for each in batch) > _BATCH_BYTES
        ):
            yield batch
            batch = []
        batch.append(step)
    if batch:
        yield batch


def _growth(step: StreamStep) -> float:
    """Return the bytes that a replacement adds; infinity if no stream with content is in the way."""
    live = step.existing
    if live is None or restoring(live.config) or not has_content(live.config, live.last, len(live.consumers)):
        return math.inf
    return step.saved.bytes - live.size
