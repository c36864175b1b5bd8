"""Applies the restart safety gate to every remedy that stops a node, including manual restarts.

A restart that the gate refuses is not printed, and becomes a blocker of its remedy. Where a restart only pauses some
streams, or where the doctor cannot tell, a person decides. Any other restart follows ``ok-to-stop``, which asks again
when the commands are pasted.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from functools import cached_property
from itertools import islice
from typing import Final

from msgspec.structs import replace

from symphony_doctor.model.action import PROCEDURE
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import Operation, doctor_command, repair_advice
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.finding import Blocker, Remedy, Risk, with_blocker, withheld
from symphony_doctor.model.pod_failures import pod_failing_in_rollout
from symphony_doctor.model.stateful_sets import namespace_of
from symphony_doctor.model.steps import (
    AnyStep,
    ChangeOwner,
    CopyConfiguration,
    DeriveConfiguration,
    Edit,
    OkToStop,
    Restart,
    Start,
    Wait,
    on_each,
)
from symphony_doctor.model.words import capitalised, join_names, statements
from symphony_doctor.safety.dropped_settings import dropped_settings
from symphony_doctor.safety.gate import Gate, Ground, Objection, causes_of
from symphony_doctor.safety.next_start import cannot_start
from symphony_doctor.safety.only_copies import Holdings, OnlyCopy
from symphony_doctor.safety.prediction import PossibleLoss
from symphony_doctor.safety.refusal import danger_words
from symphony_doctor.safety.rejoining import expired_peers
from symphony_doctor.safety.rollouts import with_rollout_after_starts
from symphony_doctor.safety.stopping import shared_stores
from symphony_doctor.steps.shared_restart import without_restart

COMING_BACK: Final = frozenset({Ground.CONFIGURATION, Ground.CERTIFICATE})

_STOPS: Final = frozenset({Operation.STOP, Operation.RESTART})
_FORBID_OUTAGE: Final = COMING_BACK | {Ground.EDIT}
_FORBID: Final = _FORBID_OUTAGE | {Ground.QUORUM, Ground.MEMORY, Ground.VOLUME, Ground.LOADING}
_MAX_LISTED: Final = 3
_WRONG_TEMPLATE: Final = frozenset({("K8011", "")})


class Gating:
    """Applies the gate to the remedies of one cluster."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._gate = Gate(cluster, is_preview=True)

    def remedy(self, remedy: Remedy, repaired: Collection[Ground] = ()) -> Remedy:
        """Return a remedy with the decisions of the gate. ``repaired`` are objections that its own steps remove."""
        if blocker := self._refused_start(remedy.procedure):
            return withheld(remedy, blocker)
        if self._begins_with_start(remedy.procedure) and pod_failing_in_rollout(self._cluster):
            if refusal := self._refused_replacement(remedy.procedure):
                return withheld(remedy, Blocker((refusal,), _WRONG_TEMPLATE))
            remedy = with_blocker(remedy, Blocker((), _WRONG_TEMPLATE))
        remedy = with_rollout_after_starts(remedy, self._cluster)
        if remedy.restarts_by_hand:
            remedy = self._in_words(remedy, repaired)
        if _STOPS.isdisjoint(each.operation for each in remedy.procedure):
            return remedy
        steps = self.steps(remedy.procedure, repaired)
        blocker = _first_blocker(steps)
        if blocker is None:
            return self._with_losses(replace(remedy, procedure=steps))
        if any(each.operation is Operation.STOP for each in steps):
            # the other steps rely on the stop
            return replace(withheld(remedy, blocker, remedy.action or PROCEDURE), rebuilds=remedy.rebuilds)
        return with_blocker(replace(without_restart(remedy), procedure=steps), blocker)

    def _begins_with_start(self, steps: Iterable[AnyStep]) -> bool:
        """Tell whether the first change among some steps starts or replaces a node, so that nothing is corrected."""
        first_change = next((step for step in steps if not step.only_reads and not isinstance(step, Wait)), None)
        return first_change is not None and self._is_start(first_change)

    def _refused_replacement(self, steps: Iterable[AnyStep]) -> str:
        """Return why some steps must not replace a pod with the failing template; empty if its container has ended."""
        restarted = [step.node for step in steps if step.node and step.operation is Operation.RESTART]
        for name in restarted:
            for _, failing_pod in self._gate.stopping((name,)).failing_template:
                return f"Do not restart {name} yet: it would get the template with which {failing_pod} does not run"
        return ""

    def _in_words(self, remedy: Remedy, repaired: Collection[Ground]) -> Remedy:
        """Add the decision on the restarts that a remedy only describes."""
        steps = self.steps(on_each(remedy.restarts_by_hand, Restart()), repaired)
        if blocker := _first_blocker(steps) or self._harmful_next_start(remedy.restarts_by_hand):
            return with_blocker(replace(remedy, procedure=(), commands=()), blocker)
        remedy = replace(remedy, costs=self._with_losses(replace(remedy, procedure=steps)).costs)
        asked = [step.nodes[-1] for step in steps if isinstance(step, OkToStop)]
        if asked:
            question = doctor_command("ok-to-stop", asked[0] if len(asked) == 1 else "NODE")
            return replace(remedy, preconditions=(*remedy.preconditions, f"Before a stop, run {question}"))
        return remedy

    def _harmful_next_start(self, names: Iterable[str]) -> Blocker | None:
        """Return why the next start of one of some nodes would lose data. For steps, ``safeguard`` decides that."""
        for name in names:
            for objection in self._gate.objections((name,)):
                if objection.ground is Ground.NEXT_START:
                    return _blocker(_refusal(Operation.RESTART, (name,), objection))
        return None

    def _refused_start(self, steps: Iterable[AnyStep]) -> Blocker | None:
        """Return why a node must not start on the store of another, unless an earlier step changes something."""
        for step in steps:
            if isinstance(step, Start) and step.node is not None:
                if any(shared_stores(self._cluster, (step.node,))):
                    objection = self._gate.objections((step.node,), Operation.START)[0]
                    return _blocker(_refusal(Operation.START, (step.node,), objection))
            elif not step.only_reads and not isinstance(step, Wait):
                break
        return None

    def steps(self, steps: Iterable[AnyStep], repaired: Collection[Ground] = ()) -> tuple[AnyStep, ...]:
        """Return some steps with the decision of the gate before each one that stops a node."""
        every = tuple(steps)
        together = _stopped_together(every)
        # such a procedure is marked as stopping the whole cluster
        is_outage = self._cluster.size > 1 and max(map(len, together), default=0) >= self._cluster.majority
        found: list[AnyStep] = []
        for at, (step, names) in enumerate(zip(every, together, strict=True)):
            node = self._cluster.node(step.node or "")
            if names and node is not None and not node.is_down:
                waived = {*repaired, *self._waived(every, at)}
                gate = self._decide(step, (node.name,) if is_outage else names, waived, is_outage=is_outage)
                found += () if gate is None else (gate,)
            found.append(step)
        return tuple(found)

    def _is_start(self, step: AnyStep) -> bool:
        """Tell whether a step starts a node that is down. A pod starts by its replacement."""
        is_pod_restart = step.operation is Operation.RESTART and bool(namespace_of(self._cluster, step.node))
        return step.operation is Operation.START or is_pod_restart

    def _waived(self, steps: tuple[AnyStep, ...], at: int) -> Iterable[Ground]:
        """Yield the objections that do not apply to a step, because of the other steps of its remedy."""
        step = steps[at]
        starts = (self._cluster.node(each.node or "") for each in steps[:at] if self._is_start(each))
        if any(node is not None and node.is_down for node in starts):
            yield Ground.QUORUM
        if self._corrects_edits(steps, step.node or ""):
            yield Ground.EDIT
        if step.operation is Operation.STOP:
            # the remedy names the loss, and ``fix`` wants it confirmed; a stopped pod keeps its volumes
            yield from (Ground.MEMORY, Ground.VOLUME, *(() if self._gate.has_quorum else (Ground.QUORUM,)))
            own_steps = [each for each in steps if each.node == step.node]
            if any(isinstance(each, Edit | CopyConfiguration | DeriveConfiguration) for each in own_steps):
                node = self._cluster.node(step.node or "")
                # its own files cannot repair the certificates of its peers
                has_expired_peers = node is not None and expired_peers(self._cluster, node)
                yield from (Ground.CONFIGURATION,) if has_expired_peers else COMING_BACK
            elif any(isinstance(each, ChangeOwner) for each in own_steps) and self._has_valid_files(step.node or ""):
                # what remains of this objection is the owner
                yield Ground.CONFIGURATION

    def _corrects_edits(self, steps: Iterable[AnyStep], name: str) -> bool:
        """Tell whether some steps can put back all that was dropped from the nats.config of a node."""
        node = self._cluster.node(name)
        dropped = dropped_settings(self._cluster, node) if node is not None else ()
        top_keys = {_top_key(setting.key) for setting in dropped}
        for step in steps:
            if step.node != name:
                continue
            if isinstance(step, CopyConfiguration | DeriveConfiguration):
                return True
            if isinstance(step, Edit):
                if step.change is None or not step.change.key:
                    return True  # a person edits the file, as the title describes
                top_keys.discard(_top_key(step.change.key))
        return not top_keys

    def _has_valid_files(self, name: str) -> bool:
        node = self._cluster.node(name)
        return node is None or not cannot_start(node)

    def _decide(
        self, step: AnyStep, names: tuple[str, ...], waived: set[Ground], *, is_outage: bool
    ) -> OkToStop | None:
        objections = self._gate.objections(names, step.operation or Operation.STOP)
        # under the name of another node it adds nothing to the quorum, until this remedy gives it its own
        is_renamed = waived >= COMING_BACK and self._shares_name(names[-1])
        forbidding = (_FORBID_OUTAGE if is_outage else _FORBID) - waived - ({Ground.QUORUM} if is_renamed else set())
        found = self._gate.stopping(names)
        if found.shared_stores and step.operation is Operation.RESTART:
            # a remedy that repairs another blocker to the start, such as a certificate, leaves this one
            forbidding |= {Ground.CONFIGURATION}
        if found.loses_only_positions:
            # the remedy names the loss, and ``fix`` wants it confirmed
            forbidding -= {Ground.MEMORY}
        if against := next((each for each in objections if each.ground in forbidding), None):
            return replace(_refusal(step.operation or Operation.STOP, names, against), heading=step.heading)
        # ok-to-stop would refuse what this remedy is there to do
        is_repair = step.operation is Operation.STOP and not waived.isdisjoint(each.ground for each in objections)
        if is_outage or is_repair or is_renamed or found.dangers or not self._gate.serves(names):
            return None
        return OkToStop(names, _doubt([each for each in objections if each.ground not in waived]), heading=step.heading)

    def _shares_name(self, name: str) -> bool:
        names = {node.name: node.peer_name for node in self._cluster.nodes if node.is_up}
        return [*names.values()].count(names.get(name, "")) > 1

    @cached_property
    def _holdings(self) -> Holdings:
        return Holdings(self._cluster)

    def _with_losses(self, remedy: Remedy) -> Remedy:
        """Add as a cost what only the memory of the stopped nodes holds."""
        steps = ((each.operation, each.node) for each in remedy.procedure if each.operation and each.node)
        risks = self._holdings.lost_in_turn(steps)
        lost = [each.words for each in risks if isinstance(each, OnlyCopy)]
        if len(lost) > _MAX_LISTED:
            lost[_MAX_LISTED:] = [f"{len(lost) - _MAX_LISTED} more (see {doctor_command('ok-to-stop')})"]
        # without access to a server every remedy would have the same doubt: the report lists that only once
        answering = {node.name for node in self._cluster.nodes if isinstance(node.jetstream, Seen)}
        doubts = (danger_words(each) for each in risks if isinstance(each, PossibleLoss) and each.node in answering)
        if lost:
            return replace(remedy, costs=(*remedy.costs, f"This loses {join_names(lost)}"), risk=Risk.DESTRUCTIVE)
        return replace(remedy, costs=(*remedy.costs, *map(capitalised, islice(doubts, 1))))


