"""The planning of repairs from a report and a snapshot. It is pure: the same evidence gives the same plan."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from symphony_doctor.changes.repairs.actions.procedure import is_procedure, parameters_of
from symphony_doctor.changes.session.access import RepairAccess, missing_credentials
from symphony_doctor.legacy.commands import to_typed_steps
from symphony_doctor.model.action import PROCEDURE, Action, ActionStep, Refusal
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import Operation
from symphony_doctor.model.container_files import is_in_container, why_unchangeable
from symphony_doctor.model.copy_comparison import without_numbers
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.finding import Causes, Remedy, Risk
from symphony_doctor.model.keys import push_cost
from symphony_doctor.model.lookup import by_key
from symphony_doctor.model.offers import node_options
from symphony_doctor.model.plan import PlannedStep, RefusedStep, RepairPlan
from symphony_doctor.model.report import Report, ReportedFinding
from symphony_doctor.model.steps import AnyStep, Edit
from symphony_doctor.remedies.render import RemedyRenderer
from symphony_doctor.safety.gate import NODE_DOWN, OTHER_IDENTITY
from symphony_doctor.safety.prediction import Prediction
from symphony_doctor.safety.preflight import PreflightVerdict, ReplicaChange, preflight
from symphony_doctor.safety.refusal import nodes_by_operation_of, refusal_of_forecast
from symphony_doctor.safety.room import Room
from symphony_doctor.sources.remote.host import split_location

_RISK_RANKS = {Risk.SAFE: 0, Risk.DISRUPTIVE: 1, Risk.DESTRUCTIVE: 2}


class _Repair(NamedTuple):
    """The steps that repair one finding. ``root_id`` is its root cause, which can be the finding itself."""

    reported: ReportedFinding
    root_id: str
    steps: tuple[ActionStep, ...]


def make_plan(
    name: str,
    report: Report,
    cluster: Cluster,
    actions: Iterable[Action],
    repair_access: RepairAccess,
    *,
    extra: Mapping[str, str] | None = None,
) -> RepairPlan:
    """Plan the repair of each finding that the doctor can repair: causes before symptoms, and safer repairs first.

    A symptom is a finding that another one explains. It is not planned if the repair of its cause is refused, is
    destructive or waits for a restart. ``name`` becomes the id of the plan. ``extra`` are parameters from the user for
    all actions, such as the lost nodes.
    """
    actions_by_name = {action.name: action for action in actions}
    repairs, refusals = _plan_findings(report, cluster, actions_by_name, repair_access, extra or {})
    repairs, refusals_for_room = _fit_into_room(repairs, cluster, actions_by_name)
    steps = _number_steps(name, _sorted_by_risk(repairs, report))
    return RepairPlan(name, steps, (*refusals, *refusals_for_room))


def _plan_findings(
    report: Report,
    cluster: Cluster,
    actions: Mapping[str, Action],
    repair_access: RepairAccess,
    extra: Mapping[str, str],
) -> tuple[list[_Repair], list[RefusedStep]]:
    """Return the accepted repairs, and the root causes whose repair is refused.

    The report lists each root cause before its symptoms. A symptom can only be repaired once its cause is gone, so
    it is planned only if the repair of its root cause takes effect at once. ``extra`` are parameters from the user
    for all actions.
    """
    root_ids = _root_cause_ids(report)
    repairs: list[_Repair] = []
    refusals: list[RefusedStep] = []
    repaired_at_once: set[str] = set()
    steps_of_root: dict[str, tuple[ActionStep, ...]] = {}
    prediction = Prediction(cluster)
    for reported in report.findings:
        root_id = root_ids[reported.id]
        is_root = root_id == reported.id
        if not is_root and root_id not in repaired_at_once:
            continue
        steps = repair_of(reported, cluster, actions, repair_access, extra, prediction)
        if isinstance(steps, RefusedStep):
            if is_root:
                refusals.append(steps)
            continue
        if not _adds_work(steps, steps_of_root.get(root_id)):
            continue
        repairs.append(_Repair(reported, root_id, steps))
        steps_of_root.setdefault(root_id, steps)
        if _takes_effect_at_once(steps):
            repaired_at_once.add(reported.id)
    return repairs, refusals


def _root_cause_ids(report: Report) -> dict[str, str]:
    """Return the id of each finding's root cause, by the id of the finding. A root cause has its own id."""
    findings = {reported.id: reported for reported in report.findings}
    return {reported.id: _root_cause_id(reported, findings) for reported in report.findings}


