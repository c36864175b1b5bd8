"""The refusals of a repair that only the nodes' files show, such as a lack of room. Nothing here changes a node.

A dry run uses the code with which a step begins, so that a plan or an offer cannot disagree with the step.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import cast

from symphony_doctor.changes.derivation.node_files import compose_files
from symphony_doctor.changes.nodes.places import locate
from symphony_doctor.changes.nodes.processes import is_container
from symphony_doctor.changes.nodes.shell import NodeFailed, NodeShell
from symphony_doctor.changes.repairs.actions._config_edits import read_and_edit
from symphony_doctor.changes.repairs.actions._procedure_preflight import require_feasible, require_writable
from symphony_doctor.changes.repairs.actions._procedure_steps import compose_contents
from symphony_doctor.changes.repairs.actions.procedure import steps_in
from symphony_doctor.changes.repairs.step_io import configuration_like
from symphony_doctor.changes.session.start_protection import StartProtectionState, StartRisks
from symphony_doctor.model.action import ActionIO, ActionStep, RepairRefused
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.plan import UNNUMBERED
from symphony_doctor.safety.risky_start import changed_in_place
from symphony_doctor.sources.remote.host import split_location


class DryRun:
    """Dry runs of steps on one snapshot. Each raises the step's refusal, or ``NodeFailed`` for an unreadable node."""

    def __init__(self, cluster: Cluster, shells: Mapping[str, NodeShell]) -> None:
        self._cluster = cluster
        self._nodes = _ReadingIO(shells, running={node.name for node in cluster.nodes if node.is_up})
        self._action_io = cast("ActionIO", self._nodes)
        self._risks = StartRisks(StartProtectionState())
        self._risks.state.note(cluster)

    async def procedure(self, step: ActionStep) -> None:
        """Check that a procedure can compose and replace its files, and has room for its copies and restore points.

        A step of another action passes.
        """
        steps = steps_in(step)
        files_of_steps = await compose_contents(steps, self._action_io)
        for typed_step, files in zip(steps, files_of_steps, strict=True):
            for path in files:
                await self._require_replaceable(typed_step.node or "", path)
        await require_feasible(steps, self._action_io, self._cluster)
        # A node whose name, system account or store the steps change can lose streams at its next start. `self.start`
        # starts nothing: it checks that the node has room for a copy of those streams.
        changed_nodes = changed_in_place(steps)
        for name in sorted(changed_nodes):
            await self.start(name, is_changed=True, changed_with=changed_nodes)

    async def edit(self, step: ActionStep) -> None:
        """Compute the edit of a configuration file, and check that the file can be replaced."""
        await read_and_edit(step, self._action_io)
        _, path = split_location(step["path"])
        await self._require_replaceable(step["node"], path)

    async def _require_replaceable(self, name: str, path: str) -> None:
        """Raise ``RepairRefused`` if the doctor could not replace the file at ``path`` on the node ``name``."""
        shell = self._nodes.node(name)
        # the planner has judged the volumes of a container
        if not is_container(shell):
            file = await locate(shell, path)
            # the backup is next to a link, and the new content next to its target
            require_writable(file, shell.name)
            require_writable(await locate(shell, file.real_path), shell.name)

    async def start(self, name: str, *, is_changed: bool = False, changed_with: Collection[str] = ()) -> None:
        """Check the room for a copy of the streams that the next start of a node endangers."""
        shell = self._nodes.node(name)
        at_risk = await self._risks.examine(shell, self._cluster, is_changed=is_changed, changed_with=changed_with)
        if at_risk.refusal:
            raise RepairRefused(f"first make room on {name}. {at_risk.refusal}")


class _ReadingIO:
    """The part of ``ActionIO`` that a step uses before its first change."""

    mark = UNNUMBERED

    def __init__(self, shells: Mapping[str, NodeShell], running: Collection[str]) -> None:
        self._shells = shells
        self._running = running

    def node(self, name: str) -> NodeShell:
        """Return the shell of a node, unless it would start a second container to reach the volumes."""
        shell = self._shells.get(name)
        is_stopped_container = shell is not None and shell.is_in_container and name not in self._running
        if shell is None or is_stopped_container:
            raise NodeFailed(f"{name} has no shell")
        return shell

    async def read(self, location: str) -> bytes | None:
        """Return the content of a local or remote file; ``None`` if it does not exist."""
        host, path = split_location(location)
        for name, shell in self._shells.items():
            node_host, _ = split_location(shell.place.place)
            if node_host == host:
                return await self.node(name).read(path)
        raise NodeFailed(f"{location} is not on a node")

    async def configuration(self, node: str, source: str, replaced: Collection[str]) -> Mapping[str, bytes]:
        """Return the configuration files, by path, that give ``node`` the identity of ``source``."""
        shells = {name: self.node(name) for name in (*self._shells, source, *replaced)}
        return await configuration_like(source, node, replaced, shells, compose_files)
