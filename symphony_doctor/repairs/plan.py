"""The planning of repairs from a report and a snapshot. It is pure: the same evidence gives the same plan."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from msgspec.structs import replace

from symphony_doctor.changes.access import RepairAccess, missing_credentials
from symphony_doctor.model.action import PROCEDURE, Action, Refusal, Step
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import Operation
from symphony_doctor.model.container_files import is_in_container, why_unchangeable
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.finding import Remedy, Risk
from symphony_doctor.model.keys import push_cost
from symphony_doctor.model.lookup import by_key
from symphony_doctor.model.plan import DeclinedStep, Plan, PlannedStep
from symphony_doctor.model.report import Report, ReportedFinding
from symphony_doctor.model.steps import AnyStep, Edit
from symphony_doctor.repairs.actions.procedure import is_procedure, parameters_of
from symphony_doctor.safety.prediction import Prediction
from symphony_doctor.safety.preflight import Change, preflight
from symphony_doctor.safety.refusal import objection, operations
from symphony_doctor.safety.room import Room
from symphony_doctor.sources.remote.host import split_location
from symphony_doctor.steps.earlier_commands import typed
from symphony_doctor.steps.render import Renderer

_RISKS = {Risk.SAFE: 0, Risk.DISRUPTIVE: 1, Risk.DESTRUCTIVE: 2}


def make_plan(
    name: str,
    report: Report,
    cluster: Cluster,
    actions: Iterable[Action],
    repair_access: RepairAccess,
    *,
    extra: Mapping[str, str] | None = None,
) -> Plan:
    """Plan the first action of each finding that has one: root causes first, then by ascending risk.

    A finding that another one explains is planned after its cause, and is skipped if it is gone by then. It is not
    planned if the repair of its cause waits for a person. ``extra`` are parameters from the user, such as the lost
    nodes.
    """
    by_name = {action.name: action for action in actions}
    by_id = {found.id: found for found in report.findings}
    roots = {found.id: _root_of(found, by_id) for found in report.findings}
    taken: list[tuple[ReportedFinding, tuple[Step, ...]]] = []
    declined: list[DeclinedStep] = []
    repaired: set[str] = set()
    steps_of_root: dict[str, tuple[Step, ...]] = {}
    for found in report.findings:
        root = roots[found.id]
        if root != found.id and root not in repaired:
            continue
        steps = repair_of(found, cluster, by_name, repair_access, extra or {})
        # a symptom can have the remedy of its cause, which must run only once
        if not steps or steps == steps_of_root.get(root):
            continue
        if isinstance(steps, DeclinedStep):
            # only root causes are listed as declined
            declined += [steps] if root == found.id else []
        else:
            taken.append((found, steps))
            steps_of_root.setdefault(root, steps)
            if not any(step.waits or step.risk is Risk.DESTRUCTIVE for step in steps):
                repaired.add(found.id)
    lacking = lack_of_room((step for _, steps in taken for step in steps), cluster, by_name)
    declined += (
        DeclinedStep(found.id, found.code, found.finding.title, step.action, lacking[step])
        for found, steps in taken
        for step in steps
        if step in lacking
    )
    refused = {found.id for found, steps in taken if not lacking.keys().isdisjoint(steps)}
    taken = [(found, steps) for found, steps in taken if refused.isdisjoint((found.id, roots[found.id]))]
    risk_of_root = {found.id: max(_RISKS[step.risk] for step in steps) for found, steps in taken}
    order = {found.id: at for at, found in enumerate(report.findings)}
    taken.sort(key=lambda item: (risk_of_root.get(roots[item[0].id], 0), order[item[0].id]))
    planned: list[PlannedStep] = []
    for found, steps in taken:
        problem = f"{found.finding.title}. The repair is your decision" if is_choice(found) else found.finding.title
        for step in steps:
            cause = roots[found.id] if roots[found.id] != found.id else None
            number = f"{name}-{len(planned) + 1}"
            planned.append(PlannedStep(number, found.id, found.code, problem, step, cause))
    return Plan(name, tuple(planned), tuple(declined))


def lack_of_room(steps: Iterable[Step], cluster: Cluster, actions: Mapping[str, Action]) -> dict[Step, str]:
    """Return the scaling steps that do not fit after the earlier ones, each with the reason."""
    by_stream = by_key(((step["account"], step["stream"]), step) for step in steps if actions[step.action].scales)
    if not by_stream:
        return {}
    room = Room.of_cluster(cluster)
    # Symphony cannot work without its own buckets, so they get the room first
    keys = sorted(by_stream, key=lambda key: not key[1].startswith("KV_symphony_"))
    changes = (Change(room.streams[key], max(int(each["replicas"]) for each in by_stream[key])) for key in keys)
    needed = [
        each for each in changes if each.replicas != each.stream.replicas or each.replicas > len(each.stream.nodes)
    ]
    return {
        step: verdict.reason
        for verdict in preflight(room, needed)
        if not verdict.fits
        for step in by_stream[verdict.change.stream.account, verdict.change.stream.name]
        if not (step.is_provisional and verdict.is_unknown)
    }


def first_remedy(found: ReportedFinding) -> Remedy | None:
    """Return the first remedy of a finding, with only its own restarts."""
    return _rebuild_of(found) or next((each.alone or each for each in found.finding.remedies), None)


def _rebuild_of(found: ReportedFinding) -> Remedy | None:
    """Return the rebuild among the remedies of a finding. It is there only if no smaller repair fits."""
    return next((remedy for remedy in found.finding.remedies if remedy.rebuilds), None)


def proposals(found: ReportedFinding, value_of: str = "") -> list[Remedy]:
    """Return the remedies to try in turn: the first one if it is a procedure, the first action, and safe actions."""
    remedies = [each.alone or each for each in found.finding.remedies]
    if chosen := [remedy for remedy in remedies if value_of in remedy.values_of]:
        return chosen
    if rebuild := _rebuild_of(found):
        return [rebuild]
    actions = [each for each in remedies if each.action or each.refused_action]
    procedures = [each for each in remedies[:1] if each not in actions and is_procedure(each)]
    every = [*procedures, *actions[:1], *(each for each in actions[1:] if each.risk is Risk.SAFE)]
    # never fall back from a repair or a restart to a remedy that the operator must choose
    restarts = remedies[:1] != every[:1] and any(step.operation for step in remedies[0].procedure)
    restarts &= not found.finding.decision  # then the restart is a choice too
    return [each for at, each in enumerate(every) if not (each.is_choice and (at or restarts))]


def is_choice(found: ReportedFinding) -> bool:
    """Tell whether the repair of a finding is a decision of the operator."""
    return any(each.is_choice for each in proposals(found))


def repair_of(
    found: ReportedFinding,
    cluster: Cluster,
    actions: Mapping[str, Action],
    repair_access: RepairAccess,
    extra: Mapping[str, str],
) -> tuple[Step, ...] | DeclinedStep:
    """Return the steps of the first remedy that is accepted, else the refusal of the first action."""
    refusals: list[tuple[str, str]] = []
    for remedy in proposals(found, extra.get("value_of", "")):
        if remedy.refused_action is not None:
            refusals.append((remedy.refused_action, remedy.title))
            break
        steps = steps_of(remedy, cluster, actions, repair_access, extra)
        if not isinstance(steps, Refusal):
            return steps
        refusals.append((remedy.action or PROCEDURE, steps.reason))
    if not refusals:
        return ()
    return DeclinedStep(found.id, found.code, found.finding.title, *min(refusals, key=lambda it: it[0] == PROCEDURE))


def steps_of(
    remedy: Remedy,
    cluster: Cluster,
    actions: Mapping[str, Action],
    repair_access: RepairAccess,
    extra: Mapping[str, str],
) -> tuple[Step, ...] | Refusal:
    """Return the steps for a remedy, or the reason why it is refused."""
    action = actions.get(remedy.action or PROCEDURE)
    if action is None:
        return Refusal(f"unknown action {remedy.action}")
    prediction = Prediction(cluster)
    obstacle = prediction.obstacle(needs_quorum=action.needs_quorum, repairs_identity=action.repairs_identity)
    obstacle = obstacle or ("" if remedy.action else _not_in_containers(remedy, cluster))
    if obstacle:
        return Refusal(obstacle)
    parameters = dict(remedy.parameters) if remedy.action else parameters_of(remedy)
    steps = action.plan({**extra, **parameters}, cluster)
    if isinstance(steps, Refusal):
        return steps
    for step in steps:
        if step.access is not None and not repair_access.can(step.access.account, cluster):
            return Refusal(missing_credentials(step.access.account, cluster))
        involved = (dict(step.parameters).get("node"), dict(remedy.parameters).get("from"))
        away = [name for name in involved if name is not None and not repair_access.has_files(name)]
        if step.access is None and away:
            return Refusal(_not_here(away[0], cluster))
        if step.access is None and (reason := _unchangeable(step, cluster)):
            return Refusal(reason)
        if uncontrolled := [name for name in step.stops if name not in repair_access.shells]:
            return Refusal(_not_controlled(uncontrolled, repair_access))
    steps = tuple(_with_key(step, actions.get(step.action), repair_access, cluster) for step in steps)
    judged = [_with_cost(step, prediction, () if remedy.action else remedy.procedure) for step in steps]
    refused = next((each for each in judged if isinstance(each, Refusal)), None)
    return refused or tuple(each for each in judged if isinstance(each, Step))


def _with_key(step: Step, action: Action | None, repair_access: RepairAccess, cluster: Cluster) -> Step:
    """Add notes to a step's changes if it needs a temporary signing key, or pushes a JWT itself."""
    if step.access is not None and not repair_access.has_key(step.access.account, cluster):
        note = f"account {step.access.account} gets a temporary signing key, which is removed afterwards"
        return replace(step, changes=(*step.changes, note, *push_cost([step.access.account], cluster)))
    pushed = [step["account"]] if action is not None and action.pushes_jwt else []
    return replace(step, changes=(*step.changes, *push_cost(pushed, cluster)))


