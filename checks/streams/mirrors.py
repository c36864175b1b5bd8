"""Mirrors and sources: whether they are connected to their origin, and in sync with it."""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping

from msgspec import Struct
from msgspec.structs import replace
from symphony_doctor.api import (
    SYSTEM_BUCKETS,
    Cluster,
    EvidenceEntry,
    Finding,
    Gap,
    Iterator,
    Kind,
    Node,
    Prediction,
    Remedy,
    RequestEffect,
    Risk,
    Seen,
    Server,
    Severity,
    Stream,
    StreamKey,
    StreamState,
    UpstreamState,
    check,
    on_each,
    plural,
)
from symphony_doctor.internal_api import by_key, gaps_of, items_of, node_finding, read_at, require, retention

from ..common.causes import DISCONNECTED
from ..common.origins import OriginLink, OriginLinks, is_replaced
from ..common.samples import is_catching_up, seconds_between, states_before, trend, upstream_before
from ..common.streams import subject_of
from ..common.wording import account_text, by_server_name, login
from ..remedies.commands import START, STOP, nats, show
from ..remedies.mirrors import copy_again, reconnect
from ..remedies.requests import with_request
from ..remedies.restoring import restore_from_backup


class _Fault(Struct, frozen=True):
    """What is wrong with one mirror or source."""

    text: str
    catching_up: bool = False
    is_lag: bool = False
    """the origin is connected, and has messages that were not copied yet"""


@check(
    "JS008",
    name="mirror-unhealthy",
    symptom="streams do not follow their origin",
    severity=Severity.WARNING,
    transient=True,
    needs=(Kind.JETSTREAM, Kind.SERVER),
    explained_by=DISCONNECTED,
    link="mirror",
    affects_requests=RequestEffect.CERTAIN,
)
def mirror_unhealthy(
    cluster: Cluster, *, most_lag: int = 1000, most_silent_seconds: float = 60.0, young_seconds: float = 45.0
) -> Iterator[Finding | Gap]:
    """A mirror or a stream with sources is disconnected from its origin, reports an error, or is behind.

    What it means: readers get outdated data or none. A user's view of roles and shares is such a mirror of the buckets
    in the Symphony account.

    How it is seen: the stream's leader reports (JSZ) an error, a lag above most_lag messages, or no contact with the
    origin for most_silent_seconds. If there was never any contact, the stream, its leader, its server and the routes
    must be older than young_seconds. Messages that are older than the origin show that the origin was deleted and
    created again. Without the system account, the log of the meta group shows a mirror whose origin does not exist.

    What else it could be: a new mirror, or a recent restart of its server or origin. A mirror needs up to 40 s to
    reconnect. With --samples 2, a mirror that is catching up is info.

    By hand: check that the origin exists and has a leader, and that the account still imports it. The mirror then
    recovers automatically. If it does not, as after it got more replicas, let it elect a new leader. You
    can delete a mirror in memory; Symphony creates it again.

    Verify: `nats stream info STREAM` as that user shows the mirror's lag and its last contact.
    """
    yield from gaps_of(cluster, Kind.JETSTREAM)
    servers = yield from require(cluster, lambda node: node.server)
    nodes_by_server = by_server_name(cluster)
    finder = _FaultFinder(cluster, servers, most_lag, most_silent_seconds, young_seconds)
    accounts_by_stream = _accounts_by_stream_name(cluster)
    yield from _missing_origins_in_meta_log(cluster)
    links = OriginLinks(cluster)
    newest_creation = _newest_creation_by_name(links)

    for stream in cluster.streams:
        state = stream.state
        # only the leader follows the origin, so the reports of other replicas prove nothing
        if state is None or not stream.by_leader or state.leader not in nodes_by_server:
            continue
        leader = nodes_by_server[state.leader]
        # a message that is older than the origin is from a former stream of that name
        may_predate_origin = 0 < state.first_at < newest_creation.get(stream.config.mirror or "", 0.0)
        replaced_origin = _replaced_origin(links, stream, state) if may_predate_origin else None
        if replaced_origin is not None:
            yield _replaced_origin_finding(cluster, stream, leader.name, replaced_origin)
        elif faults := finder.faults_by_origin(stream, state, leader):
            are_origins_gone = _are_faulty_origins_gone(stream, faults, accounts_by_stream)
            yield _out_of_sync_finding(cluster, links, stream, leader.name, faults, are_origins_gone=are_origins_gone)


