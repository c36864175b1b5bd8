"""Batches of repair steps, which share one login and are verified by one diagnosis."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

from symphony_doctor.changes.jetstream import ledger
from symphony_doctor.changes.jetstream.concurrency import AT_ONCE
from symphony_doctor.model.action import Access, Action, ActionStep
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.finding import Risk
from symphony_doctor.model.plan import PlannedStep

_MAX_BATCH_STEPS = 100
"""Maximum steps in one batch, because a temporary user is valid for only some minutes."""

_MAX_SCALING_STEPS = 1000
"""Maximum streams in one scaling batch. Its user lasts longer, and each diagnosis between batches reads all streams."""

_MAX_SUBJECTS = 8
"""Maximum subjects that the permissions of a temporary user list without wildcards."""

_SMALL_STREAM_BYTES = 1_000_000


def batches(steps: Iterable[PlannedStep], actions: Mapping[str, Action]) -> list[list[PlannedStep]]:
    """Group the steps that can be verified together: safe ones with the same action, account and cause.

    Every other step is alone in its batch. The batches are in the order of their first steps.
    """
    all_batches: list[list[PlannedStep]] = []
    # the batch that is being filled, by action, account and ID of the root cause
    open_batches: dict[tuple[str, str | None, str | None], list[PlannedStep]] = {}
    for planned in steps:
        step = planned.step
        action = actions[step.action]
        if not _can_share_batch(step, action):
            all_batches.append([planned])
            continue

        account = step.access.account if step.access else None
        key = (step.action, account, planned.cause)
        max_steps = _MAX_SCALING_STEPS if action.scales else _MAX_BATCH_STEPS
        batch = open_batches.get(key)
        if batch is None or len(batch) >= max_steps:
            batch = []
            all_batches.append(batch)
            open_batches[key] = batch
        batch.append(planned)
    return all_batches


def _can_share_batch(step: ActionStep, action: Action) -> bool:
    """Tell whether the verification of a step can wait until similar steps are applied too.

    It must be safe. It must also work through a NATS login (``access``), or take effect only at a later restart
    (``waits``), or belong to an action that permits batches. So may edits: a finding can need one on each node.
    """
    if step.risk is not Risk.SAFE:
        return False
    return step.access is not None or step.waits or action.is_batchable or action.edits_configuration


def scaled_at_once(batch: Iterable[PlannedStep], cluster: Cluster) -> int:
    """Return how many streams to scale concurrently.

    Small streams mostly wait for timers. So the usual limit ``AT_ONCE`` is doubled, unless more than that many large
    streams could then be copied at once.
    """
    large_streams = 0
    for planned in batch:
        stream = cluster.stream(planned.step["account"], planned.step["stream"])
        state = stream.state if stream else None
        # an unknown size counts as large
        if state is None or state.stored_bytes > _SMALL_STREAM_BYTES:
            large_streams += 1
    return AT_ONCE if large_streams > AT_ONCE else 2 * AT_ONCE


def merge_access(accesses: Sequence[Access]) -> Access:
    """Merge the permissions of several steps of one account. For many streams, wildcards replace their names."""
    all_subjects: list[str] = []
    for access in accesses:
        all_subjects.extend(access.publish)
    subjects = tuple(dict.fromkeys(all_subjects))
    if len(subjects) > _MAX_SUBJECTS:
        # the subjects go into the user's JWT, which must fit into the server's max_control_line
        subjects = tuple(dict.fromkeys(_with_stream_wildcard(subject) for subject in subjects))
    return Access(accesses[0].account, subjects)


def _with_stream_wildcard(subject: str) -> str:
    """Replace the stream name in an API subject by ``*``. It is the last token, or the one before a final ``.*``.

    The subject for account information names no stream, and stays unchanged.
    """
    if subject == ledger.ACCOUNT_INFO:
        return subject
    consumer_wildcard = ".*" if subject.endswith(".*") else ""
    prefix, _, _stream = subject.removesuffix(".*").rpartition(".")
    return f"{prefix}.*{consumer_wildcard}"
