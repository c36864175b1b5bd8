"""Subjects that must fit together: those of streams, of filters and of services."""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from functools import cache
from typing import NamedTuple

from msgspec.structs import replace
from symphony_doctor.api import (
    Cluster,
    Evidence,
    EvidenceEntry,
    Finding,
    Gap,
    Iterator,
    JetStream,
    Kind,
    LogEvent,
    LogKind,
    Mapping,
    Missing,
    Node,
    Remedy,
    RequestEffect,
    Responder,
    Risk,
    Seen,
    Severity,
    Stream,
    StreamConfig,
    check,
    plural,
)
from symphony_doctor.internal_api import (
    INTERNAL_CLIENT_CLOSED,
    edit_stream,
    keeping_settings,
    node_finding,
    overlap,
    own_subjects,
    require,
    retention,
    stored_subjects,
)

from ..common.causes import AT_RISK, DISCONNECTED, STORED
from ..common.consumers import ConsumerReading, consumer_info, consumer_subject, deliveries, delivery_gaps
from ..common.ongoing_complaints import current_logs, logged_lines, recent_events
from ..common.origins import OriginLink, OriginLinks
from ..common.streams import members_of, subject_of
from ..common.wording import by_server_name, listing, login, verb
from ..remedies.commands import nats, restart, show
from ..remedies.mirrors import reconnect
from ..remedies.requests import with_request

_SYMPHONY_SERVICES = "cirata.services.>"
"""Symphony responds on these subjects in every account, through an import."""

_MAX_NAMED = 20
_WILDCARDS = frozenset({"*", ">"})


class _Service(NamedTuple):
    """A client that responds to requests, and the node that it is connected to."""

    node: str
    responder: Responder


_ServiceIndex = dict[str, list[_Service]]
"""The services of one account, by the first token of their subject."""


@check("JS027", name="stream-takes-requests", severity=Severity.WARNING, needs=(Kind.JETSTREAM,))
def stream_takes_requests(cluster: Cluster) -> Iterator[Finding | Gap]:
    """A stream acknowledges the requests of a service, so callers get the wrong response.

    What it means: a stream responds to every message on its subjects that has a reply subject. Callers take the first
    response, and often get `{"stream": ..., "seq": ...}` instead of the response of the service.

    How it is seen: a stream without no_ack has subjects that a service of the same account subscribes to (CONNZ). A
    service is a queue subscription of the NATS service API or in Symphony's subjects: an error. Or it is a client that
    publishes a message for each one that it receives: a warning. Symphony's own services count in every account.

    What else it could be: a client that reads the stream's subjects without a consumer, and publishes results.

    By hand: set no_ack on a stream that only records the traffic. Otherwise give the stream other subjects.

    Verify: `nats request SUBJECT ''` returns the response of the service.
    """
    servers = yield from require(cluster, lambda node: node.jetstream)
    services_by_account, unreported_gaps = _index_services(servers)
    for stream, subjects in _acknowledging_streams(cluster):
        # Unknown services matter only if some stream acknowledges messages. So the gaps are reported at the first such
        # stream, and then cleared.
        yield from unreported_gaps
        unreported_gaps.clear()
        services = _services_on(subjects, services_by_account.get(stream.account, {}))
        takes_symphony_requests = any(
            subject.startswith("cirata.") and overlap(subject, _SYMPHONY_SERVICES) for subject in subjects
        )
        if services or takes_symphony_requests:
            yield _takes_requests(cluster, stream, services)


def _acknowledging_streams(cluster: Cluster) -> Iterator[tuple[Stream, tuple[str, ...]]]:
    """Yield each stream that acknowledges the messages on its subjects, together with those subjects.

    Buckets are left out, because their subjects are reserved for them.
    """
    for stream in cluster.streams:
        if stream.name.startswith(("KV_", "OBJ_", "$")):
            continue
        subjects = own_subjects(stream.config)
        if subjects and not retention.setting(stream.config, "no_ack"):
            yield stream, subjects


def _index_services(servers: Mapping[str, Seen[JetStream]]) -> tuple[dict[str, _ServiceIndex], list[Gap]]:
    """Return the services of all servers by account, and a gap for each server whose list is missing or incomplete.

    The services of an account are indexed by the first token of their subject: ``orders`` for ``orders.new``.
    """
    services_by_account: dict[str, _ServiceIndex] = {}
    gaps = []
    for node, jetstream in sorted(servers.items()):
        responders = jetstream.value.responders
        if isinstance(responders, Missing):
            gaps.append(Gap(node, responders))
            continue
        if responders.lacking is not None:
            gaps.append(Gap(node, responders.lacking))
        for responder in responders.value:
            index = services_by_account.setdefault(responder.account, {})
            first_token = responder.subject.partition(".")[0]
            index.setdefault(first_token, []).append(_Service(node, responder))
    return services_by_account, gaps