def _adds_work(steps: tuple[ActionStep, ...], steps_of_cause: tuple[ActionStep, ...] | None) -> bool:
    """Tell whether a repair has steps, and these differ from the steps that are planned for its root cause.

    A symptom can have the same remedy as its cause, and that remedy must run only once.
    """
    return bool(steps) and steps != steps_of_cause


def _takes_effect_at_once(steps: Iterable[ActionStep]) -> bool:
    """Tell whether none of the steps of a repair waits for a restart or is destructive."""
    return not any(step.waits or step.risk is Risk.DESTRUCTIVE for step in steps)


def _root_cause_id(reported: ReportedFinding, findings: Mapping[str, ReportedFinding]) -> str:
    """Follow the causes of a finding as far as ``findings`` has them, or until they repeat. Return the last ID."""
    visited: set[str] = set()
    current = reported
    while current.id not in visited:
        visited.add(current.id)
        if current.cause is None or current.cause not in findings:
            break
        current = findings[current.cause]
    return current.id


def _fit_into_room(
    repairs: Sequence[_Repair], cluster: Cluster, actions: Mapping[str, Action]
) -> tuple[list[_Repair], list[RefusedStep]]:
    """Drop the repairs whose new replicas lack room on the servers or in their account, and those of their symptoms.

    Return the remaining repairs, and a refusal for each step that does not fit.
    """
    all_steps: list[ActionStep] = []
    for repair in repairs:
        all_steps.extend(repair.steps)
    shortage_by_step = lack_of_room(all_steps, cluster, actions)

    refusals: list[RefusedStep] = []
    for reported, _, steps in repairs:
        refusals.extend(
            refuse_finding(reported, shortage_by_step[step], step.action) for step in steps if step in shortage_by_step
        )
    refused_ids = {refusal.finding for refusal in refusals}
    fitting = [repair for repair in repairs if refused_ids.isdisjoint((repair.reported.id, repair.root_id))]
    return fitting, refusals


def _sorted_by_risk(repairs: Sequence[_Repair], report: Report) -> list[_Repair]:
    """Sort repairs by the riskiest step for their root cause, safest first, and then as in the report."""
    risk_ranks = {}
    for repair in repairs:
        risk_ranks[repair.reported.id] = max(_RISK_RANKS[step.risk] for step in repair.steps)
    positions = {reported.id: position for position, reported in enumerate(report.findings)}
    return sorted(repairs, key=lambda repair: (risk_ranks.get(repair.root_id, 0), positions[repair.reported.id]))


def _number_steps(plan_name: str, repairs: Iterable[_Repair]) -> tuple[PlannedStep, ...]:
    """Return the steps of all repairs with their findings, and with the ids ``NAME-1``, ``NAME-2`` and so on."""
    numbered: list[PlannedStep] = []
    for reported, root_id, steps in repairs:
        problem = reported.finding.title
        if is_choice(reported):
            problem = f"{problem}. The repair is your decision"
        cause = None if root_id == reported.id else root_id
        for step in steps:
            planned = PlannedStep(
                id=f"{plan_name}-{len(numbered) + 1}",
                finding=reported.id,
                code=reported.code,
                problem=problem,
                step=step,
                cause=cause,
            )
            numbered.append(planned)
    return tuple(numbered)


def refuse_finding(
    reported: ReportedFinding, reason: str, action: str = "", causes: Causes = frozenset()
) -> RefusedStep:
    """Return the entry of a plan that explains why a finding is not repaired."""
    return RefusedStep(reported.id, reported.code, reported.finding.title, action, reason, causes)


def refuse_step(planned: PlannedStep, reason: str) -> RefusedStep:
    """Return the entry of a plan that explains why a step was taken out of it again."""
    return RefusedStep(finding=planned.finding, code=planned.code, problem=planned.problem, action="", reason=reason)


