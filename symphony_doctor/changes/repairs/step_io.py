"""The implementation of ``ActionIO``: the requests, files and services that an action can use.

Each step gets its own instance, with one login and the directories of the nodes.
"""

from __future__ import annotations

import os
import posixpath
import time
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from pathlib import Path, PurePosixPath

from msgspec.structs import asdict

from symphony_doctor.changes import atomic_files
from symphony_doctor.changes.jetstream.client import JetStreamClient
from symphony_doctor.changes.nodes import files as node_files
from symphony_doctor.changes.nodes.shell import NodeFailed, NodeShell, local_shell
from symphony_doctor.changes.repairs.action_requests import ActionRequests
from symphony_doctor.changes.session.access import RepairAccess
from symphony_doctor.changes.session.journal import StepJournal
from symphony_doctor.changes.session.session import ChangeSession, ConfirmedChange
from symphony_doctor.common import polling
from symphony_doctor.model import timing
from symphony_doctor.model.action import ActionIO, RepairFailed, RepairRefused, RepairUncertain
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import Operation
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.report import Report
from symphony_doctor.remedies.scripts import REFUSED_STATUS, UNCHANGED_STATUS
from symphony_doctor.safety.gate import Gate
from symphony_doctor.sources.remote.host import SshHost, is_remote, split_location

Compose = Callable[[Sequence[NodeShell], int], Awaitable[Sequence[Mapping[str, bytes]]]]
"""A function that returns each node's changed files by path. Its number counts the nodes at the start of the list
that keep their identity."""


Join = Callable[[ConfirmedChange, Sequence[NodeShell]], Awaitable[str]]
"""A function that makes a cluster of nodes, and returns the result."""

Restore = Callable[[ConfirmedChange, ActionIO, Sequence[str]], Awaitable[str]]
"""A function that starts the named nodes, restores the streams in all restore points, and returns the result."""

Remove = Callable[[ConfirmedChange, str], Awaitable[str]]
"""A function that removes a stopped node from the meta group and from its streams, and returns the result."""

SavedFiles = Callable[[str, str, str], Awaitable[Mapping[str, bytes]]]
"""A function that returns the saved configuration files by name. See ``StepIO.saved_identity`` for its arguments."""


class StepHarmful(RepairFailed):
    """A step has failed, and has itself seen that its change does harm."""


def shells_with_points(session: ChangeSession) -> list[NodeShell]:
    """Return the nodes that have a restore point, and whose files the doctor can change."""
    stores = {node.name: node.store.value for node in session.cluster.nodes if isinstance(node.store, Seen)}
    return [shell for name, shell in session.shells.items() if name in stores and stores[name].restore_points]


async def configuration_like(
    source: str, node: str, replaced: Collection[str], shells: Mapping[str, NodeShell], compose: Compose
) -> Mapping[str, bytes]:
    """Return the files of ``node`` by path, if it and the other ``replaced`` nodes get the identity of ``source``."""
    others = [name for name in shells if name != source and name not in replaced]
    keeping_identity = [source, *others]
    names = [*keeping_identity, *sorted(replaced)]
    # the number is that of the nodes at the start of the list that keep their identity
    files_of_nodes = await compose([shells[name] for name in names], len(keeping_identity))
    return files_of_nodes[names.index(node)]


class StepNode(NodeShell, frozen=True, kw_only=True):
    """A node as an action sees it (see ``model.action.NodeControl``)."""

    controller: Callable[[str, str], Awaitable[None]]

    async def control(self, action: str) -> None:
        """Start, stop or restart this node."""
        await self.controller(self.name, action)

    async def write(self, path: str, content: bytes, kept: str) -> None:
        """Replace a file atomically. The old one is kept as ``kept``."""
        await node_files.write(self, path, content, kept)

    async def copy(self, path: str, kept: str) -> None:
        """Copy a directory to ``kept``, unless that exists."""
        if not await self.exists(kept):
            await node_files.copy(self, path, self, kept)

    async def put_back(self, path: str, kept: str, *, is_new: bool) -> None:
        """Restore the backup ``kept`` to ``path``."""
        await node_files.put_back(self, path, kept, is_new=is_new)


