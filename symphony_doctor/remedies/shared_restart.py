"""One restart for all findings that need one: last, and one node at a time."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from symphony_doctor.model.finding import Remedy, Risk
from symphony_doctor.model.report import Report, ReportedFinding
from symphony_doctor.model.steps import AnyStep, Edit, Goal, OkToStop, Restart, Wait
from symphony_doctor.model.words import join_names

_LATER: Final = "Restart only once, after the changes below"

_Restarts = dict[str | None, tuple[AnyStep, ...]]
"""The restart of each node, after its gate."""


def share_restart(report: Report) -> Report:
    """Return the report with its remedies changed so that several edits need only one restart of each node.

    This concerns the first remedy of each root finding, if it only edits files and restarts. In a series of such
    remedies, the last one gets all the restarts, and the others keep only their edits. A remedy that makes any other
    change ends the series, because that change can need the restarted node.
    """
    new_remedies: dict[str, Remedy] = {}
    for group in _groups_that_can_share(report):
        if len(group) > 1:
            new_remedies |= _with_one_restart(group)
    if not new_remedies:
        return report

    def with_new_remedy(reported: ReportedFinding) -> ReportedFinding:
        if reported.id not in new_remedies:
            return reported
        other_remedies = reported.finding.remedies[1:]
        return reported.with_remedies((new_remedies[reported.id], *other_remedies))

    return replace(report, findings=tuple(map(with_new_remedy, report.findings)))


def _groups_that_can_share(report: Report) -> list[dict[str, Remedy]]:
    """Return the first remedies of root findings that only edit and restart, in groups that can share their restarts.

    Each group has its remedies by the ID of their finding. A remedy that makes any other change ends a group.
    """
    groups: list[dict[str, Remedy]] = [{}]
    for reported in report.roots:
        if not reported.finding.remedies:
            continue
        remedy = reported.finding.remedies[0]
        if _is_edit_and_restart(remedy):
            groups[-1][reported.id] = remedy
        elif not all(map(_can_precede_restart, remedy.procedure)):
            groups.append({})
    return groups


def _can_precede_restart(step: AnyStep) -> bool:
    """Tell whether an earlier remedy's restart may be postponed until after this step."""
    return step.only_reads or isinstance(step, Edit | Wait | OkToStop)


def _with_one_restart(group: dict[str, Remedy]) -> dict[str, Remedy]:
    """Return a group's remedies, by finding, with the restarts of all of them moved to the last one.

    Each keeps its original form in ``alone``.
    """
    restarts: _Restarts = {}
    for remedy in group.values():
        restarts |= _restarts(remedy)
    *_, last_finding_id = group
    new_remedies = {}
    for finding_id, remedy in group.items():
        changed = _with_restarts(remedy, restarts) if finding_id == last_finding_id else _with_edits_only(remedy)
        new_remedies[finding_id] = replace(changed, alone=remedy)
    return new_remedies


def _is_edit_and_restart(remedy: Remedy) -> bool:
    """Tell whether a remedy restarts a node, and otherwise only edits files, asks the gate and waits for health."""
    if not _restarts(remedy):
        return False
    for step in remedy.procedure:
        is_passed_gate = isinstance(step, OkToStop) and not step.refusal
        is_wait_for_health = isinstance(step, Wait) and step.codes == Goal.HEALTHY.value
        if not (isinstance(step, Edit | Restart) or is_passed_gate or is_wait_for_health):
            return False
    return True


def _restarts(remedy: Remedy) -> _Restarts:
    """Return the steps that restart each node in a remedy: its gate (``OkToStop``), if any, and the restart."""
    gate_by_node = {step.nodes[-1]: step for step in remedy.procedure if isinstance(step, OkToStop)}
    restarts: _Restarts = {}
    for step in remedy.procedure:
        if isinstance(step, Restart):
            gate = gate_by_node.get(step.node or "")
            restarts[step.node] = (step,) if gate is None else (gate, step)
    return restarts


def _edits(remedy: Remedy) -> tuple[AnyStep, ...]:
    return tuple(step for step in remedy.procedure if isinstance(step, Edit))


def without_restart(remedy: Remedy, *follow_ups: str) -> Remedy:
    """Return a remedy whose title does not mention the restart after its edit, with ``follow_ups`` in its place."""
    return replace(remedy, title=remedy.without_restart or remedy.title, follow_ups=(*follow_ups, *remedy.follow_ups))


def _with_edits_only(remedy: Remedy) -> Remedy:
    """Return a remedy without its restarts, and with a note that one restart follows later."""
    return replace(without_restart(remedy, _LATER), procedure=_edits(remedy), risk=Risk.SAFE)


def _with_restarts(remedy: Remedy, restarts: _Restarts) -> Remedy:
    """Return a remedy that makes its edits and then all ``restarts``, with a wait for health between two nodes.

    Its text is changed to name all the nodes, unless its title covers them already.
    """
    node_names = join_names(node for node in restarts if node is not None)
    order = ", one node at a time" if len(restarts) > 1 else ""
    restart_steps: list[AnyStep] = []
    for steps_of_node in restarts.values():
        if restart_steps:
            restart_steps.append(Wait())
        restart_steps += steps_of_node

    if remedy.without_restart:
        # the remedy has a title for its edit alone, so the restart becomes a follow-up
        remedy = without_restart(remedy, f"Restart Symphony on {node_names}{order}")
    elif _restarts(remedy).keys() != restarts.keys():
        # its title does not apply to the other nodes
        title = f"Restart Symphony on {node_names}{order}, which also completes the changes above"
        remedy = replace(remedy, title=title)
    return replace(remedy, procedure=(*_edits(remedy), *restart_steps))
