"""Reasons to refuse a repair step, worded once for reports and repairs."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import islice
from typing import Final

from symphony_doctor.model.command import Operation
from symphony_doctor.model.copies import DiscardCost, ReplicaConflict
from symphony_doctor.model.finding import Remedy
from symphony_doctor.model.policy import SYSTEM_BUCKETS
from symphony_doctor.model.steps import AnyStep
from symphony_doctor.model.words import join_names, plural
from symphony_doctor.safety.prediction import Danger, Forecast, PossibleLoss, PredictedLoss
from symphony_doctor.safety.second_copies import UNKNOWN_SECOND_COPIES

_MAX_NAMED_STREAMS: Final = 3
"""Streams whose numbers a remedy shows."""


def nodes_by_operation_of(steps: Iterable[AnyStep]) -> dict[Operation, tuple[str, ...]]:
    """Return the nodes that some steps start, stop, remove and so on, by operation, for a forecast of data loss.

    A step that ``is_prepared`` is skipped: earlier steps save its data, so the present state does not apply to it.
    """
    nodes_by_operation: dict[Operation, list[str]] = {}
    for step in steps:
        if step.operation is not None and step.subject is not None and not step.is_prepared:
            nodes_by_operation.setdefault(step.operation, []).append(step.subject)
    return {operation: tuple(dict.fromkeys(names)) for operation, names in nodes_by_operation.items()}


def refusal(operation: Operation, loss: PredictedLoss) -> str:
    """Return the message that refuses a step."""
    return f"Do not {operation} {loss.node} yet: {describe_risk(loss)}"


def refusal_of_forecast(operation: Operation, forecast: Forecast) -> str:
    """Return the reason why a step must not be taken yet; empty only if it is known to be safe.

    A certain loss, which comes first in the risks, gives a refusal. Possible losses give an instruction to verify.
    """
    risks = forecast.risks
    if not risks:
        return ""
    first_risk = risks[0]
    if isinstance(first_risk, PredictedLoss):
        return refusal(operation, first_risk)
    return " ".join(f"First {task[0].lower()}{task[1:]}." for task in preconditions(operation, forecast))


def describe_risk(loss: PredictedLoss | PossibleLoss) -> str:
    """Describe the loss that a step would cause, or the missing evidence for a possible loss."""
    if isinstance(loss, PossibleLoss):
        return f"a loss of data cannot be excluded ({loss.missing.why})"
    if len(loss.streams) == 1:
        streams = f"stream {loss.streams[0].name}"
        pronoun = "it"
    else:
        streams = f"{len(loss.streams)} streams"
        pronoun = "them"
    return {
        Danger.UNASSIGNED: f"the server would delete {streams}",
        Danger.EMPTY_MAJORITY: "nodes with empty stores would outvote the only copy of the data",
        Danger.LAST_COPY: f"{streams} would be lost",
        Danger.STORE_CHANGE: "the server would start with a different store",
        Danger.STORE_GONE: "its store has vanished, and a plain restart can lose messages",
        Danger.RENAME: f"the server would start under a different name, and {streams} would be lost",
        Danger.FILES_GONE: f"it leads {streams} but has no files for {pronoun}",
        Danger.OTHER_HISTORY: f"a replica with different messages could replace {streams}",
        Danger.SEPARATION: "it would leave the cluster, because its nats.config was changed",
        Danger.SECOND_COPY: f"the server would delete its second copy of {streams}, made under another node's name, "
        "unless you move that copy out of its store while it is stopped",
        Danger.UNFINISHED_COPY: "the copy of a store to it is not complete",
        Danger.OTHER_IDENTITY: "its files have another identity than its data",
        Danger.LOCKOUT: f"the operator JWT in its nats.config does not trust the owners of {streams}",
    }[loss.danger]


def preconditions(operation: Operation, forecast: Forecast, *, may_be_unformed: bool = False) -> tuple[str, ...]:
    """Return what a person must verify by hand before a step whose ``forecast`` cannot exclude a loss of data.

    The forecast lists the nodes about which evidence is missing. One task covers the nodes that once ran under
    another node's name, and so may have a second copy of a stream. Another task covers all the other listed nodes.
    ``may_be_unformed`` means that the stores which were read are blank, so that those nodes may have run alone so far.
    """
    renamed_nodes = [node for node, missing in forecast.unknown if missing == UNKNOWN_SECOND_COPIES]
    other_nodes = ", ".join(
        dict.fromkeys(node for node, missing in forecast.unknown if missing != UNKNOWN_SECOND_COPIES)
    )
    tasks = []
    if renamed_nodes:
        tasks.append(
            f"Make sure that no stream with one replica has a second copy on {join_names(renamed_nodes)}, made under "
            "another node's name: the start deletes it"
        )
    if other_nodes:
        tasks.append(_task_for_unknown_data(operation, other_nodes))
    if other_nodes and may_be_unformed and operation is Operation.START:
        tasks.append("Do not start a node that has run as a single instance: it deletes its streams. Use `join`")
    return tuple(tasks)


def _task_for_unknown_data(operation: Operation, nodes: str) -> str:
    """Return what to verify on nodes with unknown data: a store before a start, else that they have no only copy."""
    if operation is Operation.START:
        return (
            f"Make sure that storage/jetstream on {nodes} is not empty; to new disks, copy the storage of a node "
            "with the data"
        )
    return f"Make sure that no stream has its only copy on {nodes}"


def copy_refusal(cost: DiscardCost) -> Remedy:
    """Return the refusal to discard replicas, because they have messages that the remaining ones lack."""
    nodes = join_names(dict.fromkeys(conflict.node for conflict in cost.conflicts))
    title = f"Keep the data of {nodes}, which has messages that would be lost"
    return Remedy(title, (), follow_ups=_comparison_tasks(cost.conflicts))


def copy_preconditions(cost: DiscardCost) -> tuple[str, ...]:
    """Return what to decide or verify before replicas of streams are discarded.

    ``cost.conflicts`` are the replicas with messages that the remaining ones lack. ``cost.unknown`` are the streams
    whose replicas could not be compared.
    """
    tasks: list[str] = []
    if cost.conflicts:
        nodes = join_names(dict.fromkeys(conflict.node for conflict in cost.conflicts))
        tasks += (*_comparison_tasks(cost.conflicts), f"Decide whether to give up messages of {nodes}")
    if cost.unknown:
        names = list(dict.fromkeys(stream.name for stream in cost.unknown))
        shown = names[:_MAX_NAMED_STREAMS]
        if len(names) > _MAX_NAMED_STREAMS:
            shown.append(f"{len(names) - _MAX_NAMED_STREAMS} more")
        tasks.append(
            f"Make sure that the copies that stay have all messages of {join_names(shown)}: the doctor could not "
            "compare them"
        )
    return tuple(tasks)


def _comparison_tasks(conflicts: Iterable[ReplicaConflict]) -> tuple[str, ...]:
    """Return tasks that ask a person to compare replicas, with the message counts of the discarded and the kept ones.

    There is one task for each of the first few streams, and one more that counts the rest.
    """
    # by account and stream name, phrases such as "5 messages up to 7 on node1"
    phrases_by_stream: dict[tuple[str, str], list[str]] = {}
    # system buckets last: they help least with the decision
    for conflict in sorted(conflicts, key=lambda conflict: conflict.stream.name in SYSTEM_BUCKETS):
        phrases = phrases_by_stream.setdefault((conflict.stream.account, conflict.stream.name), [])
        discarded = conflict.discarded.numbers if conflict.discarded else "an unknown number of messages"
        phrases.append(f"{discarded} on {conflict.node}")
        if conflict.kept is not None:
            phrases.append(f"{conflict.kept.numbers} on {conflict.kept.node}")
    tasks = [
        f"Compare the copies: {name} has {join_names(dict.fromkeys(phrases))}"
        for (_, name), phrases in islice(phrases_by_stream.items(), _MAX_NAMED_STREAMS)
    ]
    if len(phrases_by_stream) > _MAX_NAMED_STREAMS:
        tasks.append(f"Compare those of {plural(len(phrases_by_stream) - _MAX_NAMED_STREAMS, 'more stream')}")
    return tuple(tasks)
