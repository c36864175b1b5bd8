"""Streams that the doctor began to scale, and did not finish."""

from __future__ import annotations

from symphony_doctor.api import (
    Cluster,
    EvidenceEntry,
    Finding,
    Gap,
    Iterator,
    Kind,
    Remedy,
    Risk,
    Severity,
    check,
    mark_in,
    plural,
)
from symphony_doctor.internal_api import cluster_finding, gaps_of

from ..common.streams import subject_of


@check("JS022", name="scaling-unfinished", severity=Severity.WARNING, transient=True, needs=(Kind.STREAMS,))
def scaling_unfinished(cluster: Cluster) -> Iterator[Finding | Gap]:
    """The doctor began to change the replicas of a stream, and did not finish.

    What it means: the doctor was interrupted while it scaled a stream, or started an empty node. An interest stream
    still has limits retention and keeps acknowledged messages. A mirror may not follow its origin. Consumers may have
    one replica only, or an outdated list of peers.

    How it is seen: the metadata of the stream contains the key symphony-doctor.scaling, which the doctor sets with its
    first request and removes with its last.

    What else it could be: a doctor that is scaling the stream right now.

    By hand: run `symphony-doctor fix`. Do not remove the key yourself: it is the only record of the retention.

    Verify: `nats stream info STREAM` shows the former retention, and no such key in the metadata.
    """
    yield from gaps_of(cluster, Kind.STREAMS)
    for stream in cluster.streams:
        # the value of the metadata key, which the doctor removes when it has finished
        scaling = mark_in(stream.config)
        if scaling is None:
            continue
        was_interest_stream = scaling.is_held
        if was_interest_stream:
            detail = "It has limits retention in place of interest retention, so it keeps acknowledged messages."
        elif stream.config.mirror or stream.config.sources:
            detail = "It may not follow its origin."
        else:
            detail = "Its consumers may have too few replicas."
        # any node with the stream will do as the source of the evidence
        replica_nodes = sorted(stream.listed_by or stream.directories)
        parameters = (("account", stream.account), ("stream", stream.name))
        yield cluster_finding(
            title=f"The scaling of stream {stream.name} to {plural(scaling.replicas, 'replica')} is not finished",
            detail=detail,
            subject=subject_of(stream),
            evidence=(
                EvidenceEntry(node, "metadata of the stream", "no key symphony-doctor.scaling", scaling.text)
                for node in replica_nodes[:1]
            ),
            remedies=Remedy("Finish the scaling", (), Risk.SAFE, "stream.finish-scaling", parameters),
        )
