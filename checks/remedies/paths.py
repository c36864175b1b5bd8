"""Directories of a node, and the steps that move or copy them.

No step moves or copies a store_dir, only the jetstream/ in it. A store_dir can be a link or a mount point, and it holds
the restore points and the marker of an unfinished copy.
"""

from __future__ import annotations

from msgspec.structs import replace
from symphony_doctor.api import (
    AnyStep,
    BackupLocation,
    CopyFiles,
    Discard,
    Iterator,
    MakeDirectory,
    MoveAside,
    Node,
    Seen,
    StreamKey,
    held_streams,
    path_argument,
)
from symphony_doctor.internal_api import UNFINISHED_COPY, ChangeOwner, backup_base_path

from .procedures import discard, step


def parent(path: str) -> str:
    """Return the directory that a path is in."""
    return path.rstrip("/").rpartition("/")[0] or "."


def directory_argument(node: Node) -> str:
    """Return the directory of a node, a local path or an ssh:// URL, as an argument of a command of the doctor."""
    directory = node.directory or ""
    return directory if directory.startswith("ssh://") else path_argument(directory)


def storage_of(node: Node) -> str:
    """Return the store_dir of a node, which contains jetstream/. If it is unknown, return the default name."""
    if isinstance(node.store, Seen):
        return parent(node.store.value.path)
    # for an absent store, `where` is the path that was tried; that can also be the node's directory or a file
    is_store_path_known = node.store.is_absence and node.store.where.endswith("/jetstream")
    return parent(node.store.where) if is_store_path_known else "storage"


def accounts_of(node: Node) -> str:
    """Return the directory of the account JWTs of a node. If it is unknown, return the default name."""
    return node.account_files.where if isinstance(node.account_files, Seen) else "accounts"


def account_keys(node: Node) -> set[str]:
    """Return the accounts of which a node has a JWT file."""
    return {file.account for file in node.account_files.value} if isinstance(node.account_files, Seen) else set()


def copy_accounts(
    heading: str, source: Node, target: Node, *, kept: BackupLocation | None = None
) -> tuple[AnyStep, ...]:
    """Return the commands that copy the account JWTs of ``source`` to the stopped ``target``; nothing if it has none.

    A server looks up the accounts of its streams when it starts, before it has routes. It does not repeat a failed
    lookup, so without the JWTs it can lack streams until its next start.

    If ``kept`` is a backup path, the target's present JWTs are first moved there.
    """
    if not account_keys(source):
        return ()
    return step(heading, *copy_directory(source, target, accounts_of(source), accounts_of(target), kept=kept))


def store_of(node: Node) -> str:
    """Return the jetstream directory of a node."""
    return f"{storage_of(node)}/jetstream"


def beside_store(node: Node, store: str) -> str:
    """Return the directory that receives files moved out of ``store``, the jetstream directory of a node."""
    return parent(backup_base_path(node, store))


def part_backup_path(node: Node, label: str) -> BackupLocation:
    """Return the backup path for a directory that is moved out of a node's store. ``label`` is part of its name."""
    return BackupLocation(f"{backup_base_path(node, store_of(node))}.{label}")


def store_backup_path(node: Node) -> BackupLocation:
    """Return the backup directory for a node's former store. Like a store_dir, it contains jetstream/."""
    base = backup_base_path(node, store_of(node))
    return BackupLocation(f"{storage_of(node)}/storage" if base == store_of(node) else base)


def move_store_aside(node: Node, discards: Discard | None) -> MoveAside:
    """Return the step that moves the store of a node aside.

    ``discards`` are its streams that the procedure does not bring back.
    """
    destination = replace(store_backup_path(node), below="/jetstream")
    return MoveAside(store_of(node), destination, node=node.name, discards=discards)


def marker_of(node: Node) -> str:
    """Return the path of the file that marks an unfinished copy of a store to a node."""
    return f"{storage_of(node)}/{UNFINISHED_COPY}"


def move_marker_aside(node: Node) -> MoveAside:
    """Return the step that lets a node with the marker of an unfinished copy start again."""
    return MoveAside(marker_of(node), BackupLocation(marker_of(node)), node=node.name)


def stream_directories(*keys: StreamKey) -> tuple[str, ...]:
    """Return the directories of streams below a store_dir."""
    return tuple(f"jetstream/{key.account}/streams/{key.name}" for key in keys)


def copy_store(source: Node, target: Node, *, has_store: bool = False) -> Iterator[AnyStep]:
    """Yield the steps that copy the store of ``source`` to ``target``.

    ``has_store`` means that the target already has a store, which is first moved aside.
    """
    if has_store:
        yield move_store_aside(target, replaced_by(source, target))
    yield from make_store_dir(target)
    yield CopyFiles(store_of(source), to=target.name, target=store_of(target), node=source.name)


def make_store_dir(node: Node) -> Iterator[AnyStep]:
    """Yield the steps that create the store_dir of a node for the user that runs Symphony, if it may be absent."""
    if isinstance(node.store, Seen):
        return
    yield MakeDirectory(storage_of(node), node=node.name)
    if isinstance(node.instance, Seen) and node.instance.value.user:
        yield ChangeOwner(storage_of(node), node.instance.value.user, is_tree=False, node=node.name)


def replaced_by(source: Node, target: Node) -> Discard:
    """Return the declaration that ``target`` discards its copies of the streams that ``source`` has too.

    It belongs on a step that replaces the store of ``target`` with that of ``source``.
    """
    return discard(target, held_streams(target) & held_streams(source), source)


def copy_directory(
    source: Node, target: Node, source_path: str, target_path: str, *, kept: BackupLocation | None
) -> Iterator[AnyStep]:
    """Yield the steps that copy a directory of one node to another.

    If ``kept`` is a path, the directory that is at ``target_path`` is first moved there.
    """
    if kept is not None:
        yield MoveAside(target_path, kept, node=target.name)
    yield CopyFiles(source_path, to=target.name, target=target_path, node=source.name)
