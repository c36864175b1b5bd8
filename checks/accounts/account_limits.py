"""Usage of accounts compared with the limits in their JWTs: clients, streams and consumers."""

from __future__ import annotations

from msgspec.structs import replace
from symphony_doctor.api import (
    Account,
    Cluster,
    EvidenceEntry,
    Finding,
    Gap,
    Iterable,
    Iterator,
    Kind,
    Mapping,
    Missing,
    Reason,
    Remedy,
    Seen,
    Server,
    Severity,
    Stream,
    Subject,
    check,
    plural,
)
from symphony_doctor.internal_api import by_key, gaps_of, node_finding, require, server_versions

from ..common.causes import DIVIDED
from ..common.consumer_tiers import ConsumerCount, consumer_counts
from ..common.trust import nodes_with_account_jwts
from ..common.wording import account_text, listing, verb
from ..remedies.commands import option, reissue, report


@check(
    "AC007",
    name="account-limit",
    severity=Severity.ERROR,
    needs=(Kind.SERVER, Kind.ACCOUNT_CLAIMS, Kind.STREAMS),
    explained_by=DIVIDED,
)
def account_limit(cluster: Cluster, *, most_percent: float = 90.0) -> Iterator[Finding | Gap]:
    """An account has as many clients, streams or consumers as its JWT allows, or nearly.

    What it means: at the limit the servers refuse the next one. A client receives 'maximum account active connections
    exceeded'. A new stream or bucket fails with 'maximum number of streams reached', err_code 10027, a new consumer
    with 'maximum consumers limit reached', err_code 10026. Retries do not help.

    How it is seen: the servers report the clients of each account ($SYS.REQ.ACCOUNT.PING.STATZ), its streams and their
    consumers. The limits are those of the newest JWT of the account; they apply to all servers together, and the limit
    of consumers to each stream. At the limit it is an error; at most_percent or more it is a warning. An account that
    may have no connections at all is information only, because this can be a lock. JS009 reports the storage
    of an account. With limits by tier, the replicas of the new consumer select the tier; an ephemeral consumer has one
    replica by default. Servers before 2.14.6 count all consumers of the stream against the limit of that tier. If only
    a tier other than the stream's own is full, the finding is a warning.

    What else it could be: an account that is limited to one client on purpose.

    By hand: close connections that are not needed, or reissue the JWT of the account with a higher limit and push it.

    Verify: `nats account info` as a user of the account shows the used and allowed numbers.
    """
    servers = yield from require(cluster, lambda node: node.server)
    yield from gaps_of(cluster, Kind.ACCOUNT_CLAIMS, Kind.STREAMS)
    yield from _judge_client_limits(cluster, servers, most_percent)

    streams_by_account = by_key((stream.account, stream) for stream in cluster.streams)
    # a locked account is reported only if it has streams
    locked_accounts = [key for key in _locked_accounts(cluster) if key in streams_by_account]
    nodes_by_locked_account = nodes_with_account_jwts(cluster, locked_accounts)
    for account in cluster.accounts:
        if account.key in nodes_by_locked_account:
            yield _locked_account_finding(cluster, account, nodes_by_locked_account[account.key])
        streams = streams_by_account.get(account.key, [])
        yield from _stream_limit_findings(cluster, account, streams, most_percent)
        yield from _consumer_limit_findings(cluster, account, streams, most_percent)


def _locked_accounts(cluster: Cluster) -> list[str]:
    """Return the keys of the accounts that allow 0 connections. A negative limit means unlimited."""
    return [account.key for account in cluster.accounts if account.token.max_connections == 0]


def _judge_client_limits(
    cluster: Cluster, servers: Mapping[str, Seen[Server]], most_percent: float
) -> Iterator[Finding | Gap]:
    """Report the accounts that have ``most_percent`` of their allowed clients, or more.

    A server that has not reported its numbers of clients is a gap, but only if some account limits its clients.
    """
    limited_accounts = [account for account in cluster.accounts if account.token.max_connections > 0]
    if not limited_accounts:
        return
    for node, server in servers.items():
        if server.value.account_connections is None:
            yield Gap(node, Missing.of(Reason.REQUEST_TIMED_OUT, "STATZ"))
    clients_by_account = _count_clients(servers)
    for account in limited_accounts:
        yield from _client_limit_findings(cluster, account, clients_by_account.get(account.key, {}), most_percent)


