"""The check that every replica of a stream exists, is reachable, and is in sync with its leader."""

from __future__ import annotations

from functools import cache, partial

from msgspec import Struct
from msgspec.structs import replace
from symphony_doctor.api import (
    Cluster,
    EvidenceEntry,
    Finding,
    Gap,
    Iterable,
    Iterator,
    JetStream,
    Kind,
    Mapping,
    Node,
    Prediction,
    Remedy,
    Replica,
    RequestEffect,
    Seen,
    Severity,
    Stream,
    StreamState,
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
    peer_label,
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
    """The fault of one replica. It is ``absent`` if it is assigned to a server that does not have it."""

    text: str
    absent: bool = False
    catching_up: bool = False
    is_starting: bool = False
    """its server has started so recently that the leader may not know of the replica yet"""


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
        # if a server has taken the name of another one, the replicas under its former name are missing
        *anywhere("RT004"),
        # without a meta leader, the servers do not learn about each other's replicas
        *anywhere("JS006"),
    ),
    affects_requests=RequestEffect.LIKELY,
)
def replica_unhealthy(cluster: Cluster, *, most_lag: int = 1000) -> Iterator[Finding | Gap]:
    """A replica of a stream is offline, unreachable, far behind or missing.

    What it means: the stream has fewer working copies than configured.

    How it is seen: only the stream's leader knows the state of its replicas. It reports a replica as offline, as
    unreachable for 10 s, or as more than most_lag operations behind. Or a server that should have a replica does not
    list the stream (JSZ).

    What else it could be: a restarted server that is catching up. With --samples 2, the doctor recognizes this and
    reports a warning. So it does in the first 10 s of a server. Use --wait to check again later.

    By hand: if the server is up but the replica is missing, reapply the unchanged stream configuration. The server then
    creates the replica without a restart.

    Verify: `nats stream info STREAM` shows every replica current.
    """
    servers = yield from require(cluster, lambda node: node.jetstream)
    fault_finder = _FaultFinder(cluster, servers, max_lag=most_lag)
    remedy_chooser = _RemedyChooser(cluster, servers)
    for stream in cluster.streams:
        if stream.state is None or not stream.by_leader:
            continue  # only the leader knows the state of the replicas
        faults = fault_finder.faults_of(stream, stream.state)
        if faults:
            yield _finding(stream, stream.state, faults, remedy_chooser.remedies_for(stream, faults))


def _finding(stream: Stream, state: StreamState, faults: Mapping[str, _Fault], remedies: Iterable[Remedy]) -> Finding:
    """Return the finding on the faulty replicas of a stream, given by node. It is a warning if all recover."""
    names = tuple(sorted(faults))
    is_recovering = all(fault.catching_up or fault.is_starting for fault in faults.values())
    condition = "not healthy"
    if is_recovering:
        condition = "catching up" if all(fault.catching_up for fault in faults.values()) else "not current yet"
    return node_finding(
        title=f"{verb(len(names), 'The replica', 'The replicas')} of stream {stream.name} on {listing(names)} "
        f"{verb(len(names), 'is', 'are')} {condition}",
        detail=_describe_faulty_replicas(state, faults),
        subject=subject_of(stream),
        nodes=names,
        evidence=(
            EvidenceEntry(state.leader, f"JSZ, replica on {name}", "current", faults[name].text) for name in names
        ),
        remedies=remedies,
        # ``None`` keeps the severity of the check, an error
        severity=Severity.WARNING if is_recovering else None,
    )


def _describe_faulty_replicas(state: StreamState, faults: Mapping[str, _Fault]) -> str:
    """Say how many replicas of a stream are faulty, which server leads it, and which faulty nodes have just started."""
    replica_count = len(state.replicas) + 1  # the leader does not list itself
    detail = (
        f"{len(faults)} of {plural(replica_count, 'replica')} {verb(len(faults), 'is', 'are')} missing, "
        f"unreachable or out of sync. The leader is {state.leader}."
    )
    starting = [name for name in sorted(faults) if faults[name].is_starting]
    if starting:
        detail += f" {listing(starting)} {verb(len(starting), 'has', 'have')} just started."
    return detail


