"""The part of a restore's execution for the streams that follow others."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Iterator
from contextlib import AbstractAsyncContextManager, nullcontext, suppress

import msgspec
from msgspec.structs import replace

from symphony_doctor.backup.restore.history import MIRROR, Recorder
from symphony_doctor.backup.restore.origins import AnyStream, Key, in_waves
from symphony_doctor.backup.restore.plan import RestorePlan, StreamStep
from symphony_doctor.backup.restore.result import Result
from symphony_doctor.backup.restore.sources import fill, last_copied, may_lag, positions, release, renamed, with_starts
from symphony_doctor.backup.restore.stream import SUBJECTS, Loaded
from symphony_doctor.changes.temporary_keys import AccountClients, Login
from symphony_doctor.formats.backup_manifest import SavedStream
from symphony_doctor.formats.nats.stream_archive import NEW_ARCHIVES
from symphony_doctor.jetstream.client import JetStream
from symphony_doctor.jetstream.errors import FAILURES, RequestFailed
from symphony_doctor.jetstream.responses import Config
from symphony_doctor.model.action import Access
from symphony_doctor.safety.ledger import settings_changed
from symphony_doctor.safety.scaling import version_numbers
from symphony_doctor.sources.backups import Backup

_LOST = "Cannot keep the position of {} in its source: {}"


class Following:
    """Orders the mirrors of one restore, and keeps the positions of sources. Its requests raise ``RequestFailed``."""

    def __init__(
        self, backup: Backup, plan: RestorePlan, clients: AccountClients, recorder: Recorder, result: Result
    ) -> None:
        self._backup = backup
        self._plan = plan
        self._clients = clients
        self._recorder = recorder
        self._result = result
        self._turn = asyncio.Lock()
        self._logins = dict[str, Login]()
        self._last = dict[Key, int]()
        self._reached = dict[tuple[Key, int], int]()
        self._wanted = {each.saved.key: each.saved for each in plan.streams if each.action.changes}
        self._given: dict[Key, tuple[Config, dict[int, int]]] = {}
        every: list[AnyStream] = [*backup.manifest.streams, *plan.followers]
        self.sourced = frozenset(key for it in every if it.config.get("sources") for key in plan.index.origins(it))

    def log_in(self, account: str) -> AbstractAsyncContextManager[Login]:
        """Log in to an account, unless ``prepare`` has: it can have only one temporary key at a time."""
        held = self._logins.get(account)
        return nullcontext(held) if held else self._clients.log_in(Access(account, SUBJECTS))

    async def prepare(self) -> None:
        """Record the mirrors, which the backup may lack, and log in to the accounts of the streams that stay."""
        entries = []
        recorder = self._recorder
        for step in (each for each in self._plan.streams if each.saved.key in self._plan.mirrors):
            saved = step.saved
            title = f"Record the definition of mirror {self._plan.label(step.saved.key)}"
            text = msgspec.json.encode((saved, not step.word)).decode()
            entries.append(recorder.entry(MIRROR, title, account=saved.account, stream=saved.name, definition=text))
        recorder.journal.append(*entries)
        for each in self._plan.followers:
            try:
                self._logins[each.account] = await self._clients.enter_async_context(self.log_in(each.account))
            except FAILURES as error:
                for key in self._wanted.keys() & self._plan.index.origins(each):
                    self._result.failed[self._plan.label(key)] = _LOST.format(self._plan.label(each.key), error)

    def rounds(self) -> Iterator[list[StreamStep]]:
        """Yield the steps, a mirror only after its origin is restored. Each round costs a login to its accounts."""
        plan = self._plan
        result = self._result
        depth = dict[Key, int]()
        needs = {key: plan.index.origins(each) for key, each in self._wanted.items()}
        for key in (each for wave in in_waves(needs, needs.__getitem__) for each in wave):
            depth[key] = max((depth.get(each, 0) for each in needs[key]), default=0) + (key in plan.mirrors)
        for level in sorted({0, *depth.values()}):
            failed = needs.keys() - result.restored.keys()
            held_back = {key for key in plan.mirrors if failed.intersection(needs.get(key, ()))}
            held_back |= {key for key in needs if plan.label(key) in result.failed}
            yield [it for it in plan.streams if depth.get(it.saved.key, 0) == level and it.saved.key not in held_back]

    async def move_sources(self, origin: SavedStream, loaded: Loaded | None = None) -> None:
        """Set the positions of the streams that stay: before their origin is loaded, and when it is ``loaded``."""
        for each in (each for each in self._plan.followers if origin.key in self._plan.index.origins(each)):
            try:
                async with self._turn, self._clients.connect(self._logins[each.account]) as client:
                    await self._move(client, each.key, origin, loaded)
            except FAILURES as error:
                if self._is_wanted(origin):
                    raise RequestFailed(_LOST.format(self._plan.label(each.key), error)) from None
                self._result.notes.append(_LOST.format(self._plan.label(each.key), error))

    def _is_wanted(self, saved: SavedStream) -> bool:
        """Tell whether a stream is that of the plan. Nothing may keep a former one from being put back."""
        return saved is self._wanted.get(saved.key)

    async def _move(self, client: JetStream, key: Key, origin: SavedStream, loaded: Loaded | None) -> None:
        info = await client.stream(key[1])
        last = loaded.last if loaded else origin.last_seq
        starts = {}
        sources = info.config.get("sources") or []
        is_new = version_numbers(info.version) >= NEW_ARCHIVES
        known = await positions(client, info)
        for at, (stored, is_dated) in enumerate(await last_copied(client, info.name, sources)):
            if self._plan.index.find(key[0], sources[at]) != origin.key or sources[at].get("consumer"):
                continue
            # a queue can have finished later jobs than those that it stores
            is_last = info.config["retention"] == "limits" or may_lag(info, at)
            reached = self._reached.setdefault((key, at), known[at] or stored * is_last)
            is_within = 0 < reached <= last and not (self._is_wanted(origin) and self._plan.recreated.get(origin.key))
            notices = is_new and (is_dated or not stored)
            # before NATS 2.12, a source that has met the rejected stream goes back to its end (trySetupSourceConsumer)
            may_repeat = self._plan.version < (2, 12) and not self._is_wanted(origin) and stored <= reached
            if loaded and not notices and (may_repeat or not (is_within and stored <= last)):
                sources[at] = renamed(sources[at], loaded.at)
            elif loaded or not notices:
                continue
            starts[at] = 1 + (reached if is_within else last)
        if starts:
            await client.update_stream(with_starts(info.config, starts))
            if loaded:
                await release(client, info.config, starts, is_new=is_new)

    async def opening(self, client: JetStream, loaded: Loaded) -> Config:
        """Return the configuration that opens a loaded stream; for a new mirror, when it has its origin's messages."""
        saved = loaded.saved
        origins = self._plan.index.origins(loaded.saved)
        starts = {}
        self._last[saved.key], sources = loaded.last, [*(loaded.config.get("sources") or ())]
        is_new = saved.method == "definition" and self._is_wanted(saved)
        if is_new and (saved.key in self._plan.mirrors or origins[0] in self._last):
            self._last[saved.key] = self._last.get(origins[0], saved.last_seq)
            is_whole = origins[0][1].startswith("KV_") and saved.config["mirror"].keys() <= {"name", "external"}
            await fill(client, saved.name, self._last[saved.key], saved.messages * is_whole)
        await self.move_sources(saved, replace(loaded, last=self._last[saved.key]))
        for at, (stored, is_dated) in enumerate(await last_copied(client, saved.name, sources) if sources else ()):
            origin = origins[at]
            reached = max((stored, *saved.positions[at : at + 1]))
            if sources[at].get("consumer") or (origin in self._plan.recreated and origin not in self._last):
                continue
            if not reached:
                sources[at] = self._by_time(saved, sources[at])
                continue
            reached = min(reached, self._last.get(origin, reached))
            is_wrong = stored > reached or (0 < stored < reached and saved.config["retention"] != "limits")
            if is_wrong and not (is_dated and origin in self._last):
                sources[at] = renamed(sources[at], loaded.at)
            if is_wrong or is_dated or not stored:
                starts[at] = reached + 1
        self._given[saved.key] = loaded.config | ({"sources": sources} if sources else {}), starts
        return with_starts(*self._given[saved.key])

    def _by_time(self, saved: SavedStream, source: Config) -> Config:
        """Let a source without a known position start after the stream's last message, as servers before 2.15 do."""
        backup = self._backup
        if saved.first_seq <= 1 or "opt_start_seq" in source or not saved.meta or not self._is_wanted(saved):
            return source
        note = f"the backup has no position for source {source['name']}. It continues by time, and can skip a backlog"
        self._result.notes.append(f"Stream {self._plan.label(saved.key)}: {note}.")
        return {**source, "opt_start_time": json.loads(backup.read(saved.meta))["state"].get("last_ts")}

    async def opened(self, client: JetStream, loaded: Loaded) -> list[str]:
        """Finish a stream that was opened, and return notes on it."""
        config, starts = self._given[loaded.saved.key]
        now = with_starts(config, starts)
        with suppress(RequestFailed):
            now = await release(client, config, starts, is_new=self._plan.version >= NEW_ARCHIVES) if starts else now
        changes = (settings_changed(loaded.config["sources"][at], now["sources"][at]) for at in starts)
        return [f"a source keeps its position through {', '.join(each)}" for each in changes if each]
