"""The configuration files of the nodes: the originals for the identity, and their settings without secrets."""

from __future__ import annotations

import posixpath
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final, Literal

from msgspec import Struct

from symphony_doctor.backup.stream_copy import write_file
from symphony_doctor.changes.node_shell import NodeFailed, NodeShell
from symphony_doctor.formats.backup_manifest import JETSTREAM_LIMITS, NodeFile, SavedNode, safe_name
from symphony_doctor.formats.nats.config import Map, Scalar, parse
from symphony_doctor.formats.nats.config.option_kinds import duration
from symphony_doctor.formats.position import FormatError
from symphony_doctor.model.cluster import Node
from symphony_doctor.model.evidence import Seen

Role = Literal["nats.config", "symphony.config", "include", "tls"]

_TLS_FILES: Final = frozenset({"cert_file", "key_file", "ca_file"})


class NodeFiles(Struct, frozen=True):
    """Role and content of a node's files by their paths, and the paths that could not be read."""

    node: Node
    directory: str = ""
    resolver: str = ""
    found: dict[str, tuple[Role, bytes]] = {}
    unread: tuple[str, ...] = ()

    def __repr__(self) -> str:
        """Return a representation without secrets."""
        return "NodeFiles()"

    @property
    def members(self) -> dict[str, str]:
        """Return the name of each file in the identity, by its path."""
        folder = f"nodes/{safe_name(self.node.name)}"
        names = dict[str, str]()
        for path, (role, _) in self.found.items():
            other = safe_name(posixpath.basename(path), is_ambiguous=True)
            names[path] = f"{folder}/{role}" if role.endswith(".config") else f"{folder}/{role}/{len(names)}-{other}"
        return names


async def read_node_files(node: Node, shell: NodeShell | None) -> NodeFiles:
    """Read nats.config with its includes and TLS files, and symphony.config."""
    if shell is None:
        return NodeFiles(node)
    found: dict[str, tuple[Role, bytes]] = {}
    unread: list[str] = []
    main = shell.path("nats.config")
    wanted: dict[str, Role] = {main: "nats.config", str(shell.place.symphony_config.absolute()): "symphony.config"}
    while wanted:
        for path, role in wanted.items():
            content = None
            with suppress(NodeFailed, OSError):
                content = await shell.read(path)
            if content is None:
                unread.append(path)
            else:
                found[path] = role, content
        wanted = {path: role for path, role in _named_in(main, found, shell) if path not in {*found, *unread}}
    resolver = node.account_files.where if isinstance(node.account_files, Seen) else ""
    return NodeFiles(node, shell.directory, resolver, found, tuple(unread))


def _named_in(main: str, found: Mapping[str, tuple[Role, bytes]], shell: NodeShell) -> list[tuple[str, Role]]:
    """Return the files that nats.config names, as far as its includes have been read."""
    named: list[tuple[str, Role]] = []

    def include(path: str) -> bytes:
        named.append((path, "include"))
        return found[path][1] if path in found else b""

    with suppress(FormatError):
        if main in found:
            tree = parse(found[main][1], main, read_include=include, environment={}, keep_unknown=True)
            named += [(shell.data_path(each), "tls") for each in _tls_files(tree)]
    return named


def _tls_files(block: Map) -> Iterator[str]:
    for entry in block.entries:
        if isinstance(entry.value, Map):
            yield from _tls_files(entry.value)
        elif entry.key.lower() in _TLS_FILES and isinstance(entry.value, Scalar):
            yield str(entry.value.value)


def save_node(root: Path, files: NodeFiles, redact: Callable[[str], str]) -> SavedNode:
    """Write the settings of a node without secrets, and return its entry. Raises ``OSError``."""
    node = files.node
    saved = []
    for path, member in files.members.items():
        role = files.found[path][0]
        config = {"nats.config": node.nats_config, "symphony.config": node.symphony_config}.get(role)
        redacted = None
        if isinstance(config, Seen):
            text = "".join(f"{each.key} = {each.shown}\n" for each in config.value.settings)
            redacted = write_file(root, f"{member}.txt", redact(text).encode("utf-8", "replace"))
        saved.append(NodeFile(role, path, member, redacted))
    version = node.version.value if isinstance(node.version, Seen) else ""
    return SavedNode(node.name, version, tuple(saved), files.directory, files.resolver)


def server_limits(nodes: Sequence[Node]) -> dict[str, int]:
    """Return the limits that a restore meets: the lowest of any server, and the largest store."""
    texts = [pair for it in nodes if isinstance(it.server, Seen) for pair in it.server.value.settings]
    settings = [each for it in nodes if isinstance(it.nats_config, Seen) for each in it.nats_config.value.settings]
    texts += [(each.path[-1], each.shown) for each in settings if each.key.startswith("jetstream.limits.")]
    found = [(key, int(text) if text.isdecimal() else int(1000 * (duration(text) or 0))) for key, text in texts]
    limits = {
        key: it for key, it in sorted(found, reverse=True) if it > 0 and key in {"max_payload", *JETSTREAM_LIMITS}
    }
    views = [it.jetstream.value for it in nodes if isinstance(it.jetstream, Seen)]
    stores = sorted(pair for it in views for pair in (("max_file", it.max_storage), ("max_mem", it.max_memory)))
    return limits | {key: each for key, each in stores if each > 0}
