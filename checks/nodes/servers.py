"""Servers: the health that they report, their versions and their clocks."""

from __future__ import annotations

from symphony_doctor.api import (
    Cluster,
    Evidence,
    EvidenceEntry,
    Finding,
    Gap,
    Health,
    Inspect,
    Iterator,
    Kind,
    Missing,
    Node,
    Ping,
    Remedy,
    RequestEffect,
    Risk,
    Seen,
    Server,
    Severity,
    Subject,
    Wait,
    check,
    groups,
    known,
    on_each,
    plural,
)
from symphony_doctor.internal_api import namespace_of, node_finding, one_sample, require, server_versions

from ..common.causes import DIVIDED, LESS_REDUNDANT, SLOW_SERVER, STORE_FAILS, STORE_OUTDATED, anywhere, on_same_node
from ..common.clocks import THIS_MACHINE, ClockOffset, find_wrong_clocks, gaps_during_elections
from ..common.samples import earlier_sample
from ..common.wording import differing, listing, release_order, side_by_side, span_text, verb
from ..remedies.commands import LIST_SERVERS, check_log, restart

_HOUR = 3600


@check(
    "SV004",
    name="server-unhealthy",
    severity=Severity.ERROR,
    transient=True,
    must_last=True,
    needs=(Kind.HEALTH,),
    explained_by=(
        *anywhere("QU001"),
        *DIVIDED,
        *on_same_node("RT001", "RT004", "RT007", "CF002"),
        *STORE_OUTDATED,
        *on_same_node("RT006", "RT011"),
        *anywhere("JS006"),
        *on_same_node("JS004", "AC001", "AC003", "AC008"),
        *anywhere("AC009", "AC012"),
        *on_same_node("AC005"),
        *on_same_node("SV006", kind="node"),
        *SLOW_SERVER,
        *on_same_node("JS002", "JS003"),
        *LESS_REDUNDANT,
        # of three nodes, one that is cut off and one without JetStream cost the third its majority
        *anywhere("RT006", "CF002"),
    ),
)
def server_unhealthy(cluster: Cluster, *, settling_seconds: int = 10) -> Iterator[Finding | Gap]:
    """A server reports that it is not healthy.

    What it means: the server is behind the meta leader, or a stream or consumer on it is missing or behind.

    How it is seen: HEALTHZ of each server. It covers only that server: it is 'ok' even if a replica on another server
    is missing. A problem counts only if a second sample has it too, because each new stream has one for a moment.

    What else it could be: a server that has just started and is catching up. Use --wait to check again later. While no
    node is down, the check is skipped for a server until settling_seconds after its start. A server that copies a
    stream, as after a scale-up, is information only.

    By hand: read the message. It names the account, the stream and the consumer.

    Verify: `nats server request jetstream-health` returns ok.
    """
    healths = yield from require(cluster, lambda node: node.health)
    # a server that has just started may still elect leaders, so its problems are not a finding yet
    gaps_of_young_servers = {gap.node: gap for gap in gaps_during_elections(cluster, settling_seconds)}
    earlier_healths, _ = known(earlier_sample(cluster), lambda node: node.health)
    for node, seen in sorted(healths.items()):
        earlier = earlier_healths[node].value if node in earlier_healths else None
        problems = _persistent_problems(seen.value, earlier)
        if not problems:
            continue
        if node not in gaps_of_young_servers:
            yield _unhealthy_finding(node, problems)
        elif earlier is None or not earlier.ok:
            # this server has just started and has not been seen healthy yet, so the check is skipped for it
            yield gaps_of_young_servers[node]


def _unhealthy_finding(node: str, problems: tuple[str, ...]) -> Finding:
    """Return the finding for the problems that a server reports. It is only information if the server just copies."""
    # it is normal that a server copies a stream, for example after a scale-up. If a replica makes no progress with
    # that, the check of replicas (JS003) reports it
    is_copying = all("catching up" in problem for problem in problems)

    detail = "Reported by the health check of the server"
    detail += f", with {plural(len(problems) - 1, 'more problem')}." if len(problems) > 1 else "."
    if is_copying:
        detail += " The server is copying the stream from its leader."
    remedies = [check_log((node,), 200)]
    if _has_unloaded_stream(problems):
        remedies.insert(0, restart((node,), "the server then loads the stream"))
    return node_finding(
        title=f"{node} is not healthy: {problems[0]}",
        detail=detail,
        evidence=(EvidenceEntry(node, "HEALTHZ", "ok", problem) for problem in problems[:10]),
        remedies=remedies,
        severity=Severity.INFO if is_copying else None,
        # the key of nats.config whose value leads to this finding
        from_settings=("jetstream.max_file",) if "insufficient storage" in problems[0] else (),
    )


def _has_unloaded_stream(problems: tuple[str, ...]) -> bool:
    """Tell whether a server reports a stream that it did not load at its start. It does not try again by itself."""
    return any("stream not found" in problem or "group node missing" in problem for problem in problems)


