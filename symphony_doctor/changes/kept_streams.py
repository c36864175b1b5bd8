"""Compares the streams of a restore point with the store of their node, after the server's sweep."""

from __future__ import annotations

import posixpath
from collections.abc import Collection
from contextlib import suppress

from symphony_doctor.formats.nats import raft_state
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.evidence import Missing
from symphony_doctor.model.restore_points import KeptStream, witness_of
from symphony_doctor.operations.restore_points import StreamFiles, list_streams
from symphony_doctor.operations.shell import NodeFailed, NodeShell
from symphony_doctor.safety.node_store import StreamKey
from symphony_doctor.sources.node.store import block_names


def store_beside(point: str) -> str:
    """Return the store of which a restore point was made."""
    return f"{posixpath.dirname(point)}/jetstream"


async def compare_point(
    shell: NodeShell, point: str, cluster: Cluster, node: Node, assigned: Collection[StreamKey]
) -> tuple[KeptStream, ...]:
    """Return the streams of a restore point. Each is lost unless there is evidence that its data is still there.

    ``assigned`` are the streams that the meta group knew before the start. Only those can a client have deleted.
    """
    store = store_beside(point)
    witness = witness_of(point)
    kept = await list_streams(shell, point)
    present = await list_streams(shell, store, is_in_use=True)
    lost = set()
    for key, files in kept.items():
        files_now = present.get(key, StreamFiles())
        deleted_consumers = {
            name for name in files.lasting_consumers if f"obs/{name}/{witness}" not in files_now.witnesses
        }
        folder = f"{point}/{key.account}/streams/{key.name}"
        if witness in files_now.witnesses:
            has_messages = files_now.extent >= files.extent or await _is_served(shell, folder, files, cluster, key)
            is_whole = has_messages and not deleted_consumers
        else:
            # a server can delete its replica in order to copy it again
            can_refill = deleted_consumers <= files.replicated_consumers and await _is_replicated(shell, folder)
            is_whole = can_refill and await _is_served(shell, folder, files, cluster, key)
        if not is_whole:
            lost.add(key)
    if lost:
        for key, deleted_at in (await _deletions_by_clients(shell, store, node)).items():
            # an older entry concerns an earlier stream of that name
            if key in lost and key in assigned and deleted_at >= kept[key].changed_at:
                lost.remove(key)
    return tuple(KeptStream(key.account, key.name, is_lost=key in lost) for key in sorted(kept))


async def _is_replicated(shell: NodeShell, folder: str) -> bool:
    """Tell whether a stream directory is known to be one of several replicas."""
    config = await shell.read(f"{folder}/meta.inf") or b""
    return b'"num_replicas":' in config and b'"num_replicas":1' not in config


async def _is_served(shell: NodeShell, folder: str, files: StreamFiles, cluster: Cluster, key: StreamKey) -> bool:
    """Tell whether a leader serves the same stream that ``folder`` has, from its start up to its last message."""
    stream = cluster.stream(key.account, key.name)
    if stream is None or stream.state is None or not stream.by_leader:
        return False
    for block in reversed(files.blocks):
        content = await shell.read(f"{folder}/{block}") or b""
        if not raft_state.is_readable(content):
            return False
        if last := raft_state.last_record(content):
            state = stream.state
            # a stream that began again can reach the same sequence, but only with newer messages
            began_again = state.first_sequence <= last.sequence and state.first_at > last.at + 0.001
            return state.created_at <= last.at and state.last_sequence >= last.sequence and not began_again
    return True


async def _deletions_by_clients(shell: NodeShell, store: str, node: Node) -> dict[StreamKey, float]:
    """Return the times of the deletions in the log of the meta group. A sweep leaves no such entry."""
    if isinstance(node.system_account, Missing):
        return {}
    folder = f"{store}/{node.system_account.value}/_js_/_meta_/msgs"
    with suppress(NodeFailed, raft_state.RaftStateError):
        blocks = [await shell.read(f"{folder}/{name}") or b"" for name in block_names(await shell.names(folder))]
        return {StreamKey(*key): deleted_at for key, deleted_at in raft_state.deletions(blocks).items()}
    return {}
