"""Runs the checks of files on the configuration that a join would write."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from pathlib import Path, PurePosixPath
from typing import Final

from msgspec.structs import replace

from symphony_doctor.engine.diagnose import diagnose
from symphony_doctor.errors import InputError
from symphony_doctor.join.configuration import PlannedNode
from symphony_doctor.join.plan import JoinPlan
from symphony_doctor.model.evidence import Evidence, Seen
from symphony_doctor.model.finding import Severity
from symphony_doctor.model.report import Report
from symphony_doctor.secrets.redaction import Secrets
from symphony_doctor.sources.files.delegating_files import DelegatingFiles
from symphony_doctor.sources.files.file_system import FileSystem, Kind
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.sources.node_hosts import NodeHosts
from symphony_doctor.sources.request import Request
from symphony_doctor.workflows.gather import cluster_of, gather
from symphony_doctor.workflows.rules import choose, load_rules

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


async def check_plan(plan: JoinPlan, known: Secrets) -> None:
    """Judge the planned configuration by the rules on files. Raises ``InputError`` with what they would report."""
    places = tuple(replace(each.shell.place, name=each.name) for each in plan.nodes)
    environment = plan.nodes[0].shell.environment
    request = Request(directories=places, network=False, environment=environment, read_logs=False)
    rules = choose(load_rules(()), _FAMILIES, ())

    async def judge(hosts: NodeHosts) -> Report:
        try:
            return diagnose(rules, cluster_of(await gather(request, known, hosts)))
        finally:
            await hosts.close()

    before = await judge(NodeHosts(environment))
    after = await judge(_PlannedHosts(plan.nodes, environment))
    present = {(each.code, each.finding.title) for each in before.findings}
    found = [
        f"{each.code} {each.finding.title}"
        for each in after.findings
        if each.severity >= Severity.ERROR and (each.code, each.finding.title) not in present
    ]
    if found:
        raise InputError(f"the planned configuration has errors: {'; '.join(found)}. Nothing was changed")
