"""Options ``--inventory`` and ``--profile``: the file that describes a cluster and its thresholds."""

from __future__ import annotations

import os
import re
from collections.abc import Container, Iterable, Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.cli.login import LoginOptions
from symphony_doctor.cli.paths import balancer_file, new_node, node_at
from symphony_doctor.common.errors import InputError, UsageError
from symphony_doctor.formats.printable import printable
from symphony_doctor.model.client_path import ClientEndpoint
from symphony_doctor.model.evidence import Missing
from symphony_doctor.model.finding import Severity
from symphony_doctor.model.judging import Judging, Mute, Threshold
from symphony_doctor.output.terminal.prose import print_notice
from symphony_doctor.sources.collect import public_address, server_address, ui_address
from symphony_doctor.sources.files.reading import read_file, read_raw
from symphony_doctor.sources.inventory_file import find_inventory
from symphony_doctor.sources.logs.files import LogFile
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.sources.observation import Address
from symphony_doctor.sources.remote.host import SCHEME, SshHost, is_remote

if TYPE_CHECKING:
    from symphony_doctor.formats.inventory import NodeTable, SelectedProfile, TomlPath


def no_cluster_error(loaded_inventory: LoadedInventory | None) -> str:
    """Return the error message for a command that has neither nodes nor servers."""
    text = (
        "No cluster specified and no node found here. Use --node DIR for the Symphony directory of each node, "
        "--node ssh://HOST for a cluster on other machines, or --server URL for live NATS"
    )
    if loaded_inventory is None:
        return text
    profiles = ", ".join(map(printable, loaded_inventory.choice.file.inventory.profiles))
    which = f"; its profiles are {profiles}" if profiles and loaded_inventory.choice.profile is None else ""
    return f"{text}. {printable(str(loaded_inventory.path))} contains no nodes and no servers{which}"


def inventory_lines(
    loaded_inventory: LoadedInventory | None,
    judging: Judging,
    nodes: Iterable[NodeDirectory],
    servers: Iterable[Address],
    supplied_login_options: Container[str],
    *,
    is_named: bool,
) -> Iterator[str]:
    """Yield a notice that lists which values of the inventory are in use; nothing without an inventory.

    ``is_named`` means that the command line selects the cluster. Then the inventory supplies only the settings of the
    checks.
    """
    if loaded_inventory is None:
        return
    parts = [] if is_named else list(_cluster_parts(loaded_inventory, nodes, servers, supplied_login_options))
    parts += _check_setting_parts(judging)
    profile = f", profile {loaded_inventory.choice.profile}" if loaded_inventory.choice.profile is not None else ""
    why_unused = "not used, because your options name the nodes" if is_named else "it names no nodes"
    summary = "; ".join(parts) or why_unused
    yield printable(f"inventory {loaded_inventory.path}{profile}: {summary}")


def _check_setting_parts(judging: Judging) -> Iterator[str]:
    """Yield the parts of the inventory's notice that count its settings for checks, such as ``2 mutes``."""
    counts = {"threshold": len(judging.thresholds), "mute": len(judging.mutes), "extension": len(judging.extensions)}
    for noun, count in counts.items():
        if count:
            yield f"{count} {noun}" if count == 1 else f"{count} {noun}s"


def _cluster_parts(
    loaded_inventory: LoadedInventory,
    nodes: Iterable[NodeDirectory],
    servers: Iterable[Address],
    supplied_login_options: Container[str],
) -> Iterator[str]:
    """Yield the parts of the inventory's notice that name its nodes, servers, credentials and backups."""
    if names := [node.name or node.place for node in nodes]:
        yield f"nodes {', '.join(names)}"
    if addresses := [server.text for server in servers]:
        yield f"servers {', '.join(addresses)}"
    for option in ("creds", "nkey", "context"):
        if option in supplied_login_options:
            yield f"credentials from {option}"
    if loaded_inventory.backups:
        yield f"backups in {loaded_inventory.backups}"


