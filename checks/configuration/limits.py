"""JetStream's limits and the resolver's block: what nats.config leaves to chance."""

from __future__ import annotations

import math
from collections.abc import Container

from msgspec.structs import replace
from symphony_doctor.api import (
    Cluster,
    DamagedFiles,
    EvidenceEntry,
    Finding,
    Gap,
    Iterator,
    JetStream,
    Kind,
    NatsConfig,
    Node,
    Seen,
    SettingChange,
    Severity,
    Subject,
    check,
    groups,
    size_words,
)
from symphony_doctor.internal_api import (
    by_key,
    effective,
    node_finding,
    node_of,
    one_sample,
    require,
    unloaded_reservations,
)

from ..common.causes import IDENTITY, of_subject_on_node, on_same_node
from ..common.streams import largest_reservations
from ..common.terminating import require_staying
from ..common.unread import find_out
from ..common.wording import differing, listing, side_by_side, size_setting
from ..remedies.commands import copy_key, edit
from ..remedies.directions import as_choice, changed_on_purpose, has_loaded, spread
from ..remedies.settings import raise_limit

_LIMITS = ("max_mem", "max_file")
_Sizes = dict[str, Seen[int | None]]


@one_sample("only an operator changes a setting")
@check(
    "CF003",
    name="jetstream-limits",
    severity=Severity.WARNING,
    needs=(Kind.NATS_CONFIG, Kind.JETSTREAM),
    explained_by=(
        *IDENTITY,
        *on_same_node("CF001", "CF002", "CF006"),
        *of_subject_on_node("CF010"),
        *on_same_node("SY005"),
    ),
    from_damaged_files=DamagedFiles.SETTINGS,
)
def jetstream_limits(cluster: Cluster) -> Iterator[Finding | Gap]:
    """The JetStream limits are not set, too small for the stored data, above the disk, or different between nodes.

    What it means: without max_mem and max_file the server uses 75 % of the memory, and of the disk space that was free
    when it started. The limit then changes with each start, and other programs use the same space. With a limit of 0
    the node cannot store data. A replica needs a node with enough space, so the smallest node limits the cluster ('each
    node has sufficient storage configured', specification, Replication warnings).

    How it is seen: max_mem and max_file in the jetstream block of every nats.config, and the stored and reserved sizes
    that each server reports (JSZ). Without nats.config, the doctor reports a server whose limit is less than half of
    another's. A max_file above the size of the disk is information only.

    What else it could be: nodes with less memory or disk than the others, limited on purpose. If the lower limit is in
    the newer file and its node works, you choose between the two values, as for CF008.

    By hand: set both limits to the same values on all nodes, above the stored size. Then restart one node at a time.

    Verify: `nats server report jetstream` shows the limits of every server.
    """
    configs = yield from require_staying(
        cluster, lambda node: node.configured("jetstream.enabled", "jetstream.max_mem", "jetstream.max_file")
    )
    live = yield from require_staying(cluster, lambda node: node.jetstream)
    # a node whose JetStream is off has no limits: that is CF002's
    blocks = {
        node: (Seen(block.max_memory, block.where), Seen(block.max_file, block.where))
        for node, seen in configs.items()
        if (block := seen.value.jetstream) is not None and block.enabled
    }
    small = {
        (limit, node): finding
        for node, seen in sorted(live.items())
        if seen.value.enabled and node in blocks
        for limit, finding in _too_small(cluster, node, seen, blocks[node])
    }
    for at, limit in enumerate(_LIMITS):
        limits = {node: block[at] for node, block in blocks.items()}
        unset = tuple(sorted(node for node, seen in limits.items() if seen.value is None))
        if unset:
            yield _with_computed_limit(cluster, limit, _unset(limit, unset, limits), small)
        # a limit that is too small is one problem, also where it is another than the other nodes': it is no model
        held = {node: seen for node, seen in limits.items() if node not in unset and (limit, node) not in small}
        if odd := differing(groups(held, lambda size: size)):
            yield _with_directions(cluster, limit, _unequal(limit, odd, held), held)
        if not blocks and (lower := _much_lower(live, at)):
            yield _unequal(limit, *lower) if len(lower[0]) < cluster.majority else _higher(cluster, limit, *lower)
    yield from small.values()
    yield from _above_disk(cluster, blocks)