class StepIO(ActionRequests):
    """The input and output of one step (see ``model.action.ActionIO``)."""

    def __init__(
        self,
        client: JetStreamClient | None,
        change: ConfirmedChange,
        access: RepairAccess,
        record: StepJournal,
        *,
        stopped_together: Sequence[str] = (),
        stops_are_gated: bool = False,
        join: Join | None = None,
        compose: Compose | None = None,
        restore: Restore | None = None,
        remove: Remove | None = None,
        saved_files: SavedFiles | None = None,
    ) -> None:
        """Prepare one step, which may change only the files and stop only the nodes of ``access``.

        ``client`` is its NATS login, if it needs one. ``change`` holds the locks and controls the nodes, and ``record``
        writes the step's journal entries. ``stopped_together`` are the nodes that an undo needs down at once. With
        ``stops_are_gated``, the plan has already judged the effect of the stops on the quorum. ``join`` makes a cluster
        of nodes, ``compose`` computes their configuration files, ``restore`` brings streams back from restore points,
        ``remove`` removes a peer, and ``saved_files`` opens a backup. Without one of these, its request is refused.
        """
        super().__init__(client, change.session.request.seconds, self._require_begun)
        self.has_begun = False
        """the journal has the old state, so changes are permitted"""
        self.has_replaced_file = False
        self._change = change
        self._access = access
        self._record = record
        self._join = join
        self._restore = restore
        self._remove = remove
        self._saved_files = saved_files
        self._compose = compose
        local_resolvers = [Path(location) for location in access.resolvers if not is_remote(location)]
        folders = (*access.directories.values(), record.journal.directory, *local_resolvers)
        self._permitted_folders = tuple(Path(os.path.realpath(folder)) for folder in folders)
        self._gate_at_start = Gate(change.session.cluster, is_preview=True)
        """judges the safety of stops by the state of the cluster before the step"""
        self._stopped_together = stopped_together
        self._stops_are_gated = stops_are_gated
        self._stopped = set[str]()
        """the nodes that this step has stopped and not started again"""
        self._changed_nodes = set[str]()
        """the nodes whose name or store this step changes, so that their starts need a restore point"""

    @property
    def now(self) -> float:
        """Return the time in Unix seconds."""
        return time.time()

    @property
    def cluster(self) -> Cluster:
        """Return the latest snapshot of the cluster."""
        return self._change.session.cluster

    @property
    def mark(self) -> str:
        """Return the id of the step."""
        return self._record.template.step

    def node(self, name: str) -> StepNode:
        """Return the files and the service of a node."""
        if name not in self._access.shells:
            raise RepairRefused(f"{name} cannot be restarted from here. Use --node for its directory, and --restart")
        return StepNode(**asdict(self._access.shells[name]), controller=self._control)

    async def _control(self, name: str, action: str) -> None:
        """Start, stop or restart a node. One that this step has stopped is not stopped again."""
        if action not in {"start", "stop", "restart"}:
            raise RepairRefused(f"a step can start, stop or restart {name}, but not {action} it")
        if action in {"stop", "restart"} and name not in self._stopped:
            await self._stop(name)
        if action in {"start", "restart"}:
            self._stopped.discard(name)
            accepted_risks = self._gate_at_start.accepted_risks_of_start(name)
            await self._change.start(self.node(name), accepted_risks, is_changed=name in self._changed_nodes)

    def has_failed_to_start(self, name: str) -> bool:
        """Tell whether the last start of a node has failed, or its process has exited, before the node was up."""
        return self.node(name).place.place in self._change.session.launches.failed

    def leave_stopped(self, names: Iterable[str]) -> None:
        """Keep the runner from starting some nodes when it goes back."""
        for name in names:
            self._change.leave_stopped(self.node(name))

    async def announce_changes(self, names: Collection[str]) -> None:
        """Note that the step changes the name or the store of some nodes, so that their starts are risky.

        Raises ``GateRefused`` if a restore point of their streams lacks room. Call it before any stop.
        """
        self._changed_nodes.update(names)
        for name in sorted(names):
            await self._change.examine(self.node(name), Operation.STOP, is_changed=True, changed_with=names)

    async def _stop(self, name: str) -> None:
        """Stop a node. If it is one of the nodes that an undo needs down at once, stop all of them.

        Raises ``GateRefused`` if the safety gate finds a danger that the user has not accepted with the step.
        """
        names = self._stopped_together if name in self._stopped_together else [name]
        # ``is_gated``: the plan has judged the effect on the quorum. It has not done so for an undo, and only an undo
        # stops nodes together.
        is_gated = self._stops_are_gated and not self._stopped_together
        down_afterwards = sorted({*self._stopped, *names})
        accepted_risks = self._gate_at_start.accepted_risks_of_step(down_afterwards, is_gated=is_gated)
        await self._change.stop([self.node(node_name) for node_name in names], accepted_risks)
        self._stopped.update(names)

    async def send(self, node: str, arguments: Sequence[str], other: str, reading: Sequence[str]) -> None:
        """Run ``arguments`` on ``node``, and pipe the output to the command ``reading`` on ``other``."""
        await self.node(node).send(arguments, self.node(other), reading)

    async def configuration(self, node: str, source: str, replaced: Collection[str]) -> Mapping[str, bytes]:
        """Return the configuration files, by path, that give ``node`` the identity of ``source``.

        ``replaced`` are all nodes that get this identity. The other nodes already have it.
        """
        if self._compose is None:
            raise RepairRefused("the configuration of a node cannot be composed here")
        shells = {name: self.node(name) for name in (*self._access.shells, source, *replaced)}
        return await configuration_like(source, node, replaced, shells, self._compose)

    async def join(self, nodes: Sequence[str]) -> str:
        """Make a cluster of nodes that keeps the data of the first one."""
        if self._join is None:
            raise RepairRefused("nodes cannot be joined here")
        return await self._join(self._change, [self.node(name) for name in nodes])

    async def compare_restore_points(self) -> Collection[str]:
        """Compare the restore points of all nodes with their stores. Return the nodes on which one stays."""
        return await self._change.start_protection.settle(shells_with_points(self._change.session))

    async def restore_streams(self, nodes: Sequence[str]) -> str:
        """Restore the streams in all restore points. First keep the unassigned streams of ``nodes``, and start them."""
        if self._restore is None:
            raise RepairRefused("streams cannot be restored here")
        return await self._restore(self._change, self, nodes)

    async def remove_node(self, name: str) -> str:
        """Remove a stopped node from the meta group, and give its replicas to the other nodes."""
        if self._remove is None:
            raise RepairRefused("nodes cannot be removed here")
        return await self._remove(self._change, name)

    async def saved_identity(self, backups: str, system_account: str, node: str) -> Mapping[str, bytes]:
        """Return the configuration files for a node, by name, from a directory of backups of a system account."""
        if self._saved_files is None:
            raise RepairRefused("backups cannot be opened here")
        return await self._saved_files(backups, system_account, node)

    async def until_healthy(self, codes: Sequence[str], seconds: float, node: str = "") -> None:
        """Wait until the checks with these codes find nothing, or nothing on one ``node``.

        For the duration of an election, a diagnosis with missing evidence does not count as healthy. Raises
        ``RepairFailed`` after ``seconds``.
        """
        session = self._change.session
        start = polling.now()

        def problem(report: Report) -> str:
            """Return the first reason to keep waiting; empty if the goal is reached."""
            for reported in report.findings:
                concerns_node = not node or node in reported.finding.nodes
                if concerns_node and reported.code in codes:
                    return f"{reported.code} {reported.finding.title}"
            # some checks are skipped during an election
            is_electing = report.awaits_evidence and polling.now() < start + timing.ELECTION
            return "some checks were skipped" if is_electing else ""

        goal = f"until {node or 'the cluster'} is healthy"
        if not await session.wait_for(lambda report: not problem(report), seconds, awaits_start=True, goal=goal):
            raise RepairFailed(f"the cluster is not healthy after {seconds:g} s: {problem(session.report)}")

    async def read(self, path: str) -> bytes | None:
        """Read a file of a node, on this machine or another host."""
        host, remote_path = split_location(path)
        if host:
            return await self._remote_shell(path).read(remote_path)
        return atomic_files.read(self._local_path(path))

    def keep(self, content: bytes) -> str:
        """Store a backup of ``content`` next to the journal, and return its path."""
        return str(self._record.journal.keep(content))

    def began(self, before: Mapping[str, object]) -> None:
        """Write the state that the step will replace to the journal. Only then may the step change anything."""
        # record how the hosts were reached, because an undo may have only the journal
        hosts = [shell.place.host for shell in self._access.remote.values() if shell.place.host is not None]
        by_sudo = sorted({host.url for host in hosts if host.sudo})
        jumps = {host.url: host.jump for host in hosts if isinstance(host, SshHost) and host.jump}
        state = {**before}
        if by_sudo:
            state["sudo"] = by_sudo
        if jumps:
            state["jump"] = jumps
        self._record.began(state)
        self.has_begun = True

    async def replace(self, path: str, expected: bytes | None, content: bytes | None, *, keep: bool = True) -> None:
        """Replace a local or remote file that still has the ``expected`` content. ``None`` stands for no file.

        With ``keep``, the old file stays next to it. Raises ``RepairRefused`` if the file has another content,
        ``RepairFailed`` if it surely is unchanged after a failure, and ``RepairUncertain`` otherwise.
        """
        self._require_begun()
        shell, file = self._shell_and_path(path)
        backup = self.kept_name(file) if keep else ""
        try:
            await node_files.replace(shell, file, expected, content, backup)
        except NodeFailed as error:
            if error.status == REFUSED_STATUS:
                raise RepairRefused(str(error)) from None
            if error.status == UNCHANGED_STATUS:
                raise RepairFailed(f"{error}; the file was not changed") from None
            raise RepairUncertain(str(error)) from None
        self.has_replaced_file = True

    def kept_name(self, path: str) -> str:
        """Return the path of a replaced file's backup. For a symbolic link, it is next to the link."""
        return f"{path}.before-{self.mark}"

    async def discard(self, path: str, kept: str, expected: str) -> bool:
        """Remove the backup ``kept`` of ``path``, and the temporary file of an interrupted write.

        The backup stays unless its SHA-256 is ``expected``. Return true if anything was removed.
        """
        shell, file = self._shell_and_path(path)
        _, backup = self._shell_and_path(kept)
        try:
            return await node_files.discard_edit(shell, file, backup, expected)
        except NodeFailed as error:
            raise RepairFailed(str(error)) from None

    def _shell_and_path(self, location: str) -> tuple[NodeShell, str]:
        """Return the shell that changes a local or remote file, and the file's full path there."""
        host, path = split_location(location)
        if host:
            return self._remote_shell(location), path
        file = self._local_path(location).absolute()
        return local_shell("this machine", file.parent, self._change.session.request.environment), str(file)

    def _remote_shell(self, location: str) -> NodeShell:
        """Return a shell for a remote file. Raises ``RepairRefused`` outside the directories of nodes and resolvers."""
        host, path = split_location(location)
        file = PurePosixPath(posixpath.normpath(path))
        is_resolver_file = f"{host}{file.parent}" in self._access.resolvers
        for shell in self._access.remote.values():
            place = shell.place
            if place.host is None or place.host.url != host:
                continue
            if is_resolver_file or file.is_relative_to(place.directory):
                return shell
        raise RepairRefused(f"{location} is not in the directory of a node that was given")

    def _local_path(self, path: str) -> Path:
        """Return a path on this machine unchanged. Raises ``RepairRefused`` if it is outside the permitted folders."""
        real_file = Path(os.path.realpath(path))
        # a symbolic link in a node's directory counts as that node's file, even if it points outside
        real_parent = Path(os.path.realpath(Path(path).parent))
        for folder in self._permitted_folders:
            if real_parent.is_relative_to(folder) or real_file.is_relative_to(folder):
                return Path(path)
        raise RepairRefused(f"{path} is not in the directory of a node on this machine")

    def _require_begun(self) -> None:
        """Raise ``RepairRefused`` unless the action has called ``began``, which must precede every change."""
        if not self.has_begun:
            raise RepairRefused("the action did not write the change to the journal, which is a bug")
