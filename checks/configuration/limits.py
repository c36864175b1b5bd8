"""The limits of JetStream, and the type of the account resolver."""

from __future__ import annotations

import math
from collections.abc import Container, Iterable
from typing import NamedTuple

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
    Mapping,
    NatsConfig,
    Node,
    Remedy,
    Seen,
    SettingChange,
    Severity,
    Subject,
    check,
    format_size,
    groups,
)
from symphony_doctor.internal_api import (
    StartFault,
    by_key,
    effective,
    judges_start,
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
from ..remedies.unloaded_edits import revert_edit

_LIMITS = ("max_mem", "max_file")
_Sizes = dict[str, Seen[int | None]]
"""One limit of several nodes, in bytes, by the name of the node. It is ``None`` where the limit is not set."""

_FileLimits = dict[str, dict[str, Seen[int | None]]]
"""The limits in nats.config: by the name of the node, and then by ``max_mem`` or ``max_file``."""


class _Usage(NamedTuple):
    """What a server reports about its memory or its disk, in bytes."""

    allowed: int
    stored: int
    reserved: int


@one_sample("only an operator changes a setting")
@judges_start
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
    that each server reports (JSZ). An edit that is not loaded yet counts too, and the doctor then restarts no such
    node. Without nats.config, the doctor reports a server whose limit is less than half of another's. A max_file above
    the size of the disk is information only. So is a limit that no file sets, because Symphony may set it, unless the
    servers' limits differ by that much.

    What else it could be: nodes with less memory or disk than the others, limited on purpose. If the lower limit is in
    the newer file and its node works, you choose between the two values, as for CF008.

    By hand: set both limits to the same values on all nodes, above the stored size. Then restart one node at a time.

    Verify: `nats server report jetstream` shows the limits of every server.
    """
    # like `require`, but a node whose pod is terminating becomes a gap
    configs = yield from require_staying(
        cluster, lambda node: node.configured("jetstream.enabled", "jetstream.max_mem", "jetstream.max_file")
    )
    live = yield from require_staying(cluster, lambda node: node.jetstream)
    file_limits = _limits_in_files(configs)
    # findings on limits that the streams exceed, by limit and node. These limits are exempt from the comparison
    too_small = _check_sizes_in_use(cluster, live, file_limits)
    for limit in _LIMITS:
        if file_limits:
            sizes = {name: limits[limit] for name, limits in file_limits.items()}
            yield from _compare_limit_in_files(cluster, limit, sizes, live, too_small)
        else:
            # no nats.config was read, so only the servers' reports can be compared
            yield from _compare_reported_limit(cluster, limit, live)
    yield from too_small.values()
    yield from _check_disk_sizes(cluster, file_limits)


def _limits_in_files(configs: Mapping[str, Seen[NatsConfig]]) -> _FileLimits:
    """Return both limits of each node whose nats.config enables JetStream. CF002 reports the other nodes."""
    file_limits: _FileLimits = {}
    for name, config in configs.items():
        block = config.value.jetstream
        if block is not None and block.enabled:
            file_limits[name] = {
                "max_mem": Seen(block.max_memory, block.where),
                "max_file": Seen(block.max_file, block.where),
            }
    return file_limits


def _compare_limit_in_files(
    cluster: Cluster,
    limit: str,
    sizes: _Sizes,
    live: Mapping[str, Seen[JetStream]],
    too_small: Container[tuple[str, str]],
) -> Iterator[Finding]:
    """Yield a finding for the nodes that do not set a limit, and one for those that set it differently from the rest.

    ``too_small`` has the pairs of limit and node that are reported as too small. These are not compared: one fault
    gets one finding, and such a value must not be copied.
    """
    unset_nodes = tuple(sorted(name for name, size in sizes.items() if size.value is None))
    if unset_nodes:
        finding = _unset_limit_finding(limit, unset_nodes, sizes)
        if finding.is_precaution and not _nodes_below_half_of_largest(_reported_limits(limit, live)):
            # nothing shows that any node has another limit than these, and Symphony may set it
            finding = replace(finding, detail=f"Symphony may set it. {finding.detail}", severity=Severity.INFO)
        yield _with_computed_limit(cluster, limit, finding, too_small)
    comparable = {
        name: size for name, size in sizes.items() if name not in unset_nodes and (limit, name) not in too_small
    }
    if deviating_nodes := differing(groups(comparable, lambda size: size)):
        finding = _unequal_limit_finding(limit, deviating_nodes, comparable)
        # if the lower value looks deliberate, the operator chooses which value all nodes get
        yield _with_choice_of_limit(cluster, limit, finding, comparable)


def _compare_reported_limit(cluster: Cluster, limit: str, live: Mapping[str, Seen[JetStream]]) -> Iterator[Finding]:
    """Yield a finding if a server reports less than half of the limit of another one.

    Without nats.config, smaller differences prove nothing: servers that compute the limit follow the size of their
    disks. The finding names the minority, whether its limit is the lower or the higher one.
    """
    sizes = _reported_limits(limit, live)
    lower_nodes = _nodes_below_half_of_largest(sizes)
    if not lower_nodes:
        return
    if len(lower_nodes) < cluster.majority:
        yield _unequal_limit_finding(limit, lower_nodes, sizes)
    else:
        yield _higher_limit_finding(cluster, limit, lower_nodes, sizes)


def _reported_limits(limit: str, live: Mapping[str, Seen[JetStream]]) -> _Sizes:
    return {
        name: Seen(_usage_of(jetstream.value, limit).allowed, jetstream.where)
        for name, jetstream in live.items()
        if jetstream.value.enabled
    }


def _nodes_below_half_of_largest(sizes: _Sizes) -> tuple[str, ...]:
    largest = max((size.value or 0 for size in sizes.values()), default=0)
    return tuple(sorted(name for name, size in sizes.items() if 2 * (size.value or 0) < largest))


def _usage_of(jetstream: JetStream, limit: str) -> _Usage:
    """Return a server's figures for the disk if ``limit`` is max_file, or else those for the memory."""
    if limit == "max_file":
        return _Usage(jetstream.max_storage, jetstream.storage, jetstream.reserved_storage)
    return _Usage(jetstream.max_memory, jetstream.memory, jetstream.reserved_memory)


def _check_disk_sizes(cluster: Cluster, file_limits: _FileLimits) -> Iterator[Finding]:
    """Yield one note for all nodes whose max_file is larger than their disk.

    Such a limit is never reached, and a server whose disk is full turns JetStream off.
    """
    small_disks: dict[str, int] = {}
    evidence = []
    for node in cluster.nodes:
        disk = node.store.value.disk if isinstance(node.store, Seen) else None
        if node.name not in file_limits or disk is None:
            continue
        limit = file_limits[node.name]["max_file"]
        limit_bytes = limit.value or 0
        if 0 < disk.size < limit_bytes:
            small_disks[node.name] = disk.size
            expected = f"max_file below {format_size(disk.size)}"
            evidence.append(EvidenceEntry(node.name, limit.where, expected, format_size(limit_bytes)))
    if not small_disks:
        return
    change = f"set max_file in the jetstream block below {format_size(min(small_disks.values()))}"
    yield node_finding(
        title=f"jetstream.max_file on {listing(small_disks)} is larger than the disk",
        detail="If the disk is full before the limit is reached, the server turns JetStream off.",
        subject=Subject("setting", "nats.config/jetstream.max_file above the disk"),
        evidence=evidence,
        remedies=edit("nats.config", small_disks, change, setting=SettingChange("jetstream.max_file")),
        severity=Severity.INFO,
    )


def _higher_limit_finding(cluster: Cluster, limit: str, lower_nodes: tuple[str, ...], sizes: _Sizes) -> Finding:
    """Return the finding for a minority with a much higher limit. That may be a default, which no node must copy."""
    higher_nodes = tuple(sorted(sizes.keys() - lower_nodes))
    return replace(
        _unequal_limit_finding(limit, higher_nodes, sizes),
        evidence=_limit_evidence(limit, sizes, f"the same {limit} on all nodes"),
        remedies=(find_out(cluster, higher_nodes, f"whether {limit} is set"),),
    )


def _size_text(size: int | None) -> str:
    return "(not set)" if size is None else format_size(size)


def _limit_evidence(limit: str, sizes: _Sizes, expected: str) -> tuple[EvidenceEntry, ...]:
    return side_by_side(sizes, {node: f"{limit} {_size_text(seen.value)}" for node, seen in sizes.items()}, expected)


def _unset_limit_finding(limit: str, nodes: tuple[str, ...], sizes: _Sizes) -> Finding:
    """Return the finding for ``nodes`` that do not set a limit. The remedy copies the largest limit of another node.

    If no node sets the limit, the finding is only a precaution. Otherwise these nodes may have lost the setting.
    """
    resource = "memory" if limit == "max_mem" else "disk space that is free at the start"
    largest = max((size.value for size in sizes.values() if size.value), default=0)
    model = next((name for name, size in sizes.items() if size.value and size.value == largest), None)
    change = f"set {limit} in the jetstream block to one value that suits all nodes"
    finding = node_finding(
        title=f"jetstream.{limit} is not set on {listing(nodes)}",
        detail=f"A server that starts without it takes 75 % of the {resource}, so the limit can differ and change.",
        subject=Subject("setting", f"nats.config/jetstream.{limit}"),
        nodes=nodes,
        evidence=_limit_evidence(limit, sizes, f"{limit} in the jetstream block"),
        remedies=copy_key(nodes, change, key=f"jetstream.{limit}", model=model),
    )
    return replace(finding, is_precaution=not largest)


def _with_computed_limit(
    cluster: Cluster, limit: str, unset_finding: Finding, too_small: Container[tuple[str, str]]
) -> Finding:
    """Turn the finding about an unset limit into a root cause, if the limit that a server computed is too small.

    ``too_small`` has the pairs of limit and node whose streams need more. If none of these limits was computed, the
    finding is returned unchanged.

    ``limit`` is "max_mem" or "max_file". A server computes its own value if nats.config sets none.
    """
    key = f"jetstream.{limit}"
    nodes = [node_of(cluster, name) for name in unset_finding.nodes]
    computed_limits = _describe_computed_values(key, [node for node in nodes if (limit, node.name) in too_small])
    if not computed_limits:
        return unset_finding
    remedies = unset_finding.remedies
    # the finding is marked as a precaution if no node sets the limit. A value must then be proposed, not copied
    has_no_value_to_copy = unset_finding.is_precaution
    if limit == "max_file" and has_no_value_to_copy and (size := _fitting_max_file(nodes)):
        remedies = (_set_max_file_remedy(unset_finding.nodes, size),)
    resource = "its memory" if limit == "max_mem" else "the disk space that is free at its start"
    return replace(
        unset_finding,
        title=f"{unset_finding.title}, and the computed limit is too small",
        detail=f"Without it, a server takes 75 % of {resource}: {listing(computed_limits)}. The streams need more. "
        "A restart computes the limit in the same way.",
        remedies=remedies,
        # it becomes the cause of the other findings on this setting
        explains=(key,),
        is_precaution=False,
        severity=None,
    )


def _describe_computed_values(key: str, nodes: list[Node]) -> list[str]:
    """Return "VALUE on NODE" for each of ``nodes`` whose server has computed the setting ``key`` by itself."""
    descriptions = []
    for node in nodes:
        setting = effective.effective_settings(node)[key]
        if setting.origin is effective.SettingOrigin.COMPUTED:
            running_value, _ = setting.shown
            descriptions.append(f"{running_value} on {node.name}")
    return descriptions


def _set_max_file_remedy(nodes: tuple[str, ...], size: int) -> Remedy:
    """Return the remedy that sets max_file to ``size`` bytes."""
    value = size_setting(size)
    change = f"set max_file in the jetstream block to {value}"
    remedy = edit("nats.config", nodes, change, setting=SettingChange("jetstream.max_file", "set", value))
    return replace(remedy, condition="no other program needs that room")


def _fitting_max_file(nodes: list[Node]) -> int | None:
    """Propose a max_file in bytes, of which the streams of the fullest node need three quarters.

    The value is rounded up to whole MiB. Return ``None`` if it takes more than 90 % of the smallest disk, or if the
    figures of a node are unknown.
    """
    needed_sizes = []
    disk_sizes = []
    for node in nodes:
        disk = node.store.value.disk if isinstance(node.store, Seen) else None
        if not isinstance(node.jetstream, Seen) or disk is None:
            return None
        live = node.jetstream.value
        needed_sizes.append(max(live.storage, live.reserved_storage) + unloaded_reservations(node))
        disk_sizes.append(disk.size)
    mebibyte = 2**20
    proposal = math.ceil(max(needed_sizes) / 0.75 / mebibyte) * mebibyte
    return proposal if proposal <= 0.9 * min(disk_sizes) else None


def _unequal_limit_finding(limit: str, nodes: tuple[str, ...], sizes: _Sizes) -> Finding:
    """Return the finding for ``nodes`` whose limit differs from that of the others.

    The remedy raises all lower limits to the largest one, whichever is the majority. A limit below the stored or
    reserved size would stop a node.
    """
    largest = max((size.value or 0 for size in sizes.values()), default=0)
    lower_nodes = tuple(sorted(name for name, size in sizes.items() if (size.value or 0) < largest))
    model = next((name for name, size in sizes.items() if size.value == largest), None)
    change = f"set {limit} in the jetstream block to {size_setting(largest)}"
    return node_finding(
        title=f"jetstream.{limit} on {listing(nodes)} differs from the other nodes",
        detail="Every replica needs enough space on its node, so the smallest limit restricts the whole cluster.",
        subject=Subject("setting", f"nats.config/jetstream.{limit}"),
        nodes=nodes,
        evidence=_limit_evidence(limit, sizes, f"{limit} {_size_text(largest)}"),
        remedies=copy_key(lower_nodes, change, key=f"jetstream.{limit}", model=model),
    )


def _with_choice_of_limit(cluster: Cluster, limit: str, finding: Finding, sizes: _Sizes) -> Finding:
    """Turn a finding on unequal limits into a choice for the operator, if the lower limit may have been set on purpose.

    The nodes of the ``finding`` deviate, and the usual limit is that of the other nodes. ``sizes`` has the value of
    ``limit`` on each node, in bytes. A lower limit looks deliberate if it is not 0, is in the newer file, and its node
    works.

    The operator can then restore the usual limit, or copy the lower one if the streams of all other nodes fit into it.
    The finding is returned unchanged if there is no usual limit, if a node has a higher one, or if no change looks
    deliberate.
    """
    usual_nodes = sorted(sizes.keys() - set(finding.nodes))
    if not usual_nodes or not _has_highest_limit(usual_nodes[0], sizes):
        return finding
    nodes_with_nonzero_limit = (name for name in finding.nodes if sizes[name].value)
    changed_nodes = changed_on_purpose(cluster, "nats.config", nodes_with_nonzero_limit, usual_nodes)
    if not changed_nodes:
        return finding
    copy_remedies = _copy_limit_remedies(cluster, limit, changed_nodes, sizes)
    return as_choice(finding, changed_nodes, usual_nodes, *copy_remedies)


def _has_highest_limit(node: str, sizes: _Sizes) -> bool:
    own_size = sizes[node].value or 0
    return all((size.value or 0) <= own_size for size in sizes.values())


def _copy_limit_remedies(cluster: Cluster, limit: str, changed_nodes: Iterable[str], sizes: _Sizes) -> list[Remedy]:
    """Return a remedy for each value of ``limit`` on ``changed_nodes``, which copies that value to all other nodes.

    A value is left out unless the streams of every other node are known to fit into it.
    """
    changed_nodes_by_size = by_key((sizes[name].value or 0, name) for name in changed_nodes)
    copy_remedies = []
    for new_size, sources in changed_nodes_by_size.items():
        targets = [name for name, size in sizes.items() if size.value != new_size]
        if all(_streams_fit_limit(cluster, limit, new_size, target, sources[0]) for target in targets):
            copy_remedies.append(spread(cluster, "nats.config", f"jetstream.{limit}", sources, targets))
    return copy_remedies


def _streams_fit_limit(cluster: Cluster, limit: str, size: int, target: str, source: str) -> bool:
    """Tell whether the streams of the node ``target`` are known to fit into the limit ``size`` of the node ``source``.

    The figures of the target's server decide. Without them, max_file is still known to suffice if the source runs with
    it, and has every stream of the target on its own disk.
    """
    target_node = node_of(cluster, target)
    source_node = node_of(cluster, source)
    if isinstance(target_node.jetstream, Seen):
        usage = _usage_of(target_node.jetstream.value, limit)
        return max(usage.stored, usage.reserved) <= size
    if limit != "max_file":
        return False
    return _stores_all_streams_of(source_node, target_node) and has_loaded(cluster, source_node, "nats.config")


def _stores_all_streams_of(source: Node, target: Node) -> bool:
    """Tell whether the disk of ``source`` is known to have every stream that the disk of ``target`` has."""
    on_target = target.stream_directories
    on_source = source.stream_directories
    if not isinstance(on_target, Seen) or not isinstance(on_source, Seen):
        return False
    if on_target.lacking is not None:
        return False  # the list is incomplete, so the target may have further streams
    streams_of_source = {(stream.account, stream.name) for stream in on_source.value}
    return all((stream.account, stream.name) in streams_of_source for stream in on_target.value)


_MAX_OVERSHOOT_FACTOR = 1.05
"""How far above its limit a store can grow: beyond that, the limit was lowered. JS009 reports one that is full."""


def _check_sizes_in_use(
    cluster: Cluster, live: Mapping[str, Seen[JetStream]], file_limits: _FileLimits
) -> dict[tuple[str, str], Finding]:
    """Return a finding for each limit that is too small for the streams of its server, by limit and node."""
    findings = {}
    for name, jetstream in sorted(live.items()):
        if not jetstream.value.enabled or name not in file_limits:
            continue
        unloaded_bytes = unloaded_reservations(node_of(cluster, name))
        for limit, size_in_file in file_limits[name].items():
            # streams that the server has failed to load need their reservation too. They are on the disk, and so count
            # only against max_file
            unloaded = unloaded_bytes if limit == "max_file" else 0
            reported = _usage_of(jetstream.value, limit)
            usage = _Usage(reported.allowed, reported.stored, reported.reserved + unloaded)
            if _is_too_small(usage):
                findings[limit, name] = _too_small_finding(
                    cluster, name, limit, usage, size_in_file, blocks_streams=unloaded > 0
                )
            elif lowered := _lowered_limit_finding(node_of(cluster, name), limit, usage, size_in_file):
                findings[limit, name] = lowered
    return findings


def _lowered_limit_finding(node: Node, limit: str, usage: _Usage, size_in_file: Seen[int | None]) -> Finding | None:
    """Return the finding for an edit that is not loaded yet, and that leaves too little room for the streams."""
    key = f"jetstream.{limit}"
    edits = [setting for setting in effective.pending_settings(node) if setting.key == key]
    size = size_in_file.value
    needed = max(usage.stored, usage.reserved)
    if not edits or size is None or not 0 <= size < needed:
        return None
    problem = f"lower than the {'stored' if usage.stored >= usage.reserved else 'reserved'} size"
    finding = node_finding(
        title=f"{key} on {node.name} would be {problem}",
        detail=f"The edited nats.config allows {format_size(size)}, which is {problem} of {format_size(needed)}. "
        "Do not restart a node with this file.",
        subject=Subject("setting", f"nats.config/{key} of {node.name}"),
        evidence=_limit_evidence(limit, {node.name: size_in_file}, f"{limit} above {format_size(needed)}"),
        remedies=revert_edit(node, edits),
        severity=Severity.ERROR,
        start_faults=(StartFault(node.name, f"{key} in its nats.config is {problem}"),),
    )
    return replace(finding, explains=("CF011",))


def _is_too_small(usage: _Usage) -> bool:
    """Tell whether a limit is 0, or below the reserved size, or so far below the stored size that it was lowered."""
    if not usage.allowed:
        return True
    if usage.reserved > usage.stored:
        return usage.reserved > usage.allowed
    return usage.stored > usage.allowed * _MAX_OVERSHOOT_FACTOR


def _too_small_finding(
    cluster: Cluster, node: str, limit: str, usage: _Usage, size_in_file: Seen[int | None], *, blocks_streams: bool
) -> Finding:
    """Return the finding for a limit that is 0, or below the larger of the stored and the reserved size.

    It is a warning if only reservations exceed the limit. It is an error if the node must refuse data, or if the limit
    ``blocks_streams`` from being loaded.
    """
    jetstream = node_of(cluster, node).jetstream
    key = f"jetstream.{limit}"
    needed = max(usage.stored, usage.reserved)
    is_stored = usage.stored >= usage.reserved
    size_kind = "stored" if is_stored else "reserved"
    problem = f"lower than the {size_kind} size" if usage.allowed else "0, so the node cannot store data"
    detail = _stored_size_detail(usage) if is_stored else _reserved_size_detail(jetstream.get(), limit, usage)
    expected = f"{limit} above {format_size(needed)}"
    finding = node_finding(
        title=f"{key} on {node} is {problem}",
        detail=detail,
        subject=Subject("setting", f"nats.config/{key} of {node}"),
        evidence=(
            EvidenceEntry(node, jetstream.where, expected, f"{limit} {format_size(usage.allowed)}"),
            *_limit_evidence(limit, {node: size_in_file}, expected),
        ),
        remedies=raise_limit(cluster, node, limit, needed, f"above {format_size(needed)}"),
        # None keeps the severity of the check, which is a warning
        severity=Severity.ERROR if is_stored or blocks_streams else None,
        from_settings=(key,),
    )
    # a running server keeps the streams that it has loaded, but a start loads only those whose reservations fit
    if size_in_file.value == usage.allowed < usage.reserved and not blocks_streams:
        finding = replace(finding, start_faults=(StartFault(node, f"{key} is lower than the reserved size"),))
    # it is the cause of the other findings on this setting
    return replace(finding, explains=(key,))


def _stored_size_detail(usage: _Usage) -> str:
    """Describe what a limit below the stored size means for the node."""
    consequence = "will refuse new data, and its replicas will fall behind."
    if not usage.stored:
        return f"The node {consequence}"
    sizes = f"The node stores {format_size(usage.stored)}, but the limit is {format_size(usage.allowed)}."
    return f"{sizes} It {consequence}"


def _reserved_size_detail(jetstream: JetStream, limit: str, usage: _Usage) -> str:
    """Describe what a limit below the reserved size means for the node, and name the largest reservations."""
    detail = (
        f"Streams reserve {format_size(usage.reserved)}, but the limit is {format_size(usage.allowed)}. "
        "The node will refuse new streams with a reservation."
    )
    largest = largest_reservations(jetstream, is_file=limit == "max_file")
    return f"{detail} {largest}." if largest else detail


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
    nodes_with_full_resolver = [name for name, config in configs.items() if _has_full_resolver(config.value)]
    model = min(nodes_with_full_resolver, default=None)
    for name, config in sorted(configs.items()):
        # without an operator there are no accounts to resolve, and CF006 reports the file
        is_not_set_up = config.value.resolver is None and not config.value.operators
        if name not in nodes_with_full_resolver and not is_not_set_up:
            yield _resolver_finding(name, config, model)


def _resolver_finding(node: str, config: Seen[NatsConfig], model: str | None) -> Finding:
    """Return the finding for a node without a full resolver. ``model`` names a node whose block can be copied."""
    resolver = config.value.resolver
    if resolver is None:
        actual = "no resolver block"
    elif resolver.kind != "full":
        actual = f"type {resolver.kind or '(not set)'}"
    else:
        actual = "no dir"
    where = resolver.where if resolver is not None else config.where
    change = (
        'set the resolver block to { type: full, dir: "accounts", allow_delete: true, interval: "2m", timeout: "1.9s" }'
    )
    return node_finding(
        title=f"{node} does not have a full account resolver: {actual}",
        detail="A server that starts with this nats.config will not store or share account JWTs.",
        subject=Subject("setting", f"nats.config/resolver of {node}"),
        evidence=EvidenceEntry(node, where, "type full, with a dir", actual),
        remedies=copy_key((node,), change, key="resolver", model=model),
    )


def _has_full_resolver(config: NatsConfig) -> bool:
    resolver = config.resolver
    return resolver is not None and resolver.kind == "full" and resolver.directory is not None
