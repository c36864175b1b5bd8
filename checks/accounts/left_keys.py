"""AC013: temporary signing keys that a killed doctor has left in an account."""

from __future__ import annotations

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
    RequestEffect,
    Risk,
    Seen,
    Severity,
    Subject,
    check,
    plural,
)
from symphony_doctor.internal_api import gaps_of, node_finding

from ..common.causes import DIVIDED
from ..common.wording import account_words, listing

_MAX_NAMED_ACCOUNTS = 3


@check(
    "AC013",
    name="temporary-key-left",
    severity=Severity.WARNING,
    needs=(Kind.ACCOUNT_CLAIMS, Kind.SERVER),
    explained_by=DIVIDED,
    affects_requests=RequestEffect.NONE,
)
def temporary_key_left(cluster: Cluster) -> Iterator[Finding | Gap]:
    """An account has a temporary signing key whose doctor is not running.

    What it means: a command with `--temporary-keys` was killed, or lost its connection, before it removed its key. The
    seed existed only in the memory of that process, and clients are not affected. The command may be unfinished.

    How it is seen: a tag in the account's JWT names the key and the doctor's process. No server has a connection of
    that process in the system account (CONNZ). Keys of version 0.3.0 and earlier have no tag, and are not found.

    What else it could be: a `join` that is restarting the nodes just now. It removes its keys at its end.

    By hand: reissue the JWT without the key and its tag, and push it.

    Verify: `symphony-doctor run --select AC013` passes.
    """
    yield from gaps_of(cluster, Kind.ACCOUNT_CLAIMS, Kind.SERVER)
    accounts = [account for account in cluster.accounts if account.token.temporary_keys]
    if not accounts:
        return

    # a doctor cannot be connected to a server that is down
    nodes = [node for node in cluster.nodes if not node.is_down]
    # By node, and then by each key that the resolvers have: whether the doctor that owns the key is connected to that
    # node. The value is None if the node's list of connections is missing or incomplete.
    owner_states_by_node = {
        node.name: dict(node.server.value.key_owners) if isinstance(node.server, Seen) else {} for node in nodes
    }
    has_system_account = any(isinstance(node.resolver_accounts, Seen) for node in nodes)
    abandoned_keys = []
    undecided_nodes: set[str] = set()
    for account in accounts:
        for key, _ in account.token.temporary_keys:
            # the resolvers were read after the files, so a key that none of them has was removed meanwhile
            was_removed = has_system_account and not any(key in states for states in owner_states_by_node.values())
            is_owner_connected = any(states.get(key) for states in owner_states_by_node.values())
            if was_removed or is_owner_connected:
                continue
            nodes_without_answer = {name for name, states in owner_states_by_node.items() if states.get(key) is None}
            if nodes_without_answer:
                undecided_nodes |= nodes_without_answer
            else:
                abandoned_keys.append((account, key))

    if abandoned_keys:
        yield _finding(cluster, abandoned_keys)
    for name in sorted(undecided_nodes):
        yield Gap(name, Missing.of(Reason.NOT_GIVEN, detail="list of the system account's connections"))


def _finding(cluster: Cluster, abandoned_keys: list[tuple[Account, str]]) -> Finding:
    """Return one finding on all abandoned keys, each with its account: one command left them, and one removes them."""
    names = list(dict.fromkeys(account_words(cluster, account.key) for account, _ in abandoned_keys))
    account_count = plural(len(names), "account")
    accounts = listing(names, _MAX_NAMED_ACCOUNTS)
    return node_finding(
        title=f"A killed doctor has left a temporary signing key in {account_count}",
        detail=f"Its command may be unfinished. Clients are not affected. Accounts: {accounts}.",
        subject=Subject("signing keys", "temporary"),
        evidence=(EvidenceEntry("cluster", account.where, "no temporary key", key) for account, key in abandoned_keys),
        remedies=Remedy(
            "Reissue the JWT of each account without the key, and push it",
            (),
            Risk.SAFE,
            action="account.remove-keys",
            parameters=(("keys", ",".join(f"{account.key}:{key}" for account, key in abandoned_keys)),),
        ),
    )
