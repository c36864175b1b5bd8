"""Replicas that may lack messages, while no server reports its replicas (DL011)."""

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
from symphony_doctor.internal_api import (
    gaps_of,
    has_system_key,
    node_finding,
    one_sample,
    replicas_with_gaps,
    uncompared_replicas,
)

from ..common.causes import DIVIDED
from ..common.wording import time_text, verb
from .data_loss_wording import stream_evidence, stream_names


@one_sample("the times in a store do not change, and the source reads suspect blocks twice")
@check(
    "DL011",
    name="new-replica-not-compared",
    severity=Severity.WARNING,
    needs=(Kind.STORE,),
    explained_by=DIVIDED,
    protects_data=True,
)
def new_replica_not_compared(cluster: Cluster) -> Iterator[Finding | Gap]:
    """A replica may lack messages, and only the system account can confirm that.

    What it means: the node started with an empty store, or without a part of a stream's message blocks. In an empty
    store, a server drops the messages of an interest stream that it copies before it has their consumers. After the
    loss of a block, it continues with the remaining messages. In both cases its replica counts as current. The missing
    messages are lost once it leads the stream or a consumer, as after the restart of another node.

    How it is seen: no server reports its replicas, because the doctor has neither the system account nor a monitoring
    port. The store of the node is newer (Created in _meta_/meta.inf) than a message of an interest stream in the store
    of another node. For that, the doctor reads the first two blocks of up to 20 streams. Or the server has logged at
    its last start that it rebuilds the index of a stream, and its blocks lack messages that a majority stores. For
    that, the doctor compares up to 50 streams of up to 1 MB, or 256 MB if the file of an earlier block is missing. Both
    need the files of the other nodes, without encryption.

    What else it could be: a copy in a new store is complete, as it is in most cases. Or the other nodes have removed
    the messages too, and have not saved their index yet. The finding ends once the doctor can compare the replicas, or
    the blocks with these messages are removed.

    By hand: restart no other node. Compare the number of messages on all servers, with
    `nats server request jetstream --streams` and credentials of the system account.

    Verify: with the system account, `symphony-doctor run` shows no JS016.
    """
    yield from gaps_of(cluster, Kind.STORE)
    for node in cluster.nodes:
        # the interest streams that it has copied into a new store, or else the streams whose blocks have gaps
        streams = uncompared_replicas(cluster, node)
        if not streams:
            continue
        is_loss_of_blocks = streams == replicas_with_gaps(node)
        if is_loss_of_blocks:
            yield _lost_blocks_finding(cluster, node, streams)
        else:
            yield _new_store_finding(cluster, node, streams)


def _lost_blocks_finding(cluster: Cluster, node: Node, streams: tuple[StreamKey, ...]) -> Finding:
    """Return the finding that a node has rebuilt the index of streams whose message blocks lack messages."""
    subject = f"{verb(len(streams), 'Stream', 'Streams')} {stream_names(streams)}"
    return node_finding(
        title=f"{subject} may lack messages on {node.name}, which has rebuilt an index",
        detail=f"Do not restart another node yet. The message blocks of {node.name} lack messages that other nodes "
        "store. These can be lost if it becomes the leader.",
        nodes=(node.name,),
        evidence=stream_evidence(node.name, node.store.get().path, "the messages that other nodes store", streams),
        remedies=_comparison_remedy(cluster),
    )


def _new_store_finding(cluster: Cluster, node: Node, streams: tuple[StreamKey, ...]) -> Finding:
    """Return the finding that a node's new store may have dropped earlier messages of interest streams."""
    store = node.store.get()
    began = time_text(store.began_at)
    subject = f"{verb(len(streams), 'Interest stream', 'Interest streams')} {stream_names(streams)}"
    return node_finding(
        title=f"{subject} may lack messages on {node.name}, which started with an empty store",
        detail=f"Do not restart another node yet. The store of {node.name} began at {began}. A new replica can drop "
        "earlier messages, which are lost if it becomes the leader.",
        nodes=(node.name,),
        evidence=stream_evidence(node.name, store.path, f"a comparison of the messages from before {began}", streams),
        remedies=_comparison_remedy(cluster),
    )


def _comparison_remedy(cluster: Cluster) -> Remedy:
    """Return the remedy that lets the doctor compare the replicas."""
    if has_system_key(cluster, or_operator=True):
        return Remedy("Compare the replicas, with the system account", (), needs_system_account=True)
    return Remedy("Compare the replicas, with credentials of the system account", (Doctor("run", ("--creds", "FILE")),))
