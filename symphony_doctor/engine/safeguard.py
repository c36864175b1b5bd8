"""Keeps remedies from destroying data: a step is shown only where the prediction and the copies allow it.

Repairs take their remedies from the report, so this is the one guard for printed and applied steps.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from functools import cache

from msgspec.structs import replace

from symphony_doctor.engine.gating import COMING_BACK, Gating
from symphony_doctor.legacy.commands import with_procedure
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import Operation
from symphony_doctor.model.copies import Copies
from symphony_doctor.model.finding import Blocker, Remedy, Risk, with_precondition, withheld
from symphony_doctor.model.report import ReportedFinding
from symphony_doctor.model.words import join_names
from symphony_doctor.safety.gate import Ground, causes_of
from symphony_doctor.safety.lost_machines import peers_to_start_first
from symphony_doctor.safety.prediction import Loss, Prediction
from symphony_doctor.safety.premises import check_premises
from symphony_doctor.safety.refusal import copy_preconditions, copy_refusal, operations, preconditions, refusal
from symphony_doctor.steps.shared_restart import without_restart


def safeguard(
    findings: Iterable[ReportedFinding], cluster: Cluster, protecting: Collection[str], starting: Collection[str] = ()
) -> tuple[ReportedFinding, ...]:
    """Replace each remedy that would destroy data by what must happen or be known first, and apply the gate.

    ``protecting`` are the codes of the checks that warn of a loss: their findings have the safe procedures.
    ``starting`` are those of the checks whose remedies let a node start and rejoin.
    """
    every = tuple(findings)
    prediction = Prediction(cluster)
    copies = Copies(cluster)
    gating = Gating(cluster)
    procedures = {name: each.code for each in reversed(every) if each.code in protecting for name in each.finding.nodes}

    @cache
    def checked(remedy: Remedy, *, repairs_start: bool) -> Remedy:
        possible = _with_true_premises(with_procedure(remedy), cluster)
        kept = _checked(_with_copies_kept(possible, copies), prediction, procedures)
        return gating.remedy(_with_data_started_first(kept, cluster), COMING_BACK if repairs_start else ())

    return tuple(
        each.with_remedies(checked(remedy, repairs_start=each.code in starting) for remedy in each.finding.remedies)
        for each in every
    )


def _with_true_premises(remedy: Remedy, cluster: Cluster) -> Remedy:
    """Withhold a remedy that needs something which the evidence shows to be missing."""
    premises = check_premises(cluster, remedy.procedure)
    if premises.false_premise:
        reason = f"This repair is not possible while {premises.false_premise}"
        return withheld(remedy, Blocker((reason,), premises.causes), remedy.action)
    return replace(remedy, procedure=premises.steps)


def _with_copies_kept(remedy: Remedy, copies: Copies) -> Remedy:
    """Let a remedy give up a copy only if the one that stays has all its messages, or if a person decides so."""
    cost = copies.cost(each.discards for each in remedy.procedure if each.discards is not None)
    if cost.is_free:
        return remedy
    if cost.conflicts and not cost.is_choice:
        return replace(copy_refusal(cost), refused_action=remedy.action)
    # a destructive procedure needs a confirmation by name; an action would set its own risk
    return replace(
        with_precondition(remedy, *copy_preconditions(cost)),
        risk=Risk.DESTRUCTIVE,
        action=None,
        parameters=(),
        refused_action=remedy.action,
    )


def _with_data_started_first(remedy: Remedy, cluster: Cluster) -> Remedy:
    """Put a condition before a remedy that starts an empty node while nodes with data are away, as ``fix`` has it."""
    started: set[str] = set()
    for name in operations(remedy.procedure).get(Operation.START, ()):
        node = cluster.node(name)
        holders = peers_to_start_first(cluster, node) if node is not None else []
        if away := [holder for holder in holders if holder not in started]:
            reason = "it has no data, and could outvote the copies there"
            return with_precondition(remedy, f"Do not start {name} before the return of {join_names(away)}: {reason}")
        started.add(name)
    return remedy


def _checked(remedy: Remedy, prediction: Prediction, procedures: Mapping[str, str]) -> Remedy:
    for operation, nodes in operations(remedy.procedure).items():
        forecast = prediction.forecast(operation, nodes)
        loss = next(iter(forecast.risks), None)
        if isinstance(loss, Loss):
            name = loss.node if loss.node in prediction.node_names else prediction.peer_name(loss.node)
            code = procedures.get(name) or procedures.get(loss.node, "")
            title = refusal(operation, replace(loss, node=name))
            if remedy.without_restart:
                # the edit can be what makes the restart safe
                blocker = Blocker((title,), causes_of(Ground.NEXT_START, name))
                return withheld(without_restart(remedy), blocker, remedy.action)
            # these words stay beside the code: `why` shows one finding alone
            return Remedy(title, (), refused_action=remedy.action, after=(code,) if code else ())
        if loss is not None:
            return with_precondition(remedy, *preconditions(operation, forecast))
    return remedy
