"""Batches of repair steps, which share one login and are verified by one diagnosis."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

from symphony_doctor.jetstream import ledger
from symphony_doctor.jetstream.concurrency import AT_ONCE
from symphony_doctor.model.action import Access, Action
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.finding import Risk
from symphony_doctor.model.plan import PlannedStep

_MAX_BATCH_STEPS = 100
"""Maximum steps in one batch, because a temporary user is valid for only some minutes."""

_MAX_STREAMS = 1000
"""Maximum streams in one scaling batch. Its user lasts longer, and each diagnosis between batches reads all streams."""

_MAX_SUBJECTS = 8

_SMALL_BYTES = 1_000_000


def batches(steps: Iterable[PlannedStep], actions: Mapping[str, Action]) -> list[list[PlannedStep]]:
    """Group the steps that can be verified together: safe ones with the same action, account and cause."""
    found: list[list[PlannedStep]] = []
    open_: dict[tuple[str, str | None, str | None], list[PlannedStep]] = {}
    for planned in steps:
        step = planned.step
        action = actions[step.action]
        key = step.action, step.access.account if step.access else None, planned.cause
        can_wait = step.risk is Risk.SAFE and (step.access is not None or step.waits or action.is_batchable)
        batch = open_.get(key) if can_wait else None
        if batch is None or len(batch) >= (_MAX_STREAMS if action.scales else _MAX_BATCH_STEPS):
            batch = []
            found.append(batch)
            if can_wait:
                open_[key] = batch
        batch.append(planned)
    return found


def scaled_at_once(batch: Iterable[PlannedStep], cluster: Cluster) -> int:
    """Return how many streams to scale concurrently. Small ones mostly wait for timers, so more of them fit."""
    streams = (cluster.stream(each.step["account"], each.step["stream"]) for each in batch)
    large = sum(not each or not each.state or each.state.stored_bytes > _SMALL_BYTES for each in streams)
    return AT_ONCE if large > AT_ONCE else 2 * AT_ONCE


def merge_access(every: Sequence[Access]) -> Access:
    """Merge the permissions of several steps of one account. For many streams, wildcards replace their names."""
    subjects = tuple(dict.fromkeys(subject for each in every for subject in each.publish))
    if len(subjects) > _MAX_SUBJECTS:
        # a server accepts no login that is longer than a control line
        subjects = tuple(dict.fromkeys(map(_of_any_stream, subjects)))
    return Access(every[0].account, subjects)


def _of_any_stream(subject: str) -> str:
    if subject == ledger.ACCOUNT_INFO:
        return subject
    request = subject.removesuffix(".*")
    return f"{request.rpartition('.')[0]}.*{subject.removeprefix(request)}"
