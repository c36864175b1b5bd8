"""The interval at which the resolvers of the nodes compare their account JWTs."""

from __future__ import annotations

from collections.abc import Iterable

from msgspec.structs import replace
from symphony_doctor.api import (
    Cluster,
    DamagedFiles,
    Finding,
    Gap,
    Iterator,
    Kind,
    Mapping,
    NatsConfig,
    RequestEffect,
    Seen,
    Severity,
    Subject,
    check,
    groups,
)
from symphony_doctor.internal_api import by_key, node_finding, node_of, timing

from ..common.causes import on_same_node
from ..common.settings import setting_of
from ..common.terminating import require_staying
from ..common.unread import if_outvoted
from ..common.wording import differing, listing, side_by_side
from ..remedies.commands import set_key
from ..remedies.directions import as_choice, changed_on_purpose, spread
from .false_majority import are_all_newer

_KEY = "resolver.interval"


@check(
    "CF005",
    name="resolver-interval",
    severity=Severity.INFO,
    needs=(Kind.NATS_CONFIG,),
    explained_by=on_same_node("CF001", "CF004", "CF006"),
    affects_requests=RequestEffect.NONE,
    from_damaged_files=DamagedFiles.SETTINGS,
)
def resolver_interval(cluster: Cluster, *, most_seconds: float = 120.0) -> Iterator[Finding | Gap]:
    """The resolver interval is above 2 minutes, or differs between nodes.

    What it means: a new account works on all nodes only after this time ('Stale data after failover', specification,
    Troubleshooting).

    How it is seen: interval in the resolver block of nats.config. The server's default is 1 minute.

    What else it could be: a longer interval on purpose, because of a large number of accounts.

    By hand: set interval: "2m" or less, in quotes, on all nodes. A reload does not apply it, so restart one node at a
    time.

    Verify: `symphony-doctor run` with all nodes' directories shows no CF005.
    """
    configs = yield from require_staying(cluster, lambda node: node.configured("resolver.type", "resolver.interval"))
    intervals = _intervals_of_full_resolvers(configs)
    slow_nodes = tuple(sorted(name for name, interval in intervals.items() if interval.value > most_seconds))
    short_intervals = {name: interval for name, interval in intervals.items() if name not in slow_nodes}
    # among the allowed intervals, the nodes outside the largest group with equal values
    deviating_nodes = differing(groups(short_intervals, float))
    if slow_nodes:
        finding = _interval_finding(intervals, slow_nodes, deviating_nodes, most_seconds)
        yield _read_other_nodes_first(cluster, finding, deviating_nodes)
    elif deviating_nodes:
        yield _deviation_finding(cluster, intervals, deviating_nodes, most_seconds)


def _deviation_finding(
    cluster: Cluster, intervals: dict[str, Seen[float]], deviating_nodes: tuple[str, ...], max_seconds: float
) -> Finding:
    """Return the finding for resolver intervals that are all allowed, but differ from the majority on some nodes.

    Usually the majority is right. The exception is a single node that still sets an interval, while later edits have
    removed or spoiled the setting on all others. The finding is then about those other nodes.
    """
    if len(deviating_nodes) == 1 and _is_last_with_interval(cluster, deviating_nodes[0], intervals.keys()):
        majority = tuple(sorted(intervals.keys() - set(deviating_nodes)))
        finding = _interval_finding(intervals, slow_nodes=(), deviating_nodes=majority, max_seconds=max_seconds)
        (remedy,) = finding.remedies
        # a change of the majority is for the operator to decide, so `fix --yes` does not apply it
        return replace(finding, remedies=(replace(remedy, is_choice=True),))

    finding = _interval_finding(intervals, slow_nodes=(), deviating_nodes=deviating_nodes, max_seconds=max_seconds)
    # if unread nats.config files could change the majority, the remedy is to read those first
    finding = _read_other_nodes_first(cluster, finding, deviating_nodes)
    # the interval may have been changed on purpose, so copying it to the other nodes is offered too
    return _with_choice_of_interval(cluster, finding, intervals)


def _read_other_nodes_first(cluster: Cluster, finding: Finding, deviating_nodes: tuple[str, ...]) -> Finding:
    """Advise reading the remaining nats.config files first, if they could show that the deviating nodes are right."""
    (remedy,) = finding.remedies
    return replace(finding, remedies=if_outvoted(cluster, Kind.NATS_CONFIG, deviating_nodes, remedy))


