"""Finds the TLS files that a node needs for a nats.config, and the peers that have them. Nothing is written here."""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import PurePosixPath
from typing import Final

from msgspec import Struct

from symphony_doctor.changes.derivation.nats_model import settings_of
from symphony_doctor.changes.derivation.own_settings import read_files
from symphony_doctor.changes.nodes.files import FileCopy
from symphony_doctor.changes.nodes.shell import NodeShell
from symphony_doctor.formats.nats.salvage import parse_without_includes
from symphony_doctor.formats.position import FormatError
from symphony_doctor.formats.tls_files import RawFile, named_files, parse_tls_files
from symphony_doctor.model.action import RepairRefused
from symphony_doctor.model.tls_files import AUTHORITY, CERTIFICATE, KEY, Condition, TlsNode
from symphony_doctor.safety.tls_repair import tls_repair
from symphony_doctor.sources.node.ownership import cannot_read
from symphony_doctor.sources.remote.host import SshHost
from symphony_doctor.sources.remote.script import DEFINE_PUBLIC_KEY

_NOUNS: Final = {CERTIFICATE: "certificate", KEY: "private key", AUTHORITY: "CA file"}
_STATUS: Final = '[ -f "$1" ] || exit 0; stat -L -c "%u %a" -- "$1"; [ ! -r "$1" ] || echo readable'
_REAL_PATHS: Final = (
    'for p; do r=; while [ ! -e "$p" ] && [ ! -L "$p" ]; do r=/${p##*/}$r; p=$(dirname -- "$p"); done; '
    'p=$(readlink -f -- "$p"); printf "%s\\n" "${p%/}$r"; done'
)
"""Prints each path without links, also if its end does not exist."""
_NATS: Final = "nats.config"


class CertificateNeeded(RepairRefused):
    """A person must install a TLS file first. The message is the instruction."""


class ConfiguredNode(Struct, frozen=True):
    """A node with the text of its nats.config, the host of its route, and the user of its server if that is known."""

    name: str
    shell: NodeShell
    config: str
    host: str
    user: int | None = None

    def __repr__(self) -> str:
        """Return a representation without secrets."""
        return f"ConfiguredNode({self.name!r})"


async def tls_copies(node: ConfiguredNode, peers: Sequence[ConfiguredNode]) -> list[FileCopy]:
    """Return the TLS files that must be copied from ``peers``, so that a node can start and rejoin.

    Only the files of the client port can be copied. Raise ``CertificateNeeded`` if the node lacks any other file that
    its nats.config names, and ``NodeFailed`` if a node cannot be read.
    """
    copies = await _client_port_copies(node, peers)
    copied_paths = {copy.path for copy in copies}

    async def stays_missing(path: str) -> bool:
        return path not in copied_paths and not await node.shell.exists(path)

    # a nats.config that cannot be parsed names no further files
    with suppress(FormatError):
        for certificate in settings_of(node.config).certificate_files:
            path = node.shell.data_path(certificate.path)
            if await stays_missing(path):
                raise CertificateNeeded(f"Issue a certificate for {node.host}. Install it on {node.name} as {path}")
        for written_path, key in read_files(node.config, "nats.config").items():
            path = node.shell.data_path(written_path)
            if await stays_missing(path):
                raise CertificateNeeded(f"Install the file for {key} on {node.name} as {path}")
    return copies


async def copies_like(source: NodeShell, node: NodeShell, new_files: Mapping[str, bytes]) -> list[FileCopy]:
    """Return the ``tls_copies`` for a node that gets ``new_files``, by path, with the settings of ``source``."""
    path = node.path(_NATS)
    config = (new_files.get(path) or await node.read(path) or b"").decode(errors="replace")
    source_config = (await source.read(source.path(_NATS)) or b"").decode(errors="replace")
    return await tls_copies(
        ConfiguredNode(node.name, node, config, _host_of(config, source_config)),
        [ConfiguredNode(source.name, source, source_config, _host_of(source_config, config))],
    )


def _host_of(config: str, peer_config: str) -> str:
    """Return the host of a node: its peer has a route to it, and the node itself has none. Empty if unknown."""
    hosts = _route_hosts(peer_config) - _route_hosts(config)
    return hosts.pop() if len(hosts) == 1 else ""


def _route_hosts(config: str) -> set[str]:
    try:
        block = settings_of(config).cluster
    except FormatError:
        return set()
    return {route.host for route in block.routes} if block else set()


