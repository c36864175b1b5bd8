"""Compares the streams of a restore point with the store of their node, after the server's sweep."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Collection
from contextlib import suppress
from itertools import chain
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
    """Return the store of which a restore point was made."""
    return f"{posixpath.dirname(point)}/jetstream"


async def compare_point(
    shell: NodeShell, point: str, cluster: Cluster, node: Node, assigned: Collection[StreamKey]
) -> tuple[KeptStream, ...]:
    """Return the streams of a restore point. Each is lost unless there is evidence that its data is still there.

    ``assigned`` are the streams that the meta group knew before the start. Any other must be there unchanged.
    """
    store = store_beside(point)
    witness = witness_of(point)
    kept = await list_streams(shell, point)
    present = await list_streams(shell, store, is_in_use=True)
    consumers = reported_consumers(*cluster.nodes)
    served_consumers = {(consumer.account, consumer.stream, consumer.name) for consumer in consumers}
    lost = set()
    for key, files in kept.items():
        files_now = present.get(key, StreamFiles())
        folder_now = f"{store}/{key.account}/streams/{key.name}"
        deleted_consumers = {
            name for name in files.lasting_consumers if f"obs/{name}/{witness}" not in files_now.witnesses
        }
        copy = _KeptCopy(shell, f"{point}/{key.account}/streams/{key.name}", files, key)
        is_same_directory = witness in files_now.witnesses and not deleted_consumers
        if is_same_directory and files_now.extent >= files.extent:
            is_whole = key in assigned or await copy.is_on_all_replicas(cluster)
        elif key not in assigned:
            is_whole = False
        elif is_same_directory and await copy.has_only_shrunk(folder_now, cluster):
            is_whole = True
        else:
            # a client can purge a stream, and a server can delete its replica in order to copy it again
            has_consumers = all((key.account, key.name, name) in served_consumers for name in deleted_consumers)
            can_refill = has_consumers and deleted_consumers <= files.replicated_consumers
            is_explained = is_same_directory or (can_refill and await copy.is_replicated())
            is_whole = is_explained and await copy.is_served(cluster)
        if is_whole and witness in files_now.witnesses:
            is_whole = not await copy.was_cut_at_damage(folder_now, files_now)
        if not is_whole:
            lost.add(key)
    if lost:
        for key, deleted_at in (await _deletions_by_clients(shell, store, node)).items():
            # an older entry concerns an earlier stream of that name
            if key in lost and key in assigned and deleted_at >= kept[key].changed_at:
                lost.remove(key)
    return tuple(KeptStream(key.account, key.name, is_lost=key in lost) for key in sorted(kept))


class _KeptCopy(Struct, frozen=True):
    """The directory of one stream in a restore point."""

    shell: NodeShell
    folder: str
    files: StreamFiles
    key: StreamKey

    async def is_replicated(self) -> bool:
        """Tell whether it is known to be one of several replicas."""
        config = await self.shell.read(f"{self.folder}/meta.inf") or b""
        return b'"num_replicas":' in config and b'"num_replicas":1' not in config

    async def has_only_shrunk(self, present_folder: str, cluster: Cluster) -> bool:
        """Tell whether the files alone explain a smaller stream: its messages have expired, or it was compacted."""
        last = await last_message(self.shell, self.folder, self.files)
        if last is None or not last.sequence:
            return False
        config = await self.shell.read(f"{self.folder}/meta.inf") or b""
        # a message with a TTL of its own can outlive the limit
        max_age = None if b'"allow_msg_ttl":true' in config else _MAX_AGE.search(config)
        if max_age and last.at + int(max_age[1]) / _NANOSECONDS < cluster.observed_at:
            return True
        block = await self.shell.read(f"{present_folder}/{self.files.blocks[-1]}") or b""
        return raft_state.is_readable(block) and last in raft_state.records(block)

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
        """Tell whether the present block is the kept one up to an offset, and a damaged record follows there."""
        paths = (f"{self.folder}/{block}", f"{present_folder}/{block}")
        content = await read_cut(self.shell, *paths, offset, _USUAL_RECORD_BYTES)
        if not content or content.startswith(COMPRESSED):
            return False
        if "meta.key" in self.files.files:
            # no record can be read, but a compaction hardly ever leaves just the start of a block
            return offset > 0
        length = int.from_bytes(content[:4], "little") % HAS_HEADERS
        if length > len(content):
            content = await read_cut(self.shell, *paths, offset, length)
        number = int(posixpath.basename(block).removesuffix(".blk"))
        return bool(MessageBlock(content[: length or None], self.key.name, number, plain_checksums).damage)

    async def is_served(self, cluster: Cluster) -> bool:
        """Tell whether a leader serves this same stream, at least up to the last kept message."""
        stream = cluster.stream(self.key.account, self.key.name)
        last = await last_message(self.shell, self.folder, self.files)
        if stream is None or stream.state is None or not stream.by_leader or last is None:
            return False
        state = stream.state
        # a stream that began again can reach the same sequence, but only with newer messages
        began_again = state.first_sequence <= last.sequence and state.first_at > last.at + _ROUNDING_SECONDS
        return state.created_at <= last.at and state.last_sequence >= last.sequence and not began_again

    async def is_on_all_replicas(self, cluster: Cluster) -> bool:
        """Tell whether no replica of the stream can be shorter than this copy.

        A client that creates an unassigned stream before the sweep gets the old directories as replicas. Their new Raft
        group takes them for equal, so a shorter one can lead.
        """
        stream = cluster.stream(self.key.account, self.key.name)
        if stream is None or stream.config.num_replicas == 1 or not (stream.listed_by or stream.assigned):
            return True
        states = chain.from_iterable(map(reported_streams, cluster.nodes))
        ends = [state.last_sequence for state in states if StreamKey(state.account, state.config.name) == self.key]
        if len(ends) < stream.config.num_replicas:
            return False
        last = await last_message(self.shell, self.folder, self.files)
        return min(ends) >= (max(ends) if last is None else last.sequence)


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
        assignments = raft_state.assignments(snapshot, await _blocks(shell, f"{meta_folder}/msgs"))
    except raft_state.RaftStateError:
        return set()
    return {StreamKey(assignment.account, assignment.stream) for assignment in assignments}


async def _blocks(shell: NodeShell, folder: str) -> list[bytes]:
    return [await shell.read(f"{folder}/{name}") or b"" for name in block_names(await shell.names(folder))]


async def _deletions_by_clients(shell: NodeShell, store: str, node: Node) -> dict[StreamKey, float]:
    """Return the times of the deletions in the log of the meta group. A sweep leaves no such entry."""
    if isinstance(node.system_account, Missing):
        return {}
    folder = f"{store}/{node.system_account.value}/_js_/_meta_/msgs"
    with suppress(NodeFailed, raft_state.RaftStateError):
        blocks = await _blocks(shell, folder)
        return {StreamKey(*key): deleted_at for key, deleted_at in raft_state.deletions(blocks).items()}
    return {}