def _missing_origins_in_meta_log(cluster: Cluster) -> Iterator[Finding]:
    """Yield a finding for each mirror that no server has reported, and whose origin the meta group does not know.

    Symphony decides when to create the origins of its users' mirrors, and JS005 reports those that are missing.
    """
    mirrors = [stream for stream in cluster.streams if stream.assigned and stream.config.mirror is not None]
    candidates = [mirror for mirror in mirrors if mirror.config.mirror not in SYSTEM_BUCKETS]
    if not candidates:
        return
    assigned = by_key((key.name, key.account) for key in Prediction(cluster).assignments or ())
    accounts_by_stream = {name: frozenset(accounts) for name, accounts in assigned.items()}
    for mirror in candidates:
        origin = mirror.config.mirror or ""
        if _are_origins_gone(mirror, (origin,), accounts_by_stream):
            yield _missing_origin_finding(cluster, mirror, min(mirror.assigned), origin)


class _FaultFinder:
    """The judge of what a stream's leader reports about each origin: the mirrored stream, or a source."""

    def __init__(
        self,
        cluster: Cluster,
        servers: Mapping[str, Seen[Server]],
        max_lag: int,
        max_idle_seconds: float,
        young_seconds: float,
    ) -> None:
        """Prepare to judge the connections of mirrors and sources to their origins. ``servers`` are by node.

        A connection is faulty if it is behind by more than ``max_lag`` messages, or had no contact for
        ``max_idle_seconds``. It may still be connecting while its stream, leader or server, or any route, is younger
        than ``young_seconds``.
        """
        self._cluster = cluster
        self._servers = servers
        self._max_lag = max_lag
        self._max_idle_seconds = max_idle_seconds
        self._young_seconds = young_seconds
        self._earlier_states = states_before(cluster)
        self._has_new_route = _age_of_newest_route(cluster) < young_seconds

    def faults_by_origin(self, stream: Stream, state: StreamState, leader: Node) -> dict[str, _Fault]:
        """Return, by the origin's name, each connection of a stream that has failed or has too much lag.

        ``state.upstreams`` has one connection for each stream that this one mirrors or sources. Lag is no fault while
        the stream may still be connecting. It is compared with the earlier sample, to tell whether the stream is
        catching up.
        """
        if not state.upstreams:
            return {}
        may_be_connecting = self._may_be_connecting(state, leader)
        earlier_state = self._earlier_states.get((stream.account, stream.name))
        faults = {}
        for upstream in state.upstreams:
            fault = _connection_fault(upstream, self._max_idle_seconds, may_be_connecting=may_be_connecting)
            if fault is None and upstream.lag > self._max_lag and not may_be_connecting:
                fault = _lag_fault(upstream, upstream_before(earlier_state, upstream), seconds_between(self._cluster))
            if fault is not None:
                faults[upstream.name] = fault
        return faults

    def _may_be_connecting(self, state: StreamState, leader: Node) -> bool:
        """Tell whether a stream, its leadership, its leader's server or a route is too new to expect a connection.

        Each new leader connects to the origin again, which takes some time.
        """
        server_started_at = self._servers[leader.name].value.started_at if leader.name in self._servers else 0.0
        connecting_since = max(state.created_at, state.led_since, server_started_at)
        return read_at(self._cluster, leader.jetstream) - connecting_since < self._young_seconds or self._has_new_route