def _above_disk(cluster: Cluster, blocks: dict[str, tuple[Seen[int | None], Seen[int | None]]]) -> Iterator[Finding]:
    """Report limits that are never reached: a server whose disk is full turns JetStream off."""
    found = {
        node.name: (blocks[node.name][1], disk.size)
        for node in cluster.nodes
        if node.name in blocks and isinstance(node.store, Seen) and (disk := node.store.value.disk) is not None
        if 0 < disk.size < (blocks[node.name][1].value or 0)
    }
    if not found:
        return
    smallest = min(size for _, size in found.values())
    yield node_finding(
        title=f"jetstream.max_file on {listing(found)} is larger than the disk",
        detail="If the disk is full before the limit is reached, the server turns JetStream off.",
        subject=Subject("setting", "nats.config/jetstream.max_file above the disk"),
        evidence=(
            EvidenceEntry(node, limit.where, f"max_file below {size_words(size)}", size_words(limit.value or 0))
            for node, (limit, size) in found.items()
        ),
        remedies=edit(
            "nats.config",
            found,
            f"set max_file in the jetstream block below {size_words(smallest)}",
            setting=SettingChange("jetstream.max_file"),
        ),
        severity=Severity.INFO,
    )


def _higher(cluster: Cluster, limit: str, lower: tuple[str, ...], sizes: _Sizes) -> Finding:
    """Report the few servers with a much higher limit. It may be the default, which the others must not copy."""
    nodes = tuple(sorted(sizes.keys() - lower))
    return replace(
        _unequal(limit, nodes, sizes),
        evidence=_entries(limit, sizes, f"the same {limit} on all nodes"),
        remedies=(find_out(cluster, nodes, f"whether {limit} is set"),),
    )


def _much_lower(live: dict[str, Seen[JetStream]], at: int) -> tuple[tuple[str, ...], _Sizes] | None:
    """Return the servers with less than half of the largest limit: others may follow from the size of the disks."""
    reported: _Sizes = {
        node: Seen((seen.value.max_memory, seen.value.max_storage)[at], seen.where)
        for node, seen in live.items()
        if seen.value.enabled
    }
    largest = max((seen.value or 0 for seen in reported.values()), default=0)
    lower = tuple(sorted(node for node, seen in reported.items() if 2 * (seen.value or 0) < largest))
    return (lower, reported) if lower else None


def _shown(size: int | None) -> str:
    return "(not set)" if size is None else size_words(size)


def _entries(limit: str, sizes: _Sizes, expected: str) -> tuple[EvidenceEntry, ...]:
    return side_by_side(sizes, {node: f"{limit} {_shown(seen.value)}" for node, seen in sizes.items()}, expected)


def _unset(limit: str, nodes: tuple[str, ...], sizes: _Sizes) -> Finding:
    what = "memory" if limit == "max_mem" else "disk space that is free at the start"
    largest = max((seen.value for seen in sizes.values() if seen.value), default=0)
    finding = node_finding(
        title=f"jetstream.{limit} is not set on {listing(nodes)}",
        detail=f"A server that starts without it takes 75 % of the {what}, so the limit can differ and change.",
        subject=Subject("setting", f"nats.config/jetstream.{limit}"),
        nodes=nodes,
        evidence=_entries(limit, sizes, f"{limit} in the jetstream block"),
        remedies=copy_key(
            nodes,
            f"set {limit} in the jetstream block to one value that suits all nodes",
            key=f"jetstream.{limit}",
            model=next((name for name, seen in sizes.items() if seen.value and seen.value == largest), None),
        ),
    )
    # if a peer sets the limit, these nodes may have lost it
    return replace(finding, is_precaution=not largest)


def _with_computed_limit(
    cluster: Cluster, limit: str, unset: Finding, too_small: Container[tuple[str, str]]
) -> Finding:
    """Make an unset limit the cause if a server has computed one that is ``too_small``, by limit and node."""
    key = f"jetstream.{limit}"
    nodes = [node_of(cluster, name) for name in unset.nodes]
    settings = {node.name: effective.effective_settings(node)[key] for node in nodes if (limit, node.name) in too_small}
    computed = [
        f"{setting.shown[0]} on {name}"
        for name, setting in settings.items()
        if setting.origin is effective.Origin.COMPUTED
    ]
    if not computed:
        return unset
    what = "its memory" if limit == "max_mem" else "the disk space that is free at its start"
    remedies = unset.remedies
    if limit == "max_file" and unset.is_precaution and (size := _fitting_max_file(nodes)):
        change = f"set max_file in the jetstream block to {size_setting(size)}"
        remedy = edit("nats.config", unset.nodes, change, setting=SettingChange(key, "set", size_setting(size)))
        remedies = (replace(remedy, condition="no other program needs that room"),)
    return replace(
        unset,
        title=f"{unset.title}, and the computed limit is too small",
        detail=f"Without it, a server takes 75 % of {what}: {listing(computed)}. The streams need more. "
        "A restart computes the limit in the same way.",
        remedies=remedies,
        explains=(key,),
        is_precaution=False,
    )


