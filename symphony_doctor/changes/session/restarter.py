"""The restart of a serving node: its leaders, its service, and the wait until it has its data again."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Iterable, Iterator
from typing import Final, NamedTuple

from msgspec.structs import replace

from symphony_doctor.changes.nodes.shell import NodeFailed, NodeShell
from symphony_doctor.changes.session.leaders import (
    GroupKey,
    LeaderMoveCounts,
    leads_of,
    meta_leader,
    move_leaders,
    stalled_leads,
)
from symphony_doctor.changes.session.session import ChangeSession, ConfirmedChange, Diagnosis, GateRefused
from symphony_doctor.changes.session.start_protection import describe_losses
from symphony_doctor.common import polling
from symphony_doctor.common.errors import NotDoneError
from symphony_doctor.model import timing
from symphony_doctor.model.cluster import Cluster, Node, with_earlier
from symphony_doctor.model.command import Operation, repair_advice
from symphony_doctor.model.evidence import Missing, Seen
from symphony_doctor.model.finding import Severity
from symphony_doctor.model.log import FatalLine
from symphony_doctor.model.lookup import hangs, node_of, runs_without_server
from symphony_doctor.model.offers import node_options
from symphony_doctor.model.report import Report, root_id
from symphony_doctor.model.steps import Goal
from symphony_doctor.model.unloaded import unloaded_replicas, unloaded_streams
from symphony_doctor.model.words import first_few, plural
from symphony_doctor.remedies.containers import pod_of
from symphony_doctor.safety.gate import AcceptedRisks, Gate
from symphony_doctor.safety.recovery import StreamName, is_reporting, lagging_streams_of, losses, still_runs
from symphony_doctor.safety.separation import runs_without_jetstream
from symphony_doctor.safety.system_account_restart import is_cut_off, reports_no_streams

RECOVERY_SECONDS: Final = 180.0
"""Seconds in which a node must be healthy again. They begin again whenever it loads or fetches more data."""

_GIVE_UP_SECONDS: Final = 10.0
"""Seconds for which a restart must look hopeless. After a crash, the service manager's next attempt can succeed."""

_STALL_SECONDS: Final = 20.0
"""Seconds without progress after which a replica gets another leader."""


_HEALTH_CHECKS: Final = frozenset(Goal.CURRENT.value.split(","))
"""Checks that must find nothing new before the next node is restarted."""


class RestartFailed(NotDoneError):  # noqa: N818 - named by what it is
    """A node did not stop or did not return. The message names it and the reason."""


class DataDeleted(RestartFailed):
    """A server has deleted data after its start. Its repair comes before any further restart."""


