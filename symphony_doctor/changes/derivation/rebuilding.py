"""Reads the files of a damaged node and of its peers, and derives the node's new files. Nothing is written here."""

from __future__ import annotations

import codecs
from collections.abc import Callable, Sequence
from typing import Protocol, cast

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.changes.derivation.difference import difference
from symphony_doctor.changes.derivation.nats_merge import mended_config
from symphony_doctor.changes.derivation.nats_model import PeerFile, model_config, settings_of
from symphony_doctor.changes.derivation.symphony_merge import mended_settings
from symphony_doctor.changes.derivation.tls_files import ConfiguredNode, tls_copies
from symphony_doctor.changes.nodes.files import FileCopy
from symphony_doctor.changes.nodes.shell import NodeShell
from symphony_doctor.formats.nats.salvage import readable_part
from symphony_doctor.formats.position import FormatError
from symphony_doctor.model.action import RepairRefused
from symphony_doctor.model.steps import DamagedFile, DeriveConfiguration
from symphony_doctor.safety.file_damage import NATS, tls_protections


class RebuildReader(Protocol):
    """Read access to the files of one node."""

    def path(self, relative: str) -> str:
        """Resolve a path relative to the node's directory."""

    def data_path(self, relative: str) -> str:
        """Resolve a path from nats.config."""

    async def read(self, path: str) -> bytes | None:
        """Return the content of a file; ``None`` if it does not exist."""

    async def exists(self, path: str) -> bool:
        """Tell whether there is anything at a path."""


class DerivedFile(Struct, frozen=True):
    """The new content of a file, and the lines that show its difference without secrets."""

    path: str
    content: bytes | FileCopy
    difference: tuple[str, ...]

    def __repr__(self) -> str:
        """Return a representation without secrets."""
        return f"DerivedFile({self.path!r})"


async def derive_files(step: DeriveConfiguration, reader_of: Callable[[str], RebuildReader]) -> list[DerivedFile]:
    """Return the new content of each damaged file of a node, and the TLS files that it needs from its peers.

    ``reader_of`` gives access to a node by its name. A file that would not change is left out. Raise ``RepairRefused``
    if a file cannot be derived, if the node would lose TLS, or if nothing would change.
    """
    node = reader_of(step.node or "")
    step = await _without_moved_store(step, node)
    changed_files = []
    new_nats_config = None
    for damaged in step.files:
        path = node.path(damaged.file)
        old_content = await node.read(path)
        peers = [await _peer_file(reader_of(name), name, damaged.file) for name in damaged.sources]
        old_text = _decoded(old_content or b"")
        try:
            new_text = derived_text(step, damaged, old_text, node.path("."), peers)
        except (FormatError, ValueError) as error:
            raise RepairRefused(f"cannot derive {damaged.file} of {step.node}: {error}. Edit it by hand") from None
        if damaged.file == NATS:
            _refuse_weaker_tls(step, old_text, new_text)
            new_nats_config = new_text
        if new_text.encode() != old_content:
            difference_lines = tuple(difference(damaged.file, old_text, new_text))
            changed_files.append(DerivedFile(path, new_text.encode(), difference_lines))
    tls_files = await _tls_copies(step, new_nats_config, reader_of)
    changed_files += [DerivedFile(copy.path, copy, (copy.description,)) for copy in tls_files]
    if not changed_files:
        raise RepairRefused(f"the peers of {step.node} have nothing that its files lack")
    return changed_files


async def _without_moved_store(step: DeriveConfiguration, node: RebuildReader) -> DeriveConfiguration:
    """Return the step with an empty (unknown) store path, if the node no longer has a store at that path.

    The path was taken from the server's log, and the store may have been moved since that line was written.
    """
    if step.store and not await node.exists(node.data_path(f"{step.store}/jetstream")):
        return replace(step, store="")
    return step


def derived_text(
    step: DeriveConfiguration, damaged: DamagedFile, own: str, directory: str, peers: Sequence[PeerFile]
) -> str:
    """Return the new text of one file in ``directory``. Raises ``FormatError`` or ``ValueError``."""
    texts = [peer.text for peer in peers]
    if damaged.file == NATS:
        return mended_config(own, model_config(step, directory, peers), texts, damaged.faulty_lines, step.store)
    return mended_settings(own, texts, shares_machine=step.shares_machine, keeps_port=not damaged.faulty_lines)


async def _peer_file(peer: RebuildReader, name: str, file: str) -> PeerFile:
    raw = await peer.read(peer.path(file))
    if not raw:
        raise RepairRefused(f"{file} of {name} is gone or empty now")
    return PeerFile(_decoded(raw), peer.path("."))


def _decoded(raw: bytes) -> str:
    """Return the text of a file without a byte order mark, and without the zeros that a crash can leave."""
    is_wide = raw.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    return raw.decode("utf-16" if is_wide else "utf-8-sig", "replace").replace("\0", "")


def _refuse_weaker_tls(step: DeriveConfiguration, own: str, derived: str) -> None:
    lost = tls_protections(settings_of(readable_part(own))) - tls_protections(settings_of(derived))
    if lost:
        raise RepairRefused(f"{step.node} would lose {min(lost)}, which its peers lack. Correct its {NATS} by hand")


async def _tls_copies(
    step: DeriveConfiguration, derived: str | None, reader_of: Callable[[str], RebuildReader]
) -> list[FileCopy]:
    """Return the TLS files that the node needs for its ``derived`` nats.config, or else for its present one."""

    async def configured(name: str, host: str) -> ConfiguredNode:
        shell = cast("NodeShell", reader_of(name))
        return ConfiguredNode(name, shell, _decoded(await shell.read(shell.path(NATS)) or b""), host)

    node = await configured(step.node or "", step.address.rpartition(":")[0].strip("[]"))
    peers = [await configured(name, host) for name, host in step.tls_peers]
    return await tls_copies(replace(node, config=derived or node.config, user=step.user), peers)