def _are_faulty_origins_gone(
    stream: Stream, faults: dict[str, _Fault], accounts_by_stream: Mapping[str, frozenset[str]] | None
) -> bool:
    """Tell whether none of the origins in ``faults`` exists. An origin that causes lag is connected, so it exists."""
    has_lag = any(fault.is_lag for fault in faults.values())
    return not has_lag and _are_origins_gone(stream, faults, accounts_by_stream)


def _newest_creation_by_name(links: OriginLinks) -> dict[str, float]:
    """Return for the name of each possible origin when the newest stream of that name was created, in any account."""
    creations = sorted((name, state.created_at) for name, state in links.possible_origins())
    return dict(creations)  # the last entry of a name wins


def _age_of_newest_route(cluster: Cluster) -> float:
    """Return the seconds since two servers last connected. An origin can have been unreachable until then."""
    youngest = math.inf
    for node in cluster.nodes:
        for route in items_of(node.routes):
            # a route is as old as the oldest of its connections
            route_age = max((connection.age for connection in route.details), default=math.inf)
            youngest = min(youngest, route_age)
    return youngest


def _replaced_origin(links: OriginLinks, stream: Stream, mirror_state: StreamState) -> Stream | None:
    """Return the origin of a mirror if that origin was deleted and created again; else ``None``."""
    if stream.config.mirror is None:
        return None
    link = next(links.of(stream), None)
    if link is None:
        return None
    origin_state = retention.led_state(link.origin)
    if origin_state is not None and is_replaced(mirror_state, origin_state):
        return link.origin
    return None


def _replaced_origin_finding(cluster: Cluster, mirror: Stream, node: str, origin: Stream) -> Finding:
    """Return the finding that a mirror, led by ``node``, still has the messages of a deleted origin."""
    account = account_text(cluster, mirror.account)
    mirror_messages = mirror.state.messages if mirror.state else 0
    origin_messages = origin.state.messages if origin.state else 0
    remedies = []
    # with several replicas, a restarted one would get the old messages from the others
    is_emptied_by_restart = not mirror.config.is_file and mirror.config.num_replicas == 1
    if is_emptied_by_restart:
        remedies.append(_empty_by_restart(node))
    remedies.append(copy_again(cluster, mirror, origin))
    return node_finding(
        title=f"Stream {mirror.name} of {account} mirrors messages of a deleted stream",
        detail=f"{origin.name} was deleted and created again, but the mirror still has old messages. It has "
        f"{plural(mirror_messages, 'message')}, and the new origin has {plural(origin_messages, 'message')}.",
        subject=subject_of(mirror),
        evidence=EvidenceEntry(node, "JSZ", f"no message older than {origin.name}", "older messages"),
        remedies=remedies,
    )


def _missing_origin_finding(cluster: Cluster, mirror: Stream, node: str, origin: str) -> Finding:
    """Return the finding that the origin of a mirror does not exist. The operator decides which of them to keep."""
    account = account_text(cluster, mirror.account)
    create_origin = Remedy(
        f"Create {origin} or restore it from a backup; if it was deleted on purpose, delete {mirror.name} as well",
        (show("stream", "info", name=mirror.name),),
        preconditions=(login(cluster, mirror.account),),
    )
    source = "JSZ" if mirror.state else "log of the meta group"
    remedies = [create_origin, *_restore_origin(cluster, mirror, origin)]
    # a mirror with messages is their last copy, so only an empty one may be deleted
    if mirror.state and not mirror.state.messages:
        remedies.append(_delete_empty(mirror, origin, account))
    return node_finding(
        title=f"{mirror.name} of {account} mirrors {origin}, which does not exist",
        detail="It receives no new messages.",
        subject=subject_of(mirror),
        evidence=EvidenceEntry(node, source, f"a stream {origin}", "no server lists it"),
        remedies=remedies,
        decision=f"Decide whether to restore {origin} or to delete its mirror",
        is_independent=True,
    )


