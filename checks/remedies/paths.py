"""Directories of a node, and the steps that move or copy them."""

from __future__ import annotations

from msgspec.structs import replace
from symphony_doctor.api import (
    AnyStep,
    Aside,
    CopyFiles,
    Discard,
    Iterator,
    MoveAside,
    Node,
    Seen,
    StreamKey,
    held_streams,
    path_argument,
    pod_of,
)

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


def copy_accounts(heading: str, source: Node, target: Node, *, kept: Aside | None = None) -> tuple[AnyStep, ...]:
    """Return the commands that give a stopped node the account JWTs of another; nothing if that has none.

    If ``kept`` is a path, the target's present JWTs are first moved there.

    A server looks up the accounts of its streams when it starts, before it has routes. It does not repeat a lookup that
    failed, so without the JWTs it can lack streams until its next start.
    """
    if not account_keys(source):
        return ()
    return step(heading, *copy_directory(source, target, accounts_of(source), accounts_of(target), kept=kept))


def _is_volume(node: Node) -> bool:
    """Tell whether the store_dir is the mount point of a volume. Files outside it are lost with the container."""
    pod = pod_of(node)
    return pod is not None and any(mount.path.rstrip("/") == storage_of(node) for mount in pod.mounts)


def beside_store(node: Node, store: str) -> str:
    """Return the directory that receives files moved out of ``store``, the jetstream directory of a node.

    That is the parent of store_dir, or store_dir itself if it is the volume of a container.
    """
    return parent(store) if _is_volume(node) else parent(parent(store))


def store_aside(node: Node) -> Aside:
    """Return the directory to which a store is moved aside: beside store_dir, or inside it if that is a volume."""
    return Aside(f"{storage_of(node)}/storage" if _is_volume(node) else storage_of(node))


def move_store_aside(node: Node, discards: Discard | None) -> MoveAside:
    """Return the step that moves the store of a node aside.

    ``discards`` are its streams that the procedure does not bring back.
    """
    # a mount point cannot be renamed, so only its content moves
    below = "/jetstream" if _is_volume(node) else ""
    destination = replace(store_aside(node), below=below)
    return MoveAside(storage_of(node) + below, destination, node=node.name, discards=discards)


def stream_directories(*keys: StreamKey) -> tuple[str, ...]:
    """Return the directories of streams below a store_dir."""
    return tuple(f"jetstream/{key.account}/streams/{key.name}" for key in keys)


def copy_store(source: Node, target: Node, *, has_store: bool = False) -> Iterator[AnyStep]:
    """Yield the steps that copy the store of ``source`` to ``target``.

    ``has_store`` means that the target already has a store, which is first moved aside.
    """
    if has_store:
        yield move_store_aside(target, replaced_by(source, target))
    # a mount point cannot be replaced, so only its content is copied
    below = "/jetstream" if _is_volume(target) else ""
    yield CopyFiles(storage_of(source) + below, to=target.name, target=storage_of(target) + below, node=source.name)


def replaced_by(source: Node, target: Node) -> Discard:
    """Return the declaration that ``target`` discards its copies of the streams that ``source`` has too.

    It belongs on a step that replaces the store of ``target`` with that of ``source``.
    """
    return discard(target, held_streams(target) & held_streams(source), source)


def copy_directory(
    source: Node, target: Node, source_path: str, target_path: str, *, kept: Aside | None
) -> Iterator[AnyStep]:
    """Yield the steps that copy a directory of one node to another.

    If ``kept`` is a path, the directory that is at ``target_path`` is first moved there.
    """
    if kept is not None:
        yield MoveAside(target_path, kept, node=target.name)
    yield CopyFiles(source_path, to=target.name, target=target_path, node=source.name)
