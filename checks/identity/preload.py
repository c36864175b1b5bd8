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
from ..common.wording import differing, listing, model_of, short_key, side_by_side, token_words, usual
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
    values = yield from require(cluster, lambda node: node.preload)
    grouped = groups(values, _preloaded)
    if len(grouped) < 2:  # noqa: PLR2004 - one group is agreement
        return
    odd = differing(grouped)
    model = model_of(grouped)
    change = f"copy resolver_preload from {model or 'the node with the newest JWTs'}"
    shown = {node: _preload_words(seen.value) for node, seen in values.items()}
    yield node_finding(
        title=f"resolver_preload differs on {listing(odd)}",
        detail="The preloaded accounts and their JWTs must be identical on all nodes.",
        subject=Subject("cluster", "resolver_preload"),
        nodes=odd,
        evidence=side_by_side(values, shown, usual(grouped, shown)),
        remedies=if_outvoted(cluster, Kind.PRELOAD, odd, copy_key(odd, change, key="resolver_preload", model=model)),
    )


def _preloaded(entries: tuple[Preloaded, ...]) -> object:
    return frozenset(
        (entry.account, entry.token.digest if isinstance(entry.token, Token) else entry.token.detail)
        for entry in entries
    )


def _preload_words(entries: tuple[Preloaded, ...]) -> str:
    return (
        "; ".join(
            f"{token_words(entry.token)}, digest {entry.token.digest[:8]}"
            if isinstance(entry.token, Token)
            else f"{short_key(entry.account)} ({entry.token.reason})"
            for entry in sorted(entries, key=lambda entry: entry.account)
        )
        or "no accounts"
    )
