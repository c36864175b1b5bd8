"""Rehearses the repairs that a report offers, to find those that `fix` or `join` would refuse."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from itertools import pairwise, takewhile
from typing import Final

from symphony_doctor.changes.repair_access import repair_access_of
from symphony_doctor.changes.repair_options import RepairOptions
from symphony_doctor.derivation.node_files import plan_nodes, read_nodes
from symphony_doctor.engine.isolation import log_traceback
from symphony_doctor.engine.load import load_actions
from symphony_doctor.engine.providers import BUILT_IN_ACTIONS
from symphony_doctor.errors import DoctorError
from symphony_doctor.join.certificates import copies_from_members
from symphony_doctor.join.directories import require_own_directories, require_usable_directories
from symphony_doctor.model.action import RepairRefused, Step
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.plan import DeclinedStep
from symphony_doctor.model.report import Report, ReportedFinding
from symphony_doctor.operations.shell import NodeFailed
from symphony_doctor.repairs.plan import proposals, repair_of
from symphony_doctor.repairs.rehearsal import Rehearsal
from symphony_doctor.sources.request import Request
from symphony_doctor.workflows.fix.restarts import restarts_for

_MAX_SECONDS: Final = 30.0
"""The time for all rehearsals. A repair that was not rehearsed keeps its offer, and `fix` examines it."""


async def find_obstacles(offered: Report, cluster: Cluster, request: Request) -> dict[str, str]:
    """Return the reasons why offered repairs cannot finish, by finding ID."""
    search = _Search(cluster, request)
    obstacles = {}
    with suppress(TimeoutError):
        async with asyncio.timeout(_MAX_SECONDS):
            for reported in offered.roots:
                rehearse = search.obstacle if reported.is_offered else search.join_obstacle
                if reason := await rehearse(reported):
                    obstacles[reported.id] = reason
    return obstacles


class _Search:
    """The rehearsals for one report. Findings with the same repair share one."""

    def __init__(self, cluster: Cluster, request: Request) -> None:
        self._cluster = cluster
        self._actions = load_actions([BUILT_IN_ACTIONS]).actions
        self._edits = {name for name, action in self._actions.items() if action.edits_configuration}
        self._access = repair_access_of(request, RepairOptions(restart=True), cluster)
        self._rehearsal = Rehearsal(cluster, self._access.shells)
        self._reasons: dict[tuple[tuple[Step, ...], tuple[str, ...]], str] = {}
        """by the steps and the restarted nodes of a repair"""

    async def obstacle(self, reported: ReportedFinding) -> str:
        """Return why the repair of a finding would be refused; empty if nothing shows a reason."""
        remedies = proposals(reported)
        # only repairs of files have a rehearsal, and the two directions of a choice edit different ones
        if any(remedy.values_of or remedy.action not in {None, *self._edits} for remedy in remedies[:1]):
            return ""
        try:
            steps = repair_of(reported, self._cluster, self._actions, self._access, {})
            if isinstance(steps, DeclinedStep):
                return ""
            repair = (steps, () if steps else tuple(restarts_for(reported)))
            if repair not in self._reasons:
                self._reasons[repair] = await self._rehearse(*repair)
        except Exception as error:  # noqa: BLE001 - a fault in one rehearsal must not cost the diagnosis
            log_traceback(error)
            return ""
        return self._reasons[repair]

    async def join_obstacle(self, reported: ReportedFinding) -> str:
        """Return why the files of the new nodes rule out an offered `join --replace`; empty if they do not."""
        arguments = reported.join_arguments
        replaced = frozenset(value for option, value in pairwise(arguments) if option == "--replace")
        directories = list(takewhile(lambda argument: not argument.startswith("--"), arguments))
        nodes = {node.directory: node for node in self._cluster.nodes if node.name in self._access.shells}
        if not replaced or not nodes.keys() >= set(directories):
            return ""  # the command has a placeholder for a machine that does not exist yet
        shells = [self._access.shells[nodes[directory].name] for directory in directories]
        members = frozenset(node.peer_name for node in self._cluster.nodes if node.is_up) - replaced
        try:
            planned = plan_nodes(await read_nodes(shells, {}), members=members, former=replaced)
            for node in planned:
                await copies_from_members(node, planned)
            await require_own_directories(planned)
            await require_usable_directories(planned)
        except NodeFailed:
            return ""
        except (RepairRefused, DoctorError) as error:
            return str(error)
        except Exception as error:  # noqa: BLE001 - a fault in one rehearsal must not cost the diagnosis
            log_traceback(error)
        return ""

    async def _rehearse(self, steps: tuple[Step, ...], restarted: tuple[str, ...]) -> str:
        edited_paths = set()
        try:
            for step in steps:
                await self._rehearsal.procedure(step)
                # a second edit of a file can build on the first
                if step.action in self._edits and step["path"] not in edited_paths:
                    edited_paths.add(step["path"])
                    await self._rehearsal.edit(step)
            for name in restarted:
                await self._rehearsal.start(name)
        except NodeFailed:
            return ""
        except (RepairRefused, DoctorError) as error:
            return str(error)
        return ""