def print_notices(lines: Iterable[str]) -> None:
    """Print lines to standard error, so that they stay out of the report."""
    for line in lines:
        print_notice(line)


def login_options_from(loaded_inventory: LoadedInventory, given: LoginOptions) -> LoginOptions:
    """Return the login options, with missing servers, credentials and TLS files filled in from the inventory."""
    choice = loaded_inventory.choice
    values: dict[str, Any] = {}
    origins: dict[str, str] = {}
    groups = (("servers",), ("creds", "nkey", "context"), ("tlsca",), ("tlscert", "tlskey"))
    for group in groups:
        if any(getattr(given, name) for name in group):
            continue  # one option on the command line replaces its whole group in the inventory
        for name in group:
            value = choice.value(name)
            if value:
                origins[name] = loaded_inventory.place_of(choice.path(name))
                values[name] = _login_value(loaded_inventory, name, value)
    return replace(given, **values, origins=origins)


def _login_value(loaded_inventory: LoadedInventory, name: str, value: str | tuple[str, ...]) -> object:
    """Convert a value of the inventory to the field of ``LoginOptions`` with the same name. Most are paths."""
    if name in {"servers", "context"}:
        return value
    if name == "creds":
        return tuple(loaded_inventory.path_of(file) for file, _ in each_of(value, ()))
    return loaded_inventory.path_of(str(value))


def each_of(value: str | tuple[str, ...] | None, path: TomlPath) -> Iterator[tuple[str, TomlPath]]:
    """Yield each string of a setting that is a string or a list, with its key path."""
    if isinstance(value, str):
        yield value, path
    else:
        yield from ((item, (*path, index)) for index, item in enumerate(value or ()))


class LoadedInventory(Struct, frozen=True):
    """The path of an inventory, and its content with the selected profile applied."""

    path: Path
    choice: SelectedProfile

    def place_of(self, path: TomlPath) -> str:
        """Return the file name and the key path for a message, safe to print on a terminal."""
        return printable(self.choice.file.said(path))

    def error_at(self, path: TomlPath, text: str) -> UsageError:
        """Return the error for an invalid value at a key path."""
        return UsageError(f"{self.place_of(path)}: {printable(text)}")

    def path_of(self, written: str) -> Path:
        """Return a local path with ``~`` expanded. A relative path starts at the inventory's directory."""
        return self.path.parent / Path(written).expanduser()

    @property
    def backups(self) -> Path | None:
        """Return the full path of the backup directory, which need not exist."""
        written = self.choice.value("backups")
        return None if written is None else self.path_of(written).absolute()

    @property
    def judging(self) -> Judging:
        """Return the inventory's thresholds, mutes and required extensions."""
        thresholds = tuple(
            Threshold(code, name, value, self.place_of(path)) for code, name, value, path in self.choice.thresholds
        )
        mutes = tuple(
            Mute(
                code=mute.code,
                object=mute.object,
                reason=mute.reason,
                until=mute.until,
                severity=Severity[mute.severity.upper()] if mute.severity else None,
                account=mute.account,
                where=self.place_of(path),
            )
            for mute, path in self.choice.mutes
        )
        extensions = tuple(dict.fromkeys(self._extensions()))
        return Judging(thresholds, mutes, extensions)

    def strings_of(self, field: str) -> Iterator[tuple[str, TomlPath]]:
        """Yield each string of a field that is a string or a list, with its key path."""
        return each_of(self.choice.value(field), self.choice.path(field))

    def _extensions(self) -> Iterator[str]:
        for name, path in self.strings_of("extensions"):
            if not re.fullmatch(r"[A-Za-z0-9_-]{1,255}", name):
                raise self.error_at(path, "expected the name of a NATS service: letters, digits, - and _")
            yield name


