"""Answer of `ok-to-stop`: yes or no first, then the reasons with what to do before."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from typing import Any, Final

from symphony_doctor.formats.printable import one_line
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import doctor_command
from symphony_doctor.model.stateful_sets import pod_name_of, stateful_set_of
from symphony_doctor.reports._words import listing, plural
from symphony_doctor.safety.gate import Ground, objections
from symphony_doctor.safety.removal import MIN_FAULT_TOLERANT
from symphony_doctor.safety.scaled_down import scale_line
from symphony_doctor.safety.stopping import Stopping

_MAX_LISTED: Final = 5


def stopping_lines(found: Stopping, size: int) -> Iterator[str]:
    """Yield the answer for a cluster of ``size`` nodes."""
    names = listing(found.nodes)
    if found.is_safe and not found.unknown:
        if set(found.down) == set(found.nodes):
            yield f"Yes: {names} {'is' if len(found.nodes) == 1 else 'are'} already down."
        else:
            yield f"Yes: {names} can be stopped now."
        counted = f"{size + found.remote_peers} peers" if found.remote_peers else f"{size} nodes"
        yield f"{found.peers_left} of {counted} remain up, {found.peers_needed} are needed."
        if found.weakened:
            yield f"{plural(found.weakened, 'stream')} will have fewer replicas until {names} is back."
        if found.mirrors:
            yield f"{plural(found.mirrors, 'mirror')} will pause, and catch up after the start."
        if found.peers_left == found.peers_needed:
            yield "Keep all other nodes running until then."
        return
    yield f"{'Unknown' if found.is_safe else 'No'}: do not stop {names} now."
    for each in objections(found):
        if not each.items:
            yield f"- {one_line(each.sentence)}{'' if each.ground is Ground.UNKNOWN else '.'}"
            continue
        yield f"- {each.text}:"
        yield from (f"    {one_line(item)}" for item in each.items[:_MAX_LISTED])
        if len(each.items) > _MAX_LISTED:
            yield f"    and {len(each.items) - _MAX_LISTED} more"
        yield f"  {each.advice}."


def scaling_lines(cluster: Cluster, names: Collection[str]) -> Iterator[str]:
    """Yield how to scale down, if the nodes are pods of a StatefulSet: the answer holds only for pods that return."""
    stateful_set = stateful_set_of(cluster)
    if stateful_set is None:
        return
    wanted = stateful_set.wanted_pods
    pods = [pod_name_of(cluster, node) for node in cluster.nodes if node.name in names]
    if set(pods).isdisjoint(wanted):
        return
    yield "This answer is for a restart. Do not just lower spec.replicas: the pod would stay a peer."
    if stateful_set.replicas <= MIN_FAULT_TOLERANT:
        yield f"With fewer than {MIN_FAULT_TOLERANT} pods, writes stop whenever one fails."
        return
    yield f"To scale down, run {doctor_command('remove-node', wanted[-1])}. Only the last pod can leave."
    scaling = scale_line(stateful_set, stateful_set.replicas - 1)
    yield f"It moves the data, asks you for `{scaling}`, and then removes the peer."
    yield "Delete the claim of that pod before you scale up again."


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
        "refused_certificates": [node for node, _ in found.refused],
        "volatile": list(found.volatile),
        "loading": list(found.loading),
        "unknown": [{"node": node or None, "reason": why} for node, why in found.unknown],
    }