def _count_clients(servers: Mapping[str, Seen[Server]]) -> dict[str, dict[str, int]]:
    """Return the number of clients by account and then by node, without the nodes on which an account has none."""
    clients_by_account: dict[str, dict[str, int]] = {}
    for node, server in sorted(servers.items()):
        for account, count in dict(server.value.account_connections or ()).items():
            if count:
                clients_by_account.setdefault(account, {})[node] = count
    return clients_by_account


def _nodes_with_streams(streams: list[Stream]) -> list[str]:
    """Return the nodes that report any of the streams. For a stream that no server reports, use its directories."""
    nodes: set[str] = set()
    for stream in streams:
        nodes.update(stream.listed_by or stream.directories)
    return sorted(nodes)


def _stream_limit_findings(
    cluster: Cluster, account: Account, streams: list[Stream], most_percent: float
) -> Iterator[Finding]:
    """Yield a finding for each tier of an account that has ``most_percent`` of its allowed streams, or more.

    A tier is a set of limits in the account's JWT. It applies to the streams with one number of replicas: tier 3
    counts only the streams with 3 replicas. Tier 0 counts all streams.
    """
    for tier in account.token.tiers:
        limit = tier.max_streams
        if limit <= 0:
            continue  # unlimited
        in_tier = [stream for stream in streams if tier.replicas in {0, stream.config.num_replicas}]
        used = len(in_tier)
        if 100 * used < most_percent * limit:
            continue
        nodes = _nodes_with_streams(in_tier)
        expected = f"fewer than {limit} on all servers"
        yield _limit_finding(
            cluster,
            account,
            resource=f"streams with {tier.replicas} replicas" if tier.replicas else "streams",
            used=used,
            limit=limit,
            consequence="new buckets will fail with err_code 10027",
            evidence=[EvidenceEntry(node, "JSZ", expected, str(used)) for node in nodes],
        )


def _consumer_limit_findings(
    cluster: Cluster, account: Account, streams: list[Stream], most_percent: float
) -> Iterator[Finding]:
    """Yield findings on the streams of an account that have ``most_percent`` of their allowed consumers, or more.

    The servers apply that limit to each stream separately. An account can have several tiers, which are limits for one
    number of replicas; tier 0 applies to all. The streams of each tier share one finding.
    """
    if not any(tier.max_consumers > 0 for tier in account.token.tiers):
        return  # unlimited
    counts = consumer_counts(cluster, account, streams)
    nearly_full = [count for count in counts if 100 * count.used >= most_percent * count.limit]
    for tier in account.token.tiers:
        in_tier = [count for count in nearly_full if tier.replicas in {0, count.stream.config.num_replicas}]
        if in_tier:
            yield _consumer_finding(cluster, account, in_tier)


def _consumer_finding(cluster: Cluster, account: Account, counts: list[ConsumerCount]) -> Finding:
    """Return one finding on consumer ``counts`` that are near or at their limits. Its title is about the highest.

    An account can have separate limits for each number of replicas, called tiers (R1, R3). Each count is that of one
    stream in one tier. A count in the stream's own tier is preferred, because that is the tier of its usual consumers.
    """
    fullest = max(counts, key=lambda count: (count.is_own_tier, count.used, count.stream.name))
    refused = "new consumers of this stream"
    place = f" on stream {fullest.stream.name}"
    has_tiers = fullest.replicas != 0
    if has_tiers:
        refused += f" with {plural(fullest.replicas, 'replica')}"
        place += f" in tier {fullest.tier_name}"
    finding = _limit_finding(
        cluster,
        account,
        resource="consumers",
        used=fullest.used,
        limit=fullest.limit,
        consequence=f"{refused} will fail with err_code 10026",
        evidence=_consumer_evidence(counts),
        place=place,
    )
    if not has_tiers:
        return finding
    counts_of_stream = [count for count in counts if count.stream is fullest.stream]
    # add the stream's other full tiers, and lower the severity if its own tier has room
    return _with_tiers(finding, account, fullest, counts_of_stream)


