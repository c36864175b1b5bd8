"""AC010: the directory in which a resolver keeps account JWTs."""

from __future__ import annotations

from symphony_doctor.api import (
    Cluster,
    EvidenceEntry,
    Finding,
    Gap,
    Iterator,
    Kind,
    LogEvent,
    LogKind,
    Missing,
    Reason,
    Remedy,
    RequestEffect,
    Seen,
    Severity,
    check,
    on_each,
    plural,
)
from symphony_doctor.internal_api import change_owner_like, node_finding, node_of, require

from ..common.causes import on_same_node
from ..common.ongoing_complaints import events_of
from ..remedies.commands import edit, read_log


@check(
    "AC010",
    name="resolver-directory",
    severity=Severity.ERROR,
    needs=(Kind.LOG, Kind.ACCOUNTS),
    explained_by=(*on_same_node("JS037"), *on_same_node("SV006", kind="node")),
    affects_requests=RequestEffect.LIKELY,
)
def resolver_directory(cluster: Cluster) -> Iterator[Finding | Gap]:
    """A server cannot store or read account JWTs in its resolver directory.

    What it means: the server keeps its present accounts but does not store new ones. Users of a new account cannot log
    in through this node. `nsc push` reports the error for this server alone.

    How it is seen: the log names the file and the reason, such as 'permission denied', and the server still lacks that
    account. Without the files of the node, the resolver lists no account at all (CLAIMS.LIST). It does that if it
    cannot open the directory, for example without a free file descriptor.

    What else it could be: the directory was restored or edited as root, its file system is read-only, or the resolver
    has as many accounts as resolver.limit allows ('jwt store is full').

    By hand: make the user that runs Symphony the owner of the directory and all files in it. Or raise resolver.limit.

    Verify: after the resolver's interval, 2 minutes by default, `nats req --replies 0 --raw '$SYS.REQ.CLAIMS.LIST' ''`
    shows the account for every server.
    """
    logs = yield from require(cluster, lambda node: node.log)
    accounts = yield from require(cluster, lambda node: node.accounts)
    for each in cluster.nodes:
        if isinstance(each.accounts, Missing) and _is_empty_list(each.accounts):
            yield _lists_nothing(each.name, each.accounts)
    every = frozenset[str]().union(*(seen.value for seen in accounts.values()))
    for node in sorted(logs.keys() & accounts.keys()):
        events = [
            event
            for event in events_of(logs[node].value, LogKind.RESOLVER)
            if event.about not in accounts[node].value
            # a merge that fails names no account
            and (event.about or every - accounts[node].value)
        ]
        events = [event for event in events if event.about] or events
        if events:
            yield _not_writable(cluster, node, events)


def _is_empty_list(missing: Missing) -> bool:
    return missing.reason is Reason.UNEXPECTED_RESPONSE and missing.where == "CLAIMS.LIST"


def _lists_nothing(node: str, missing: Missing) -> Finding:
    return node_finding(
        title=f"The resolver on {node} lists no accounts",
        detail="The server cannot read its resolver directory, or the directory is empty. Users of accounts that the "
        "server has not loaded may be refused.",
        evidence=EvidenceEntry(node, missing.where, "at least the system account", "an empty list"),
        remedies=Remedy(
            f"Look for 'too many open files' or 'permission denied' in the log of {node}, or run the doctor there",
            read_log((node,), 100),
        ),
    )


def _not_writable(cluster: Cluster, node: str, events: list[LogEvent]) -> Finding:
    directory = events[-1].peer
    reason = events[-1].error
    return node_finding(
        title=f"{node} cannot write to its resolver directory: {reason}"
        if directory
        else f"The resolver on {node} has reached its limit of accounts: {reason}",
        detail=f"The JWTs of at least {plural(len(events), 'account')} are missing there. Their users may be unable to "
        f"log in through {node}.",
        evidence=(EvidenceEntry(node, event.where, "a stored JWT", event.text) for event in events[:10]),
        remedies=_give_back(cluster, node, directory)
        if directory
        else edit("nats.config", (node,), "raise limit in the resolver block, or remove it"),
    )


def _give_back(cluster: Cluster, node: str, directory: str) -> Remedy:
    """Give the directory to the owner of the store, which the server made itself."""
    store = node_of(cluster, node).store
    model = store.value.path if isinstance(store, Seen) else directory.rpartition("/")[0] or "/"
    return Remedy(
        f"On {node}, make the user that runs Symphony the owner of the resolver directory",
        on_each((node,), change_owner_like(model, directory)),
        follow_ups=("Wait some minutes for the missing JWTs",),
    )
