"""Keys of the operator that sign account JWTs."""

from __future__ import annotations

from symphony_doctor.api import (
    Account,
    AnyStep,
    Cluster,
    EvidenceEntry,
    Finding,
    Gap,
    Iterator,
    Kind,
    Mapping,
    OperatorIdentity,
    Remedy,
    Risk,
    Seen,
    SettingChange,
    Severity,
    Subject,
    Token,
    check,
    plural,
)
from symphony_doctor.internal_api import node_finding, node_of, require

from ..common.causes import DIVIDED
from ..common.trust import account_issuers, accounts_with_streams, partly_listed_keys, retired_keys
from ..common.unread import find_out, unread
from ..common.wording import account_text, listing, short_key
from ..remedies.commands import WAIT_UP, edit, push_commands, restart, restart_commands

_MAX_LISTED_ACCOUNTS = 10
"""Accounts that are named one by one."""


@check(
    "AC009",
    name="signing-key-retired",
    severity=Severity.ERROR,
    needs=(Kind.ACCOUNT_CLAIMS, Kind.OPERATOR),
    explained_by=DIVIDED,
)
def signing_key_retired(cluster: Cluster) -> Iterator[Finding | Gap]:
    """Accounts are signed by a key that the operator JWT does not list.

    What it means: a server refuses these accounts from its next start on, and servers without these accounts in memory
    refuse them now. Their users cannot log in, and their streams are not loaded.

    How it is seen: the issuer of the account JWTs against the operator's key and its signing_keys, as the servers
    report them, else as in nats.config. Only accounts that have streams count. Without the nodes' directories it is a
    warning.

    What else it could be: accounts of a former operator, whose streams are still on disk.

    By hand: if the key is new, or was removed by mistake, put the operator JWT that lists it into nats.config of all
    nodes, and restart one node at a time. `nsc push` does not update the operator JWT. If it was removed on purpose,
    sign the accounts with a key that is listed, and push them.

    Verify: a user of each account can log in through every node after a restart.
    """
    operators = yield from require(cluster, lambda node: node.operator)
    claims = yield from require(cluster, lambda node: node.account_claims)
    # first the keys that only the operator JWT of some nodes lacks
    for key, (nodes_without_key, nodes_with_key) in partly_listed_keys(cluster).items():
        yield _partly_listed_finding(cluster, key, nodes_without_key, source_node=nodes_with_key[0])

    are_streams_known = accounts_with_streams(cluster) is not None
    nodes_to_read = _nodes_to_read_first(cluster, are_streams_known=are_streams_known)
    # then the keys that no node lists
    for key, accounts in retired_keys(cluster).items():
        if nodes_to_read:
            remedy = find_out(cluster, nodes_to_read, "whether these accounts need new JWTs")
        else:
            remedy = _reissue_and_restart(cluster, accounts)
        names = listing((account_text(cluster, account) for account in accounts), _MAX_LISTED_ACCOUNTS)
        yield node_finding(
            title=f"The operator JWT does not list the key {short_key(key)}, which signed "
            f"{plural(len(accounts), 'account')}",
            detail=f"After their next start, the servers will refuse {names}.",
            subject=Subject("operator key", key),
            evidence=_retired_key_evidence(key, accounts, claims, operators),
            remedies=remedy,
            severity=None if are_streams_known else Severity.WARNING,
        )


def _nodes_to_read_first(cluster: Cluster, *, are_streams_known: bool) -> tuple[str, ...]:
    """Return the nodes whose directories must be read before the doctor can advise new JWTs.

    Only accounts that have streams need a new JWT, and only the disks show which accounts those are.
    """
    without_account_files = unread(cluster, Kind.ACCOUNT_FILES)
    if without_account_files or are_streams_known:
        return without_account_files
    return unread(cluster, Kind.STORE)


def _retired_key_evidence(
    key: str,
    accounts: tuple[str, ...],
    claims: Mapping[str, Seen[tuple[Account, ...]]],
    operators: Mapping[str, Seen[OperatorIdentity]],
) -> Iterator[EvidenceEntry]:
    """Yield an entry for each node that has any of the ``accounts``, which the retired ``key`` has signed.

    A key is retired if the operator JWT does not list it. ``claims`` has the accounts of each node, and ``operators``
    its operator JWT.
    """
    for node, node_claims in sorted(claims.items()):
        affected = {account.key for account in node_claims.value}.intersection(accounts)
        if not affected:
            continue
        if node in operators:
            operator_keys = ", ".join(map(short_key, operators[node].value.keys))
            expected = f"signed by a key of operator {operator_keys}"
        else:
            expected = "signed by a key of the operator"
        yield EvidenceEntry(node, node_claims.where, expected, f"{plural(len(affected), 'account')} signed by {key}")


def _reissue_and_restart(cluster: Cluster, accounts: tuple[str, ...]) -> Remedy:
    """Return the remedy that signs accounts with a listed key, pushes their JWTs, and restarts the running nodes."""
    commands: list[AnyStep] = []
    for account in accounts[:_MAX_LISTED_ACCOUNTS]:
        commands += push_commands(f"{account}.jwt")
    running = [node.name for node in cluster.nodes if not node.is_down]
    commands += restart_commands(running, wait=WAIT_UP)
    return Remedy(
        "Reissue the accounts' JWTs with a listed key, save each as KEY.jwt, and push them to all servers",
        tuple(commands),
        Risk.DISRUPTIVE,
        action="account.reissue",
        parameters=(("accounts", ",".join(accounts)),),
        is_choice=True,
        condition="the key was removed on purpose",
        follow_ups=("Restart one node at a time",),
    )


def _partly_listed_finding(cluster: Cluster, key: str, lacking: tuple[str, ...], source_node: str) -> Finding:
    """Return the finding that the ``lacking`` nodes use a former operator JWT, which does not list a signing key.

    A node whose nats.config already has the key needs only a restart. The others copy the JWT from ``source_node``.
    """
    accounts = sorted(account_issuers(cluster)[key])
    names = listing((account_text(cluster, account) for account in accounts), _MAX_LISTED_ACCOUNTS)
    with_renewed_file = [node for node in lacking if _has_key_in_file(cluster, node, key)]
    with_outdated_file = [node for node in lacking if node not in with_renewed_file]
    remedies = []
    if with_outdated_file:
        change = f"set operator to the value of {source_node}"
        setting = SettingChange("operator", "copy", source_node)
        remedies.append(edit("nats.config", with_outdated_file, change, setting=setting))
    if with_renewed_file:
        remedies.append(restart(with_renewed_file, "it then loads the new operator JWT"))
    return node_finding(
        title=f"The operator JWT on {listing(lacking)} does not list the key {short_key(key)}, which signed "
        f"{plural(len(accounts), 'account')}",
        detail=f"With this JWT, {listing(lacking)} will refuse {names}. The JWT of the other nodes lists the key.",
        subject=Subject("operator key", key),
        nodes=lacking,
        evidence=(
            EvidenceEntry(node.name, node.operator.where, f"signing_keys with {key}", "a JWT without this key")
            for node in cluster.nodes
            if node.name in lacking
        ),
        remedies=remedies,
    )


def _has_key_in_file(cluster: Cluster, name: str, key: str) -> bool:
    """Tell whether an operator JWT in the nats.config of a node lists a signing key."""
    config = node_of(cluster, name).nats_config
    return isinstance(config, Seen) and any(
        isinstance(operator.value, Token) and key in operator.value.signing_keys for operator in config.value.operators
    )