class Restarter:
    """The restarts of one change. Its methods raise ``GateRefused`` and ``RestartFailed``."""

    def __init__(
        self,
        change: ConfirmedChange,
        accepted_risks: AcceptedRisks,
        within: float = RECOVERY_SECONDS,
        announce: Callable[[Operation], None] = lambda _: None,
    ) -> None:
        """Prepare restarts in a confirmed ``change``. ``accepted_risks`` has the risks of a stop that the user accepts.

        A node must recover ``within`` so many seconds. ``announce`` is called right before each operation.
        """
        self._change = change
        self._session = change.session
        self.notify = change.session.dialogue.notify
        self.accepted_risks = accepted_risks
        self.within = within
        self._announce = announce

    @property
    def cluster(self) -> Cluster:
        """Return the newest state."""
        return self._session.cluster

    @property
    def diagnosis(self) -> Diagnosis:
        """Return the newest report and the newest state."""
        return self._session.report, self.cluster

    async def control(self, shell: NodeShell, operation: Operation) -> Diagnosis:
        """Move the leaders away from a node, and start, stop or restart it. Return the state right before that.

        Leaders move only before a stop or restart, and only if the node is an active member of a cluster with a quorum.
        Raises ``GateRefused`` if the operation is unsafe.
        """
        name = shell.name
        # ask the gate first, so that no leader is moved for a stop that it refuses
        if refusals := await self._session.gate_refusals((name,), operation, self.accepted_risks):
            raise GateRefused((name,), operation, refusals[0])
        gate = Gate(self.cluster)
        node = node_of(self.cluster, name)
        stops_running_server = operation is not Operation.START and node.is_up
        if stops_running_server and gate.has_quorum and gate.serves((name,)):
            moved = await move_leaders(self._session.keys, self.cluster, leads_of(self.cluster, node))
            if description := _describe_unmoved(moved):
                self.notify(f"{name}: {description}")
        return await self.operate(shell, operation)

    async def operate(self, shell: NodeShell, operation: Operation) -> Diagnosis:
        """Start, stop or restart a node's service, and return the state right before that. Raises ``RestartFailed``.

        A start command that fails is tolerated if the node is up anyway.
        """
        name = shell.name
        before = self.diagnosis

        async def announce_stop() -> None:
            """Run right before the stop, for which the gate has just read the cluster again."""
            nonlocal before
            before = self.diagnosis
            self._announce(operation)

        try:
            if operation is Operation.START:
                self._announce(operation)
                await self._change.start(shell, self.accepted_risks)
            else:
                await self._change.stop([shell], self.accepted_risks, operation, ready=announce_stop)
        except NodeFailed as error:
            after = await self._session.diagnose()
            if not node_of(self.cluster, name).is_up:
                raise _failure_with_causes(str(error), after, name) from None
            if operation is Operation.START:
                # something else has started it: the operator's command, or a doctor that was killed
                return before
            raise RestartFailed(str(error)) from None
        return before

    async def _move_stalled_leaders(self, name: str, tried_groups: set[GroupKey]) -> None:
        """Change the leader of each group in which a node is stalled. Skip the ``tried_groups``, and add to them."""
        stalled = stalled_leads(self.cluster, node_of(self.cluster, name))
        leads = {lead.group: lead for lead in stalled if lead.group not in tried_groups}
        if not leads:
            return
        tried_groups.update(leads)
        self.notify(f"{name}: {plural(len(leads), 'replica')} stalled; change the leaders ...")
        moved = await move_leaders(self._session.keys, self.cluster, leads.values())
        if moved.without_access:
            self.notify(f"{name}: no credentials for that. Use --temporary-keys or --repair-creds FILE")

    async def recover(
        self, name: str, before: Diagnosis, *, is_up_enough: bool = False, former: str = "", is_repair: bool = False
    ) -> bool:
        """Wait until a node is up, its replicas have their messages, and nothing is worse than ``before`` its restart.

        Return true if it is healthy, and false if it has recovered but health errors on it remain. Raises
        ``RestartFailed`` if it does not recover. If a replica stops catching up, its stream gets a new leader.

        With ``is_up_enough``, replicas and findings are not awaited. ``former`` is the id of the server that must have
        ended. With ``is_repair``, the replicas of a node that was not healthy are not awaited, because they may recover
        only when another node restarts too.
        """
        await asyncio.sleep(1)
        # fail at once if the restore points show that a server has deleted data after this start
        await self._check_restore_points(name, is_up_enough=is_up_enough)

        awaits_replicas = not is_repair or _is_healthy_and_serving(before, name)
        recovery = _Recovery(name, before, former, self.within, awaits_replicas=awaits_replicas)
        tried_groups: set[GroupKey] = set()
        why_unrecovered = ""
        async with self._session.dialogue.waiting(f"for {name}") as wait:
            async for attempt in polling.poll(every=1):
                diagnosis = await self._diagnose_after_start(name, is_repair=is_repair)
                if not awaits_replicas:
                    diagnosis = _without_effects_of_down_nodes(diagnosis, before, name)
                why_unrecovered = recovery.assess(diagnosis, is_up_enough=is_up_enough)
                health_error = _health_error(self._session.report, name)
                if not why_unrecovered:
                    if not health_error:
                        return True
                    # stop waiting if the node only had to be up, the time is over, or the errors are old or depend on
                    # other nodes
                    if recovery.tolerates_errors(diagnosis, attempt.waited, is_up_enough=is_up_enough):
                        self.notify(f"{name} is up, but some findings on it remain")
                        return False
                if recovery.is_over:
                    break
                if recovery.is_stalled:
                    await self._move_stalled_leaders(name, tried_groups)
                wait.blocker = why_unrecovered or health_error
        raise self._recovery_failure(name, recovery, former, why_unrecovered)

    async def _check_restore_points(self, name: str, *, is_up_enough: bool) -> None:
        """Raise ``DataDeleted`` if the restore points show that a server has deleted data after the start of ``name``.

        With ``is_up_enough``, other nodes may still have to start. The comparison is then left to the last of them.
        """
        others = (node for node in self.cluster.nodes if node.name != name)
        is_other_node_absent = any(node.is_down or runs_without_jetstream(node) for node in others)
        if not (is_up_enough and is_other_node_absent):
            await self._require_no_deleted_data()

    async def _diagnose_after_start(self, name: str, *, is_repair: bool) -> Diagnosis:
        """Diagnose the cluster again. Raises ``RestartFailed`` if the process of the started node has exited.

        With ``is_repair``, the result omits the findings that only a later restart of another node can cure.
        """
        diagnosis = await self._session.diagnose()
        await self._require_process(name)
        return _without_streams_of_later_restarts(diagnosis, name) if is_repair else diagnosis

    async def _require_process(self, name: str) -> None:
        """Raise ``RestartFailed`` if the process of the started node has exited."""
        try:
            await self._session.launches.require_running()
        except NodeFailed as error:
            raise _failure_with_causes(str(error), await self._session.diagnose(), name) from None

    async def _require_no_deleted_data(self) -> None:
        """Compare the restore points, and raise ``DataDeleted`` if a server has deleted data after its start."""
        if losses := describe_losses(await self._change.start_protection.settle()):
            raise DataDeleted(losses)

    def _recovery_failure(self, name: str, recovery: _Recovery, former_server_id: str, reason: str) -> RestartFailed:
        """Return the error for a failed wait: the old server still runs, another node failed, or this one did.

        ``reason`` is the last reason why the restarted node ``name`` had not recovered.
        """
        if still_runs(self.cluster, name, former_server_id):
            advice = wrong_service_advice(shell_to_restart(self._session, name), "restart")
            return RestartFailed(f"{name} was not restarted. {advice}")
        other_node = recovery.failed_node(self.cluster)
        if other_node and node_of(self.cluster, name).is_up:
            return _failure_with_causes(
                f"{other_node} went down during the restart of {name}", self.diagnosis, other_node
            )
        return _failure_with_causes(f"{name} did not return: {reason}", self.diagnosis, name)


