"""The options of nats.config that belong to one machine (nats-server, opts.go), and how to read them in a text.

Keys have their canonical names, which stand for all their aliases. ``server_name`` and the address and routes of the
cluster block are set by ``nats_config``.
"""

from __future__ import annotations

from collections.abc import Iterator
from enum import Enum, auto
from typing import Final

from symphony_doctor.formats.nats.edit import Path, keys_in, remove_key, set_source, source_at, strings_in


class OptionKind(Enum):
    """What an option says about its machine."""

    LISTENER = auto()
    """the host and the port on which clients or other servers connect"""
    MONITORING = auto()
    """a port that the server can do without"""
    ADVERTISED = auto()
    """the address that others are told for a listener"""
    DESCRIPTION = auto()
    """such as the zone; the value of another node never fits"""
    WRITTEN_FILE = auto()
    """two servers cannot share it"""
    PATH = auto()
    """a directory, or a block that names certificates and keys"""
    LIMIT = auto()
    """depends on the size of the machine"""


STORE_DIRS: Final = (("jetstream", "store_dir"), ("store_dir",))
"""The two places of one setting. The server refuses a file that has both."""

_TABLE: Final = {
    OptionKind.LISTENER: (
        "listen host port",
        "websocket.listen websocket.host websocket.port",
        "leafnodes.listen leafnodes.host leafnodes.port",
        "gateway.listen gateway.host gateway.port",
        "mqtt.listen mqtt.host mqtt.port",
    ),
    OptionKind.MONITORING: ("http https http_port https_port", "prof_port"),
    OptionKind.ADVERTISED: (
        "client_advertise",
        "cluster.advertise cluster.cluster_advertise",
        "websocket.advertise",
        "leafnodes.advertise leafnodes.leafnode_advertise",
        "gateway.advertise",
    ),
    OptionKind.DESCRIPTION: ("server_tags", "server_metadata"),
    OptionKind.WRITTEN_FILE: ("logfile", "pid_file"),
    OptionKind.PATH: (
        "jetstream.store_dir store_dir", "resolver.dir", "ports_file_dir", "ocsp_cache.local_store",
        "jetstream.tpm.keys_file",
        "tls", "cluster.tls", "websocket.tls", "leafnodes.tls", "gateway.tls", "mqtt.tls", "resolver_tls",
    ),
    OptionKind.LIMIT: ("jetstream.max_mem", "jetstream.max_file"),
}  # fmt: skip
"""Each text is one setting. Its keys are parts or alternatives, so a node takes all of them from one file."""

_READ_FILES: Final = frozenset({"cert_file", "key_file", "ca_file", "creds", "credentials"})
"""Keys that name a file which the server reads at its start. They also occur in lists, such as leafnodes.remotes."""

SettingPaths = tuple[Path, ...]


def settings_of_kind(*kinds: OptionKind) -> Iterator[SettingPaths]:
    """Yield the key paths of each setting of some kinds."""
    for kind in kinds:
        for keys in _TABLE[kind]:
            yield tuple(tuple(key.split(".")) for key in keys.split())


def kind_of(path: Path) -> OptionKind | None:
    """Return the kind of the option at a key path; ``None`` if it is the same on all nodes."""
    if names_read_file(path):
        return OptionKind.PATH
    for kind in OptionKind:
        if any(path in setting for setting in settings_of_kind(kind)):
            return kind
    return None


def names_read_file(path: Path) -> bool:
    """Tell whether the value at a key path is the name of a file that the server must be able to read."""
    return len(path) > 1 and path[-1] in _READ_FILES and path[0] != "server_metadata"


def read_files(text: str, file: str) -> dict[str, str]:
    """Return the certificates, keys and credentials that a nats.config names, each with one of its keys."""
    return {value: ".".join(path) for path, value in strings_in(text, file) if value and names_read_file(path)}


def source_of(text: str, file: str, path: Path) -> str | None:
    """Return a value as it is written; ``None`` also if its block is a plain value, such as ``jetstream: enabled``."""
    return source_at(text, file, path) if _has_block(text, file, path[:-1]) else None


def sources_of(text: str, file: str, setting: SettingPaths) -> dict[Path, str]:
    """Return the keys of a setting that a file has, with their values as they are written."""
    return {path: source for path in setting if (source := source_of(text, file, path)) is not None}


def with_sources(text: str, file: str, setting: SettingPaths, sources: dict[Path, str]) -> str:
    """Replace all keys of a setting in a nats.config by ``sources``, which are values as they must be written.

    A key whose block the file lacks is left out. A plain ``jetstream: enabled`` first becomes a block.
    """
    for path in sources_of(text, file, setting).keys() - sources.keys():
        text = remove_key(text, file, path)
    for path, source in reversed(sources.items()):
        if path[0] == "jetstream" and _is_switched_on(source_of(text, file, path[:1])):
            text = set_source(text, file, path[:1], "{}")
        if _has_block(text, file, path[:-1]):
            text = set_source(text, file, path, source)
    return text


def _is_switched_on(source: str | None) -> bool:
    return source is not None and source.strip("\"'").lower() in {"true", "yes", "on", "enable", "enabled"}


def _has_block(text: str, file: str, block: Path) -> bool:
    return all(keys_in(text, file, block[: depth + 1]) is not None for depth in range(len(block)))