def _services_on(subjects: Sequence[str], index: _ServiceIndex) -> list[_Service]:
    """Return the distinct services whose subject overlaps one of ``subjects``, sorted by subject and node."""
    matches: list[_Service] = []
    for subject in subjects:
        first_token = subject.partition(".")[0]
        # a subscription that begins with a wildcard never counts: it is that of a bridge or a monitor
        tokens = index.keys() - _WILDCARDS if first_token in _WILDCARDS else {first_token}
        for token in tokens:
            matches += [service for service in index.get(token, ()) if overlap(subject, service.responder.subject)]
    return sorted(dict.fromkeys(matches), key=lambda service: (service.responder.subject, service.node))


def _takes_requests(cluster: Cluster, stream: Stream, services: Sequence[_Service]) -> Finding:
    """Return the finding that a stream listens on the subjects of some ``services``, and so answers their requests.

    A stream acknowledges each message that has a reply subject, and the caller can mistake that for the response of
    the service. Empty ``services`` stand for Symphony's own services. The finding is an error if the service
    certainly exists, and a warning if it was only inferred from a client's traffic.
    """
    if services:
        service_subjects = list(dict.fromkeys(service.responder.subject for service in services))
        # a declared responder is a NATS service or one of Symphony's; any other is only inferred from its traffic
        is_certain = any(service.responder.is_declared for service in services)
    else:
        service_subjects = [_SYMPHONY_SERVICES]
        is_certain = True

    nodes = members_of(cluster, stream) or tuple(sorted(stream.listed_by))
    evidence = _evidence_of_shared_subjects(stream, nodes, services)

    user = (login(cluster, stream.account),)
    record_only = Remedy(
        "Turn off the acknowledgements of the stream, which continues to record",
        (keeping_settings(nats("stream", "edit", name=stream.name, options=("--no-ack", "-f")), stream.config),),
        Risk.DISRUPTIVE,
        condition="the stream only records this traffic",
        preconditions=user,
        costs=("Clients that publish to it with JetStream would time out",),
    )
    change_subjects = Remedy(
        "Change the subjects of the stream, so that they exclude those of the service",
        (show("stream", "info", name=stream.name),),
        preconditions=user,
    )
    return node_finding(
        title=f"Stream {stream.name} acknowledges requests to the service on {listing(service_subjects, 2)}",
        detail="Callers can get the acknowledgement of the stream instead of the response of the service.",
        subject=subject_of(stream),
        nodes=nodes,
        evidence=evidence,
        # ``with_request`` adds the stream update that `fix` sends in place of the command
        remedies=(with_request(record_only, "update", stream, no_ack=True), change_subjects),
        # ``None`` keeps the severity of the check, a warning
        severity=Severity.ERROR if is_certain else None,
    )


def _evidence_of_shared_subjects(
    stream: Stream, nodes: Sequence[str], services: Sequence[_Service]
) -> list[EvidenceEntry]:
    """Return the subjects of a stream as the first of its ``nodes`` reports them, then those of the first services."""
    evidence = []
    if nodes:
        stream_subjects = listing(own_subjects(stream.config))
        evidence.append(EvidenceEntry(nodes[0], "JSZ", "no_ack, or other subjects", stream_subjects))
    for node, responder in services[:_MAX_NAMED]:
        evidence.append(EvidenceEntry(node, "CONNZ", "no service", f"a client responds on {responder.subject}"))
    return evidence


@check(
    "JS028",
    name="filter-matches-nothing",
    severity=Severity.WARNING,
    needs=(Kind.JETSTREAM,),
    link="consumer",
    affects_requests=RequestEffect.CERTAIN,
)
def filter_matches_nothing(cluster: Cluster) -> Iterator[Finding | Gap]:
    """The filter of a consumer, a mirror or a source matches no subject of the stream that it reads.

    What it means: no message arrives through this filter, and nothing reports an error. The filter has a typing error,
    or the subjects of the stream were changed.

    How it is seen: the filter overlaps none of the stream's subjects, after its subject transform (JSZ). A mirror has
    the subjects of its origin. The subjects of a stream with sources are unknown. A consumer is not reported while it
    still delivers older messages and has no other filter.

    What else it could be: subjects that will be added to the stream later.

    By hand: correct the filter, or add its subject to the stream.

    Verify: `nats consumer info STREAM CONSUMER` or `nats stream info STREAM` shows that messages arrive.
    """
    yield from delivery_gaps(cluster)
    # a link is a mirror or a source, with its filters and the stream that it copies from
    links = OriginLinks(cluster)

    @cache
    def subjects_of(account: str, name: str) -> tuple[str, ...] | None:
        """Return the subjects of a stream; ``None`` if they are unknown, and then no filter counts as unmatched."""
        stream = cluster.stream(account, name)
        return links.subjects(stream) if stream is not None else None

    yield from _consumers_with_unmatched_filter(cluster, subjects_of)
    yield from _links_with_unmatched_filter(cluster, links, subjects_of)


