"""The restart of a serving node: its leaders, its service, and the wait until it has its data again."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Iterable, Iterator
from enum import StrEnum
from typing import Final

from msgspec.structs import replace

from symphony_doctor import polling
from symphony_doctor.changes import restart_record
from symphony_doctor.changes.leaders import Moved, leads_of, meta_leader, move_leaders, stalled_leads
from symphony_doctor.changes.node_shell import NodeFailed, NodeShell
from symphony_doctor.changes.session import Change, Diagnosis, GateRefused
from symphony_doctor.errors import NotDoneError
from symphony_doctor.model import timing
from symphony_doctor.model.cluster import Cluster, Node, with_earlier
from symphony_doctor.model.command import Operation, repair_advice
from symphony_doctor.model.evidence import Missing, Seen
from symphony_doctor.model.finding import Severity
from symphony_doctor.model.log import FatalLine
from symphony_doctor.model.lookup import node_of
from symphony_doctor.model.report import Report
from symphony_doctor.model.steps import Goal
from symphony_doctor.model.words import first_few, plural
from symphony_doctor.safety.blind_restart import is_blind, is_cut_off
from symphony_doctor.safety.gate import Consent, Gate
from symphony_doctor.safety.recovery import StreamName, is_reporting, lagging, losses, server_id, still_runs
from symphony_doctor.steps.containers import pod_of

WITHIN: Final = 180.0
"""Seconds in which a node must be healthy again. They begin again whenever it loads or fetches more data."""

_EXITED: Final = 10.0
"""Seconds for which a log must end with a new fatal line: the next attempt of the service manager can succeed."""

_STALLED: Final = 20.0
"""Seconds without progress after which a replica gets another leader."""

_PROGRESS: Final = 15.0
"""Seconds between two messages during a wait."""

_HEALTH: Final = frozenset(Goal.CURRENT.value.split(","))
"""Checks that must find nothing new before the next node is restarted."""


class RestartFailed(NotDoneError):  # noqa: N818 - named by what it is
    """A node did not stop or did not return. The message names it and the reason."""


class Phase(StrEnum):
    """How far the restart of a node has come. Each is reported before the next action."""

    STOPPING = "stopping"
    RUNNING = "running the command"
    STARTING = restart_record.STARTING
    DONE = "done"


class Restarter:
    """The restarts of one change. Its methods raise ``GateRefused`` and ``RestartFailed``.

    A node must return ``within`` so many seconds. ``note`` gets each phase of a node.
    """

    current = ""
    """the node whose turn it is"""

    def __init__(
        self,
        change: Change,
        consent: Consent,
        within: float = WITHIN,
        note: Callable[[str, Phase], None] = lambda *_: None,
    ) -> None:
        self._change = change
        self._session = change.session
        self.tell = change.session.dialogue.tell
        self.consent = consent
        self.within = within
        self.note = note

    @property
    def cluster(self) -> Cluster:
        """Return the newest state."""
        return self._session.cluster

    @property
    def seen(self) -> Diagnosis:
        """Return the newest report and the newest state."""
        return self._session.report, self.cluster

    async def in_turn(self, names: Iterable[str], command: str = "", *, begun: Collection[str] = ()) -> None:
        """Restart nodes one at a time, in the order of ``in_order``. End at the first failure.

        ``command`` runs while a node is down. The nodes that have ``begun`` were stopped by an earlier call, which has
        also run the command: they are only started and awaited.
        """
        left = list(names)
        known = _missing_accounts(self._session.report)
        while left:
            name = self.current = in_order(self.cluster, left, begun)[0]
            left.remove(name)
            # without the others, it may have no quorum
            is_up_enough = any(node_of(self.cluster, each).is_down for each in left)
            if name in begun and node_of(self.cluster, name).is_up:
                self.tell(f"{name}: wait until it is healthy ...")
                await self.recover(name, _without_findings_on(self.seen, name), is_up_enough=is_up_enough)
            else:
                await self._restart(name, "" if name in begun else command, is_up_enough=is_up_enough)
            self.note(name, Phase.DONE)
        await self._await_accounts(_missing_accounts(self._session.report) - known)

    async def _await_accounts(self, missing: set[str]) -> None:
        """Wait for the accounts that were created while a node was down. Its resolver gets them at its next sync."""
        if not missing:
            return
        self.tell(f"Waiting up to {self.within:g} s until all nodes have {plural(len(missing), 'new account')} ...")
        if not await self._session.wait_for(lambda report: missing.isdisjoint(_missing_accounts(report)), self.within):
            self.tell(f"Some nodes still lack new accounts. {repair_advice()}")

    async def _restart(self, name: str, command: str, *, is_up_enough: bool) -> None:
        operation = operation_for(node_of(self.cluster, name), command)
        shell = self._shell(name)
        before = await self.control(shell, Operation.STOP if command else operation)
        if not node_of(before[1], name).is_up:
            before = _without_findings_on(before, name)
        if command:
            await self._while_down(shell, command)
        await self.recover(name, before, is_up_enough=is_up_enough, former=server_id(before[1], name))

    async def _while_down(self, shell: NodeShell, command: str) -> None:
        name = shell.name
        if node_of(await self._session.observe(), name).is_up:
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
        if found := Gate(await self._session.observe()).without_consent((name,), Operation.START, self.consent):
            raise RestartFailed(f"{name} is down, and was not started: {found[0].sentence}")
        await self._operate(shell, Operation.START)

    async def control(self, shell: NodeShell, operation: Operation) -> Diagnosis:
        """Move the leaders away from a node, and start, stop or restart it. Return the state right before that."""
        name = shell.name
        # no leader moves for a stop that would be refused
        if found := await self._session.objections((name,), operation, self.consent):
            raise GateRefused((name,), operation, found[0])
        gate = Gate(self.cluster)
        node = node_of(self.cluster, name)
        if operation is Operation.START:
            self.note(name, Phase.STARTING)
        elif node.is_up and gate.has_quorum and gate.serves((name,)):
            moved = await move_leaders(self._session.keys, self.cluster, leads_of(self.cluster, node))
            if moved != Moved():
                self.tell(f"{name}: {_moved_words(moved)}")
        return await self._operate(shell, operation)

    async def _operate(self, shell: NodeShell, operation: Operation) -> Diagnosis:
        name = shell.name

        async def ready() -> None:
            self.note(name, Phase.STOPPING)
            self.tell(f"{name}: {operation} ...")

        try:
            if operation is Operation.START:
                self.tell(f"{name}: start ...")
                await self._change.start(shell)
            else:
                await self._change.stop([shell], self.consent, operation, ready=ready)
        except NodeFailed as error:
            before = self.seen
            after = await self._session.diagnose()
            is_up = node_of(self.cluster, name).is_up
            # something else has started it: the operator's command, or a doctor that was killed
            if is_up and operation is Operation.START:
                return before
            raise RestartFailed("\n".join((str(error), *(() if is_up else _causes(after, name))))) from None
        return self.seen

    async def _renew_leaders(self, name: str, renewed: set[tuple[str, str, str]]) -> None:
        """Change the leader of each group in which a node is stalled, unless it is among the ``renewed``."""
        found = stalled_leads(self.cluster, node_of(self.cluster, name))
        leads = {key: each for each in found if (key := (each.account, each.stream, each.consumer)) not in renewed}
        if not leads:
            return
        renewed.update(leads)
        self.tell(f"{name}: {plural(len(leads), 'replica')} stalled; change the leaders ...")
        if (await move_leaders(self._session.keys, self.cluster, leads.values())).without_access:
            self.tell(f"{name}: no credentials for that. Use --temporary-keys or --repair-creds FILE")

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
        reported_at = 0.0
        renewed = set[tuple[str, str, str]]()
        obstacle = ""
        await asyncio.sleep(1)
        async for attempt in polling.poll(every=1):
            obstacle = wait.obstacle(await self._session.diagnose(), is_up_enough=is_up_enough)
            remains = _concerns(self._session.report, name)
            is_old = wait.sees_more(self.cluster) and attempt.waited > timing.ELECTION
            if not obstacle and (is_up_enough or not remains or wait.is_over or is_old):
                self.tell(f"{name}: {'restarted; some findings remain' if remains else 'healthy'}")
                return not remains
            if wait.is_over:
                break
            if wait.is_stalled:
                await self._renew_leaders(name, renewed)
            if attempt.waited > reported_at + _PROGRESS:
                reported_at = attempt.waited
                self.tell(f"{name}: waiting: {obstacle or 'it has findings from before the restart'}")
        if still_runs(self.cluster, name, former):
            raise RestartFailed(f"{name} was not restarted. {_wrong_service(self._shell(name), 'restart')}")
        if (other := wait.failed_node(self.cluster)) and node_of(self.cluster, name).is_up:
            raise RestartFailed(
                "\n".join((f"{other} went down during the restart of {name}", *_causes(self.seen, other)))
            )
        raise RestartFailed("\n".join((f"{name} did not return: {obstacle}", *_causes(self.seen, name))))

    def _shell(self, name: str) -> NodeShell:
        if (shell := self._session.shells.get(name)) is None:
            raise RestartFailed(f"{name} cannot be restarted from here. Use --ssh, or --node for its directory")
        return shell


class _Recovery:
    """The wait for one node. It remembers the replicas that were in sync once, since busy ones never are together."""

    def __init__(self, name: str, before: Diagnosis, former: str, within: float, *, compares: bool) -> None:
        self._compares = compares
        self._name = name
        self._before = before
        self._former = former
        self._within = within
        self._start = polling.now()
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
        return polling.now() > self._advanced_at + _STALLED

    @property
    def is_over(self) -> bool:
        """Tell whether more waiting is pointless."""
        now = polling.now()
        since = self._hopeless_since
        return now > self._until or (since is not None and now > since + _EXITED)

    def sees_more(self, cluster: Cluster) -> bool:
        """Tell whether the restart has brought the system account, so that a new finding can be an old fault."""
        return is_blind(self._before[1]) and not is_blind(cluster)

    def failed_node(self, cluster: Cluster) -> str:
        """Return another node that has gone down since the restart; empty if none has."""
        others = (each.name for each in self._before[1].nodes if each.is_up and each.name != self._name)
        return next((name for name in others if node_of(cluster, name).is_down), "")

    def obstacle(self, seen: Diagnosis, *, is_up_enough: bool) -> str:
        """Return what the node lacks in a new diagnosis; empty if nothing."""
        report, cluster = seen
        node = cluster.node(self._name)
        now = polling.now()
        is_same = still_runs(cluster, self._name, self._former)
        is_hopeless = is_same or _has_failed_again(self._before[1].node(self._name), node)
        is_hopeless |= node is not None and node.is_up and bool(self.failed_node(cluster))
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
        obstacle = "" if is_up_enough else self._data(cluster) or self._findings(report, cluster)
        # without a quorum no election ends, and the next node is needed at once
        can_elect = not is_up_enough or sum(not each.is_down for each in cluster.nodes) >= cluster.majority
        is_electing = can_elect and report.is_unproven and now < min(self._start + timing.ELECTION, self._until)
        return obstacle or ("some checks are skipped" if is_electing else "")

    def _data(self, cluster: Cluster) -> str:
        if not self._compares:
            return ""
        if not is_reporting(self._before[1], cluster, self._name):
            return "its server does not report its streams"
        previous = self._previous
        self._previous = cluster
        if previous is not None and isinstance(cluster.earlier, Missing):
            cluster = with_earlier(cluster, previous)
        found = lagging(self._before[1], cluster, self._name)
        if self._lagging is not None:
            found = {key: count for key, count in found.items() if key in self._lagging}
        self._lagging, left = found, (len(found), sum(found.values()))
        if self._least is None or left < self._least:
            self._until = max(self._until, polling.now() + self._within) if self._least and found else self._until
            self._least, self._advanced_at = left, polling.now()
        if found:
            behind = f", behind by {plural(left[1], 'message')}" if left[1] else ""
            return f"{plural(len(found), 'replica')} out of sync{behind}: {first_few([name for _, name in found], 3)}"
        return next(losses(self._before[1], cluster), "")

    def _findings(self, report: Report, cluster: Cluster) -> str:
        if self.sees_more(cluster):
            return ""
        new = _unhealthy(report).keys() - _unhealthy(self._before[0]).keys()
        return next((f"{each.code} {each.finding.title}" for each in report.findings if each.id in new), "")


def in_order(cluster: Cluster, names: Iterable[str], begun: Collection[str] = ()) -> list[str]:
    """Sort nodes for their restarts: those that are down, have ``begun`` or are cut off first, the meta leader last."""
    leader = meta_leader(cluster)
    down = {each.name for each in cluster.nodes if each.is_down}
    cut_off = {each.name for each in cluster.nodes if is_cut_off(cluster, each)}
    return sorted(names, key=lambda name: (name not in down, name not in begun, name not in cut_off, name == leader))


def operation_for(node: Node, command: str = "") -> Operation:
    """Return what brings a node back with a new server; with a ``command``, it is stopped in any case."""
    pod = pod_of(node)
    hangs = isinstance(node.running, Seen) and node.running.value.hangs
    # a pod that keeps failing gets its corrected template only if it is deleted
    is_failing = pod is not None and bool(pod.namespace) and not pod.is_stopped and not node.loading
    return Operation.START if node.is_down and not (hangs or is_failing or command) else Operation.RESTART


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


def _has_failed_again(before: Node | None, now: Node | None) -> bool:
    """Tell whether a node that is not up has logged a new fatal line. A slow start still shows the former one."""
    former = _fatal(before)
    fatal = _fatal(now)
    if now is None or now.is_up or fatal is None:
        return False
    if former is None or fatal.at is None:
        return former is None or fatal.where != former.where
    return fatal.at != former.at


def _causes(seen: Diagnosis, name: str) -> Iterator[str]:
    """Yield indented lines on why a node is not healthy: from its log, and the root causes of the diagnosis."""
    report = seen[0]
    node = node_of(seen[1], name)
    if not node.is_up:
        if (fatal := _fatal(node)) is not None:
            yield from (f"  Its log ends with: {fatal.text}", f"    {fatal.where}")
        elif isinstance(node.log, Missing):
            yield f"  Its log was not read: {node.log.why}"
        else:
            yield "  Its log has no fatal line"
    roots = [each for each in report.roots if each.severity >= Severity.ERROR and name in each.finding.nodes]
    yield from (f"  {each.code} {each.finding.title}" for each in roots[:3])
    yield f"  {repair_advice()}"


def _unhealthy(report: Report) -> dict[str, tuple[str, ...]]:
    """Return the findings on the health of the cluster, by id, with their nodes."""
    return {
        item.id: item.finding.nodes
        for item in report.findings
        if item.severity >= Severity.ERROR and item.code in _HEALTH
    }


def _missing_accounts(report: Report) -> set[str]:
    return {each.id for each in report.findings if each.code == "AC001"}


def _concerns(report: Report, name: str) -> bool:
    return any(name in nodes for nodes in _unhealthy(report).values())