def _top_key(key: str) -> str:
    return key.partition(".")[0]


def _refusal(operation: Operation, names: tuple[str, ...], objection: Objection) -> OkToStop:
    """Return the decision against an operation on the last of some nodes."""
    words = f"Do not {operation} {names[-1]} yet: {objection.clause}"
    if objection.advice not in {"", repair_advice()}:  # the reader has that report
        words += f". {objection.advice}"
    return OkToStop(names, refusal=words, causes=causes_of(objection.ground, names[-1]))


def _blocker(gate: OkToStop) -> Blocker:
    return Blocker(statements(gate.refusal), gate.causes)


def _first_blocker(steps: Iterable[AnyStep]) -> Blocker | None:
    return next((_blocker(step) for step in steps if isinstance(step, OkToStop) and step.refusal), None)


def _stopped_together(steps: Iterable[AnyStep]) -> list[tuple[str, ...]]:
    """Return for each step the nodes that are stopped once it has stopped its own; none for other steps."""
    stopped: list[str] = []
    found: list[tuple[str, ...]] = []
    for step in steps:
        others = [each for each in stopped if each != step.node]
        found.append((*others, step.node) if step.operation in _STOPS and step.node is not None else ())
        if step.operation not in {None, Operation.REMOVE}:
            stopped = [*found[-1]] if step.operation is Operation.STOP else others
    return found


def _doubt(objections: list[Objection]) -> str:
    if not objections:
        return ""
    if objections[0].ground is Ground.UNKNOWN:
        return "Go on only if it says yes, or if you have checked what it cannot see"
    if objections[0].ground is Ground.MEMORY:
        return "Go on only if you accept the loss that it names"
    return f"Go on only if you accept that {objections[0].text}"
