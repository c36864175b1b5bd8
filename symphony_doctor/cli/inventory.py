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
from symphony_doctor.errors import InputError, UsageError
from symphony_doctor.formats.printable import printable
from symphony_doctor.model.client_path import Endpoint
from symphony_doctor.model.evidence import Missing
from symphony_doctor.model.finding import Severity
from symphony_doctor.model.judging import Judging, Mute, Threshold
from symphony_doctor.sources.collect import public_address, server_address, ui_address
from symphony_doctor.sources.files.reading import read_file, read_raw
from symphony_doctor.sources.inventory_file import find_inventory
from symphony_doctor.sources.logs.files import LogFile
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.sources.observation import Address
from symphony_doctor.sources.remote.host import SCHEME, SshHost, is_remote
from symphony_doctor.terminal.prose import print_notice

if TYPE_CHECKING:
    from symphony_doctor.formats.inventory import Choice, NodeTable, TomlPath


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
    said: Container[str],
    *,
    is_named: bool,
) -> Iterator[str]:
    """Yield a notice that lists the inventory's values in use. ``said`` has the login options that it supplied."""
    if loaded_inventory is None:
        return
    names = [each.name or each.place for each in nodes]
    judged = (
        (len(judging.thresholds), "threshold"),
        (len(judging.mutes), "mute"),
        (len(judging.extensions), "extension"),
    )
    parts = [] if is_named or not names else [f"nodes {', '.join(names)}"]
    at = [] if is_named else [each.text for each in servers]
    parts += [f"servers {', '.join(at)}"] if at else []
    who = [] if is_named else [name for name in ("creds", "nkey", "context") if name in said]
    parts += [f"credentials from {each}" for each in who]
    parts += [f"backups in {loaded_inventory.backups}"] if loaded_inventory.backups and not is_named else []
    parts += [f"{count} {word}{'' if count == 1 else 's'}" for count, word in judged if count]
    profile = f", profile {loaded_inventory.choice.profile}" if loaded_inventory.choice.profile is not None else ""
    without_values = "not used, because your options name the nodes" if is_named else "it names no nodes"
    yield printable(f"inventory {loaded_inventory.path}{profile}: {'; '.join(parts) or without_values}")


def print_notices(lines: Iterable[str]) -> None:
    """Print lines to standard error, so that they stay out of the report."""
    for line in lines:
        print_notice(line)


def login_options_from(loaded_inventory: LoadedInventory, given: LoginOptions) -> LoginOptions:
    """Return the login options, with missing servers, credentials and TLS files filled in from the inventory."""
    choice = loaded_inventory.choice
    found: dict[str, Any] = {}
    said: dict[str, str] = {}
    groups = (("servers",), ("creds", "nkey", "context"), ("tlsca",), ("tlscert", "tlskey"))
    for group in groups:
        if any(getattr(given, name) for name in group):
            continue
        for name in group:
            value = choice.value(name)
            if value:
                said[name] = loaded_inventory.said(choice.path(name))
                found[name] = _value(loaded_inventory, name, value)
    return replace(given, **found, said=said)


def _value(loaded_inventory: LoadedInventory, name: str, value: str | tuple[str, ...]) -> object:
    if name in {"servers", "context"}:
        return value
    if name == "creds":
        return tuple(loaded_inventory.path_of(each) for each, _ in each_of(value, ()))
    return loaded_inventory.path_of(str(value))


def each_of(value: str | tuple[str, ...] | None, path: TomlPath) -> Iterator[tuple[str, TomlPath]]:
    """Yield each string of a setting that is a string or a list, with its key path."""
    if isinstance(value, str):
        yield value, path
    else:
        yield from ((each, (*path, index)) for index, each in enumerate(value or ()))


class LoadedInventory(Struct, frozen=True):
    """The path of an inventory, and its content with the selected profile applied."""

    path: Path
    choice: Choice

    def said(self, path: TomlPath) -> str:
        """Return the file name and the key path for a message, safe to print on a terminal."""
        return printable(self.choice.file.said(path))

    def wrong(self, path: TomlPath, text: str) -> UsageError:
        """Return the error for an invalid value at a key path."""
        return UsageError(f"{self.said(path)}: {printable(text)}")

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
        return Judging(
            tuple(Threshold(code, name, value, self.said(path)) for code, name, value, path in self.choice.thresholds),
            tuple(
                Mute(
                    code=mute.code,
                    object=mute.object,
                    reason=mute.reason,
                    until=mute.until,
                    severity=Severity[mute.severity.upper()] if mute.severity else None,
                    account=mute.account,
                    where=self.said(path),
                )
                for mute, path in self.choice.mutes
            ),
            tuple(dict.fromkeys(self._extensions())),
        )

    def _extensions(self) -> Iterator[str]:
        for name, path in each_of(self.choice.value("extensions"), self.choice.path("extensions")):
            if not re.fullmatch(r"[A-Za-z0-9_-]{1,255}", name):
                raise self.wrong(path, "expected the name of a NATS service: letters, digits, - and _")
            yield name


def load_inventory(
    inventory: Path | None, profile: str | None, *, none: bool, is_quiet: bool = False
) -> LoadedInventory | None:
    """Read the inventory that is named or found; raises ``UsageError`` or ``InputError`` with the key path."""
    if none and (inventory is not None or profile is not None):
        raise UsageError("--no-inventory cannot be used with --inventory or --profile")
    path = inventory
    if path is None and not none:
        found = find_inventory(Path.cwd(), os.environ)
        if found is not None and not found.refused:
            path = found.path
        elif found is not None and not is_quiet:
            print_notice(f"inventory {found.path} is ignored: {found.refused}. To use it, pass --inventory")
    if path is None:
        if profile is not None:
            raise UsageError(f"--profile {profile}: no inventory found. Use --inventory FILE")
        return None
    from symphony_doctor.formats.inventory import InventoryError, choose, read_inventory
    from symphony_doctor.formats.position import FormatError

    raw = read_raw(path, "--inventory")
    try:
        return LoadedInventory(path, choose(read_inventory(raw, str(path)), profile))
    except (FormatError, InventoryError) as error:
        raise InputError(printable(str(error))) from None


