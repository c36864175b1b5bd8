"""The plan and the result of `remove-node`, as text and as JSON."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from enum import StrEnum
from itertools import chain
from typing import Any, Final

from msgspec import Struct

from symphony_doctor.formats.printable import one_line
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.command import shell_line
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.lookup import by_key
from symphony_doctor.model.sizes import format_size
from symphony_doctor.model.words import cut_middle, first_few, plural, wrap
from symphony_doctor.safety.removal import MIN_FAULT_TOLERANT, RemovalPlan, StreamPlan, Treatment

_WIDTH: Final = 79
_MAX_NAMES: Final = 4


class RemovalStatus(StrEnum):
    """How a call has ended."""

    PLANNED = "planned"
    REFUSED = "refused"
    UNFINISHED = "unfinished"
    REMOVED = "removed"


class RemovalResult(Struct, frozen=True):
    """The end of a call. ``problems`` keep the removal from being complete; ``advice`` is left to the operator."""

    node: str
    status: RemovalStatus
    removal: RemovalPlan | None = None
    problems: tuple[str, ...] = ()
    advice: tuple[str, ...] = ()
    compared: int = 0


def plan_text(removal: RemovalPlan, step_lines: Iterable[str]) -> str:
    """Return the plan around the lines of its steps."""
    count = len(removal.remaining)
    verb = "are" if removal.further_servers else "is"
    state = "" if removal.is_up else f", which {verb} down"
    lines = [one_line(f"Plan: remove {removal.names}{state}. {plural(count, 'node')} remain."), "", *step_lines]
    notes = [*_few_replicas_lines(removal), *_loss_lines(removal)]
    if count % 2 == 0:
        notes.append(f"{count} nodes tolerate no more failures than {count - 1}.")
    if notes:
        lines += ["", *notes]
    return "\n".join(lines)


def preparation_lines(removal: RemovalPlan) -> Iterator[str]:
    """Yield the changes of streams that make the node dispensable."""
    yield from _scale_up_lines(removal)
    yield from _stream_group_lines("Move to another node", removal.treated(Treatment.MOVE))


def completion_lines(removal: RemovalPlan) -> Iterator[str]:
    """Yield the changes of streams after the removal of the peer."""
    yield from _stream_group_lines("Copy a replica to another node", removal.treated(Treatment.REPLACE))
    yield from _scaling_lines("down", removal.treated(Treatment.LOWER))
    if not removal.is_up:
        yield from preparation_lines(removal)


def _scaling_lines(direction: str, streams: Sequence[StreamPlan]) -> Iterator[str]:
    for replicas, alike in sorted(by_key((stream.replicas, stream) for stream in streams).items()):
        yield from _stream_group_lines(f"Scale {direction} to {replicas} replicas", alike)


def _scale_up_lines(removal: RemovalPlan) -> Iterator[str]:
    """Yield the changes that give streams and their consumers more replicas, or finish an interrupted change."""
    yield from _scaling_lines("up", removal.treated(Treatment.RAISE))
    interrupted = [stream for stream in removal.streams if stream.is_marked]
    yield from _stream_group_lines("Finish an interrupted change", interrupted)
    consumers = []
    for stream in removal.streams:
        consumers += [f"{stream.name} > {consumer}" for consumer in stream.consumers]
    if consumers:
        names = first_few(consumers, _MAX_NAMES)
        yield f"Give {plural(len(consumers), 'consumer')} the replicas of the stream: {names}."


def _stream_group_lines(action: str, streams: Sequence[StreamPlan]) -> list[str]:
    if not streams:
        return []
    size = format_size(sum(stream.size for stream in streams))
    names = first_few([cut_middle(stream.name, 40) for stream in streams], _MAX_NAMES)
    return [f"{action}: {plural(len(streams), 'stream')} of {size} ({names})."]


def _few_replicas_lines(removal: RemovalPlan) -> Iterator[str]:
    """Yield the streams that keep too few replicas to tolerate a failure, with the first sentence of the reason."""
    vulnerable = [stream for stream in removal.streams if stream.why_few and stream.replicas < MIN_FAULT_TOLERANT]
    if vulnerable:
        yield "These streams get no more replicas. Each pauses while its node restarts:"
    for stream in vulnerable[:_MAX_NAMES]:
        yield _wrap(f"{stream.name} of account {stream.account_name}: {stream.why_few.partition('. ')[0]}", "  - ")
    if len(vulnerable) > _MAX_NAMES:
        yield f"  and {len(vulnerable) - _MAX_NAMES} more; --json lists all"


def _loss_lines(removal: RemovalPlan) -> Iterator[str]:
    if removal.lost:
        verb = "have" if removal.further_servers else "has"
        yield one_line(f"DATA LOSS: only {removal.names} {verb} this data:")
        yield from (_wrap(loss.words, "  - ") for loss in removal.lost)
    for doubt in removal.doubts:
        yield _wrap(f"POSSIBLE DATA LOSS: {doubt}")


def _wrap(text: str, first: str = "") -> str:
    indent = " " * len(first)
    return "\n".join(wrap(one_line(text), _WIDTH, first, indent))


def balancer_advice(cluster: Cluster, node: Node | None, name: str) -> tuple[str, ...]:
    """Return how to take a removed node out of the load balancers.

    If their configuration was read, name each entry of the node with its file and line. Otherwise give general advice.
    """
    files = cluster.load_balancers.value if isinstance(cluster.load_balancers, Seen) else ()
    pools = chain.from_iterable(file.content.value.pools for file in files if isinstance(file.content, Seen))
    advice = []
    for pool in pools:
        for server in pool.servers:
            leads_only_to_node = node is not None and server.nodes == (node.name,)
            if leads_only_to_node:
                advice.append(f"In the load balancer, remove {server.address} from {pool.title} ({server.where}).")
    return tuple(advice) or (f"Remove {name} from the load balancer (UI, WebSocket and client ports) and from DNS.",)


def restore_advice(removal: RemovalPlan, backups: str) -> Iterator[str]:
    """Yield for each account with lost streams a sentence, and in a second line the command that restores them."""
    streams_by_account = by_key((loss.account, loss.stream) for loss in removal.lost if not loss.consumer)
    for account, names in streams_by_account.items():
        options = (f"--account={account}", *(f"--stream={name}" for name in names))
        command = shell_line("symphony-doctor", "backup", "restore", backups, *options)
        yield f"Restore {one_line(first_few(names, _MAX_NAMES))} from your backup:\n{command}"


def _advice_lines(advice: str, first: str = "  - ") -> Iterator[str]:
    sentence, _, command = advice.partition("\n")
    yield _wrap(sentence, first)
    if command:
        yield f"    {one_line(command)}"


def result_text(result: RemovalResult) -> str:
    """Return the end of the output of `remove-node`: its problems, the operator's tasks, and the verdict."""
    lines = []
    # ``removal`` is the plan, which was printed before, so an empty line separates the problems from it
    if result.problems and result.removal:
        lines.append("")  # a plan stands above
    for problem in result.problems:
        # a problem is printed like a piece of advice, but without the bullet
        lines += _advice_lines(problem, first="")
    if result.advice:
        lines += ["", "Left for you:"]
        for advice in result.advice:
            lines += _advice_lines(advice)
        lines.append("")
    comparison = f" {plural(result.compared, 'stream')} compared: no difference." if result.compared else ""
    verdicts = {
        RemovalStatus.PLANNED: "Nothing was changed.",
        RemovalStatus.REFUSED: f"{result.node} was not removed. Nothing was changed.",
        RemovalStatus.UNFINISHED: f"The removal of {result.node} is not complete. The same command continues it.",
        RemovalStatus.REMOVED: f"{result.node} is removed.{comparison}",
    }
    return "\n".join((*lines, _wrap(verdicts[result.status])))


def result_document(result: RemovalResult) -> dict[str, Any]:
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


def _plan_document(removal: RemovalPlan) -> dict[str, Any]:
    """Return the plan of a removal for `--json`. It lists only the streams that change or keep too few replicas."""
    return {
        "is_up": removal.is_up,
        "is_peer": removal.is_peer,
        "remaining": list(removal.remaining),
        "streams": [
            {
                "account": stream.account,
                "stream": stream.name,
                "treatment": stream.treatment.value,
                "replicas_before": stream.had,
                "replicas": stream.replicas,
                "bytes": stream.size,
                "consumers": list(stream.consumers),
                "why_few_replicas": stream.why_few,
            }
            for stream in removal.streams
            if stream.changes or stream.why_few
        ],
        "routes": [{"node": node, "address": address} for node, address in removal.routes],
        "restarts": list(removal.restarts),
        "lost": [{"account": loss.account, "stream": loss.stream, "consumer": loss.consumer} for loss in removal.lost],
        "unknown": list(removal.doubts),
    }
