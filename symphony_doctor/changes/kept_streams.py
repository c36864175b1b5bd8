"""Compares the streams of a restore point with the store of their node, after the server's orphan cleanup."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Collection
from contextlib import suppress
from typing import Final

from msgspec import Struct

from symphony_doctor.formats.nats import raft_state
from symphony_doctor.formats.nats.message_block import COMPRESSED, HAS_HEADERS, MessageBlock, plain_checksums
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.evidence import Missing
from symphony_doctor.model.lookup import reported_consumers, reported_streams
from symphony_doctor.model.restore_points import KeptStream, witness_of
from symphony_doctor.operations.restore_points import StreamFiles, list_streams, read_cut
from symphony_doctor.operations.shell import NodeFailed, NodeShell
from symphony_doctor.safety.node_store import StreamKey
from symphony_doctor.sources.node.store import block_names

_ROUNDING_SECONDS: Final = 0.001
_NANOSECONDS: Final = 10**9
_USUAL_RECORD_BYTES: Final = 64 * 1024
_MAX_AGE: Final = re.compile(rb'"max_age":([1-9]\d*)')


def store_beside(point: str) -> str:
    """Return the path of the store from which a restore point was made. Both are in the same directory."""
    return f"{posixpath.dirname(point)}/jetstream"


async def compare_point(
    shell: NodeShell, point: str, cluster: Cluster, node: Node, assigned: Collection[StreamKey]
) -> tuple[KeptStream, ...]:
    """Compare the restore point at the path ``point`` with the node's store, and return its streams in sorted order.

    A stream is marked as lost unless there is evidence that its data is still there, or that a client has deleted it.
    ``assigned`` are the streams that the meta group knew before the node started.
    """
    store = store_beside(point)
    marker_name = witness_of(point)
    streams_in_point = await list_streams(shell, point)
    streams_in_store = await list_streams(shell, store, is_in_use=True)
    consumers = reported_consumers(*cluster.nodes)
    served_consumers = {(consumer.account, consumer.stream, consumer.name) for consumer in consumers}

    lost_streams = set()
    for key, files in streams_in_point.items():
        directory = f"{key.account}/streams/{key.name}"
        stream = _StreamInPoint(shell, f"{point}/{directory}", files, key, marker_name)
        files_now = streams_in_store.get(key, StreamFiles())
        has_survived = await stream.has_survived(
            f"{store}/{directory}", files_now, cluster, served_consumers, was_assigned=key in assigned
        )
        if not has_survived:
            lost_streams.add(key)

    if lost_streams:
        deletion_times = await _deletions_by_clients(shell, store, node)
        for key, deleted_at in deletion_times.items():
            # a deletion before the last change of the files concerns an earlier stream of that name
            if key in lost_streams and key in assigned and deleted_at >= streams_in_point[key].changed_at:
                lost_streams.remove(key)
    return tuple(KeptStream(key.account, key.name, is_lost=key in lost_streams) for key in sorted(streams_in_point))


class _StreamInPoint(Struct, frozen=True):
    """The directory of one stream in a restore point."""

    shell: NodeShell
    folder: str
    files: StreamFiles
    key: StreamKey
    marker_name: str
    """the empty file that was put into the live directories of the stream and its consumers before the start"""

    async def has_survived(
        self,
        present_folder: str,
        files_now: StreamFiles,
        cluster: Cluster,
        served_consumers: Collection[tuple[str, str, str]],
        *,
        was_assigned: bool,
    ) -> bool:
        """Tell whether there is evidence that the start of the node has lost no data of this stream.

        ``files_now`` are the stream's files in ``present_folder``, in the live store. ``served_consumers`` has the
        account, stream and name of each consumer that a server reports. A stream that the meta group did not know
        before the start (not ``was_assigned``) must still have its directory, and must not be smaller.
        """
        # a directory without its marker file was deleted, even if the server has created it again
        has_marker = self.marker_name in files_now.marker_files
        deleted_consumers = {
            name
            for name in self.files.persistent_consumers
            if f"obs/{name}/{self.marker_name}" not in files_now.marker_files
        }
        is_same_directory = has_marker and not deleted_consumers

        if is_same_directory and files_now.extent >= self.files.extent:
            is_whole = was_assigned or await self.is_on_all_replicas(cluster)
        elif not was_assigned:
            is_whole = False
        elif is_same_directory and await self.has_only_shrunk(present_folder, cluster):
            is_whole = True
        else:
            # a client can purge a stream, and a server can delete its replica in order to copy it again
            are_served = all((self.key.account, self.key.name, name) in served_consumers for name in deleted_consumers)
            can_refill_consumers = are_served and deleted_consumers <= self.files.replicated_consumers
            is_explained = is_same_directory or (can_refill_consumers and await self.is_replicated())
            is_whole = is_explained and await self.is_served(cluster)

        if is_whole and has_marker:
            # the tests above see only the end of the stream
            return not await self.was_cut_at_damage(present_folder, files_now)
        return is_whole

    async def is_replicated(self) -> bool:
        """Tell whether the stream's meta.inf shows that it has several replicas."""
        config = await self.shell.read(f"{self.folder}/meta.inf") or b""
        return b'"num_replicas":' in config and b'"num_replicas":1' not in config

    async def has_only_shrunk(self, present_folder: str, cluster: Cluster) -> bool:
        """Tell whether the files alone explain why the stream in ``present_folder`` is smaller than this copy.

        They do if even the copy's last message has expired, or if that message is still there, as after a compaction.
        """
        last = await last_message(self.shell, self.folder, self.files)
        if last is None or not last.sequence:
            return False  # the copy is unreadable, or has no message to look for
        config = await self.shell.read(f"{self.folder}/meta.inf") or b""
        # a message with a TTL of its own can outlive the limit
        max_age_match = None if b'"allow_msg_ttl":true' in config else _MAX_AGE.search(config)
        if max_age_match:
            max_age_seconds = int(max_age_match[1]) / _NANOSECONDS
            if last.at + max_age_seconds < cluster.observed_at:
                return True
        last_block = self.files.blocks[-1]
        present_content = await self.shell.read(f"{present_folder}/{last_block}") or b""
        return raft_state.is_readable(present_content) and last in raft_state.records(present_content)

    async def was_cut_at_damage(self, present_folder: str, files_now: StreamFiles) -> bool:
        """Tell whether the server has cut an earlier block at a damaged record, with all the messages that follow.

        It does so when it reads all blocks, as after a crash. Blocks also shrink and go when clients remove messages.
        """
        for block in self.files.blocks[:-1]:
            size_now = files_now.files[block].size if block in files_now.files else 0
            if size_now < self.files.files[block].size and await self._is_damaged_at(block, size_now, present_folder):
                return True
        return False

    async def _is_damaged_at(self, block: str, offset: int, present_folder: str) -> bool:
        """Tell whether the server has truncated a message block at ``offset`` because the record there is damaged.

        The block in ``present_folder`` must equal the start of the restore point's copy, in which the record is tested.
        """
        backup_path = f"{self.folder}/{block}"
        present_path = f"{present_folder}/{block}"
        removed_bytes = await read_cut(self.shell, backup_path, present_path, offset, _USUAL_RECORD_BYTES)
        # no bytes are returned if the block has changed in another way than by a truncation
        if not removed_bytes or removed_bytes.startswith(COMPRESSED):
            return False
        is_encrypted = "meta.key" in self.files.files
        if is_encrypted:
            # no record can be read, but a compaction hardly ever leaves just the start of a block
            return offset > 0
        # a record begins with its length, whose highest bit tells whether the message has headers
        record_length = int.from_bytes(removed_bytes[:4], "little") % HAS_HEADERS
        if record_length > len(removed_bytes):
            removed_bytes = await read_cut(self.shell, backup_path, present_path, offset, record_length)
        record = removed_bytes[:record_length] if record_length else removed_bytes
        block_number = int(posixpath.basename(block).removesuffix(".blk"))
        return bool(MessageBlock(record, self.key.name, block_number, plain_checksums).damage)

    async def is_served(self, cluster: Cluster) -> bool:
        """Tell whether a leader serves this same stream, at least up to the last message in the restore point."""
        stream = cluster.stream(self.key.account, self.key.name)
        last = await last_message(self.shell, self.folder, self.files)
        if stream is None or stream.state is None or not stream.by_leader or last is None:
            return False
        state = stream.state
        # a stream that began again can reach the same sequence, but only with newer messages
        began_again = state.first_sequence <= last.sequence and state.first_at > last.at + _ROUNDING_SECONDS
        return state.created_at <= last.at and state.last_sequence >= last.sequence and not began_again

    async def is_on_all_replicas(self, cluster: Cluster) -> bool:
        """Tell whether no replica of a formerly unassigned stream can be shorter than the restore point's copy.

        A client that creates such a stream before the orphan cleanup gets the old directories as replicas. Their new
        Raft group takes them for equal, so a shorter one can lead.
        """
        stream = cluster.stream(self.key.account, self.key.name)
        if stream is None or not (stream.listed_by or stream.assigned):
            return True  # no client has created it
        if stream.config.num_replicas == 1:
            return True
        stream_key = (self.key.account, self.key.name)
        last_sequences: list[int] = []
        for node in cluster.nodes:
            replicas = (state for state in reported_streams(node) if (state.account, state.config.name) == stream_key)
            last_sequences.extend(replica.last_sequence for replica in replicas)
        if len(last_sequences) < stream.config.num_replicas:
            return False  # a replica that was not reported can be shorter
        last = await last_message(self.shell, self.folder, self.files)
        # if the copy cannot be read, all replicas must at least end at the same sequence
        required_sequence = max(last_sequences) if last is None else last.sequence
        return min(last_sequences) >= required_sequence