def _persistent_problems(now: Health, before: Health | None) -> tuple[str, ...]:
    """Return the problems of a server. If it had problems before, those of other objects are left out."""
    problems = () if now.ok else now.problems or ("no reason reported",)
    if before is None or not before.problems:
        return problems
    objects = set(map(_object_of, before.problems))
    return tuple(problem for problem in problems if _object_of(problem) in objects)


def _object_of(problem: str) -> str:
    """Return a problem without its reason, which can change while a stream stays unhealthy."""
    return problem.partition(": ")[0]


@one_sample("the source has watched the server for seconds")
@check(
    "SV014",
    name="changes-not-applied",
    severity=Severity.ERROR,
    transient=True,
    needs=(Kind.META_GROUP,),
    explained_by=STORE_FAILS,
    affects_requests=RequestEffect.LIKELY,
)
def changes_not_applied(cluster: Cluster) -> Iterator[Finding | Gap]:
    """A server no longer applies changes to streams and consumers.

    What it means: the node gets no replicas of new streams, and keeps the old configuration of existing ones. It still
    counts towards the quorum.

    How it is seen: the server knows more changes than it has applied (committed and applied of the meta group, RAFTZ),
    and applies none of them within 2 seconds.

    What else it could be: a change that takes long, such as the deletion of a very large stream. Use --wait to check
    again later.

    By hand: restart the node. Reapplying the configuration of a stream does not help.

    Verify: `nats server request jetstream-health` returns ok.
    """
    meta_groups = yield from require(cluster, lambda node: node.meta_group)
    for name, seen in sorted(meta_groups.items()):
        if waiting := seen.value.stuck_changes:
            yield node_finding(
                title=f"{name} no longer applies changes to streams and consumers",
                detail="It will not create replicas of new streams. Reapplying a stream configuration does not help.",
                evidence=EvidenceEntry(name, seen.where, "all changes applied", f"{plural(waiting, 'change')} waiting"),
                remedies=restart((name,), "the server then applies them"),
            )


@check(
    "SV001",
    name="version-skew",
    severity=Severity.WARNING,
    needs=(Kind.VERSION,),
    explained_by=(*on_same_node("JS017"), *anywhere("SY006")),
    compares=True,
)
def version_skew(cluster: Cluster) -> Iterator[Finding | Gap]:
    """Servers of the cluster run different versions of nats-server.

    What it means: mixed versions are supported only during an upgrade. A stream that uses features of the newer version
    goes offline on older servers.

    How it is seen: the version in VARZ, else in the greeting of the client port.

    What else it could be: an upgrade in progress.

    By hand: upgrade the older nodes to the newest version, one at a time, and wait until each is healthy. Do not
    downgrade a node that has run the newer version.

    Verify: `nats server list` shows one version.
    """
    seen_versions = yield from require(cluster, lambda node: node.version)
    versions = {node: seen.value for node, seen in seen_versions.items()}
    nodes_by_version = groups(seen_versions, lambda version: version)
    if len(nodes_by_version) < 2:  # noqa: PLR2004 - one group is agreement
        return
    newest = max(versions.values(), key=release_order)
    older_nodes = tuple(sorted(node for node, version in versions.items() if version != newest))
    wait_for_all_checks = Wait(codes="", minutes=5)
    yield node_finding(
        title=f"The servers run different versions: {listing(sorted(set(versions.values()), key=release_order))}",
        detail=f"{listing(older_nodes)} {verb(len(older_nodes), 'runs', 'run')} an older version than the other nodes.",
        subject=Subject("cluster", "version"),
        nodes=differing(nodes_by_version),
        evidence=side_by_side(seen_versions, versions, newest),
        remedies=Remedy(
            f"Upgrade {listing(older_nodes)} to {newest}, one node at a time, and wait for each to be healthy",
            (LIST_SERVERS, wait_for_all_checks),
            Risk.DISRUPTIVE,
            restarts_by_hand=older_nodes,
            preconditions=_renames_before_upgrade(cluster, older_nodes, newest),
        ),
    )


def _renames_before_upgrade(cluster: Cluster, nodes: tuple[str, ...], version: str) -> tuple[str, ...]:
    """Return a warning if some of the ``nodes`` have a server name with which ``version`` does not start."""
    with_space = [node.name for node in cluster.nodes if node.name in nodes and " " in node.peer_name]
    if not with_space or version not in server_versions.REFUSES_SPACES_IN_NAMES:
        return ()
    refusal = f"{version} refuses the space in the server_name of {listing(with_space)}"
    return (f"{refusal}. Run the doctor after each upgrade: it has the steps that rename the node",)