def _not_here(name: str, cluster: Cluster) -> str:
    node = cluster.node(name)
    if node is None or node.directory is None:
        return f"the files of {name} are not on this machine. Use --ssh or --node, or run the doctor there"
    where = f"the doctor does not change the files of {name} at {node.directory}"
    return f"{where}. On that machine, run the commands of the finding, or the doctor"


def _unchangeable(step: Step, cluster: Cluster) -> str:
    """Return why the file of a step cannot be changed in its container."""
    parameters = dict(step.parameters)
    node = cluster.node(parameters.get("node", ""))
    path = split_location(parameters.get("path", ""))[1]
    if node is None or not path or not is_in_container(node) or not isinstance(node.pod, Seen):
        return ""
    return why_unchangeable(node.pod.value, path)


def _not_in_containers(remedy: Remedy, cluster: Cluster) -> str:
    """Return why a procedure cannot be executed in the containers of its nodes."""
    renderer = Renderer(cluster)
    for each in remedy.procedure:
        node = cluster.node(each.node or "")
        if node is None or not is_in_container(node):
            continue
        if not isinstance(node.pod, Seen):
            return f"the volumes of {node.name} are unknown: {node.pod.why}"
        for file in each.files if isinstance(each, Edit) else ():
            if reason := why_unchangeable(node.pod.value, renderer.path(node.name, file)):
                return reason
    return renderer.obstacle(remedy.procedure)