def load_inventory(
    inventory: Path | None, profile: str | None, *, none: bool, is_quiet: bool = False
) -> LoadedInventory | None:
    """Read the inventory that ``--inventory`` names, or else the default one, and select the profile.

    Return ``None`` if there is no inventory, or with ``none``, which is ``--no-inventory``. Raises ``UsageError`` or
    ``InputError``, whose message has the key path.
    """
    if none:
        if inventory is not None or profile is not None:
            raise UsageError("--no-inventory cannot be used with --inventory or --profile")
        return None
    path = inventory or _default_inventory(is_quiet=is_quiet)
    if path is None:
        if profile is not None:
            raise UsageError(f"--profile {profile}: no inventory found. Use --inventory FILE")
        return None
    from symphony_doctor.formats.inventory import InventoryError, choose, read_inventory
    from symphony_doctor.formats.position import FormatError

    raw = read_raw(path, "--inventory")
    try:
        file = read_inventory(raw, str(path))
        return LoadedInventory(path, choose(file, profile))
    except (FormatError, InventoryError) as error:
        raise InputError(printable(str(error))) from None


def _default_inventory(*, is_quiet: bool) -> Path | None:
    """Return the inventory in one of the default places; ``None`` if there is none, or it is refused, with a notice."""
    candidate = find_inventory(Path.cwd(), os.environ)
    if candidate is None:
        return None
    if not candidate.refused:
        return candidate.path
    if not is_quiet:
        print_notice(f"inventory {candidate.path} is ignored: {candidate.refused}. To use it, pass --inventory")
    return None


class InventoryTargets(Struct, frozen=True):
    """Targets from an inventory: nodes, servers, UIs, public addresses, load balancers, logs and backups."""

    directories: tuple[NodeDirectory, ...] = ()
    servers: tuple[Address, ...] = ()
    uis: tuple[Address, ...] = ()
    load_balancers: tuple[Path, ...] = ()
    logs: tuple[LogFile, ...] = ()
    urls: tuple[ClientEndpoint, ...] = ()
    backups: Path | None = None


def read_targets(loaded_inventory: LoadedInventory, *, sudo: bool, has_peers: bool = False) -> InventoryTargets:
    """Validate and return the nodes, load balancers, public URLs and backups that an inventory lists.

    Raises ``UsageError`` with the key path of a wrong value. It also refuses ``--sudo`` if no node is local or
    reached through SSH. ``has_peers`` allows it anyway: it is true with ``--ssh``, which reads further nodes.
    """
    node_targets = _read_nodes(loaded_inventory, sudo=sudo)
    # a node without a host is on this machine
    can_use_sudo = has_peers or any(isinstance(node.host, SshHost | None) for node in node_targets.directories)
    if sudo and not can_use_sudo:
        raise UsageError("--sudo is only for nodes on this machine and for ssh:// nodes. The inventory has none")
    load_balancers = tuple(
        balancer_file(loaded_inventory.path_of(file), loaded_inventory.place_of(path))
        for file, path in loaded_inventory.strings_of("load_balancers")
    )
    urls = tuple(
        public_address(url, loaded_inventory.place_of(path)) for url, path in loaded_inventory.strings_of("url")
    )
    return replace(node_targets, load_balancers=load_balancers, urls=urls, backups=loaded_inventory.backups)


def _read_nodes(loaded_inventory: LoadedInventory, *, sudo: bool) -> InventoryTargets:
    """Return the directories, servers, UIs and logs of an inventory's nodes. Raises ``UsageError``.

    Each address remembers the directory of its node, and a UI also its server, so that all are known as one node.
    """
    directories: list[NodeDirectory] = []
    servers: list[Address] = []
    uis: list[Address] = []
    logs: list[LogFile] = []
    for name, node in loaded_inventory.choice.value("nodes").items():
        path = (*loaded_inventory.choice.path("nodes"), name)
        directory = _node_directory(loaded_inventory, name, node, path, sudo=sudo)
        directory_place = None
        if directory is not None:
            _refuse_duplicate_directory(loaded_inventory, path, directory, directories)
            directories.append(directory)
            directory_place = directory.place
        server_text = None
        if node.nats:
            server = server_address(node.nats, loaded_inventory.place_of((*path, "nats")))
            servers.append(replace(server, directory=directory_place))
            server_text = server.text
        if node.ui is not None:
            ui = ui_address(node.ui, loaded_inventory.place_of((*path, "ui")))
            uis.append(replace(ui, directory=directory_place, client=server_text))
        for file, key_path in each_of(node.log, (*path, "log")):
            logs.append(LogFile(_log_file(loaded_inventory, file, key_path), name))
        if directory is None and not node.nats:
            raise loaded_inventory.error_at(path, "expected dir, nats or both")
    return InventoryTargets(tuple(directories), tuple(servers), tuple(uis), logs=tuple(logs))


