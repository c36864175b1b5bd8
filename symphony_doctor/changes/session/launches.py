"""The processes that a command has started, and their last lines if they exit."""

from __future__ import annotations

from typing import Final, NamedTuple

from symphony_doctor.changes.nodes.processes import Launch
from symphony_doctor.changes.nodes.shell import NodeFailed, NodeShell
from symphony_doctor.formats.printable import printable
from symphony_doctor.formats.secrets.redaction import Secrets
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.safety.gate import AcceptedRisks

_MAX_LINE_CHARACTERS: Final = 300


class StoppedNode(NamedTuple):
    """A node that ran until a command stopped or restarted it.

    ``accepted_risks`` has the risks that the user accepted.
    """

    shell: NodeShell
    accepted_risks: AcceptedRisks


class Launches:
    """The starts and stops of one command. Nodes are identified by their directories."""

    def __init__(self, secrets: Secrets) -> None:
        self._secrets = secrets
        self.starting: dict[str | None, Launch] = {}
        """the nodes that were started, and not seen up since"""
        self.unstopped: set[str] = set()
        """the nodes whose server has outlived a stop"""
        self.stopped: dict[str, StoppedNode] = {}
        """the nodes that were up when the command stopped them"""
        self.stopped_units: dict[str, tuple[str, ...]] = {}
        """the other units that systemd has stopped together with a node"""
        self.failed: set[str | None] = set()
        """the nodes whose last start has failed before they were up"""

    def note(self, cluster: Cluster) -> None:
        """Forget the pending and the failed starts of the nodes that are up in a new snapshot."""
        for node in cluster.nodes:
            if node.is_up:
                self.starting.pop(node.directory, None)
                self.failed.discard(node.directory)

    async def running(self) -> set[str | None]:
        """Return the directories of the started nodes that are not up yet, except those whose process has exited."""
        return {place for place, launch in self.starting.items() if not await launch.has_exited()}

    async def require_running(self) -> None:
        """Raise ``NodeFailed`` with the last lines of a started process that has exited. Each is reported once."""
        for place, launch in tuple(self.starting.items()):
            if await launch.has_exited():
                del self.starting[place]
                self.failed.add(place)
                raise NodeFailed(f"{launch.shell.name} did not return: its process exited{await self.quote(launch)}")

    async def has_any_exited(self) -> bool:
        """Tell whether a started process has exited. ``require_running`` still reports it."""
        return any([await launch.has_exited() for launch in tuple(self.starting.values())])

    async def quote(self, launch: Launch) -> str:
        """Return the masked last lines of a process as the end of a message; empty if there are none."""
        # a secret is masked before a line is cut
        lines = self._secrets.redact(await launch.last_lines()).splitlines()
        quoted = "".join(f"\n    {line[:_MAX_LINE_CHARACTERS]}" for line in lines if line.strip())
        return printable(f". Its last lines:{quoted}") if quoted else ""
