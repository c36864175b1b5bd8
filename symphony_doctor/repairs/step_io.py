"""The implementation of ``ActionIO``: the requests, files and services that an action can use.

Each step gets its own instance, with one login and the directories of the nodes.
"""

from __future__ import annotations

import os
import posixpath
import time
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from pathlib import Path, PurePosixPath

from msgspec.structs import asdict

from symphony_doctor import atomic_files as files
from symphony_doctor import polling
from symphony_doctor.changes.access import RepairAccess
from symphony_doctor.changes.journal import StepRecord
from symphony_doctor.changes.node_shell import NodeFailed, NodeShell
from symphony_doctor.changes.session import Change
from symphony_doctor.jetstream.client import JetStream
from symphony_doctor.model import timing
from symphony_doctor.model.action import RepairFailed, RepairRefused, RepairUncertain
from symphony_doctor.model.report import Report
from symphony_doctor.repairs.action_requests import ActionRequests
from symphony_doctor.safety.gate import Gate
from symphony_doctor.sources.remote.host import SshHost, split_location

Compose = Callable[[Sequence[NodeShell], int], Awaitable[Sequence[Mapping[str, bytes]]]]
"""A function that returns each node's changed files by path. The first so many nodes keep their identity."""


Join = Callable[[Change, Sequence[NodeShell]], Awaitable[str]]
"""A function that makes a cluster of nodes, and returns the result."""


class _Node(NodeShell, frozen=True, kw_only=True):
    """A node as an action sees it (see ``model.action.NodeControl``)."""

    controller: Callable[[str, str], Awaitable[None]]

    async def control(self, action: str) -> None:
        await self.controller(self.name, action)


