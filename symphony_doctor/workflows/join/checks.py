"""Validation of a planned join: the checks of configuration files, and the safety of its stops."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path, PurePosixPath
from typing import Final

from msgspec.structs import replace

from symphony_doctor.changes.derivation.node_files import PlannedNode
from symphony_doctor.changes.join.certificates import certificate_copies
from symphony_doctor.changes.join.directories import require_own_directories
from symphony_doctor.changes.join.plan import JoinPlan
from symphony_doctor.changes.join.stops import refusals_of_next_start, servers_losing_quorum
from symphony_doctor.changes.session.session import ChangeSession
from symphony_doctor.common.errors import InputError
from symphony_doctor.diagnosis.engine.diagnose import diagnose
from symphony_doctor.diagnosis.engine.start_faults import with_start_faults
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import repair_advice
from symphony_doctor.model.configuration import NatsConfig
from symphony_doctor.model.evidence import Evidence, Missing, Reason, Seen
from symphony_doctor.model.finding import Severity
from symphony_doctor.model.report import Report
from symphony_doctor.model.words import join_names
from symphony_doctor.sources.files.delegating_files import DelegatingFiles
from symphony_doctor.sources.files.entries import PathEntry
from symphony_doctor.sources.files.file_system import FileSystem, Kind
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.sources.node_hosts import NodeHosts
from symphony_doctor.sources.request import Request
from symphony_doctor.workflows.check_selection import choose, load_checks
from symphony_doctor.workflows.gather import cluster_of, gather

_FILE_CHECK_FAMILIES: Final = ("CF", "ID", "RT")


class _PlannedFiles(DelegatingFiles):
    """A view of a node's files in which the planned contents replace the real ones."""

    def __init__(self, files: FileSystem, planned: Mapping[str, bytes | None]) -> None:
        super().__init__(files)
        self._planned = planned
        """the future content of each changed file, by its path; ``None`` for a TLS file that the plan has judged"""
        # the parents of planned files count as existing, because the node's directory may not exist yet
        self._directories: set[str] = set()
        for path in planned:
            self._directories.update(str(parent) for parent in PurePosixPath(path).parents)

    def read_file(self, path: Path | str, limit: int) -> Evidence[bytes]:
        if str(path) not in self._planned:
            return super().read_file(path, limit)
        content = self._planned[str(path)]
        return (
            Missing.of(Reason.NOT_READ, str(path), "is copied later") if content is None else Seen(content, str(path))
        )

    def read_key(self, path: Path, limit: int) -> bytes | None:
        return None if str(path) in self._planned else super().read_key(path, limit)

    def entry(self, path: Path) -> PathEntry | None:
        return None if str(path) in self._planned else super().entry(path)

    def exists(self, path: Path | str) -> bool:
        if str(path) in self._planned or str(path) in self._directories:
            return True
        return super().exists(path)

    def kind(self, path: Path | str) -> Kind | None:
        if str(path) in self._planned:
            return "file"
        if str(path) in self._directories:
            return "directory"
        return super().kind(path)


class _PlannedHosts(NodeHosts):
    """The hosts of the nodes, whose files appear as they will be after the join."""

    def __init__(self, planned: Mapping[str, Mapping[str, bytes | None]], environment: Mapping[str, str]) -> None:
        super().__init__(environment)
        self._planned_files = planned
        """by the path or URL of a node's directory: the future content of each changed file, by its path"""

    def files(self, node: NodeDirectory) -> FileSystem:
        return _PlannedFiles(super().files(node), self._planned_files.get(node.place, {}))


async def check_plan(plan: JoinPlan, session: ChangeSession, *, stops: bool) -> None:
    """Raise ``InputError`` if a planned join must not run.

    A new node must be one that the user has named, no two nodes may share a directory, and the planned files must
    not have errors that the current ones lack. If the join ``stops`` nodes, they must also be able to start again,
    and no other cluster may need them for its quorum.
    """
    for node in plan.nodes:
        # replace the identity and the data only of nodes that the user has specified
        if node.shell.place.is_presumed and not node.is_member:
            raise InputError(
                f"--ssh found {node.shell.place.place}, which is not known to be in the cluster. Specify all nodes, "
                "without --ssh"
            )
    await require_own_directories(plan.nodes)
    checks = choose(load_checks(()), _FILE_CHECK_FAMILIES, ())
    planned = await _cluster_from_files(plan.nodes, session, is_planned=True)
    current = await _cluster_from_files(plan.nodes, session, is_planned=False)
    new_errors = _new_errors(before=diagnose(checks, current), after=diagnose(checks, planned))
    if new_errors:
        raise InputError(f"the planned configuration has errors: {'; '.join(new_errors)}. Nothing was changed")
    if stops:
        await check_stops(plan.nodes, session, grows=plan.grows, planned=planned)


