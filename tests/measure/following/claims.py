"""Compares the statements of a JSON report with the truth about the cluster at that moment."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any

from .truth import Stream, Truth

Report = Mapping[str, Any]
Finding = Mapping[str, Any]

CAUSE = "root cause"
RELATED = "related"
STATE = "state"
COUNT = "count"
CLIENTS = "clients"
LOSS = "loss"
REMEDY = "first remedy"
ADVICE = "advice"


@dataclass(frozen=True, order=True)
class FalseClaim:
    """A statement of some ``kind`` that does not hold. The reason can differ between two looks at the cluster."""

    kind: str
    statement: str
    reason: str = field(compare=False)

    def __str__(self) -> str:
        return f'false {self.kind}: "{self.statement}", but {self.reason}'


def false_claims(report: Report, truth: Truth) -> set[FalseClaim]:
    """Return the statements about nodes, counts, clients and losses that the truth contradicts."""
    statements = report["statements"]
    found = {*_of_nodes(statements["nodes"], truth), *_of_writes(report, truth)}
    for row in statements["rows"]:
        if row["count"] and (reason := _against_count(row["count"], truth)):
            found.add(FalseClaim(COUNT, f"{row['area']} {row['text']}", reason))
    for finding in report["findings"]:
        for claim in finding["claims"]:
            kind, contradict = _TRIALS[claim["kind"]]
            if reason := contradict(claim, truth):
                found.add(FalseClaim(kind, f"{finding['code']} {finding['title']}. {finding['detail']}", reason))
    return found


def _of_nodes(nodes: list[Mapping[str, str]], truth: Truth) -> Iterator[FalseClaim]:
    for stated in nodes:
        node = truth.node_of(stated["name"])
        if node is None or stated["state"] == "unknown":
            continue
        # a replaced machine is down, also while the new one runs
        is_dead_machine = node in stated["name"] and any(
            lost == node and host.startswith("node") for host, lost in truth.aliases.items()
        )
        state = "up" if node in truth.running else "down"
        if stated["state"] != state and not (is_dead_machine and stated["state"] == "down"):
            yield FalseClaim(STATE, f"{stated['name']} is {stated['state']}", f"it is {state}")


def _against_count(count: Mapping[str, Any], truth: Truth) -> str:
    """Return why a count is wrong; empty if it can be right."""
    number = count["number"]
    if (bounds := _bounds(count, truth)) is None:
        return ""
    fewest, most, total = bounds
    if number > most:
        return f"they are at most {most}"
    if count["is_partial"]:
        return ""
    if number < fewest:
        return f"they are at least {fewest}"
    return "" if count["total"] == total else f"there are {total} in all"


def _bounds(count: Mapping[str, Any], truth: Truth) -> tuple[int, int, int] | None:
    """Return the least and the greatest number that a count can have, and its total; ``None`` if unknown."""
    size = len(truth.nodes)
    if count["kind"] == "nodes-up":
        return len(truth.running), len(truth.running), size
    if count["kind"] == "connected-pairs":
        pairs = size * (size - 1) // 2
        most = len(truth.running) * (len(truth.running) - 1) // 2
        return (0, most, pairs) if truth.connected_pairs is None else (*[truth.connected_pairs] * 2, pairs)
    if not truth.placement:
        return None
    total = len(truth.placement)
    lacking_a_node = {stream for stream, nodes in truth.placement.items() if not nodes <= truth.running}
    if count["kind"] == "led-streams":
        # a row that counts their replicas states that all work
        return total, total - (len(lacking_a_node) if count["replicas"] else 0), total
    # a busy replica is a few messages behind in any look, and a leader can count one that has no files
    complete = {
        stream
        for stream, nodes in truth.placement.items()
        if truth.working_replicas.get(stream) == len(nodes) and truth.intact[stream] == nodes
    }
    return len(lacking_a_node), total - len(complete), total


def _of_writes(report: Report, truth: Truth) -> Iterator[FalseClaim]:
    writes = report["statements"]["writes"]
    results = _write_results(_streams(writes), set(), truth.running, truth)
    reason = ""
    if writes["outcome"] == "works":
        reason = next((f"{attempt} fails" for attempt, works in results.items() if not works), "")
    elif writes["outcome"] == "fails":
        reason = next((f"{attempt} works" for attempt, works in results.items() if works), "")
    elif writes["outcome"] == "may-fail" and results and all(results.values()):
        has_error = any(finding["severity"] in {"error", "critical"} for finding in report["findings"])
        reason = "" if has_error else "all writes work, and there are only warnings"
    if reason:
        yield FalseClaim(CLIENTS, writes["text"], reason)


def _write_results(
    streams: set[Stream], accounts: set[str], nodes: frozenset[str] | set[str], truth: Truth
) -> dict[str, bool]:
    """Return the attempts to write through some nodes, in words. No stream and no account stand for all."""
    return {
        f"a write to {stream[1]} through {node}": works
        for (stream, node), works in sorted(truth.writes.items())
        if node in nodes and (not streams or stream in streams) and (not accounts or stream[0] in accounts)
    }


def _streams(claim: Mapping[str, Any]) -> set[Stream]:
    return {(stream["account"], stream["name"]) for stream in claim["streams"]}


def _nodes(claim: Mapping[str, Any], truth: Truth) -> set[str]:
    return truth.nodes_of(claim["nodes"]) if claim["nodes"] else set(truth.nodes)


def _known_streams(claim: Mapping[str, Any], truth: Truth) -> list[Stream]:
    streams = [stream for stream in truth.intact if not claim["accounts"] or stream[0] in claim["accounts"]]
    return sorted(_streams(claim) & {*streams} if claim["streams"] else streams)


def _against_failing_login(claim: Mapping[str, Any], truth: Truth) -> str:
    for (account, node), works in sorted(truth.logins.items()):
        if works and node in _nodes(claim, truth) and (not claim["accounts"] or account in claim["accounts"]):
            return f"a login through {node} works"
    return ""


def _against_failing_write(claim: Mapping[str, Any], truth: Truth) -> str:
    results = _write_results(_streams(claim), set(claim["accounts"]), _nodes(claim, truth), truth)
    return next((f"{attempt} works" for attempt, works in results.items() if works), "")


def _against_loss(claim: Mapping[str, Any], truth: Truth) -> str:
    for stream in _known_streams(claim, truth):
        if holders := truth.intact[stream]:
            return f"{min(holders)} has the data of {stream[1]}"
    return ""


def _against_only_copy(claim: Mapping[str, Any], truth: Truth) -> str:
    nodes = _nodes(claim, truth)
    if nodes == truth.nodes:
        return "these are all nodes"
    for stream in _known_streams(claim, truth):
        if others := truth.intact[stream] - nodes:
            return f"{min(others)} has the data of {stream[1]} too"
        if not truth.intact[stream]:
            return f"the data of {stream[1]} is lost already"
    return ""


_TRIALS = {
    "login-fails": (CLIENTS, _against_failing_login),
    "write-fails": (CLIENTS, _against_failing_write),
    "lost": (LOSS, _against_loss),
    "only-copy": (LOSS, _against_only_copy),
}