@check("SV002", name="clock-skew", severity=Severity.WARNING, needs=(Kind.SERVER,), compares=True)
def clock_skew(cluster: Cluster, *, most_seconds: float = 1.0) -> Iterator[Finding | Gap]:
    """The clocks of servers differ by more than a second.

    What it means: a server whose clock is behind refuses a new JWT, because it is not valid yet. Certificates and JWTs
    expire too early or too late. The times of messages and log lines cannot be compared. Raft does not depend on the
    clock.

    How it is seen: the doctor compares the time in VARZ or STATZ with the clock of this machine, and subtracts half of
    the round trip time as the possible error. If all servers agree and only this machine differs, the finding is info.

    What else it could be: a virtual machine that was paused. Its clock is corrected within minutes.

    By hand: check that time synchronisation runs on the node (chrony, systemd-timesyncd, ntpd) and reaches its source.

    Verify: `timedatectl` on the node shows 'System clock synchronized: yes'.
    """
    readings = yield from require(cluster, _clock)
    clocks = {
        node: ClockOffset(seen.value.clock_offset, seen.value.round_trip / 2) for node, seen in sorted(readings.items())
    }
    # the largest group of servers that agree is taken to be right. This machine is named only if all servers agree
    wrong_clocks, right_offset = find_wrong_clocks(clocks, most_seconds)
    if not wrong_clocks:
        return
    nodes, title = _suspect_nodes_and_title(clocks, wrong_clocks, right_offset)
    is_only_this_machine_wrong = not nodes
    if is_only_this_machine_wrong:
        severity = Severity.INFO
        detail = "The doctor checks expiry dates by the clock of this machine."
    else:
        severity = None  # the default of the check
        detail = (
            "Each server checks JWTs and certificates by its own clock. With a wrong clock, it may refuse valid ones."
        )
    yield node_finding(
        title=title,
        detail=detail,
        subject=Subject("cluster", "clocks"),
        nodes=nodes,
        evidence=(
            EvidenceEntry(
                node,
                readings[node].where,
                f"clocks within {most_seconds:g} s of each other",
                f"{_ahead(clock.offset, 'that of this machine')}, give or take {clock.uncertainty:.3f} s",
            )
            for node, clock in clocks.items()
        ),
        remedies=_check_synchronisation(cluster, nodes),
        severity=severity,
    )


def _suspect_nodes_and_title(
    clocks: dict[str, ClockOffset], wrong_clocks: tuple[str, ...], right_offset: float
) -> tuple[tuple[str, ...], str]:
    """Return the nodes whose clocks may be wrong, and the title of the finding. No node means this machine's clock.

    ``wrong_clocks`` are names of nodes, or ``THIS_MACHINE`` if all servers agree. All offsets are the seconds by which
    a clock is ahead of this machine; ``right_offset`` is that of the servers that agree.
    """
    if THIS_MACHINE not in wrong_clocks:
        nodes = wrong_clocks
        offsets = ", ".join(f"{node} is {_ahead(clocks[node].offset - right_offset, 'them')}" for node in nodes)
        clocks_differ = verb(len(nodes), f"clock of {nodes[0]} differs", f"clocks of {listing(nodes)} differ")
        return nodes, f"The {clocks_differ} from the others: {offsets}"
    if len(clocks) == 1:
        # one server against this machine: no third clock can decide
        nodes = tuple(clocks)
        title = f"The clock of {nodes[0]} is {_ahead(right_offset, 'that of this machine')}: one of the two is wrong"
        return nodes, title
    return (), f"The clock of this machine is {_ahead(-right_offset, 'those of all servers')}"


def _check_synchronisation(cluster: Cluster, names: tuple[str, ...]) -> Remedy:
    """Return the remedy that inspects the time service of some nodes, or of the doctor's machine if none is named."""
    # only a node in Kubernetes has a namespace
    namespace = namespace_of(cluster, names[0]) if names else ""
    if namespace:
        # a pod has the clock of its machine
        show_machines = Inspect(("kubectl", "-n", namespace, "get", "pods", "-o", "wide"))
        return Remedy(f"Check why the clock is not synchronised on the machine of {listing(names)}", (show_machines,))
    return Remedy(
        f"Check on {listing(names) or 'this machine'} why the clock is not synchronised",
        on_each(
            names or (THIS_MACHINE,),
            Inspect(("timedatectl",)),
            Inspect(("chronyc", "tracking"), heading="chrony"),
            Inspect(("timedatectl", "timesync-status"), heading="or systemd-timesyncd"),
        ),
    )


def _clock(node: Node) -> Evidence[Server | Ping]:
    return node.ping if isinstance(node.server, Missing) and isinstance(node.ping, Seen) else node.server


def _ahead(seconds: float, other: str) -> str:
    """Describe an offset against the clock ``other``, such as ``2.5 s behind them``."""
    size = abs(seconds)
    amount = span_text(size) if size >= _HOUR else f"{size:.1f} s"
    direction = "ahead of" if seconds > 0 else "behind"
    return f"{amount} {direction} {other}"