class InventoryTargets(Struct, frozen=True):
    """Targets from an inventory: nodes, servers, UIs, public addresses, load balancers, logs and backups."""

    directories: tuple[NodeDirectory, ...] = ()
    servers: tuple[Address, ...] = ()
    uis: tuple[Address, ...] = ()
    load_balancers: tuple[Path, ...] = ()
    logs: tuple[LogFile, ...] = ()
    urls: tuple[Endpoint, ...] = ()
    backups: Path | None = None


def read_targets(loaded_inventory: LoadedInventory, *, sudo: bool, has_peers: bool = False) -> InventoryTargets:
    """Validate and return the targets of an inventory. Raises ``UsageError`` with the key path."""
    nodes = tuple(
        (name, node, (*loaded_inventory.choice.path("nodes"), name))
        for name, node in loaded_inventory.choice.value("nodes").items()
    )
    directories: list[NodeDirectory] = []
    servers = list[Address]()
    uis = list[Address]()
    logs = list[LogFile]()
    for name, node, path in nodes:
        found = _directory(loaded_inventory, name, node, path, sudo=sudo)
        place = found.place if found is not None else None
        if found is not None:
            twin = next((each for each in directories if each.identity == found.identity), None)
            if twin is not None:
                raise loaded_inventory.wrong((*path, "dir"), f"it is also the directory of {twin.name}")
            directories.append(found)
        server = server_address(node.nats, loaded_inventory.said((*path, "nats"))) if node.nats else None
        if server is not None:
            servers.append(replace(server, directory=place))
        if node.ui is not None:
            at = ui_address(node.ui, loaded_inventory.said((*path, "ui")))
            uis.append(replace(at, directory=place, client=server.text if server is not None else None))
        logs += [LogFile(_log_file(loaded_inventory, each, at), name) for each, at in each_of(node.log, (*path, "log"))]
        if found is None and server is None:
            raise loaded_inventory.wrong(path, "expected dir, nats or both")
    if sudo and not has_peers and not any(isinstance(each.host, SshHost | None) for each in directories):
        raise UsageError("--sudo is only for nodes on this machine and for ssh:// nodes. The inventory has none")
    balancers = each_of(loaded_inventory.choice.value("load_balancers"), loaded_inventory.choice.path("load_balancers"))
    urls = each_of(loaded_inventory.choice.value("url"), loaded_inventory.choice.path("url"))
    return InventoryTargets(
        directories=tuple(directories),
        servers=tuple(servers),
        uis=tuple(uis),
        load_balancers=tuple(
            balancer_file(loaded_inventory.path_of(each), loaded_inventory.said(at)) for each, at in balancers
        ),
        logs=tuple(logs),
        urls=tuple(public_address(each, loaded_inventory.said(at)) for each, at in urls),
        backups=loaded_inventory.backups,
    )


def named_node(loaded_inventory: LoadedInventory | None, name: str, *, sudo: bool) -> tuple[NodeDirectory, str | None]:
    """Return a node for `join`, and its service command. ``name`` is a node of the inventory, or ``[NAME=]DIR``."""
    node = loaded_inventory.choice.value("nodes").get(name) if loaded_inventory is not None else None
    if loaded_inventory is None or node is None or node.dir is None or Path(name).exists():
        return new_node(name, sudo=sudo), None
    written = node.dir
    is_elsewhere = node.ssh is not None or is_remote(node.dir)
    if node.ssh is not None:
        written = f"{SCHEME}{node.ssh}{written}"
    found = new_node(written if is_elsewhere else str(loaded_inventory.path_of(written)), sudo=sudo or bool(node.sudo))
    return replace(found, name=name), node.service


def _directory(
    loaded_inventory: LoadedInventory, name: str, node: NodeTable, path: TomlPath, *, sudo: bool
) -> NodeDirectory | None:
    if node.dir is None:
        for key, given in (("ssh", node.ssh), ("sudo", node.sudo)):
            if given is not None:
                raise loaded_inventory.wrong((*path, key), "this key needs `dir`, which is missing")
        return None
    written = node.dir
    if node.ssh is not None:
        if is_remote(written) or not written.startswith("/"):
            raise loaded_inventory.wrong((*path, "dir"), "expected an absolute path on the host in `ssh`")
        from urllib.parse import quote

        written = f"{SCHEME}{node.ssh}{quote(written)}"
    elif not is_remote(written):
        if node.sudo is not None:
            raise loaded_inventory.wrong((*path, "sudo"), "this key is only for nodes on other hosts")
        written = str(loaded_inventory.path_of(written))
    sudo = sudo or bool(node.sudo)
    found = node_at(
        name, written, sudo=sudo, option=loaded_inventory.said((*path, "ssh" if node.ssh is not None else "dir"))
    )
    return replace(found, service=node.service or found.service)


def _log_file(loaded_inventory: LoadedInventory, written: str, path: TomlPath) -> Path:
    at = loaded_inventory.path_of(written)
    found = read_file(at, 0)
    if isinstance(found, Missing) and not at.is_file():
        raise loaded_inventory.wrong(path, f"{found.why}: expected a log")
    return at
