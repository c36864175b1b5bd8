"""The reads of a diagnosis that have timed out. A check can overlook one, so they are taken from the evidence too."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.evidence import Evidence, Missing, Reason, Seen, State
from symphony_doctor.model.finding import Gap
from symphony_doctor.model.reason import SLOW_READS
from symphony_doctor.model.report import CheckResult

_TIMEOUTS: Final = SLOW_READS | {Reason.REQUEST_TIMED_OUT, Reason.LOG_TIMED_OUT}


def timeouts_of(cluster: Cluster, results: Iterable[CheckResult]) -> tuple[Gap, ...]:
    """Return the first timeout of each node; that of its log only if there is no other.

    That a node which is down does not respond is a finding, and not a reason for missing ones.
    """
    down = {node.name for node in cluster.nodes if node.is_down}
    gaps = [Gap(node.name, missing) for node in cluster.nodes for missing in _failures(node)]
    for result in results:
        gaps.extend(gap for gap in result.gaps if gap.node not in down)
    first: dict[str | None, Gap] = {}
    for gap in sorted(gaps, key=lambda gap: gap.missing.reason is Reason.LOG_TIMED_OUT):
        if gap.missing.reason in _TIMEOUTS and gap.missing.state is State.TIMED_OUT:
            first.setdefault(gap.node, gap)
    return tuple(first.values())


def _failures(node: Node) -> Iterator[Missing]:
    """Yield why evidence of a node is missing or incomplete."""
    if node.is_down and isinstance(node.nats_config, Missing):
        return
    parts: list[Evidence[object]] = [node.nats_config, node.symphony_config, node.account_files]
    parts += (node.stream_directories, node.store, node.log)
    if isinstance(node.store, Seen):
        parts.append(node.store.value.meta)
    if not node.is_down:
        parts += (node.server, node.routes, node.jetstream, node.meta_group, node.health, node.ping)
    for part in parts:
        missing = part.lacking if isinstance(part, Seen) else part
        if missing is not None:
            yield missing
