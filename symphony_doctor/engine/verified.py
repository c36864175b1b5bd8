"""Sums up what `verify` has read, and which streams it has left out."""

from __future__ import annotations

from itertools import chain
from typing import Final

from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import Missing, Reason, Seen
from symphony_doctor.model.lookup import account_name
from symphony_doctor.model.overview import Verified
from symphony_doctor.model.stored_copy import StoredCopy, is_named

_IN_MEMORY: Final = Missing.of(Reason.NOT_READ, "a memory stream", "has no files, and no request reads one replica")
_ELSEWHERE: Final = Missing.of(Reason.NO_DIRECTORY)


def verified_of(cluster: Cluster) -> Verified | None:
    """Sum up the stored replicas that `verify` has read on all nodes. Return ``None`` if it was not requested."""
    stores = {node.name: node.stored_copies.value for node in cluster.nodes if isinstance(node.stored_copies, Seen)}
    # a diagnosis reads some replicas too; only the results of `verify` are marked as requested, with the stream names
    request = next((store for store in stores.values() if store.is_requested), None)
    if request is None:
        return None
    all_replicas = list(chain.from_iterable(store.copies for store in stores.values()))
    # ``unverified`` is the reason why a replica could not be read
    read_replicas = [replica for replica in all_replicas if replica.unverified is None]
    read_nodes = []
    for name, store in stores.items():
        if any(replica.unverified is None for replica in store.copies):
            read_nodes.append(name)
    return Verified(
        nodes=tuple(read_nodes),
        streams=len({(replica.account, replica.stream) for replica in read_replicas}),
        copies=len(read_replicas),
        size=sum(replica.size for replica in read_replicas),
        unchecked=sum(replica.unchecked for replica in read_replicas),
        # the replicated streams of which a replica was read, but not compared with another
        alone=_count_uncompared_streams(cluster, read_replicas),
        skipped=_skipped_streams(cluster, request.names, all_replicas),
    )


def _count_uncompared_streams(cluster: Cluster, read_replicas: list[StoredCopy]) -> int:
    """Count the streams with several replicas of which one was read, but not compared with another."""
    streams = (cluster.stream(replica.account, replica.stream) for replica in read_replicas if not replica.compared)
    replicated_streams = (stream for stream in streams if stream is not None and stream.config.num_replicas > 1)
    return len({(stream.account, stream.name) for stream in replicated_streams})


def _skipped_streams(
    cluster: Cluster, requested_names: tuple[str, ...], replicas: list[StoredCopy]
) -> tuple[tuple[str, str, Missing], ...]:
    """Return the account's name, the stream's name and the reason for each requested stream that was not verified.

    Either the read of a replica failed, or no directory that the doctor has read contains the stream.
    """
    skipped = [
        (replica.account, replica.stream, replica.unverified) for replica in replicas if replica.unverified is not None
    ]
    streams_on_disk = {(replica.account, replica.stream) for replica in replicas}
    for stream in cluster.streams:
        if is_named(stream.name, requested_names) and (stream.account, stream.name) not in streams_on_disk:
            # its files are on a node that was not read, or it has memory storage and no files
            reason = _ELSEWHERE if stream.config.is_file else _IN_MEMORY
            skipped.append((stream.account, stream.name, reason))
    # an account without a known name is shown by the start of its key
    with_names = ((account_name(cluster, account) or account[:8], name, reason) for account, name, reason in skipped)
    return tuple(dict.fromkeys(with_names))
