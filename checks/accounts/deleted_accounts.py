"""AC012: an account that some nodes have deleted and others still have."""

from __future__ import annotations

from symphony_doctor.api import (
    AnyStep,
    BackupLocation,
    ByHand,
    Cluster,
    EvidenceEntry,
    Finding,
    Gap,
    Iterator,
    Kind,
    MoveAside,
    Node,
    Remedy,
    RequestEffect,
    Risk,
    Seen,
    Severity,
    Subject,
    check,
    on_each,
)
from symphony_doctor.internal_api import gaps_of, node_finding

from ..common.causes import DIVIDED
from ..common.deletions import AccountDeletion, partial_deletions
from ..common.wording import listing, token_text, verb
from ..remedies.commands import WAIT_UP, push_commands, restart_commands


@check(
    "AC012",
    name="account-deleted-partly",
    severity=Severity.ERROR,
    needs=(Kind.ACCOUNTS,),
    explained_by=DIVIDED,
    compares=True,
    affects_requests=RequestEffect.CERTAIN,
)
def account_deleted_partly(cluster: Cluster) -> Iterator[Finding | Gap]:
    """An account was deleted on some nodes, and another node still has it: its users can log in again.

    What it means: a node that was down or cut off misses the deletion, and nothing repeats it. The node accepts the
    users of the account, and sends the JWT back to all others within minutes. Those accept the users again after their
    next restart.

    How it is seen: a resolver keeps the file KEY.jwt.deleted. Until its next start, the server also reports the account
    as expired (ACCOUNTZ). Another node has the JWT and neither sign. A JWT that was issued later than that file counts
    as a deliberate restore.

    What else it could be: the same JWT was pushed again on purpose. The finding is a warning if the files of the other
    nodes were not read, because only those tell the two apart.

    By hand: delete the account again while all nodes are up. Or move its JWT out of the resolver directory on all
    nodes, and then restart them. If the account is needed, move the files KEY.jwt.deleted aside, push the JWT, and
    restart the nodes that have deleted it.

    Verify: `nats req --replies 0 --raw '$SYS.REQ.CLAIMS.LIST' ''` shows the account for no server, or for all.
    """
    yield from gaps_of(cluster, Kind.ACCOUNTS)
    for deletion in partial_deletions(cluster):
        yield _finding(cluster, deletion)


def _finding(cluster: Cluster, deletion: AccountDeletion) -> Finding:
    """Return the finding that some nodes have missed the deletion of an account, and still have its JWT.

    The JWT can also be back on a node that had deleted it. Either it came from a node that missed the deletion, or
    somebody pushed it again on purpose. The doctor needs the account files of the nodes that missed the deletion to
    tell these cases apart. If it could not read them, the finding is only a warning.
    """
    key = deletion.token.subject
    nodes_that_missed = deletion.origins
    nodes_with_jwt = deletion.nodes_with_jwt
    missed_on = [node.name for node in nodes_that_missed]
    deleted_on = [node.name for node in deletion.deleted]
    severity = None  # that of the check
    is_back = any(node in nodes_with_jwt for node in deletion.deleted)
    if not is_back:
        state = f"but {listing(missed_on)} still {verb(len(missed_on), 'has', 'have')} it"
    elif any(isinstance(node.account_files, Seen) for node in nodes_that_missed):
        state = f"and is back from {listing(missed_on)}"
    else:
        state = "and is back"
        severity = Severity.WARNING

    if deletion.token.kind != "account":
        # resolvers that keep the request also pass it on, and refuse the JWT
        detail = f"Its users can log in through {listing(missed_on)}, until that resolver has learned of the deletion."
    elif all(node.is_down for node in nodes_that_missed):
        detail = (
            f"At the next start of {listing(missed_on)}, its users can log in again, and the JWT returns to all nodes."
        )
    else:
        detail = f"Its users can log in through {listing(missed_on)}, and through every node after its next restart."
    evidence = _deletion_evidence(deletion)
    account = cluster.account(key)
    name = token_text(account.token if account else deletion.token)
    return node_finding(
        title=f"Account {name} was deleted on {listing(deleted_on)}, {state}",
        detail=detail,
        subject=Subject("account", key),
        nodes=missed_on,
        evidence=evidence,
        remedies=(_delete_again(cluster, deletion), _restore_account(cluster, deletion)),
        severity=severity,
        decision="Decide whether the account is still needed. The report has the steps for both cases",
    )


def _deletion_evidence(deletion: AccountDeletion) -> list[EvidenceEntry]:
    """Return the files or requests that show the deletion of an account, and then the nodes that have its JWT."""
    evidence = [
        EvidenceEntry(node, where, "the same on all nodes", "deleted") for node, where in deletion.signs.items()
    ]
    evidence += [
        EvidenceEntry(node.name, node.accounts.where, "no JWT of a deleted account", f"{deletion.token.subject}.jwt")
        for node in deletion.nodes_with_jwt
    ]
    return evidence


def _resolver_directory(cluster: Cluster, node: Node) -> str:
    """Return the resolver directory of a node. If its files were not read, assume that of another node."""
    for candidate in (node, *cluster.nodes):
        if isinstance(candidate.account_files, Seen):
            return candidate.account_files.where
    return "accounts"


def _move_file_aside(cluster: Cluster, node: Node, file: str) -> AnyStep:
    directory = _resolver_directory(cluster, node)
    return MoveAside(f"{directory}/{file}", BackupLocation(f"{directory}/{file}"), node=node.name)


def _delete_again(cluster: Cluster, deletion: AccountDeletion) -> Remedy:
    """Return the remedy that completes a deletion, on the nodes that still have the JWT.

    All files are moved aside before the first restart, because a starting node would fetch the JWT from any other.
    """
    key = deletion.token.subject
    nodes_with_jwt = deletion.nodes_with_jwt
    title = f"Delete the account again, or move its JWT aside on {listing(node.name for node in nodes_with_jwt)}"
    running = [node.name for node in nodes_with_jwt if not node.is_down]
    if running:
        title += f" and restart {listing(running)}, one node at a time"
    return Remedy(
        title,
        (
            ByHand(heading="Make sure that the account was deleted on purpose"),
            *(_move_file_aside(cluster, node, f"{key}.jwt") for node in nodes_with_jwt),
            *restart_commands(running, wait=WAIT_UP),
        ),
        Risk.DISRUPTIVE,
        action="account.delete",
        parameters=(("account", key),),
        is_choice=True,
        condition="the account must stay deleted",
    )


def _restore_account(cluster: Cluster, deletion: AccountDeletion) -> Remedy:
    """Return the remedy that undoes a deletion: push the JWT from a node that missed it, and restart the others.

    A server that deleted the account accepts it only after a restart. A resolver can refuse the push while it has the
    file KEY.jwt.deleted, so that is moved aside first, on each node where the doctor has seen it.
    """
    key = deletion.token.subject
    node_with_jwt = deletion.origins[0]  # the first node that has missed the deletion
    running = [node.name for node in deletion.deleted if not node.is_down]
    with_deleted_file = [node for node in deletion.deleted if deletion.signs[node.name].endswith(".deleted")]
    return Remedy(
        "Push its JWT with system-account credentials",
        (
            *(_move_file_aside(cluster, node, f"{key}.jwt.deleted") for node in with_deleted_file),
            *on_each((node_with_jwt.name,), *push_commands(f"{_resolver_directory(cluster, node_with_jwt)}/{key}.jwt")),
            *restart_commands(running, wait=WAIT_UP),
        ),
        Risk.DISRUPTIVE,
        condition="the account is still needed",
        follow_ups=("Restart the nodes that have deleted it, one at a time",),
    )
