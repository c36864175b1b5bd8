"""The plan and the result of `remove-node`, as text and as JSON."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from enum import StrEnum
from typing import Any, Final

from msgspec import Struct

from symphony_doctor.formats.printable import one_line
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.command import shell_line
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.lookup import by_key
from symphony_doctor.model.sizes import size_words
from symphony_doctor.model.words import cut_middle, first_few, plural, wrap
from symphony_doctor.safety.removal import MIN_FAULT_TOLERANT, Removal, StreamPlan, Treatment

_WIDTH: Final = 79
_NAMED: Final = 4


class Status(StrEnum):
    """How a call has ended."""

    PLANNED = "planned"
    REFUSED = "refused"
    UNFINISHED = "unfinished"
    REMOVED = "removed"


class Result(Struct, frozen=True):
    """The end of a call. ``problems`` keep the removal from being complete; ``advice`` is left to the operator."""

    node: str
    status: Status
    removal: Removal | None = None
    problems: tuple[str, ...] = ()
    advice: tuple[str, ...] = ()
    compared: int = 0


def plan_text(removal: Removal, step_lines: Iterable[str]) -> str:
    """Return the plan around the lines of its steps."""
    count = len(removal.remaining)
    state = "" if removal.is_up else f", which {'are' if removal.further_servers else 'is'} down"
    lines = [one_line(f"Plan: remove {removal.names}{state}. {plural(count, 'node')} remain."), "", *step_lines]
    notes = [*_few(removal), *_losses(removal)]
    if count % 2 == 0:
        notes.append(f"{count} nodes tolerate no more failures than {count - 1}.")
    return "\n".join((*lines, *([""] if notes else []), *notes))


def preparation_lines(removal: Removal) -> Iterator[str]:
    """Yield the changes of streams that make the node dispensable."""
    yield from _raised(removal)
    yield from _streams("Move to another node", removal.treated(Treatment.MOVE))


def completion_lines(removal: Removal) -> Iterator[str]:
    """Yield the changes of streams after the removal of the peer."""
    yield from _streams("Copy a replica to another node", removal.treated(Treatment.REPLACE))
    yield from _scaled("down", removal.treated(Treatment.LOWER))
    if not removal.is_up:
        yield from preparation_lines(removal)


def _scaled(direction: str, streams: Sequence[StreamPlan]) -> Iterator[str]:
    for replicas, alike in sorted(by_key((each.replicas, each) for each in streams).items()):
        yield from _streams(f"Scale {direction} to {replicas} replicas", alike)


def _raised(removal: Removal) -> Iterator[str]:
    yield from _scaled("up", removal.treated(Treatment.RAISE))
    yield from _streams("Finish an interrupted change", [each for each in removal.streams if each.is_marked])
    if names := [f"{each.name} > {name}" for each in removal.streams for name in each.consumers]:
        yield f"Give {plural(len(names), 'consumer')} the replicas of the stream: {first_few(names, _NAMED)}."


def _streams(what: str, streams: Sequence[StreamPlan]) -> list[str]:
    if not streams:
        return []
    size = size_words(sum(each.size for each in streams))
    names = first_few([cut_middle(each.name, 40) for each in streams], _NAMED)
    return [f"{what}: {plural(len(streams), 'stream')} of {size} ({names})."]


def _few(removal: Removal) -> Iterator[str]:
    few = [each for each in removal.streams if each.why_few and each.replicas < MIN_FAULT_TOLERANT]
    if few:
        yield "These streams get no more replicas. Each pauses while its node restarts:"
    for each in few[:_NAMED]:
        yield _wrapped(f"{each.name} of account {each.account_name}: {each.why_few.partition('. ')[0]}", "  - ")
    if len(few) > _NAMED:
        yield f"  and {len(few) - _NAMED} more; --json lists all"


def _losses(removal: Removal) -> Iterator[str]:
    if removal.lost:
        yield one_line(f"DATA LOSS: only {removal.names} {'have' if removal.further_servers else 'has'} this data:")
        yield from (_wrapped(each.words, "  - ") for each in removal.lost)
    for each in removal.doubts:
        yield _wrapped(f"POSSIBLE DATA LOSS: {each}")


def _wrapped(text: str, first: str = "") -> str:
    indent = " " * len(first)
    return "\n".join(wrap(one_line(text), _WIDTH, first, indent))


def balancer_advice(cluster: Cluster, node: Node | None, name: str) -> tuple[str, ...]:
    """Return what to change in the load balancers, with file and line if they were read."""
    files = cluster.load_balancers.value if isinstance(cluster.load_balancers, Seen) else ()
    pools = [pool for file in files if isinstance(file.content, Seen) for pool in file.content.value.pools]
    found = tuple(
        f"In the load balancer, remove {server.address} from {pool.title} ({server.where})."
        for pool in pools
        for server in pool.servers
        if node is not None and server.nodes == (node.name,)
    )
    return found or (f"Remove {name} from the load balancer (UI, WebSocket and client ports) and from DNS.",)


def restore_advice(removal: Removal, backups: str) -> Iterator[str]:
    """Yield for each account with lost streams a sentence, and in a second line the command that restores them."""
    lost = by_key((each.account, each.stream) for each in removal.lost if not each.consumer)
    for account, names in lost.items():
        options = (f"--account={account}", *(f"--stream={each}" for each in names))
        command = shell_line("symphony-doctor", "backup", "restore", backups, *options)
        yield f"Restore {one_line(first_few(names, _NAMED))} from your backup:\n{command}"


def _advice_lines(advice: str, first: str = "  - ") -> Iterator[str]:
    sentence, _, command = advice.partition("\n")
    yield _wrapped(sentence, first)
    if command:
        yield f"    {one_line(command)}"


def result_text(result: Result) -> str:
    """Return the last lines of a call. The verdict is the last one."""
    lines = [""] if result.problems and result.removal else []
    lines += (line for each in result.problems for line in _advice_lines(each, ""))
    if result.advice:
        lines += ["", "Left for you:", *(line for each in result.advice for line in _advice_lines(each)), ""]
    compared = f" {plural(result.compared, 'stream')} compared: no difference." if result.compared else ""
    verdict = {
        Status.PLANNED: "Nothing was changed.",
        Status.REFUSED: f"{result.node} was not removed. Nothing was changed.",
        Status.UNFINISHED: f"The removal of {result.node} is not complete. The same command continues it.",
        Status.REMOVED: f"{result.node} is removed.{compared}",
    }[result.status]
    return "\n".join((*lines, _wrapped(verdict)))


def result_document(result: Result) -> dict[str, Any]:
    """Return the result, with the plan as it was at the start of the call."""
    removal = result.removal
    return {
        "node": result.node,
        "status": result.status.value,
        "problems": list(result.problems),
        "advice": list(result.advice),
        "streams_compared": result.compared,
        "plan": None if removal is None else _plan_document(removal),
    }


def _plan_document(removal: Removal) -> dict[str, Any]:
    return {
        "is_up": removal.is_up,
        "is_peer": removal.is_peer,
        "remaining": list(removal.remaining),
        "streams": [
            {
                "account": each.account,
                "stream": each.name,
                "treatment": each.treatment.value,
                "replicas_before": each.had,
                "replicas": each.replicas,
                "bytes": each.size,
                "consumers": list(each.consumers),
                "why_few_replicas": each.why_few,
            }
            for each in removal.streams
            if each.changes or each.why_few
        ],
        "routes": [{"node": node, "address": address} for node, address in removal.routes],
        "restarts": list(removal.restarts),
        "lost": [{"account": each.account, "stream": each.stream, "consumer": each.consumer} for each in removal.lost],
        "unknown": list(removal.doubts),
    }
