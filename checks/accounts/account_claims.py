"""Accounts without JetStream: what their claims grant."""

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
    Remedy,
    Run,
    Seen,
    Severity,
    Subject,
    check,
    former_system_account,
    replicas_wanted,
)
from symphony_doctor.internal_api import node_finding, refused_system_account, require

from ..common.causes import DIVIDED, of_same_account, on_same_node
from ..common.wording import account_words, listing
from ..remedies.commands import option, reissue


@check(
    "AC004",
    name="account-no-jetstream",
    severity=Severity.ERROR,
    needs=(Kind.ACCOUNT_CLAIMS, Kind.SYSTEM_ACCOUNT),
    explained_by=(*DIVIDED, *of_same_account("AC003"), *on_same_node("CF001")),
)
def account_no_jetstream(cluster: Cluster) -> Iterator[Finding | Gap]:
    """The JWT of an account does not allow JetStream: its buckets cannot be created.

    What it means: every JetStream request of its users fails with 'jetstream not enabled for account', err_code 10039.
    Retries do not help. If the error is temporary, a JWT has not arrived yet (AC001).

    How it is seen: the newest JWT of the account has neither memory nor disk storage, nor a tier with storage. If the
    limits of an account depend on the number of replicas, one of them must match the number that this cluster needs.
    For the system account the opposite holds: if its JWT allows JetStream, no server starts. A former system account of
    the same name is not checked.

    What else it could be: an account for messages only, without a Symphony user.

    By hand: reissue the account's JWT with JetStream limits, and push it to all servers.

    Verify: `nats account info` as that user shows JetStream limits.
    """
    claims = yield from require(cluster, lambda node: node.account_claims)
    systems = yield from require(cluster, lambda node: node.system_account)
    exempt = {seen.value for seen in systems.values()} | set(map(former_system_account, cluster.nodes))
    if not systems:
        return
    yield from _system_account_with_jetstream(cluster)
    # the resolvers keep the JWT of a former system account, which had the same name
    former = {account.name for account in cluster.accounts if account.key in exempt and account.name}
    holders = {node: {account.key for account in seen.value} for node, seen in claims.items()}
    wanted = replicas_wanted(cluster.size)
    for account in cluster.accounts:
        tiers = {tier.replicas for tier in account.token.tiers}
        # tier 0 is for all streams
        lacks_tier = bool(tiers) and not tiers & {0, wanted}
        if account.key in exempt or account.name in former:
            continue
        if account.token.grants_jetstream is not False and not lacks_tier:
            continue
        nodes = tuple(sorted(node for node, keys in holders.items() if account.key in keys))
        what = f"JetStream for streams with {wanted} replicas" if lacks_tier else "JetStream"
        yield node_finding(
            title=f"Account {account_words(cluster, account.key)} does not allow {what}",
            detail=f"New buckets with {wanted} replicas will fail with err_code 10120. Retries do not help."
            if lacks_tier
            else "Every JetStream request of its users will fail with err_code 10039. Retries do not help.",
            subject=Subject("account", account.key),
            nodes=nodes,
            evidence=EvidenceEntry(
                nodes[0],
                account.where,
                f"a tier R{wanted} in the JWT" if lacks_tier else "JetStream limits in the JWT",
                ", ".join(f"R{each}" for each in sorted(tiers)) if lacks_tier else "no memory or disk storage",
            ),
            remedies=_grant(cluster, account, wanted if lacks_tier else 0),
            decision="Decide whether the account may use JetStream, and with which limits",
        )


def _system_account_with_jetstream(cluster: Cluster) -> Iterator[Finding]:
    accounts = {node.name: account for node in cluster.nodes if (account := refused_system_account(node))}
    if not accounts:
        return
    key = next(iter(accounts.values())).key
    remedy = reissue(key, "no JetStream limits")
    if down := [node.name for node in cluster.nodes if node.is_down and node.name in accounts]:
        remedy = replace(
            remedy, follow_ups=(*remedy.follow_ups, f"Copy it into the resolver directory of {listing(down)}")
        )
    finding = node_finding(
        title=f"The JWT of the system account has JetStream limits on {listing(accounts)}",
        detail="With this JWT, a server will exit at its start. Do not restart a node before you have replaced it.",
        subject=Subject("account", key),
        evidence=(
            EvidenceEntry(node, account.where, "no JetStream", "JetStream limits") for node, account in accounts.items()
        ),
        remedies=remedy,
    )
    yield replace(finding, explains=("QU001", "QU002", "QU004", "SV008"))


def _grant(cluster: Cluster, account: Account, tier: int) -> Remedy:
    """Issue a JWT with JetStream limits: with nsc, unless Symphony itself holds the operator's key."""
    configs = [node.symphony_config.value for node in cluster.nodes if isinstance(node.symphony_config, Seen)]
    if not configs or any(seed.kind == "operator" for config in configs for seed in config.seeds):
        return reissue(account.key, f"JetStream limits{f' for R{tier}' if tier else ''}")
    name = account.name or account.key
    limits = ("--js-mem-storage", "1G", "--js-disk-storage", "10G", *(("--js-tier", str(tier)) if tier else ()))
    return Remedy(
        "Add JetStream limits of your choice to the account on the host with the operator's keys, and push its JWT",
        (
            Run(("nsc", "edit", "account", *option("--name", name), *limits)),
            Run(("nsc", "push", *option("--account", name))),
        ),
    )
