"""Keys of the operator that sign account JWTs."""

from __future__ import annotations

from symphony_doctor.api import (
    Cluster,
    EvidenceEntry,
    Finding,
    Gap,
    Iterator,
    Kind,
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
from ..common.wording import account_words, listing, short_key
from ..remedies.commands import WAIT_UP, edit, push_commands, restart, restart_commands

_MAX_LISTED = 10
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
    for key, (lacking, listed) in partly_listed_keys(cluster).items():
        yield _partly_listed(cluster, key, lacking, listed[0])
    used = accounts_with_streams(cluster)
    unknown = unread(cluster, Kind.ACCOUNT_FILES) or (unread(cluster, Kind.STORE) if used is None else ())
    for key, accounts in retired_keys(cluster).items():
        holders = {
            node: (seen.where, len(held))
            for node, seen in sorted(claims.items())
            if (held := {each.key for each in seen.value} & {*accounts})
        }
        names = listing((account_words(cluster, each) for each in accounts), _MAX_LISTED)
        running = [node.name for node in cluster.nodes if not node.is_down]
        yield node_finding(
            title=f"The operator JWT does not list the key {short_key(key)}, which signed "
            f"{plural(len(accounts), 'account')}",
            detail=f"After their next start, the servers will refuse {names}.",
            subject=Subject("operator key", key),
            evidence=(
                EvidenceEntry(
                    node,
                    where,
                    f"signed by a key of operator {', '.join(map(short_key, operators[node].value.keys))}"
                    if node in operators
                    else "signed by a key of the operator",
                    f"{plural(count, 'account')} signed by {key}",
                )
                for node, (where, count) in holders.items()
            ),
            remedies=find_out(cluster, unknown, "whether these accounts need new JWTs")
            if unknown
            else Remedy(
                "Reissue the accounts' JWTs with a listed key, save each as KEY.jwt, and push them to all servers",
                (
                    *(command for each in accounts[:_MAX_LISTED] for command in push_commands(f"{each}.jwt")),
                    *restart_commands(running, wait=WAIT_UP),
                ),
                Risk.DISRUPTIVE,
                "account.reissue",
                (("accounts", ",".join(accounts)),),
                is_choice=True,
                condition="the key was removed on purpose",
                follow_ups=("Restart one node at a time",),
            ),
            severity=Severity.WARNING if used is None else None,
        )


def _partly_listed(cluster: Cluster, key: str, lacking: tuple[str, ...], model: str) -> Finding:
    """Report nodes with a former JWT of the operator, which does not list a newer signing key."""
    accounts = sorted(account_issuers(cluster)[key])
    names = listing((account_words(cluster, each) for each in accounts), _MAX_LISTED)
    renewed = [node for node in lacking if _has_key_in_file(cluster, node, key)]
    outdated = [node for node in lacking if node not in renewed]
    change = f"set operator to the value of {model}"
    setting = SettingChange("operator", "copy", model)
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
        remedies=(
            *((edit("nats.config", outdated, change, setting=setting),) if outdated else ()),
            *((restart(renewed, "it then loads the new operator JWT"),) if renewed else ()),
        ),
    )


def _has_key_in_file(cluster: Cluster, name: str, key: str) -> bool:
    config = node_of(cluster, name).nats_config
    return isinstance(config, Seen) and any(
        isinstance(each.value, Token) and key in each.value.signing_keys for each in config.value.operators
    )