def _restore_origin(cluster: Cluster, mirror: Stream, origin: str) -> tuple[Remedy, ...]:
    """Return the remedy that restores a mirror's origin from a backup; nothing if it is in another account."""
    if _external_apis(mirror):
        return ()  # the account of the origin is unknown
    restore = restore_from_backup(cluster, (StreamKey(mirror.account, origin),))
    keep = f"Keep {mirror.name}, which can have later messages, and run symphony-doctor again"
    return (replace(restore, follow_ups=(*restore.follow_ups, keep)),)


def _external_apis(stream: Stream) -> list[str]:
    """Return the API prefixes through which a stream reaches origins in other accounts or domains."""
    return [value for path, value in stream.config.settings if path.endswith("external.api")]


def _empty_by_restart(node: str) -> Remedy:
    """Return the remedy that stops and starts the node of a mirror in memory, which is then copied again.

    A restart step would be refused because it loses messages. Here that loss is the purpose.
    """
    return Remedy(
        f"Restart Symphony on {node}: the mirror is in memory and is copied again",
        on_each((node,), STOP, START),
        Risk.DISRUPTIVE,
    )


def _delete_empty(stream: Stream, origin: str, account: str) -> Remedy:
    """Return the remedy that deletes an empty mirror whose origin is no longer needed."""
    by_hand = Remedy(
        f"Delete the empty mirror, with credentials of account {account}",
        (nats("stream", "rm", name=stream.name, options=("-f",)),),
        Risk.DESTRUCTIVE,
        condition=f"{origin} is no longer needed",
    )
    return with_request(by_hand, "delete-empty", stream)


def _connection_fault(upstream: UpstreamState, max_idle_seconds: float, *, may_be_connecting: bool) -> _Fault | None:
    """Return the fault in the connection to one origin: an error, or no recent contact. ``None`` if it is healthy."""
    if upstream.error:
        return _Fault(f"error: {upstream.error}")
    has_never_connected = upstream.active < 0
    if has_never_connected:
        return None if may_be_connecting else _Fault("never connected")
    if upstream.active > max_idle_seconds:
        return _Fault(f"no contact for {upstream.active:.0f} s")
    return None


def _lag_fault(upstream: UpstreamState, earlier: UpstreamState | None, seconds: float) -> _Fault:
    """Return the fault of a stream that is behind its origin, with the trend since a sample ``seconds`` earlier."""
    earlier_lag = earlier.lag if earlier is not None else None
    text = f"{plural(upstream.lag, 'message')} behind{trend(earlier_lag, upstream.lag, seconds)}"
    return _Fault(text, catching_up=is_catching_up(earlier_lag, upstream.lag), is_lag=True)


def _accounts_by_stream_name(cluster: Cluster) -> Mapping[str, frozenset[str]] | None:
    """Return the accounts that have a stream of each name; ``None`` unless every server has listed all its streams."""
    are_lists_complete = all(
        isinstance(node.jetstream, Seen) and node.jetstream.lacking is None and node.jetstream.value.enabled
        for node in cluster.nodes
    )
    if not are_lists_complete:
        return None
    accounts_by_name = by_key((stream.name, stream.account) for stream in cluster.streams)
    return {name: frozenset(accounts) for name, accounts in accounts_by_name.items()}


def _are_origins_gone(
    stream: Stream, origins: Iterable[str], accounts_by_stream: Mapping[str, frozenset[str]] | None
) -> bool:
    """Tell whether it is certain that none of these ``origins`` (streams that ``stream`` mirrors or sources) exists.

    ``accounts_by_stream`` has the accounts with a stream of each name; it is ``None`` if not all streams are known.
    An origin is in the stream's own account, unless it has an external API: then it can be in any account. With the
    API prefix of a JetStream domain, it can even be in another cluster.
    """
    external_apis = _external_apis(stream)
    may_be_in_other_cluster = any(prefix.strip('"').startswith("$JS.") for prefix in external_apis)
    if accounts_by_stream is None or may_be_in_other_cluster:
        return False
    if external_apis:
        return not any(accounts_by_stream.get(origin) for origin in origins)
    return not any(stream.account in accounts_by_stream.get(origin, frozenset()) for origin in origins)