def shell_to_restart(session: ChangeSession, name: str) -> NodeShell:
    """Return the shell of a node. Raises ``RestartFailed`` if the doctor cannot reach its host."""
    shell = session.shells.get(name)
    if shell is None:
        options = node_options("--ssh, or --node for its directory")
        raise RestartFailed(f"{name} cannot be restarted from here. Use {options}")
    return shell


class _Backlog(NamedTuple):
    """The replicas of a node that are out of sync, and the messages that they lack. Compared in this order."""

    replicas: int
    messages: int


class _Recovery:
    """The wait for one restarted node. Its deadline moves whenever the node loads or fetches more data."""

    def __init__(
        self, name: str, before: Diagnosis, former_server_id: str, timeout_seconds: float, *, awaits_replicas: bool
    ) -> None:
        """Begin the wait for the node ``name``, whose state is compared with the diagnosis from ``before`` its restart.

        ``former_server_id`` is the server that must have ended. With ``awaits_replicas``, the node's replicas must also
        catch up. All times are seconds on the clock of ``polling.now``.
        """
        self._name = name
        self._report_before, self._cluster_before = before
        self._former_server_id = former_server_id
        self._timeout_seconds = timeout_seconds
        self._awaits_replicas = awaits_replicas
        self._started_at = polling.now()
        self._deadline = self._started_at + timeout_seconds
        self._advanced_at = self._started_at
        """when the replicas last made progress, or the node was last seen not to be up"""
        self._hopeless_since: float | None = None
        """when the present signs of failure began, such as a crash; ``None`` without any"""
        self._previous_sample: Cluster | None = None
        """the cluster at the previous check of the replicas"""
        self._lagging: dict[StreamName, int] | None = None
        """the missing messages of each replica that was never in sync since the node is up"""
        self._smallest_backlog: _Backlog | None = None
        """the lowest lag so far; only a lower one counts as progress"""
        self._loading: tuple[str, ...] = ()
        """the streams that the starting server was last seen to load"""

    @property
    def is_stalled(self) -> bool:
        """Tell whether the node has been up for a while, and its replicas have not advanced."""
        return polling.now() > self._advanced_at + _STALL_SECONDS

    @property
    def is_over(self) -> bool:
        """Tell whether the deadline has passed, or the restart has looked hopeless for too long."""
        now = polling.now()
        if now > self._deadline:
            return True
        return self._hopeless_since is not None and now > self._hopeless_since + _GIVE_UP_SECONDS

    def has_gained_access(self, cluster: Cluster) -> bool:
        """Tell whether the doctor sees the streams only since the restart. A new finding can then be an old fault."""
        return reports_no_streams(self._cluster_before) and not reports_no_streams(cluster)

    def tolerates_errors(self, diagnosis: Diagnosis, waited_seconds: float, *, is_up_enough: bool) -> bool:
        """Tell whether to stop waiting for a node that has recovered, although health errors on it remain.

        ``diagnosis`` may omit the errors that only the restart of another node can cure. Waiting also ends if the node
        only had to be up (``is_up_enough``), if the time is over, or if the errors are older than the restart.
        """
        report, cluster = diagnosis
        # If the doctor could not see the streams before the restart, it cannot tell which errors are new. It takes
        # those that outlast an election for old ones.
        are_errors_old = self.has_gained_access(cluster) and waited_seconds > timing.ELECTION
        depend_on_other_nodes = not _health_error(report, self._name)
        return is_up_enough or self.is_over or are_errors_old or depend_on_other_nodes

    def failed_node(self, cluster: Cluster) -> str:
        """Return another node that has gone down since the restart; empty if none has."""
        for earlier in self._cluster_before.nodes:
            if earlier.name == self._name:
                continue
            if earlier.is_up and node_of(cluster, earlier.name).is_down:
                return earlier.name
        return ""

    def assess(self, diagnosis: Diagnosis, *, is_up_enough: bool) -> str:
        """Track the node's progress with a new diagnosis. Return why it has not recovered yet; empty if it has.

        The reasons, in order: the old server still runs, the node is not up, its replicas are behind, an error is new,
        or, for a short time only, checks lack evidence or the pod is not ready. With ``is_up_enough``, replicas and new
        errors do not count.
        """
        report, cluster = diagnosis
        node = cluster.node(self._name)
        now = polling.now()
        self._track_signs_of_failure(cluster, now)

        if still_runs(cluster, self._name, self._former_server_id):
            return "its old server still runs"
        if node is None or not node.is_up:
            return self._assess_startup(node, now)
        if not is_up_enough:
            if replica_problem := self._assess_replicas(cluster):
                return replica_problem
            if new_error := self._first_new_error(report, cluster):
                return new_error
        return self._why_wait_briefly(diagnosis, node, now, is_up_enough=is_up_enough)

    def _track_signs_of_failure(self, cluster: Cluster, now: float) -> None:
        """Record since when the restart looks hopeless, so that the wait can end early if that lasts."""
        if not self._looks_hopeless(cluster):
            self._hopeless_since = None
        elif not self._hopeless_since:
            self._hopeless_since = now

    def _why_wait_briefly(self, diagnosis: Diagnosis, node: Node, now: float, *, is_up_enough: bool) -> str:
        """Return why to wait a little longer for a node that has otherwise recovered; empty if there is no reason.

        During a leader election, some servers do not respond to the checks. The node's pod may also not be ready yet.
        Neither reason holds for longer than an election takes.
        """
        report, cluster = diagnosis
        if is_up_enough and _is_majority_lost(cluster):
            return ""  # no election can end before more nodes are started, so waiting would not help
        election_deadline = min(self._started_at + timing.ELECTION, self._deadline)
        if report.awaits_evidence and now < election_deadline:
            return "some servers do not respond yet"
        if _is_pod_unready(node) and now < self._advanced_at + timing.ELECTION:
            return "its pod is not ready"
        return ""

    def _looks_hopeless(self, cluster: Cluster) -> bool:
        """Tell whether the old server still runs, the new one has crashed, or it is up and another node has failed."""
        if still_runs(cluster, self._name, self._former_server_id):
            return True
        node = cluster.node(self._name)
        if node is not None and node.is_up:
            return bool(self.failed_node(cluster))
        return _has_failed_again(self._cluster_before.node(self._name), node)

    def _assess_startup(self, node: Node | None, now: float) -> str:
        """Describe a node that is not up: down, or loading its streams. Progress in loading renews the deadline."""
        # the tracking of its replicas, and the timer for a stall, begin again when it is up
        self._previous_sample = None
        self._lagging = None
        self._advanced_at = now
        if node is None or not node.loading:
            return "it is down"
        if node.loading != self._loading:
            self._loading = node.loading
            self._deadline = now + self._timeout_seconds
        return "it is loading its streams"

    def _assess_replicas(self, cluster: Cluster) -> str:
        """Return why the replicas of the restarted node have not recovered; empty if they have, or are not awaited.

        The reason names the replicas that are out of sync, or else the first loss of data since the restart. This also
        records how far they are behind, because progress extends the deadline.
        """
        if not self._awaits_replicas:
            return ""
        if not is_reporting(self._cluster_before, cluster, self._name):
            return "its server does not report its streams"

        cluster = self._pair_with_previous_sample(cluster)
        lag_by_stream = self._track_lagging_replicas(cluster)
        backlog = _Backlog(replicas=len(lag_by_stream), messages=sum(lag_by_stream.values()))
        self._track_backlog(backlog)

        if not lag_by_stream:
            return next(losses(self._cluster_before, cluster), "")
        behind = f", behind by {plural(backlog.messages, 'message')}" if backlog.messages else ""
        stream_names = [name for _, name in lag_by_stream]
        return f"{plural(backlog.replicas, 'replica')} out of sync{behind}: {first_few(stream_names, 3)}"

    def _pair_with_previous_sample(self, cluster: Cluster) -> Cluster:
        """Remember this sample of the cluster. Return it with the previous one attached, unless it has an earlier one.

        While clients write, it takes two samples to see whether a replica is in sync.
        """
        previous_sample = self._previous_sample
        self._previous_sample = cluster
        if previous_sample is not None and isinstance(cluster.earlier, Missing):
            return with_earlier(cluster, previous_sample)
        return cluster

    def _track_lagging_replicas(self, cluster: Cluster) -> dict[StreamName, int]:
        """Record and return how many messages each replica lacks that has been behind in every sample so far.

        Busy replicas are never all in sync at the same moment. So one that was in sync once counts as recovered.
        """
        lag_by_stream = lagging_streams_of(self._cluster_before, cluster, self._name)
        if self._lagging is not None:
            lag_by_stream = {stream: lag for stream, lag in lag_by_stream.items() if stream in self._lagging}
        self._lagging = lag_by_stream
        return lag_by_stream

    def _track_backlog(self, backlog: _Backlog) -> None:
        """Record progress if the lag of the node's replicas is the first measured, or smaller than ever before.

        If it has shrunk and some replicas are still behind, also extend the deadline.
        """
        if self._smallest_backlog is not None:
            if backlog >= self._smallest_backlog:
                return
            if backlog.replicas:
                self._deadline = max(self._deadline, polling.now() + self._timeout_seconds)
        self._smallest_backlog = backlog
        self._advanced_at = polling.now()

    def _first_new_error(self, report: Report, cluster: Cluster) -> str:
        """Return the code and title of the first health error that is new since the restart; empty if none is."""
        if self.has_gained_access(cluster):
            # the earlier report could not show these errors, so they may be old
            return ""
        new_ids = _health_errors(report).keys() - _health_errors(self._report_before).keys()
        for reported in report.findings:
            if reported.id in new_ids:
                return f"{reported.code} {reported.finding.title}"
        return ""


