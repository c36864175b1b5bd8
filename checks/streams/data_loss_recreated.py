"""Streams whose only replica was lost with its store, and that a server has created again (DL010)."""

from __future__ import annotations

from msgspec.structs import replace
from symphony_doctor.api import (
    ClaimKind,
    Cluster,
    Finding,
    Gap,
    Iterator,
    Kind,
    Node,
    Remedy,
    RequestEffect,
    Seen,
    Severity,
    StreamKey,
    check,
    plural,
)
from symphony_doctor.internal_api import gaps_of, node_finding, one_sample

from ..common.causes import anywhere, on_same_node
from ..common.wording import time_text, verb
from ..remedies.restoring import restore_from_backup
from .data_loss_wording import claim_on, stream_evidence, stream_names


@one_sample("the times in a store do not change")
@check(
    "DL010",
    name="only-replica-lost",
    severity=Severity.ERROR,
    needs=(Kind.STORE,),
    explained_by=(*anywhere("JS013", "DL009"), *on_same_node("RT004")),
    protects_data=True,
    affects_requests=RequestEffect.LIKELY,
)
def only_replica_lost(cluster: Cluster) -> Iterator[Finding | Gap]:
    """A stream lost its only replica with the store of a node, and came back empty.

    What it means: the node started with an empty store, as after the loss of its disk or volume. The meta group still
    assigned the stream to it, so the server created the stream again. It looks healthy and accepts writes, but it has
    none of its earlier messages.

    How it is seen: a file stream with one replica was created before its store (Created in _meta_/meta.inf). Its files
    are newer than the store, and it has no message, or its first message is newer too. Mirrors and streams with sources
    are exempt. The doctor cannot see this in an encrypted store, or after that first message is gone.

    What else it could be: the stream never had a message before, so that nothing is missing. Or the clock of the node
    was ahead at its first start.

    By hand: if the old disk still exists, stop the node and put it back. Otherwise restore the stream from a backup
    that is older than the store. To accept the loss, add replicas or mute the finding.

    Verify: `nats stream info STREAM` shows the earlier messages.
    """
    yield from gaps_of(cluster, Kind.STORE)
    for node in cluster.nodes:
        streams = recreated_on(node)
        if streams:
            yield _finding(cluster, node, streams)


def recreated_on(node: Node) -> tuple[StreamKey, ...]:
    """Return the streams with one replica that a node has created again without their messages."""
    recreated = node.store.value.recreated if isinstance(node.store, Seen) else ()
    return tuple(sorted(StreamKey(position.account, position.stream) for position in recreated))


def _finding(cluster: Cluster, node: Node, streams: tuple[StreamKey, ...]) -> Finding:
    """Return the finding that a node has created streams again without their messages.

    It calls the messages lost only if the node has no other store, restore point or disk that may have them.
    """
    store = node.store.get()
    began = time_text(store.began_at)
    # possible copies: another store of the node, a restore point, a store that was moved aside, or an unmounted disk
    may_have_copy = bool(store.unused or store.restore_points or store.replaced or store.unmounted)
    counted_streams = plural(len(streams), "stream")
    if may_have_copy:
        title = f"{counted_streams} with one replica came back empty on {node.name}"
        outcome = "are not in it"
    else:
        title = f"{node.name} lost the only replica of {counted_streams}, which came back empty"
        outcome = "are lost"
    return node_finding(
        title=title,
        detail=f"Its store is new since {began}. Any earlier messages of {stream_names(streams)} {outcome}.",
        nodes=(node.name,),
        evidence=stream_evidence(node.name, store.path, f"messages from before {began}", streams),
        remedies=(
            _restore(cluster, node, streams),
            Remedy(
                f"Accept the loss: add replicas to {verb(len(streams), 'it', 'them')} (JS001), or mute this finding",
                (),
                condition="no copy exists",
                is_alternative=True,
            ),
        ),
        claims=() if may_have_copy else (claim_on(ClaimKind.LOST, streams),),
    )


def _restore(cluster: Cluster, node: Node, streams: tuple[StreamKey, ...]) -> Remedy:
    """Return the remedy that restores streams. It names no backup that was made after the loss."""
    store = node.store.get()
    if isinstance(cluster.backups, Seen):
        backups = cluster.backups.value
        from_before_loss = tuple(backup for backup in backups.streams if backup.started_at < store.began_at)
        # the remedy chooses among the backups of the cluster, so give it a cluster with only the older ones
        cluster = replace(cluster, backups=replace(cluster.backups, value=replace(backups, streams=from_before_loss)))
    # a restore must replace the streams that came back empty, and so discards what they have received since
    with_new_messages = [
        StreamKey(position.account, position.stream) for position in store.recreated if position.last_sequence
    ]
    restore = restore_from_backup(cluster, streams, replaces=bool(with_new_messages))
    costs = (
        (f"The messages that {stream_names(with_new_messages)} received since the loss",) if with_new_messages else ()
    )
    return replace(restore, costs=(*restore.costs, *costs))
