"""The remedy for a server that has no name, that of another server, or one that it refuses."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace
from symphony_doctor.api import (
    BackupLocation,
    Cluster,
    Missing,
    MoveAside,
    Node,
    Operation,
    Prediction,
    Remedy,
    Restart,
    Risk,
    Seen,
    SettingChange,
    StreamKey,
    on_each,
    peer_id,
)
from symphony_doctor.internal_api import (
    SECOND_COPIES,
    OnlyCopy,
    doctor_command,
    effective,
    lost_with,
    meta_peers,
    node_of,
    second_copies,
)

from ..common.former_names import former_name
from ..common.unread import find_out
from ..common.wording import listing, verb
from .commands import PREPARED_START, STOP, WAIT, edit, edit_file, restart, set_key
from .paths import storage_of
from .procedures import step


def name_server(cluster: Cluster, node: str) -> Remedy:
    """Return the remedy that gives a node the server name under which the meta group knows it, else a free one.

    A node that has run under the name of another one may have accepted writes for that node's streams. The rename would
    delete these second copies, so the remedy moves them aside first. If it is unknown whether there are any, the remedy
    asks for that evidence. If nats.config has the right name already, a restart is enough.
    """
    former = former_name(cluster, node)
    if former is None:
        return _set_free_name(cluster, node)
    member = node_of(cluster, node)
    streams = second_copies(cluster, member, Prediction(cluster).assignments)
    if isinstance(streams, Missing):
        return find_second_copies(cluster, member, former)
    if streams:
        return rename_keeping_copies(cluster, member, former, streams)
    if _is_pending(member, former):
        remedy = restart((node,), f"nats.config has its former name {former}, but the server still runs under another")
    else:
        change = f"set server_name to {former}, its former name in the meta group"
        remedy = set_key((node,), "server_name", former, change)
    # under its former name the server keeps its replicas, so the restart is exempt from the prediction of losses
    commands = tuple(replace(step, is_prepared=True) if isinstance(step, Restart) else step for step in remedy.commands)
    return replace(remedy, commands=commands)


def replace_refused_name(cluster: Cluster, node: Node) -> Remedy | None:
    """Return the remedy for a peer whose server refuses its name, as one with a space from 2.11 on; else ``None``.

    Under another name the server is a new peer: it deletes its replicas, and the old peer counts until it is removed.
    So the steps are given only for a stopped node, and only while all others run and have its data. `fix` does not
    apply them, because the start cannot be undone.
    """
    old_name = node.peer_name
    new_name = "-".join(old_name.split())
    if new_name == old_name or peer_id(old_name) not in meta_peers(cluster):
        return None
    others = [other for other in cluster.nodes if other is not node]
    risks = lost_with(cluster, Operation.REPLACE, (node.name,))
    if risks or not node.is_down or not all(other.is_up and other.peer_name != new_name for other in others):
        losses = [risk.words for risk in risks if isinstance(risk, OnlyCopy)]
        return Remedy(
            f"Run {node.name} with nats-server 2.10 until all nodes are up, and the others have copies of all its data",
            (),
            preconditions=("Do not change server_name before that: the server would delete its replicas",),
            follow_ups=(
                f"If {doctor_command('ok-to-stop', node.name)} agrees, upgrade it again",
                "Run the doctor again: it shows the steps for a new name",
            ),
            costs=(f"A new name would now lose {listing(losses, 3)}",) if losses else (),
        )
    rename = edit_file("nats.config", SettingChange("server_name", "set", new_name))
    return Remedy(
        f"Set server_name to {new_name} on {node.name}, and start it",
        on_each((node.name,), rename, PREPARED_START),
        Risk.DISRUPTIVE,
        follow_ups=(f"Run the doctor again. A new name is a new peer, so the old peer {old_name} must be removed",),
        costs=("It deletes its replicas, and gets them from the other nodes once the old peer is removed",),
    )


def _set_free_name(cluster: Cluster, node: str) -> Remedy:
    """Return the remedy that sets a server name which no other node has.

    It proposes the node's name in the report, which is usually that of its directory. If that name is taken or has
    unusable characters, the operator must choose one.
    """
    change = "set a server_name that no other node has"
    taken_names = {other.server_name.value for other in cluster.nodes if isinstance(other.server_name, Seen)}
    is_usable = node.isprintable() and " " not in node and "/" not in node
    if node in taken_names or not is_usable:
        return edit("nats.config", (node,), change)
    return set_key((node,), "server_name", node, f"{change}, such as {node}")


def _is_pending(node: Node, name: str) -> bool:
    """Tell whether nats.config has a name that the server does not run under yet."""
    setting = effective.effective_settings(node).get(effective.SERVER_NAME)
    return setting is not None and setting.written is not None and setting.written.value == name != setting.value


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