def _consumers_with_unmatched_filter(
    cluster: Cluster, subjects_of: Callable[[str, str], tuple[str, ...] | None]
) -> Iterator[Finding]:
    """Yield a finding for each consumer with a filter that matches none of the subjects of its stream.

    ``subjects_of`` returns the subjects of a stream, given its account and name. A consumer is not reported if none of
    its filters matches, but it still has messages to deliver: those were stored before the subjects were changed.
    """
    for reader in deliveries(cluster):
        consumer = reader.consumer
        filters = reader.delivery.filters
        subjects = subjects_of(consumer.account, consumer.stream) if filters else None
        unmatched = _unmatched_filters(filters, subjects)
        is_draining = len(unmatched) == len(filters) and (consumer.waiting or consumer.unacknowledged)
        if unmatched and not is_draining:
            yield _consumer_finding(cluster, reader, unmatched, subjects or ())


def _links_with_unmatched_filter(
    cluster: Cluster, links: OriginLinks, subjects_of: Callable[[str, str], tuple[str, ...] | None]
) -> Iterator[Finding]:
    """Yield a finding for each mirror or source with a filter that matches no subject of the stream that it copies.

    ``subjects_of`` returns the subjects of a stream, given its account and name.
    """
    for stream in cluster.streams:
        if not _may_filter(stream.config):
            continue
        for link in links.of(stream):
            subjects = subjects_of(link.origin.account, link.origin.name)
            unmatched = _unmatched_filters(link.filters, subjects)
            if unmatched:
                yield _link_finding(cluster, link, unmatched, subjects or ())


def _may_filter(config: StreamConfig) -> bool:
    """Tell whether a stream may filter the messages that it copies: it has sources, or is a mirror with a filter."""
    if config.mirror is None:
        return bool(config.sources)
    settings = dict(config.settings)
    return "mirror.filter_subject" in settings or "mirror.subject_transforms.0.src" in settings


def _unmatched_filters(filters: Sequence[str], subjects: Sequence[str] | None) -> list[str]:
    """Return the filters that overlap none of a stream's subjects; none if the subjects are unknown or empty."""
    if not subjects:
        return []
    return [subject_filter for subject_filter in filters if not _overlaps_any(subject_filter, subjects)]


def _overlaps_any(subject: str, others: Sequence[str]) -> bool:
    return any(overlap(subject, other) for other in others)


def _mismatch_detail(filters: Sequence[str], stream: Stream, subjects: Sequence[str]) -> str:
    """Return the detail of a finding on filters that match none of the ``subjects`` of a stream."""
    count = stream.state.messages if stream.state is not None else 0
    return (
        f"No new message can arrive through {verb(len(filters), 'this filter', 'these filters')}. {stream.name} has "
        f"{plural(count, 'message')}, and the subjects {listing(subjects)}."
    )


def _consumer_finding(
    cluster: Cluster, reader: ConsumerReading, filters: Sequence[str], subjects: Sequence[str]
) -> Finding:
    """Return the finding on a consumer whose ``filters`` match none of the ``subjects`` of its stream.

    ``reader`` has the consumer, its stream, the node that has reported it, and its deliveries.
    """
    consumer = reader.consumer
    remedies: list[Remedy] = []
    if reader.delivery.count:
        # the consumer has delivered messages, so the stream may have had these subjects before
        remedies += _add_subjects(cluster, reader.stream, filters)
    correct_filter = Remedy(
        "Correct the filter in the client and create the consumer again, or add the subject to the stream if the "
        "filter is right",
        (consumer_info(consumer), show("stream", "subjects", name=consumer.stream)),
        preconditions=(login(cluster, consumer.account),),
    )
    remedies.append(correct_filter)
    return node_finding(
        title=f"Consumer {consumer.name} filters {listing(filters, 2)}, which stream {consumer.stream} does not store",
        detail=_mismatch_detail(filters, reader.stream, subjects),
        subject=consumer_subject(consumer),
        evidence=EvidenceEntry(reader.node, "JSZ", f"a filter within {listing(subjects)}", listing(filters)),
        remedies=remedies,
    )


