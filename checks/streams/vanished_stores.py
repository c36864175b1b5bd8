"""Stores that vanished under running servers, where the other nodes cannot simply replace them."""

from __future__ import annotations

from symphony_doctor.api import (
    Cluster,
    EvidenceEntry,
    Finding,
    Gap,
    Iterator,
    Kind,
    RequestEffect,
    Seen,
    Severity,
    Subject,
    check,
)
from symphony_doctor.internal_api import VanishedStores, gaps_of, node_finding, one_sample

from ..common.causes import DIVIDED
from ..common.wording import listing, verb
from ..remedies.paths import storage_of
from ..remedies.vanished import vanished_store_remedies

_MAX_EVIDENCE = 200


@one_sample("a server never removes its own store while it runs")
@check(
    "DL008",
    name="store-vanished",
    severity=Severity.CRITICAL,
    needs=(Kind.STORE, Kind.STREAMS),
    explained_by=DIVIDED,
    protects_data=True,
    affects_requests=RequestEffect.LIKELY,
)
def store_vanished(cluster: Cluster) -> Iterator[Finding | Gap]:
    """The store of a running server has vanished, and a plain restart would lose data.

    What it means: the store was deleted, moved or unmounted. The server works for a while with the files that it has
    open, and then its writes fail. If a majority restarts with empty stores, even one node at a time, it can outvote
    the node with the data. A consumer that such a server leads skips the messages that it cannot read. The log names
    it in 'Received an error looking up message for consumer'.

    How it is seen: the directory that a running server uses is missing or empty. This concerns so many nodes that the
    others have no quorum, or only this node had a stream or a consumer, or its disk in /etc/fstab is not mounted.
    JS038 reports a vanished store that the other nodes can fill again, and DL004 one that the doctor finds elsewhere.

    What else it could be: another disk is mounted over the store.

    By hand: if the store still exists somewhere, put it back. Otherwise stop the nodes without a store, and then an
    intact one. Copy its store to the others, and start all of them. Streams that only the vanished stores had are
    lost: try to back them up first.

    Verify: `nats server report jetstream` shows all streams, and all replicas current.
    """
    yield from gaps_of(cluster, Kind.STORE, Kind.STREAMS)
    vanished = VanishedStores(cluster)
    if not vanished.nodes:
        return
    risk = _risk_of_restart(cluster, vanished)
    if not risk:
        return  # JS038 reports a store that the other nodes can fill again
    count = len(vanished.names)
    names = listing(vanished.names)
    example_node = vanished.nodes[-1]  # the running nodes come last
    yield node_finding(
        title=f"The {verb(count, 'store', 'stores')} of {names} {verb(count, 'has', 'have')} vanished",
        detail=f"{storage_of(example_node)}/jetstream is missing or empty under the running server. {risk}.",
        subject=Subject("cluster", "vanished stores"),
        evidence=_evidence(vanished),
        remedies=vanished_store_remedies(cluster, vanished),
    )


def _evidence(vanished: VanishedStores) -> Iterator[EvidenceEntry]:
    """Yield the empty stores, and all that only they had. The title of a remedy names only the first few losses."""
    for node in vanished.nodes:
        yield EvidenceEntry(node.name, node.store.where, "a store", "missing or empty")
    for copy in vanished.only_copies()[:_MAX_EVIDENCE]:
        yield EvidenceEntry("cluster", f"account {copy.account}", "a copy in an intact store", f"none of {copy.words}")


def _risk_of_restart(cluster: Cluster, vanished: VanishedStores) -> str:
    """Return why the nodes with vanished stores must not restart empty; an empty string if no reason is known.

    ``vanished.nodes`` have lost their store directory, and ``vanished.others`` still have theirs. An empty restart
    is safe only if the others are a majority, and can refill every stream.
    """
    if unmounted := _unmounted_paths(vanished):
        return f"The disk for {listing(unmounted)} is not mounted"
    if not vanished.others:
        return "No store has the data, so a restart would lose it"
    other_nodes = listing(node.name for node in vanished.others)
    if len(vanished.others) < cluster.majority:
        return f"After a plain restart, even of one node at a time, empty stores can outvote {other_nodes}"
    # the streams and the positions of consumers that only the vanished stores had
    only_copies = [copy.words for copy in vanished.only_copies()]
    if only_copies:
        return f"A restart would lose {listing(only_copies, 3)}"
    if _lacks_intact_quorum(vanished):
        return f"Some streams have no quorum of intact replicas on {other_nodes}"
    return ""


def _unmounted_paths(vanished: VanishedStores) -> list[str]:
    """Return the distinct paths of the vanished stores whose disk is not mounted."""
    stores = [node.store.value for node in vanished.nodes if isinstance(node.store, Seen)]
    return list(dict.fromkeys(store.unmounted for store in stores if store.unmounted))


def _lacks_intact_quorum(vanished: VanishedStores) -> bool:
    """Tell whether several stores have vanished, and the others were all read but cannot refill every stream."""
    are_other_stores_read = all(isinstance(node.store, Seen) for node in vanished.others)
    return len(vanished.nodes) > 1 and are_other_stores_read and not vanished.can_peers_refill
