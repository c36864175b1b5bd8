"""Answer of `ok-to-stop`: yes or no first, then the reasons with what to do before."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from symphony_doctor.reports._words import listing, one_line, plural, shorten
from symphony_doctor.safety.prediction import Danger
from symphony_doctor.safety.stopping import StoppedStream, Stopping

_MOST: Final = 5

_DANGERS: Final = {
    Danger.UNASSIGNED: "The meta group does not know {streams} on {node}: the server deletes them after its next start",
    Danger.EMPTY_MAJORITY: "{node} has no data and would outvote the only copy of {streams}",
    Danger.LAST_COPY: "{node} has the only copy of {streams}",
    Danger.SEPARATION: "{node} would leave the cluster at its next start, because its nats.config was changed",
}
_DANGER: Final = "The next start of {node} would delete {streams}"


def stopping_lines(found: Stopping, size: int) -> Iterator[str]:
    """Yield the answer for a cluster of ``size`` nodes."""
    names = listing(found.nodes)
    if found.is_safe and not found.unknown:
        if set(found.down) == set(found.nodes):
            yield f"Yes: {names} {'is' if len(found.nodes) == 1 else 'are'} already down."
        else:
            yield f"Yes: {names} can be stopped now."
        yield f"{found.peers_left} of {size} nodes remain up, {found.peers_needed} are needed."
        if found.weakened:
            yield f"{plural(found.weakened, 'stream')} will have fewer replicas until {names} is back."
        if found.mirrors:
            yield f"{plural(found.mirrors, 'mirror')} will pause, and catch up after the start."
        if found.peers_left == found.peers_needed:
            yield "Keep all other nodes running until then."
        return
    yield f"{'Unknown' if found.is_safe else 'No'}: do not stop {names} now."
    yield from reasons_against(found)


def reasons_against(found: Stopping) -> Iterator[str]:
    """Yield why nodes must not be stopped, with what to do before."""
    if not found.keeps_quorum:
        yield (
            f"- Quorum: {plural(found.peers_left, 'node')} would remain up, {found.peers_needed} are needed. "
            "All writes would stop. Start the nodes that are down first."
        )
    if found.lost:
        yield "- Data that is only in memory would be lost:"
        yield from _some([one_line(each.words) for each in found.lost])
        yield "  Scale these to more replicas first, or back them up."
    if found.unavailable:
        yield f"- {plural(len(found.unavailable), 'stream')} would be unavailable:"
        yield from _some([_stream_words(each) for each in found.unavailable])
        yield "  Scale them to more replicas first, or wait until their replicas are in sync."
    if found.stopped_consumers:
        yield f"- {plural(len(found.stopped_consumers), 'consumer')} would deliver nothing:"
        yield from _some(
            [
                f"{shorten(each.stream.name, 40)} > {shorten(each.name, 40)} ({plural(len(each.peers), 'replica')})"
                for each in found.stopped_consumers
            ]
        )
        yield "  Scale them to 3 replicas first: nats consumer edit STREAM CONSUMER --replicas 3"
    if found.consumers:
        yield (
            f"- {plural(len(found.consumers), 'consumer')} could stop because a replica is already missing: "
            f"{listing(found.consumers, _MOST)}"
        )
    for loss in found.dangers:
        streams = plural(len(loss.streams), "stream")
        text = _DANGERS.get(loss.danger, _DANGER).format(node=loss.node, streams=streams)
        yield f"- {text}. `symphony-doctor run` shows the repair."
    for node in found.unstartable:
        yield f"- {node} could not start again with its present configuration. `symphony-doctor run` shows the repair."
    for node in found.loading:
        yield f"- {node} is still loading its streams. If you stop it, the next start begins again."
    for node, why in found.unknown:
        yield f"- Unknown{f' for {node}' if node else ''}: {why}"


def _some(lines: list[str]) -> Iterator[str]:
    yield from (f"    {each}" for each in lines[:_MOST])
    if len(lines) > _MOST:
        yield f"    and {len(lines) - _MOST} more"


def _stream_words(stopped: StoppedStream) -> str:
    stream = stopped.stream
    notes = [plural(stream.config.num_replicas, "replica")]
    notes += (f"{shorten(each.server)} is behind by {plural(each.messages, 'message')}" for each in stopped.behind)
    if stream.config.mirror is not None:
        notes.append("a mirror that keeps more than its origin")
    return (
        f"{shorten(stream.name, 40)} of account {shorten(stream.account_name or stream.account)} ({'; '.join(notes)})"
    )


def stopping_document(found: Stopping) -> dict[str, Any]:
    """Return the same for programs."""
    return {
        "nodes": list(found.nodes),
        "ok": None if found.is_safe and found.unknown else found.is_safe,
        "quorum": {"left": found.peers_left, "needed": found.peers_needed},
        "unavailable_streams": [
            {
                "account": each.stream.account,
                "name": each.stream.name,
                "replicas_left": each.left,
                "behind": [{"server": copy.server, "messages": copy.messages} for copy in each.behind],
            }
            for each in found.unavailable
        ],
        "weakened_streams": found.weakened,
        "paused_mirrors": found.mirrors,
        "weak_consumers": list(found.consumers),
        "stopped_consumers": [
            {"account": each.stream.account, "stream": each.stream.name, "name": each.name}
            for each in found.stopped_consumers
        ],
        "lost": [
            {
                "kind": each.content.value,
                "account": each.account,
                "stream": each.stream,
                "consumer": each.consumer or None,
            }
            for each in found.lost
        ],
        "data_at_risk": [
            {"node": loss.node, "reason": loss.danger.value, "streams": [key.name for key in loss.streams]}
            for loss in found.dangers
        ],
        "unstartable": list(found.unstartable),
        "loading": list(found.loading),
        "unknown": [{"node": node or None, "reason": why} for node, why in found.unknown],
    }
