"""The load of Raft on a server: the number of groups, the size of their logs, and the time of a meta snapshot."""

from __future__ import annotations

from symphony_doctor.api import (
    Cluster,
    EvidenceEntry,
    Finding,
    Gap,
    Iterator,
    Kind,
    RaftLog,
    Remedy,
    Severity,
    Subject,
    check,
    size_words,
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
    reported = yield from require(cluster, lambda node: node.jetstream)
    crowded = {node: seen.value.ha_assets for node, seen in servers.items() if seen.value.ha_assets > most_groups}
    if crowded:
        yield _too_many(crowded, most_groups)
    snapshots = {
        node: meta.snapshot
        for node, seen in reported.items()
        if (meta := seen.value.meta) is not None and meta.snapshot is not None
    }
    slow = {node: each.duration for node, each in snapshots.items() if each.duration > most_snapshot_seconds}
    if slow:
        yield _slow_snapshot(slow, most_snapshot_seconds)
    for node, seen in servers.items():
        meta_log = snapshots.get(node)
        logs = [*(seen.value.raft_logs or ())]
        logs += [RaftLog("", "_meta_", meta_log.pending_entries, meta_log.pending_bytes)] if meta_log else []
        if large := [each for each in logs if each.stored_bytes > most_log_bytes]:
            yield _large_logs(cluster, node, large, most_log_bytes)


def _too_many(groups: dict[str, int], most: int) -> Finding:
    count = len(groups)
    return node_finding(
        title=f"{listing(groups)} {verb(count, 'has', 'have up to')} {max(groups.values()):,} Raft groups",
        detail="Each replicated stream and consumer is one. After a restart, all of them will elect leaders at once.",
        subject=Subject("cluster", "Raft groups"),
        evidence=(EvidenceEntry(node, "VARZ", f"at most {most:,}", f"{each:,}") for node, each in groups.items()),
        remedies=_FIND_CONSUMERS,
    )


def _slow_snapshot(seconds: dict[str, float], most: float) -> Finding:
    return node_finding(
        title=f"The last meta snapshot took {max(seconds.values()):.1f} s on {listing(seconds)}",
        detail="Requests that create or change streams and consumers wait meanwhile, and clients may time out.",
        subject=Subject("cluster", "meta snapshot"),
        evidence=(EvidenceEntry(node, "JSZ", f"at most {most:g} s", f"{each:g} s") for node, each in seconds.items()),
        remedies=_FIND_CONSUMERS,
    )


def _large_logs(cluster: Cluster, node: str, logs: list[RaftLog], most: int) -> Finding:
    largest = max(logs, key=lambda each: each.stored_bytes)
    return node_finding(
        title=f"The Raft log of {_owner(cluster, node, largest)} on {node} has grown to "
        f"{size_words(largest.stored_bytes, is_short=True)}",
        detail="The server does not compact it. It can fill the disk, and will make the next start slow.",
        evidence=(
            EvidenceEntry(
                node, each.group, f"at most {most:,} bytes", f"{each.stored_bytes:,} bytes in {each.entries:,} entries"
            )
            for each in logs
        ),
        remedies=Remedy(
            f"Look for failed snapshots in the log of {node}, and remove their cause", read_log((node,), 100)
        ),
    )


def _owner(cluster: Cluster, name: str, log: RaftLog) -> str:
    streams = reported_streams(node_of(cluster, name))
    stream = next((each.config.name for each in streams if each.raft_group == log.group), None)
    return f"stream {stream}" if stream else f"group {log.group}" if log.account else "the meta group"
