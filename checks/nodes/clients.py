"""Clients that the servers refuse or disconnect, and clients that overload them."""

from __future__ import annotations

from collections import Counter

from msgspec.structs import replace
from symphony_doctor.api import (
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
    Severity,
    Subject,
    check,
    known,
    plural,
    size_words,
)
from symphony_doctor.internal_api import (
    NEW_CREDENTIALS,
    SLOW_CLIENT,
    ClientLoad,
    by_key,
    items_of,
    login_fault,
    node_finding,
    one_sample,
    require,
)

from ..common.causes import DIVIDED, SLOW_SERVER, anywhere, on_same_node
from ..common.ongoing_complaints import current_logs, logged_lines, recent_events
from ..common.samples import earlier_sample
from ..common.wording import account_words, listing, short_key, span_words
from ..remedies.commands import report

_LIMITS = {
    "Maximum Message Payload Exceeded": ("The messages of ", "payload", "max_payload"),
    "Maximum Subscriptions Exceeded": ("The subscriptions of ", "subs", "max_subscriptions"),
}
"""By the reason of the server: what exceeds a limit, and its names in a JWT and in nats.config."""

_CLOSED = replace(report("connections", "--state", "closed"), heading="Show these clients")
_FASTER = "Restart the client if it hangs, or make it read faster, or share its work in a queue group"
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
    found = yield from require(cluster, lambda node: node.lost_clients)
    causes: dict[_Cause, list[tuple[str, LostClient]]] = {}
    for node, seen in sorted(found.items()):
        for client in seen.value:
            if client.count >= least_attempts and cluster.observed_at - client.last_at <= recent_seconds:
                causes.setdefault(_cause(cluster, client), []).append((node, client))
    for cause, lost in sorted(causes.items()):
        yield _lost(cause, lost)


_Cause = tuple[str, str, str]
"""A sentence with the names of clients: what comes before them, what comes after, and what to change."""


def _cause(cluster: Cluster, client: LostClient) -> _Cause:
    user = client.user
    if client.reason in _LIMITS:
        what, claim, setting = _LIMITS[client.reason]
        limits = f"{claim} in the JWT of the user or of its account, or {setting} in nats.config"
        return what, " exceed their limit", f"Change what these clients send, or raise the smallest limit: {limits}"
    if user is None:
        return "The servers refuse ", ": no valid credentials", NEW_CREDENTIALS
    return login_fault(cluster, user, client.last_at) or ("The servers refuse the credentials of ", "", NEW_CREDENTIALS)


