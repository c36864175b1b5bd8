"""Turns each scaling of a remedy into a ``nats`` command where that is safe, else into the doctor's own command."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from msgspec.structs import replace

from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.finding import Remedy
from symphony_doctor.model.steps import AnyStep, ByHand, Nats, ScaleStream
from symphony_doctor.model.words import statements
from symphony_doctor.safety.plain_scaling import PlainScaling
from symphony_doctor.steps.stream_edit import edit_stream

FIX_REPLICAS: Final = ("fix", "--select", "JS001")
"""The command of the doctor that gives every stream with too few replicas those of the policy."""


class Scalings:
    """Decides how the scalings of one cluster are printed."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._plain = PlainScaling(cluster)

    def left_to_action(self, remedy: Remedy) -> Remedy | None:
        """Return a remedy without commands if only its action can scale safely; ``None`` if its steps are printed.

        The planner adds the command of `fix`, or its reason for a refusal.
        """
        if remedy.action is None:
            return None
        scalings = [step for step in remedy.procedure if isinstance(step, ScaleStream) and step.goal]
        for step in scalings:
            if obstacle := self._plain.obstacle(step):
                title, *tasks = statements(f"Do not scale the stream yet: {obstacle}")
                return replace(remedy, title=title, preconditions=(*tasks, *remedy.preconditions), commands=())
        for step in scalings:
            if hazard := self._hazard(step):
                return replace(remedy, title=f"{step.goal} with the doctor: by hand, {hazard}", commands=())
        return None

    def resolved(self, steps: Iterable[AnyStep]) -> Iterator[AnyStep]:
        """Yield some steps with each safe scaling as a ``nats`` command.

        A scaling that stays is for ``FIX_REPLICAS``, which deals with all streams, so only one of a row stays.
        The steps end before replicas are given up in an unsafe way, or for replicas that cannot be added again.
        """
        every = tuple(steps)
        is_left_to_fix = False
        for step in every:
            if not isinstance(step, ScaleStream):
                is_left_to_fix = False
                yield step
            elif reason := self._why_not_fewer(step, every):
                yield ByHand(heading=f"Do not scale {step.stream} down now: {reason}")
                return
            elif not self._hazard(step):
                yield self._request(step)
            elif not is_left_to_fix:
                is_left_to_fix = True
                yield step

    def _why_not_fewer(self, step: ScaleStream, steps: tuple[AnyStep, ...]) -> str:
        if step.replicas > step.had:
            return ""
        for other in steps:
            if isinstance(other, ScaleStream) and (obstacle := self._plain.obstacle(other)):
                return obstacle
        return self._hazard(step)

    def _hazard(self, step: ScaleStream) -> str:
        if hazard := self._plain.hazard(step):
            return hazard
        if step.replicas > step.had and self._request(step).asks:
            return "`nats kv edit` resets settings of this bucket"
        return ""

    def _request(self, step: ScaleStream) -> Nats:
        stream = self._cluster.stream(step.account, step.stream)
        command = edit_stream(step.stream, stream.config if stream else None, "--replicas", step.replicas)
        return replace(command, account=step.account, node=step.node, heading=step.heading, discards=step.discards)
