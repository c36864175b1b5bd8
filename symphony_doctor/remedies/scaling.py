"""Printing each scaling of a remedy as a ``nats`` command where that is safe, else as the doctor's own command."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from msgspec.structs import replace

from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.finding import Remedy
from symphony_doctor.model.steps import AnyStep, ByHand, Nats, ScaleStream
from symphony_doctor.model.words import statements
from symphony_doctor.remedies.stream_edit import edit_stream
from symphony_doctor.safety.plain_scaling import PlainScaling

FIX_REPLICAS: Final = ("fix", "--select", "JS001")
"""The command of the doctor that gives every stream with too few replicas those of the policy."""


class Scalings:
    """Decides how the scalings of one cluster are printed."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._plain = PlainScaling(cluster)

    def left_to_action(self, remedy: Remedy) -> Remedy | None:
        """Return a version of a remedy without commands, if a person must not do its scaling by hand.

        Its title then gives the reason: the stream cannot be scaled yet at all, or only the doctor's action does it
        safely. The planner adds the command of `fix`, or its reason for a refusal. Return ``None`` if the remedy's
        steps can be printed, or if it has no action.
        """
        if remedy.action is None:
            return None
        scalings = _scalings_of_action(remedy)
        for step in scalings:
            if refusal := self._plain.refusal(step):
                # the first statement becomes the title, and the others are tasks to do first
                title, *tasks = statements(f"Do not scale the stream yet: {refusal}")
                return replace(remedy, title=title, preconditions=(*tasks, *remedy.preconditions), commands=())
        for step in scalings:
            if hazard := self._hazard(step):
                return replace(remedy, title=f"{step.goal} with the doctor: by hand, {hazard}", commands=())
        return None

    def resolved(self, steps: Iterable[AnyStep]) -> Iterator[AnyStep]:
        """Yield the steps of a remedy, with a ``nats`` command in place of each scaling that is safe by hand.

        An unsafe scaling up stays a ``ScaleStream`` step, which is printed as the doctor's ``fix`` command. That
        command handles all streams, so only the first of consecutive ones is yielded.

        If a scaling down is unsafe, or its replicas could not be added again, a warning takes its place and ends the
        steps.
        """
        all_steps = tuple(steps)
        has_yielded_fix = False
        for step in all_steps:
            if not isinstance(step, ScaleStream):
                has_yielded_fix = False
                yield step
            elif reason := self._why_not_fewer(step, all_steps):
                yield ByHand(heading=f"Do not scale {step.stream} down now: {reason}")
                return
            elif not self._hazard(step):
                yield self._request(step)
            elif not has_yielded_fix:
                has_yielded_fix = True
                yield step

    def _why_not_fewer(self, step: ScaleStream, steps: tuple[AnyStep, ...]) -> str:
        """Return why a scaling must not remove replicas; empty if it may, or if it adds replicas.

        It must not if it is unsafe itself, or if any scaling among the remedy's ``steps`` cannot add its replicas.
        """
        if step.replicas > step.had:
            return ""
        for other in steps:
            if isinstance(other, ScaleStream) and (refusal := self._plain.refusal(other)):
                return refusal
        return self._hazard(step)

    def _hazard(self, step: ScaleStream) -> str:
        """Return what can go wrong if a person does a scaling with the nats command line; empty if it is safe."""
        if hazard := self._plain.hazard(step):
            return hazard
        if step.replicas > step.had and self._request(step).asks:
            return "`nats kv edit` resets settings of this bucket"
        return ""

    def _request(self, step: ScaleStream) -> Nats:
        """Return the step with the ``nats`` command that changes the replica count of a stream."""
        stream = self._cluster.stream(step.account, step.stream)
        command = edit_stream(step.stream, stream.config if stream else None, "--replicas", step.replicas)
        return replace(command, account=step.account, node=step.node, heading=step.heading, discards=step.discards)


def _scalings_of_action(remedy: Remedy) -> list[ScaleStream]:
    """Return the scalings in a remedy's procedure that its action performs. Only these have a goal."""
    return [step for step in remedy.procedure if isinstance(step, ScaleStream) and step.goal]