def _consumer_evidence(counts: list[ConsumerCount]) -> Iterator[EvidenceEntry]:
    """Yield each count next to its limit, as reported by the stream's leader, or else by one of its servers."""
    for count in sorted(counts, key=lambda count: count.stream.name):
        expected = f"fewer than {count.limit}"
        if count.replicas:
            expected += f" in tier {count.tier_name}"
        nodes = count.stream.leaders or sorted(count.stream.listed_by)[:1]
        for node in nodes:
            yield EvidenceEntry(node, f"JSZ {count.stream.name}", expected, str(count.used))


def _with_tiers(finding: Finding, account: Account, fullest: ConsumerCount, counts: list[ConsumerCount]) -> Finding:
    """Extend the finding on one stream's consumer limit from its ``fullest`` tier to all its full tiers in ``counts``.

    A tier is an account's set of limits for one number of replicas, such as R3. The finding becomes a warning if the
    stream's own tier has room, because no client may need a consumer of another tier.
    """
    detail = finding.detail
    for count in counts:
        if count is not fullest:
            detail += (
                f" Tier {count.tier_name}, for consumers with {plural(count.replicas, 'replica')}, allows "
                f"{count.limit} and counts {count.used}."
            )
    # an older server fills such a tier with the consumers of other tiers, which needs an explanation
    if any(count.counts_all_tiers and not count.is_own_tier for count in counts):
        corrected_in = server_versions.COUNTS_CONSUMERS_BY_TIER.since[0]
        detail += f" Before {corrected_in}, the server counts the consumers of all tiers against each limit."
    tier_names = sorted(count.tier_name for count in counts)
    tiers = f"{verb(len(tier_names), 'tier', 'tiers')} {listing(tier_names)}"
    return replace(
        finding,
        detail=detail,
        remedies=(reissue(account.key, f"a higher limit for consumers in {tiers}"),),
        severity=finding.severity if fullest.is_own_tier else Severity.WARNING,
    )


def _client_limit_findings(
    cluster: Cluster, account: Account, clients_by_node: dict[str, int], most_percent: float
) -> Iterator[Finding]:
    """Yield a finding if an account's clients on all servers together reach ``most_percent`` of its limit."""
    limit = account.token.max_connections
    used = sum(clients_by_node.values())
    if 100 * used < most_percent * limit:
        return
    expected = f"fewer than {limit} on all servers"
    list_clients = Remedy(
        "List the clients of the account, with system-account credentials",
        (report("connections", *option("--account", account.key)),),
    )
    yield _limit_finding(
        cluster,
        account,
        resource="client connections",
        used=used,
        limit=limit,
        consequence="the servers will refuse new clients with 'maximum account active connections exceeded'",
        evidence=[EvidenceEntry(node, "STATZ", expected, str(count)) for node, count in clients_by_node.items()],
        first_remedies=(list_clients,),
    )


def _locked_account_finding(cluster: Cluster, account: Account, nodes: tuple[str, ...]) -> Finding:
    """Return the note on an account that allows no connections. That can be a deliberate lock, or a forgotten limit."""
    finding = _limit_finding(
        cluster,
        account,
        resource="client connections",
        used=0,
        limit=0,
        consequence="the servers will refuse all clients of the account with "
        "'maximum account active connections exceeded'",
        evidence=[EvidenceEntry(node, f"JWT of {account.key}", "at least 1 connection", "0") for node in nodes],
    )
    return replace(finding, severity=Severity.INFO)


def _limit_finding(
    cluster: Cluster,
    account: Account,
    *,
    resource: str,
    used: int,
    limit: int,
    consequence: str,
    evidence: Iterable[EvidenceEntry],
    first_remedies: tuple[Remedy, ...] = (),
    place: str = "",
) -> Finding:
    """Return the finding that an account has reached its limit of a ``resource``; a warning if it is only near it.

    ``consequence`` is a clause on what fails at the limit. ``place`` ends the title. The last remedy raises the limit.
    """
    if used >= limit:
        detail = f"{consequence[0].upper()}{consequence[1:]}."
        severity = None  # that of the check, an error
    else:
        detail = f"At the limit, {consequence}."
        severity = Severity.WARNING
    return node_finding(
        title=f"Account {account_text(cluster, account.key)} has {used} of {limit} allowed {resource}{place}",
        detail=detail,
        subject=Subject("account", account.key),
        evidence=evidence,
        remedies=(*first_remedies, reissue(account.key, f"a higher limit for {resource}")),
        severity=severity,
    )
