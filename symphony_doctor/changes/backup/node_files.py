"""The configuration files of the nodes: the originals for the identity, and their settings without secrets."""

from __future__ import annotations

import posixpath
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final, Literal, NamedTuple

from msgspec import Struct

from symphony_doctor.changes.backup.stream_copy import write_file
from symphony_doctor.changes.nodes.shell import NodeFailed, NodeShell
from symphony_doctor.formats.backup_manifest import JETSTREAM_LIMITS, NodeFile, SavedNode, safe_name
from symphony_doctor.formats.nats.config import Map, Scalar, parse
from symphony_doctor.formats.nats.config.option_kinds import duration
from symphony_doctor.formats.position import FormatError
from symphony_doctor.model.cluster import Node
from symphony_doctor.model.evidence import Seen

Role = Literal["nats.config", "symphony.config", "include", "tls"]

_TLS_FILE_KEYS: Final = frozenset({"cert_file", "key_file", "ca_file"})
_STORE_KEYS: Final = ("key", "ek", "encryption_key", "prev_key", "prev_ek", "prev_encryption_key")


class ConfigFile(NamedTuple):
    """A file that was read from a node. Its content can have secrets."""

    role: Role
    content: bytes


class NodeConfigFiles(Struct, frozen=True):
    """Role and content of a node's files by their paths, and the paths that could not be read."""

    node: Node
    directory: str = ""
    resolver: str = ""
    by_path: dict[str, ConfigFile] = {}
    unread: tuple[str, ...] = ()

    def __repr__(self) -> str:
        """Return a representation without secrets."""
        return "NodeFiles()"

    @property
    def members(self) -> dict[str, str]:
        """Return the member name that each file gets in the encrypted tar archive, by its path on the node."""
        folder = f"nodes/{safe_name(self.node.name)}"
        names = {}
        for number, (path, file) in enumerate(self.by_path.items()):
            # a node has one nats.config and one symphony.config, but includes and TLS files can share a name
            if file.role.endswith(".config"):
                names[path] = f"{folder}/{file.role}"
            else:
                base_name = safe_name(posixpath.basename(path), is_ambiguous=True)
                names[path] = f"{folder}/{file.role}/{number}-{base_name}"
        return names


async def read_node_files(node: Node, shell: NodeShell | None) -> NodeConfigFiles:
    """Read nats.config with its includes and TLS files, and symphony.config.

    Without a ``shell`` on the node, the result has no files. Unreadable paths are listed in ``unread``.
    """
    if shell is None:
        return NodeConfigFiles(node)
    files: dict[str, ConfigFile] = {}
    unread: list[str] = []
    nats_config = shell.path("nats.config")
    symphony_config = str(shell.place.symphony_config.absolute())
    to_read: dict[str, Role] = {nats_config: "nats.config", symphony_config: "symphony.config"}
    while to_read:
        for path, role in to_read.items():
            content = None
            with suppress(NodeFailed, OSError):
                content = await shell.read(path)
            if content is None:
                unread.append(path)
            else:
                files[path] = ConfigFile(role, content)
        # each include that was just read can name further files
        tried = {*files, *unread}
        referenced = _referenced_files(nats_config, files, shell)
        to_read = {path: role for path, role in referenced if path not in tried}
    resolver_directory = node.account_files.where if isinstance(node.account_files, Seen) else ""
    return NodeConfigFiles(
        node, directory=shell.directory, resolver=resolver_directory, by_path=files, unread=tuple(unread)
    )


async def read_store_keys(shell: NodeShell) -> list[str]:
    """Return the encryption keys in the ``jetstream`` block of a node's nats.config, both current and previous ones.

    The list is empty if the file cannot be read or parsed. An environment variable in it gets the doctor's value.
    """
    node_files = await read_node_files(Node(shell.name), shell)
    files = node_files.by_path

    def read(path: str) -> bytes:
        return files[path].content if path in files else b""

    nats_config = shell.path("nats.config")
    try:
        tree = parse(
            read(nats_config), nats_config, read_include=read, environment=shell.environment, keep_unknown=True
        )
    except FormatError:
        return []
    block = tree.get("jetstream")
    values = map(block.get, _STORE_KEYS) if isinstance(block, Map) else ()
    return [str(value.value) for value in values if isinstance(value, Scalar)]