def lack_of_room(steps: Iterable[ActionStep], cluster: Cluster, actions: Mapping[str, Action]) -> dict[ActionStep, str]:
    """Return the scaling steps for whose replicas the cluster has no room, each with the reason.

    The streams are judged one after another, and each one that fits leaves less room for the next.
    """
    scaling_steps = [step for step in steps if actions[step.action].scales]
    if not scaling_steps:
        return {}
    steps_by_stream = by_key(((step["account"], step["stream"]), step) for step in scaling_steps)
    room = Room.of_cluster(cluster)

    shortages = {}
    for result in preflight(room, _replica_changes(room, steps_by_stream)):
        stream = result.change.stream
        for step in steps_by_stream[stream.account, stream.name]:
            if _rules_out(result, step):
                shortages[step] = result.reason
    return shortages


def _replica_changes(
    room: Room, steps_by_stream: Mapping[tuple[str, str], Sequence[ActionStep]]
) -> list[ReplicaChange]:
    """Return the replica count that the scaling steps want for each stream, with the buckets of Symphony first.

    If several steps scale one stream, the highest count wins. A stream is omitted if it already has that count, and
    each of its replicas is on a node.
    """
    changes = []
    for key in sorted(steps_by_stream, key=_symphony_buckets_first):
        stream = room.streams[key]
        replicas = max(int(step["replicas"]) for step in steps_by_stream[key])
        has_replicas_without_server = replicas > len(stream.nodes)
        if replicas != stream.replicas or has_replicas_without_server:
            changes.append(ReplicaChange(stream, replicas))
    return changes


def _rules_out(result: PreflightVerdict, step: ActionStep) -> bool:
    """Tell whether the ``result`` of the check for room forbids a scaling step.

    A provisional step was planned without the state of its stream, and is checked again once that state is known. So
    an unknown result does not forbid it yet.
    """
    return not result.fits and not (step.is_provisional and result.is_unknown)


def _symphony_buckets_first(account_and_stream: tuple[str, str]) -> int:
    """Return a sort key by which the buckets of Symphony get the room first, because it cannot work without them."""
    _, stream = account_and_stream
    return 0 if stream.startswith("KV_symphony_") else 1


def is_same_step(confirmed: ActionStep, fresh: ActionStep) -> bool:
    """Tell whether a step that was planned again is still the one that the operator has confirmed.

    A decision between copies of a stream shows their numbers of messages. It stays valid while clients write.
    """
    confirmed_lines = {without_numbers(line) for line in confirmed.lines}
    has_only_confirmed_lines = all(without_numbers(line) in confirmed_lines for line in fresh.lines)
    return has_only_confirmed_lines and replace(fresh, title=confirmed.title, parts=confirmed.parts) == confirmed


def first_remedy(reported: ReportedFinding) -> Remedy | None:
    """Return the preferred remedy of a finding: the one that rebuilds a node from its peers, else the first one."""
    if rebuild := _rebuild_of(reported):
        return rebuild
    if not reported.finding.remedies:
        return None
    remedy = reported.finding.remedies[0]
    # if several findings share their restarts, ``alone`` is the variant with only those that this finding needs
    return remedy.alone or remedy


def _rebuild_of(reported: ReportedFinding) -> Remedy | None:
    """Return the remedy that derives a node from its peers. A finding has one only if no smaller repair fits."""
    for remedy in reported.finding.remedies:
        if remedy.rebuilds:
            return remedy
    return None


def proposals(reported: ReportedFinding, value_of: str = "") -> list[Remedy]:
    """Return the remedies of a finding that the doctor tries in turn. The first rule that yields any applies.

    1. The remedies that copy the values of the node ``value_of``, which the user has named with ``--value-of``.
    2. The remedy that rebuilds a node from its peers.
    3. The remedies that the doctor can apply by itself.
    """
    # if several findings share their restarts, ``alone`` is the variant with only the restarts that this finding needs
    remedies = [remedy.alone or remedy for remedy in reported.finding.remedies]
    chosen = [remedy for remedy in remedies if value_of in remedy.values_of]
    if chosen:
        return chosen
    if rebuild := _rebuild_of(reported):
        return [rebuild]
    return _preferred_and_fallbacks(reported, remedies)


