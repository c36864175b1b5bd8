"""Accounts without JetStream: what their claims grant."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from itertools import chain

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
    Token,
    check,
    former_system_account,
    replicas_wanted,
)
from symphony_doctor.internal_api import (
    StartFault,
    items_of,
    judges_start,
    node_finding,
    refused_system_account,
    require,
)

from ..common.causes import DIVIDED, of_same_account, on_same_node
from ..common.wording import account_text, listing
from ..remedies.commands import option, reissue


@judges_start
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
    claims_by_node = yield from require(cluster, lambda node: node.account_claims)
    system_accounts = yield from require(cluster, lambda node: node.system_account)
    if not system_accounts:
        return  # the system account must not have JetStream, and without its key it would be reported by mistake
    yield from _system_account_with_jetstream(cluster)

    wanted_replicas = replicas_wanted(cluster.size)
    keys_by_node = {node: _account_keys(claims.value) for node, claims in claims_by_node.items()}
    for account in _ordinary_accounts(cluster, system_accounts):
        missing_tier = _missing_tier(account, wanted_replicas)
        if missing_tier is not None:
            nodes = sorted(node for node, keys in keys_by_node.items() if account.key in keys)
            yield _no_jetstream_finding(cluster, account, nodes, missing_tier)


def _account_keys(accounts: Iterable[Account]) -> set[str]:
    return {account.key for account in accounts}


def _ordinary_accounts(cluster: Cluster, system_accounts: Mapping[str, Seen[str]]) -> list[Account]:
    """Return all accounts except the system accounts, present and former. ``system_accounts`` has each node's key.

    The resolvers keep the JWT of a former system account. It is recognised by its key, or by having the same name as
    a system account.
    """
    system_keys = {seen.value for seen in system_accounts.values()} | set(map(former_system_account, cluster.nodes))
    tokens = [account.token for account in cluster.accounts]
    # a system account that no server has loaded yet is only in nats.config
    preloaded = chain.from_iterable(items_of(node.preload) for node in cluster.nodes)
    tokens += (entry.token for entry in preloaded if isinstance(entry.token, Token))
    system_names = {token.name for token in tokens if token.subject in system_keys and token.name}
    return [
        account for account in cluster.accounts if account.key not in system_keys and account.name not in system_names
    ]


def _missing_tier(account: Account, wanted_replicas: int) -> int | None:
    """Return the tier of JetStream limits that an account needs but lacks, or ``None`` if it lacks none.

    A tier has the limits for streams with one number of replicas: tier 3 is for streams with 3 replicas. Tier 0 is for
    all streams, so 0 is returned for an account that has no JetStream at all.
    """
    tiers = {tier.replicas for tier in account.token.tiers}
    if tiers and tiers.isdisjoint({0, wanted_replicas}):
        return wanted_replicas
    if account.token.grants_jetstream is False:
        return 0
    return None


def _no_jetstream_finding(cluster: Cluster, account: Account, nodes: list[str], missing_tier: int) -> Finding:
    """Return the finding that an account's JWT does not allow JetStream. ``nodes`` are those that have the JWT.

    A JWT can have separate limits (a tier) for each replica count. ``missing_tier`` is the count that the cluster
    needs and the JWT lacks. It is 0 if the JWT allows no JetStream at all.
    """
    if missing_tier:
        forbidden = f"JetStream for streams with {missing_tier} replicas"
        detail = f"New buckets with {missing_tier} replicas will fail with err_code 10120. Retries do not help."
        expected = f"a tier R{missing_tier} in the JWT"
        tiers = sorted({tier.replicas for tier in account.token.tiers})
        actual = ", ".join(f"R{replicas}" for replicas in tiers)
    else:
        forbidden = "JetStream"
        detail = "Every JetStream request of its users will fail with err_code 10039. Retries do not help."
        expected = "JetStream limits in the JWT"
        actual = "no memory or disk storage"
    return node_finding(
        title=f"Account {account_text(cluster, account.key)} does not allow {forbidden}",
        detail=detail,
        subject=Subject("account", account.key),
        nodes=nodes,
        evidence=EvidenceEntry(nodes[0], account.where, expected, actual),
        remedies=_grant_jetstream(cluster, account, missing_tier),
        decision="Decide whether the account may use JetStream, and with which limits",
    )


def _system_account_with_jetstream(cluster: Cluster) -> Iterator[Finding]:
    """Yield a finding if the JWT of the system account has JetStream limits on any node. No server starts with it."""
    accounts_by_node = {}
    for node in cluster.nodes:
        account = refused_system_account(node)
        if account:
            accounts_by_node[node.name] = account
    if not accounts_by_node:
        return

    system_account = next(iter(accounts_by_node.values()))
    remedy = reissue(system_account.key, "no JetStream limits")
    # a pushed JWT does not reach a node that is down, so the operator must copy the file there
    down_nodes = [node.name for node in cluster.nodes if node.is_down and node.name in accounts_by_node]
    if down_nodes:
        copy_jwt = f"Copy it into the resolver directory of {listing(down_nodes)}"
        remedy = replace(remedy, follow_ups=(*remedy.follow_ups, copy_jwt))
    finding = node_finding(
        title=f"The JWT of the system account has JetStream limits on {listing(accounts_by_node)}",
        detail="With this JWT, a server will exit at its start. Do not restart a node before you have replaced it.",
        subject=Subject("account", system_account.key),
        evidence=(
            EvidenceEntry(node, account.where, "no JetStream", "JetStream limits")
            for node, account in accounts_by_node.items()
        ),
        remedies=remedy,
        start_faults=(StartFault(name, "the system account has JetStream limits") for name in accounts_by_node),
    )
    # it is the cause of the findings on nodes that are down or keep restarting
    yield replace(finding, explains=("QU001", "QU002", "QU004", "SV008"))


def _grant_jetstream(cluster: Cluster, account: Account, tier: int) -> Remedy:
    """Return the remedy that gives an account JetStream limits, for one ``tier`` or with 0 for all streams.

    It has commands for nsc only if symphony.config was read, and shows that Symphony does not have the operator's key.
    """
    if _may_have_operator_key(cluster):
        change = f"JetStream limits for R{tier}" if tier else "JetStream limits"
        return reissue(account.key, change)
    name = account.name or account.key
    limits = ["--js-mem-storage", "1G", "--js-disk-storage", "10G"]
    if tier:
        limits += ["--js-tier", str(tier)]
    return Remedy(
        "Add JetStream limits of your choice to the account on the host with the operator's keys, and push its JWT",
        (
            Run(("nsc", "edit", "account", *option("--name", name), *limits)),
            Run(("nsc", "push", *option("--account", name))),
        ),
    )


def _may_have_operator_key(cluster: Cluster) -> bool:
    """Tell whether Symphony may have the operator's key: a symphony.config has its seed, or none was read."""
    configs = [node.symphony_config.value for node in cluster.nodes if isinstance(node.symphony_config, Seen)]
    seeds = chain.from_iterable(config.seeds for config in configs)
    return not configs or any(seed.kind == "operator" for seed in seeds)