class StepIO(ActionRequests):
    """The input and output of one step (see ``model.action.ActionIO``).

    It changes only the files and stops only the nodes of ``access``. ``together`` are the nodes that an undo stops.
    """

    def __init__(
        self,
        client: JetStream | None,
        change: Change,
        access: RepairAccess,
        record: StepRecord,
        *,
        together: Sequence[str] = (),
        stops_are_gated: bool = False,
        join: Join | None = None,
        compose: Compose | None = None,
    ) -> None:
        super().__init__(client, change.session.request.seconds, self._must_have_begun)
        self.has_begun = False
        self._change = change
        self._access = access
        self._record = record
        self._join = join
        self._compose = compose
        own = (Path(each) for each in access.resolvers if not split_location(each)[0])
        folders = (*access.directories.values(), record.journal.directory, *own)
        self._folders = tuple(Path(os.path.realpath(folder)) for folder in folders)
        self._planned = Gate(change.session.cluster, is_preview=True)
        self._together = together
        self._stops_are_gated = stops_are_gated
        self._stopped = set[str]()

    @property
    def now(self) -> float:
        """Return the time in Unix seconds."""
        return time.time()

    @property
    def mark(self) -> str:
        """Return the id of the step."""
        return self._record.template.step

    def node(self, name: str) -> _Node:
        """Return the files and the service of a node."""
        if name not in self._access.shells:
            raise RepairRefused(f"{name} cannot be restarted from here. Use --node for its directory, and --restart")
        return _Node(**asdict(self._access.shells[name]), controller=self._control)

    async def _control(self, name: str, action: str) -> None:
        if action not in {"start", "stop", "restart"}:
            raise RepairRefused(f"a step can start, stop or restart {name}, but not {action} it")
        if action != "start" and name not in self._stopped:
            names = self._together if name in self._together else [name]
            is_gated = self._stops_are_gated and not self._together
            consent = self._planned.consent_to_step(sorted({*self._stopped, *names}), is_gated=is_gated)
            await self._change.stop([self.node(each) for each in names], consent)
            self._stopped.update(names)
        if action != "stop":
            self._stopped.discard(name)
            await self._change.start(self.node(name))

    async def send(self, node: str, arguments: Sequence[str], other: str, reading: Sequence[str]) -> None:
        """Run ``arguments`` on ``node``, and pipe the output to the command ``reading`` on ``other``."""
        await self.node(node).send(arguments, self.node(other), reading)

    async def configuration(self, node: str, source: str, replaced: Collection[str]) -> Mapping[str, bytes]:
        """Return the configuration files, by path, that give ``node`` the identity of ``source``."""
        members = [source, *(name for name in self._access.shells if name != source and name not in replaced)]
        names = [*members, *sorted(replaced)]
        if self._compose is None:
            raise RepairRefused("the configuration of a node cannot be composed here")
        return (await self._compose([self.node(name) for name in names], len(members)))[names.index(node)]

    async def join(self, nodes: Sequence[str]) -> str:
        """Make a cluster of nodes that keeps the data of the first one."""
        if self._join is None:
            raise RepairRefused("nodes cannot be joined here")
        return await self._join(self._change, [self.node(name) for name in nodes])

    async def until_healthy(self, codes: Sequence[str], seconds: float, node: str = "") -> None:
        """Wait until the checks with these codes find nothing, or nothing on one ``node``."""
        session = self._change.session
        start = polling.now()

        def problem(report: Report) -> str:
            # some checks are skipped during an election
            is_electing = report.is_unproven and polling.now() < start + timing.ELECTION
            relevant = (found for found in report.findings if not node or node in found.finding.nodes)
            titles = (f"{found.code} {found.finding.title}" for found in relevant if found.code in codes)
            return next(titles, "some checks were skipped" if is_electing else "")

        if not await session.wait_for(lambda report: not problem(report), seconds):
            raise RepairFailed(f"the cluster is not healthy after {seconds:g} s: {problem(session.report)}")

    async def read(self, path: str) -> bytes | None:
        """Read a file of a node, on this machine or another host."""
        host, there = split_location(path)
        return await self._there(path).read(there) if host else files.read(self._own(path))

    def keep(self, content: bytes) -> str:
        """Keep a copy beside the journal."""
        return str(self._record.journal.keep(content))

    def began(self, before: Mapping[str, object]) -> None:
        """Write the state that the step will replace to the journal."""
        # record how the hosts were reached, because an undo may have only the journal
        hosts = [shell.place.host for shell in self._access.remote.values() if shell.place.host is not None]
        by_sudo = sorted({host.url for host in hosts if host.sudo})
        jumps = {host.url: host.jump for host in hosts if isinstance(host, SshHost) and host.jump}
        access = {key: value for key, value in (("sudo", by_sudo), ("jump", jumps)) if value}
        self._record.began({**before, **access})
        self.has_begun = True

    async def replace(self, path: str, expected: bytes | None, content: bytes | None, *, keep: bool = True) -> None:
        """Replace a file; with ``keep`` the old one stays beside it."""
        self._must_have_begun()
        host, there = split_location(path)
        if not host:
            files.replace(self._own(path), expected, content, Path(self.kept_name(path)) if keep else None)
            return
        shell = self._there(path)
        if await shell.read(there) != expected:
            raise RepairRefused(f"{path} changed since it was read")
        try:
            if content is None:
                await shell.remove(there)
            else:
                await shell.write(there, content, split_location(self.kept_name(path))[1] if keep else "")
        except NodeFailed as error:
            raise RepairUncertain(str(error)) from None

    def kept_name(self, path: str) -> str:
        """Return the path of a replaced file's backup."""
        return f"{path if split_location(path)[0] else os.path.realpath(path)}.before-{self.mark}"

    async def discard(self, path: str, kept: str, expected: str) -> bool:
        """Remove the backup of ``path`` and the temporary file of an interrupted write. Return true if any existed."""
        host, there = split_location(kept)
        if not host:
            return files.discard(self._own(path), self._own(kept), expected)
        shell = self._there(kept)
        left = [each for each in (shell.unfinished(split_location(path)[1]), there) if await shell.exists(each)]
        if there in left and files.digest(await shell.read(there)) != expected:
            left.remove(there)
        for each in left:
            await shell.remove(each)
        return bool(left)

    def _there(self, location: str) -> NodeShell:
        """Return the shell of the remote node whose directory contains a file. Raises ``RepairRefused``."""
        host, path = split_location(location)
        inside = PurePosixPath(posixpath.normpath(path))
        for shell in self._access.remote.values():
            place = shell.place
            is_own = inside.is_relative_to(place.directory) or f"{host}{inside.parent}" in self._access.resolvers
            if place.host is not None and place.host.url == host and is_own:
                return shell
        raise RepairRefused(f"{location} is not in the directory of a node that was given")

    def _own(self, path: str) -> Path:
        real = Path(os.path.realpath(path))
        # a symbolic link in a node's directory counts as that node's file, even if it points outside
        given = Path(os.path.realpath(Path(path).parent))
        if not any(given.is_relative_to(folder) or real.is_relative_to(folder) for folder in self._folders):
            raise RepairRefused(f"{path} is not in the directory of a node on this machine")
        return Path(path)

    def _must_have_begun(self) -> None:
        if not self.has_begun:
            raise RepairRefused("the action did not write the change to the journal, which is a bug")
