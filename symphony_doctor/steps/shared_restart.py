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
    """Return the report with one restart of each node where the first remedies of several root findings have one.

    It stands in the last of these remedies. Only remedies that edit and restart, and do nothing else, share it: the
    order of a procedure stays as it is. No restart moves behind another change, which can need the node.
    """
    replacements: dict[str, Remedy] = {}
    for shared in _sequences(report):
        if len(shared) > 1:
            replacements |= _with_one_restart(shared)

    def changed(found: ReportedFinding) -> ReportedFinding:
        if found.id not in replacements:
            return found
        return found.with_remedies((replacements[found.id], *found.finding.remedies[1:]))

    return replace(report, findings=tuple(map(changed, report.findings))) if replacements else report


def _sequences(report: Report) -> list[dict[str, Remedy]]:
    """Return the remedies that edit and restart, by finding, in groups that no other change divides."""
    sequences: list[dict[str, Remedy]] = [{}]
    for found in report.roots:
        for remedy in found.finding.remedies[:1]:
            if _is_edit_and_restart(remedy):
                sequences[-1][found.id] = remedy
            elif any(not (step.only_reads or isinstance(step, Edit | Wait | OkToStop)) for step in remedy.procedure):
                sequences.append({})
    return sequences


def _with_one_restart(shared: dict[str, Remedy]) -> dict[str, Remedy]:
    """Return some remedies with all their restarts in the last one."""
    restarts: _Restarts = {}
    for remedy in shared.values():
        restarts |= _restarts(remedy)
    last = next(reversed(shared))
    return {
        finding: replace(_with_all(remedy, restarts) if finding == last else _without(remedy), alone=remedy)
        for finding, remedy in shared.items()
    }


def _is_edit_and_restart(remedy: Remedy) -> bool:
    return bool(_restarts(remedy)) and all(
        isinstance(step, Edit | Restart)
        or (isinstance(step, OkToStop) and not step.refusal)
        or (isinstance(step, Wait) and step.codes == Goal.HEALTHY.value)
        for step in remedy.procedure
    )


def _restarts(remedy: Remedy) -> _Restarts:
    gates = {step.nodes[-1]: (step,) for step in remedy.procedure if isinstance(step, OkToStop)}
    return {
        step.node: (*gates.get(step.node or "", ()), step) for step in remedy.procedure if isinstance(step, Restart)
    }


def _edits(remedy: Remedy) -> tuple[AnyStep, ...]:
    return tuple(step for step in remedy.procedure if isinstance(step, Edit))


def without_restart(remedy: Remedy, *follow_ups: str) -> Remedy:
    """Return a remedy whose words end before the restart after its edit, with other ``follow_ups`` in its place."""
    return replace(remedy, title=remedy.without_restart or remedy.title, follow_ups=(*follow_ups, *remedy.follow_ups))


def _without(remedy: Remedy) -> Remedy:
    return replace(without_restart(remedy, _LATER), procedure=_edits(remedy), risk=Risk.SAFE)


def _with_all(remedy: Remedy, restarts: _Restarts) -> Remedy:
    where = join_names(node for node in restarts if node is not None)
    order = ", one node at a time" if len(restarts) > 1 else ""
    in_turn: list[AnyStep] = []
    for restart in restarts.values():
        if in_turn:
            in_turn.append(Wait())
        in_turn += restart
    if remedy.without_restart:
        remedy = without_restart(remedy, f"Restart Symphony on {where}{order}")
    elif _restarts(remedy).keys() != restarts.keys():  # its title does not apply to the other nodes
        remedy = replace(remedy, title=f"Restart Symphony on {where}{order}, which also completes the changes above")
    return replace(remedy, procedure=(*_edits(remedy), *in_turn))
