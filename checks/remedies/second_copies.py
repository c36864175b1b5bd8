"""The rename of a server that has accepted writes to unreplicated streams under the name of another."""

from __future__ import annotations

from collections.abc import Sequence

from symphony_doctor.api import BackupLocation, Cluster, MoveAside, Node, Remedy, Risk, Seen, SettingChange, StreamKey
from symphony_doctor.internal_api import SECOND_COPIES

from ..common.unread import find_out
from ..common.wording import listing, verb
from .commands import PREPARED_START, STOP, WAIT, edit_file
from .paths import storage_of
from .procedures import step


def find_second_copies(cluster: Cluster, node: Node, server_name: str) -> Remedy:
    """Return the remedy that shows whether a node has second copies, if the stream assignments are unknown."""
    if not isinstance(node.stream_directories, Seen):
        return find_out(cluster, (node.name,), f"whether setting server_name to {server_name} would delete messages")
    return Remedy(
        "Find out whether both servers have a copy of a stream with one replica: run the doctor with credentials of "
        "the system account (--creds) while all servers respond",
        (),
        preconditions=(f"Do not set server_name to {server_name} on {node.name} yet: the rename deletes its copy",),
    )


def rename_keeping_copies(cluster: Cluster, node: Node, server_name: str, streams: Sequence[StreamKey]) -> Remedy:
    """Return the remedy that moves a node's second copies out of its store, and then sets its ``server_name``.

    DL009 then reports the copies. Only the owner of a stream can merge the messages of the two copies.
    """
    names = listing(dict.fromkeys(stream.name for stream in streams))
    if not isinstance(node.store, Seen) or not isinstance(node.stream_directories, Seen):
        return find_out(cluster, (node.name,), f"whether a new name would delete messages of {names}")

    store = node.store.value.path
    destination = f"{storage_of(node)}/{SECOND_COPIES}"
    moves = []
    for stream in streams:
        directory = f"/{stream.account}/streams/{stream.name}"
        moves.append(MoveAside(store + directory, BackupLocation(destination, directory)))
    copy_or_copies = verb(len(streams), "copy", "copies")
    configured_name = node.nats_config.value.server_name if isinstance(node.nats_config, Seen) else None
    # the wrong name can come from a unit or a file that is corrected already
    has_right_name = configured_name is not None and configured_name.value == server_name
    edits = () if has_right_name else (edit_file("nats.config", SettingChange("server_name", "set", server_name)),)
    return Remedy(
        f"Move the second {copy_or_copies} of {names} on {node.name} aside, and then set server_name to {server_name}",
        (
            *step(f"1. Stop {node.name}", STOP, node=node.name),
            *step(f"2. Move its {copy_or_copies} aside", *moves, node=node.name),
            *step("3. Rename the server, and start it", *edits, PREPARED_START, node=node.name),
            *step("4. Wait until the cluster is healthy", WAIT),
        ),
        Risk.DISRUPTIVE,
        preconditions=(
            f"Do not rename it without that move: its start deletes the messages that only {node.name} has accepted",
        ),
    )
