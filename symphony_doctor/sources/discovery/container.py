"""A node's container as seen from its host: the locations of its directories and the addresses of its ports."""

from __future__ import annotations

import posixpath
from collections.abc import Iterable, Mapping
from pathlib import Path, PurePosixPath

from msgspec import Struct, field

from symphony_doctor.model.evidence import Missing, Reason
from symphony_doctor.model.listeners import LOOPBACK_HOSTS
from symphony_doctor.model.names import format_address
from symphony_doctor.sources.connecting import current_tunnels


class ContainerMount(Struct, frozen=True):
    """A mount: its ``target`` in the container, and its ``source`` on this machine or ``why`` it has none."""

    target: PurePosixPath
    source: Path | None
    why: str = ""


class Container(Struct, frozen=True):
    """The mounts, network and environment of a node's container.

    ``names`` are its host names for other containers. ``ports`` are (container port, host, published port).
    ``environment`` has the known variables. ``address`` reaches all its ports from here, published or not. ``project``
    and ``service`` come from Compose. ``labelled_in`` is the Compose file with Traefik labels for the nodes, if any.
    """

    names: frozenset[str] = frozenset()
    mounts: tuple[ContainerMount, ...] = ()
    ports: tuple[tuple[int, str, int], ...] = ()
    own_network: bool = True
    environment: Mapping[str, str] = field(default_factory=dict)
    address: str = ""
    project: str = ""
    service: str = ""
    labelled_in: Path | None = None
    output_of: str = ""
    """the container of a Compose service, whose output is the log"""
    working_directory: str = ""
    """as a path inside; empty if it is unknown"""
    is_unprivileged: bool = False
    """it is known to run as another user than root"""
    likely_user: int | None = None
    """the number of that user. A daemon in a virtual machine, or with a user namespace, can make it wrong here"""

    def outside(self, written: str, directory: Path) -> Path | Missing | None:
        """Translate the path ``written`` in the container to one on this machine, through the deepest mount above it.

        Return ``Missing`` if no readable mount contains it. A relative path starts at ``directory``, which is on this
        machine; the result is ``None`` if that directory is not mounted.
        """
        container_path = PurePosixPath(written)
        if not container_path.is_absolute():
            base = self.inside(directory)
            if base is None:
                return None
            container_path = base / written
        container_path = PurePosixPath(posixpath.normpath(container_path))
        containing_mounts = [mount for mount in self.mounts if container_path.is_relative_to(mount.target)]
        if not containing_mounts:
            return Missing.of(Reason.NOT_MOUNTED, str(container_path))
        deepest = max(containing_mounts, key=lambda mount: len(mount.target.parts))
        if deepest.source is None:
            return Missing.of(Reason.NOT_READ, str(container_path), f"cannot be read in the container: {deepest.why}")
        return deepest.source / container_path.relative_to(deepest.target)

    def inside(self, directory: Path) -> PurePosixPath | None:
        """Translate a directory on this machine to its path in the container; ``None`` if it is not mounted."""
        for mount in self.mounts:
            if mount.source is not None and directory.is_relative_to(mount.source):
                return mount.target / directory.relative_to(mount.source)
            if mount.source is not None and mount.source.parent == directory and mount.source.is_file():
                return mount.target.parent
        return None

    def published(self, port: int) -> tuple[str, int] | None:
        """Return the host and port at which a port of the container is reached from here."""
        for container_port, host, published_port in self.ports:
            if container_port == port:
                is_on_all_interfaces = host in {"", "0.0.0.0", "::"}  # noqa: S104 - as it is written
                return ("127.0.0.1" if is_on_all_interfaces else host), published_port
        return (self.address, port) if self.address else None


class AddressMap(Struct, frozen=True):
    """A translation of the nodes' configured addresses to addresses that this machine can reach.

    ``hosts`` are the addresses of the hosts behind SSH, by the place of the node.
    """

    containers: dict[str, Container] = field(default_factory=dict)
    hosts: Mapping[str, str] = field(default_factory=dict)

    def is_remote_loopback(self, directory: str | None, host: str | None) -> bool:
        """Tell whether ``host`` is the loopback of a node on another machine."""
        ssh_address = self.hosts.get(directory or "")
        return ssh_address is not None and ssh_address not in LOOPBACK_HOSTS and host in LOOPBACK_HOSTS

    def place(self, directory: str | None, host: str | None, port: int) -> tuple[str, int] | None:
        """Return the address that reaches a node's port from here; ``None`` if it is unknown or unreachable."""
        if self.is_remote_loopback(directory, host):
            tunnels = current_tunnels()
            is_forwarded = tunnels is not None and tunnels.reaches_loopback(directory or "", port)
            return (self.hosts[directory or ""], port) if is_forwarded else None
        container = self.containers.get(directory or "")
        if container is None or not container.own_network:
            return None if host is None else (host, port)
        return container.published(port)

    def route(self, host: str, port: int) -> tuple[str, int] | Missing:
        """Return where the address of a route is reached from here."""
        for container in self.containers.values():
            if container.own_network and host in container.names:
                published = container.published(port)
                if published is not None:
                    return published
                why = "is unreachable from here: the container does not publish its port"
                return Missing.of(Reason.NOT_READ, format_address(host, port), why)
        return host, port


def address_map_of(containers: Iterable[tuple[str, Container | None]], hosts: Mapping[str, str]) -> AddressMap:
    """Return how the nodes with these directories are reached; ``hosts`` as in ``AddressMap``."""
    return AddressMap({directory: container for directory, container in containers if container is not None}, hosts)
