"""Replicas whose stores lack messages, while their servers do not report them (DL011)."""

from __future__ import annotations

from symphony_doctor.api import (
    Cluster,
    Doctor,
    EvidenceEntry,
    Finding,
    Gap,
    Iterator,
    Kind,
    Node,
    Remedy,
    Severity,
    check,
    plural,
)
from symphony_doctor.internal_api import gaps_of, has_system_key, incomplete_replicas, node_finding

from ..common.causes import DIVIDED
from ..common.wording import verb
from .data_loss_wording import MAX_EVIDENCE, stream_names


@check(
    "DL011",
    name="new-replica-not-compared",
    severity=Severity.WARNING,
    needs=(Kind.STORE,),
    explained_by=DIVIDED,
    protects_data=True,
)
def new_replica_not_compared(cluster: Cluster) -> Iterator[Finding | Gap]:
    """The store of a node lacks messages that most replicas have, and the repair needs the system account.

    What it means: the node has lost a message block, has repeated a purge, has stopped storing messages, or has copied
    only a part of an interest stream into an empty store. Its replica can still count as current. The missing messages
    are lost once it leads the stream or a consumer, as after the restart of another node.

    How it is seen: the server does not report its replicas, because the doctor has neither the system account nor a
    monitoring port. So the doctor compares the sequences of every replicated stream in the stores of the running
    nodes, from msgs/index.db and the blocks that are newer. A message counts as missing if two readings lack it, a
    majority still has it in the second, and no limit or expiry can have removed it. This needs the files of all
    replicas, without encryption.

    What else it could be: the directories are copies from different times. Or the server has just started, and has not
    begun to catch up.

    By hand: restart no other node. Compare the number of messages on all servers, with
    `nats server request jetstream --streams` and credentials of the system account.

    Verify: with the system account, `symphony-doctor run` shows no JS016.
    """
    yield from gaps_of(cluster, Kind.STORE)
    for node in cluster.nodes:
        if streams := incomplete_replicas(node):
            subject = f"{verb(len(streams), 'Stream', 'Streams')} {stream_names(streams)}"
            yield node_finding(
                title=f"{subject} {verb(len(streams), 'lacks', 'lack')} messages in the store of {node.name}",
                detail=f"Do not restart another node yet. Most replicas have messages that {node.name} lacks. These "
                "can be lost if it becomes the leader.",
                nodes=(node.name,),
                evidence=_evidence(node),
                remedies=_comparison_remedy(cluster),
                severity=Severity.ERROR,
            )


def _evidence(node: Node) -> Iterator[EvidenceEntry]:
    incomplete = [copy for copy in node.stored_copies.get().counted if copy.is_faulty]
    for copy in incomplete[:MAX_EVIDENCE]:
        missing = copy.affected
        folder = f"{node.stored_copies.where}/{copy.account}/streams/{copy.stream}/msgs"
        actual = f"{plural(missing.count, 'message')} missing, sequences {missing.first} to {missing.last}"
        yield EvidenceEntry(node.name, folder, "the messages that most replicas have", actual)


def _comparison_remedy(cluster: Cluster) -> Remedy:
    """Return the remedy that lets the doctor compare the replicas."""
    if has_system_key(cluster, or_operator=True):
        return Remedy("Compare the replicas, with the system account", (), needs_system_account=True)
    return Remedy("Compare the replicas, with credentials of the system account", (Doctor("run", ("--creds", "FILE")),))
