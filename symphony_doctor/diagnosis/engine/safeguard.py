"""Keeps remedies from destroying data: a step is shown only where the prediction and the copies allow it.

Repairs take their remedies from the report, so this is the one guard for printed and applied steps.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from functools import cache

from msgspec.structs import replace

from symphony_doctor.diagnosis.engine.gating import COMING_BACK, Gating
from symphony_doctor.legacy.commands import with_procedure
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import Operation
from symphony_doctor.model.copies import ClusterReplicas
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.finding import Blocker, Remedy, Risk, with_precondition, without_steps
from symphony_doctor.model.report import ReportedFinding
from symphony_doctor.model.steps import Edit
from symphony_doctor.model.words import join_names
from symphony_doctor.remedies.shared_restart import without_restart
from symphony_doctor.safety.gate import RefusalKind, causes_of
from symphony_doctor.safety.lost_machines import peers_to_start_first
from symphony_doctor.safety.preconditions import check_preconditions
from symphony_doctor.safety.prediction import PredictedLoss, Prediction
from symphony_doctor.safety.refusal import (
    copy_preconditions,
    copy_refusal,
    nodes_by_operation_of,
    preconditions,
    refusal,
)


def safeguard(
    findings: Iterable[ReportedFinding], cluster: Cluster, protecting: Collection[str], starting: Collection[str] = ()
) -> tuple[ReportedFinding, ...]:
    """Return the findings with remedies that are safe in the present state of the cluster.

    A remedy that would destroy data is replaced by what must happen or be known first, and the gate judges each stop.
    ``protecting`` are the codes of the checks that warn of a loss: a refused remedy refers to their findings, which
    have the safe procedures. ``starting`` are the codes of the checks whose remedies let a node start and rejoin.

    The gate is the rule that a node may stop only if the cluster keeps its quorum and data.
    """
    all_findings = tuple(findings)
    prediction = Prediction(cluster)
    copies = ClusterReplicas(cluster)
    protecting_code_by_node: dict[str, str] = {}
    for item in all_findings:
        if item.code in protecting:
            for name in item.finding.nodes:
                protecting_code_by_node.setdefault(name, item.code)

    @cache
    def gating_without(code: str) -> Gating:
        # the remedies of a check repair the faults that it declares
        other_faults = tuple(fault for fault in cluster.start_faults if fault.code != code)
        return Gating(replace(cluster, start_faults=other_faults))

    @cache  # thousands of findings can have the same remedy
    def make_safe(remedy: Remedy, declaring_code: str, *, repairs_start: bool) -> Remedy:
        # each step returns the remedy unchanged, with added preconditions, or as a refusal
        remedy = _without_edit_of_symphony_setting(with_procedure(remedy), cluster)
        remedy = _with_preconditions_checked(remedy, cluster)
        remedy = _with_copies_kept(remedy, copies)
        remedy = _with_prediction_checked(remedy, prediction, protecting_code_by_node)
        remedy = _with_data_started_first(remedy, cluster)
        # the gate refuses to stop a node that could not start again, for its configuration or certificate. A remedy
        # that repairs exactly that is exempt from these two grounds
        repaired_grounds = COMING_BACK if repairs_start else ()
        return gating_without(declaring_code).remedy(remedy, repaired_grounds)

    declaring_codes = {fault.code for fault in cluster.start_faults}
    safe_findings = []
    for item in all_findings:
        declaring_code = item.code if item.code in declaring_codes else ""
        repairs_start = item.code in starting
        remedies = (make_safe(remedy, declaring_code, repairs_start=repairs_start) for remedy in item.finding.remedies)
        safe_findings.append(item.with_remedies(remedies))
    return tuple(safe_findings)


def _without_edit_of_symphony_setting(remedy: Remedy, cluster: Cluster) -> Remedy:
    """Replace a remedy that edits a setting in nats.config by a hint, if the server does not get it from there."""
    for step in remedy.procedure:
        if not isinstance(step, Edit) or step.change is None or "nats.config" not in step.files:
            continue
        node = cluster.node(step.node or "")
        config = node.nats_config if node is not None else None
        if isinstance(config, Seen) and config.value.is_set_by_symphony(step.change.key):
            title = (
                f"Look for {step.change.key} in symphony.config and in the environment of {step.node}: "
                "Symphony does not take it from nats.config"
            )
            return Remedy(title, (), refused_action=remedy.action)
    return remedy


def _with_preconditions_checked(remedy: Remedy, cluster: Cluster) -> Remedy:
    """Replace a remedy by a refusal if the evidence shows that something which its steps need is missing."""
    premises = check_preconditions(cluster, remedy.procedure)
    if premises.failed_precondition:
        reason = f"This repair is not possible while {premises.failed_precondition}"
        return without_steps(remedy, Blocker((reason,), premises.causes), remedy.action)
    return replace(remedy, procedure=premises.steps)


def _with_copies_kept(remedy: Remedy, copies: ClusterReplicas) -> Remedy:
    """Keep a remedy from discarding a replica that has messages which the remaining replicas may lack.

    If it would only lose messages, the remedy is refused. If each side may have messages that the other lacks, or the
    replicas cannot be compared, the operator must choose: the remedy becomes a destructive one that a person confirms.
    """
    cost = copies.cost(step.discards for step in remedy.procedure if step.discards is not None)
    if cost.is_free:
        return remedy
    if cost.conflicts and not cost.is_choice:
        return replace(copy_refusal(cost), refused_action=remedy.action)
    # the automatic action and its parameters are removed, because an action would set its own risk;
    # the steps that remain are destructive, and need a confirmation by name
    return replace(
        with_precondition(remedy, *copy_preconditions(cost)),
        risk=Risk.DESTRUCTIVE,
        action=None,
        parameters=(),
        refused_action=remedy.action,
    )


def _with_data_started_first(remedy: Remedy, cluster: Cluster) -> Remedy:
    """Add a precondition to a remedy that starts an empty node while nodes with data are down, as ``fix`` does too."""
    started_nodes: set[str] = set()
    for name in nodes_by_operation_of(remedy.procedure).get(Operation.START, ()):
        node = cluster.node(name)
        nodes_with_data = peers_to_start_first(cluster, node) if node is not None else []
        if still_down := [peer for peer in nodes_with_data if peer not in started_nodes]:
            reason = "it has no data, and could outvote the copies there"
            return with_precondition(
                remedy, f"Do not start {name} before the return of {join_names(still_down)}: {reason}"
            )
        started_nodes.add(name)
    return remedy


def _with_prediction_checked(
    remedy: Remedy, prediction: Prediction, protecting_code_by_node: Mapping[str, str]
) -> Remedy:
    """Refuse a remedy whose start, restart or removal of a node is predicted to lose data.

    If the loss is only possible, the remedy gets preconditions instead. The first risk decides. A refusal refers to the
    finding with the safe procedure for that node, by its code in ``protecting_code_by_node``.

    A refused remedy keeps its title or the reason, but has no commands. If it is an edit with a restart, only the
    restart is refused.
    """
    for operation, nodes in nodes_by_operation_of(remedy.procedure).items():
        forecast = prediction.forecast(operation, nodes)
        # certain losses come before possible ones
        first_risk = next(iter(forecast.risks), None)
        if first_risk is None:
            continue
        if not isinstance(first_risk, PredictedLoss):
            tasks = preconditions(operation, forecast, may_be_unformed=prediction.has_only_blank_stores)
            return with_precondition(remedy, *tasks)
        is_known_node = first_risk.node in prediction.node_names
        # the reason should have the name that the operator knows
        name = first_risk.node if is_known_node else prediction.peer_name(first_risk.node)
        reason = refusal(operation, replace(first_risk, node=name))
        # this title is set only for an edit that a restart follows
        if remedy.without_restart:
            # the edit stays, because it can be what makes the restart safe
            blocker = Blocker((reason,), causes_of(RefusalKind.NEXT_START, name))
            return without_steps(without_restart(remedy), blocker, remedy.action)
        code = protecting_code_by_node.get(name) or protecting_code_by_node.get(first_risk.node, "")
        # the reason stays beside the code, because `why` shows one finding alone
        return Remedy(reason, (), refused_action=remedy.action, after=(code,) if code else ())
    return remedy
