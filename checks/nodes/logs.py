"""Logs: what their lines complain of, if it still goes on."""

from __future__ import annotations

import re
from collections.abc import Generator, Iterable, Sequence

from symphony_doctor.api import (
    AnyStep,
    Because,
    Cluster,
    Finding,
    Gap,
    Inspect,
    Iterator,
    Kind,
    LogKind,
    Nats,
    NodePath,
    Remedy,
    Same,
    Seen,
    Severity,
    Subject,
    check,
    is_account_key,
    on_each,
)
from symphony_doctor.internal_api import by_key, exact_error, node_finding, remedy_from_advice

from ..common.causes import (
    DIVIDED,
    LESS_REDUNDANT,
    REJECTED,
    SLOW_SERVER,
    UNFORMED,
    anywhere,
    of_same_account,
    on_same_node,
)
from ..common.handshakes import TLS, handshake_cause
from ..common.ongoing_complaints import UNREACHABLE, LogComplaint, current_logs, ongoing_complaints
from ..common.wording import account_text, listing, verb
from ..remedies.commands import CHECK_SERVERS, LIST_SERVERS, REPORT_JETSTREAM, check_log, restart, show
from ..remedies.lost_machines import follow_moved_node
from ..remedies.network import dial_failure

_QUORUM = (
    *anywhere("QU001"),
    *UNFORMED,
    *DIVIDED,
    *anywhere("CF006"),
    *on_same_node("CF002", "RT007", "RT008", "DL008", "JS037", "JS038"),
    REJECTED,
    *anywhere("RT001", "RT004", "RT006", "RT003", "RT011", "JS006"),
    *on_same_node("SV003", severity=Severity.ERROR),
    *LESS_REDUNDANT,
    *SLOW_SERVER,
)
"""What keeps JetStream from its quorum, here or on the nodes that this one waits for."""


@check(
    "LG001", name="log-quorum-wait", severity=Severity.WARNING, transient=True, needs=(Kind.LOG,), explained_by=_QUORUM
)
def log_quorum_wait(
    cluster: Cluster, *, lasts_seconds: float = 60, silent_seconds: float = 300
) -> Iterator[Finding | Gap]:
    """The log of a node still reports that JetStream has no quorum.

    What it means: 'JetStream system temporarily unavailable' and 'context deadline exceeded' are normal until the
    cluster has a quorum. 'If the errors persist, check that all nodes have completed initial configuration'
    (specification, Troubleshooting).

    How it is seen: the log contains such lines, or 'has NO quorum, stalled' or 'Waiting for routing', up to its end.
    They continue for at least a minute after the last 'Cluster ready' or new meta leader. An exceeded deadline counts
    only if its line names JetStream, a stream, a bucket, the data store or the quorum.

    What else it could be: the nodes were started minutes apart, and the first ones wait for the others.

    By hand: check that a majority of the nodes runs, and that their route ports are reachable from each other.

    Verify: the log contains 'Cluster ready', and no such line after it.
    """
    complaints = yield from _require_complaints(cluster, LogKind.QUORUM, lasts_seconds, silent_seconds)
    if not complaints:
        return
    nodes = _nodes(complaints)
    had_quorum = _nodes(complaint for complaint in complaints if complaint.log.quorum_at is not None)
    if had_quorum:
        detail = f"{listing(had_quorum)} had a quorum before, so this is not a normal start."
    else:
        detail = "The log shows no quorum since the last start."
    yield node_finding(
        title=f"{_logs_still_report(nodes)} that JetStream has no quorum",
        detail=detail,
        subject=Subject("cluster", "quorum in the log"),
        nodes=nodes,
        evidence=(complaint.entry("no such lines after the quorum is reached") for complaint in complaints),
        remedies=(CHECK_SERVERS, check_log(nodes, 500)),
    )


