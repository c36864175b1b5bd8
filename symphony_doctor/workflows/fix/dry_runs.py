"""Dry runs of the repairs that a report offers, to find those that `fix` or `join` would refuse."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from itertools import pairwise, takewhile
from typing import Final

from symphony_doctor.changes.derivation.node_files import plan_nodes, read_nodes
from symphony_doctor.changes.join.certificates import copies_from_members
from symphony_doctor.changes.join.directories import require_own_directories, require_usable_directories
from symphony_doctor.changes.nodes.shell import NodeFailed, NodeShell
from symphony_doctor.changes.repairs.dry_run import DryRun
from symphony_doctor.changes.repairs.plan import proposals, repair_of
from symphony_doctor.changes.session.repair_access import repair_access_of
from symphony_doctor.changes.session.repair_options import RepairOptions
from symphony_doctor.common.errors import DoctorError
from symphony_doctor.diagnosis.engine.isolation import log_traceback
from symphony_doctor.diagnosis.engine.load import load_actions
from symphony_doctor.diagnosis.engine.providers import BUILT_IN_ACTIONS
from symphony_doctor.model.action import ActionStep, RepairRefused
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.finding import Remedy
from symphony_doctor.model.plan import RefusedStep
from symphony_doctor.model.report import Report, ReportedFinding
from symphony_doctor.sources.request import Request
from symphony_doctor.workflows.fix.restarts import restarts_for

_MAX_SECONDS: Final = 30.0
"""The time for all dry runs. A repair that got no dry run keeps its offer, and `fix` examines it."""


async def find_dry_run_refusals(offered: Report, cluster: Cluster, request: Request) -> dict[str, str]:
    """Return the reasons why offered repairs cannot finish, by finding ID."""
    search = _RefusalSearch(cluster, request)
    refusals = {}
    with suppress(TimeoutError):
        async with asyncio.timeout(_MAX_SECONDS):
            for reported in offered.roots:
                find_refusal = search.fix_refusal if reported.is_offered else search.join_refusal
                if reason := await find_refusal(reported):
                    refusals[reported.id] = reason
    return refusals


class _RefusalSearch:
    """The dry runs for one report. Findings with the same repair share one."""

    def __init__(self, cluster: Cluster, request: Request) -> None:
        self._cluster = cluster
        self._actions = load_actions([BUILT_IN_ACTIONS]).actions
        self._editing_actions = {name for name, action in self._actions.items() if action.edits_configuration}
        self._access = repair_access_of(request, RepairOptions(restart=True), cluster)
        self._dry_run = DryRun(cluster, self._access.shells)
        self._reasons: dict[tuple[tuple[ActionStep, ...], tuple[str, ...]], str] = {}
        """by the steps and the restarted nodes of a repair"""

    async def fix_refusal(self, reported: ReportedFinding) -> str:
        """Return why `fix` would refuse the repair of a finding; an empty string if the dry run shows no reason."""
        remedies = proposals(reported)
        if remedies and not self._has_dry_run(remedies[0]):
            return ""
        try:
            steps = repair_of(reported, self._cluster, self._actions, self._access, {})
            if isinstance(steps, RefusedStep):
                return ""  # the planner gives this reason itself
            # a repair without steps consists of restarts
            restarted = () if steps else tuple(restarts_for(reported))
            if (steps, restarted) not in self._reasons:
                self._reasons[steps, restarted] = await self._refusal_in_dry_run(steps, restarted)
        except Exception as error:  # noqa: BLE001 - a fault in one dry run must not cost the diagnosis
            log_traceback(error)
            return ""
        return self._reasons[steps, restarted]

    def _has_dry_run(self, remedy: Remedy) -> bool:
        """Tell whether a remedy repairs files, and is not one of two directions, which would edit different files."""
        repairs_files = remedy.action is None or remedy.action in self._editing_actions
        return repairs_files and not remedy.values_of

    async def join_refusal(self, reported: ReportedFinding) -> str:
        """Return why the files of the new nodes rule out an offered `join --replace`; empty if they do not."""
        arguments = reported.join_arguments
        replaced = _replaced_names(arguments)
        shells = self._shells_in_command(arguments)
        if not replaced or shells is None:
            return ""
        members = frozenset(node.peer_name for node in self._cluster.nodes if node.is_up) - replaced
        try:
            await _check_files_for_join(shells, members, replaced)
        except NodeFailed:
            return ""  # a node that cannot be read shows no reason
        except (RepairRefused, DoctorError) as error:
            return str(error)
        except Exception as error:  # noqa: BLE001 - a fault in one dry run must not cost the diagnosis
            log_traceback(error)
        return ""

    def _shells_in_command(self, arguments: Sequence[str]) -> list[NodeShell] | None:
        """Return a shell for each node directory in the arguments of `join`, where the directories precede the options.

        Return ``None`` if a directory has no shell, for example the placeholder for a machine that does not exist yet.
        """
        directories = list(takewhile(lambda argument: not argument.startswith("--"), arguments))
        node_by_directory = {node.directory: node for node in self._cluster.nodes if node.name in self._access.shells}
        if not node_by_directory.keys() >= set(directories):
            return None
        return [self._access.shells[node_by_directory[directory].name] for directory in directories]

    async def _refusal_in_dry_run(self, steps: tuple[ActionStep, ...], restarted: tuple[str, ...]) -> str:
        """Try the ``steps`` and the starts of the ``restarted`` nodes without any change, and return the first refusal.

        Return an empty string if there is none, or if a node cannot be read.
        """
        edited_paths = set()
        try:
            for step in steps:
                await self._dry_run.procedure(step)
                # a second edit of a file can build on the first
                if step.action in self._editing_actions and step["path"] not in edited_paths:
                    edited_paths.add(step["path"])
                    await self._dry_run.edit(step)
            for name in restarted:
                await self._dry_run.start(name)
        except NodeFailed:
            return ""
        except (RepairRefused, DoctorError) as error:
            return str(error)
        return ""


def _replaced_names(arguments: Sequence[str]) -> frozenset[str]:
    """Return the values of ``--replace`` in the arguments of `join`."""
    return frozenset(value for option, value in pairwise(arguments) if option == "--replace")


async def _check_files_for_join(shells: list[NodeShell], members: frozenset[str], replaced: frozenset[str]) -> None:
    """Plan the files of a join without writing them, and raise its refusal of a certificate or a directory, if any."""
    planned = plan_nodes(await read_nodes(shells, {}), members=members, former=replaced)
    for node in planned:
        await copies_from_members(node, planned)
    await require_own_directories(planned)
    await require_usable_directories(planned)