def _is_majority_lost(cluster: Cluster) -> bool:
    """Tell whether so many nodes are down that the others cannot form a quorum."""
    live_nodes = [node for node in cluster.nodes if not node.is_down]
    return len(live_nodes) < cluster.majority


def _is_pod_unready(node: Node) -> bool:
    """Tell whether a node's pod is known not to be ready. Until it is, its StatefulSet may not recreate another pod."""
    pod = pod_of(node)
    return pod is not None and pod.is_ready is False


def in_order(cluster: Cluster, names: Iterable[str], begun: Collection[str] = ()) -> list[str]:
    """Sort node names into the order of their restarts. Ties keep the given order.

    First come the nodes that are down, then those whose restart an earlier call has ``begun``, then those that are cut
    off from their peers. Among otherwise equal nodes, the meta leader is last.
    """
    leader = meta_leader(cluster)
    down = {node.name for node in cluster.nodes if node.is_down}
    cut_off = {node.name for node in cluster.nodes if is_cut_off(cluster, node)}
    # false sorts before true
    return sorted(names, key=lambda name: (name not in down, name not in begun, name not in cut_off, name == leader))


def operation_for(node: Node, command: str = "") -> Operation:
    """Choose between a start and a restart. A start is enough for a node that is down and has nothing to stop.

    A process that hangs or has no server needs a restart, as does a pod that keeps failing. So does any node with a
    ``command`` to run while it is stopped.
    """
    if command or not node.is_down:
        return Operation.RESTART
    is_failing_pod = _is_failing_pod(node)
    if hangs(node) or runs_without_server(node) or is_failing_pod:
        return Operation.RESTART
    return Operation.START


