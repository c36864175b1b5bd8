"""Mirrors and sources: whether they hear their origin, and keep up with it."""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping

from msgspec import Struct
from msgspec.structs import replace
from symphony_doctor.api import (
    Cluster,
    EvidenceEntry,
    Finding,
    Gap,
    Iterator,
    Kind,
    Remedy,
    RequestEffect,
    Risk,
    Seen,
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
from ..common.origins import Link, Links, is_replaced
from ..common.samples import is_catching_up, seconds_between, states_before, trend, upstream_before
from ..common.streams import subject_of
from ..common.wording import account_words, by_server_name, login
from ..remedies.commands import START, STOP, nats, show
from ..remedies.mirrors import copy_again, reconnect
from ..remedies.requests import with_request
from ..remedies.restoring import restore_from_backup


class _Fault(Struct, frozen=True):
    """What is wrong with one mirror or source."""

    text: str
    catching_up: bool = False
    is_lag: bool = False
    """the origin was heard, and has messages that are not here yet"""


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
    created again.

    What else it could be: a new mirror, or a recent restart of its server or origin. A mirror needs up to 40 s to
    reconnect. With --samples 2, a mirror that is catching up is info.

    By hand: check that the origin exists and has a leader, and that the account still imports it. The mirror then
    recovers automatically. If it does not, as after it got more replicas, let it elect a new leader. You
    can delete a mirror in memory; Symphony creates it again.

    Verify: `nats stream info STREAM` as that user shows the mirror's lag and its last contact.
    """
    yield from gaps_of(cluster, Kind.JETSTREAM)
    servers = yield from require(cluster, lambda node: node.server)
    nodes = by_server_name(cluster)
    states = states_before(cluster)
    existing = _existing(cluster)
    links = Links(cluster)
    newest = dict(sorted((name, each.created_at) for name, each in links.namesakes()))
    has_new_route = _age_of_newest_route(cluster) < young_seconds
    for stream in cluster.streams:
        state = stream.state
        # the leader alone follows the origin: of what the others say nothing is true
        if state is None or not stream.by_leader or state.leader not in nodes:
            continue
        node = nodes[state.leader].name
        # each new leader begins anew to look for the origin
        since = max(state.created_at, state.led_since, servers[node].value.started_at if node in servers else 0.0)
        young = read_at(cluster, nodes[state.leader].jetstream) - since < young_seconds or has_new_route
        then = states.get((stream.account, stream.name))
        faults: dict[str, _Fault] = {}
        for upstream in state.upstreams:
            fault = _fault(upstream, most_silent_seconds, young=young)
            if fault is None and upstream.lag > most_lag and not young:
                fault = _lagging(upstream, upstream_before(then, upstream), seconds_between(cluster))
            if fault is not None:
                faults[upstream.name] = fault
        is_older = 0 < state.first_at < newest.get(stream.config.mirror or "", 0.0)
        if is_older and (origin := _replaced_origin(links, stream, state)) is not None:
            yield _outlived(cluster, stream, node, origin)
        elif faults:
            is_gone = not any(fault.is_lag for fault in faults.values()) and _is_gone(stream, faults, existing)
            link = next((each for each in links.of(stream) if each.origin.name == next(iter(faults))), None)
            yield _finding(cluster, stream, node, faults, link, is_gone=is_gone)


def _age_of_newest_route(cluster: Cluster) -> float:
    """Return the seconds since two servers last connected. An origin can have been out of reach until then."""
    routes = [route for node in cluster.nodes for route in items_of(node.routes) if route.details]
    return min((max(connection.age for connection in route.details) for route in routes), default=math.inf)


def _replaced_origin(links: Links, stream: Stream, mirror: StreamState) -> Stream | None:
    """Return the origin of a mirror if that was deleted and created again."""
    link = next(links.of(stream), None) if stream.config.mirror is not None else None
    origin = retention.led_state(link.origin) if link is not None else None
    return link.origin if link is not None and origin is not None and is_replaced(mirror, origin) else None


def _outlived(cluster: Cluster, stream: Stream, node: str, origin: Stream) -> Finding:
    account = account_words(cluster, stream.account)
    counts = [plural(each.state.messages if each.state else 0, "message") for each in (stream, origin)]
    # a replica in memory is filled again from the other replicas
    is_volatile = not stream.config.is_file and stream.config.num_replicas == 1
    return node_finding(
        title=f"Stream {stream.name} of {account} mirrors messages of a deleted stream",
        detail=f"{origin.name} was deleted and created again, but the mirror still has old messages. It has "
        f"{counts[0]}, and the new origin has {counts[1]}.",
        subject=subject_of(stream),
        evidence=EvidenceEntry(node, "JSZ", f"no message older than {origin.name}", "older messages"),
        remedies=(*((_copy_again(node),) if is_volatile else ()), copy_again(cluster, stream, origin)),
    )


def _without_origin(cluster: Cluster, stream: Stream, node: str, origin: str) -> Finding:
    account = account_words(cluster, stream.account)
    return node_finding(
        title=f"{stream.name} of {account} mirrors {origin}, which does not exist",
        detail="It receives no new messages.",
        subject=subject_of(stream),
        evidence=EvidenceEntry(node, "JSZ", f"a stream {origin}", "no server lists it"),
        remedies=(
            Remedy(
                f"Create {origin} or restore it from a backup; if it was deleted on purpose, "
                f"delete {stream.name} as well",
                (show("stream", "info", name=stream.name),),
                preconditions=(login(cluster, stream.account),),
            ),
            *_restore_origin(cluster, stream, origin),
            # with messages it is the last copy
            *((_delete_empty(stream, origin, account),) if stream.state and not stream.state.messages else ()),
        ),
        decision=f"Decide whether to restore {origin} or to delete its mirror",
        is_independent=True,
    )


def _restore_origin(cluster: Cluster, mirror: Stream, origin: str) -> tuple[Remedy, ...]:
    if _external_apis(mirror):
        return ()  # the account of the origin is unknown
    restore = restore_from_backup(cluster, (StreamKey(mirror.account, origin),))
    keep = f"Keep {mirror.name}, which can have later messages, and run symphony-doctor again"
    return (replace(restore, follow_ups=(*restore.follow_ups, keep)),)


def _external_apis(stream: Stream) -> list[str]:
    return [value for path, value in stream.config.settings if path.endswith("external.api")]


def _copy_again(node: str) -> Remedy:
    """Stop and start the node of a mirror in memory. The loss of its messages is the purpose: a restart is refused."""
    return Remedy(
        f"Restart Symphony on {node}: the mirror is in memory and is copied again",
        on_each((node,), STOP, START),
        Risk.DISRUPTIVE,
    )


def _delete_empty(stream: Stream, origin: str, account: str) -> Remedy:
    by_hand = Remedy(
        f"Delete the empty mirror, with credentials of account {account}",
        (nats("stream", "rm", name=stream.name, options=("-f",)),),
        Risk.DESTRUCTIVE,
        condition=f"{origin} is no longer needed",
    )
    return with_request(by_hand, "delete-empty", stream)


def _fault(upstream: UpstreamState, most_silent: float, *, young: bool) -> _Fault | None:
    if upstream.error:
        return _Fault(f"error: {upstream.error}")
    if upstream.active < 0:
        return None if young else _Fault("never connected")
    return _Fault(f"no contact for {upstream.active:.0f} s") if upstream.active > most_silent else None


def _lagging(upstream: UpstreamState, before: UpstreamState | None, seconds: float) -> _Fault:
    lag = before.lag if before is not None else None
    text = f"{plural(upstream.lag, 'message')} behind{trend(lag, upstream.lag, seconds)}"
    return _Fault(text, catching_up=is_catching_up(lag, upstream.lag), is_lag=True)


def _existing(cluster: Cluster) -> Mapping[str, frozenset[str]] | None:
    """Return the accounts that have a stream of each name; ``None`` without a complete list of every server."""
    if not all(
        isinstance(node.jetstream, Seen) and node.jetstream.lacking is None and node.jetstream.value.enabled
        for node in cluster.nodes
    ):
        return None
    found = by_key((stream.name, stream.account) for stream in cluster.streams)
    return {name: frozenset(accounts) for name, accounts in found.items()}


def _is_gone(stream: Stream, names: Iterable[str], existing: Mapping[str, frozenset[str]] | None) -> bool:
    """Return whether none of these origins of a stream exists.

    An external origin can be in any account, and with the API prefix of a JetStream domain in another cluster.
    """
    external = _external_apis(stream)
    if existing is None or any(value.strip('"').startswith("$JS.") for value in external):
        return False
    return not any(
        existing.get(name) if external else stream.account in existing.get(name, frozenset()) for name in names
    )


def _missing(link: Link | None) -> str:
    """Return a sentence on how far a mirror is behind: one without contact reports no lag."""
    if link is None or not link.is_mirror:
        return ""
    own = retention.led_state(link.stream)
    origin = retention.led_state(link.origin)
    behind = origin.last_sequence - own.last_sequence if own and origin else 0
    most = "up to " if link.filters else ""
    return f" It is behind by {most}{plural(behind, 'message')}." if behind > 0 else ""


def _finding(
    cluster: Cluster, stream: Stream, node: str, faults: dict[str, _Fault], link: Link | None, *, is_gone: bool
) -> Finding:
    kind = "mirror" if stream.config.mirror is not None else "source"
    first = next(iter(faults))
    if is_gone and stream.config.mirror is not None:
        return _without_origin(cluster, stream, node, first)
    is_stalled = (
        link is not None and link.origin.by_leader and stream.config.num_replicas > 1 and not faults[first].is_lag
    )
    return node_finding(
        title=f"Stream {stream.name} of {account_words(cluster, stream.account)} is out of sync with {first}: "
        f"{faults[first].text}",
        detail=f"Clients may read outdated data from it, or none.{'' if faults[first].is_lag else _missing(link)}",
        subject=subject_of(stream),
        evidence=(
            EvidenceEntry(node, f"JSZ, {kind} {name}", "connected, no error, no lag", fault.text)
            for name, fault in sorted(faults.items())
        ),
        remedies=(
            *((reconnect(cluster, stream),) if is_stalled else ()),
            Remedy(
                f"Check the stream and its origin, with credentials of account "
                f"{account_words(cluster, stream.account)} and of the origin's account",
                (show("stream", "info", name=stream.name), show("stream", "info", name=first)),
            ),
        ),
        severity=Severity.INFO if all(fault.catching_up for fault in faults.values()) else None,
        is_independent=is_gone,
    )