@check(
    "LG002",
    name="log-account-jetstream",
    severity=Severity.WARNING,
    transient=True,
    needs=(Kind.LOG,),
    explained_by=(
        *of_same_account("AC004", "AC001", "AC003", "AC002", "AC012"),
        *anywhere("CF002"),
        *DIVIDED,
        *on_same_node("JS037", "AC001", "AC003", "AC006"),
        *anywhere("AC004", "QU001", "JS006"),
    ),
)
def log_account_jetstream(
    cluster: Cluster, *, lasts_seconds: float = 120, silent_seconds: float = 300
) -> Iterator[Finding | Gap]:
    """The log of a node still reports that JetStream is not enabled for an account (err_code 10039).

    What it means: 'the local node's account resolver has not yet received the affected user's account JWT';
    that 'is usually transient and resolves as the resolver propagates' (specification, Troubleshooting).

    How it is seen: the log contains lines with err_code 10039 up to its end, for longer than the resolvers need to
    synchronise (2 minutes).

    What else it could be: the JWT of the account does not allow JetStream (see AC004).

    By hand: compare accounts/<key>.jwt on every node; push the JWT again.

    Verify: the operation succeeds, and the log shows no new lines of this kind.
    """
    all_complaints = yield from _require_complaints(cluster, LogKind.ACCOUNT, lasts_seconds, silent_seconds)
    by_account = by_key((_account_key(cluster, complaint.event.about), complaint) for complaint in all_complaints)
    for account, complaints in sorted(by_account.items()):
        nodes = _nodes(complaints)
        name = f"account {account_text(cluster, account)}" if account else "an unnamed account"
        file = f"accounts/{account}.jwt" if is_account_key(account) else "accounts"
        yield node_finding(
            title=f"{_logs_still_report(nodes)} that JetStream is not enabled for {name}",
            detail="This takes longer than the account resolvers need to synchronise, so retries will not help.",
            subject=Subject("account", account or "not named in the log"),
            nodes=nodes,
            evidence=(complaint.entry("no such lines after the JWT has arrived") for complaint in complaints),
            remedies=(
                Remedy(
                    "Compare the account's JWT on every node, in the node's Symphony directory",
                    on_each((node.name for node in cluster.nodes), Inspect(("ls", "-l", NodePath(file)))),
                ),
                Remedy(
                    "List the accounts of each resolver, with system-account credentials",
                    (
                        Nats(
                            ("req", "--replies", "0", "--raw", "$SYS.REQ.CLAIMS.LIST", ""),
                            changes=False,
                            is_system=True,
                        ),
                    ),
                ),
            ),
        )


def _find_refusal(refusal: str, bucket: str) -> tuple[str, AnyStep]:
    """Explain why the servers refuse to create a bucket, and return the command that shows the cause.

    ``refusal`` is the keyword of a log event. The explanation is empty if the line names no permanent error.
    """
    streams = show("stream", "ls", "-a")
    account = show("account", "info")
    same_name = show("stream", "info", name=f"KV_{bucket}") if bucket else streams
    same_subjects = show(*streams.words, "--subject", f"$KV.{bucket}.>") if bucket else streams
    refusals = {
        "name": ("a stream with this name has a different configuration", same_name),
        "subjects": ("another stream has its subjects", same_subjects),
        "peers": ("too few nodes can store its replicas", REPORT_JETSTREAM),
        "storage": ("JetStream has too little storage left", REPORT_JETSTREAM),
        "stream limit": ("its account has as many streams as allowed", account),
        "storage limit": ("its account has reached its storage limit", account),
    }
    # an empty explanation, and the command that shows the bucket's stream
    return refusals.get(refusal, ("", same_name))


@check(
    "LG003",
    name="log-kv-create-failed",
    severity=Severity.WARNING,
    transient=True,
    needs=(Kind.LOG,),
    explained_by=(*_QUORUM, *on_same_node("AC001"), *anywhere("AC004", "CF013")),
)
def log_kv_create_failed(
    cluster: Cluster, *, lasts_seconds: float = 30, silent_seconds: float = 300
) -> Iterator[Finding | Gap]:
    """The log of a node still reports 'failed to create KV': a bucket cannot be created.

    What it means: 'a JetStream create operation timed out waiting for a quorum to form'; 'retrying after the
    cluster fully converges typically succeeds' (specification, Troubleshooting).

    How it is seen: the log contains several such lines for one bucket after the last 'Cluster ready' or new meta
    leader, up to its end. If they contain an error that no retry repairs, the finding names it.

    What else it could be: the source of the bucket does not exist yet.

    By hand: check that every node reports its peers. Then restart the node that could not create the bucket.

    Verify: `nats stream info KV_<bucket>` shows the stream with its replicas.
    """
    all_complaints = yield from _require_complaints(cluster, LogKind.BUCKET, lasts_seconds, silent_seconds)
    by_bucket = by_key((complaint.event.about, complaint) for complaint in all_complaints)
    for bucket, complaints in sorted(by_bucket.items()):
        yield _bucket_finding(bucket, complaints)


