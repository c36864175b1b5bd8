"""Sums up what `verify` has read, and which streams it has left out."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from typing import Final

from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import Missing, Reason, Seen
from symphony_doctor.model.lookup import account_name
from symphony_doctor.model.overview import Verified
from symphony_doctor.model.stored_copy import is_named

_IN_MEMORY: Final = Missing.of(Reason.NOT_READ, "a memory stream", "has no files, and no request reads one replica")
_ELSEWHERE: Final = Missing.of(Reason.NO_DIRECTORY)


def verified_of(cluster: Cluster) -> Verified | None:
    """Return the sums; ``None`` unless a verification was requested."""
    stores = {node.name: node.stored_copies.value for node in cluster.nodes if isinstance(node.stored_copies, Seen)}
    requested = next((each for each in stores.values() if each.is_requested), None)
    if requested is None:
        return None
    every = [copy for each in stores.values() for copy in each.copies]
    read = [each for each in every if each.unverified is None]
    single = (cluster.stream(each.account, each.stream) for each in read if not each.compared)
    failed = ((each.account, each.stream, each.unverified) for each in every if each.unverified is not None)
    absent = _without_copy(cluster, requested.names, {(each.account, each.stream) for each in every})
    return Verified(
        nodes=tuple(name for name, each in stores.items() if any(copy.unverified is None for copy in each.copies)),
        streams=len({(each.account, each.stream) for each in read}),
        copies=len(read),
        size=sum(each.size for each in read),
        unchecked=sum(each.unchecked for each in read),
        alone=len({(each.account, each.name) for each in single if each is not None and each.config.num_replicas > 1}),
        skipped=tuple(
            dict.fromkeys((account_name(cluster, key) or key[:8], name, why) for key, name, why in (*failed, *absent))
        ),
    )


def _without_copy(
    cluster: Cluster, names: tuple[str, ...], found: Collection[tuple[str, str]]
) -> Iterator[tuple[str, str, Missing]]:
    for each in cluster.streams:
        if is_named(each.name, names) and (each.account, each.name) not in found:
            yield each.account, each.name, _ELSEWHERE if each.config.is_file else _IN_MEMORY
