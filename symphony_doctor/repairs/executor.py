"""Execution of a repair plan: diagnose before each batch of steps, apply it, and verify the result.

Only planned steps run. Before each batch, its findings are planned again from fresh evidence. A step that differs from
the original plan is refused.
"""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import AsyncExitStack, suppress

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.changes import journal as journals
from symphony_doctor.changes.access import LIFETIME, RepairAccess
from symphony_doctor.changes.journal import Entry, StepRecord
from symphony_doctor.changes.session import Change, ChangeSession
from symphony_doctor.errors import DoctorError, JournalError
from symphony_doctor.jetstream import ledger
from symphony_doctor.jetstream.client import JetStream
from symphony_doctor.jetstream.concurrency import AT_ONCE
from symphony_doctor.model.action import (
    Access,
    Action,
    RepairFailed,
    RepairRefused,
    RepairUncertain,
    Step,
)
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import doctor_command
from symphony_doctor.model.finding import Risk, Severity
from symphony_doctor.model.keys import system_account
from symphony_doctor.model.plan import DeclinedStep, Outcome, Plan, PlannedStep, Verdict
from symphony_doctor.model.report import Report, ReportedFinding
from symphony_doctor.model.steps import Restart
from symphony_doctor.repairs.batching import (
    batches,
    merge_access,
    scaled_at_once,
)
from symphony_doctor.repairs.plan import lack_of_room, repair_of
from symphony_doctor.repairs.scaling_guard import ScalingGuard
from symphony_doctor.repairs.step_io import Compose, Join, StepIO
from symphony_doctor.repairs.verification import (
    AppliedStep,
    has_unread_files,
    outcome_of,
    revealed_fault_test,
)
from symphony_doctor.safety.prediction import Prediction

SETTLE = 20.0
"""Seconds within which the cluster's reports must show the effect of a repair."""


_SCALING_LASTS = 6 * 3600.0
"""Lifetime in seconds of a user for scaling. Servers disconnect expired users, and large streams take hours."""

_ALL_STREAMS = 30.0
"""Seconds in which a server must list all streams of an account."""

_ATTEMPTS = 2
"""Failures of one kind of repair after which the others of that kind are skipped."""

_FAILS = "the same repair failed for others"


class Undone(Struct, frozen=True):
    """The result of undoing one step, in a sentence."""

    step: str
    words: str
    has_failed: bool = False


def _kind(planned: PlannedStep) -> tuple[str, str, str | None]:
    """Return the check, the action and the account of a step. Steps that share these tend to fail together."""
    access = planned.step.access
    return planned.code, planned.step.action, access.account if access else None


def _alike(planned: PlannedStep, outcomes: Iterable[Outcome]) -> list[Verdict]:
    """Return the verdicts of the steps of the same kind."""
    return [each.verdict for each in outcomes if _kind(each.planned) == _kind(planned)]


def _has_worked(verdicts: Iterable[Verdict]) -> bool:
    """Tell whether any of the repairs succeeded, even if it still waits for a restart."""
    return not {Verdict.FIXED, Verdict.WRITTEN}.isdisjoint(verdicts)


def _left_out(alike: Sequence[Verdict]) -> str:
    """Return the reason to skip a step, or an empty string. ``alike`` are the verdicts of earlier steps of its kind."""
    failed = sum(map(alike.count, (Verdict.FAILED, Verdict.REFUSED, Verdict.NOT_FIXED)))
    return _FAILS if failed >= _ATTEMPTS and not _has_worked(alike) else ""