def _backlog_sentence(link: OriginLink | None) -> str:
    """Return a sentence, with a leading space, on how far a mirror is behind; empty if it is not, or that is unknown.

    A mirror without contact reports no lag, so this compares the last sequences.
    """
    if link is None or not link.is_mirror:
        return ""
    mirror = retention.led_state(link.stream)
    origin = retention.led_state(link.origin)
    behind = origin.last_sequence - mirror.last_sequence if mirror and origin else 0
    if behind <= 0:
        return ""
    bound = "up to " if link.filters else ""  # a filtered mirror does not copy every message
    return f" It is behind by {bound}{plural(behind, 'message')}."


def _out_of_sync_finding(
    cluster: Cluster,
    links: OriginLinks,
    stream: Stream,
    node: str,
    faults: dict[str, _Fault],
    *,
    are_origins_gone: bool,
) -> Finding:
    """Return the finding on a stream, led by ``node``, that fails to copy its origins (what it mirrors or sources).

    ``faults`` are by the name of the origin. The title and the remedies are about the first faulty origin. The
    finding is info if the stream is catching up. ``are_origins_gone`` means that the faulty origins do not exist. A
    mirror then gets a special finding. For a stream with sources, the finding is marked as independent, because no
    other fault can have caused it.
    """
    origin_name = next(iter(faults))
    is_mirror = stream.config.mirror is not None
    if are_origins_gone and is_mirror:
        return _missing_origin_finding(cluster, stream, node, origin_name)

    first_fault = faults[origin_name]
    link = _link_to(links, stream, origin_name)
    account = account_text(cluster, stream.account)
    detail = "Clients may read outdated data from it, or none."
    remedies = []
    if not first_fault.is_lag:  # the connection to the origin has failed, and is not just slow
        detail += _backlog_sentence(link)
        if _can_new_leader_reconnect(stream, link):
            remedies.append(reconnect(cluster, stream))
    inspect_both = Remedy(
        f"Check the stream and its origin, with credentials of account {account} and of the origin's account",
        (show("stream", "info", name=stream.name), show("stream", "info", name=origin_name)),
    )
    return node_finding(
        title=f"Stream {stream.name} of {account} is out of sync with {origin_name}: {first_fault.text}",
        detail=detail,
        subject=subject_of(stream),
        evidence=_evidence_of_faults(node, faults, is_mirror=is_mirror),
        remedies=(*remedies, inspect_both),
        severity=Severity.INFO if all(fault.catching_up for fault in faults.values()) else None,
        is_independent=are_origins_gone,
    )


def _evidence_of_faults(node: str, faults: dict[str, _Fault], *, is_mirror: bool) -> Iterator[EvidenceEntry]:
    """Yield what ``node`` reports about each origin that a stream fails to copy. ``faults`` are by origin name."""
    kind = "mirror" if is_mirror else "source"
    for name, fault in sorted(faults.items()):
        yield EvidenceEntry(node, f"JSZ, {kind} {name}", "connected, no error, no lag", fault.text)


def _link_to(links: OriginLinks, stream: Stream, origin_name: str) -> OriginLink | None:
    """Return the link from a stream to the origin of that name; ``None`` if the origin was not found."""
    return next((link for link in links.of(stream) if link.origin.name == origin_name), None)


def _can_new_leader_reconnect(stream: Stream, link: OriginLink | None) -> bool:
    """Tell whether an election can restore a link. That needs an origin with a leader, and another replica to elect."""
    return link is not None and link.origin.by_leader and stream.config.num_replicas > 1
