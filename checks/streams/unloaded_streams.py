"""Streams that the meta group has assigned, and that their servers have not loaded."""

from __future__ import annotations

from msgspec.structs import replace
from symphony_doctor.api import (
    Cluster,
    EvidenceEntry,
    Finding,
    Gap,
    Iterator,
    Kind,
    Node,
    Remedy,
    RequestEffect,
    Severity,
    Subject,
    check,
)
from symphony_doctor.internal_api import gaps_of, logged_errors, missed_streams, node_finding, unloaded_streams

from ..common.causes import (
    AT_RISK,
    DIVIDED,
    ISOLATED,
    STORE_OUTDATED,
    STORED,
    anywhere,
    of_same_account,
    of_same_subject,
    on_same_node,
)
from ..common.clocks import gaps_during_elections
from ..common.wording import account_text, listing, verb
from ..remedies.commands import check_log, read_log, restart

_LOAD_FAILURES = ("Error recreating stream", "Stream create failed")
_LACK_OF_ROOM = "insufficient"
"""In the errors for the limits of a server and of an account."""


@check(
    "JS040",
    name="stream-not-loaded",
    severity=Severity.ERROR,
    transient=True,
    must_last=True,
    needs=(Kind.HEALTH,),
    explained_by=(
        *DIVIDED,
        *AT_RISK,
        *ISOLATED,
        *on_same_node("CF003", severity=Severity.ERROR),
        *STORE_OUTDATED,
        *STORED,
        *of_same_account("AC004", "AC005", "AC008", "JS009"),
        *of_same_subject("JS010", "JS035"),
        *anywhere("AC009", "QU001", "JS006"),
    ),
    affects_requests=RequestEffect.LIKELY,
)
def stream_not_loaded(cluster: Cluster, *, settling_seconds: int = 10) -> Iterator[Finding | Gap]:
    """A stream is assigned, but no server has loaded it, or a server has refused it for a limit.

    What it means: a server that fails to load a stream does not try again before its next start. If none has it,
    clients get no response, and the stream is missing from the lists of the servers.

    How it is seen: the health check of a server misses the stream in two samples (HEALTHZ). The log has the reason.
    JS003 reports a single replica that is missing for another reason than a limit.

    What else it could be: a server that has just started. The check is skipped until settling_seconds after that.

    By hand: remove the cause that the log names, and then restart the node. Do not delete the stream.

    Verify: `nats stream info STREAM` shows a leader and current replicas.
    """
    yield from gaps_of(cluster, Kind.HEALTH)
    nodes_by_stream = _nodes_by_unloaded_stream(cluster)
    if not nodes_by_stream:
        return
    # a server that has just started may still be electing leaders, so nothing is proven yet
    startup_gaps = tuple(gaps_during_elections(cluster, settling_seconds))
    if startup_gaps:
        yield from startup_gaps
        return

    # by node and stream, the error that the health check reports
    health_reasons = {node.name: missed_streams(node.health) for node in cluster.nodes}
    for (account, name), nodes in sorted(nodes_by_stream.items()):
        failures = _load_failures_by_node(nodes, account, name, health_reasons)
        # if another server has loaded the stream and no limit is the cause, JS003 reports the missing replica
        if _is_refused_for_limit(failures) or not _is_loaded_anywhere(cluster, account, name):
            node_names = [node.name for node in nodes]
            yield _finding(cluster, Subject("stream", name, account), node_names, failures)


def _load_failures_by_node(
    nodes: list[Node], account: str, stream: str, health_reasons: dict[str, dict[tuple[str, str], str]]
) -> dict[str, EvidenceEntry]:
    """Return why each of the ``nodes`` did not load a stream. A node whose reason is unknown is omitted.

    ``health_reasons`` has the errors that the health checks report, by node and then by account and stream.
    """
    failures = {}
    for node in nodes:
        failure = _load_failure(node, account, stream, health_reasons[node.name][account, stream])
        if failure:
            failures[node.name] = failure
    return failures


def _is_refused_for_limit(failures: dict[str, EvidenceEntry]) -> bool:
    """Tell whether any server has refused to load a stream because a limit leaves no room for it."""
    return any(_LACK_OF_ROOM in failure.actual for failure in failures.values())


def _nodes_by_unloaded_stream(cluster: Cluster) -> dict[tuple[str, str], list[Node]]:
    """Return the nodes that have not loaded an assigned stream, by the account and the name of that stream."""
    nodes_by_stream: dict[tuple[str, str], list[Node]] = {}
    for node in cluster.nodes:
        for key in unloaded_streams(node):
            nodes_by_stream.setdefault(key, []).append(node)
    return nodes_by_stream


def _is_loaded_anywhere(cluster: Cluster, account: str, name: str) -> bool:
    stream = cluster.stream(account, name)
    return stream is not None and bool(stream.listed_by)


def _load_failure(node: Node, account: str, stream: str, health_reason: str) -> EvidenceEntry | None:
    """Return why a server did not load a stream: from its health check, else from its log since its start."""
    if health_reason:
        return EvidenceEntry(node.name, "HEALTHZ", "no error", health_reason)
    for line in reversed(logged_errors(node)):
        if line.stream == stream and line.account in {"", account} and line.message.startswith(_LOAD_FAILURES):
            return EvidenceEntry(node.name, line.where, "no error", line.message.partition(": ")[2])
    return None


def _finding(cluster: Cluster, subject: Subject, nodes: list[str], failures: dict[str, EvidenceEntry]) -> Finding:
    """Return the finding that ``nodes`` have not loaded a stream. ``failures`` has the known reasons, by node.

    With a known reason, a plain restart would fail in the same way, so the remedy removes the cause first.
    """
    detail = f"The stream is assigned to {verb(len(nodes), 'this node', 'these nodes')}."
    if failures:
        first_node = min(failures)
        error = failures[first_node].actual
        detail += f" Reported by {first_node}: {error}."
        # _LACK_OF_ROOM is the server's text for a storage limit that is too low
        task = (
            "Raise the storage limit of the account or the server" if _LACK_OF_ROOM in error else "Correct that error"
        )
        remove_cause = Remedy(
            task,
            read_log((first_node,), 200),
            restarts_by_hand=tuple(nodes),
            preconditions=("Do not delete the stream",),
            follow_ups=(f"Restart {listing(nodes)}, one node at a time",),
        )
        remedies = [remove_cause]
    else:
        remedies = [restart(nodes, "the server then tries to load the stream again"), check_log(nodes, 200)]
    not_loaded = [EvidenceEntry(name, "HEALTHZ", "a loaded stream", "not loaded") for name in nodes]
    finding = node_finding(
        title=f"Stream {subject.name} of account {account_text(cluster, subject.account or '')} "
        f"is not loaded on {listing(nodes)}",
        detail=detail,
        subject=subject,
        evidence=(*not_loaded, *failures.values()),
        remedies=remedies,
    )
    # it is the cause of an unhealthy server, and of the stream's missing files, replicas and leader
    return replace(finding, explains=("SV004", "JS002", "JS003", "JS004"))
