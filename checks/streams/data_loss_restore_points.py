"""Streams that the doctor has kept beside a store: in restore points, and as second copies (DL009)."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from symphony_doctor.api import (
    Cluster,
    EvidenceEntry,
    Finding,
    Gap,
    Iterator,
    Kind,
    Missing,
    Reason,
    Remedy,
    RequestEffect,
    RestorePoint,
    Risk,
    Seen,
    Severity,
    Store,
    StreamKey,
    Subject,
    check,
    plural,
)
from symphony_doctor.internal_api import doctor_command, gaps_of, node_finding

from ..common.causes import anywhere
from ..common.wording import listing, verb
from .data_loss_wording import MAX_EVIDENCE, distinct_streams, stream_evidence, stream_names

_StreamsByPlace = Mapping[tuple[str, str], tuple[StreamKey, ...]]
"""Kept streams, by the name of their node and the path of their directory."""


@check(
    "DL009",
    name="streams-kept",
    severity=Severity.CRITICAL,
    needs=(Kind.STORE,),
    explained_by=anywhere("DL001"),
    protects_data=True,
    affects_requests=RequestEffect.LIKELY,
)
def streams_kept(cluster: Cluster) -> Iterator[Finding | Gap]:
    """The doctor has kept a copy of streams beside a store, and the cluster may lack their data.

    What it means: before a risky start, the doctor copies the streams at risk to a restore point. If the server has
    then deleted a stream, messages or a consumer, that copy can be the only one. A restore point without such a loss
    only takes up space. A second copy has other messages than the stream in the cluster, and is a warning.

    How it is seen: store_dir has a directory restore-point-* or second-copies.before-*, beside jetstream/.

    What else it could be: a command of the doctor is still running. Or the stream was deleted on purpose, after an
    interrupted command.

    By hand: `symphony-doctor fix` restores the streams with their consumers. It replaces a stream that has other
    messages only if you confirm its name, and saves it first. Only the owner of a stream can merge two copies. To read
    a copy, put a copy of its directory into `reader/jetstream/$G/streams/`, and run `nats-server -js -sd reader -a
    127.0.0.1 -p 14222`; it needs no credentials. To give up a copy, delete its directory ACCOUNT/streams/NAME.

    Verify: `nats stream ls -a` lists the streams, and the directory is gone.
    """
    yield from gaps_of(cluster, Kind.STORE)
    uncompared_points = []
    for node in cluster.nodes:
        if isinstance(node.store, Seen):
            yield from _unreadable_copies(node.name, node.store.value)
            yield from _report_second_copies(node.name, node.store.value)
            uncompared_points += _uncompared_restore_points(node.name, node.store.value)

    # these are the streams in restore points of which a server has deleted data
    lost = lost_streams(cluster)
    if lost:
        # the repair of lost streams also compares all other restore points, so those need no finding of their own
        yield _deleted_data_finding(cluster, lost)
    elif uncompared_points:
        yield _uncompared_finding(uncompared_points)


def _unreadable_copies(node_name: str, store: Store) -> Iterator[Gap]:
    """Yield a gap for each restore point or second copy beside a store whose directory could not be read."""
    for point in (*store.restore_points, *store.second_copies):
        if point.streams is None:
            yield Gap(node_name, Missing.of(Reason.UNKNOWN, point.path, detail="the streams that the doctor kept"))


def _report_second_copies(node_name: str, store: Store) -> Iterator[Finding]:
    """Yield one finding if the doctor has kept copies beside a store that have other messages than the cluster."""
    second_copies = {(node_name, copy.path): _lost_streams_in(copy) for copy in store.second_copies if copy.streams}
    if second_copies:
        yield _second_copies_finding(node_name, second_copies)


def _uncompared_restore_points(node_name: str, store: Store) -> list[EvidenceEntry]:
    """Return an entry for each restore point beside a store that has streams, none of which is marked as lost.

    The doctor removes a restore point once it has compared it with the cluster and found nothing missing. So a restore
    point that remains without a loss was not compared yet.
    """
    return [
        EvidenceEntry(node_name, point.path, "removed after a comparison", "not compared")
        for point in store.restore_points
        if point.streams and not _lost_streams_in(point)
    ]


def lost_streams(cluster: Cluster) -> _StreamsByPlace:
    """Return the streams in restore points of which a server has deleted data."""
    lost = {}
    for node in cluster.nodes:
        points = node.store.value.restore_points if isinstance(node.store, Seen) else ()
        for point in points:
            streams = _lost_streams_in(point)
            if streams:
                lost[node.name, point.path] = streams
    return lost


def _lost_streams_in(point: RestorePoint) -> tuple[StreamKey, ...]:
    return tuple(StreamKey(stream.account, stream.name) for stream in point.streams or () if stream.is_lost)


def _evidence(streams_by_place: _StreamsByPlace) -> list[EvidenceEntry]:
    entries: list[EvidenceEntry] = []
    for (node, path), streams in streams_by_place.items():
        entries += stream_evidence(node, path, "in the cluster", streams)
    return entries[:MAX_EVIDENCE]


def _deleted_data_finding(cluster: Cluster, lost: _StreamsByPlace) -> Finding:
    """Return the finding that servers deleted data, with the remedy that restores it from the restore points.

    If a stream has messages in the cluster, the operator must choose between replacing and merging them.

    ``lost`` has these streams by node and path of the restore point.
    """
    streams = distinct_streams(lost.values())
    nodes = tuple(dict.fromkeys(node for node, _ in lost))
    remedies = [
        Remedy(
            f"Restore {plural(len(streams), 'stream')} with {verb(len(streams), 'its', 'their')} consumers",
            (),
            Risk.DISRUPTIVE,
            action="stream.restore-kept",
            needs_system_account=True,
        )
    ]
    in_use = [key for key in streams if _has_messages(cluster, key)]
    if in_use:
        condition = f"the cluster has other messages in {stream_names(in_use)}"
        remedies += (
            Remedy(
                "Add --yes-destructive STREAM, to save the stream of the cluster and replace it with the kept copy",
                (),
                condition=condition,
            ),
            _merge_remedy(condition=f"{condition}, and you want to keep them", follow_ups=("Delete the kept copy",)),
        )
    return node_finding(
        title=f"{listing(nodes)} deleted data of {plural(len(streams), 'stream')}; the doctor has kept a copy",
        detail=f"A restore point may have the only complete copy of {stream_names(streams)}. Do not delete it.",
        subject=Subject("cluster", "kept streams"),
        nodes=nodes,
        evidence=_evidence(lost),
        remedies=remedies,
    )


def _merge_remedy(*, condition: str = "", follow_ups: tuple[str, ...]) -> Remedy:
    note = f"{doctor_command('checks explain DL009')} shows how to read the copy"
    return Remedy("Publish the missing messages again", (), condition=condition, follow_ups=follow_ups, notes=(note,))


def _has_messages(cluster: Cluster, key: StreamKey) -> bool:
    stream = cluster.stream(key.account, key.name)
    return stream is not None and stream.state is not None and stream.state.last_sequence > 0


def _uncompared_finding(points: Sequence[EvidenceEntry]) -> Finding:
    """Return the note on restore points that were not yet compared with their stores, given as evidence entries."""
    nodes = tuple(dict.fromkeys(point.source for point in points))
    return node_finding(
        title=f"{listing(nodes)} {verb(len(nodes), 'has', 'have')} a restore point that is not compared yet",
        detail="A command of the doctor is still running, or was interrupted. No kept stream is missing so far.",
        subject=Subject("cluster", "restore points"),
        evidence=points,
        remedies=Remedy(
            "Compare the restore point with the store, and remove it if nothing is missing",
            (),
            action="stream.compare-kept",
        ),
        severity=Severity.INFO,
    )


def _second_copies_finding(node: str, copies: _StreamsByPlace) -> Finding:
    """Return the warning that a node keeps second copies of streams, with other messages than the cluster has."""
    streams = distinct_streams(copies.values())
    return node_finding(
        title=f"{node} keeps a second copy of {stream_names(streams)}",
        detail="It can have acknowledged messages that the cluster lacks. Only the owner of a stream can merge them.",
        evidence=_evidence(copies),
        remedies=_merge_remedy(follow_ups=(f"Delete {listing(path for _, path in copies)} on {node}",)),
        severity=Severity.WARNING,
        is_independent=True,
    )