class _FaultFinder:
    """Finds the faulty replicas of streams, with lookup tables that are built once for all streams."""

    def __init__(self, cluster: Cluster, servers: Mapping[str, Seen[JetStream]], *, max_lag: int) -> None:
        """Build the lookup tables. A replica may be up to ``max_lag`` operations behind its leader."""
        self._cluster = cluster
        self._servers = servers
        self._max_lag = max_lag
        self._nodes_by_name = by_server_name(cluster)
        self._nodes_by_peer = {peer_id(name): node for name, node in self._nodes_by_name.items()}
        self._reported_accounts = {name: reported_accounts(jetstream) for name, jetstream in servers.items()}
        self._earlier_states = states_before(cluster)
        self._seconds_between_samples = seconds_between(cluster)
        self._label_of = cache(partial(peer_label, cluster))
        self._listed_streams: dict[str, set[tuple[str, str]]] = {}

    def faults_of(self, stream: Stream, state: StreamState) -> dict[str, _Fault]:
        """Return the faults of a stream's followers, by node. ``state`` is the report of its leader.

        A follower is faulty if the leader reports it as offline, unreachable or behind, unless it has had no time to
        contact the leader since its start or an election. If its own server does not list the stream, that fault
        replaces any other.
        """
        earlier_state = self._earlier_states.get((stream.account, stream.name))
        faults = {}
        for replica in state.replicas:
            # a leader that has had no contact with a peer knows only its ID
            node = self._nodes_by_name.get(replica.name) if replica.has_name else self._nodes_by_peer.get(replica.peer)
            earlier_replica = replica_before(earlier_state, replica)
            fault = _replica_fault(replica, self._max_lag, earlier_replica, self._seconds_between_samples)
            if fault is not None and self._awaits_first_contact(replica, node, state):
                fault = None
            if node is not None and self._is_missing_on(node, stream):
                fault = _Fault("assigned but missing on the server", absent=True)
            if fault is not None:
                name = node.name if node is not None else self._label_of(replica.peer or peer_id(replica.name))
                faults[name] = replace(fault, is_starting=self._has_just_started(node))
        return faults

    def _awaits_first_contact(self, replica: Replica, node: Node | None, state: StreamState) -> bool:
        """Tell whether a replica has had no time to contact its leader, just after its start or an election."""
        had_contact = replica.active != 0
        if had_contact or replica.offline:
            return False
        seconds_as_leader = abs(reported_at(self._cluster, state.leader) - state.led_since)
        return self._has_just_started(node) or seconds_as_leader < timing.NEW_STREAM

    def _has_just_started(self, node: Node | None) -> bool:
        return node is not None and is_young(self._cluster, node.name, timing.LOST_QUORUM)

    def _is_missing_on(self, node: Node, stream: Stream) -> bool:
        """Tell whether the report of a node's server proves that it lacks a stream which it should have by then."""
        if node.name not in self._servers or node.name in stream.listed_by:
            return False
        accounts = self._reported_accounts[node.name]
        if accounts is not None and stream.account not in accounts:
            return False  # the response of the server broke off before that account
        if is_new(stream.state, read_at(self._cluster, node.jetstream)):
            return False
        return (stream.account, stream.name) not in self._streams_listed_by(node.name)

    def _streams_listed_by(self, name: str) -> set[tuple[str, str]]:
        """Return the account and name of each stream that a server lists. Few nodes need this, so it is lazy."""
        if name not in self._listed_streams:
            states = self._servers[name].value.streams
            self._listed_streams[name] = {(state.account, state.config.name) for state in states}
        return self._listed_streams[name]