def _refuse_duplicate_directory(
    loaded_inventory: LoadedInventory, path: TomlPath, directory: NodeDirectory, earlier: Iterable[NodeDirectory]
) -> None:
    """Raise ``UsageError`` if the node at the key ``path`` has the same directory as an ``earlier`` node."""
    for other in earlier:
        if other.identity == directory.identity:
            raise loaded_inventory.error_at((*path, "dir"), f"it is also the directory of {other.name}")


def named_node(loaded_inventory: LoadedInventory | None, name: str, *, sudo: bool) -> tuple[NodeDirectory, str | None]:
    """Return a node for `join`, and its service command. ``name`` is a node of the inventory, or ``[NAME=]DIR``."""
    node = loaded_inventory.choice.value("nodes").get(name) if loaded_inventory is not None else None
    if loaded_inventory is None or node is None or node.dir is None or Path(name).exists():
        return new_node(name, sudo=sudo), None
    path = (*loaded_inventory.choice.path("nodes"), name)
    location = _location_of(loaded_inventory, node, node.dir, path)
    directory = new_node(location, sudo=sudo or bool(node.sudo))
    return replace(directory, name=name), node.service


def _node_directory(
    loaded_inventory: LoadedInventory, name: str, node: NodeTable, path: TomlPath, *, sudo: bool
) -> NodeDirectory | None:
    """Return the directory of an inventory's node, from its keys ``dir``, ``ssh``, ``sudo`` and ``service``.

    Return ``None`` if it has no ``dir``. ``path`` is the key path of the node, for the ``UsageError`` that is raised if
    the keys do not fit together.
    """
    if node.dir is None:
        for key, value in (("ssh", node.ssh), ("sudo", node.sudo)):
            if value is not None:
                raise loaded_inventory.error_at((*path, key), "this key needs `dir`, which is missing")
        return None
    location = _location_of(loaded_inventory, node, node.dir, path)
    key_for_errors = "ssh" if node.ssh is not None else "dir"
    place_for_errors = loaded_inventory.place_of((*path, key_for_errors))
    directory = node_at(name, location, sudo=sudo or bool(node.sudo), option=place_for_errors)
    return replace(directory, service=node.service or directory.service)


def _location_of(loaded_inventory: LoadedInventory, node: NodeTable, directory: str, path: TomlPath) -> str:
    """Return a node's ``directory`` as ``--node`` would name it: as a URL for another host, or as a local path.

    Raise ``UsageError`` at the node's key ``path`` if its keys ``ssh`` or ``sudo`` do not fit the directory.
    """
    if node.ssh is not None:
        if is_remote(directory) or not directory.startswith("/"):
            raise loaded_inventory.error_at((*path, "dir"), "expected an absolute path on the host in `ssh`")
        from urllib.parse import quote

        return f"{SCHEME}{node.ssh}{quote(directory)}"
    if is_remote(directory):
        return directory
    if node.sudo is not None:
        raise loaded_inventory.error_at((*path, "sudo"), "this key is only for nodes on other hosts")
    return str(loaded_inventory.path_of(directory))


def _log_file(loaded_inventory: LoadedInventory, written: str, path: TomlPath) -> Path:
    """Return the path of a node's log. Raises ``UsageError`` if it is not a file; an unreadable file is accepted."""
    file = loaded_inventory.path_of(written)
    content = read_file(file, 0)
    if isinstance(content, Missing) and not file.is_file():
        raise loaded_inventory.error_at(path, f"{content.why}: expected a log")
    return file
