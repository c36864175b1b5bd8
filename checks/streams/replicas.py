"""Replicas of streams: each of them there, heard, and keeping up."""

from __future__ import annotations

from collections.abc import Callable
from functools import cache, partial

from msgspec import Struct
from symphony_doctor.api import (
    Cluster,
    EvidenceEntry,
    Finding,
    Gap,
    Iterable,
    Iterator,
    JetStream,
    Kind,
    Prediction,
    Remedy,
    Replica,
    Seen,
    Severity,
    Stream,
    check,
    peer_id,
    plural,
    reported_accounts,
)
from symphony_doctor.internal_api import (
    StoreDamages,
    is_new,
    node_finding,
    node_of,
    read_at,
    rebuild,
    reported_at,
    require,
    timing,
)

from ..common.causes import AT_RISK, DOWN, ISOLATED, STORE_OUTDATED, STORED, anywhere, on_same_node
from ..common.clocks import is_young
from ..common.samples import is_catching_up, replica_before, seconds_between, states_before, trend
from ..common.streams import subject_of
from ..common.wording import by_server_name, listing, verb
from ..remedies.commands import restart, show
from ..remedies.replicas import refill
from ..remedies.scaling import resubmit
from ..remedies.starting import bring_up


class _Fault(Struct, frozen=True):
    """What is wrong with one replica."""

    text: str
    absent: bool = False
    catching_up: bool = False


@check(
    "JS003",
    name="replica-unhealthy",
    symptom="streams lack a current replica",
    severity=Severity.ERROR,
    transient=True,
    needs=(Kind.JETSTREAM,),
    explained_by=(
        *AT_RISK,
        *DOWN,
        *on_same_node("CF002"),
        *STORE_OUTDATED,
        *ISOLATED,
        *on_same_node("RT006"),
        *STORED,
        *on_same_node("JS016", "JS007", "RT003", "CF003"),
        # of two servers with one name, the name that the other one had is missed as a replica
        *anywhere("RT004"),
        # without a meta leader nobody hears of the replicas that others have
        *anywhere("JS006"),
    ),
)
def replica_unhealthy(cluster: Cluster, *, most_lag: int = 1000) -> Iterator[Finding | Gap]:
    """A replica of a stream is offline, unreachable, far behind or missing.

    What it means: the stream has fewer working copies than configured.

    How it is seen: only the stream's leader knows the state of its replicas. It reports a replica as offline, as
    unreachable for 10 s, or as more than most_lag operations behind. Or a server that should have a replica does not
    list the stream (JSZ).

    What else it could be: a restarted server that is catching up. With --samples 2, the doctor recognizes this and
    reports a warning. Use --wait to check again later.

    By hand: if the server is up but the replica is missing, reapply the unchanged stream configuration. The server then
    creates the replica without a restart.

    Verify: `nats stream info STREAM` shows every replica current.
    """
    values = yield from require(cluster, lambda node: node.jetstream)
    nodes = by_server_name(cluster)
    peers = {peer_id(name): node for name, node in nodes.items()}
    reported = {node: reported_accounts(seen) for node, seen in values.items()}
    states = states_before(cluster)
    seconds = seconds_between(cluster)
    prediction = Prediction(cluster)
    # only few nodes are asked about the streams that their server lists
    listed = cache(lambda node: {(each.account, each.config.name) for each in values[node].value.streams})
    start = cache(partial(bring_up, cluster))
    refill_store = cache(partial(_refill_store, cluster, StoreDamages(cluster)))
    for stream in cluster.streams:
        state = stream.state
        if state is None or not stream.by_leader:
            continue
        before = states.get((stream.account, stream.name))
        faults: dict[str, _Fault] = {}
        for replica in state.replicas:
            node = nodes.get(replica.name) if replica.has_name else peers.get(replica.peer)
            fault = _replica_fault(replica, most_lag, replica_before(before, replica), seconds)
            if fault is not None and replica.active == 0 and not replica.offline:
                started = node is not None and is_young(cluster, node.name, timing.LOST_QUORUM)
                elected = abs(reported_at(cluster, state.leader) - state.led_since) < timing.NEW_STREAM
                if elected or started:
                    fault = None  # its leader leads since a moment, or it is there since one: nothing was heard yet
            if node is not None and node.name in reported and node.name not in stream.listed_by:
                accounts = reported[node.name]
                # the answer of its server may have broken off before that account
                is_reported = accounts is None or stream.account in accounts
                is_due = not is_new(state, read_at(cluster, node.jetstream))
                if is_reported and is_due and (stream.account, stream.name) not in listed(node.name):
                    fault = _Fault("assigned but missing on the server", absent=True)
            if fault is not None:
                faults[node.name if node is not None else replica.label] = fault
        if faults:
            bad = tuple(sorted(faults))
            diverged = {
                nodes[name].name for name in prediction.diverged if name in nodes and _follows(values.values(), name)
            }
            absent = any(fault.absent for fault in faults.values())
            recovers = all(fault.catching_up for fault in faults.values())
            yield node_finding(
                title=f"{verb(len(bad), 'The replica', 'The replicas')} of stream {stream.name} on {listing(bad)} "
                f"{verb(len(bad), 'is', 'are')} {'catching up' if recovers else 'not healthy'}",
                detail=(
                    f"{len(faults)} of {plural(len(state.replicas) + 1, 'replica')} "
                    f"{verb(len(faults), 'is', 'are')} missing, unreachable or out of sync. "
                    f"The leader is {state.leader}."
                ),
                subject=subject_of(stream),
                nodes=bad,
                evidence=(
                    EvidenceEntry(state.leader, f"JSZ, replica on {name}", "current", fault.text)
                    for name, fault in sorted(faults.items())
                ),
                remedies=refill(cluster, stream)
                if diverged.intersection(bad)
                else (not absent and refill_store(bad))
                or _replica_remedies(cluster, stream, bad, start, absent=absent),
                severity=Severity.WARNING if recovers else None,
            )


