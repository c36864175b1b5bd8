"""Answer of `ok-to-stop`: yes or no first, then the reasons with what to do before."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from symphony_doctor.model.prediction import Danger
from symphony_doctor.model.stopping import Stopping
from symphony_doctor.reports._words import listing, plural, shorten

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
    if found.unavailable:
        yield f"- {plural(len(found.unavailable), 'stream')} would be unavailable:"
        for each in found.unavailable[:_MOST]:
            account = shorten(each.stream.account_name or each.stream.account)
            lost = "; its messages are only in memory and would be lost" if each.is_lost else ""
            replicas = plural(each.stream.config.num_replicas, "replica")
            yield f"    {shorten(each.stream.name, 40)} of account {account} ({replicas}{lost})"
        if len(found.unavailable) > _MOST:
            yield f"    and {len(found.unavailable) - _MOST} more"
        yield "  Scale them to more replicas first, or wait until their replicas are in sync."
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


def stopping_document(found: Stopping) -> dict[str, Any]:
    """Return the same for programs."""
    return {
        "nodes": list(found.nodes),
        "ok": None if found.is_safe and found.unknown else found.is_safe,
        "quorum": {"left": found.peers_left, "needed": found.peers_needed},
        "unavailable_streams": [
            {"account": each.stream.account, "name": each.stream.name, "replicas_left": each.left}
            for each in found.unavailable
        ],
        "weakened_streams": found.weakened,
        "paused_mirrors": found.mirrors,
        "weak_consumers": list(found.consumers),
        "data_at_risk": [
            {"node": loss.node, "reason": loss.danger.value, "streams": [key.name for key in loss.streams]}
            for loss in found.dangers
        ],
        "unstartable": list(found.unstartable),
        "loading": list(found.loading),
        "unknown": [{"node": node or None, "reason": why} for node, why in found.unknown],
    }
