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
    Node,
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
from ..common.wording import account_text, listing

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
    temporary_keys = _temporary_keys(cluster)
    if not temporary_keys:
        return

    owners = _KeyOwners(cluster)
    abandoned_keys = []
    nodes_without_answer: set[str] = set()
    for account, key in temporary_keys:
        if owners.was_removed(key) or owners.is_owner_connected(key):
            continue
        if unknown_nodes := owners.nodes_without_answer(key):
            nodes_without_answer |= unknown_nodes  # the key's doctor may be connected to one of them
        else:
            abandoned_keys.append((account, key))

    if abandoned_keys:
        yield _finding(cluster, abandoned_keys)
    for name in sorted(nodes_without_answer):
        yield Gap(name, Missing.of(Reason.NOT_GIVEN, detail="list of the system account's connections"))


def _temporary_keys(cluster: Cluster) -> list[tuple[Account, str]]:
    """Return each temporary signing key that the JWT of an account names, with that account."""
    keys: list[tuple[Account, str]] = []
    for account in cluster.accounts:
        keys += ((account, key) for key, _ in account.token.temporary_keys)
    return keys


class _KeyOwners:
    """What the servers report about the owners of temporary keys. An owner is the doctor process that added a key."""

    def __init__(self, cluster: Cluster) -> None:
        # a doctor cannot be connected to a server that is down
        nodes = [node for node in cluster.nodes if not node.is_down]
        self._is_connected_by_node = {node.name: _connected_owners(node) for node in nodes}
        self._were_resolvers_read = any(isinstance(node.resolver_accounts, Seen) for node in nodes)

    def was_removed(self, key: str) -> bool:
        """Tell whether a key was removed during this diagnosis.

        The resolvers are read after the files. So if a file names a key that no resolver has, the key is gone by now.
        """
        return self._were_resolvers_read and not any(key in keys for keys in self._is_connected_by_node.values())

    def is_owner_connected(self, key: str) -> bool:
        """Tell whether the owner of a key is connected to any server, which means that it still runs."""
        return any(is_connected.get(key) for is_connected in self._is_connected_by_node.values())

    def nodes_without_answer(self, key: str) -> set[str]:
        """Return the nodes for which it is unknown whether the owner of a key is connected to them."""
        return {name for name, is_connected in self._is_connected_by_node.items() if is_connected.get(key) is None}


def _connected_owners(node: Node) -> dict[str, bool | None]:
    """Return, for each temporary key that the resolvers have, whether its owner is connected to ``node``.

    A value is ``None`` if the node's list of connections is missing or incomplete.
    """
    return dict(node.server.value.key_owners) if isinstance(node.server, Seen) else {}


def _finding(cluster: Cluster, abandoned_keys: list[tuple[Account, str]]) -> Finding:
    """Return one finding on all abandoned keys, each with its account: one command left them, and one removes them."""
    names = list(dict.fromkeys(account_text(cluster, account.key) for account, _ in abandoned_keys))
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
