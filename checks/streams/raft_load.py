"""The load of Raft on a server: the number of groups, the size of their logs, and the time of a meta snapshot."""

from __future__ import annotations

from symphony_doctor.api import (
    Cluster,
    EvidenceEntry,
    Finding,
    Gap,
    Iterator,
    JetStream,
    Kind,
    Mapping,
    RaftLog,
    Remedy,
    Seen,
    Server,
    Severity,
    Subject,
    check,
    format_size,
)
from symphony_doctor.internal_api import node_finding, node_of, reported_streams, require

from ..common.causes import DOWN, SLOW_SERVER, STORE_OUTDATED, anywhere
from ..common.wording import listing, verb
from ..remedies.commands import REPORT_JETSTREAM, read_log

_FIND_CONSUMERS = Remedy(
    "Delete the streams and consumers that are no longer used",
    (REPORT_JETSTREAM,),
    follow_ups=("Create short-lived consumers with 1 replica",),
)


@check(
    "JS034",
    name="raft-overloaded",
    severity=Severity.WARNING,
    needs=(Kind.SERVER, Kind.JETSTREAM),
    explained_by=(*STORE_OUTDATED, *DOWN, *SLOW_SERVER, *anywhere("CO003")),
    link="servers",
)
def raft_overloaded(
    cluster: Cluster, *, most_groups: int = 2000, most_log_bytes: int = 2**30, most_snapshot_seconds: float = 5
) -> Iterator[Finding | Gap]:
    """A server has too many Raft groups, a Raft log that is not compacted, or a slow meta snapshot.

    What it means: each replicated stream and consumer is a Raft group with its own heartbeats and elections. With
    thousands of them, a restart causes minutes without leaders. A large log fills the disk outside all JetStream
    limits, and the server replays it at its next start. During a meta snapshot, changes of streams and consumers wait.

    How it is seen: VARZ reports the groups (ha_assets). JSZ reports the log of the meta group and the duration of its
    last snapshot, from NATS 2.11.11 and 2.12.2. RAFTZ reports the logs of streams and consumers; the doctor requests it
    for the 4 accounts that have written the most. Servers normally compact a log at 8 MB.

    What else it could be: machines that are sized for this number of groups; raise most_groups then. A log also grows
    while a replica copies a large stream.

    By hand: delete unused streams and consumers. For a large log, read why the snapshots fail in the server's log.

    Verify: `nats server report jetstream` shows fewer streams and consumers, and `symphony-doctor run` no JS034.
    """
    servers = yield from require(cluster, lambda node: node.server)
    jetstreams = yield from require(cluster, lambda node: node.jetstream)

    if groups_by_node := _excessive_group_counts(servers, most_groups):
        yield _too_many_groups_finding(groups_by_node, most_groups)
    if seconds_by_node := _slow_meta_snapshots(jetstreams, most_snapshot_seconds):
        yield _slow_snapshot_finding(seconds_by_node, most_snapshot_seconds)
    for node, server in servers.items():
        logs = _raft_logs(server.value, jetstreams.get(node))
        large_logs = [log for log in logs if log.stored_bytes > most_log_bytes]
        if large_logs:
            yield _large_logs_finding(cluster, node, large_logs, most_log_bytes)


def _excessive_group_counts(servers: Mapping[str, Seen[Server]], max_groups: int) -> dict[str, int]:
    """Return the number of Raft groups of each node that has more than ``max_groups``."""
    return {node: seen.value.ha_assets for node, seen in servers.items() if seen.value.ha_assets > max_groups}


def _slow_meta_snapshots(jetstreams: Mapping[str, Seen[JetStream]], max_seconds: float) -> dict[str, float]:
    """Return the duration of the last meta snapshot of each node on which it took longer than ``max_seconds``."""
    seconds_by_node = {}
    for node, jetstream in jetstreams.items():
        meta = jetstream.value.meta
        if meta is not None and meta.snapshot is not None and meta.snapshot.duration > max_seconds:
            seconds_by_node[node] = meta.snapshot.duration
    return seconds_by_node


def _raft_logs(server: Server, jetstream: Seen[JetStream] | None) -> list[RaftLog]:
    """Return the Raft logs that a server reports: those of streams and consumers, then that of the meta group.

    The log of the meta group belongs to no account. It consists of the entries that its last snapshot does not cover.
    """
    logs = list(server.raft_logs or ())
    meta = jetstream.value.meta if jetstream is not None else None
    if meta is not None and meta.snapshot is not None:
        logs.append(RaftLog("", "_meta_", meta.snapshot.pending_entries, meta.snapshot.pending_bytes))
    return logs


def _too_many_groups_finding(groups_by_node: dict[str, int], max_groups: int) -> Finding:
    """Return one finding on all nodes that have more than ``max_groups`` Raft groups."""
    have = verb(len(groups_by_node), "has", "have up to")
    return node_finding(
        title=f"{listing(groups_by_node)} {have} {max(groups_by_node.values()):,} Raft groups",
        detail="Each replicated stream and consumer is one. After a restart, all of them will elect leaders at once.",
        subject=Subject("cluster", "Raft groups"),
        evidence=(
            EvidenceEntry(node, "VARZ", f"at most {max_groups:,}", f"{groups:,}")
            for node, groups in groups_by_node.items()
        ),
        remedies=_FIND_CONSUMERS,
    )


def _slow_snapshot_finding(seconds_by_node: dict[str, float], max_seconds: float) -> Finding:
    """Return one finding on all nodes whose last meta snapshot took longer than ``max_seconds``."""
    return node_finding(
        title=f"The last meta snapshot took {max(seconds_by_node.values()):.1f} s on {listing(seconds_by_node)}",
        detail="Requests that create or change streams and consumers wait meanwhile, and clients may time out.",
        subject=Subject("cluster", "meta snapshot"),
        evidence=(
            EvidenceEntry(node, "JSZ", f"at most {max_seconds:g} s", f"{seconds:g} s")
            for node, seconds in seconds_by_node.items()
        ),
        remedies=_FIND_CONSUMERS,
    )


def _large_logs_finding(cluster: Cluster, node: str, logs: list[RaftLog], max_bytes: int) -> Finding:
    """Return the finding on the Raft logs of a node that exceed ``max_bytes``. Its title names the largest."""
    largest = max(logs, key=lambda log: log.stored_bytes)
    expected = f"at most {max_bytes:,} bytes"
    return node_finding(
        title=f"The Raft log of {_describe_group(cluster, node, largest)} on {node} has grown to "
        f"{format_size(largest.stored_bytes, is_short=True)}",
        detail="The server does not compact it. It can fill the disk, and will make the next start slow.",
        evidence=(
            EvidenceEntry(node, log.group, expected, f"{log.stored_bytes:,} bytes in {log.entries:,} entries")
            for log in logs
        ),
        remedies=Remedy(
            f"Look for failed snapshots in the log of {node}, and remove their cause", read_log((node,), 100)
        ),
    )


def _describe_group(cluster: Cluster, node: str, log: RaftLog) -> str:
    """Name what a Raft log belongs to: a stream, another group of an account such as a consumer, or the meta group."""
    streams = reported_streams(node_of(cluster, node))
    stream_name = next((state.config.name for state in streams if state.raft_group == log.group), None)
    if stream_name:
        return f"stream {stream_name}"
    return f"group {log.group}" if log.account else "the meta group"
