"""AC012: an account that some nodes have deleted and others still have."""

from __future__ import annotations

from symphony_doctor.api import (
    AnyStep,
    Aside,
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
from ..common.deletions import Deletion, partial_deletions
from ..common.wording import listing, token_words, verb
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

    How it is seen: a resolver keeps a deleted JWT as KEY.jwt.deleted. Until its next start, the server also reports the
    account as expired (ACCOUNTZ). Another node has the JWT and neither sign. A JWT that was issued later than the
    deleted one counts as a deliberate restore.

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


def _finding(cluster: Cluster, deletion: Deletion) -> Finding:
    key = deletion.token.subject
    name = token_words(deletion.token)
    origins = [node.name for node in deletion.origins]
    deleted = [node.name for node in deletion.deleted]
    has_spread = any(node in deletion.holders for node in deletion.deleted)
    is_certain = not has_spread or any(isinstance(node.account_files, Seen) for node in deletion.origins)
    if not has_spread:
        state = f"but {listing(origins)} still {verb(len(origins), 'has', 'have')} it"
    else:
        state = f"and is back from {listing(origins)}" if is_certain else "and is back"
    return node_finding(
        title=f"Account {name} was deleted on {listing(deleted)}, {state}",
        detail=(
            f"At the next start of {listing(origins)}, its users can log in again, and the JWT returns to all nodes."
            if all(node.is_down for node in deletion.origins)
            else f"Its users can log in through {listing(origins)}, and through every node after its next restart."
        ),
        subject=Subject("account", key),
        nodes=origins,
        evidence=(
            *(EvidenceEntry(node, where, "the same on all nodes", "deleted") for node, where in deletion.signs.items()),
            *(
                EvidenceEntry(node.name, node.accounts.where, "no JWT of a deleted account", f"{key}.jwt")
                for node in deletion.holders
            ),
        ),
        remedies=(_delete(cluster, deletion), _keep(cluster, deletion)),
        severity=None if is_certain else Severity.WARNING,
        decision="Decide whether the account is still needed. The report has the steps for both cases",
    )


def _directory(cluster: Cluster, node: Node) -> str:
    """Return the resolver directory of a node. One whose files were not read has that of another node."""
    read = (each.account_files for each in (node, *cluster.nodes))
    return next((each.where for each in read if isinstance(each, Seen)), "accounts")


def _aside(cluster: Cluster, node: Node, file: str) -> AnyStep:
    directory = _directory(cluster, node)
    return MoveAside(f"{directory}/{file}", Aside(f"{directory}/{file}"), node=node.name)


def _delete(cluster: Cluster, deletion: Deletion) -> Remedy:
    """Remove all files before the first restart: a node that starts would fetch the JWT from any that is left."""
    running = [node.name for node in deletion.holders if not node.is_down]
    return Remedy(
        f"Delete the account again, or move its JWT aside on {listing(node.name for node in deletion.holders)}"
        + (f" and restart {listing(running)}, one node at a time" if running else ""),
        (
            ByHand(heading="Make sure that the account was deleted on purpose"),
            *(_aside(cluster, node, f"{deletion.token.subject}.jwt") for node in deletion.holders),
            *restart_commands(running, wait=WAIT_UP),
        ),
        Risk.DISRUPTIVE,
        "account.delete",
        (("account", deletion.token.subject),),
        is_choice=True,
        condition="the account must stay deleted",
    )


def _keep(cluster: Cluster, deletion: Deletion) -> Remedy:
    key = deletion.token.subject
    origin = deletion.origins[0]
    running = [node.name for node in deletion.deleted if not node.is_down]
    marked = [node for node in deletion.deleted if deletion.signs[node.name].endswith(".deleted")]
    return Remedy(
        "Push its JWT with system-account credentials",
        (
            *on_each((origin.name,), *push_commands(f"{_directory(cluster, origin)}/{key}.jwt")),
            *(_aside(cluster, node, f"{key}.jwt.deleted") for node in marked),
            *restart_commands(running, wait=WAIT_UP),
        ),
        Risk.DISRUPTIVE,
        condition="the account is still needed",
        follow_ups=("Restart the nodes that have deleted it, one at a time",),
    )
