"""The processes of a node's host: whether its server has ended, and why a started one has exited."""

from __future__ import annotations

import ipaddress
import os
import struct
from collections.abc import Iterable
from contextlib import suppress
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.changes.nodes.shell import NodeFailed, NodeShell
from symphony_doctor.model.configuration import NatsConfig
from symphony_doctor.remedies.scripts import script

_LAST_LINES: Final = 5
_LOG_SECONDS: Final = 10.0

_WRITERS: Final = r"""
real=$(readlink -f -- "$1") || exit 0; export real; folder=${real%/*}/
cd /proc && QUOTING_STYLE=literal ls -ln self/fd [0-9]*/fd 2>/dev/null | awk '
  /\/fd:$/ { pid = $0 + 0 }
  /^l.w/ && pid && index($0 "/", " -> " ENVIRON["real"] "/") && !seen[pid]++ { print pid }' |
while read -r pid; do [ ! "$pid/root$folder" -ef "$folder" ] || echo "$pid"; done
"""
"""Prints the processes that write to $1, or below it. A container can have other files under the same path."""

_LISTENERS: Final = "cat /proc/net/tcp /proc/net/tcp6 2>/dev/null | awk '$4 == \"0A\" { print $2 }'"

_OWN_FILE_SIZE: Final = (
    '[ -e "$1" ] || { echo 0; exit; }; if [ -O "$1" ] || [ "$(id -u)" = 0 ]; then stat -L -c %s -- "$1"; fi'
)
"""Prints nothing for another user's file, whose writers are hidden."""

_JOURNAL: Final = (
    'count=$1; show() { journalctl -q --no-pager -o cat -n "$count" "$@" 2>/dev/null | tail -n "$count" | grep .; }; '
    'show "$2" || show -u "$3" || :'
)
"""Prints the last lines that match $2, such as one run of a unit. Without any, they are those of the unit $3."""


class ServerResources(Struct, frozen=True):
    """The store, the ports and the log file that a node's server has while it runs. Unknown ones are empty."""

    store: str = ""
    """the directory jetstream/"""
    ports: frozenset[tuple[str, int]] = frozenset()
    """each with its host, which is empty for all interfaces"""
    log_file: str = ""
    outside_process: int | None = None
    """the PID of a server that was started by hand in place of its systemd unit"""
    dependent_units: tuple[str, ...] = ()
    """the active units that systemd stops with that of the server"""

    @classmethod
    def of(cls, shell: NodeShell, config: NatsConfig | None, store: str) -> ServerResources:
        """Return the resources of the server that has this nats.config and this store. ``config`` can be unknown."""
        if config is None:
            return cls(store)
        listens = (config.client, config.cluster.listen if config.cluster else None)
        ports = frozenset((listen.host or "", listen.port) for listen in listens if listen is not None)
        return cls(store, ports, shell.data_path(config.log_file.value) if config.log_file else "")

    def without(self, neighbours: Iterable[ServerResources]) -> ServerResources:
        """Omit the store and the ports that other nodes of the same host are configured with too."""
        exclusive = self
        for neighbour in neighbours:
            store = "" if exclusive.store == neighbour.store else exclusive.store
            exclusive = replace(exclusive, store=store, ports=exclusive.ports - neighbour.ports)
        return exclusive


def is_container(shell: NodeShell) -> bool:
    """Tell whether a node runs in a container, whose runtime ends all its processes at a stop."""
    return shell.place.container is not None or shell.manager is not shell


async def sign_of_life(shell: NodeShell, resources: ServerResources) -> str:
    """Look for a process that writes to a server's store or listens on its ports, which shows that the server runs.

    Return a clause that describes it; empty if there is none. A container is not examined, because its runtime ends all
    its processes at a stop. Raises ``NodeFailed``.
    """
    if is_container(shell):
        return ""
    if resources.store:
        writer_pids = await _writers(shell, resources.store)
        if writer_pids:
            return f"process {writer_pids[0]} still has its store open"
    if not resources.ports:
        return ""
    port = await _port_in_use(shell, resources)
    return "" if port is None else f"a process still listens on its port {port}"


async def _port_in_use(shell: NodeShell, resources: ServerResources) -> int | None:
    """Return one of a server's ports on which a process listens; ``None`` if all of them are free.

    The kernel lists each listening socket as ADDRESS:PORT, both in hexadecimal.
    """
    listeners = await shell.run(_LISTENERS, what="list its ports")
    for listener in listeners.decode().split():
        hex_address, _, hex_port = listener.partition(":")
        for host, port in resources.ports:
            if port == int(hex_port, 16) and _is_address_of(host, hex_address):
                return port
    return None


