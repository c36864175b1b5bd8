"""Answer of `ok-to-stop`: yes or no first, then the reasons with what to do before."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from typing import Any, Final

from symphony_doctor.formats.printable import one_line
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import doctor_command
from symphony_doctor.model.start_faults import StartFaultKind
from symphony_doctor.model.stateful_sets import pod_name_of, stateful_set_of
from symphony_doctor.output.reports._words import listing, plural
from symphony_doctor.safety.gate import RefusalKind, refusals_of_stop
from symphony_doctor.safety.removal import MIN_FAULT_TOLERANT
from symphony_doctor.safety.scaled_down import scale_line
from symphony_doctor.safety.stopping import StopEffects, StoppedStream

_MAX_LISTED: Final = 5


def stopping_lines(prediction: StopEffects, size: int) -> Iterator[str]:
    """Yield the answer of `ok-to-stop` for a cluster of ``size`` nodes: yes, no or unknown, and then the reasons."""
    if prediction.is_safe and not prediction.unknown:
        yield from _approval_lines(prediction, size)
        return
    answer = "Unknown" if prediction.is_safe else "No"
    yield f"{answer}: do not stop {listing(prediction.nodes)} now."
    yield from _refusal_lines(prediction)


def _refusal_lines(prediction: StopEffects) -> Iterator[str]:
    """Yield the reasons not to stop the nodes. Each is either a list of items, such as streams, or one sentence."""
    for refusal in refusals_of_stop(prediction):
        if refusal.items:
            yield f"- {refusal.text}:"
            yield from (f"    {one_line(item)}" for item in refusal.items[:_MAX_LISTED])
            if len(refusal.items) > _MAX_LISTED:
                yield f"    and {len(refusal.items) - _MAX_LISTED} more"
            yield f"  {refusal.advice}."
        else:
            full_stop = "" if refusal.ground is RefusalKind.UNKNOWN else "."
            yield f"- {one_line(refusal.sentence)}{full_stop}"


def _approval_lines(prediction: StopEffects, size: int) -> Iterator[str]:
    """Yield the answer "Yes" of `ok-to-stop`, the quorum that remains, and what is weakened while the nodes are down.

    ``size`` is the number of nodes. Servers behind gateways (``remote_peers``) vote in the same meta group, so they
    count too. If exactly a quorum remains, the last line warns against stopping another node.
    """
    names = listing(prediction.nodes)
    if set(prediction.down) == set(prediction.nodes):
        verb = "is" if len(prediction.nodes) == 1 else "are"
        yield f"Yes: {names} {verb} already down."
    else:
        yield f"Yes: {names} can be stopped now."
    total = f"{size + prediction.remote_peers} peers" if prediction.remote_peers else f"{size} nodes"
    yield f"{prediction.peers_left} of {total} remain up, {prediction.peers_needed} are needed."
    if prediction.weakened:
        yield f"{plural(prediction.weakened, 'stream')} will have fewer replicas until {names} is back."
    if prediction.mirrors:
        yield f"{plural(prediction.mirrors, 'mirror')} will pause, and catch up after the start."
    if prediction.peers_left == prediction.peers_needed:
        yield "Keep all other nodes running until then."


def scaling_lines(cluster: Cluster, names: Collection[str]) -> Iterator[str]:
    """Yield a warning and how to scale down, if one of the named nodes is a pod that a StatefulSet keeps running.

    The answer of `ok-to-stop` holds only for pods that return. A pod that is scaled away would stay a peer.
    """
    stateful_set = stateful_set_of(cluster)
    if stateful_set is None:
        return
    wanted_pods = stateful_set.wanted_pods
    pods = [pod_name_of(cluster, node) for node in cluster.nodes if node.name in names]
    if set(pods).isdisjoint(wanted_pods):
        return
    yield "This answer is for a restart. Do not just lower spec.replicas: the pod would stay a peer."
    if stateful_set.replicas <= MIN_FAULT_TOLERANT:
        yield f"With fewer than {MIN_FAULT_TOLERANT} pods, writes stop whenever one fails."
        return
    yield f"To scale down, run {doctor_command('remove-node', wanted_pods[-1])}. Only the last pod can leave."
    scale_command = scale_line(stateful_set, stateful_set.replicas - 1)
    yield f"It moves the data, asks you for `{scale_command}`, and then removes the peer."
    yield "Delete the claim of that pod before you scale up again."


def stopping_document(prediction: StopEffects) -> dict[str, Any]:
    """Return the answer of `ok-to-stop --json`. ``ok`` is ``None`` if no danger was found, but evidence is missing.

    Weakened streams keep their quorum with fewer replicas. Weak consumers lack a replica already, and stopped ones
    would lose their quorum. ``lost`` is data that exists only in the memory of the nodes.

    Four keys list nodes: those whose server would not work with its configuration (``unstartable``), whose
    certificate would keep their routes closed, whose store may not be on a persistent volume (``volatile``), and
    that are still ``loading`` their streams.
    """
    is_unknown = prediction.is_safe and prediction.unknown
    return {
        "nodes": list(prediction.nodes),
        "ok": None if is_unknown else prediction.is_safe,
        "quorum": {"left": prediction.peers_left, "needed": prediction.peers_needed},
        "unavailable_streams": [_stopped_stream_document(stopped) for stopped in prediction.unavailable],
        "weakened_streams": prediction.weakened,
        "paused_mirrors": prediction.mirrors,
        "weak_consumers": list(prediction.consumers),
        "stopped_consumers": [
            {"account": consumer.stream.account, "stream": consumer.stream.name, "name": consumer.name}
            for consumer in prediction.stopped_consumers
        ],
        "lost": [
            {
                "kind": loss.content.value,
                "account": loss.account,
                "stream": loss.stream,
                "consumer": loss.consumer or None,
            }
            for loss in prediction.lost
        ],
        "data_at_risk": list(_danger_documents(prediction)),
        "unstartable": _with_fault(prediction, StartFaultKind.CONFIGURATION, prediction.unstartable),
        "refused_certificates": _with_fault(prediction, StartFaultKind.CERTIFICATE, dict(prediction.refused)),
        "volatile": list(prediction.volatile),
        "loading": list(prediction.loading),
        "unknown": [{"node": node or None, "reason": reason} for node, reason in prediction.unknown],
    }


def _with_fault(prediction: StopEffects, kind: StartFaultKind, further: Collection[str]) -> list[str]:
    faulty = (fault.node for fault in prediction.start_faults if fault.kind is kind)
    return list(dict.fromkeys((*further, *faulty)))


def _stopped_stream_document(stopped: StoppedStream) -> dict[str, Any]:
    return {
        "account": stopped.stream.account,
        "name": stopped.stream.name,
        "replicas_left": stopped.left,
        "behind": [{"server": replica.server, "messages": replica.messages} for replica in stopped.behind],
    }


def _danger_documents(prediction: StopEffects) -> Iterator[dict[str, Any]]:
    for loss in prediction.dangers:
        yield {"node": loss.node, "reason": loss.danger.value, "streams": [key.name for key in loss.streams]}
