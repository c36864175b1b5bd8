"""The part of a restore's plan for what follows a restored stream: mirrors, sources and clients. No input or output."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

from msgspec.structs import replace

from symphony_doctor.backup.restore_origins import Key, OriginIndex
from symphony_doctor.backup.restore_plan import (
    NEW_ARCHIVES,
    Action,
    Follower,
    RestorePlan,
    Selection,
    Situation,
    StreamStep,
    is_original,
    make_plan,
)
from symphony_doctor.jetstream.closing import restoring
from symphony_doctor.jetstream.server_reports import StreamRecord
from symphony_doctor.model.evidence import Seen
from symphony_doctor.safety.scaling import version_numbers


def whole_plan(situation: Situation, selection: Selection) -> RestorePlan:
    """Return the plan for a selection and for all that follows it. Raises ``UsageError``."""
    plan = make_plan(situation, selection)
    index = OriginIndex({each.key: each.config for each in situation.manifest.streams})
    steps = {each.saved.key: each for each in plan.streams}
    for key in {*_stale_mirrors(situation, index, steps)} & steps.keys():
        reason = "It has messages that its restored origin lacks, and would skip new ones"
        steps[key] = replace(steps[key], action=Action.UNCONFIRMED, reason=reason)
    plan, followers = replace(plan, streams=tuple(steps.values())), tuple(_followers(situation, index, steps))
    versions = [
        version_numbers(each.version.value) for each in situation.cluster.nodes if isinstance(each.version, Seen)
    ]
    notes = (*plan.notes, *_notes(situation, index, plan, followers))
    return replace(plan, followers=followers if max(versions, default=()) >= NEW_ARCHIVES else (), notes=notes)


def _stale_mirrors(situation: Situation, index: OriginIndex, steps: Mapping[Key, StreamStep]) -> Iterator[Key]:
    """Yield the mirrors that stay, and whose sequences will not be those of their restored origin."""
    for key, mirror in situation.streams.items():
        if not mirror.is_mirror or not mirror.last or (key in steps and steps[key].action is not Action.KEEP):
            continue
        for origin in _restored_origins(index, steps, mirror):
            other = origin.existing
            is_other = (
                other is not None
                and other.last
                and not restoring(other.config)
                and not is_original(origin.saved, other)
            )
            if mirror.last > origin.saved.last_seq or is_other:
                yield key


def _restored_origins(index: OriginIndex, steps: Mapping[Key, StreamStep], stream: StreamRecord) -> list[StreamStep]:
    keys = index.origins(stream.account, stream.config)
    return [steps[key] for key in keys if key in steps and steps[key].action.changes]


def _followers(situation: Situation, index: OriginIndex, steps: Mapping[Key, StreamStep]) -> Iterator[Follower]:
    for key, stream in situation.streams.items():
        stays = key not in steps or not steps[key].action.changes
        if stays and stream.last and not stream.is_mirror and (origins := _restored_origins(index, steps, stream)):
            yield Follower(stream, tuple(origins))


def _notes(situation: Situation, index: OriginIndex, plan: RestorePlan, followers: Sequence[Follower]) -> Iterator[str]:
    steps = {each.saved.key: each for each in plan.streams}
    for key in dict.fromkeys(_stale_mirrors(situation, index, steps)):
        yield (
            f"Mirror {plan.label(key)} has messages that its restored origin lacks, and will skip new ones. "
            "Copy what you need, then restore the mirror too."
        )
    for follower in followers:
        label, origins = plan.label(follower.stream.key), ", ".join(each.saved.name for each in follower.origins)
        if plan.version >= NEW_ARCHIVES:
            yield f"Stream {label} gets opt_start_seq for {origins}, so that it does not copy messages twice."
        else:
            yield f"Stream {label} skips new messages of {origins} up to the sequence that it has copied already."
    for step in plan.streams:
        saved = step.saved
        if step.action.changes and saved.method != "definition" and saved.config.get("mirror"):
            origins_ = [steps[key] for key in index.origins(saved.account, saved.config) if key in steps]
            if any(each.action.changes and each.saved.last_seq < saved.last_seq for each in origins_):
                yield f"Mirror {plan.label(saved.key)} was saved ahead of its origin, and can skip new messages."
        if step.action.changes and step.existing is not None:
            own = {each.name for each in saved.consumers}
            if lost := [each.name for each in step.existing.consumers if each.is_durable and each.name not in own]:
                yield f"Stream {plan.label(saved.key)} loses consumers that are not in the backup: {', '.join(lost)}."