def _bucket_finding(bucket: str, complaints: list[LogComplaint]) -> Finding:
    """Return the finding for a bucket that cannot be created. ``bucket`` is empty if the log does not name it."""
    nodes = _nodes(complaints)
    stream = f"KV_{bucket}" if bucket else "a bucket that the line does not name"
    title = f"{listing(nodes)} still {verb(len(nodes), 'fails', 'fail')} to create "
    title += stream if bucket else "a bucket"
    permanent_cause, inspection = _find_refusal(complaints[-1].event.refusal, bucket)
    if permanent_cause:
        title += f": {permanent_cause}"
        detail = "Retries will not help."
        remedies = [Remedy("Check what prevents it, with credentials of the bucket's account", (inspection,))]
    else:
        detail = "The log reports repeated failures since the cluster last reached its quorum."
        remedies = [
            Remedy("Check that every node reports its peers, with system-account credentials", (LIST_SERVERS,)),
            Remedy("Check whether the bucket exists now, with credentials of its account", (inspection,)),
        ]
    return node_finding(
        title=title,
        detail=detail,
        subject=Subject("stream", stream),
        nodes=nodes,
        evidence=(complaint.entry("the bucket is created") for complaint in complaints),
        remedies=(*remedies, check_log(nodes, 500)),
    )


@check(
    "LG004",
    name="log-route-errors",
    severity=Severity.WARNING,
    needs=(Kind.LOG,),
    explained_by=(
        *DIVIDED,
        REJECTED,
        *anywhere("RT009", "RT008", "RT001", "RT004", "RT003", "RT013"),
        *on_same_node("RT005"),
        *anywhere("RT006", "RT007", "QU001"),
        *LESS_REDUNDANT,
        *anywhere("CF006"),
        *on_same_node("RT002", "RT011"),
        # a server dials the routes of its former file
        Because("CF011", Same.NODES, severity=Severity.WARNING),
    ),
)
def log_route_errors(
    cluster: Cluster, *, lasts_seconds: float = 30, silent_seconds: float = 300
) -> Iterator[Finding | Gap]:
    """The log of a node still reports route errors.

    What it means: two servers cannot connect to each other. 'Node won't rejoin after restart - check the NATS log for
    connection errors' (specification, Troubleshooting).

    How it is seen: the log contains route errors up to its end, for at least half a minute, and no later successful
    route. A server retries about once a second, and logs each attempt.

    What else it could be: the other node is down or restarting.

    By hand: the log line contains the reason: a different cluster.name, a duplicate server_name, a certificate, a
    password, or an unreachable address. If the line states what is wrong with a certificate, the finding names that.
    After a node has run with another identity, the others can keep dialling a route for its system account until they
    restart.

    Verify: `nats server list` shows the same number of routes for every server.
    """
    all_complaints = yield from _require_complaints(cluster, LogKind.ROUTE, lasts_seconds, silent_seconds)
    by_reason: dict[str, list[LogComplaint]] = {}
    for complaint in all_complaints:
        # `about` is the reason in the log line. For a failed handshake it is "TLS" and a cause; all of those are one
        # finding
        reason = TLS if complaint.event.about.startswith(TLS) else complaint.event.about
        by_reason.setdefault(reason, []).append(complaint)
    for reason, complaints in sorted(by_reason.items()):
        yield _route_errors_finding(cluster, reason, complaints)


def _route_errors_finding(cluster: Cluster, reason: str, complaints: list[LogComplaint]) -> Finding:
    """Return the finding for the route errors with one reason, with the most specific cause that the lines show.

    That is the cause of a failed TLS handshake, else that of a failed dial, else an entry in the table of known errors.
    """
    nodes = _nodes(complaints)
    # if a TLS handshake failed, only the complaints that state its cause are used to name the remote peers
    tls_cause, telling_complaints = handshake_cause(complaints) or (None, complaints)
    # one remedy for each cause of a failed dial, such as a closed port; the key is the text of the cause
    dial_remedies = _dial_remedies(cluster, complaints) if reason == UNREACHABLE else {}
    detail = _name_remote_peers(telling_complaints)
    remedies: list[Remedy] = []
    if reason == "account":
        # the servers dial a route for an account that they cannot look up; a restart may end that
        remedies += _end_stale_dials(cluster, complaints)
    if tls_cause:
        cause = tls_cause.words
        remedies.append(tls_cause.remedy)
    elif dial_remedies:
        cause = ", ".join(dial_remedies) or _REASONS[UNREACHABLE]
        # if a node has moved to a new machine, correcting the routes to it comes first
        remedies += (*follow_moved_node(cluster), *dial_remedies.values())
    else:
        cause = _REASONS.get(reason, reason)
        known_errors = filter(None, (exact_error(complaint.event.text) for complaint in complaints))
        if known_error := next(known_errors, None):
            detail = f"{known_error.cause}. {detail}"
            remedies.append(remedy_from_advice(known_error.advice))
    list_routes = Remedy("List the routes of each server, with system-account credentials", (LIST_SERVERS,))
    return node_finding(
        title=f"{_logs_still_report(nodes)} route errors: {cause}",
        detail=detail,
        subject=Subject("route", f"{reason} in the log"),
        nodes=nodes,
        evidence=(complaint.entry("stable routes") for complaint in complaints),
        remedies=(*remedies, list_routes, check_log(nodes, 500)),
    )