def _refill_store(cluster: Cluster, damages: StoreDamages, names: tuple[str, ...]) -> tuple[Remedy, ...]:
    """Return the rebuild of a running node whose store is torn. A plain restart could truncate its replicas."""
    nodes = (node_of(cluster, name) for name in names)
    remedies = (rebuild(cluster, node) for node in nodes if node.is_up and damages.of(node).can_refill)
    return tuple(filter(None, remedies))[:1]


def _follows(servers: Iterable[Seen[JetStream]], name: str) -> bool:
    """Return whether the meta leader hears a server: only then it takes part in changes of streams."""
    metas = [seen.value.meta for seen in servers if seen.value.meta is not None]
    leading = [meta for meta in metas if meta.leader not in {replica.name for replica in meta.replicas}]
    return any(meta.leader == name for meta in leading) or any(
        replica.name == name and replica.current for meta in leading for replica in meta.replicas
    )


def _replica_fault(replica: Replica, most_lag: int, before: Replica | None, seconds: float) -> _Fault | None:
    if replica.offline:
        return _Fault("offline")
    if replica.current:
        return None
    if replica.active > timing.LOST_QUORUM:
        return _Fault(f"unreachable for {replica.active:.0f} s")
    if replica.active == 0:
        return _Fault(f"never connected, {plural(replica.lag, 'operation')} behind")
    if replica.lag <= most_lag:
        return None
    lag_before = before.lag if before is not None else None
    return _Fault(
        f"{replica.lag:,} operations behind{trend(lag_before, replica.lag, seconds)}",
        catching_up=is_catching_up(lag_before, replica.lag),
    )


def _replica_remedies(
    cluster: Cluster,
    stream: Stream,
    nodes: tuple[str, ...],
    start: Callable[[tuple[str, ...]], tuple[Remedy, ...]],
    *,
    absent: bool,
) -> tuple[Remedy, ...]:
    down = tuple(name for name in nodes if node_of(cluster, name).is_down)
    if down:
        return start(down)
    if absent:
        return (resubmit(cluster, stream),)
    inspection = Remedy("Check whether the replica catches up", (show("stream", "info", name=stream.name),))
    known = [name for name in nodes if cluster.node(name) is not None]
    # its configuration is there already: to reapply it does nothing
    return inspection, *((restart(known, "do this if the replica does not catch up"),) if known else ())