class Executor(Struct, frozen=True):
    """The executor of a plan. ``tell_outcome`` gets each outcome as soon as it is verified."""

    change: Change
    actions: Mapping[str, Action]
    repair_access: RepairAccess
    tell_outcome: Callable[[Outcome], None] = lambda _: None
    settle: float = SETTLE
    compose: Compose | None = None
    join: Join | None = None

    @property
    def session(self) -> ChangeSession:
        """Return the session. Its diagnosis after one batch is the one before the next."""
        return self.change.session

    async def carry_out(self, plan: Plan) -> tuple[Outcome, ...]:
        """Apply the steps in order, and return the outcome of each step."""
        self.session.journal.append(*(self._record(planned).entry(journals.PLANNED) for planned in plan.steps))
        outcomes: dict[str, Outcome] = {}
        for batch in batches(plan.steps, self.actions):
            # the steps of a batch have the same cause
            earlier = {
                kind: _alike(each, outcomes.values()) for kind, each in {_kind(each): each for each in batch}.items()
            }
            is_blocked = any(
                each.planned.finding == batch[0].cause and each.verdict not in {Verdict.FIXED, Verdict.NOT_NEEDED}
                for each in outcomes.values()
            )
            chosen = []
            for planned in batch:
                reason = "its cause is not repaired" if is_blocked else _left_out(earlier[_kind(planned)])
                if reason:
                    outcomes[planned.id] = Outcome(planned, Verdict.LEFT_OUT, reason)
                else:
                    chosen.append(planned)
            if chosen:
                outcomes |= await self._take(chosen, is_proven=_has_worked(earlier[_kind(chosen[0])]))
            for planned in batch:
                self.tell_outcome(outcomes[planned.id])
            if any(outcomes[planned.id].verdict in {Verdict.WORSE, Verdict.ROLLED_BACK} for planned in batch):
                self.session.dialogue.warn("the remaining steps were skipped")
                break
        return tuple(outcomes[planned.id] for planned in plan.steps if planned.id in outcomes)

    async def _take(self, batch: Sequence[PlannedStep], *, is_proven: bool) -> dict[str, Outcome]:
        """Apply the steps that are still valid, and return their outcomes."""
        outcomes: dict[str, Outcome] = {}
        report = self.session.report
        cluster = self.session.cluster
        ready = []
        findings = {each.id: each for each in report.findings}
        refusals = {planned.id: self._changed(planned, findings.get(planned.finding), cluster) for planned in batch}
        lacking = lack_of_room((each.step for each in batch if not refusals[each.id]), cluster, self.actions)
        for planned in batch:
            refusal = refusals[planned.id]
            if planned.step in lacking:
                refusal = Outcome(
                    planned, Verdict.REFUSED, f"the cluster changed since the plan: {lacking[planned.step]}"
                )
            if refusal is None:
                ready.append(planned)
                continue
            outcomes[planned.id] = refusal
            self._note(journals.REFUSED, (planned, refusal.words))
        made: list[AppliedStep] = []
        for each in await self._apply_all(ready, cluster, is_proven=is_proven):
            if isinstance(each, Outcome):
                outcomes[each.planned.id] = each
            else:
                made.append(each)
        judged = await self._judge(made, report, cluster) if made else []
        failed = {each.planned.id for each in made if each.has_failed}
        outcomes |= {each.planned.id: each for each in judged}
        done = (each for each in judged if each.planned.id not in failed and each.verdict is not Verdict.ROLLED_BACK)
        self._note(journals.DONE, *((each.planned, f"{each.verdict}: {each.words}") for each in done))
        return outcomes

    async def _apply_all(
        self, batch: Sequence[PlannedStep], cluster: Cluster, *, is_proven: bool
    ) -> list[AppliedStep | Outcome]:
        """Apply the steps of a batch with one login: streams concurrently, files one at a time.

        Unless this kind of repair ``is_proven``, single steps are tried first.
        """
        if not batch:
            return []
        async with AsyncExitStack() as stack:
            try:
                client, guard = await self._open(stack, [each.step for each in batch], cluster)
            except (RepairRefused, RepairFailed, RepairUncertain, DoctorError) as error:
                return [self._refused(each, str(error)) for each in batch]
            turns = asyncio.Semaphore(1 if client is None else scaled_at_once(batch, cluster) if guard else AT_ONCE)

            async def one(planned: PlannedStep) -> AppliedStep | Outcome:
                async with turns:
                    return await self._attempt(planned, client, guard)

            # one at a time until one works: the cause of one failure often affects all steps
            results: list[AppliedStep | Outcome] = []
            while not is_proven and len(results) < min(_ATTEMPTS, len(batch)):
                results.append(last := await one(batch[len(results)]))
                # a refusal because of one stream's state does not predict failures of the others
                is_proven = not last.has_failed if isinstance(last, AppliedStep) else guard is not None
            left = batch[len(results) :]
            results += (
                await asyncio.gather(*map(one, left))
                if is_proven
                else (Outcome(each, Verdict.LEFT_OUT, _FAILS) for each in left)
            )
            if guard is None:
                return results
            if client is not None and client.is_closed:
                # requests sent before the connection closed may have taken effect
                with suppress(RepairRefused, DoctorError):
                    guard.ledger = await self._open_ledger(stack, [each.step for each in batch], cluster)
            return await self._audited(results, guard)

    async def _open(
        self, stack: AsyncExitStack, steps: Sequence[Step], cluster: Cluster
    ) -> tuple[JetStream | None, ScalingGuard | None]:
        """Log in for steps of one action and one account. Those that scale streams get a guard."""
        if not self.actions[steps[0].action].scales:
            accesses = [each.access for each in steps if each.access]
            return await self._log_in(stack, merge_access(accesses), cluster, LIFETIME) if accesses else None, None
        book = await self._open_ledger(stack, steps, cluster)
        return book.account, ScalingGuard(book, steps[0]["account"], await ledger.read_full(book.account, book.servers))

    async def _open_ledger(self, stack: AsyncExitStack, steps: Sequence[Step], cluster: Cluster) -> ledger.Ledger:
        access = merge_access([Access(each["account"], ledger.subjects(each["stream"])) for each in steps])
        client = await self._log_in(stack, access, cluster, _SCALING_LASTS)
        servers = None
        system = system_account(cluster)
        if system is not None and self.repair_access.has_key(system, cluster):
            user = await self._log_in(stack, Access(system, ledger.SYSTEM_SUBJECTS), cluster, _SCALING_LASTS)
            seconds = max(self.session.request.seconds, _ALL_STREAMS)
            servers = ledger.Servers(user, sum(node.is_up for node in cluster.nodes), seconds)
        return ledger.Ledger(
            client, servers, allows_deletion=True, tell=self.session.dialogue.warn, seconds=self.settle
        )

    async def _audited(
        self, results: Sequence[AppliedStep | Outcome], guard: ScalingGuard
    ) -> list[AppliedStep | Outcome]:
        """Compare the streams of all steps that changed something, and roll back where that removes a difference."""
        made = {each.planned.step["stream"]: each for each in results if isinstance(each, AppliedStep)}
        audits = await guard.audit(
            made, failed={name for name, each in made.items() if each.has_failed}, rolls_back=True
        )
        undone = ((made[name].planned, f"rolled back: {it.words}") for name, it in audits.items() if it.is_rolled_back)
        self._note(journals.UNDONE, *undone)
        return [
            replace(each, audit=audits.get(each.planned.step["stream"])) if isinstance(each, AppliedStep) else each
            for each in results
        ]

    async def _attempt(
        self, planned: PlannedStep, client: JetStream | None, guard: ScalingGuard | None
    ) -> AppliedStep | Outcome:
        step = planned.step
        action_io = self._action_io(client, self._record(planned))
        self.session.dialogue.warn(f"{planned.id}: {step.title} ...")

        try:
            if guard is not None:
                await guard.record(step["stream"], int(step["replicas"]))
            words = await self.actions[step.action].apply(step, action_io)
            if guard is not None and self.actions[step.action].replaces_replicas:
                guard.copied_from(step["stream"], step["leader"])
        except (RepairRefused, RepairFailed, RepairUncertain, DoctorError) as error:
            words = str(error)
            # a refusal precedes the change, or comes from a file operation that changed nothing
            if not action_io.has_begun or not isinstance(error, RepairFailed | RepairUncertain):
                return self._refused(planned, words)
            if isinstance(error, RepairUncertain):
                words += "; it is unknown whether the change was made"
            self._note(journals.FAILED, (planned, words))
            return AppliedStep(planned, words, has_failed=True)
        except BaseException:
            if action_io.has_begun:
                self.session.dialogue.warn(f"{planned.id}: interrupted; {doctor_command('fix log')} shows the changes")
            raise
        self._note(journals.DONE, (planned, words))
        return AppliedStep(planned, words)

    def _refused(self, planned: PlannedStep, words: str) -> Outcome:
        self._note(journals.REFUSED, (planned, words))
        return Outcome(planned, Verdict.REFUSED, f"{words}. Nothing was changed")

    def _changed(self, planned: PlannedStep, found: ReportedFinding | None, cluster: Cluster) -> Outcome | None:
        """Return an outcome if fresh evidence makes the step unneeded or invalid, else ``None``.

        ``found`` is the step's finding in that evidence.
        """
        if found is None and has_unread_files(planned, self.session.report):
            return Outcome(planned, Verdict.REFUSED, "the files of its node could not be read in time")
        if found is None:
            return Outcome(planned, Verdict.NOT_NEEDED, "the finding no longer exists")
        steps = repair_of(found, cluster, self.actions, self.repair_access, self.session.options.parameters)
        if planned.cause is not None and not isinstance(steps, DeclinedStep) and planned.step not in steps:
            return Outcome(planned, Verdict.LEFT_OUT, "the step no longer applies after the repair of its cause")
        if isinstance(steps, DeclinedStep):
            return Outcome(planned, Verdict.REFUSED, f"the cluster changed since the plan: {steps.reason}")
        if all(each.action != planned.step.action for each in steps):
            change = "a different repair is needed"
        elif planned.step not in steps:
            change = "the step is no longer correct"
        else:
            return None
        return Outcome(planned, Verdict.REFUSED, f"the cluster changed since the plan: {change}", is_outdated=True)

    async def _log_in(self, stack: AsyncExitStack, access: Access, cluster: Cluster, lifetime: float) -> JetStream:
        keys = replace(self.session.keys, repair_access=self.repair_access)
        clients = await stack.enter_async_context(keys.clients(cluster, lifetime))
        return await stack.enter_async_context(clients.client(access))

    def _action_io(self, client: JetStream | None, record: StepRecord, together: Sequence[str] = ()) -> StepIO:
        return StepIO(
            client,
            self.change,
            self.repair_access,
            record,
            together=together,
            stops_are_gated=self.actions[record.template.action].stops_are_gated,
            join=self.join,
            compose=self.compose,
        )

    async def _judge(self, made: Sequence[AppliedStep], before: Report, former: Cluster) -> list[Outcome]:
        """Diagnose until the findings are gone or the time is over. ``before`` is the report on ``former``."""
        known = {found.id for found in before.findings}
        reveals_faults = self.actions[made[0].planned.step.action].reveals_faults
        is_uncovered = revealed_fault_test([each.planned.step for each in made], before, former)
        awaited = [each for each in made if each.audit is None or not each.audit.is_rolled_back]
        repaired = {each.planned.finding for each in awaited}
        # a server that gets the JWT of an account misses its streams until the restart that follows
        of_accounts = (each.planned.step for each in made if "account" in dict(each.planned.step.parameters))
        pending = {it.node for step in of_accounts if step.waits for it in step.afterwards if isinstance(it, Restart)}

        def is_new(found: ReportedFinding) -> bool:
            if found.finding.nodes and pending.issuperset(found.finding.nodes):
                return False
            if reveals_faults and is_uncovered(found, self.session.cluster):
                return False
            # a finding that an earlier fault explains can appear late; the step did not cause it
            return found.severity >= Severity.ERROR and found.id not in known and found.cause not in known

        settles = any(not (each.planned.step.waits or each.has_failed) for each in awaited)
        await self.session.wait_for(
            lambda report: not any(is_new(each) or each.id in repaired for each in report.findings),
            self.settle if settles else 0.0,
        )
        there = {each.id: each for each in self.session.report.findings}
        new = "; ".join([f"{each.code} {each.finding.title}" for each in there.values() if is_new(each)][:3])

        def is_gone(planned: PlannedStep) -> bool:
            return planned.finding not in there and not has_unread_files(planned, self.session.report)

        return [
            outcome_of(each, self.actions[each.planned.step.action], is_gone=is_gone(each.planned), new=new)
            for each in made
        ]

    async def undo(self, steps: Sequence[tuple[Entry, Entry]]) -> list[Undone]:
        """Undo steps of one action and one account. Each is a pair of its last journal entry and its ``began`` entry.

        Raises ``RepairRefused`` if none can be undone.
        """
        first = step_of(steps[0][0])
        cluster = self.session.cluster
        journal = self.session.journal
        action = self.actions.get(first.action)
        if action is None or (put_back := action.undo) is None:
            raise RepairRefused(action.why_no_undo if action else f"unknown action {first.action}")
        needs = {"needs_quorum": action.needs_quorum, "repairs_identity": action.repairs_identity}
        obstacle = Prediction(cluster).obstacle(**needs) if cluster.nodes else ""
        if obstacle:
            raise RepairRefused(obstacle)
        turns = asyncio.Semaphore(AT_ONCE)

        async def one(entry: Entry, before: Entry) -> Undone:
            step = step_of(entry)
            number = f"undo-{entry.step}-{secrets.token_hex(2)}"
            record = journal.step_of_action(number, replace(step, title=f"undo {entry.step}"), entry.finding)
            action_io = self._action_io(client, record, before.before["nodes"] if action.undo_stops_all_nodes else ())
            async with turns:
                try:
                    if guard is not None:
                        await guard.record(step["stream"], int(step["had"]))
                    words = await put_back(step, before.before, action_io)
                except (RepairRefused, RepairFailed, RepairUncertain) as error:
                    return Undone(entry.step, f"{entry.step} was not undone: {error}", has_failed=True)
            StepRecord(journal, entry).write(journals.UNDONE, words)
            return Undone(entry.step, words)

        async with AsyncExitStack() as stack:
            # an undo that only restores files needs no server
            opened = [step_of(entry) for entry, _ in steps]
            client, guard = await self._open(stack, opened, cluster) if cluster.nodes else (None, None)
            results = await asyncio.gather(*(one(*each) for each in steps))
            if guard is None:
                return results
            names = [each["stream"] for each in opened]
            audits = await guard.audit([name for name, each in zip(names, results, strict=True) if not each.has_failed])
        return [
            Undone(each.step, f"{each.words}; {audit.words}", has_failed=bool(audit.differences)) if audit else each
            for each, audit in zip(results, map(audits.get, names), strict=True)
        ]

    def _record(self, planned: PlannedStep) -> StepRecord:
        return self.session.journal.step_of_action(planned.id, planned.step, planned.finding)

    def _note(self, phase: str, *results: tuple[PlannedStep, str]) -> None:
        try:
            self.session.journal.append(*(self._record(planned).entry(phase, words) for planned, words in results))
        except JournalError as error:
            # not fatal: the journal already has the replaced state, which is enough to trace the step
            self.session.dialogue.warn(str(error))


def step_of(entry: Entry) -> Step:
    """Rebuild a step from a journal entry, with the fields that an undo needs."""
    access = Access(entry.access["account"], tuple(entry.access["publish"])) if entry.access else None
    return Step(entry.action, tuple(entry.parameters.items()), entry.title, entry.where, (), Risk.SAFE, access)
