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

_NAMED = 3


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
    owners = {node.name: dict(node.server.value.key_owners) if isinstance(node.server, Seen) else {} for node in nodes}
    has_system_account = any(isinstance(node.resolver_accounts, Seen) for node in nodes)
    left = []
    unknown = set()
    for account in accounts:
        for key, _ in account.token.temporary_keys:
            connected = {name: keys.get(key) for name, keys in owners.items()}
            # the resolvers were read after the files
            is_removed = has_system_account and not any(key in keys for keys in owners.values())
            if is_removed or any(connected.values()):
                continue
            if unasked := {name for name, is_connected in connected.items() if is_connected is None}:
                unknown |= unasked
            else:
                left.append((account, key))
    if left:
        yield _finding(cluster, left)
    for name in sorted(unknown):
        yield Gap(name, Missing.of(Reason.NOT_GIVEN, detail="list of the system account's connections"))


def _finding(cluster: Cluster, left: list[tuple[Account, str]]) -> Finding:
    """Report all keys at once, because one command has left them and one should remove them."""
    names = list(dict.fromkeys(account_words(cluster, account.key) for account, _ in left))
    return node_finding(
        title=f"A killed doctor has left a temporary signing key in {plural(len(names), 'account')}",
        detail=f"Its command may be unfinished. Clients are not affected. Accounts: {listing(names, _NAMED)}.",
        subject=Subject("signing keys", "temporary"),
        evidence=(EvidenceEntry("cluster", account.where, "no temporary key", key) for account, key in left),
        remedies=Remedy(
            "Reissue the JWT of each account without the key, and push it",
            (),
            Risk.SAFE,
            "account.remove-keys",
            (("keys", ",".join(f"{account.key}:{key}" for account, key in left)),),
        ),
    )