async def _writers(shell: NodeShell, path: str) -> list[str]:
    """Return the PIDs of the processes that have a path, or a file below it, open for writing."""
    output = await shell.run(_WRITERS, path, what="list its processes")
    return output.decode().split()


def _is_address_of(host: str, hex_address: str) -> bool:
    """Tell whether an address of /proc/net/tcp is the configured ``host``. A proxy can have the port on another one."""
    # the kernel prints an address as 32-bit words in the byte order of the host
    words = [int(hex_address[start : start + 8], 16) for start in range(0, len(hex_address), 8)]
    address = ipaddress.ip_address(struct.pack(f"={len(words)}I", *words))
    try:
        configured = ipaddress.ip_address(host.strip("[]") or "::")
    except ValueError:
        return True  # a name can stand for any address
    return address.is_unspecified if configured.is_unspecified else address == configured


async def unit_state(shell: NodeShell) -> dict[str, str]:
    """Return some properties of a node's systemd unit; none if it has another manager, or systemd does not respond."""
    if shell.service_program != "systemctl":
        return {}
    command = shell.service_command("show --property=Id,ActiveState,SubState,InvocationID,UnitFileState")
    try:
        output = await shell.manager.run(command, what="read the state of its unit")
    except NodeFailed:
        return {}
    parts = (line.partition("=") for line in os.fsdecode(output).splitlines())
    return {name: value for name, _, value in parts}


def has_no_process(unit: dict[str, str]) -> bool:
    """Tell whether a ``unit_state`` shows that the unit's process has ended, or was never started."""
    return unit.get("ActiveState") in {"inactive", "failed"} or unit.get("SubState") == "auto-restart"


class Launch(Struct, frozen=True):
    """A start of a node. ``log_size`` is the size of its log file before that; ``None`` if unknown."""

    shell: NodeShell
    log_file: str
    log_size: int | None
    former_invocation: str = ""
    """systemd's id of the unit's run before this start"""

    @classmethod
    async def before_start(cls, shell: NodeShell, resources: ServerResources) -> Launch:
        """Note where the lines of the next process will begin."""
        log_file = "" if is_container(shell) else resources.log_file
        unit = await unit_state(shell)
        return cls(shell, log_file, await _own_file_size(shell, log_file), unit.get("InvocationID", ""))

    async def has_exited(self) -> bool:
        """Tell whether the process is known to have ended: by systemd, or because it wrote and closed its log file."""
        if unit := await unit_state(self.shell):
            return has_no_process(unit)
        size = await _own_file_size(self.shell, self.log_file)
        has_written_log = size is not None and self.log_size is not None and size > self.log_size
        if not has_written_log:
            return False
        with suppress(NodeFailed):
            return not await _writers(self.shell, self.log_file)
        return False

    async def last_lines(self) -> str:
        """Return the last lines of the process in its log file and in journald. They can contain secrets."""
        output = b""
        with suppress(NodeFailed):
            if self.log_size is not None:
                tail = ("sh", "-c", f'tail -c +{self.log_size + 1} "$0" 2>/dev/null | tail -n {_LAST_LINES}')
                with suppress(NodeFailed):  # the journal can still tell why the log is missing
                    output += await self.shell.run(
                        script("read_file"), self.log_file, *tail, what="read its log", seconds=_LOG_SECONDS
                    )
            if unit := await unit_state(self.shell):
                invocation = unit.get("InvocationID", "")
                name = unit.get("Id", "")
                # if systemd has refused the start, only its own lines are new
                is_refused = bool(invocation) and invocation == self.former_invocation
                match = f"UNIT={name}" if is_refused else f"_SYSTEMD_INVOCATION_ID={invocation}"
                arguments = (str(_LAST_LINES), match, name)
                output += await self.shell.run(_JOURNAL, *arguments, what="read its journal", seconds=_LOG_SECONDS)
        return output.decode("utf-8", "replace")


async def _own_file_size(shell: NodeShell, path: str) -> int | None:
    """Return the size of a file, or 0 if it is absent. Return ``None`` after an error, or if another user owns it."""
    if not path:
        return None
    try:
        return int(await shell.run(_OWN_FILE_SIZE, path, what=f"measure {path}"))
    except (NodeFailed, ValueError):
        return None