def _fitting_max_file(nodes: list[Node]) -> int | None:
    """Return a limit of which the streams need three quarters; ``None`` unless it is known to fit all disks."""
    needs = []
    disk_sizes = []
    for node in nodes:
        if not isinstance(node.jetstream, Seen) or not isinstance(node.store, Seen) or node.store.value.disk is None:
            return None
        live = node.jetstream.value
        needs.append(max(live.storage, live.reserved_storage) + unloaded_reservations(node))
        disk_sizes.append(node.store.value.disk.size)
    size = math.ceil(max(needs) / 0.75 / 2**20) * 2**20
    return size if size <= 0.9 * min(disk_sizes) else None


def _unequal(limit: str, nodes: tuple[str, ...], sizes: _Sizes) -> Finding:
    largest = max((seen.value or 0 for seen in sizes.values()), default=0)
    lower = tuple(sorted(node for node, seen in sizes.items() if (seen.value or 0) < largest))
    return node_finding(
        title=f"jetstream.{limit} on {listing(nodes)} differs from the other nodes",
        detail="Every replica needs enough space on its node, so the smallest limit restricts the whole cluster.",
        subject=Subject("setting", f"nats.config/jetstream.{limit}"),
        nodes=nodes,
        evidence=_entries(limit, sizes, f"{limit} {_shown(largest)}"),
        # a lower limit than what is stored or reserved stops a node
        remedies=copy_key(
            lower,
            f"set {limit} in the jetstream block to {size_setting(largest)}",
            key=f"jetstream.{limit}",
            model=next((name for name, seen in sizes.items() if seen.value == largest), None),
        ),
    )


def _with_directions(cluster: Cluster, limit: str, finding: Finding, sizes: _Sizes) -> Finding:
    """Leave the repair to the operator if a limit may have been lowered on purpose."""
    usual = sorted(sizes.keys() - set(finding.nodes))
    if not usual or any((seen.value or 0) > (sizes[usual[0]].value or 0) for seen in sizes.values()):
        return finding
    changed = changed_on_purpose(cluster, "nats.config", (name for name in finding.nodes if sizes[name].value), usual)
    onward = []
    for size, sources in by_key((sizes[name].value or 0, name) for name in changed).items():
        targets = [name for name, seen in sizes.items() if seen.value != size]
        if all(_fits(cluster, limit, size, target, sources[0]) for target in targets):
            onward.append(spread(cluster, "nats.config", f"jetstream.{limit}", sources, targets))
    return as_choice(finding, changed, usual, *onward) if changed else finding


def _fits(cluster: Cluster, limit: str, size: int, target: str, source: str) -> bool:
    """Tell whether the streams of the ``target`` are known to fit into the limit of the ``source``."""
    node = node_of(cluster, target)
    model = node_of(cluster, source)
    if isinstance(node.jetstream, Seen):
        live = node.jetstream.value
        needs = (live.storage, live.reserved_storage) if limit == "max_file" else (live.memory, live.reserved_memory)
        return max(needs) <= size
    # without the servers' figures: the source runs with this limit, and has every stream on its disk too
    own = node.stream_directories
    other = model.stream_directories
    if limit != "max_file" or not isinstance(own, Seen) or not isinstance(other, Seen) or own.lacking is not None:
        return False
    held = {(stream.account, stream.name) for stream in other.value}
    has_all = all((stream.account, stream.name) in held for stream in own.value)
    return has_all and has_loaded(cluster, model, "nats.config")


_OVERSHOOT = 1.05
"""How far above its limit a store can grow: beyond that, the limit was lowered. JS009 reports one that is full."""