async def last_message(shell: NodeShell, folder: str, files: StreamFiles) -> raft_state.Record | None:
    """Return the last message in a stream's folder, with sequence 0 if it is empty; ``None`` if it cannot be read."""
    for block in reversed(files.blocks):
        content = await shell.read(f"{folder}/{block}") or b""
        if not raft_state.is_readable(content):
            return None
        if last := raft_state.last_record(content):
            return last
    return raft_state.Record(0, files.changed_at + 1.0, b"")


async def logged_streams(shell: NodeShell, meta_folder: str) -> set[StreamKey]:
    """Return the streams in the meta log of a stopped node; none if it cannot be read. Raises ``NodeFailed``."""
    _, name = raft_state.newest_snapshot(await shell.names(f"{meta_folder}/snapshots"))
    snapshot = await shell.read(f"{meta_folder}/snapshots/{name}") if name else None
    try:
        assignments = raft_state.assignments(snapshot, await _read_blocks(shell, f"{meta_folder}/msgs"))
    except raft_state.RaftStateError:
        return set()
    return {StreamKey(assignment.account, assignment.stream) for assignment in assignments}


async def _read_blocks(shell: NodeShell, folder: str) -> list[bytes]:
    return [await shell.read(f"{folder}/{name}") or b"" for name in block_names(await shell.names(folder))]


async def _deletions_by_clients(shell: NodeShell, store: str, node: Node) -> dict[StreamKey, float]:
    """Return when clients have deleted streams, from the node's meta log. It is empty if that cannot be read.

    The orphan cleanup of a server leaves no such entry.
    """
    if isinstance(node.system_account, Missing):
        return {}
    folder = f"{store}/{node.system_account.value}/_js_/_meta_/msgs"
    with suppress(NodeFailed, raft_state.RaftStateError):
        blocks = await _read_blocks(shell, folder)
        return {StreamKey(*key): deleted_at for key, deleted_at in raft_state.deletions(blocks).items()}
    return {}