def _add_subjects(cluster: Cluster, stream: Stream, filters: Sequence[str]) -> Iterator[Remedy]:
    """Yield the remedy that adds ``filters`` to the subjects of a stream, if a plain update can do that."""
    subjects = own_subjects(stream.config)
    # the stream stores messages under other subjects than those on which it listens, so a longer list may not help
    stores_other_subjects = subjects != stored_subjects(stream.config)
    if stores_other_subjects:
        return
    new_subjects = (*subjects, *filters)
    # the command line splits subjects at commas; the other characters begin system subjects, wildcards and options
    has_special_subject = any("," in subject or subject[0] in "$*>-@" for subject in new_subjects)
    # two streams of one account must not listen on the same subject
    if has_special_subject or _is_any_in_use(cluster, stream.account, filters):
        return
    remedy = Remedy(
        f"Add {listing(filters, 2)} to the subjects of the stream again",
        (edit_stream(stream.name, stream.config, "--subjects", ",".join(new_subjects)),),
        condition="it was removed by mistake",
        preconditions=(login(cluster, stream.account),),
    )
    # this adds the stream update that `fix` sends in place of the command
    yield with_request(remedy, "update", stream, subjects=new_subjects)


def _is_any_in_use(cluster: Cluster, account: str, subjects: Sequence[str]) -> bool:
    """Tell whether a stream of an account has a subject that overlaps one of ``subjects``."""
    for stream in cluster.streams:
        if stream.account != account:
            continue
        if any(_overlaps_any(used_subject, subjects) for used_subject in own_subjects(stream.config)):
            return True
    return False


def _link_finding(cluster: Cluster, link: OriginLink, filters: Sequence[str], subjects: Sequence[str]) -> Finding:
    """Return the finding on a mirror or source whose ``filters`` match none of the ``subjects`` of its origin."""
    stream = link.stream
    kind = "mirror" if link.is_mirror else "source"
    nodes = members_of(cluster, stream) or tuple(sorted(stream.listed_by))
    change = "Create the mirror again with the right filter" if link.is_mirror else "Correct the filter of the source"
    title = f"{change}, or add its subject to {link.origin.name}"
    where = f"JSZ, {kind} {link.origin.name}"
    expected = f"a filter within {listing(subjects)}"
    return node_finding(
        title=f"Stream {stream.name} copies {listing(filters, 2)}, which its origin {link.origin.name} does not store",
        detail=_mismatch_detail(filters, link.origin, subjects),
        subject=subject_of(stream),
        nodes=nodes,
        evidence=(EvidenceEntry(node, where, expected, listing(filters)) for node in nodes[:1]),
        remedies=Remedy(
            title, (show("stream", "info", name=stream.name),), preconditions=(login(cluster, stream.account),)
        ),
    )


@check(
    "JS036",
    name="subject-not-served",
    severity=Severity.ERROR,
    needs=(Kind.JETSTREAM,),
    explained_by=(*(cause for cause in DISCONNECTED if cause.code != "AC011"), *AT_RISK, *STORED),
    must_last=True,
    affects_requests=RequestEffect.CERTAIN,
)
def subject_not_served(cluster: Cluster) -> Iterator[Finding | Gap]:
    """A stream does not receive the messages on one of its subjects.

    What it means: publishers get no responders, or lose their messages. Some server versions do not subscribe when one
    update changes both the subjects and the replicas. Or a route does not carry the subscription. Before 2.10.28 and
    2.11.2, a server that receives an account JWT counts the internal clients of streams against its connection limit,
    and closes them. The finding names this origin if the log of the leader has it.

    How it is seen: the leader has no subscription for the subject (SUBSZ, for 8 accounts on each server). Or the routes
    of another server have none (ROUTEZ, up to 5,000 subscriptions).

    What else it could be: cluster.permissions in nats.config deny the subject on purpose.

    By hand: let the stream elect a new leader. If it has one replica, restart the node that lacks the subscription.

    Verify: on each node, a publisher gets an acknowledgement on the subject.
    """
    reports = yield from require(cluster, _unsubscribed_subjects)
    missing_by_stream: dict[tuple[str, str], list[_MissingSubscription]] = {}
    for node, report in reports.items():
        for account, name, subject in report.value:
            missing_by_stream.setdefault((account, name), []).append(_MissingSubscription(node, subject))
    for (account, name), missing in missing_by_stream.items():
        stream = cluster.stream(account, name)
        if stream is None or stream.state is None:
            continue  # without its state, its leader is unknown
        yield _missing_subscriptions_finding(cluster, stream, stream.state.leader, missing)


