"""Clients that the servers refuse or disconnect, and clients that overload them."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable
from itertools import chain
from typing import NamedTuple

from msgspec.structs import replace
from symphony_doctor.api import (
    Certificate,
    Cluster,
    EvidenceEntry,
    Finding,
    Gap,
    Iterator,
    Kind,
    LogEvent,
    LogKind,
    LostClient,
    Missing,
    Port,
    ReadLog,
    Reason,
    Remedy,
    RequestEffect,
    Seen,
    Server,
    Severity,
    Subject,
    check,
    format_size,
    known,
    plural,
)
from symphony_doctor.internal_api import (
    NEW_CREDENTIALS,
    SLOW_CLIENT,
    ClientLoad,
    items_of,
    login_fault,
    node_finding,
    one_sample,
    require,
)

from ..common.causes import DIVIDED, SLOW_SERVER, anywhere, on_same_node
from ..common.ongoing_complaints import current_logs, logged_lines, recent_events
from ..common.samples import earlier_sample
from ..common.wording import account_text, listing, short_key, span_text
from ..remedies.commands import report

_LIMITS = {
    "Maximum Message Payload Exceeded": ("The messages of ", "payload", "max_payload"),
    "Maximum Subscriptions Exceeded": ("The subscriptions of ", "subs", "max_subscriptions"),
}
"""By the reason of the server: what exceeds a limit, and its names in a JWT and in nats.config."""

_SHOW_CLOSED_CONNECTIONS = replace(report("connections", "--state", "closed"), heading="Show these clients")
_READ_FASTER_ADVICE = "Restart the client if it hangs, or make it read faster, or share its work in a queue group"
_DAY = 86_400


@check(
    "SV010",
    name="clients-refused",
    severity=Severity.WARNING,
    needs=(Kind.LOST_CLIENTS,),
    explained_by=(
        *DIVIDED,
        *anywhere("AC001", "AC003", "AC008", "AC009", "AC012", "CF004"),
        *anywhere("ID006", kind="account", severity=Severity.ERROR),
    ),
    link="client",
    affects_requests=RequestEffect.LIKELY,
)
def clients_refused(
    cluster: Cluster, *, least_attempts: float = 3, recent_seconds: float = 300
) -> Iterator[Finding | Gap]:
    """Clients cannot connect or lose their connection: invalid credentials, or a limit that they exceed.

    What it means: these clients do not work. Their only error is 'Authorization Violation'.

    How it is seen: each server remembers why it closed connections, and the JWT that the client showed (CONNZ). The
    doctor compares that JWT with the accounts of the cluster. A client is reported if it lost at least least_attempts
    connections to one server, the last one within recent_seconds.

    What else it could be: an operator tries former credentials by hand.

    By hand: `nats server request connections --filter-state closed` shows the address and the name of each client. Give
    it new credentials. For a limit, change what the client sends, or raise the smallest of the limits of the user, the
    account and the servers. `why` names that one.

    Verify: the client works, and the number of its closed connections no longer grows.
    """
    lost_clients = yield from require(cluster, lambda node: node.lost_clients)
    clients_by_cause: dict[_Cause, list[tuple[str, LostClient]]] = {}
    for node, seen in sorted(lost_clients.items()):
        for client in seen.value:
            if client.count >= least_attempts and cluster.observed_at - client.last_at <= recent_seconds:
                clients_by_cause.setdefault(_cause(cluster, client), []).append((node, client))
    for cause, clients in sorted(clients_by_cause.items()):
        yield _refused_clients_finding(cause, clients)


class _Cause(NamedTuple):
    """Why clients are refused: the parts of the title before and after their names, and the change that helps."""

    before_names: str
    after_names: str
    change: str


def _cause(cluster: Cluster, client: LostClient) -> _Cause:
    """Return why a server closes the connections of a client: a limit, or a fault of its credentials."""
    if client.reason in _LIMITS:
        what_exceeds, claim, setting = _LIMITS[client.reason]
        limits = f"{claim} in the JWT of the user or of its account, or {setting} in nats.config"
        change = f"Change what these clients send, or raise the smallest limit: {limits}"
        return _Cause(what_exceeds, " exceed their limit", change)
    if client.user is None:
        return _Cause("The servers refuse ", ": no valid credentials", NEW_CREDENTIALS)
    if fault := login_fault(cluster, client.user, client.last_at):
        return _Cause(*fault)
    return _Cause("The servers refuse the credentials of ", "", NEW_CREDENTIALS)


def _refused_clients_finding(cause: _Cause, clients: list[tuple[str, LostClient]]) -> Finding:
    """Return the finding for clients that lose their connections for one cause. Each client is paired with its node."""
    names = listing(dict.fromkeys(_name(client) for _, client in clients), 3)
    hosts = listing(dict.fromkeys(client.host for _, client in clients), 3)
    _, first_client = clients[0]
    exceed_limit = first_client.reason in _LIMITS  # all have the same cause; the others are refused logins
    effect = "The servers disconnect them again and again" if exceed_limit else "Their recent logins failed"
    return node_finding(
        title=f"{cause.before_names}{names}{cause.after_names}",
        detail=f"{effect}. These clients are at {hosts}.",
        subject=Subject("setting", f"{cause.before_names}{names}"),
        nodes=dict.fromkeys(node for node, _ in clients),
        evidence=(
            EvidenceEntry(node, "CONNZ", "clients that stay connected", f"{_name(client)}: {client.reason}")
            for node, client in clients[:10]
        ),
        remedies=Remedy(cause.change, (_SHOW_CLOSED_CONNECTIONS,)),
    )


def _name(client: LostClient) -> str:
    """Name a client by its user, else by what it calls itself, else by its address."""
    user = client.user
    return (user.name or short_key(user.subject)) if user else client.program or client.host


_HANDSHAKES = {
    "untrusted": (
        "Clients do not trust the certificate of {}",
        "Give the clients the CA certificate that signed it, or reissue it with a CA and a name that they accept",
    ),
    "time": (
        "Clients report that the certificate of {} has expired",
        "Renew the certificate and its intermediate one, or correct the clocks of the clients if both are valid",
    ),
    "client ca": (
        "The certificates of clients of {} have an incomplete chain, or are from another CA",
        "Append the intermediate certificate to the certificate file of these clients, or add their CA to tls.ca_file",
    ),
    "client time": ("Clients show an expired certificate to {}", "Renew the certificates of these clients"),
    "client role": (
        "The certificates of clients of {} lack the key usage clientAuth",
        "Reissue the certificates of these clients with clientAuth",
    ),
    "client rsa": (
        "The certificates of clients of {} have an insecure signature",
        "Reissue the certificates of these clients with a SHA-256 signature",
    ),
    "client key": (
        "The certificates of clients of {} are not in pinned_certs",
        "Add the hashes of their public keys to tls.pinned_certs",
    ),
    "no certificate": (
        "Clients show no certificate to {}",
        "Give the clients a certificate, or turn off verify in the tls block of nats.config",
    ),
    "no TLS": (
        "Clients connect to {} without TLS",
        "Use tls:// addresses in these clients, and let a load balancer forward plain TCP, without the PROXY protocol",
    ),
    "old version": ("Clients of {} use an old version of TLS", "Update these clients to TLS 1.2 or newer"),
}
"""By the reason in the log, the title and what to do."""

_APPEND_INTERMEDIATE_REMEDY = Remedy(
    "Append the intermediate certificate to cert_file", (), condition="an intermediate CA signed the certificate"
)


@check(
    "SV011",
    name="client-tls",
    severity=Severity.WARNING,
    needs=(Kind.LOG,),
    explained_by=(*on_same_node("SV003", severity=Severity.ERROR), *on_same_node("SV016")),
    link="client",
    affects_requests=RequestEffect.LIKELY,
)
def client_tls(cluster: Cluster, *, least_attempts: float = 3, recent_seconds: float = 300) -> Iterator[Finding | Gap]:
    """Clients cannot connect, because the TLS handshake fails.

    What it means: these clients do not work. This often starts when a certificate was renewed by another CA, or when
    TLS was turned on.

    How it is seen: the log contains 'TLS handshake error' with a reason, at least least_attempts times for one reason,
    and the last time within recent_seconds. A client that does not trust a certificate reports that to the server.

    What else it could be: a port scan, or a health check that does not use TLS.

    By hand: compare the CA certificate of the client with the issuer of the server's certificate, and the address that
    the client uses with the names in it.

    Verify: the clients work, and the log contains no further handshake errors.
    """
    logs = yield from require(cluster, lambda node: node.log)
    events_by_reason: dict[str, dict[str, list[LogEvent]]] = {}
    for node, event in recent_events(cluster, logs, LogKind.CLIENT_TLS, recent_seconds):
        events_by_reason.setdefault(event.about, {}).setdefault(node, []).append(event)
    for reason, events_by_node in sorted(events_by_reason.items()):
        frequent = {node: events for node, events in events_by_node.items() if _line_count(events) >= least_attempts}
        if frequent and reason in _HANDSHAKES:
            yield _handshakes_finding(cluster, reason, frequent)


def _line_count(events: Iterable[LogEvent]) -> int:
    return sum(event.count for event in events)


def _handshakes_finding(cluster: Cluster, reason: str, events_by_node: dict[str, list[LogEvent]]) -> Finding:
    """Return the finding for TLS handshakes of clients that fail for one reason, which is a key of ``_HANDSHAKES``.

    If the clients do not trust a certificate, the finding names its issuer. The cause can then also be a missing
    intermediate certificate.
    """
    title, change = _HANDSHAKES[reason]  # the title has a placeholder for the nodes
    hosts = listing(dict.fromkeys(event.peer for event in chain.from_iterable(events_by_node.values())), 3)
    detail = f"Their recent TLS handshakes failed. These clients are at {hosts}."
    remedy = Remedy(change, (_SHOW_CLOSED_CONNECTIONS,))
    remedies = [remedy]
    if reason == "untrusted":
        certificates = list(_client_port_certificates(cluster, events_by_node))
        if any(certificate.chain and certificate.chain.may_lack_intermediate for certificate in certificates):
            remedies = [_APPEND_INTERMEDIATE_REMEDY, replace(remedy, is_alternative=True)]
        if issuers := dict.fromkeys(certificate.issuer for certificate in certificates):
            detail += f" {listing(issuers)} signed the certificate."
    evidence = _failed_handshake_evidence(events_by_node)
    return node_finding(
        title=title.format(listing(events_by_node)),
        detail=detail,
        subject=Subject("setting", f"nats.config/tls: {reason}"),
        evidence=evidence,
        remedies=remedies,
    )


def _failed_handshake_evidence(events_by_node: dict[str, list[LogEvent]]) -> list[EvidenceEntry]:
    """Return the first three log lines of each node about failed TLS handshakes."""
    evidence: list[EvidenceEntry] = []
    for node, events in events_by_node.items():
        evidence += (
            EvidenceEntry(node, event.where, "a TLS handshake that succeeds", event.text) for event in events[:3]
        )
    return evidence


def _client_port_certificates(cluster: Cluster, names: Collection[str]) -> Iterator[Certificate]:
    """Yield the known certificates of the client ports of some nodes."""
    for node in cluster.nodes:
        if node.name in names:
            for entry in items_of(node.certificates):
                if entry.port is Port.CLIENT and isinstance(entry.certificate, Seen):
                    yield entry.certificate.value


_PUBLIC_KEY_LENGTH = 56
"""Characters of a public key, by which older servers name a client."""
_MONITORING_REQUESTS = ("publish to $SYS.", "subscribe to $SYS.")
"""Requests of monitoring tools such as symphony-doctor, which are also run without system-account credentials."""


@check(
    "SV013",
    name="client-permissions",
    severity=Severity.WARNING,
    needs=(Kind.LOG,),
    link="client",
    affects_requests=RequestEffect.LIKELY,
)
def client_permissions(
    cluster: Cluster, *, least_attempts: float = 3, recent_seconds: float = 300
) -> Iterator[Finding | Gap]:
    """Clients lack the permission to publish or subscribe to a subject that they use.

    What it means: these clients are connected, and still do not work: their messages are discarded, or they receive
    none. This often starts when an extension was updated, or when the permissions of its user or role were changed.

    How it is seen: the log contains 'Publish Violation' or 'Subscription Violation' for one client and subject at least
    least_attempts times, the last time within recent_seconds. Requests of tools for operators ($SYS) do not count.

    What else it could be: a client that tries which subjects it may use.

    By hand: compare the subject with the permissions in the JWT of the user, or of the signing key that its role has.
    Add the subject there and give the client new credentials, or correct the subject in the client.

    Verify: the client works, and the log contains no further violation.
    """
    logs = yield from require(cluster, lambda node: node.log)
    violations_by_client: dict[str, dict[str, list[tuple[str, LogEvent]]]] = {}
    for node, event in recent_events(cluster, logs, LogKind.CLIENT_DENIED, recent_seconds):
        client = event.peer
        request = event.about  # such as "publish to orders.new"
        if request and not request.startswith(_MONITORING_REQUESTS):
            violations_by_client.setdefault(client, {}).setdefault(request, []).append((node, event))
    for client, by_request in sorted(violations_by_client.items()):
        if frequent := _frequent_violations(by_request, least_attempts):
            yield _permissions_finding(client, frequent)


def _frequent_violations(
    violations_by_request: dict[str, list[tuple[str, LogEvent]]], least_attempts: float
) -> dict[str, list[tuple[str, LogEvent]]]:
    """Keep only the requests that a client was denied at least ``least_attempts`` times, on all nodes together."""
    frequent = {}
    for request, violations in violations_by_request.items():
        attempts = _line_count(event for _, event in violations)
        if attempts >= least_attempts:
            frequent[request] = violations
    return frequent


def _permissions_finding(client: str, events_by_request: dict[str, list[tuple[str, LogEvent]]]) -> Finding:
    """Return the finding for a client that lacks permissions. Each log event of a request is paired with its node."""
    events = list(chain.from_iterable(events_by_request.values()))
    name = (short_key(client) if len(client) == _PUBLIC_KEY_LENGTH else client) or "A client"
    return node_finding(
        title=f"{name} lacks the permission to {listing(events_by_request, 2)}",
        detail="It is connected, but the servers discard these messages and subscriptions.",
        subject=Subject("setting", f"permissions of {client}"),
        nodes=dict.fromkeys(node for node, _ in events),
        evidence=logged_lines(events[:10], "a permitted subject"),
        remedies=Remedy(
            "Add the subject to the permissions of the user or of its role, and give the client new credentials",
            (replace(report("connections"), heading="Show the clients with their users"),),
        ),
    )


@one_sample("it reports past events, and compares the samples itself")
@check(
    "SV005",
    name="slow-consumers",
    severity=Severity.WARNING,
    needs=(Kind.SERVER,),
    explained_by=(*SLOW_SERVER, *on_same_node("RT012")),
    link="client",
    affects_requests=RequestEffect.LIKELY,
)
def slow_consumers(cluster: Cluster, *, most_per_day: float = 2.0) -> Iterator[Finding | Gap]:
    """A server disconnects clients or routes that read too slowly.

    What it means: such a client loses its connection and, without JetStream, some messages. A slow route means that the
    other server or the network is too slow, which delays replication.

    How it is seen: a server had more than most_per_day slow consumers a day since its start (VARZ), or one client was
    dropped that often in the last day (CONNZ or the log). A backlog from 1 MB counts if it outlasts two samples.

    What else it could be: one client that was suspended and resumed several times.

    By hand: look for 'Slow Consumer Detected' in the server's log. Make the client faster, or distribute its work with
    a queue group. For a route, check the network.

    Verify: the column Slow of `nats server list` does not increase.
    """
    servers = yield from require(cluster, lambda node: node.server)
    drops_by_node = _dropped_clients(cluster)
    often_dropped_clients = _often_dropped_clients(drops_by_node.values(), most_per_day)
    for node, drops in drops_by_node.items():
        server = servers.get(node)
        if server is not None and _has_many_slow_consumers(cluster, server.value, most_per_day):
            yield _slow_consumers_finding(cluster, node, drops, server, most_per_day)
        elif often_dropped_clients & drops.counts.keys():
            # the server's own counter is not too high, so the finding names only the clients
            yield _slow_consumers_finding(cluster, node, drops, server=None, most_per_day=most_per_day)
    yield from _backlogs(cluster, often_dropped_clients)


def _often_dropped_clients(drops_of_nodes: Iterable[_Drops], most_per_day: float) -> set[str]:
    """Return the clients that were disconnected as slow consumers more than ``most_per_day`` times.

    A client reconnects to any node, so the counts of all nodes are added up.
    """
    total_drops = sum((drops.counts for drops in drops_of_nodes), Counter[str]())
    return {client for client, count in total_drops.items() if count > most_per_day}


class _Drops(NamedTuple):
    """How often a server disconnected each slow client in the last day. ``source`` is ``CONNZ`` or ``log``."""

    source: str
    counts: Counter[str]


def _has_many_slow_consumers(cluster: Cluster, server: Server, most_per_day: float) -> bool:
    """Tell whether a server has counted more than ``most_per_day`` slow consumers a day since its start."""
    uptime_days = (cluster.observed_at - server.started_at) / _DAY
    return server.slow_consumers > most_per_day * max(1.0, uptime_days)


def _slow_consumers_finding(
    cluster: Cluster, node: str, drops: _Drops, server: Seen[Server] | None, most_per_day: float
) -> Finding:
    """Return the finding for a node that disconnects slow clients. ``drops`` counts the last day's, by client.

    ``server`` is given only if its own counter of slow consumers exceeds ``most_per_day``. The title and the
    evidence then also state that number, which counts from the server's start and includes routes.
    """
    expected = f"at most {most_per_day:g} a day"
    evidence = [
        EvidenceEntry(node, drops.source, expected, f"{count}: {client}")
        for client, count in drops.counts.most_common(10)
    ]
    title = f"{node} had slow consumers"
    including_routes = ""
    if server is not None:
        count = server.value.slow_consumers
        uptime = cluster.observed_at - server.value.started_at
        title = f"{node} had {plural(count, 'slow consumer')} in the {span_text(uptime)} since its start"
        if server.value.slow_routes:
            including_routes = f", including {plural(server.value.slow_routes, 'route')} to other servers"
        evidence.insert(0, EvidenceEntry(node, server.where, expected, f"{count}{including_routes}"))
    if drops.counts:
        title += f": {listing(dict(drops.counts.most_common()), 2)}"
    advice = _READ_FASTER_ADVICE if drops.counts else "Identify the slow clients in the log"
    return node_finding(
        title=title,
        detail=f"The server disconnected them because they read too slowly{including_routes}.",
        evidence=evidence,
        remedies=Remedy(advice, (ReadLog(grep=("Slow Consumer",), node=node),)),
    )


def _dropped_clients(cluster: Cluster) -> dict[str, _Drops]:
    """Count the slow clients of each node in the last day, from CONNZ or from the log, whichever remembers more."""
    from_connz = {node.name: _Drops("CONNZ", Counter()) for node in cluster.nodes}
    for node, load in _client_loads(cluster):
        if load.dropped_at and cluster.observed_at - load.dropped_at <= _DAY:
            from_connz[node].counts[_describe_client(cluster, load.host, load.account, load.name)] += 1
    from_log = {node.name: _Drops("log", Counter()) for node in cluster.nodes}
    logs, _ = current_logs(cluster)
    for node, event in recent_events(cluster, logs, LogKind.OTHER, _DAY):
        if event.about == SLOW_CLIENT and event.peer:
            host_account_and_name = event.peer.split(",", 2)
            from_log[node].counts[_describe_client(cluster, *host_account_and_name)] += event.count
    return {node: max(from_connz[node], from_log[node], key=lambda drops: drops.counts.total()) for node in from_connz}


def _backlogs(cluster: Cluster, reported_clients: set[str]) -> Iterator[Finding | Gap]:
    """Report clients that read so slowly that the server has the same bytes pending for them in two samples.

    If there is only one sample, a backlog may be momentary, so it is a gap. The ``reported_clients`` already have a
    finding as slow consumers, and get no second one.
    """
    earlier_backlogs = _earlier_backlogs(cluster)
    findings_by_client = {}
    for node, load in _client_loads(cluster):
        client = _describe_client(cluster, load.host, load.account, load.name)
        earlier = earlier_backlogs.get((node, load.number))
        if load.pending_bytes and isinstance(cluster.earlier, Missing):
            yield Gap(None, Missing.of(Reason.UNCONFIRMED, detail=f"{client} has a backlog"))
        elif earlier and _is_backlog_stuck(earlier, load):
            name = load.name or "a client"
            findings_by_client[client] = node_finding(
                title=f"{node} has a backlog of {format_size(load.pending_bytes)} for {client}",
                detail="The client reads too slowly. Its messages are late, and the server may disconnect it.",
                subject=Subject("setting", f"backlog of {name} at {load.host}", load.account or None),
                evidence=EvidenceEntry(node, "CONNZ", "no backlog", f"{load.pending_bytes:,} pending bytes"),
                remedies=Remedy(_READ_FASTER_ADVICE, ()),
            )
    yield from (finding for client, finding in findings_by_client.items() if client not in reported_clients)


def _earlier_backlogs(cluster: Cluster) -> dict[tuple[str, int], ClientLoad]:
    """Return the connections that had pending bytes in the earlier sample, by node and connection number."""
    return {(node, load.number): load for node, load in _client_loads(earlier_sample(cluster)) if load.pending_bytes}


def _is_backlog_stuck(earlier: ClientLoad, later: ClientLoad) -> bool:
    """Tell whether a connection's backlog has not shrunk, and holds at least all bytes sent between the samples."""
    sent_between_samples = later.sent_bytes - earlier.sent_bytes
    return later.pending_bytes >= max(earlier.pending_bytes, sent_between_samples)


