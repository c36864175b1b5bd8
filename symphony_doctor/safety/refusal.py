"""Reasons to refuse a repair step, worded once for reports and repairs."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from symphony_doctor.model.command import Operation
from symphony_doctor.model.copies import Conflict, Cost
from symphony_doctor.model.policy import SYSTEM_BUCKETS
from symphony_doctor.model.steps import AnyStep
from symphony_doctor.model.words import join_names
from symphony_doctor.safety.prediction import Danger, Forecast, Loss, PossibleLoss

_MAX_NAMED: Final = 3
"""Streams whose numbers a title shows."""


def operations(steps: Iterable[AnyStep]) -> dict[Operation, tuple[str, ...]]:
    """Return the nodes of each operation in some steps. Steps with ``is_prepared`` are skipped."""
    found: dict[Operation, dict[str, None]] = {}
    for step in steps:
        if step.operation is not None and step.subject is not None and not step.is_prepared:
            found.setdefault(step.operation, {})[step.subject] = None
    return {operation: tuple(names) for operation, names in found.items()}


def refusal(operation: Operation, loss: Loss, code: str | None = None) -> str:
    """Return the message that refuses a step, with the ``code`` of the check that has the safe procedure."""
    return f"Do not {operation} {loss.node} yet: {danger_words(loss)}" + (
        f". See {code} for the safe procedure" if code else ""
    )


def objection(operation: Operation, forecast: Forecast) -> str:
    """Return the reason why a step must not be taken yet; empty only if it is known to be safe."""
    for risk in forecast.risks:
        return refusal(operation, risk) if isinstance(risk, Loss) else condition(operation, forecast)
    return ""


def danger_words(loss: Loss | PossibleLoss) -> str:
    """Describe the loss that a step would cause, or the missing evidence for a possible loss."""
    if isinstance(loss, PossibleLoss):
        return f"a loss of data cannot be excluded ({loss.missing.why})"
    what = f"{len(loss.streams)} streams" if len(loss.streams) != 1 else f"stream {loss.streams[0].name}"
    return {
        Danger.UNASSIGNED: f"the server would delete {what}",
        Danger.EMPTY_MAJORITY: "nodes with empty stores would outvote the only copy of the data",
        Danger.LAST_COPY: f"{what} would be lost",
        Danger.STORE_CHANGE: "the server would start with a different store",
        Danger.STORE_GONE: "its store has vanished, and a plain restart can lose messages",
        Danger.RENAME: f"the server would start under a different name, and {what} would be lost",
        Danger.FILES_GONE: f"it leads {what} but has no files for {'them' if len(loss.streams) != 1 else 'it'}",
        Danger.OTHER_HISTORY: f"a replica with different messages could replace {what}",
        Danger.SEPARATION: "it would leave the cluster, because its nats.config was changed",
    }[loss.danger]


def condition(operation: Operation, forecast: Forecast) -> str:
    """Return the instruction to verify that a step with an unknown effect loses no data."""
    names = ", ".join(dict.fromkeys(risk.node for risk in forecast.risks))
    if operation is Operation.START:
        return (
            f"First make sure that storage/jetstream on {names} is not empty. If its disks are new, copy the storage "
            "of a node with the data to it before the start."
        )
    return f"First make sure that no stream has its only copy on {names}."


def copy_refusal(cost: Cost) -> str:
    """Return the message that refuses to discard copies whose replacements lack messages."""
    nodes = join_names(dict.fromkeys(each.node for each in cost.conflicts))
    return f"Keep the data of {nodes}. It has messages that would be lost. {_numbers(cost.conflicts)}"


def copy_condition(cost: Cost) -> str:
    """Return the instruction to decide or verify before copies are discarded, with their message counts."""
    sentences = []
    if cost.conflicts:
        nodes = join_names(dict.fromkeys(each.node for each in cost.conflicts))
        sentences.append(f"First decide whether to give up messages of {nodes}. {_numbers(cost.conflicts)}.")
    if cost.unknown:
        names = [*dict.fromkeys(each.name for each in cost.unknown)]
        shown = names if len(names) <= _MAX_NAMED else [*names[:_MAX_NAMED], f"{len(names) - _MAX_NAMED} more"]
        sentences.append(
            f"First make sure that the copies that stay have all messages of {join_names(shown)}. The doctor could "
            "not compare them."
        )
    return " ".join(sentences)


def _numbers(conflicts: Iterable[Conflict]) -> str:
    by_stream: dict[tuple[str, str], dict[str, None]] = {}
    # system buckets last: they help least with the decision
    for each in sorted(conflicts, key=lambda each: each.stream.name in SYSTEM_BUCKETS):
        copies = by_stream.setdefault((each.stream.account, each.stream.name), {})
        copies[f"{each.discarded.numbers if each.discarded else 'an unknown number of messages'} on {each.node}"] = None
        if each.kept is not None:
            copies[f"{each.kept.numbers} on {each.kept.node}"] = None
    sentences = [f"{name} has {join_names(copies)}" for (_, name), copies in [*by_stream.items()][:_MAX_NAMED]]
    if len(by_stream) > _MAX_NAMED:
        sentences.append(f"Other streams with such messages: {len(by_stream) - _MAX_NAMED}")
    return ". ".join(sentences)
