"""Asks the checks of files and the gate about a planned join."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path, PurePosixPath
from typing import Final

from msgspec.structs import replace

from symphony_doctor.changes.session import ChangeSession
from symphony_doctor.derivation.node_files import PlannedNode
from symphony_doctor.engine.diagnose import diagnose
from symphony_doctor.errors import InputError
from symphony_doctor.join.plan import JoinPlan
from symphony_doctor.join.stops import cannot_return, stranded
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import repair_advice
from symphony_doctor.model.evidence import Evidence, Seen
from symphony_doctor.model.finding import Severity
from symphony_doctor.model.words import join_names
from symphony_doctor.sources.files.delegating_files import DelegatingFiles
from symphony_doctor.sources.files.file_system import FileSystem, Kind
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.sources.node_hosts import NodeHosts
from symphony_doctor.sources.request import Request
from symphony_doctor.workflows.check_selection import choose, load_checks
from symphony_doctor.workflows.gather import cluster_of, gather

_FAMILIES: Final = ("CF", "ID", "RT")


class _PlannedFiles(DelegatingFiles):
    """The files of a node with those that are planned in their places."""

    def __init__(self, files: FileSystem, planned: Mapping[str, bytes]) -> None:
        super().__init__(files)
        self._planned = planned
        self._directories = {str(parent) for path in planned for parent in PurePosixPath(path).parents}
        """the node's own directory may not exist yet"""

    def read_file(self, path: Path | str, limit: int) -> Evidence[bytes]:
        content = self._planned.get(str(path))
        return Seen(content, str(path)) if content is not None else super().read_file(path, limit)

    def exists(self, path: Path | str) -> bool:
        return str(path) in self._planned or str(path) in self._directories or super().exists(path)

    def kind(self, path: Path | str) -> Kind | None:
        if str(path) in self._planned:
            return "file"
        return "directory" if str(path) in self._directories else super().kind(path)


class _PlannedHosts(NodeHosts):
    def __init__(self, nodes: Iterable[PlannedNode], environment: Mapping[str, str]) -> None:
        super().__init__(environment)
        self._planned = {each.shell.place.place: dict(each.changes()) for each in nodes}

    def files(self, node: NodeDirectory) -> FileSystem:
        return _PlannedFiles(super().files(node), self._planned.get(node.place, {}))


async def check_plan(plan: JoinPlan, session: ChangeSession, *, stops: bool) -> None:
    """Raise ``InputError`` if the planned files have new errors. If it ``stops`` nodes, also ``check_stops``."""
    for node in plan.nodes:
        # replace the identity and the data only of nodes that the user has specified
        if node.shell.place.is_presumed and not node.is_member:
            raise InputError(
                f"--ssh found {node.shell.place.place}, which is not known to be in the cluster. Specify all nodes, "
                "without --ssh"
            )
    checks = choose(load_checks(()), _FAMILIES, ())
    planned = await _read(plan.nodes, session, is_planned=True)
    before = diagnose(checks, await _read(plan.nodes, session, is_planned=False))
    after = diagnose(checks, planned)
    present = {(each.code, each.finding.title) for each in before.findings}
    found = [
        f"{each.code} {each.finding.title}"
        for each in after.findings
        if each.severity >= Severity.ERROR and (each.code, each.finding.title) not in present
    ]
    if found:
        raise InputError(f"the planned configuration has errors: {'; '.join(found)}. Nothing was changed")
    if stops:
        await check_stops(plan.nodes, session, grows=plan.grows, planned=planned)


async def check_stops(
    nodes: Sequence[PlannedNode], session: ChangeSession, *, grows: bool, planned: Cluster | None = None
) -> None:
    """Raise ``InputError`` if a node could not come back, or if another cluster needs it for its quorum."""
    planned = planned or await _read(nodes, session, is_planned=True)
    # the members of a cluster that grows keep running
    if found := cannot_return(planned, [each.name for each in nodes if not (grows and each.is_member)]):
        reasons = "; ".join(each.text for each in found)
        raise InputError(f"{reasons}. Nothing was changed. {repair_advice()}")
    joining = [each.before.config for each in nodes if each.before.config is not None]
    for node in nodes:
        config = node.before.config
        if not node.is_member and config is not None and config.cluster is not None and config.cluster.routes:
            request = Request(
                directories=(node.shell.place,),
                environment=node.shell.environment,
                tls=session.request.tls,
                read_logs=False,
                uses_seeds=False,
            )
            if others := stranded(await session.at(request).observe(), config, joining):
                raise InputError(
                    f"{node.name} is in another cluster with {join_names(others)}, which would lose its quorum. "
                    "Nothing was changed. Remove the node from that cluster first, or stop that cluster"
                )


async def _read(nodes: Sequence[PlannedNode], session: ChangeSession, *, is_planned: bool) -> Cluster:
    """Return the cluster that the files of the nodes describe, now or as planned."""
    places = tuple(replace(each.shell.place, name=each.name) for each in nodes)
    environment = nodes[0].shell.environment
    request = Request(directories=places, network=False, environment=environment, read_logs=False)
    hosts = _PlannedHosts(nodes, environment) if is_planned else NodeHosts(environment)
    try:
        return cluster_of(await gather(session.with_retries(request), session.dialogue.secrets, hosts))
    finally:
        await hosts.close()
