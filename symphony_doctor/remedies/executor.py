"""Walks a plan: looks again before each batch of steps, takes it, and looks whether it helped.

Nothing is done that is not in the plan: before each batch the plan of its findings is made anew from fresh
evidence, and a step that comes out otherwise is refused.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any

import msgspec
from msgspec import Struct
from msgspec.structs import replace
from nats.aio.client import Client

from symphony_doctor.errors import DoctorError, JournalError
from symphony_doctor.model.action import (
    Access,
    Action,
    ActionIO,
    Refusal,
    RepairFailed,
    RepairRefused,
    RepairUncertain,
    Step,
)
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.finding import Risk, Severity
from symphony_doctor.model.plan import Outcome, Plan, PlannedStep, Verdict
from symphony_doctor.model.prediction import Prediction
from symphony_doctor.model.report import Report
from symphony_doctor.remedies import journal as journals
from symphony_doctor.remedies.access import RepairAccess, log_in
from symphony_doctor.remedies.actions.procedure import PROCEDURE
from symphony_doctor.remedies.journal import Entry, Journal
from symphony_doctor.remedies.lock import locked
from symphony_doctor.remedies.node_shell import NodeShell
from symphony_doctor.remedies.plan import proposal, steps_of
from symphony_doctor.remedies.remote_lock import locked_remotely
from symphony_doctor.remedies.step_io import Endpoint, StepIO, connect
from symphony_doctor.remedies.temporary_keys import TemporaryKeys
from symphony_doctor.sources.deadline import pause_after

SETTLE = 20.0
"""Seconds in which a repair must show in what the cluster says of itself."""

_PAUSE = 0.5
_MOST = 100
"""Steps of one batch: a temporary user may log in for some minutes."""

_AT_ONCE = 64
"""Streams that are changed at the same time: most of the time goes by in elections. 128 are only a tenth faster."""

_ATTEMPTS = 2
"""Failures of one kind of repair after which no further one is tried."""

_FAILS = "the same repair failed for others"
_MOST_SUBJECTS = 8


class Diagnosis(Struct, frozen=True):
    """Snapshot and report of one diagnosis."""

    cluster: Cluster
    report: Report


Record = Callable[[Mapping[str, object]], None]


class _Made(Struct, frozen=True):
    """A step that was taken, what its action said, and whether that was an error."""

    planned: PlannedStep
    words: str
    has_failed: bool = False


def _judged(made: _Made, *, is_gone: bool, new: str) -> Outcome:
    """Say what became of a step; ``new`` are errors that were not there before."""
    if new:
        return Outcome(made.planned, Verdict.WORSE, f"{made.words}; new findings: {new}")
    if is_gone:
        # a server that still runs with the former file is not repaired, whatever the file says
        is_pending = made.planned.step.waits and made.planned.step.afterwards
        return Outcome(made.planned, Verdict.WRITTEN if is_pending else Verdict.FIXED, made.words)
    if made.has_failed:
        return Outcome(made.planned, Verdict.FAILED, made.words)
    return Outcome(made.planned, Verdict.WRITTEN if made.planned.step.waits else Verdict.NOT_FIXED, made.words)


def batches(steps: Iterable[PlannedStep]) -> list[list[PlannedStep]]:
    """Put steps together that are verified at once: harmless ones of one action, one account and one cause."""
    found: list[list[PlannedStep]] = []
    open_: dict[tuple[str, str | None, str | None], list[PlannedStep]] = {}
    for planned in steps:
        step = planned.step
        key = step.action, step.access.account if step.access else None, planned.cause
        can_wait = step.risk is Risk.SAFE and (step.access is not None or step.waits)
        batch = open_.get(key) if can_wait else None
        if batch is None or len(batch) >= _MOST:
            batch = []
            found.append(batch)
            if can_wait:
                open_[key] = batch
        batch.append(planned)
    return found


def _kind(planned: PlannedStep) -> tuple[str, str, str | None]:
    """Return what repairs have in common that fail together: the rule, the action and the account."""
    access = planned.step.access
    return planned.code, planned.step.action, access.account if access else None


def _alike(planned: PlannedStep, outcomes: Iterable[Outcome]) -> list[Verdict]:
    """Return what became of the repairs of the same kind."""
    return [each.verdict for each in outcomes if _kind(each.planned) == _kind(planned)]


def _has_worked(verdicts: Iterable[Verdict]) -> bool:
    """Tell whether a repair of some has worked, also where it waits for a restart."""
    return not {Verdict.FIXED, Verdict.WRITTEN}.isdisjoint(verdicts)


def together(accesses: Iterable[Access | None]) -> Access | None:
    """Return the access that several steps of one account need; of many streams it names the requests alone."""
    every = [each for each in accesses if each is not None]
    if not every:
        return None
    subjects = tuple(dict.fromkeys(subject for each in every for subject in each.publish))
    if len(subjects) > _MOST_SUBJECTS:
        # a server accepts no login that is longer than a control line
        subjects = tuple(dict.fromkeys(f"{subject.rpartition('.')[0]}.*" for subject in subjects))
    return Access(every[0].account, subjects)


class Executor(Struct, frozen=True):
    """All that walking a plan needs. ``look`` gathers fresh evidence and runs every rule on it.

    ``tell`` gets the progress, ``tell_outcome`` each outcome as soon as it is verified.
    """

    actions: Mapping[str, Action]
    reach: RepairAccess
    journal: Journal
    look: Callable[[], Awaitable[Diagnosis]]
    tell: Callable[[str], None]
    tell_outcome: Callable[[Outcome], None]
    seconds: float = 5.0
    settle: float = SETTLE
    extra: Mapping[str, str] | None = None
    cluster: str = ""
    """name and nodes of the cluster, for the journal"""
    join: Callable[[Sequence[NodeShell]], Awaitable[str]] | None = None

    async def carry_out(self, plan: Plan, agreed: frozenset[str]) -> tuple[Outcome, ...]:
        """Take the steps that were agreed to, in order, and return what became of each of them."""
        self.journal.append(
            *(self._entry(planned.id, journals.PLANNED, planned.step, planned.finding) for planned in plan.steps)
        )
        outcomes: dict[str, Outcome] = {}
        last: Diagnosis | None = None
        for batch in batches(plan.steps):
            chosen = []
            for planned in batch:
                reason = self._left_out(planned, agreed, outcomes.values())
                if reason:
                    outcomes[planned.id] = Outcome(planned, Verdict.LEFT_OUT, reason)
                else:
                    chosen.append(planned)
            if chosen:
                # what was seen after a batch is what the next one begins with
                is_proven = _has_worked(_alike(chosen[0], outcomes.values()))
                taken, last = await self._take(chosen, last or await self.look(), is_proven=is_proven)
                outcomes |= taken
            for planned in batch:
                self.tell_outcome(outcomes[planned.id])
            if any(outcomes[planned.id].verdict is Verdict.WORSE for planned in batch):
                self.tell("the remaining steps were skipped")
                break
        return tuple(outcomes[planned.id] for planned in plan.steps if planned.id in outcomes)

    @staticmethod
    def _left_out(planned: PlannedStep, agreed: frozenset[str], outcomes: Iterable[Outcome]) -> str:
        done = {Verdict.FIXED, Verdict.NOT_NEEDED}
        if any(each.planned.finding == planned.cause and each.verdict not in done for each in outcomes):
            return "its cause is not repaired"
        if planned.id not in agreed:
            return "not confirmed"
        alike = _alike(planned, outcomes)
        failed = sum(verdict in {Verdict.FAILED, Verdict.REFUSED, Verdict.NOT_FIXED} for verdict in alike)
        return _FAILS if failed >= _ATTEMPTS and not _has_worked(alike) else ""

    async def _take(
        self, batch: Sequence[PlannedStep], before: Diagnosis, *, is_proven: bool
    ) -> tuple[dict[str, Outcome], Diagnosis]:
        """Take the steps that are still right, and look again: once for all of them."""
        outcomes: dict[str, Outcome] = {}
        ready = []
        for planned in batch:
            refusal = self._changed(planned, before)
            if refusal is None:
                ready.append(planned)
                continue
            outcomes[planned.id] = refusal
            self._try_append(
                self._entry(planned.id, journals.REFUSED, planned.step, planned.finding, words=refusal.words)
            )
        made: list[_Made] = []
        for each in await self._apply_all(ready, before.cluster, is_proven=is_proven):
            if isinstance(each, Outcome):
                outcomes[each.planned.id] = each
            else:
                made.append(each)
        judged, after = await self._judge(made, before) if made else ([], before)
        failed = {each.planned.id for each in made if each.has_failed}
        outcomes |= {each.planned.id: each for each in judged}
        self._try_append(
            *(
                self._entry(each.planned.id, journals.DONE, each.planned.step, each.planned.finding, words=told)
                for each in judged
                if each.planned.id not in failed
                for told in [f"{each.verdict}: {each.words}"]
            )
        )
        return outcomes, after

    async def _apply_all(
        self, batch: Sequence[PlannedStep], cluster: Cluster, *, is_proven: bool
    ) -> list[_Made | Outcome]:
        """Take all steps of a batch with one login: several streams at a time, and one file after the other.

        Where this kind of repair ``is_proven``, none is tried before the others.
        """
        async with AsyncExitStack() as stack:
            try:
                client = await self._log_in(stack, together(each.step.access for each in batch), cluster)
            except (RepairRefused, DoctorError) as error:
                return [self._refused(each, str(error)) for each in batch]
            turns = asyncio.Semaphore(1 if client is None else _AT_ONCE)

            async def one(planned: PlannedStep) -> _Made | Outcome:
                async with turns:
                    return await self._attempt(planned, client)

            if is_proven:
                return await asyncio.gather(*map(one, batch))
            # one at a time until one works: what is wrong with the first is often wrong with all
            first: list[_Made | Outcome] = []
            while len(first) < min(_ATTEMPTS, len(batch)):
                first.append(await one(batch[len(first)]))
                if isinstance(first[-1], _Made) and not first[-1].has_failed:
                    return [*first, *await asyncio.gather(*map(one, batch[len(first) :]))]
            return [*first, *(Outcome(each, Verdict.LEFT_OUT, _FAILS) for each in batch[len(first) :])]

    async def _attempt(self, planned: PlannedStep, client: Client | None) -> _Made | Outcome:
        step, begun = planned.step, list[bool]()
        self.tell(f"{planned.id}: {step.title} ...")

        def record(before: Mapping[str, object]) -> None:
            self.journal.append(self._entry(planned.id, journals.BEGAN, step, planned.finding, before=before))
            begun.append(True)

        try:
            words = await self.actions[step.action].apply(step, self._hands(client, planned.id, record))
        except (RepairRefused, RepairFailed, RepairUncertain, DoctorError) as error:
            words = str(error)
            # a refusal comes before the change, or from the file system that left all as it was
            if not begun or isinstance(error, RepairRefused | DoctorError):
                return self._refused(planned, words)
            if isinstance(error, RepairUncertain):
                words += "; it is unknown whether the change was made"
            self._try_append(self._entry(planned.id, journals.FAILED, step, planned.finding, words=words))
            return _Made(planned, words, has_failed=True)
        except BaseException:
            if begun:
                self.tell(f"{planned.id}: interrupted; `symphony-doctor fix log` shows the changes")
            raise
        self._try_append(self._entry(planned.id, journals.DONE, step, planned.finding, words=words))
        return _Made(planned, words)

    def _refused(self, planned: PlannedStep, words: str) -> Outcome:
        self._try_append(self._entry(planned.id, journals.REFUSED, planned.step, planned.finding, words=words))
        return Outcome(planned, Verdict.REFUSED, f"{words}. Nothing was changed")

    def _changed(self, planned: PlannedStep, look: Diagnosis) -> Outcome | None:
        """Compare the step with what fresh evidence would have planned."""
        found = next((each for each in look.report.findings if each.id == planned.finding), None)
        if found is None:
            return Outcome(planned, Verdict.NOT_NEEDED, "the finding no longer exists")
        remedy = proposal(found)
        if remedy is not None and remedy.refused_action is not None:
            return Outcome(planned, Verdict.REFUSED, f"the cluster changed since the plan: {remedy.title}")
        if remedy is None or (remedy.action or PROCEDURE) != planned.step.action:
            return Outcome(planned, Verdict.REFUSED, "the cluster changed since the plan: a different repair is needed")
        steps = steps_of(remedy, look.cluster, self.actions, self.reach, self.extra or {})
        if isinstance(steps, Refusal):
            return Outcome(planned, Verdict.REFUSED, f"the cluster changed since the plan: {steps.reason}")
        if planned.step not in steps:
            return Outcome(
                planned, Verdict.REFUSED, "the cluster changed since the plan: the step is no longer correct"
            )
        return None

    async def _log_in(self, stack: AsyncExitStack, access: Access | None, cluster: Cluster) -> Client | None:
        if access is None:
            return None
        endpoints = endpoints_of(cluster, self.reach)
        if self.reach.has_key(access.account, cluster) or not self.reach.can_make_key(access.account, cluster):
            login = await log_in(access, self.reach, cluster, time.time())
        else:
            login = await stack.enter_async_context(self.keys.log_in(access, cluster, endpoints))
        return await stack.enter_async_context(connect(endpoints, login, self.seconds))

    @property
    def keys(self) -> TemporaryKeys:
        """Return what adds temporary signing keys to accounts."""
        return TemporaryKeys(self.reach, self.journal, self.tell, self.seconds, self.cluster)

    def _hands(self, client: Client | None, number: str, record: Record) -> ActionIO:
        """Return the hands for one step."""

        async def diagnose() -> Report:
            return (await self.look()).report

        return StepIO(
            client,
            record=record,
            copy=self.journal.keep,
            folders=[*self.reach.directories.values(), self.journal.directory],
            mark=number,
            seconds=self.seconds,
            remote=self.reach.remote.values(),
            resolvers=self.reach.resolvers,
            shells=self.reach.shells,
            diagnose=diagnose,
            join=self.join,
        )

    async def _judge(self, made: Sequence[_Made], before: Diagnosis) -> tuple[list[Outcome], Diagnosis]:
        """Look until the findings are gone or time is over: fixed, not fixed, or made worse.

        Return the last look too.
        """
        known = {each.id for each in before.report.findings}
        settles = any(not (each.planned.step.waits or each.has_failed) for each in made)
        until = time.monotonic() + (self.settle if settles else 0.0)
        while True:
            began = time.process_time()
            after = await self.look()
            there = {each.id for each in after.report.findings}
            # what a fault of before explains shows late, and is not the step's doing
            fresh = [
                each
                for each in after.report.findings
                if each.severity >= Severity.ERROR and not {each.id, each.cause} & known
            ]
            is_done = not fresh and not any(each.planned.finding in there for each in made)
            if is_done or time.monotonic() >= until:
                break
            await asyncio.sleep(pause_after(time.process_time() - began, _PAUSE))
        new = "; ".join(f"{each.code} {each.finding.title}" for each in fresh[:3])
        return [_judged(each, is_gone=each.planned.finding not in there, new=new) for each in made], after

    async def undo(self, entry: Entry, before: Entry, number: str, cluster: Cluster) -> str:
        """Put back what a step replaced; raise one of the ``Repair...`` errors where it cannot be."""
        step = step_of(entry)
        action = self.actions.get(step.action)
        if action is None or action.undo is None:
            raise RepairRefused(action.why_no_undo if action else f"unknown action {step.action}")
        needs = {"needs_quorum": action.needs_quorum, "repairs_identity": action.repairs_identity}
        obstacle = Prediction(cluster).obstacle(**needs) if cluster.nodes else ""
        if obstacle:
            raise RepairRefused(obstacle)

        def record(what: Mapping[str, object]) -> None:
            undoing = replace(step, title=f"undo {entry.step}")
            self.journal.append(self._entry(number, journals.BEGAN, undoing, entry.finding, before=what))

        async with AsyncExitStack() as stack:
            # what is put back by files alone needs no server
            client = await self._log_in(stack, step.access if cluster.nodes else None, cluster)
            words = await action.undo(step, before.before, self._hands(client, number, record))
        self.journal.append(self._entry(entry.step, journals.UNDONE, step, entry.finding, words=words))
        return words

    def _entry(
        self,
        number: str,
        phase: str,
        step: Step,
        finding: str,
        *,
        before: Mapping[str, Any] | None = None,
        words: str = "",
    ) -> Entry:
        return Entry(
            at=journals.now(),
            step=number,
            phase=phase,
            action=step.action,
            title=step.title,
            where=step.where,
            finding=finding,
            parameters=dict(step.parameters),
            access=msgspec.to_builtins(step.access) if step.access else None,
            before=before or {},
            words=words,
            cluster=self.cluster,
        )

    def _try_append(self, *entries: Entry) -> None:
        try:
            self.journal.append(*entries)
        except JournalError as error:
            # what was replaced is in it already: the step can be told by that
            self.tell(str(error))


def step_of(entry: Entry) -> Step:
    """Make the step of a line of the journal, as far as undoing needs it."""
    access = Access(entry.access["account"], tuple(entry.access["publish"])) if entry.access else None
    return Step(entry.action, tuple(entry.parameters.items()), entry.title, entry.where, (), Risk.SAFE, access)


def endpoints_of(cluster: Cluster, reach: RepairAccess) -> list[Endpoint]:
    """Return the client addresses of the servers that are up, and how they are verified."""
    endpoints = []
    for node in cluster.nodes:
        if node.is_up and node.client_url is not None:
            greeting = node.greeting.value if isinstance(node.greeting, Seen) else None
            wanted = greeting is not None and greeting.tls_required
            first = greeting is not None and greeting.tls_first
            url, pod = node.client_url, reach.pods.get(node.name)
            tls = reach.tls if pod is None else replace(reach.tls, forwarded=frozenset({url}))
            endpoints.append(Endpoint(url, tls.context(url) if wanted else None, first, pod))
    return endpoints


@asynccontextmanager
async def locked_for(reach: RepairAccess, journal: Journal, steps: Iterable[PlannedStep]) -> AsyncIterator[None]:
    """Hold the locks of the journal and, where steps may change files, of all node directories."""
    on_files = [planned.step for planned in steps if planned.step.access is None]
    nodes = {dict(step.parameters).get("node") for step in on_files}
    async with locked_remotely(reach.remote.values() if on_files else ()), AsyncExitStack() as stack:
        stack.enter_context(locked([journal.directory, *(reach.directories.values() if on_files else ())]))
        for shell in reach.remote.values():
            if shell.name in nodes:
                await stack.enter_async_context(shell.mounted())
        yield
