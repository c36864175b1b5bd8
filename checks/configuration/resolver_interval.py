"""The interval at which resolvers compare what they hold."""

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
    intervals = {
        node: Seen(resolver.interval or timing.RESOLVER_SYNC, resolver.where)
        for node, seen in configs.items()
        if (resolver := seen.value.resolver) is not None and resolver.kind == "full"
    }
    long = tuple(sorted(node for node, seen in intervals.items() if seen.value > most_seconds))
    odd = differing(groups({node: seen for node, seen in intervals.items() if node not in long}, float))
    is_lost = len(odd) == 1 and not long and _has_only_value(cluster, odd[0], intervals.keys())
    if is_lost:
        odd = tuple(sorted(intervals.keys() - set(odd)))
    nodes = tuple(sorted({*long, *odd}))
    if not nodes:
        return
    others = {seen.value for node, seen in intervals.items() if node not in nodes}
    # the interval of the others, or the longest that is right where all are concerned
    value = _words(others.pop() if len(others) == 1 else most_seconds)
    wrong = [name for name in nodes if _words(intervals[name].value) != value]
    remedy = set_key(wrong, _KEY, value, f'set interval: "{value}" in the resolver block')
    shown = {node: _words(seen.value) for node, seen in intervals.items()}
    what = f"is above {_words(most_seconds)}" if long else "differs from the other nodes"
    finding = node_finding(
        title=f"The resolver interval on {listing(long or odd)} {what}",
        detail="A new account may take this long to reach the other nodes.",
        subject=Subject("setting", "nats.config/resolver.interval"),
        nodes=nodes,
        evidence=side_by_side(intervals, shown, f"the same on all nodes, at most {_words(most_seconds)}"),
        remedies=replace(remedy, is_choice=True) if is_lost else if_outvoted(cluster, Kind.NATS_CONFIG, odd, remedy),
    )
    usual = sorted(intervals.keys() - set(nodes))
    chosen = [name for name in odd if setting_of(node_of(cluster, name), _KEY) is not None]
    changed = () if long or is_lost else changed_on_purpose(cluster, "nats.config", chosen, usual)
    onward = (
        spread(cluster, "nats.config", _KEY, sources, [name for name in shown if shown[name] != shown[sources[0]]])
        for sources in by_key((shown[name], name) for name in changed).values()
    )
    yield as_choice(finding, changed, usual, *onward) if changed else finding


def _has_only_value(cluster: Cluster, holder: str, names: Iterable[str]) -> bool:
    """Tell whether the other nodes have the default interval, because later edits removed or spoiled theirs."""
    others = [name for name in names if name != holder]
    resolvers = {name: node_of(cluster, name).nats_config.get().resolver for name in (holder, *others)}
    with_interval = [name for name, resolver in resolvers.items() if resolver is not None and resolver.interval]
    return with_interval == [holder] and are_all_newer(cluster, "nats.config", others, holder)


def _words(seconds: float) -> str:
    return f"{seconds / 60:g}m" if seconds % 60 == 0 else f"{seconds:g}s"
