"""AC010: the directory in which a resolver keeps account JWTs."""

from __future__ import annotations

from symphony_doctor.api import (
    Cluster,
    EvidenceEntry,
    Finding,
    Gap,
    Iterable,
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
    logs_by_node = yield from require(cluster, lambda node: node.log)
    accounts_by_node = yield from require(cluster, lambda node: node.accounts)
    for node in cluster.nodes:
        # a resolver that lists no account at all cannot open its directory
        if isinstance(node.accounts, Missing) and _is_empty_list(node.accounts):
            yield _empty_list_finding(node.name, node.accounts)

    all_accounts = frozenset[str]().union(*(seen.value for seen in accounts_by_node.values()))
    for name in sorted(logs_by_node.keys() & accounts_by_node.keys()):
        logged_failures = events_of(logs_by_node[name].value, LogKind.RESOLVER)
        failures = _unresolved_failures(logged_failures, accounts_by_node[name].value, all_accounts)
        if failures:
            yield _failed_write_finding(cluster, name, failures)


def _unresolved_failures(
    logged_failures: Iterable[LogEvent], stored_accounts: frozenset[str], all_accounts: frozenset[str]
) -> list[LogEvent]:
    """Return the failures in the log of a node's resolver that still matter, given the accounts that it has stored.

    A failure that names an account (``about``) matters until the node has that account. A failed merge of JWTs names no
    account. It is returned only if no other failure matters, and the node lacks an account that another node has.
    """
    failures = [event for event in logged_failures if event.about not in stored_accounts]
    failures_naming_account = [event for event in failures if event.about]
    if failures_naming_account:
        return failures_naming_account
    lacking_accounts = all_accounts - stored_accounts
    return failures if lacking_accounts else []


def _is_empty_list(missing: Missing) -> bool:
    return missing.reason is Reason.UNEXPECTED_RESPONSE and missing.where == "CLAIMS.LIST"


def _empty_list_finding(node: str, missing: Missing) -> Finding:
    """Return the finding that a resolver lists no accounts, not even the system account."""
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


def _failed_write_finding(cluster: Cluster, node: str, failures: list[LogEvent]) -> Finding:
    """Return the finding that a resolver failed to store JWTs, with the reason of its last logged failure.

    A failure that names a directory is one of the file system. Otherwise the resolver has reached its limit.
    """
    last_failure = failures[-1]
    directory = last_failure.peer  # the log parser keeps the directory in this field
    if directory:
        title = f"{node} cannot write to its resolver directory: {last_failure.error}"
        remedy = _correct_owner(cluster, node, directory)
    else:
        title = f"The resolver on {node} has reached its limit of accounts: {last_failure.error}"
        remedy = edit("nats.config", (node,), "raise limit in the resolver block, or remove it")
    return node_finding(
        title=title,
        detail=f"The JWTs of at least {plural(len(failures), 'account')} are missing there. Their users may be unable "
        f"to log in through {node}.",
        evidence=(EvidenceEntry(node, event.where, "a stored JWT", event.text) for event in failures[:10]),
        remedies=remedy,
    )


def _correct_owner(cluster: Cluster, node: str, directory: str) -> Remedy:
    """Return the remedy that gives the resolver directory to the user of the server.

    That user owns the store, which the server created. If the store was not read, the parent directory is the model.
    """
    store = node_of(cluster, node).store
    parent_directory, _, _ = directory.rpartition("/")
    reference = store.value.path if isinstance(store, Seen) else parent_directory or "/"
    return Remedy(
        f"On {node}, make the user that runs Symphony the owner of the resolver directory",
        on_each((node,), change_owner_like(reference, directory)),
        follow_ups=("Wait some minutes for the missing JWTs",),
    )
