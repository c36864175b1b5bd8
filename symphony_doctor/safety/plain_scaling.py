"""Whether one plain STREAM.UPDATE scales a stream as safely as the doctor does, so that a person may send it.

Each hazard is something that ``changes.jetstream.scaling`` prevents, refuses or repairs. Unknown evidence counts as a
hazard.
"""

from __future__ import annotations

from functools import cached_property
from typing import Final

from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.jetstream import Consumer, Stream, StreamState
from symphony_doctor.model.lookup import by_key, reported_consumers
from symphony_doctor.model.retention import consumer_replicas, setting
from symphony_doctor.model.scaling_mark import mark_in
from symphony_doctor.model.server_versions import UNPROPOSED_REMOVALS
from symphony_doctor.model.steps import ScaleStream
from symphony_doctor.safety.scaling import (
    api_config,
    api_state,
    can_skip_messages,
    is_staged,
    needs_second_update,
    scales_consumers_separately,
    stages,
    stream_scaling_refusal,
)

_UNKNOWN_VERSION: Final = ""
"""The rules of ``safety.scaling`` take it for the oldest version."""


class PlainScaling:
    """Judges the scalings of one cluster."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster

    def refusal(self, step: ScaleStream) -> str:
        """Return why a stream cannot get more replicas safely, even with the doctor's precautions.

        Empty if no reason is known, or if the step does not raise the count above the present one, ``step.had``.
        """
        stream = self._cluster.stream(step.account, step.stream)
        if stream is None or step.replicas <= step.had:
            return ""
        known_versions = [version for version in self._versions if version != _UNKNOWN_VERSION]
        return stream_scaling_refusal(stream, known_versions)

    def hazard(self, step: ScaleStream) -> str:
        """Return what can go wrong if a person scales a stream with one STREAM.UPDATE; empty if that is safe.

        The stream goes from ``step.had`` to ``step.replicas`` replicas. The result is a clause on the first hazard, and
        missing evidence counts as one.
        """
        stream = self._cluster.stream(step.account, step.stream)
        if stream is None:
            return "nothing checks that the stream can be scaled"
        if mark_in(stream.config) is not None:
            return "an earlier scaling stays unfinished"
        if step.replicas <= step.had:
            return self._hazard_of_scaling_down(stream, step)
        if stream.state is None or not step.is_room_proven:
            return "nothing checks that the replicas fit"
        if refusal := self.refusal(step):
            return refusal
        if hazard := _hazard_of_kind(stream):
            return hazard
        return self._hazard_of_scaling_up(stream, stream.state, step)

    @cached_property
    def _versions(self) -> list[str]:
        """The distinct server versions, never an empty list. An unknown one is included unless its node is down."""
        versions = set()
        for node in self._cluster.nodes:
            if isinstance(node.version, Seen):
                versions.add(node.version.value)
            elif not node.is_down:
                versions.add(_UNKNOWN_VERSION)
        return sorted(versions) or [_UNKNOWN_VERSION]

    @cached_property
    def _consumers(self) -> dict[tuple[str, str], list[Consumer]]:
        """The consumers that the servers report, by account and stream."""
        consumers = reported_consumers(*self._cluster.nodes)
        return by_key(((consumer.account, consumer.stream), consumer) for consumer in consumers)

    def _hazard_of_scaling_up(self, stream: Stream, state: StreamState, step: ScaleStream) -> str:
        """Return what can go wrong if one plain request adds replicas to a stream; empty if nothing can.

        ``step.had`` is the replica count before. The present replicas must be current, and none of the NATS versions in
        the cluster may have a known flaw for this scaling.
        """
        for replica in state.replicas:
            # if the step begins at one replica, a follower that is behind now will have been dropped by then
            stays_behind = not replica.current and step.had > 1
            if replica.offline or stays_behind:
                return "a replica that is not current can leave the stream without a quorum"
        for version in self._versions:
            if hazard := self._hazard_on_version(version, stream, state, step):
                return hazard
        return ""

    @staticmethod
    def _hazard_on_version(version: str, stream: Stream, state: StreamState, step: ScaleStream) -> str:
        """Return what can go wrong on one NATS version if a plain request adds replicas; empty if nothing can.

        When the doctor scales a stream itself, it takes a precaution against each known flaw: it scales in stages,
        scales the consumers separately, sends a second update, or compares the replicas. A plain request does none of
        that. ``version`` is empty if it is unknown, and ``step.had`` is the replica count before.
        """
        on_version = f"on NATS {version}" if version else "on old versions of NATS"
        if stages(api_config(stream.config), api_state(state), version, step.had, step.replicas):
            return f"an empty replica can become the leader {on_version}"
        if scales_consumers_separately(version) and step.had == 1 and state.consumers:
            return f"a consumer can lose its position {on_version}"
        if needs_second_update(version, step.had, step.replicas):
            return f"a new replica can leave servers unhealthy when it leads {on_version}"
        has_had_messages = bool(state.last_sequence)
        if can_skip_messages(version, step.had) and has_had_messages:
            return f"a new replica can skip messages {on_version}"
        if setting(stream.config, "retention") == "workqueue" and has_had_messages and version in UNPROPOSED_REMOVALS:
            return f"a new replica can keep acknowledged messages {on_version}"
        return ""

    def _hazard_of_scaling_down(self, stream: Stream, step: ScaleStream) -> str:
        """Return what can go wrong if one plain request lowers or keeps the replica count; empty if nothing can.

        ``step.had`` is the replica count before. Consumers are at risk in two cases: a server before 2.15 can move them
        to another node, and after a temporary step only the stream gets its replicas back.
        """
        shrinks_to_one = step.replicas == 1 and step.had > 1
        if stream.config.sources and shrinks_to_one:
            return "the stream can skip messages of its sources"
        can_move_consumers = step.replicas < step.had and not all(map(is_staged, self._versions))
        if can_move_consumers or step.is_temporary:
            return self._hazard_to_consumers(stream, step, can_be_moved=can_move_consumers)
        return ""

    def _hazard_to_consumers(self, stream: Stream, step: ScaleStream, *, can_be_moved: bool) -> str:
        """Return how scaling a stream down can harm its consumers; empty if all of them are known and none is harmed.

        A consumer loses the replicas that the stream no longer has, and does not get them back when a temporary step is
        reversed. With ``can_be_moved``, the server may put a consumer with one replica on another node.
        """
        consumers = self._consumers.get((stream.account, stream.name), [])
        are_some_unreported = stream.state is not None and len(consumers) < stream.state.consumers
        if are_some_unreported:
            return "nothing checks that the consumers keep their replicas"
        for consumer in consumers:
            if step.is_temporary and consumer.num_replicas > step.replicas:
                return "a consumer does not get its replicas back"
            if can_be_moved and consumer.is_durable and consumer_replicas(consumer, stream.config) == 1:
                return "a consumer with one replica can forget its unacknowledged messages"
        return ""


def _hazard_of_kind(stream: Stream) -> str:
    """Return why a person must not add replicas to an interest stream, a mirror or one with sources; else empty."""
    if setting(stream.config, "retention") == "interest":
        return "an interest stream can lose messages"
    if stream.config.mirror or stream.config.sources:
        return "the stream can stop following its origin"
    return ""