async def _client_port_copies(node: ConfiguredNode, peers: Sequence[ConfiguredNode]) -> list[FileCopy]:
    """Return the copies that repair the certificate, the key and the CA file of a node's client port.

    A file comes from a peer that shares it, or stays and only gets the right owner. Raise ``CertificateNeeded`` if no
    peer can supply a file, or if its path leads out of the node's directory.
    """
    tls_node = await _read_node(node)
    if tls_node is None:
        return []  # it has no TLS files
    tls_peers = await _read_peers_with_tls(peers)
    # ``sources`` names, for each faulty file, the node that has a good one; ``instruction`` is set if only the operator
    # can supply it
    repair = tls_repair(tls_node, list(tls_peers.values()), time.time())
    if repair.instruction:
        raise CertificateNeeded(repair.instruction)
    shells = {peer.name: peer.shell for peer in peers}
    copies = []
    for setting, source in repair.sources.items():
        path = tls_node.files.by_setting[setting].path
        path_on_peer = _paths_by_peer(tls_peers, setting)
        noun = _NOUNS[setting]
        if source == node.name:
            # the file itself is good, so there is no source shell, and only its owner changes
            copy = FileCopy(path, None, path, node.user, f"give the {noun} to the user that runs Symphony")
        else:
            description = f"copy the shared {noun} from {source}, with its owner and mode"
            copy = FileCopy(path, shells[source], path_on_peer[source], node.user, description)
        # The server's user can edit nats.config or create a symbolic link, and so point the path at any file of root.
        # The doctor must not overwrite such a file.
        if not await _may_replace(node.shell, path, list(path_on_peer.values())):
            raise CertificateNeeded(f"{path} leads out of the directory of {node.name}. By hand, {copy.description}")
        copies.append(copy)
    return copies


async def _read_peers_with_tls(peers: Sequence[ConfiguredNode]) -> dict[str, TlsNode]:
    """Read the TLS files of each peer, and return them by name. Peers without TLS files are left out."""
    tls_peers: dict[str, TlsNode] = {}
    for peer in peers:
        if tls_peer := await _read_node(peer):
            tls_peers[peer.name] = tls_peer
    return tls_peers


def _paths_by_peer(tls_peers: dict[str, TlsNode], setting: str) -> dict[str, str]:
    """Return the path of the file that a TLS setting names, for each peer that has this setting."""
    files_of_peers = {name: peer.files.by_setting.get(setting) for name, peer in tls_peers.items()}
    return {name: file.path for name, file in files_of_peers.items() if file}


async def _may_replace(shell: NodeShell, path: str, paths_of_peers: Sequence[str]) -> bool:
    """Tell whether a path, without its links, is inside the node's directories, or is the one that its peers use.

    The server's user can make nats.config or a link name any file of root, which the doctor must not overwrite.
    """
    output = await shell.run(_REAL_PATHS, path, shell.path("."), shell.data_path("."), what=f"resolve {path}")
    real_path, *node_directories = output.decode("utf-8", "surrogateescape").splitlines()
    return real_path in paths_of_peers or any(
        directory and PurePosixPath(real_path).is_relative_to(directory) for directory in node_directories
    )


async def _read_node(node: ConfiguredNode) -> TlsNode | None:
    """Read the TLS files of a node's client port. Return ``None`` if it has none, or its nats.config is invalid."""
    try:
        config = parse_without_includes(node.config, "nats.config")
    except FormatError:
        return None
    files = {}
    for setting, written in named_files(config).items():
        files[setting] = await _read_file(node, node.shell.data_path(written), is_key=setting == KEY)
    return TlsNode(node.name, node.host, parse_tls_files(config, files)) if files else None


async def _read_file(node: ConfiguredNode, path: str, *, is_key: bool) -> RawFile:
    """Read a TLS file of a node, and note whether the server's user is denied access to it.

    A private key never crosses SSH: only its public key is read. A file with the wrong owner is read by root, only to
    judge whether the service should get it.
    """
    shell = node.shell
    # the script prints nothing for an absent file; else its owner and mode, then "readable" if the doctor can read it
    status = await shell.run(_STATUS, path, what=f"check {path}")
    if not status:
        return RawFile(path, Condition.ABSENT)
    owner, mode, *readable = status.split()
    is_denied = cannot_read(node.user, int(owner), int(mode, 8))
    if not readable:
        return RawFile(path, Condition.UNKNOWN, is_denied)
    if is_key and isinstance(shell.place.host, SshHost):
        public_key = await shell.run(f'{DEFINE_PUBLIC_KEY}; public_key "$1"', path, what=f"check {path}")
        return RawFile(path, public_key or Condition.UNKNOWN, is_denied)
    return RawFile(path, await shell.read(path, as_service=not is_denied) or b"", is_denied)