def _not_controlled(names: list[str], repair_access: RepairAccess) -> str:
    if not repair_access.shells:
        return "the repair stops nodes or their replicas. Use --restart"
    return f"the directory of {', '.join(sorted(names))} is missing. Use --ssh or --node"


def _with_cost(step: Step, prediction: Prediction, procedure: Iterable[AnyStep]) -> Step | Refusal:
    """Add the affected streams to a step's changes, or refuse it with the same message as a report."""
    wanted = operations((*typed(step.afterwards), *procedure))
    if step.operation is not None:
        wanted[step.operation] = (*wanted.get(step.operation, ()), *step.targets)
    costs = []
    for operation, nodes in wanted.items():
        if why := objection(operation, prediction.forecast(operation, nodes)):
            return Refusal(why)
        streams = dict.fromkeys(each.name for each in prediction.affected(operation, nodes))
        if streams:
            costs.append(f"{_COSTS.get(operation, _UNAVAILABLE)}: {', '.join(streams)}")
    return replace(step, changes=(*step.changes, *costs))


_UNAVAILABLE = "cannot be used while the node restarts"
_COSTS = dict.fromkeys((Operation.REMOVE, Operation.REPLACE), "lose a replica")


def _root_of(found: ReportedFinding, by_id: Mapping[str, ReportedFinding]) -> str:
    seen: set[str] = set()
    at = found
    while at.cause is not None and at.cause in by_id and at.id not in seen:
        seen.add(at.id)
        at = by_id[at.cause]
    return at.id
