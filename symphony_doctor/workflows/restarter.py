"""The one way to restart a node: the gate, the leaders, the service, and the wait until it has its data again.

``restart``, ``fix --restart`` and ``remove-node`` use it; ``workflows.repair.restarter_of`` makes one.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Mapping, Sequence
from enum import StrEnum
from typing import Final

from msgspec.structs import replace

from symphony_doctor.changes import restart_record
from symphony_doctor.changes.leaders import Lead, Moved, leads_of, meta_leader, stalled_leads
from symphony_doctor.changes.node_shell import NodeFailed, NodeShell
from symphony_doctor.errors import DoctorError
from symphony_doctor.model.cluster import Cluster, Node, with_earlier
from symphony_doctor.model.command import Operation
from symphony_doctor.model.copies import Copies
from symphony_doctor.model.evidence import Missing, Reason, Seen
from symphony_doctor.model.finding import Severity
from symphony_doctor.model.log import FatalLine
from symphony_doctor.model.report import Report
from symphony_doctor.model.steps import Goal
from symphony_doctor.model.words import first_few, plural
from symphony_doctor.remedies.step_io import ELECTION
from symphony_doctor.safety.gate import Consent, Gate, Ground, Objection
from symphony_doctor.safety.recovery import StreamName, is_reporting, lagging, losses, server_id, still_runs
from symphony_doctor.safety.stopping import Stopping
from symphony_doctor.steps.containers import pod_of
from symphony_doctor.workflows.second_sample import sampled_again

Diagnosis = tuple[Report, Cluster]
Diagnoser = Callable[[], Awaitable[Diagnosis]]
Tell = Callable[[str], None]
LeaderMover = Callable[[Cluster, Sequence[Lead]], Awaitable[Moved]]

WITHIN: Final = 180.0
"""Seconds in which a node must be healthy again. They begin anew whenever it loads or fetches more data."""

_CATCH_UP: Final = 60.0
"""Seconds for which a restart waits for replicas on the other nodes that are behind."""

_EXITED: Final = 10.0
"""Seconds for which a log must end with a new fatal line: the next attempt of the service manager can succeed."""

_PROGRESS: Final = 15.0
"""Seconds between two messages during a wait."""

_HEALTH: Final = frozenset(Goal.CURRENT.value.split(","))
"""Checks that must find nothing new before the next node is restarted."""

_ELECTIONS: Final = frozenset({Reason.STREAM_LEADER_CHANGED, Reason.META_LEADER_CHANGED})
_PASSING: Final = frozenset({Ground.REPLICAS, Ground.UNKNOWN})


class RestartFailed(DoctorError):  # noqa: N818 - named by what it is
    """The gate refused a node, or the node did not return. The message names it, and says why."""

    exit_code = 1


class Phase(StrEnum):
    """How far the restart of a node has come. Each is reported before the next action."""

    STOPPING = "stopping"
    RUNNING = "running the command"
    STARTING = restart_record.STARTING
    DONE = "done"


class Restarter:
    """Restarts of the nodes of one cluster. The caller holds the locks.

    ``shells`` returns the nodes whose services can be controlled, and ``seen`` is the newest diagnosis. The caller may
    set ``consent``, ``within``, the seconds that the gate waits for ``elections``, and ``note``, which is told each
    phase of a node. ``glance`` is a diagnosis without checks: it keeps the time short for which a node is down.
    """

    seen: Diagnosis
    current = ""
    """the node whose turn it is"""

    def __init__(
        self,
        shells: Callable[[Cluster], Mapping[str, NodeShell]],
        rediagnose: Diagnoser,
        tell: Tell,
        *,
        mover: LeaderMover | None = None,
        glance: Diagnoser | None = None,
    ) -> None:
        self._glance = glance or rediagnose
        self._reporting: set[str] = set()
        self.shells, self.rediagnose, self.tell, self.mover = shells, rediagnose, tell, mover
        self.consent, self.within, self.elections = Consent(), WITHIN, ELECTION
        self.note: Callable[[str, Phase], None] = lambda _name, _phase: None

    @property
    def cluster(self) -> Cluster:
        """Return the cluster of the newest diagnosis."""
        return self.seen[1]

    async def diagnose(self) -> Diagnosis:
        """Diagnose the cluster, and keep the result in ``seen``."""
        self.seen = await self.rediagnose()
        self._reporting.update(node.name for node in self.cluster.nodes if isinstance(node.jetstream, Seen))
        return self.seen

    async def in_turn(self, names: Iterable[str], command: str = "", *, begun: Collection[str] = ()) -> None:
        """Restart nodes one at a time, in the order of ``in_order``. Raises ``RestartFailed`` at the first failure.

        ``command`` runs while a node is down. The nodes that have ``begun`` were stopped by an earlier call, which has
        also run the command: they are only started and awaited.
        """
        left = list(names)
        await self.diagnose()
        while left:
            name = self.current = in_order(self.cluster, left, begun)[0]
            left.remove(name)
            # without the others, it may have no quorum
            is_up_enough = any(_node(self.cluster, each).is_down for each in left)
            if name in begun and _node(self.cluster, name).is_up:
                self.tell(f"{name}: wait until it is healthy ...")
                await self.recover(name, _without_findings_on(self.seen, name), is_up_enough=is_up_enough)
            else:
                await self._restart(name, "" if name in begun else command, is_up_enough=is_up_enough)
            self.note(name, Phase.DONE)

    async def _restart(self, name: str, command: str, *, is_up_enough: bool) -> None:
        operation = operation_for(_node(self.cluster, name), command)
        if why := await self.prepare(name, operation):
            raise RestartFailed(f"{name} was not restarted: {why}")
        before, shell = self.seen, self._shell(name)
        former = server_id(self.cluster, name)
        if not _node(self.cluster, name).is_up:
            before = _without_findings_on(before, name)
        if operation is not Operation.START:
            self.note(name, Phase.STOPPING)
        if command:
            await self._while_down(shell, command)
            operation = Operation.START
        elif operation is Operation.START:
            self.note(name, Phase.STARTING)
        await self.control(name, operation, shell)
        await self.recover(name, before, is_up_enough=is_up_enough, former=former)

    async def _while_down(self, shell: NodeShell, command: str) -> None:
        name = shell.name
        await self.control(name, Operation.STOP, shell)
        self.seen = await self._glance()
        if _node(self.cluster, name).is_up:
            raise RestartFailed(f"{name} is still up, so the command was not run. {_wrong_service(shell, 'stop')}")
        self.note(name, Phase.RUNNING)
        self.tell(f"{name}: run the command ...")
        try:
            await shell.maintain(command)
        except NodeFailed as error:
            raise RestartFailed(
                f"{error}\n{name} is down. To only start it, use `restart {name}` without --run."
            ) from None
        self.note(name, Phase.STARTING)
        # the command can have changed the configuration or the store
        self.seen = await self._glance()
        if found := self.objections(Gate(self.cluster), name, Operation.START):
            raise RestartFailed(f"{name} is down, and was not started: {found[0].sentence}")

    def objections(self, gate: Gate, name: str, operation: Operation) -> tuple[Objection, ...]:
        """Return the objections of the gate that ``consent`` does not cover."""
        found = gate.objections((name,), operation)
        return tuple(each for each in found if not self.consent.covers(each, gate.stopping((name,))))

    async def gate(self, name: str, operation: Operation) -> tuple[Objection, ...]:
        """Return the objections that remain after waiting for elections and for replicas that catch up."""
        start = time.monotonic()
        while True:
            cluster = self.cluster
            found = self.objections(gate := Gate(cluster), name, operation)
            stop, waited = gate.stopping((name,)), time.monotonic() - start
            is_stop = operation is not Operation.START
            # a restart can give the lead to a copy that lacks messages
            is_doubtful = is_stop and isinstance(cluster.earlier, Missing) and Copies(cluster).doubtful
            is_behind = is_stop and any(each.behind for each in stop.unavailable)
            is_electing = _is_electing(cluster, gate.objections((name,), operation), stop)
            # one request to a server that has responded before can fail
            is_missed = any(
                each.is_up and each.name in self._reporting and isinstance(each.jetstream, Missing)
                for each in cluster.nodes
            )
            is_passing = ((is_electing or is_missed) and waited < self.elections) or (is_behind and waited < _CATCH_UP)
            # consent to the unknown does not cover what a moment later is known
            is_open = bool(found) or self.consent.unknown
            if not (is_doubtful or (is_open and (stop.needs_second_sample or is_passing))):
                return found
            later = await sampled_again(cluster, self._observe)
            self.seen = self.seen[0], later

    async def prepare(self, name: str, operation: Operation, avoid: Collection[str] = ()) -> str:
        """Pass the gate, and move the leaders away from a node, if possible not to those in ``avoid``.

        Return why the node must not be stopped or started now; empty if it may.
        """
        found = await self.gate(name, operation)
        gate = Gate(self.cluster)
        is_serving = operation is not Operation.START and gate.has_quorum and gate.serves((name,))
        if is_serving and not found:
            moved = await self.move_leaders(self.cluster, name, avoid)
            if moved != Moved():
                self.tell(f"{name}: {_moved_words(moved)}")
            if moved.moved or moved.failed:
                await self.diagnose()
                found = await self.gate(name, operation)
        return found[0].sentence if found else ""

    async def move_leaders(self, cluster: Cluster, name: str, avoid: Collection[str] = ()) -> Moved:
        """Move the leaders away from a node as far as the access allows, if possible not to those in ``avoid``."""
        node = _node(cluster, name)
        return await self.mover(cluster, [*leads_of(cluster, node, avoid)]) if self.mover and node.is_up else Moved()

    async def _renew_leaders(self, name: str, renewed: set[tuple[str, str, str]]) -> None:
        """Change the leader of each group in which a node is stalled, unless it is among the ``renewed``."""
        found = stalled_leads(self.cluster, _node(self.cluster, name))
        leads = {key: each for each in found if (key := (each.account, each.stream, each.consumer)) not in renewed}
        if not leads or self.mover is None:
            return
        renewed.update(leads)
        self.tell(f"{name}: {plural(len(leads), 'replica')} stalled; change the leaders ...")
        if (await self.mover(self.cluster, [*leads.values()])).without_access:
            self.tell(f"{name}: no credentials for that. Use --repair-creds FILE or --temporary-keys")

    async def control(self, name: str, operation: Operation, shell: NodeShell | None = None) -> None:
        """Start, stop or restart the service of a node, without the gate. Raises ``RestartFailed``."""
        self.tell(f"{name}: {operation} ...")
        try:
            await (shell or self._shell(name)).control(operation)
        except NodeFailed as error:
            await self.diagnose()
            is_up = _node(self.cluster, name).is_up
            # something else has started it: the operator's command, or a doctor that was killed
            if not (is_up and operation is Operation.START):
                raise RestartFailed("\n".join((str(error), *(() if is_up else _causes(self.seen, name))))) from None

    async def recover(
        self, name: str, before: Diagnosis, *, is_up_enough: bool = False, former: str = "", is_repair: bool = False
    ) -> bool:
        """Wait until a node is up, its replicas have their messages, and nothing is worse than ``before``.

        Return false if findings on the node remain that it had before. Raises ``RestartFailed``. ``former`` is the id
        of the server that must have ended. In a repair, the replicas of a node that was not healthy are not awaited:
        they can depend on the restart of another node.
        """
        gate = Gate(before[1])
        is_excused = is_repair and (_concerns(before[0], name) or not gate.has_quorum or not gate.serves((name,)))
        wait = _Recovery(name, before, former, self.within, compares=not is_excused)
        told, renewed = time.monotonic(), set[tuple[str, str, str]]()
        while True:
            await asyncio.sleep(1)
            obstacle = wait.obstacle(await self.diagnose(), is_up_enough=is_up_enough)
            remains = _concerns(self.seen[0], name)
            if not obstacle and (is_up_enough or not remains or wait.is_over):
                self.tell(f"{name}: {'restarted; some findings remain' if remains else 'healthy'}")
                return not remains
            if wait.is_over:
                if still_runs(self.cluster, name, former):
                    raise RestartFailed(f"{name} was not restarted. {_wrong_service(self._shell(name), 'restart')}")
                raise RestartFailed("\n".join((f"{name} did not return: {obstacle}", *_causes(self.seen, name))))
            if wait.is_stalled:
                await self._renew_leaders(name, renewed)
            if time.monotonic() > told + _PROGRESS:
                told = time.monotonic()
                self.tell(f"{name}: waiting: {obstacle or 'it has findings from before the restart'}")

    async def _observe(self) -> Cluster:
        return (await self.diagnose())[1]

    def _shell(self, name: str) -> NodeShell:
        if (shell := self.shells(self.cluster).get(name)) is None:
            raise RestartFailed(f"{name} cannot be restarted from here. Use --ssh, or --node for its directory")
        return shell


class _Recovery:
    """The wait for one node. It remembers the replicas that were in sync once, since busy ones never are together."""

    def __init__(self, name: str, before: Diagnosis, former: str, within: float, *, compares: bool) -> None:
        self._compares = compares
        self._name, self._before, self._former, self._within = name, before, former, within
        self._start = time.monotonic()
        self._until = self._start + within
        self._previous: Cluster | None = None
        self._lagging: dict[StreamName, int] | None = None
        self._least: tuple[int, int] | None = None
        self._loading: tuple[str, ...] = ()
        self._hopeless_since: float | None = None
        self._advanced_at = self._start

    @property
    def is_stalled(self) -> bool:
        """Tell whether the node has been up for a while, and its replicas have not advanced."""
        return time.monotonic() > self._advanced_at + ELECTION

    @property
    def is_over(self) -> bool:
        """Tell whether more waiting is pointless."""
        now, since = time.monotonic(), self._hopeless_since
        return now > self._until or (since is not None and now > since + _EXITED)

    def obstacle(self, seen: Diagnosis, *, is_up_enough: bool) -> str:
        """Return what the node lacks in a new diagnosis; empty if nothing."""
        report, cluster = seen
        node, now = cluster.node(self._name), time.monotonic()
        is_same = still_runs(cluster, self._name, self._former)
        fatal = _fatal(node) if node is not None and not node.is_up else None
        is_hopeless = is_same or (fatal is not None and fatal != _fatal(self._before[1].node(self._name)))
        self._hopeless_since = (self._hopeless_since or now) if is_hopeless else None
        if is_same:
            return "its old server still runs"
        if node is None or not node.is_up:
            self._previous = self._lagging = None
            self._advanced_at = now
            if node is None or not node.loading:
                return "it is down"
            if node.loading != self._loading:
                self._loading, self._until = node.loading, now + self._within
            return "it is loading its streams"
        obstacle = "" if is_up_enough else self._data(cluster) or self._findings(report)
        is_electing = report.is_unproven and now < min(self._start + ELECTION, self._until)
        return obstacle or ("some checks are skipped" if is_electing else "")

    def _data(self, cluster: Cluster) -> str:
        if not self._compares:
            return ""
        if not is_reporting(self._before[1], cluster, self._name):
            return "its server does not report its streams"
        previous, self._previous = self._previous, cluster
        if previous is not None and isinstance(cluster.earlier, Missing):
            cluster = with_earlier(cluster, previous)
        found = lagging(self._before[1], cluster, self._name)
        if self._lagging is not None:
            found = {key: count for key, count in found.items() if key in self._lagging}
        self._lagging, left = found, (len(found), sum(found.values()))
        if self._least is None or left < self._least:
            self._until = max(self._until, time.monotonic() + self._within) if self._least and found else self._until
            self._least, self._advanced_at = left, time.monotonic()
        if found:
            behind = f", behind by {plural(left[1], 'message')}" if left[1] else ""
            return f"{plural(len(found), 'replica')} out of sync{behind}: {first_few([name for _, name in found], 3)}"
        return next(losses(self._before[1], cluster), "")

    def _findings(self, report: Report) -> str:
        new = _unhealthy(report).keys() - _unhealthy(self._before[0]).keys()
        return next((f"{each.code} {each.finding.title}" for each in report.findings if each.id in new), "")


def in_order(cluster: Cluster, names: Iterable[str], begun: Collection[str] = ()) -> list[str]:
    """Sort nodes for their restarts: those that are down or have ``begun`` first, the meta leader last."""
    leader = meta_leader(cluster)
    return sorted(names, key=lambda name: (not _node(cluster, name).is_down, name not in begun, name == leader))


def operation_for(node: Node, command: str = "") -> Operation:
    """Return what brings a node back with a new server; with a ``command``, it is stopped in any case."""
    pod = pod_of(node)
    hangs = isinstance(node.running, Seen) and node.running.value.hangs
    # a pod that keeps failing gets its corrected template only if it is deleted
    is_failing = pod is not None and bool(pod.namespace) and not pod.is_stopped and not node.loading
    return Operation.START if node.is_down and not (hangs or is_failing or command) else Operation.RESTART


def _node(cluster: Cluster, name: str) -> Node:
    return cluster.node(name) or Node(name)


def _without_findings_on(seen: Diagnosis, name: str) -> Diagnosis:
    """Return a diagnosis as the baseline of a node whose state before its stop is unknown: it must become healthy."""
    report, cluster = seen
    return replace(report, findings=tuple(each for each in report.findings if name not in each.finding.nodes)), cluster


def _moved_words(moved: Moved) -> str:
    words = [f"moved {plural(moved.moved, 'leader')}"] if moved.moved else []
    if moved.without_access:
        words.append(f"no credentials to move {plural(moved.without_access, 'leader')}")
    if moved.failed:
        words.append(f"could not move {plural(moved.failed, 'leader')}")
    return "; ".join(words) + (" (they move at the stop)" if moved.without_access or moved.failed else "")


def _wrong_service(shell: NodeShell, action: str) -> str:
    return f"`{'; '.join(shell.control_commands(action))}` does not {action} it. Use --service for the right command"


def _fatal(node: Node | None) -> FatalLine | None:
    logs = node.log.value if node is not None and isinstance(node.log, Seen) else ()
    return next((each.fatal for each in logs if each.fatal is not None), None)


def _causes(seen: Diagnosis, name: str) -> Iterator[str]:
    """Yield indented lines on why a node is not healthy: from its log, and the root causes of the diagnosis."""
    report, node = seen[0], _node(seen[1], name)
    if not node.is_up:
        if (fatal := _fatal(node)) is not None:
            yield from (f"  Its log ends with: {fatal.text}", f"    {fatal.where}")
        elif isinstance(node.log, Missing):
            yield f"  Its log was not read: {node.log.why}"
        else:
            yield "  Its log has no fatal line"
    roots = [each for each in report.roots if each.severity >= Severity.ERROR and name in each.finding.nodes]
    yield from (f"  {each.code} {each.finding.title}" for each in roots[:3])
    yield "  `symphony-doctor run` shows the repair"


def _is_electing(cluster: Cluster, found: Iterable[Objection], stop: Stopping) -> bool:
    """Return whether a leader changed while the servers were asked, or the objections can end with an election."""
    if any(isinstance(each.jetstream, Missing) and each.jetstream.reason in _ELECTIONS for each in cluster.nodes):
        return True
    grounds = {each.ground for each in found}
    is_whole = all(each.is_up and isinstance(each.jetstream, Seen) for each in cluster.nodes)
    if not is_whole or grounds.isdisjoint(_PASSING):
        return False
    states = (each.state if each.by_leader else None for each in cluster.streams)
    return bool(stop.consumers) or any(
        state is None or not all(each.current for each in state.replicas) for state in states
    )


def _unhealthy(report: Report) -> dict[str, tuple[str, ...]]:
    """Return the findings on the health of the cluster, by id, with their nodes."""
    return {
        item.id: item.finding.nodes
        for item in report.findings
        if item.severity >= Severity.ERROR and item.code in _HEALTH
    }


def _concerns(report: Report, name: str) -> bool:
    return any(name in nodes for nodes in _unhealthy(report).values())
