"""A meta group that elects leaders again and again."""

from __future__ import annotations

from symphony_doctor.api import (
    Cluster,
    Finding,
    Gap,
    Iterator,
    Kind,
    LogEvent,
    LogKind,
    ReadLog,
    Remedy,
    RequestEffect,
    Severity,
    Subject,
    check,
)
from symphony_doctor.internal_api import items_of, last_start, node_finding, require

from ..common.causes import DIVIDED, LESS_REDUNDANT, SLOW_SERVER, anywhere
from ..common.ongoing_complaints import logged_lines, recent_events
from ..common.wording import minute_text
from ..remedies.commands import LIST_SERVERS


@check(
    "JS019",
    name="meta-leader-unstable",
    severity=Severity.WARNING,
    needs=(Kind.LOG,),
    explained_by=(
        *anywhere("QU001"),
        *DIVIDED,
        *LESS_REDUNDANT,
        *SLOW_SERVER,
        *anywhere("RT010", "SV008", "RT001", "RT004", "RT006", "JS006", "JS017"),
    ),
    link="servers",
    affects_requests=RequestEffect.LIKELY,
)
def meta_leader_unstable(
    cluster: Cluster, *, least_elections: float = 6, lasts_seconds: float = 300, recent_seconds: float = 1800
) -> Iterator[Finding | Gap]:
    """The meta group elects a new leader repeatedly.

    What it means: during each election, streams cannot be created or changed. A leader is replaced if the others do not
    receive its heartbeats for some seconds, so the streams of that node are affected too.

    How it is seen: the log of a node contains 'new metadata leader' at least least_elections times over lasts_seconds
    or longer, with less than an hour between them, and the last time within recent_seconds. One election for each start
    of a server is not counted.

    What else it could be: an administrator moves the leader, as before an upgrade.

    By hand: look for the node that was the leader before each election, and check its processor, disk and network.

    Verify: the log contains no further 'new metadata leader'.
    """
    logs = yield from require(cluster, lambda node: node.log)
    # a log event sums up a series of equal lines, here one for each election
    elections_by_node = {
        node: elections
        for node, elections in recent_events(cluster, logs, LogKind.META_LEADER, recent_seconds)
        if _is_unstable(cluster, elections, least_elections, lasts_seconds)
    }
    if not elections_by_node:
        return

    longest_series = max(elections_by_node.values(), key=lambda elections: elections.count)
    first_node = next(iter(elections_by_node))
    yield node_finding(
        title=f"The meta group elected {longest_series.count} leaders in {minute_text(longest_series.lasted or 0.0)}",
        detail="The leaders may respond too slowly. During each election, streams cannot be created or changed.",
        subject=Subject("cluster", "meta leader"),
        evidence=logged_lines(elections_by_node.items(), "a leader that stays"),
        remedies=Remedy(
            "Find out which node was the leader before each election, and check its load and its network",
            (LIST_SERVERS, ReadLog(grep=("metadata leader",), node=first_node)),
        ),
    )


def _is_unstable(cluster: Cluster, elections: LogEvent, least_elections: float, lasts_seconds: float) -> bool:
    """Tell whether a series of elections is long and large enough. Each start of a server excuses one election."""
    if elections.lasted is None or elections.lasted < lasts_seconds:
        return False
    return elections.count - _count_starts_during(cluster, elections) >= least_elections


def _count_starts_during(cluster: Cluster, elections: LogEvent) -> int:
    """Count the starts of all servers since the first of these elections. Each start can cause an election."""
    since = elections.first_at or 0.0
    total = 0
    for node in cluster.nodes:
        # the last start and each log can show the same starts, so only the highest count is added
        node_starts = int(last_start(node) >= since)
        for log in items_of(node.log):
            logged_starts = sum(started_at >= since for started_at in log.starts)
            node_starts = max(node_starts, logged_starts)
        total += node_starts
    return total
