"""Streams that a restore has closed, and has not opened again."""

from __future__ import annotations

from symphony_doctor.api import (
    Cluster,
    EvidenceEntry,
    Finding,
    Gap,
    Iterator,
    Kind,
    Remedy,
    RequestEffect,
    Severity,
    Stream,
    check,
)
from symphony_doctor.internal_api import cluster_finding, gaps_of

from ..common.streams import subject_of
from ..remedies.commands import show
from .data_loss_restore_points import lost_streams
from .data_loss_wording import distinct_streams

_CLOSED_SUBJECT_PREFIX = '"_symphony_doctor.closed.'
"""The beginning of the only subject of a closed stream, as JSON."""


@check(
    "JS035",
    name="restore-unfinished",
    severity=Severity.ERROR,
    needs=(Kind.STREAMS,),
    affects_requests=RequestEffect.CERTAIN,
)
def restore_unfinished(cluster: Cluster) -> Iterator[Finding | Gap]:
    """The doctor began to restore a stream, and did not finish: the stream accepts no messages.

    What it means: `symphony-doctor backup restore` was interrupted, or it failed. The stream does not have its
    subjects, so publishers get no response. It may have only a part of its messages.

    How it is seen: the subject of the stream begins with _symphony_doctor.closed. The doctor sets it while it restores
    or replaces a stream.

    What else it could be: a doctor that is restoring the stream right now.

    By hand: run the same `symphony-doctor backup restore` again. Do not change the subjects yourself.

    Verify: `nats stream info STREAM` shows the former subjects.
    """
    yield from gaps_of(cluster, Kind.STREAMS)
    # DL009 continues the restore of the streams that come from a restore point
    from_restore_points = {(key.account, key.name) for key in distinct_streams(lost_streams(cluster).values())}
    for stream in cluster.streams:
        # a stream is closed while a restore has replaced its subjects
        if (stream.account, stream.name) in from_restore_points or not _is_closed(stream):
            continue
        replica_nodes = sorted(stream.listed_by or stream.directories)
        yield cluster_finding(
            title=f"The restore of stream {stream.name} is not finished",
            detail="The stream will accept no messages until then, and may have only a part of its data.",
            subject=subject_of(stream),
            evidence=(
                EvidenceEntry(node, "subjects of the stream", "its own subjects", stream.config.shown["subjects.0"])
                # one entry is enough, because the subjects belong to the whole stream
                for node in replica_nodes[:1]
            ),
            remedies=Remedy(
                "Run the same symphony-doctor backup restore again, which continues where it stopped",
                (show("stream", "info", name=stream.name),),
                condition="it is not running any more",
            ),
        )


def _is_closed(stream: Stream) -> bool:
    """Tell whether a restore has replaced the subjects of a stream, so that no client can publish to it."""
    settings = stream.config.settings
    return any(path == "subjects.0" and value.startswith(_CLOSED_SUBJECT_PREFIX) for path, value in settings)