class _RemedyChooser:
    """Chooses the remedies for faulty replicas."""

    def __init__(self, cluster: Cluster, servers: Mapping[str, Seen[JetStream]]) -> None:
        self._cluster = cluster
        self._servers = servers
        self._nodes_by_name = by_server_name(cluster)
        self._prediction = Prediction(cluster)
        # cached, because thousands of streams can have faults on the same nodes
        self._bring_up = cache(partial(bring_up, cluster))
        self._rebuild_torn_store = cache(partial(_rebuild_torn_store, cluster, StoreDamages(cluster)))

    def remedies_for(self, stream: Stream, faults: Mapping[str, _Fault]) -> tuple[Remedy, ...]:
        """Return the remedies for the first cause that applies to the faults of a stream, given by node.

        The causes are a diverged copy, a torn store, a node that is down, a missing replica, and mere lag.

        A diverged replica is refilled from an intact one. A missing replica (``absent``) is created when the unchanged
        stream configuration is reapplied. A torn store is one from which files were deleted while its server ran.
        """
        faulty_nodes = tuple(sorted(faults))
        if self._diverged_nodes().intersection(faulty_nodes):
            return (refill(self._cluster, stream),)
        is_any_absent = any(fault.absent for fault in faults.values())
        if not is_any_absent:
            # this is empty unless one of these nodes has a torn store
            rebuild_remedies = self._rebuild_torn_store(faulty_nodes)
            if rebuild_remedies:
                return rebuild_remedies
        down_nodes = tuple(name for name in faulty_nodes if node_of(self._cluster, name).is_down)
        if down_nodes:
            return self._bring_up(down_nodes)
        if is_any_absent:
            return (resubmit(self._cluster, stream),)
        return _lag_remedies(self._cluster, stream, faulty_nodes)

    def _diverged_nodes(self) -> set[str]:
        """Return the nodes that have a diverged copy of any stream, and that are current in the meta group."""
        return {
            self._nodes_by_name[name].name
            for name in self._prediction.diverged
            if name in self._nodes_by_name and _is_current_in_meta_group(self._servers.values(), name)
        }


def _rebuild_torn_store(cluster: Cluster, damages: StoreDamages, names: tuple[str, ...]) -> tuple[Remedy, ...]:
    """Return the remedy that rebuilds the first running node whose torn store its peers can refill; else nothing.

    A plain restart could truncate its replicas.
    """
    nodes = (node_of(cluster, name) for name in names)
    remedies = [rebuild(cluster, node) for node in nodes if node.is_up and damages.of(node).can_refill]
    for remedy in remedies:
        if remedy is not None:
            return (remedy,)
    return ()


def _is_current_in_meta_group(servers: Iterable[Seen[JetStream]], name: str) -> bool:
    """Tell whether a server is the meta leader or a current follower. Only then does it apply changes of streams."""
    for jetstream in servers:
        meta = jetstream.value.meta
        if meta is None:
            continue
        is_view_of_follower = any(replica.name == meta.leader for replica in meta.replicas)
        if is_view_of_follower:
            continue
        if meta.leader == name or any(replica.name == name and replica.current for replica in meta.replicas):
            return True
    return False


def _replica_fault(replica: Replica, max_lag: int, before: Replica | None, seconds: float) -> _Fault | None:
    """Return the fault that a leader's report shows for a replica, or ``None``.

    ``before`` is the same replica in the sample of ``seconds`` earlier. ``replica.active`` is the number of seconds
    since its last contact with the leader; 0 means that it had none.
    """
    if replica.offline:
        return _Fault("offline")
    if replica.current:
        return None
    if replica.active > timing.LOST_QUORUM:
        return _Fault(f"unreachable for {replica.active:.0f} s")
    if replica.active == 0:
        return _Fault(f"never connected, {plural(replica.lag, 'operation')} behind")
    if replica.lag <= max_lag:
        return None
    lag_before = before.lag if before is not None else None
    return _Fault(
        f"{replica.lag:,} operations behind{trend(lag_before, replica.lag, seconds)}",
        catching_up=is_catching_up(lag_before, replica.lag),
    )


def _lag_remedies(cluster: Cluster, stream: Stream, names: tuple[str, ...]) -> tuple[Remedy, ...]:
    """Return the remedies for replicas that exist but are behind: watch them, and else restart their nodes.

    These servers already have the configuration of the stream, so reapplying it would not help.
    """
    inspection = Remedy("Check whether the replica catches up", (show("stream", "info", name=stream.name),))
    restartable = [name for name in names if cluster.node(name) is not None]
    if not restartable:
        return (inspection,)
    again = restart(restartable, "the replica then connects to its leader again")
    return inspection, replace(again, condition="the replica does not catch up")
