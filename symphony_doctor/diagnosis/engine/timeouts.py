"""The reads of a diagnosis that have timed out. A check can overlook one, so they are taken from the evidence too."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.evidence import Evidence, EvidenceState, Missing, Reason, Seen
from symphony_doctor.model.finding import Gap
from symphony_doctor.model.reason import SLOW_READS
from symphony_doctor.model.report import CheckResult

_TIMEOUTS: Final = SLOW_READS | {Reason.REQUEST_TIMED_OUT, Reason.LOG_TIMED_OUT}


def timeouts_of(cluster: Cluster, results: Iterable[CheckResult]) -> tuple[Gap, ...]:
    """Return one gap for each node on which a read has timed out, from the node's evidence or the results of checks.

    The first timeout of a node is chosen, but a timeout of its log only if there is no other.
    """
    gaps = _all_gaps(cluster, results)
    gaps_with_logs_last = sorted(gaps, key=lambda gap: gap.missing.reason is Reason.LOG_TIMED_OUT)
    timeout_by_node: dict[str | None, Gap] = {}
    for gap in gaps_with_logs_last:
        # the reason must be a slow read or request, and the deadline must have ended it
        if gap.missing.reason in _TIMEOUTS and gap.missing.state is EvidenceState.TIMED_OUT:
            timeout_by_node.setdefault(gap.node, gap)
    return tuple(timeout_by_node.values())


def _all_gaps(cluster: Cluster, results: Iterable[CheckResult]) -> list[Gap]:
    """Return a gap for all evidence that the nodes lack, followed by the gaps that the checks have reported.

    The gaps of checks on a node that is down are left out, because a finding already says that it does not respond.
    """
    down_nodes = {node.name for node in cluster.nodes if node.is_down}
    gaps: list[Gap] = []
    for node in cluster.nodes:
        gaps.extend(Gap(node.name, missing) for missing in _missing_evidence(node))
    for result in results:
        gaps.extend(gap for gap in result.gaps if gap.node not in down_nodes)
    return gaps


def _missing_evidence(node: Node) -> Iterator[Missing]:
    """Yield the reason for each part of a node's evidence that is missing or incomplete.

    Of a node that is down, only the files count, and only if the doctor could read its nats.config.
    """
    if node.is_down and isinstance(node.nats_config, Missing):
        return
    parts: list[Evidence[object]] = [node.nats_config, node.symphony_config, node.account_files]
    parts += (node.stream_directories, node.store, node.log)
    if isinstance(node.store, Seen):
        parts.append(node.store.value.meta)
    if not node.is_down:
        parts += (node.server, node.routes, node.jetstream, node.meta_group, node.health, node.ping)
    for part in parts:
        # evidence that was read can still be incomplete; ``lacking`` then has the reason
        missing = part.lacking if isinstance(part, Seen) else part
        if missing is not None:
            yield missing
