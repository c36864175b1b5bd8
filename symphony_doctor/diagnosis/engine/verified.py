"""Sums up what `verify` has read, and which streams it has left out."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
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
    # An ordinary diagnosis reads some replicas too. Only `verify` marks its results as requested, and records the
    # stream names that the user gave.
    request = next((store for store in stores.values() if store.is_requested), None)
    if request is None:
        return None
    all_replicas = list(chain.from_iterable(store.copies for store in stores.values()))
    # ``unverified`` is the reason why a replica could not be read
    read_replicas = [replica for replica in all_replicas if replica.unverified is None]
    return Verified(
        nodes=tuple(name for name, store in stores.items() if _was_any_read(store.copies)),
        streams=len({(replica.account, replica.stream) for replica in read_replicas}),
        copies=len(read_replicas),
        size=sum(replica.size for replica in read_replicas),
        unchecked=sum(replica.unchecked for replica in read_replicas),
        # the replicated streams of which a replica was read, but not compared with another
        alone=_count_uncompared_streams(cluster, read_replicas),
        skipped=_skipped_streams(cluster, request.names, all_replicas),
    )


def _was_any_read(replicas: Iterable[StoredCopy]) -> bool:
    return any(replica.unverified is None for replica in replicas)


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
    skipped += _streams_not_on_disk(cluster, requested_names, replicas)
    # an account without a known name is shown by the start of its key
    with_names = ((account_name(cluster, account) or account[:8], name, reason) for account, name, reason in skipped)
    return tuple(dict.fromkeys(with_names))


def _streams_not_on_disk(
    cluster: Cluster, requested_names: tuple[str, ...], replicas: list[StoredCopy]
) -> Iterator[tuple[str, str, Missing]]:
    """Yield the account key, the name and the reason for each requested stream that has none of the stored replicas.

    Either its files are on a node that was not read, or it has memory storage and so no files at all.
    """
    streams_on_disk = {(replica.account, replica.stream) for replica in replicas}
    for stream in cluster.streams:
        if is_named(stream.name, requested_names) and (stream.account, stream.name) not in streams_on_disk:
            reason = _ELSEWHERE if stream.config.is_file else _IN_MEMORY
            yield stream.account, stream.name, reason