def _too_small(
    cluster: Cluster, node: str, seen: Seen[JetStream], configured: tuple[Seen[int | None], ...]
) -> Iterator[tuple[str, Finding]]:
    live = seen.value
    unloaded = unloaded_reservations(node_of(cluster, node))
    numbers = (
        (live.max_memory, live.memory, live.reserved_memory),
        (live.max_storage, live.storage, live.reserved_storage + unloaded),
    )
    for limit, (most, stored, reserved), size in zip(_LIMITS, numbers, configured, strict=True):
        used, what = max((stored, "stored"), (reserved, "reserved"))
        if most and used <= most * (_OVERSHOOT if what == "stored" else 1):
            continue
        state = f"lower than the {what} size" if most else "0, so the node cannot store data"
        blocks_streams = limit == "max_file" and unloaded > 0
        finding = node_finding(
            title=f"jetstream.{limit} on {node} is {state}",
            detail=_shortage(live, is_file=limit == "max_file", used=used, most=most, is_stored=what == "stored"),
            subject=Subject("setting", f"nats.config/jetstream.{limit} of {node}"),
            evidence=(
                EvidenceEntry(node, seen.where, f"{limit} above {size_words(used)}", f"{limit} {size_words(most)}"),
                *_entries(limit, {node: size}, f"{limit} above {size_words(used)}"),
            ),
            remedies=raise_limit(cluster, node, limit, used, f"above {size_words(used)}"),
            severity=Severity.ERROR if what == "stored" or blocks_streams else None,
            from_settings=(f"jetstream.{limit}",),
        )
        yield limit, replace(finding, explains=finding.from_settings)


def _shortage(live: JetStream, *, is_file: bool, used: int, most: int, is_stored: bool) -> str:
    """Tell what a limit below the stored or reserved size means for the node."""
    if is_stored:
        stored = f"The node stores {size_words(used)}, but the limit is {size_words(most)}. It" if used else "The node"
        return f"{stored} will refuse new data, and its replicas will fall behind."
    largest = largest_reservations(live, is_file=is_file)
    return (
        f"Streams reserve {size_words(used)}, but the limit is {size_words(most)}. The node will refuse new streams "
        f"with a reservation.{f' {largest}.' if largest else ''}"
    )


@check(
    "CF004",
    name="resolver-type",
    severity=Severity.ERROR,
    needs=(Kind.NATS_CONFIG,),
    explained_by=on_same_node("CF001", "CF006"),
    from_damaged_files=DamagedFiles.SETTINGS,
)
def resolver_type(cluster: Cluster) -> Iterator[Finding | Gap]:
    """The account resolver does not have type full, or has no directory.

    What it means: only a full resolver stores all account JWTs on disk and exchanges them with the other nodes. With
    another type the node has only the preloaded accounts, or forgets the others after a while. Other users cannot log
    in through this node, and it has no replicas of their streams.

    How it is seen: the resolver block of nats.config.

    What else it could be: a NATS node for messages only, without Symphony.

    By hand: copy the resolver block of another node, and restart. The JWTs arrive from the other nodes within a few
    minutes, or when they are first used.

    Verify: `nats req --replies 0 --raw '$SYS.REQ.CLAIMS.LIST' ''` gets an answer from every server.
    """
    configs = yield from require(cluster, lambda node: node.configured("resolver.type", "resolver.dir"))
    for node, seen in sorted(configs.items()):
        resolver = seen.value.resolver
        # without an operator there are no accounts to resolve: what the file lacks then is CF006's
        if (resolver is None and not seen.value.operators) or _is_full(seen.value):
            continue
        if resolver is None:
            actual = "no resolver block"
        elif resolver.kind != "full":
            actual = f"type {resolver.kind or '(not set)'}"
        else:
            actual = "no dir"
        yield node_finding(
            title=f"{node} does not have a full account resolver: {actual}",
            detail="A server that starts with this nats.config will not store or share account JWTs.",
            subject=Subject("setting", f"nats.config/resolver of {node}"),
            evidence=EvidenceEntry(
                node, resolver.where if resolver is not None else seen.where, "type full, with a dir", actual
            ),
            remedies=copy_key(
                (node,),
                'set the resolver block to { type: full, dir: "accounts", allow_delete: true, '
                'interval: "2m", timeout: "1.9s" }',
                key="resolver",
                model=next((name for name, each in sorted(configs.items()) if _is_full(each.value)), None),
            ),
        )


def _is_full(config: NatsConfig) -> bool:
    resolver = config.resolver
    return resolver is not None and resolver.kind == "full" and resolver.directory is not None
