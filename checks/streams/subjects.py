"""Subjects that must fit together: those of streams, of filters and of services."""

from __future__ import annotations

import math
from collections.abc import Sequence
from functools import cache

from msgspec.structs import replace
from symphony_doctor.api import (
    Cluster,
    EvidenceEntry,
    Finding,
    Gap,
    Iterator,
    Kind,
    LogKind,
    Missing,
    Remedy,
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
    by_key,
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
from ..common.consumers import Reader, consumer_info, consumer_subject, deliveries, delivery_gaps
from ..common.ongoing_complaints import current_logs, logged_lines, recent_events
from ..common.origins import Link, Links
from ..common.streams import members_of, subject_of
from ..common.wording import by_server_name, listing, login, verb
from ..remedies.commands import nats, restart, show
from ..remedies.mirrors import reconnect
from ..remedies.requests import with_request

_OF_SYMPHONY = "cirata.services.>"
"""Symphony responds on these subjects in every account, through an import."""

_MAX_NAMED = 20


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
    services: dict[str, dict[str, list[tuple[str, Responder]]]] = {}
    unknown = []
    for node, seen in sorted(servers.items()):
        found = seen.value.responders
        if (lacking := found if isinstance(found, Missing) else found.lacking) is not None:
            unknown.append(Gap(node, lacking))
        for each in () if isinstance(found, Missing) else found.value:
            services.setdefault(each.account, {}).setdefault(each.subject.partition(".")[0], []).append((node, each))
    # the subjects of buckets are reserved for them
    for stream in (each for each in cluster.streams if not each.name.startswith(("KV_", "OBJ_", "$"))):
        subjects = own_subjects(stream.config)
        if not subjects or retention.setting(stream.config, "no_ack"):
            continue
        yield from unknown
        unknown.clear()
        taken = _taken(subjects, services.get(stream.account, {}))
        if taken or any(overlap(each, _OF_SYMPHONY) and each.startswith("cirata.") for each in subjects):
            yield _takes_requests(cluster, stream, taken)


def _taken(subjects: Sequence[str], services: dict[str, list[tuple[str, Responder]]]) -> list[tuple[str, Responder]]:
    """Return the services on some subjects, with their nodes. ``services`` are by the first token of their subject."""
    found: dict[tuple[str, Responder], None] = {}
    for subject in subjects:
        first = subject.partition(".")[0]
        # a subscription that begins with a wildcard is that of a bridge or a monitor
        for token in services.keys() - {"*", ">"} if first in {"*", ">"} else (first,):
            found |= dict.fromkeys(each for each in services.get(token, ()) if overlap(subject, each[1].subject))
    return sorted(found, key=lambda each: (each[1].subject, each[0]))


def _takes_requests(cluster: Cluster, stream: Stream, taken: Sequence[tuple[str, Responder]]) -> Finding:
    subjects = list(dict.fromkeys(each.subject for _, each in taken)) or [_OF_SYMPHONY]
    nodes = members_of(cluster, stream) or tuple(sorted(stream.listed_by))
    user = login(cluster, stream.account)
    own = listing(own_subjects(stream.config))
    record_only = Remedy(
        "If the stream only records this traffic, turn off its acknowledgements. It continues to record, "
        f"but clients that publish to it with JetStream would time out. {user}",
        (keeping_settings(nats("stream", "edit", name=stream.name, options=("--no-ack", "-f")), stream.config),),
        Risk.DISRUPTIVE,
    )
    return node_finding(
        title=f"Stream {stream.name} acknowledges requests to the service on {listing(subjects, 2)}",
        detail="Callers can get the acknowledgement of the stream instead of the response of the service.",
        subject=subject_of(stream),
        nodes=nodes,
        evidence=(
            *(EvidenceEntry(node, "JSZ", "no_ack, or other subjects", own) for node in nodes[:1]),
            *(
                EvidenceEntry(node, "CONNZ", "no service", f"a client responds on {each.subject}")
                for node, each in taken[:_MAX_NAMED]
            ),
        ),
        remedies=(
            with_request(record_only, "update", stream, no_ack=True),
            Remedy(
                f"Otherwise change the subjects of the stream, so that they leave out those of the service. {user}",
                (show("stream", "info", name=stream.name),),
            ),
        ),
        severity=Severity.ERROR if not taken or any(each.is_declared for _, each in taken) else None,
    )


@check("JS028", name="filter-matches-nothing", severity=Severity.WARNING, needs=(Kind.JETSTREAM,))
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
    links = Links(cluster)

    @cache
    def subjects_of(account: str, name: str) -> tuple[str, ...] | None:
        stream = cluster.stream(account, name)
        return links.subjects(stream) if stream is not None else None

    for reader in deliveries(cluster):
        consumer = reader.consumer
        filters = reader.delivery.filters
        subjects = subjects_of(consumer.account, consumer.stream) if filters else None
        unmatched = _unmatched(filters, subjects)
        is_draining = len(unmatched) == len(filters) and (consumer.waiting or consumer.unacknowledged)
        if unmatched and not is_draining:
            yield _of_consumer(cluster, reader, unmatched, subjects or ())
    for stream in cluster.streams:
        for link in links.of(stream) if _may_filter(stream.config) else ():
            subjects = subjects_of(link.origin.account, link.origin.name)
            if unmatched := _unmatched(link.filters, subjects):
                yield _of_link(cluster, link, unmatched, subjects or ())


def _may_filter(config: StreamConfig) -> bool:
    if config.mirror is None:
        return bool(config.sources)
    return not dict(config.settings).keys().isdisjoint(("mirror.filter_subject", "mirror.subject_transforms.0.src"))


def _unmatched(filters: Sequence[str], subjects: Sequence[str] | None) -> list[str]:
    return [one for one in filters if not any(overlap(one, each) for each in subjects)] if subjects else []


def _mismatch(filters: Sequence[str], stream: Stream, subjects: Sequence[str]) -> str:
    count = stream.state.messages if stream.state is not None else 0
    return (
        f"No new message can arrive through {verb(len(filters), 'this filter', 'these filters')}. {stream.name} has "
        f"{plural(count, 'message')}, and the subjects {listing(subjects)}."
    )


def _of_consumer(cluster: Cluster, reader: Reader, filters: Sequence[str], subjects: Sequence[str]) -> Finding:
    consumer = reader.consumer
    return node_finding(
        title=f"Consumer {consumer.name} filters {listing(filters, 2)}, which stream {consumer.stream} does not store",
        detail=_mismatch(filters, reader.stream, subjects),
        subject=consumer_subject(consumer),
        evidence=EvidenceEntry(reader.node, "JSZ", f"a filter within {listing(subjects)}", listing(filters)),
        remedies=(
            *(_add_subjects(cluster, reader.stream, filters) if reader.delivery.count else ()),
            Remedy(
                "Correct the filter in the client, and create the consumer again so that it delivers the earlier "
                f"messages. If the filter is right, add its subject to the stream. {login(cluster, consumer.account)}",
                (consumer_info(consumer), show("stream", "subjects", name=consumer.stream)),
            ),
        ),
    )


def _add_subjects(cluster: Cluster, stream: Stream, filters: Sequence[str]) -> Iterator[Remedy]:
    """Yield the update that gives a stream its former subjects, unless it transforms them or another has them now."""
    config = stream.config
    own = own_subjects(stream.config)
    taken = (one for each in cluster.streams if each.account == stream.account for one in own_subjects(each.config))
    # the command line splits subjects at commas
    is_plain = own == stored_subjects(config) and not any("," in it or it[0] in "$*>-@" for it in (*own, *filters))
    if is_plain and not any(overlap(one, each) for one in taken for each in filters):
        title = f"If {listing(filters, 2)} was removed by mistake, add it again. {login(cluster, stream.account)}"
        command = edit_stream(stream.name, config, "--subjects", ",".join((*own, *filters)))
        yield with_request(Remedy(title, (command,)), "update", stream, subjects=(*own, *filters))


def _of_link(cluster: Cluster, link: Link, filters: Sequence[str], subjects: Sequence[str]) -> Finding:
    stream = link.stream
    kind = "mirror" if link.is_mirror else "source"
    nodes = members_of(cluster, stream) or tuple(sorted(stream.listed_by))
    change = "Create the mirror again with the right filter" if link.is_mirror else "Correct the filter of the source"
    title = f"{change}, or add its subject to {link.origin.name}. {login(cluster, stream.account)}"
    where = f"JSZ, {kind} {link.origin.name}"
    expected = f"a filter within {listing(subjects)}"
    return node_finding(
        title=f"Stream {stream.name} copies {listing(filters, 2)}, which its origin {link.origin.name} does not store",
        detail=_mismatch(filters, link.origin, subjects),
        subject=subject_of(stream),
        nodes=nodes,
        evidence=(EvidenceEntry(node, where, expected, listing(filters)) for node in nodes[:1]),
        remedies=Remedy(title, (show("stream", "info", name=stream.name),)),
    )


@check(
    "JS036",
    name="subject-not-served",
    severity=Severity.ERROR,
    needs=(Kind.JETSTREAM,),
    explained_by=(*(it for it in DISCONNECTED if it.code != "AC011"), *AT_RISK, *STORED),
    must_last=True,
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
    lacking = yield from require(cluster, lambda n: j.value.unsubscribed if isinstance(j := n.jetstream, Seen) else j)
    for key, found in by_key((it[:2], (node, it[2])) for node, seen in lacking.items() for it in seen.value).items():
        if (stream := cluster.stream(*key)) is None or stream.state is None:
            continue
        leader = by_server_name(cluster).get(stream.state.leader)
        own = [each for each in found if leader and each[0] == leader.name]
        nodes, subjects = (sorted(set(each)) for each in zip(*own or found, strict=True))
        why = "Its leader has no subscription" if own else "The routes do not carry its subscription"
        allow = Remedy("If nats.config has cluster.permissions, allow the subject there on every node", ())
        cure = reconnect(cluster, stream, "subscribes") if stream.state.replicas else restart(nodes, "it resubscribes")
        finding = node_finding(
            title=f"Stream {stream.name} does not receive its subject {listing(subjects, 2)} on {listing(nodes)}",
            detail=f"Publishers get no responders, and their messages are not stored. {why}.",
            subject=subject_of(stream),
            evidence=(EvidenceEntry(node, "SUBSZ" if own else "ROUTEZ", "a subscription", "none") for node in nodes),
            remedies=cure if own else (allow, cure),
        )
        yield _with_logged_origin(cluster, stream, finding) if own else finding


def _with_logged_origin(cluster: Cluster, stream: Stream, finding: Finding) -> Finding:
    """Name the connection limit of an account as the origin, if the leader has logged it since its start."""
    logs, _ = current_logs(cluster)
    closed = [
        (node, event)
        for node, event in recent_events(cluster, logs, LogKind.OTHER, math.inf)
        if event.about == INTERNAL_CLIENT_CLOSED
    ]
    of_leader = [(node, event) for node, event in closed if node in finding.nodes]
    if not of_leader:
        return finding
    remedies = finding.remedies
    if stream.state is not None and stream.state.replicas:
        # the server can have closed the clients of followers too
        remedies += (restart(dict.fromkeys(node for node, _ in closed), "it opens its internal clients again"),)
    return replace(
        finding,
        detail=f"{finding.detail} Its server closed internal clients when it received an account JWT with a "
        "connection limit: the log has 'JETSTREAM - maximum account active connections exceeded'. To prevent a "
        "repeat, upgrade to NATS 2.10.28, 2.11.2 or later, or remove that limit.",
        evidence=(*finding.evidence, *logged_lines(of_leader, "no closed internal client")),
        remedies=remedies,
    )