@check(
    "SV018",
    name="subscription-leak",
    severity=Severity.WARNING,
    needs=(Kind.SERVER,),
    link="client",
    affects_requests=RequestEffect.LIKELY,
)
def subscription_leak(cluster: Cluster, *, most_subscriptions: float = 10_000) -> Iterator[Finding | Gap]:
    """A client has so many subscriptions that it probably never unsubscribes.

    What it means: every server keeps each subscription in memory, and receives them all when a route reconnects.

    How it is seen: connections with one account and name, or without a name and from one address, have more than
    most_subscriptions (CONNZ). Only those with at least 1,000 count. Symphony may have ten times as many for each node.

    What else it could be: a client that needs them all. Raise most_subscriptions then.

    By hand: restart the client. Make it unsubscribe, or use one subscription with a wildcard.

    Verify: the column Subs of `nats server list` no longer grows.
    """
    servers = yield from require(cluster, lambda node: node.server)
    for node, seen in servers.items():
        if seen.value.client_loads is None:
            yield Gap(node, Missing.of(Reason.UNKNOWN, detail="the load of each client"))
    for (account, name_or_host), connections in sorted(_connections_by_client(cluster).items()):
        count = _count_subscriptions(connections)
        if count > _subscription_limit(cluster, account, most_subscriptions):
            client = _describe_client_of(cluster, account, connections)
            yield node_finding(
                title=f"The {client} has {count:,} subscriptions",
                detail="It probably never unsubscribes. Each subscription uses memory on every server.",
                subject=Subject("setting", f"subscriptions of {name_or_host}", account or None),
                evidence=(
                    EvidenceEntry(node, "CONNZ", "fewer", f"{load.subscriptions:,}") for node, load in connections
                ),
                remedies=Remedy("Restart the client to free them, and correct it so that it unsubscribes", ()),
            )