def _is_failing_pod(down_node: Node) -> bool:
    """Tell whether a node that is down is a Kubernetes pod which was not stopped and is not loading its streams.

    Such a pod keeps failing. It gets a corrected template only when it is deleted, so a start would not help it.
    """
    pod = pod_of(down_node)
    return pod is not None and bool(pod.namespace) and not pod.is_stopped and not down_node.loading


def _is_healthy_and_serving(diagnosis: Diagnosis, name: str) -> bool:
    """Tell whether a node has no health error, and serves in a cluster that has a quorum."""
    report, cluster = diagnosis
    if _health_error(report, name):
        return False
    gate = Gate(cluster)
    return gate.has_quorum and gate.serves((name,))


def without_findings_on(diagnosis: Diagnosis, name: str) -> Diagnosis:
    """Drop the findings on a node from a diagnosis, so that each of them counts as new after its restart.

    This is the baseline for a node whose state before its stop is unknown: it must become healthy.
    """
    report, cluster = diagnosis
    other_findings = tuple(reported for reported in report.findings if name not in reported.finding.nodes)
    return replace(report, findings=other_findings), cluster


def _without_streams_of_later_restarts(diagnosis: Diagnosis, name: str) -> Diagnosis:
    """Drop the findings on streams that other nodes have not loaded from disk, and the symptoms of these findings.

    Only a restart of those nodes cures them, so the wait for the node ``name`` must ignore them. Findings on a stream
    that this node has not loaded either are kept.
    """
    report, cluster = diagnosis
    unloaded_elsewhere = unloaded_replicas(cluster.nodes).keys() - unloaded_streams(node_of(cluster, name))
    dropped_ids: set[str] = set()
    # a cause precedes its symptoms
    for reported in report.findings:
        subject = reported.finding.subject
        if (subject.account, subject.name) in unloaded_elsewhere or reported.cause in dropped_ids:
            dropped_ids.add(reported.id)
    remaining_findings = tuple(reported for reported in report.findings if reported.id not in dropped_ids)
    return replace(report, findings=remaining_findings), cluster