def _missing_subscriptions_finding(
    cluster: Cluster, stream: Stream, leader_name: str, missing: list[_MissingSubscription]
) -> Finding:
    """Return the finding on the subscriptions of a stream that are missing on its leader, or else on other nodes.

    The other nodes get these subscriptions from the leader through their routes. So if the leader lacks any, only the
    leader is reported.
    """
    leader = by_server_name(cluster).get(leader_name)
    missing_on_leader = [subscription for subscription in missing if leader and subscription.node == leader.name]
    if not missing_on_leader:
        return _unserved_finding(cluster, stream, missing, is_on_leader=False)
    finding = _unserved_finding(cluster, stream, missing_on_leader, is_on_leader=True)
    return _with_logged_cause(cluster, stream, finding)


class _MissingSubscription(NamedTuple):
    """A subject of a stream, and a node that does not pass its messages on to the stream."""

    node: str
    subject: str


def _unsubscribed_subjects(node: Node) -> Evidence[tuple[tuple[str, str, str], ...]]:
    """Return the account, stream and subject of each subscription that a server lacks, or why that is unknown."""
    if isinstance(node.jetstream, Seen):
        return node.jetstream.value.unsubscribed
    return node.jetstream


def _unserved_finding(
    cluster: Cluster, stream: Stream, missing: Sequence[_MissingSubscription], *, is_on_leader: bool
) -> Finding:
    """Return the finding on subscriptions of a stream that are missing on its leader, or else on the routes to it."""
    nodes = sorted({subscription.node for subscription in missing})
    subjects = sorted({subscription.subject for subscription in missing})
    remedies = []
    if is_on_leader:
        cause = "Its leader has no subscription"
        endpoint = "SUBSZ"
    else:
        cause = "The routes do not carry its subscription"
        endpoint = "ROUTEZ"
        remedies.append(
            Remedy("Allow the subject in cluster.permissions on every node", (), condition="nats.config has that block")
        )
    # a stream with followers can elect a new leader, which subscribes again; a single replica needs a restart
    if stream.state is not None and stream.state.replicas:
        remedies.append(reconnect(cluster, stream, "subscribes"))
    else:
        remedies.append(restart(nodes, "it resubscribes"))
    return node_finding(
        title=f"Stream {stream.name} does not receive its subject {listing(subjects, 2)} on {listing(nodes)}",
        detail=f"Publishers will get no responders, and their messages will not be stored. {cause}.",
        subject=subject_of(stream),
        evidence=(EvidenceEntry(node, endpoint, "a subscription", "none") for node in nodes),
        remedies=remedies,
    )


def _with_logged_cause(cluster: Cluster, stream: Stream, finding: Finding) -> Finding:
    """Add the cause to a finding on a stream's leader, if its log shows that it closed internal clients.

    Older servers do that when an account has a connection limit. Only lines since the server's start count.
    """
    closed = _closed_internal_clients(cluster)
    closed_on_leader = [(node, event) for node, event in closed if node in finding.nodes]
    if not closed_on_leader:
        return finding
    remedies = finding.remedies
    # the finding on a stream with a single replica has a restart already
    if stream.state is not None and stream.state.replicas:
        # the server can have closed the clients of followers too
        affected_nodes = dict.fromkeys(node for node, _ in closed)
        remedies += (restart(affected_nodes, "it opens its internal clients again"),)
    return replace(
        finding,
        detail=f"{finding.detail} Its server closed internal clients when it received an account JWT with a "
        "connection limit: the log has 'JETSTREAM - maximum account active connections exceeded'. To prevent a "
        "repeat, upgrade to NATS 2.10.28, 2.11.2 or later, or remove that limit.",
        evidence=(*finding.evidence, *logged_lines(closed_on_leader, "no closed internal client")),
        remedies=remedies,
    )


def _closed_internal_clients(cluster: Cluster) -> list[tuple[str, LogEvent]]:
    """Return the log events in which a server has closed an internal client since its start, each with its node."""
    logs, _ = current_logs(cluster)
    events = recent_events(cluster, logs, LogKind.OTHER, math.inf)
    return [(node, event) for node, event in events if event.about == INTERNAL_CLIENT_CLOSED]