def _preferred_and_fallbacks(reported: ReportedFinding, remedies: Sequence[Remedy]) -> list[Remedy]:
    """Return the best remedy that the doctor can apply for a finding, followed by those to try if it is refused.

    A remedy that the operator must choose (``is_choice``) is never a fallback. So it is also dropped if the finding
    recommends a plain restart before it, unless the finding demands a decision from the operator in any case.
    """
    candidates = _automatic_remedies(remedies)
    if not candidates:
        return []
    preferred = candidates[0]
    fallbacks = [remedy for remedy in candidates[1:] if not remedy.is_choice]
    if preferred.is_choice and _follows_plain_restart(preferred, remedies) and not reported.finding.decision:
        return fallbacks
    return [preferred, *fallbacks]


def _follows_plain_restart(candidate: Remedy, remedies: Sequence[Remedy]) -> bool:
    """Tell whether the first of a finding's ``remedies`` restarts a node, and is not the ``candidate`` itself.

    Such a restart is never a candidate, because restarts are planned separately.
    """
    recommended = remedies[0]
    return candidate != recommended and any(step.operation for step in recommended.procedure)


def _automatic_remedies(remedies: Sequence[Remedy]) -> list[Remedy]:
    """Return the remedies that the doctor can try to apply, in this order of preference.

    1. The first remedy, if it names no action but is a procedure, whose steps the doctor executes itself.
    2. The first remedy that names an action, even one that its check has refused.
    3. The further remedies that name an action, if they are safe.
    """
    if not remedies:
        return []
    with_action = [remedy for remedy in remedies if remedy.action or remedy.refused_action]
    candidates = []
    if remedies[0] not in with_action and is_procedure(remedies[0]):
        candidates.append(remedies[0])
    if with_action:
        candidates.append(with_action[0])
        candidates.extend(remedy for remedy in with_action[1:] if remedy.risk is Risk.SAFE)
    return candidates


def is_choice(reported: ReportedFinding) -> bool:
    """Tell whether the repair of a finding is a decision of the operator."""
    return any(remedy.is_choice for remedy in proposals(reported))


def repair_of(
    reported: ReportedFinding,
    cluster: Cluster,
    actions: Mapping[str, Action],
    repair_access: RepairAccess,
    extra: Mapping[str, str],
    prediction: Prediction | None = None,
) -> tuple[ActionStep, ...] | RefusedStep:
    """Try the remedies of a finding in turn, and return the steps of the first one that is accepted.

    If all are refused, return one of the refusals. If the finding has no remedy to try, return no steps. ``extra``
    are parameters from the user for all actions. All findings of a plan share one ``prediction``.
    """
    refusals: list[RefusedStep] = []
    for remedy in proposals(reported, extra.get("value_of", "")):
        if remedy.refused_action is not None:
            # the action would destroy data, so no other remedy is tried
            reason = ". ".join(remedy.blockers[0].lines) if remedy.blockers else remedy.text
            refusals.append(refuse_finding(reported, reason, remedy.refused_action))
            break
        steps = steps_of(remedy, cluster, actions, repair_access, extra, prediction)
        if not isinstance(steps, Refusal):
            return steps
        refusals.append(refuse_finding(reported, steps.reason, remedy.action or PROCEDURE, steps.causes))
    return _refusal_to_report(refusals) if refusals else ()


def _refusal_to_report(refusals: Sequence[RefusedStep]) -> RefusedStep:
    """Return the first refusal of a remedy that names its own action, or else the first refusal of a procedure."""
    for refusal in refusals:
        if refusal.action != PROCEDURE:
            return refusal
    return refusals[0]


