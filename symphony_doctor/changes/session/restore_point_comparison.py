"""Compares the streams of a restore point with the store of their node, after the server's orphan cleanup."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Collection, Mapping
from contextlib import suppress
from typing import Final

from msgspec import Struct

from symphony_doctor.changes.nodes.restore_points import StreamFiles, list_streams, read_cut
from symphony_doctor.changes.nodes.shell import NodeFailed, NodeShell
from symphony_doctor.formats.nats import raft_state
from symphony_doctor.formats.nats.message_block import COMPRESSED, HAS_HEADERS, MessageBlock, plain_checksums
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.evidence import Missing
from symphony_doctor.model.lookup import reported_consumers, reported_streams
from symphony_doctor.model.restore_points import KeptStream, marker_file_name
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
    marker_name = marker_file_name(point)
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
        lost_streams -= _deleted_on_purpose(lost_streams.intersection(assigned), deletion_times, streams_in_point)
    return tuple(KeptStream(key.account, key.name, is_lost=key in lost_streams) for key in sorted(streams_in_point))


def _deleted_on_purpose(
    streams: set[StreamKey], deletion_times: Mapping[StreamKey, float], saved_files: Mapping[StreamKey, StreamFiles]
) -> set[StreamKey]:
    """Return those ``streams`` that a client deleted after the last change of their files in a restore point.

    If the files changed after the deletion, the client deleted an earlier stream that had the same name.
    """
    return {key for key in streams if key in deletion_times and deletion_times[key] >= saved_files[key].changed_at}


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

        Compare the stream's files in the restore point with ``files_now``, which are in ``present_folder`` in the
        live store:

        - If the directory of the stream or of a consumer was deleted, the peers must have refilled it.
        - If the stream is smaller, there must be a harmless reason, such as expiry.
        - Otherwise it has survived, but a stream that the meta group did not know must be complete on all replicas.

        ``was_assigned`` means that the meta group knew the stream before the start. Without that, the first two
        cases always count as a loss. ``served_consumers`` has the account, stream and name of each consumer that a
        server reports.
        """
        if not self._has_same_directories(files_now):
            is_whole = was_assigned and await self._is_refilled_by_peers(files_now, cluster, served_consumers)
        elif files_now.extent < self.files.extent:
            is_whole = was_assigned and await self._has_shrunk_harmlessly(present_folder, files_now, cluster)
        else:
            is_whole = was_assigned or await self.is_on_all_replicas(cluster)

        if is_whole and self.marker_name in files_now.marker_files:
            # the tests above look only at the end of the stream, so they miss messages lost from a damaged block
            return not await self.was_cut_at_damage(present_folder, files_now)
        return is_whole

    def _has_same_directories(self, files_now: StreamFiles) -> bool:
        """Tell whether the directories of the stream and of its persistent consumers were never deleted.

        The restore point put a marker file into each. If the server creates a directory again, the marker is missing.
        """
        return self.marker_name in files_now.marker_files and not self._deleted_consumers(files_now)

    def _deleted_consumers(self, files_now: StreamFiles) -> set[str]:
        """Return the persistent consumers whose directory has lost its marker file, and so was deleted."""
        return {
            name
            for name in self.files.persistent_consumers
            if f"obs/{name}/{self.marker_name}" not in files_now.marker_files
        }

    async def _has_shrunk_harmlessly(self, present_folder: str, files_now: StreamFiles, cluster: Cluster) -> bool:
        """Tell whether a smaller stream has lost nothing: its files show expiry or compaction, or it is still served.

        A stream that the cluster still serves from the same directory can be smaller because a client has purged it.
        """
        return await self.has_only_shrunk(present_folder, files_now, cluster) or await self.is_served(cluster)

    async def _is_refilled_by_peers(
        self, files_now: StreamFiles, cluster: Cluster, served_consumers: Collection[tuple[str, str, str]]
    ) -> bool:
        """Tell whether the peers can restore the directories of this stream that the server has deleted.

        A server can delete its replica in order to copy it again. That loses nothing if the stream and each deleted
        consumer are replicated, and the cluster still serves them.
        """
        deleted_consumers = self._deleted_consumers(files_now)
        are_served = all((self.key.account, self.key.name, name) in served_consumers for name in deleted_consumers)
        can_refill_consumers = are_served and deleted_consumers <= self.files.replicated_consumers
        return can_refill_consumers and await self.is_replicated() and await self.is_served(cluster)

    async def is_replicated(self) -> bool:
        """Tell whether the stream's meta.inf shows that it has several replicas."""
        config = await self.shell.read(f"{self.folder}/meta.inf") or b""
        return b'"num_replicas":' in config and b'"num_replicas":1' not in config

    async def has_only_shrunk(self, present_folder: str, files_now: StreamFiles, cluster: Cluster) -> bool:
        """Tell whether the files show a harmless reason why the stream is smaller now than in the restore point.

        Look at the last message in the restore point. If it has expired, so have all older ones. If it is still in
        the live store at ``present_folder``, the server has only compacted its files, or has fetched them again.
        """
        last = await last_message(self.shell, self.folder, self.files)
        if last is None or not last.sequence:
            return False  # the restore point is unreadable, or has no message to look for
        if await self._has_expired(last.at, cluster.observed_at):
            return True
        for block in reversed(files_now.blocks):
            content = await self.shell.read(f"{present_folder}/{block}") or b""
            if not raft_state.is_readable(content):
                return False
            records = list(raft_state.records(content))
            if any(record.sequence <= last.sequence for record in records):
                return last in records
        return False

    async def _has_expired(self, stored_at: float, now: float) -> bool:
        """Tell whether a message that was stored at ``stored_at`` is certain to have passed the stream's max_age."""
        config = await self.shell.read(f"{self.folder}/meta.inf") or b""
        if b'"allow_msg_ttl":true' in config:
            return False  # a message with a TTL of its own can outlive max_age
        max_age_match = _MAX_AGE.search(config)
        if not max_age_match:
            return False
        max_age_seconds = int(max_age_match[1]) / _NANOSECONDS
        return stored_at + max_age_seconds < now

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
        """Tell whether every replica has the last message of the restore point, for a stream that was unassigned.

        A client can create a stream of this name before the orphan cleanup deletes the old directories. The servers
        then reuse those directories as replicas. The new Raft group assumes that they are equal, so a replica with
        fewer messages can become the leader.
        """
        stream = cluster.stream(self.key.account, self.key.name)
        if stream is None or not (stream.listed_by or stream.assigned):
            return True  # no client has created it
        if stream.config.num_replicas == 1:
            return True
        last_sequences = self._reported_last_sequences(cluster)
        if len(last_sequences) < stream.config.num_replicas:
            return False  # a replica that was not reported can be shorter
        last = await last_message(self.shell, self.folder, self.files)
        # if the copy cannot be read, all replicas must at least end at the same sequence
        required_sequence = max(last_sequences) if last is None else last.sequence
        return min(last_sequences) >= required_sequence

    def _reported_last_sequences(self, cluster: Cluster) -> list[int]:
        """Return the last sequence of each replica of this stream that a server reports."""
        stream_key = (self.key.account, self.key.name)
        last_sequences: list[int] = []
        for node in cluster.nodes:
            replicas = (state for state in reported_streams(node) if (state.account, state.config.name) == stream_key)
            last_sequences.extend(replica.last_sequence for replica in replicas)
        return last_sequences


async def last_message(shell: NodeShell, folder: str, files: StreamFiles) -> raft_state.RaftRecord | None:
    """Return the last message in a stream's folder, with sequence 0 if it is empty; ``None`` if it cannot be read."""
    for block in reversed(files.blocks):
        content = await shell.read(f"{folder}/{block}") or b""
        if not raft_state.is_readable(content):
            return None
        if last := raft_state.last_record(content):
            return last
    return raft_state.RaftRecord(0, files.changed_at + 1.0, b"")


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