def _lost(cause: _Cause, lost: list[tuple[str, LostClient]]) -> Finding:
    before, after, change = cause
    names = listing(dict.fromkeys(_name(client) for _, client in lost), 3)
    hosts = listing(dict.fromkeys(client.host for _, client in lost), 3)
    nodes = tuple(dict.fromkeys(node for node, _ in lost))
    is_limit = lost[0][1].reason in _LIMITS
    what = "The servers disconnect them again and again" if is_limit else "Their recent logins failed"
    return node_finding(
        title=f"{before}{names}{after}",
        detail=f"{what}. These clients are at {hosts}.",
        subject=Subject("setting", f"{before}{names}"),
        nodes=nodes,
        evidence=(
            EvidenceEntry(node, "CONNZ", "clients that stay connected", f"{_name(client)}: {client.reason}")
            for node, client in lost[:10]
        ),
        remedies=Remedy(change, (_CLOSED,)),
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

_APPEND = Remedy(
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
    failed: dict[str, dict[str, list[LogEvent]]] = {}
    for node, event in recent_events(cluster, logs, LogKind.CLIENT_TLS, recent_seconds):
        failed.setdefault(event.about, {}).setdefault(node, []).append(event)
    for reason, nodes in sorted(failed.items()):
        often = {node: events for node, events in nodes.items() if sum(each.count for each in events) >= least_attempts}
        if often and reason in _HANDSHAKES:
            yield _handshakes(cluster, reason, often)


def _handshakes(cluster: Cluster, reason: str, failed: dict[str, list[LogEvent]]) -> Finding:
    title, change = _HANDSHAKES[reason]
    nodes = tuple(failed)
    hosts = listing(dict.fromkeys(event.peer for events in failed.values() for event in events), 3)
    certificates = [
        found.certificate.value
        for node in cluster.nodes
        if node.name in failed
        for found in items_of(node.certificates)
        if found.port is Port.CLIENT and isinstance(found.certificate, Seen)
    ]
    issuers = dict.fromkeys(each.issuer for each in certificates)
    remedies = [Remedy(change, (_CLOSED,))]
    if reason == "untrusted" and any(each.chain and each.chain.may_lack_intermediate for each in certificates):
        remedies = [_APPEND, replace(remedies[0], is_alternative=True)]
    signed = f" {listing(issuers)} signed the certificate." if reason == "untrusted" and issuers else ""
    return node_finding(
        title=title.format(listing(nodes)),
        detail=f"Their recent TLS handshakes failed. These clients are at {hosts}.{signed}",
        subject=Subject("setting", f"nats.config/tls: {reason}"),
        evidence=(
            EvidenceEntry(node, event.where, "a TLS handshake that succeeds", event.text)
            for node, events in failed.items()
            for event in events[:3]
        ),
        remedies=remedies,
    )


_KEY = 56
"""Characters of a public key, by which older servers name a client."""
_OPERATORS = ("publish to $SYS.", "subscribe to $SYS.")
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
    denied: dict[str, dict[str, list[tuple[str, LogEvent]]]] = {}
    for node, event in recent_events(cluster, logs, LogKind.CLIENT_DENIED, recent_seconds):
        if event.about and not event.about.startswith(_OPERATORS):
            denied.setdefault(event.peer, {}).setdefault(event.about, []).append((node, event))
    for client, subjects in sorted(denied.items()):
        often = {
            what: events for what, events in subjects.items() if sum(each.count for _, each in events) >= least_attempts
        }
        if often:
            yield _denied(client, often)


def _denied(client: str, subjects: dict[str, list[tuple[str, LogEvent]]]) -> Finding:
    events = [each for found in subjects.values() for each in found]
    name = (short_key(client) if len(client) == _KEY else client) or "A client"
    return node_finding(
        title=f"{name} lacks the permission to {listing(subjects, 2)}",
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
    drops = _drops(cluster)
    expected = f"at most {most_per_day:g} a day"
    total = sum((own for _, own in drops.values()), Counter[str]())  # a client reconnects to any node
    frequent = {who for who, count in total.items() if count > most_per_day}
    for node, (where, own) in drops.items():
        evidence = [EvidenceEntry(node, where, expected, f"{count}: {who}") for who, count in own.most_common(10)]
        what = "slow consumers" if frequent & own.keys() else ""
        routes = ""
        if seen := servers.get(node):
            count = seen.value.slow_consumers
            slow = seen.value.slow_routes
            age = cluster.observed_at - seen.value.started_at
            if count > most_per_day * max(1.0, age / _DAY):
                what = f"{plural(count, 'slow consumer')} in the {span_words(age)} since its start"
                routes = f", including {plural(slow, 'route')} to other servers" if slow else ""
                evidence.insert(0, EvidenceEntry(node, seen.where, expected, f"{count}{routes}"))
        if what:
            advice = _FASTER if own else "Identify the slow clients in the log"
            yield node_finding(
                title=f"{node} had {what}" + (f": {listing(dict(own.most_common()), 2)}" if own else ""),
                detail=f"The server disconnected them because they read too slowly{routes}.",
                evidence=evidence,
                remedies=Remedy(advice, (ReadLog(grep=("Slow Consumer",), node=node),)),
            )
    yield from _backlogs(cluster, frequent)


def _drops(cluster: Cluster) -> dict[str, tuple[str, Counter[str]]]:
    """Count the slow clients of each node in the last day, by the source that remembers more of them."""
    found = {node.name: {"CONNZ": Counter[str](), "log": Counter[str]()} for node in cluster.nodes}
    for node, each in _loads(cluster):
        if each.dropped_at and cluster.observed_at - each.dropped_at <= _DAY:
            found[node]["CONNZ"][_who(cluster, each.host, each.account, each.name)] += 1
    for node, event in recent_events(cluster, current_logs(cluster)[0], LogKind.OTHER, _DAY):
        if event.about == SLOW_CLIENT and event.peer:
            found[node]["log"][_who(cluster, *event.peer.split(",", 2))] += event.count
    return {node: max(sources.items(), key=lambda each: each[1].total()) for node, sources in found.items()}


def _backlogs(cluster: Cluster, reported: set[str]) -> Iterator[Finding | Gap]:
    """Report the backlogs that have not shrunk, and still contain messages of the earlier sample."""
    earlier = {(node, each.number): each for node, each in _loads(earlier_sample(cluster)) if each.pending_bytes}
    found = {}
    for node, now in _loads(cluster):
        who = _who(cluster, now.host, now.account, now.name)
        old = earlier.get((node, now.number))
        if now.pending_bytes and isinstance(cluster.earlier, Missing):
            yield Gap(None, Missing.of(Reason.UNCONFIRMED, detail=f"{who} has a backlog"))
        elif old and now.pending_bytes >= max(old.pending_bytes, now.sent_bytes - old.sent_bytes):
            found[who] = node_finding(
                title=f"{node} has a backlog of {size_words(now.pending_bytes)} for {who}",
                detail="The client reads too slowly. Its messages are late, and the server may disconnect it.",
                subject=Subject("setting", f"backlog of {now.name or 'a client'} at {now.host}", now.account or None),
                evidence=EvidenceEntry(node, "CONNZ", "no backlog", f"{now.pending_bytes:,} pending bytes"),
                remedies=Remedy(_FASTER, ()),
            )
    yield from (each for who, each in found.items() if who not in reported)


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
    for node, seen in (yield from require(cluster, lambda node: node.server)).items():
        if seen.value.client_loads is None:
            yield Gap(node, Missing.of(Reason.UNKNOWN, detail="the load of each client"))
    programs = by_key(((it.account, it.name or it.host), (node, it)) for node, it in _loads(cluster))
    for (account, name), own in sorted(programs.items()):
        count = sum(it.subscriptions for _, it in own)
        hosts = listing(sorted({it.host for _, it in own}), 3)
        if count > most_subscriptions * (10 * cluster.size if account == cluster.symphony_account else 1):
            yield node_finding(
                title=f"The {_who(cluster, hosts, account, own[0][1].name)} has {count:,} subscriptions",
                detail="It probably never unsubscribes. Each subscription uses memory on every server.",
                subject=Subject("setting", f"subscriptions of {name}", account or None),
                evidence=(EvidenceEntry(node, "CONNZ", "fewer", f"{it.subscriptions:,}") for node, it in own),
                remedies=Remedy("Restart the client to free them, and correct it so that it unsubscribes", ()),
            )


def _loads(cluster: Cluster) -> list[tuple[str, ClientLoad]]:
    servers = known(cluster, lambda node: node.server)[0]
    return [(node, each) for node, seen in servers.items() for each in seen.value.client_loads or ()]


def _who(cluster: Cluster, host: str, account: str = "", name: str = "") -> str:
    owner = account and f" of account {account_words(cluster, account)}"
    return f"client {name or 'without a name'}{owner}{host and f' at {host}'}"
