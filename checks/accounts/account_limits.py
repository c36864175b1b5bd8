"""Usage of accounts compared with the limits in their JWTs: clients, streams and consumers."""

from __future__ import annotations

from msgspec.structs import replace
from symphony_doctor.api import (
    Account,
    Cluster,
    EvidenceEntry,
    Finding,
    Gap,
    Iterator,
    Kind,
    Missing,
    Reason,
    Remedy,
    Severity,
    Stream,
    Subject,
    check,
    plural,
)
from symphony_doctor.internal_api import by_key, gaps_of, node_finding, require, server_versions

from ..common.causes import DIVIDED
from ..common.consumer_tiers import ConsumerCount, consumer_counts
from ..common.trust import account_holders
from ..common.wording import account_words, listing, verb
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
    limited = [account for account in cluster.accounts if account.token.max_connections > 0]
    if limited:
        yield from (
            Gap(node, Missing.of(Reason.REQUEST_TIMED_OUT, "STATZ"))
            for node, seen in servers.items()
            if seen.value.account_connections is None
        )
    clients = {node: dict(seen.value.account_connections or ()) for node, seen in sorted(servers.items())}
    for account in limited:
        on = {node: counts[account.key] for node, counts in clients.items() if counts.get(account.key)}
        yield from _clients(cluster, account, on, most_percent)
    streams = by_key((stream.account, stream) for stream in cluster.streams)
    locked = (each.key for each in cluster.accounts if each.token.max_connections == 0 and each.key in streams)
    holders = account_holders(cluster, locked)
    for account in cluster.accounts:
        if account.key in holders:
            yield _locked(cluster, account, holders[account.key])
        yield from _streams(cluster, account, streams.get(account.key, []), most_percent)
        yield from _consumers(cluster, account, streams.get(account.key, []), most_percent)


def _streams(cluster: Cluster, account: Account, streams: list[Stream], most: float) -> Iterator[Finding]:
    for tier in account.token.tiers:
        limit = tier.max_streams
        counted = [each for each in streams if tier.replicas in {0, each.config.num_replicas}]
        if limit > 0 and 100 * len(counted) >= most * limit:
            holders = sorted({node for each in counted for node in each.listed_by or each.directories})
            yield _finding(
                cluster,
                account,
                f"streams with {tier.replicas} replicas" if tier.replicas else "streams",
                len(counted),
                limit,
                "new buckets will fail with err_code 10027",
                tuple(
                    EvidenceEntry(node, "JSZ", f"fewer than {limit} on all servers", str(len(counted)))
                    for node in holders
                ),
            )


def _consumers(cluster: Cluster, account: Account, streams: list[Stream], most: float) -> Iterator[Finding]:
    """Report the fullest stream of each tier: the server counts the consumers of one stream."""
    if not any(tier.max_consumers > 0 for tier in account.token.tiers):
        return
    counts = consumer_counts(cluster, account, streams)
    for tier in account.token.tiers:
        full = [
            count
            for count in counts
            if tier.replicas in {0, count.stream.config.num_replicas} and 100 * count.used >= most * count.limit
        ]
        if full:
            yield _consumer_finding(cluster, account, full)


def _consumer_finding(cluster: Cluster, account: Account, full: list[ConsumerCount]) -> Finding:
    fullest = max(full, key=lambda count: (count.is_own_tier, count.used, count.stream.name))
    stream = fullest.stream
    evidence = []
    for count in sorted(full, key=lambda count: count.stream.name):
        expected = f"fewer than {count.limit}" + (f" in tier {count.tier_name}" if count.replicas else "")
        nodes = count.stream.leaders or sorted(count.stream.listed_by)[:1]
        evidence += [EvidenceEntry(node, f"JSZ {count.stream.name}", expected, str(count.used)) for node in nodes]
    refused = "new consumers of this stream"
    place = f" on stream {stream.name}"
    if fullest.replicas:
        refused += f" with {plural(fullest.replicas, 'replica')}"
        place += f" in tier {fullest.tier_name}"
    consequence = f"{refused} will fail with err_code 10026"
    finding = _finding(
        cluster, account, "consumers", fullest.used, fullest.limit, consequence, tuple(evidence), place=place
    )
    if not fullest.replicas:
        return finding
    of_stream = [count for count in full if count.stream is stream]
    detail = finding.detail
    for count in of_stream:
        if count is not fullest:
            detail += (
                f" Tier {count.tier_name}, for consumers with {plural(count.replicas, 'replica')}, allows "
                f"{count.limit} and counts {count.used}."
            )
    if any(count.counts_all_tiers and not count.is_own_tier for count in of_stream):
        corrected_in = server_versions.COUNTS_CONSUMERS_BY_TIER.since[0]
        detail += f" Before {corrected_in}, the server counts the consumers of all tiers against each limit."
    names = sorted(count.tier_name for count in of_stream)
    tiers = f"{verb(len(names), 'tier', 'tiers')} {listing(names)}"
    return replace(
        finding,
        detail=detail,
        remedies=(reissue(account.key, f"a higher limit for consumers in {tiers}"),),
        # it may be that no client asks for a consumer of another tier
        severity=finding.severity if fullest.is_own_tier else Severity.WARNING,
    )


def _clients(cluster: Cluster, account: Account, on: dict[str, int], most: float) -> Iterator[Finding]:
    limit = account.token.max_connections
    used = sum(on.values())
    if 100 * used >= most * limit:
        yield _finding(
            cluster,
            account,
            "client connections",
            used,
            limit,
            "the servers will refuse new clients with 'maximum account active connections exceeded'",
            tuple(
                EvidenceEntry(node, "STATZ", f"fewer than {limit} on all servers", str(count))
                for node, count in on.items()
            ),
            Remedy(
                "List the clients of the account, with system-account credentials",
                (report("connections", *option("--account", account.key)),),
            ),
        )


def _locked(cluster: Cluster, account: Account, nodes: tuple[str, ...]) -> Finding:
    """Report an account that allows no connections: this can be a lock or a forgotten limit."""
    none = tuple(EvidenceEntry(node, f"JWT of {account.key}", "at least 1 connection", "0") for node in nodes)
    found = _finding(
        cluster,
        account,
        "client connections",
        0,
        0,
        "the servers will refuse all clients of the account with 'maximum account active connections exceeded'",
        none,
    )
    return replace(found, severity=Severity.INFO)


def _finding(
    cluster: Cluster,
    account: Account,
    what: str,
    used: int,
    limit: int,
    consequence: str,
    evidence: tuple[EvidenceEntry, ...],
    *further: Remedy,
    place: str = "",
) -> Finding:
    return node_finding(
        title=f"Account {account_words(cluster, account.key)} has {used} of {limit} allowed {what}{place}",
        detail=f"{consequence[0].upper()}{consequence[1:]}." if used >= limit else f"At the limit, {consequence}.",
        subject=Subject("account", account.key),
        evidence=evidence,
        remedies=(*further, reissue(account.key, f"a higher limit for {what}")),
        severity=None if used >= limit else Severity.WARNING,
    )