def _interval_to_set(intervals: dict[str, Seen[float]], wrong_nodes: tuple[str, ...], max_seconds: float) -> float:
    """Return the interval on which all nodes but the wrong ones agree, or else the longest allowed one."""
    remaining_intervals = {interval.value for name, interval in intervals.items() if name not in wrong_nodes}
    return remaining_intervals.pop() if len(remaining_intervals) == 1 else max_seconds


def _intervals_of_full_resolvers(configs: Mapping[str, Seen[NatsConfig]]) -> dict[str, Seen[float]]:
    """Return the interval in seconds of each node with a full resolver. One that is not set is the server's default."""
    intervals = {}
    for name, config in configs.items():
        resolver = config.value.resolver
        if resolver is not None and resolver.kind == "full":
            intervals[name] = Seen(resolver.interval or timing.RESOLVER_SYNC, resolver.where)
    return intervals


def _interval_finding(
    intervals: dict[str, Seen[float]], slow_nodes: tuple[str, ...], deviating_nodes: tuple[str, ...], max_seconds: float
) -> Finding:
    """Return one finding for the nodes whose interval is too long, and those whose interval differs from the rest.

    The remedy sets the interval of the remaining nodes. If these have no common interval, it sets the longest allowed.
    """
    nodes = tuple(sorted({*slow_nodes, *deviating_nodes}))
    shown = {name: _duration_text(interval.value) for name, interval in intervals.items()}
    right_value = _duration_text(_interval_to_set(intervals, nodes, max_seconds))
    nodes_to_edit = [name for name in nodes if shown[name] != right_value]
    problem = f"is above {_duration_text(max_seconds)}" if slow_nodes else "differs from the other nodes"
    return node_finding(
        title=f"The resolver interval on {listing(slow_nodes or deviating_nodes)} {problem}",
        detail="A new account may take this long to reach the other nodes.",
        subject=Subject("setting", "nats.config/resolver.interval"),
        nodes=nodes,
        evidence=side_by_side(intervals, shown, f"the same on all nodes, at most {_duration_text(max_seconds)}"),
        remedies=set_key(nodes_to_edit, _KEY, right_value, f'set interval: "{right_value}" in the resolver block'),
    )


def _with_choice_of_interval(cluster: Cluster, finding: Finding, intervals: dict[str, Seen[float]]) -> Finding:
    """Let the operator choose between reverting an interval and copying it, if it may have been changed on purpose.

    ``finding`` names the nodes whose resolver interval differs from the usual one, and has the remedy that reverts it.
    A change may be on purpose if the node sets the interval itself, works, and has a newer nats.config than a usual
    node. Without such a node, the finding is returned unchanged.
    """
    usual_nodes = sorted(intervals.keys() - set(finding.nodes))
    nodes_with_setting = [name for name in finding.nodes if setting_of(node_of(cluster, name), _KEY) is not None]
    changed_nodes = changed_on_purpose(cluster, "nats.config", nodes_with_setting, usual_nodes)
    if not changed_nodes:
        return finding
    shown = {name: _duration_text(interval.value) for name, interval in intervals.items()}
    changed_nodes_by_value = by_key((shown[name], name) for name in changed_nodes)
    # for each new value, one remedy copies it to all nodes that have another
    copy_remedies = []
    for new_value, sources in changed_nodes_by_value.items():
        targets = [name for name, value in shown.items() if value != new_value]
        copy_remedies.append(spread(cluster, "nats.config", _KEY, sources, targets))
    return as_choice(finding, changed_nodes, usual_nodes, *copy_remedies)


def _is_last_with_interval(cluster: Cluster, candidate: str, names: Iterable[str]) -> bool:
    """Tell whether only ``candidate`` sets an interval, because later edits removed or spoiled that of the others."""
    others = [name for name in names if name != candidate]
    resolvers = {name: node_of(cluster, name).nats_config.get().resolver for name in (candidate, *others)}
    with_interval = [name for name, resolver in resolvers.items() if resolver is not None and resolver.interval]
    return with_interval == [candidate] and are_all_newer(cluster, "nats.config", others, candidate)


def _duration_text(seconds: float) -> str:
    return f"{seconds / 60:g}m" if seconds % 60 == 0 else f"{seconds:g}s"