def _without_effects_of_down_nodes(diagnosis: Diagnosis, before: Diagnosis, name: str) -> Diagnosis:
    """Drop the findings whose root cause is on other nodes that were down ``before`` the restart of the node ``name``.

    They appear when this node brings the quorum back, and no wait cures them.
    """
    report, cluster = diagnosis
    _, cluster_before = before
    down_nodes = {node.name for node in cluster_before.nodes if node.is_down} - {name}
    by_id = {reported.id: reported for reported in report.findings}
    remaining_findings = []
    for reported in report.findings:
        nodes_of_cause = by_id[root_id(reported, by_id)].finding.nodes
        if not nodes_of_cause or not down_nodes.issuperset(nodes_of_cause):
            remaining_findings.append(reported)
    return replace(report, findings=tuple(remaining_findings)), cluster


def _describe_unmoved(moved: LeaderMoveCounts) -> str:
    """Return a line on the leaders that were not moved; empty if all were."""
    parts = []
    if moved.without_access:
        parts.append(f"no credentials to move {plural(moved.without_access, 'leader')}")
    if moved.failed:
        parts.append(f"could not move {plural(moved.failed, 'leader')}")
    return f"{'; '.join(parts)} (they move at the stop)" if parts else ""


def wrong_service_advice(shell: NodeShell, action: str) -> str:
    """Return the advice for a service command that succeeded, but had no effect on the node."""
    commands = "; ".join(shell.control_commands(action))
    return f"`{commands}` does not {action} it. Use --service for the right command"