def steps_of(
    remedy: Remedy,
    cluster: Cluster,
    actions: Mapping[str, Action],
    repair_access: RepairAccess,
    extra: Mapping[str, str],
    prediction: Prediction | None = None,
) -> tuple[ActionStep, ...] | Refusal:
    """Return the steps for a remedy, with their side effects described, or the reason why it is refused.

    A remedy that names no action is planned by the generic action ``PROCEDURE``. Any remedy can be refused, in this
    order, for the state of the cluster, by its action, for missing access, or because a step endangers data.
    ``extra`` are parameters from the user; those of the remedy override them.
    """
    action = actions.get(remedy.action or PROCEDURE)
    if action is None:
        return Refusal(f"unknown action {remedy.action}")
    prediction = prediction or Prediction(cluster)
    steps = _plan_with_action(remedy, action, cluster, prediction, extra)
    if isinstance(steps, Refusal):
        return steps
    for step in steps:
        if reason := _why_no_access(step, remedy, cluster, repair_access):
            return Refusal(reason)

    accepted = []
    for step in steps:
        with_notes = _with_jwt_notes(step, actions.get(step.action), repair_access, cluster)
        with_costs = _with_costs_of_remedy(with_notes, remedy, prediction)
        if isinstance(with_costs, Refusal):
            return with_costs
        accepted.append(with_costs)
    return tuple(accepted)


def _plan_with_action(
    remedy: Remedy, action: Action, cluster: Cluster, prediction: Prediction, extra: Mapping[str, str]
) -> tuple[ActionStep, ...] | Refusal:
    """Let an action plan the steps for a remedy, unless the state of the cluster or its containers forbid that.

    A remedy that names no action is a procedure, whose own steps become the parameters of the action. ``extra`` are
    parameters from the user; those of the remedy override them.
    """
    if refusal := _refusal_for_cluster_state(action, prediction):
        return refusal
    if not remedy.action and (reason := _why_not_in_containers(remedy, cluster)):
        return Refusal(reason)
    parameters = dict(remedy.parameters) if remedy.action else parameters_of(remedy)
    return action.plan({**extra, **parameters}, cluster)


def _refusal_for_cluster_state(action: Action, prediction: Prediction) -> Refusal | None:
    """Refuse an action if the nodes have different identities, or if it needs a quorum that is lost or at risk.

    The refusal names the checks that report its cause, so that the operator knows what to repair first.
    """
    reason = prediction.refusal(needs_quorum=action.needs_quorum, repairs_identity=action.repairs_identity)
    if not reason:
        return None
    # if the action would be refused even without needing a quorum, the cause is the identity of the nodes
    is_about_identity = prediction.refusal(needs_quorum=False, repairs_identity=action.repairs_identity)
    return Refusal(reason, OTHER_IDENTITY if is_about_identity else NODE_DOWN)


def _with_costs_of_remedy(step: ActionStep, remedy: Remedy, prediction: Prediction) -> ActionStep | Refusal:
    """Add to a step what its stops and restarts cost, or refuse it if one of them endangers data.

    If the remedy names an action, that action runs instead of the remedy's own steps, so these cost nothing. Otherwise
    the step executes the remedy's procedure, and gets its costs and its parts.
    """
    if remedy.action:
        return _with_costs(step, prediction, ())
    with_costs = _with_costs(step, prediction, remedy.procedure)
    if isinstance(with_costs, Refusal):
        return with_costs
    return replace(with_costs, parts=remedy.parts)


def _why_no_access(step: ActionStep, remedy: Remedy, cluster: Cluster, repair_access: RepairAccess) -> str:
    """Return why the doctor cannot reach the files, the account or the services of a step; empty if it can."""
    if step.access is None:
        # a step without a NATS login works on files
        if reason := _why_no_file_access(step, remedy, cluster, repair_access):
            return reason
    elif not repair_access.can_log_in(step.access.account, cluster):
        return missing_credentials(step.access.account, cluster)

    # ``shells`` has only the nodes that the doctor may stop and start
    uncontrolled = [name for name in step.stops if name not in repair_access.shells]
    return _why_cannot_stop(uncontrolled, repair_access) if uncontrolled else ""


def _why_no_file_access(step: ActionStep, remedy: Remedy, cluster: Cluster, repair_access: RepairAccess) -> str:
    """Return why the doctor cannot change the file of a step, or read the node that it copies from; empty if it can."""
    edited_node = dict(step.parameters).get("node")
    source_node = dict(remedy.parameters).get("from")
    for name in (edited_node, source_node):
        if name is not None and not repair_access.has_files(name):
            return _why_files_unreachable(name, cluster)
    return _why_file_unchangeable(step, cluster)