def _new_errors(before: Report, after: Report) -> list[str]:
    """Return the code and title of each error that only the second report has."""
    old_findings = {(reported.code, reported.finding.title) for reported in before.findings}
    new_errors = []
    for reported in after.findings:
        is_new = (reported.code, reported.finding.title) not in old_findings
        if is_new and reported.severity >= Severity.ERROR:
            new_errors.append(f"{reported.code} {reported.finding.title}")
    return new_errors


async def check_stops(
    nodes: Sequence[PlannedNode], session: ChangeSession, *, grows: bool, planned: Cluster | None = None
) -> None:
    """Raise ``InputError`` if a node that a join stops could not start again, or another cluster's quorum needs it.

    ``grows`` means that the join extends a working cluster. ``planned`` is the cluster that the new files describe, if
    the caller has read it already.
    """
    if planned is None:
        planned = await _cluster_from_files(nodes, session, is_planned=True)
    # the members of a cluster that gets more nodes keep running
    stopping = [node.name for node in nodes if not (grows and node.is_member)]
    if refusals := refusals_of_next_start(with_start_faults(planned), stopping):
        reasons = "; ".join(refusal.text for refusal in refusals)
        raise InputError(f"{reasons}. Nothing was changed. {repair_advice()}")
    await _check_other_clusters(nodes, session)


async def _check_other_clusters(nodes: Sequence[PlannedNode], session: ChangeSession) -> None:
    """Raise ``InputError`` if a new node is in another cluster that loses its quorum without the joining nodes."""
    joining_configs = [node.before.config for node in nodes if node.before.config is not None]
    for node in nodes:
        config = node.before.config
        if node.is_member or config is None:
            continue
        if _is_standalone(config):
            continue
        other_cluster = await _observe_cluster_of(node, session)
        if peers := servers_losing_quorum(other_cluster, config, joining_configs):
            raise InputError(
                f"{node.name} is in another cluster with {join_names(peers)}, which would lose its quorum. "
                "Nothing was changed. Remove the node from that cluster first, or stop that cluster"
            )


def _is_standalone(config: NatsConfig) -> bool:
    """Tell whether a server is configured without routes to other servers."""
    return config.cluster is None or not config.cluster.routes


async def _observe_cluster_of(node: PlannedNode, session: ChangeSession) -> Cluster:
    """Observe the cluster to which a node belongs before the join, starting from that node's directory alone."""
    request = Request(
        directories=(node.shell.place,),
        environment=node.shell.environment,
        tls=session.request.tls,
        read_logs=False,
        uses_seeds=False,
    )
    return await session.at(request).observe()


async def _planned_files(nodes: Sequence[PlannedNode]) -> dict[str, dict[str, bytes | None]]:
    planned: dict[str, dict[str, bytes | None]] = {}
    for node in nodes:
        copied = dict.fromkeys(file.path for file in await certificate_copies(node, nodes))
        planned[node.shell.place.place] = {**copied, **dict(node.changes())}
    return planned


async def _cluster_from_files(nodes: Sequence[PlannedNode], session: ChangeSession, *, is_planned: bool) -> Cluster:
    """Return the cluster that the files of the nodes describe, now or as planned."""
    places = tuple(replace(node.shell.place, name=node.name) for node in nodes)
    environment = nodes[0].shell.environment
    # the logs show what Symphony adds to nats.config
    request = Request(directories=places, network=False, environment=environment)
    hosts = _PlannedHosts(await _planned_files(nodes), environment) if is_planned else NodeHosts(environment)
    try:
        evidence = await gather(session.with_retries(request), session.dialogue.secrets, hosts)
        return cluster_of(evidence)
    finally:
        await hosts.close()