def _dial_remedies(cluster: Cluster, complaints: Iterable[LogComplaint]) -> dict[str, Remedy]:
    """Return each cause for which the servers cannot reach a logged address, with its remedy."""
    with_address = (complaint for complaint in complaints if complaint.event.peer)
    return dict(dial_failure(cluster, dial.node, dial.event.peer, dial.event.error) for dial in with_address)


def _name_remote_peers(complaints: Iterable[LogComplaint]) -> str:
    """Return the sentence that names the other ends of the failing routes."""
    peers = sorted({complaint.event.peer for complaint in complaints if complaint.event.peer})
    if not peers:
        return "The log does not name the remote peer."
    return f"{verb(len(peers), 'The remote peer is', 'The remote peers are')} {listing(peers)}."


def _end_stale_dials(cluster: Cluster, complaints: Sequence[LogComplaint]) -> Iterator[Remedy]:
    """Yield the restart of servers that keep dialling a dedicated route for an account that no longer has one.

    A node that once ran with another identity has announced a dedicated route for its former system account. The other
    servers then dial that route among themselves, and never stop (route.go, processImplicitRoute).
    """
    # the log lines are "Unable to lookup account KEY"
    matches = (_LOOKED_UP.search(complaint.event.text) for complaint in complaints)
    dialled_accounts = {match[1] for match in matches if match}
    if not _may_have_dedicated_route(cluster, dialled_accounts) and dialled_accounts:
        yield restart(
            _nodes(complaints), "no node has a route for that account any more, but the servers keep dialling one"
        )


def _may_have_dedicated_route(cluster: Cluster, accounts: set[str]) -> bool:
    """Tell whether some node may be configured with a dedicated route for one of the ``accounts``.

    A server has such a route for its system account, and for each account in cluster.accounts of nats.config.
    """
    configured_accounts = []
    for node in cluster.nodes:
        if not isinstance(node.nats_config, Seen) or not isinstance(node.system_account, Seen):
            return True  # the configuration of this node is unknown, so it cannot be ruled out
        configured_accounts.append(node.system_account.value)
        settings = node.nats_config.value.settings
        configured_accounts += [setting.shown for setting in settings if setting.key.startswith("cluster.accounts")]
    return any(account in " ".join(configured_accounts) for account in accounts)


_LOOKED_UP = re.compile(r"Unable to lookup account \W*(\w+)")

_REASONS = {
    "cluster name": "the cluster names differ",
    "server name": "two servers have the same name",
    "TLS": "the TLS handshake fails",
    "account": "one of the servers does not know an account",
    "authorization": "the user or password of the route is refused",
    "pool size": "the sizes of the route pools differ",
    "unreachable": "the address does not respond",
    "refused": "the remote server refuses them",
}


def _require_complaints(
    cluster: Cluster, kind: LogKind, lasts: float, silent: float
) -> Generator[Gap, None, list[LogComplaint]]:
    """Return the log complaints of one kind that still continue, and yield a gap for each log that is missing."""
    logs, gaps = current_logs(cluster)
    yield from gaps
    return list(ongoing_complaints(cluster, logs, kind, lasts_seconds=lasts, silent_seconds=silent))


def _nodes(complaints: Iterable[LogComplaint]) -> tuple[str, ...]:
    return tuple(sorted({complaint.node for complaint in complaints}))


def _account_key(cluster: Cluster, name: str) -> str:
    """Return the key of an account that a log calls by its name, where just one has that name."""
    keys = [account.key for account in cluster.accounts if account.name == name]
    return keys[0] if len(keys) == 1 else name


def _logs_still_report(nodes: tuple[str, ...]) -> str:
    if len(nodes) == 1:
        return f"The log of {listing(nodes)} still reports"
    return f"The logs of {listing(nodes)} still report"