def _with_jwt_notes(
    step: ActionStep, action: Action | None, repair_access: RepairAccess, cluster: Cluster
) -> ActionStep:
    """Add notes to a step's changes if it needs a temporary signing key, or pushes a JWT itself."""
    notes = []
    if step.access is not None and not repair_access.has_key(step.access.account, cluster):
        notes.append(f"account {step.access.account} gets a temporary signing key, which is removed afterwards")
        notes.extend(push_cost([step.access.account], cluster))
    elif action is not None and action.pushes_jwt:
        notes.extend(push_cost([step["account"]], cluster))
    return replace(step, changes=(*step.changes, *notes))


def _why_files_unreachable(name: str, cluster: Cluster) -> str:
    """Return the refusal for a node whose files the doctor cannot change, with the next thing to do."""
    node = cluster.node(name)
    if node is None or node.directory is None:
        return f"the files of {name} are not on this machine. Use {node_options()}, or run the doctor there"
    reason = f"the doctor does not change the files of {name} at {node.directory}"
    return f"{reason}. On that machine, run the commands of the finding, or the doctor"


def _why_file_unchangeable(step: ActionStep, cluster: Cluster) -> str:
    """Return why the file of a step cannot be changed in its container; empty if no reason is known."""
    parameters = dict(step.parameters)
    node = cluster.node(parameters.get("node", ""))
    _, path = split_location(parameters.get("path", ""))
    if node is None or not path:
        return ""
    if is_in_container(node) and isinstance(node.pod, Seen):
        return why_unchangeable(node.pod.value, path)
    return ""


def _why_not_in_containers(remedy: Remedy, cluster: Cluster) -> str:
    """Return why the steps of a remedy cannot be executed in the containers of their nodes; empty if they can.

    The reason can be unknown volumes, a file that cannot be changed in its volume, or files that a container would
    lose.
    """
    renderer = RemedyRenderer(cluster)
    for step in remedy.procedure:
        node = cluster.node(step.node or "")
        if node is None or not is_in_container(node):
            continue
        if not isinstance(node.pod, Seen):
            return f"the volumes of {node.name} are unknown: {node.pod.why}"
        if isinstance(step, Edit):
            for file in step.files:
                if reason := why_unchangeable(node.pod.value, renderer.path(node.name, file)):
                    return reason
    # the renderer follows the steps, and finds the files that they would lose
    return renderer.refusal(remedy.procedure)


def _why_cannot_stop(names: list[str], repair_access: RepairAccess) -> str:
    """Return the refusal for nodes that the repair must stop, with the option that is missing."""
    # without --restart no node has a shell; with it, only a node whose directory is known has one
    if not repair_access.shells:
        return "the repair stops nodes or their replicas. Use --restart"
    return f"the directory of {', '.join(sorted(names))} is missing. Use {node_options()}"


def _with_costs(step: ActionStep, prediction: Prediction, procedure: Iterable[AnyStep]) -> ActionStep | Refusal:
    """Add to a step's changes the streams that suffer when it stops, restarts or removes nodes.

    The operations are those of the step itself, of the commands that must follow it, and of the ``procedure`` that it
    executes. If one endangers data, refuse the step.
    """
    follow_up_steps = to_typed_steps(step.afterwards)
    nodes_by_operation = nodes_by_operation_of((*follow_up_steps, *procedure))
    if step.operation is not None:
        other_nodes = nodes_by_operation.get(step.operation, ())
        nodes_by_operation[step.operation] = (*other_nodes, *step.targets)
    costs = []
    for operation, nodes in nodes_by_operation.items():
        forecast = prediction.forecast(operation, nodes)
        if reason := refusal_of_forecast(operation, forecast):
            return Refusal(reason)
        streams = dict.fromkeys(stream.name for stream in prediction.affected(operation, nodes))
        if streams:
            is_permanent = operation in {Operation.REMOVE, Operation.REPLACE}
            effect = "lose a replica" if is_permanent else "cannot be used while the node restarts"
            costs.append(f"{effect}: {', '.join(streams)}")
    return replace(step, changes=(*step.changes, *costs))