def _count_subscriptions(connections: list[tuple[str, ClientLoad]]) -> int:
    """Return the number of subscriptions that the connections of one client have on all nodes together."""
    return sum(load.subscriptions for _, load in connections)


def _describe_client_of(cluster: Cluster, account: str, connections: list[tuple[str, ClientLoad]]) -> str:
    """Describe the client that has these connections by its name, its account, and up to three of its hosts."""
    loads = [load for _, load in connections]
    hosts = listing(sorted({load.host for load in loads}), 3)
    return _describe_client(cluster, hosts, account, loads[0].name)


def _connections_by_client(cluster: Cluster) -> dict[tuple[str, str], list[tuple[str, ClientLoad]]]:
    """Group the connections, each with its node, by account and client name; by account and host if it has no name."""
    connections: dict[tuple[str, str], list[tuple[str, ClientLoad]]] = {}
    for node, load in _client_loads(cluster):
        connections.setdefault((load.account, load.name or load.host), []).append((node, load))
    return connections


def _subscription_limit(cluster: Cluster, account: str, most_subscriptions: float) -> float:
    """Return how many subscriptions a client of ``account`` may have. Symphony may have ten times as many per node."""
    if account == cluster.symphony_account:
        return most_subscriptions * (10 * cluster.size)
    return most_subscriptions


def _client_loads(cluster: Cluster) -> Iterator[tuple[str, ClientLoad]]:
    """Yield each client connection whose load a server reports, with the name of that node."""
    servers, _ = known(cluster, lambda node: node.server)
    for node, seen in servers.items():
        for load in seen.value.client_loads or ():
            yield node, load


def _describe_client(cluster: Cluster, host: str, account: str = "", name: str = "") -> str:
    """Return ``client NAME of account ACCOUNT at HOST``, without the parts that are unknown."""
    of_account = f" of account {account_text(cluster, account)}" if account else ""
    at_host = f" at {host}" if host else ""
    return f"client {name or 'without a name'}{of_account}{at_host}"
