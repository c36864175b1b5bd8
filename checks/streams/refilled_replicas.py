"""Replicas of interest streams that were copied into a new store, and that nothing has compared (DL011)."""

from __future__ import annotations

from symphony_doctor.api import (
    Cluster,
    Doctor,
    Finding,
    Gap,
    Iterator,
    Kind,
    Node,
    Remedy,
    Severity,
    StreamKey,
    check,
)
from symphony_doctor.internal_api import gaps_of, has_system_key, node_finding, one_sample, uncompared_replicas

from ..common.causes import DIVIDED
from ..common.wording import time_words, verb
from .data_loss_wording import stream_evidence, stream_names


@one_sample("the times in a store do not change")
@check(
    "DL011",
    name="new-replica-not-compared",
    severity=Severity.WARNING,
    needs=(Kind.STORE,),
    explained_by=DIVIDED,
    protects_data=True,
)
def new_replica_not_compared(cluster: Cluster) -> Iterator[Finding | Gap]:
    """A node has copied an interest stream into a new store, and the doctor cannot compare that replica.

    What it means: the node was added, or started empty after the loss of its disk or volume. A server drops the
    messages of an interest stream that it copies before it has their consumers. Its replica still counts as current.
    The dropped messages are lost once it leads the stream or a consumer, as after the restart of another node.

    How it is seen: no server reports its replicas, because the doctor has neither the system account nor a monitoring
    port. The store of the node is newer (Created in _meta_/meta.inf) than a message in the store of another node. This
    needs the files of both nodes, without encryption. The doctor reads the first two blocks of up to 20 streams.

    What else it could be: the copy is complete, as it is in most cases. The finding ends once the doctor can compare
    the replicas, or the blocks with the older messages are removed.

    By hand: restart no other node. Compare the number of messages on all servers, with
    `nats server request jetstream --streams` and credentials of the system account.

    Verify: with the system account, `symphony-doctor run` shows no JS016.
    """
    yield from gaps_of(cluster, Kind.STORE)
    for node in cluster.nodes:
        if streams := uncompared_replicas(cluster, node):
            yield _finding(cluster, node, streams)


def _finding(cluster: Cluster, node: Node, streams: tuple[StreamKey, ...]) -> Finding:
    store = node.store.get()
    began = time_words(store.began_at)
    subject = f"{verb(len(streams), 'Interest stream', 'Interest streams')} {stream_names(streams)}"
    return node_finding(
        title=f"{subject} may lack messages on {node.name}, which started with an empty store",
        detail=f"Do not restart another node yet. The store of {node.name} began at {began}. A new replica can drop "
        "earlier messages, which are lost if it becomes the leader.",
        nodes=(node.name,),
        evidence=stream_evidence(node.name, store.path, f"a comparison of the messages from before {began}", streams),
        remedies=_compare(cluster),
    )


def _compare(cluster: Cluster) -> Remedy:
    """Return the remedy that lets the doctor compare the replicas."""
    if has_system_key(cluster, or_operator=True):
        return Remedy("Compare the replicas, with the system account", (), needs_system_account=True)
    return Remedy("Compare the replicas, with credentials of the system account", (Doctor("run", ("--creds", "FILE")),))