def _fatal_line(node: Node | None) -> FatalLine | None:
    """Return the fatal line of the first of a node's logs that has one, or ``None``."""
    if node is None or not isinstance(node.log, Seen):
        return None
    for log in node.log.value:
        if log.fatal is not None:
            return log.fatal
    return None


def _has_failed_again(before: Node | None, after: Node | None) -> bool:
    """Tell whether a node that is not up has logged a new fatal line since its restart.

    ``before`` is the node before the restart. During a slow start, the log still shows the fatal line from then.
    """
    if after is None or after.is_up:
        return False
    current_line = _fatal_line(after)
    if current_line is None:
        return False
    former_line = _fatal_line(before)
    if former_line is None:
        return True
    if current_line.at is None:
        # without a timestamp, only the position in the log distinguishes two lines
        return current_line.where != former_line.where
    return current_line.at != former_line.at


def _failure_with_causes(summary: str, diagnosis: Diagnosis, name: str) -> RestartFailed:
    """Return an error whose message is the summary, followed by the reasons why a node is not healthy."""
    lines = [summary, *_cause_lines(diagnosis, name)]
    return RestartFailed("\n".join(lines))


def _cause_lines(diagnosis: Diagnosis, name: str) -> Iterator[str]:
    """Yield the lines of an error message that explain why the node ``name`` is not healthy.

    If the node is not up, the first line is about its log. Then come up to three root causes, and the advice to
    repair.
    """
    report, cluster = diagnosis
    node = node_of(cluster, name)
    if not node.is_up:
        fatal = _fatal_line(node)
        if fatal is not None:
            yield f"- Its log ends with: {fatal.text} ({fatal.where})"
        elif isinstance(node.log, Missing):
            yield f"- Its log was not read: {node.log.why}"
        else:
            yield "- Its log has no fatal line"
    root_causes = [root for root in report.roots if root.severity >= Severity.ERROR and name in root.finding.nodes]
    for root in root_causes[:3]:
        yield f"- {root.code} {root.finding.title}"
    yield repair_advice()


def _health_errors(report: Report) -> dict[str, tuple[str, ...]]:
    """Return the affected nodes of each error that the health checks have found, by the ID of the finding."""
    return {
        reported.id: reported.finding.nodes
        for reported in report.findings
        if reported.severity >= Severity.ERROR and reported.code in _HEALTH_CHECKS
    }


def _health_error(report: Report, name: str) -> str:
    """Return the title of the first error of the health checks that affects the node ``name``; empty without one."""
    errors = _health_errors(report)
    titles = (reported.finding.title for reported in report.findings if name in errors.get(reported.id, ()))
    return next(titles, "")