def _referenced_files(nats_config: str, files: Mapping[str, ConfigFile], shell: NodeShell) -> list[tuple[str, Role]]:
    """Return the path and the role of each include and TLS file that a node's nats.config names.

    ``nats_config`` is the path of that file, and ``files`` has those that were read so far. An include that has not
    been read counts as empty, so the files that it names appear in a later call.
    """
    if nats_config not in files:
        return []
    referenced: list[tuple[str, Role]] = []

    def read_include(path: str) -> bytes:
        """Note an include, and return its content; empty if it has not been read."""
        referenced.append((path, "include"))
        return files[path].content if path in files else b""

    content = files[nats_config].content
    with suppress(FormatError):
        tree = parse(content, nats_config, read_include=read_include, environment={}, keep_unknown=True)
        referenced += [(shell.data_path(path), "tls") for path in _tls_files(tree)]
    return referenced


def _tls_files(block: Map) -> Iterator[str]:
    """Yield the paths of the certificates and keys in a block of nats.config, at any depth."""
    for entry in block.entries:
        if isinstance(entry.value, Map):
            yield from _tls_files(entry.value)
        elif entry.key.lower() in _TLS_FILE_KEYS and isinstance(entry.value, Scalar):
            yield str(entry.value.value)


def save_node(root: Path, files: NodeConfigFiles, redact: Callable[[str], str]) -> SavedNode:
    """Write the settings of a node without secrets, and return its entry for the manifest. Raises ``OSError``.

    ``root`` is the backup's folder. Every file gets an entry with its ``member`` name in the encrypted archive, but
    only a parsed nats.config or symphony.config gets a readable copy.
    """
    node = files.node
    configs_by_role = {"nats.config": node.nats_config, "symphony.config": node.symphony_config}
    entries = []
    for path, member in files.members.items():
        role = files.by_path[path].role
        config = configs_by_role.get(role)
        redacted = None
        if isinstance(config, Seen):
            text = "".join(f"{setting.key} = {setting.shown}\n" for setting in config.value.settings)
            redacted = write_file(root, f"{member}.txt", redact(text).encode("utf-8", "replace"))
        entries.append(NodeFile(role=role, origin=path, member=member, redacted=redacted))
    return SavedNode(
        name=node.name,
        version=node.version.value if isinstance(node.version, Seen) else "",
        files=tuple(entries),
        directory=files.directory,
        resolver_directory=files.resolver,
    )


def server_limits(nodes: Sequence[Node]) -> dict[str, int]:
    """Return the limits that apply to a restore, by setting: the lowest of any node, but the largest storage sizes."""
    return _lowest_limits(nodes) | _largest_stores(nodes)


def _lowest_limits(nodes: Sequence[Node]) -> dict[str, int]:
    """Return the lowest positive value that any node has for ``max_payload`` and for each JetStream limit."""
    limit_names = {"max_payload", *JETSTREAM_LIMITS}
    values = [(name, _parse_limit(text)) for name, text in _limit_settings(nodes)]
    # in descending order, the lowest value of a name comes last, and overwrites the others
    return {name: value for name, value in sorted(values, reverse=True) if value > 0 and name in limit_names}


def _limit_settings(nodes: Sequence[Node]) -> Iterator[tuple[str, str]]:
    """Yield name and text of the settings that the servers report, and of ``jetstream.limits`` in each nats.config."""
    for node in nodes:
        if isinstance(node.server, Seen):
            yield from node.server.value.settings
        if isinstance(node.nats_config, Seen):
            for setting in node.nats_config.value.settings:
                if setting.key.startswith("jetstream.limits."):
                    yield setting.path[-1], setting.shown


def _parse_limit(text: str) -> int:
    """Return a number as it is, a duration in milliseconds, and 0 for any other text."""
    if text.isdecimal():
        return int(text)
    seconds = duration(text) or 0
    return int(1000 * seconds)


def _largest_stores(nodes: Sequence[Node]) -> dict[str, int]:
    """Return the largest ``max_file`` and ``max_mem`` of any node, in bytes, if they are positive."""
    reports = [node.jetstream.value for node in nodes if isinstance(node.jetstream, Seen)]
    sizes = {
        "max_file": max((report.max_storage for report in reports), default=0),
        "max_mem": max((report.max_memory for report in reports), default=0),
    }
    return {name: size for name, size in sizes.items() if size > 0}
