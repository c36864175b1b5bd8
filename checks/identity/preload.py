"""The accounts that every node preloads."""

from __future__ import annotations

from symphony_doctor.api import (
    Cluster,
    DamagedFiles,
    Finding,
    Gap,
    Iterator,
    Kind,
    Preloaded,
    Severity,
    Subject,
    Token,
    check,
    groups,
)
from symphony_doctor.internal_api import node_finding, require

from ..common.causes import DIVIDED, on_same_node
from ..common.unread import if_outvoted
from ..common.wording import differing, listing, node_to_copy_from, short_key, side_by_side, token_text, usual
from ..remedies.commands import copy_key


@check(
    "ID003",
    name="preload-mismatch",
    severity=Severity.CRITICAL,
    needs=(Kind.PRELOAD,),
    explained_by=(*DIVIDED, *on_same_node("CF006", "ID005", "CF014")),
    compares=True,
    from_damaged_files=DamagedFiles.SETTINGS,
)
def preload_mismatch(cluster: Cluster) -> Iterator[Finding | Gap]:
    """resolver_preload differs between nodes.

    What it means: after its next start, a node uses different rights for the system or Symphony account, or does not
    know the account (specification, Troubleshooting: Split brain).

    How it is seen: the keys and the digests of the JWTs in resolver_preload of every nats.config.

    What else it could be: a reissued JWT that was not copied to all nodes yet.

    By hand: copy resolver_preload from the node with the newest JWTs and restart one node at a time.

    Verify: `symphony-doctor run` with all nodes' directories.
    """
    preloads = yield from require(cluster, lambda node: node.preload)
    # groups of nodes with equal preloads, the largest first
    node_groups = groups(preloads, _comparison_key)
    if len(node_groups) <= 1:
        return  # all nodes agree

    # the nodes outside the largest group are to copy from its first node; in a tie, all differ and there is no source
    differing_nodes = differing(node_groups)
    source_node = node_to_copy_from(node_groups)
    change = f"copy resolver_preload from {source_node or 'the node with the newest JWTs'}"
    copy_preload = copy_key(differing_nodes, change, key="resolver_preload", model=source_node)
    descriptions = {node: _describe_preload(seen.value) for node, seen in preloads.items()}
    yield node_finding(
        title=f"resolver_preload differs on {listing(differing_nodes)}",
        detail="The preloaded accounts and their JWTs must be identical on all nodes.",
        subject=Subject("cluster", "resolver_preload"),
        nodes=differing_nodes,
        evidence=side_by_side(preloads, descriptions, usual(node_groups, descriptions)),
        # if unread nodes could change the majority, the remedy is to read them first
        remedies=if_outvoted(cluster, Kind.PRELOAD, differing_nodes, copy_preload),
    )


def _comparison_key(entries: tuple[Preloaded, ...]) -> object:
    """Return a value that is equal for nodes which preload the same JWTs, in any order."""
    return frozenset(
        (entry.account, entry.token.digest if isinstance(entry.token, Token) else entry.token.detail)
        for entry in entries
    )


def _describe_preload(entries: tuple[Preloaded, ...]) -> str:
    """List the preloaded accounts, each with the digest of its JWT, or with the reason why that is not valid."""
    descriptions = []
    for entry in sorted(entries, key=lambda entry: entry.account):
        if isinstance(entry.token, Token):
            descriptions.append(f"{token_text(entry.token)}, digest {entry.token.digest[:8]}")
        else:
            descriptions.append(f"{short_key(entry.account)} ({entry.token.reason})")
    return "; ".join(descriptions) or "no accounts"
