"""One restart for all findings that need one: last, and one node at a time."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from symphony_doctor.model.command import EDITOR, WAIT_HEALTHY, Command, Operation
from symphony_doctor.model.finding import Remedy, Risk, join_names
from symphony_doctor.model.report import Report, ReportedFinding

_LATER: Final = "The last change below includes the restart"

_Restarts = dict[str | None, dict[tuple[str, ...], Command]]
"""Commands that restart each node, by their arguments."""


def share_restart(report: Report) -> Report:
    """Return the report with one restart of each node where the first remedies of several root findings have one.

    It stands in the last of these remedies. Only remedies that edit and restart, and do nothing else, share it: the
    order of a procedure stays as it is.
    """
    shared = {
        found.id: found.finding.remedies[0]
        for found in report.roots
        if found.finding.remedies and _is_edit_and_restart(found.finding.remedies[0])
    }
    if len(shared) < 2:  # noqa: PLR2004 - one alone shares nothing
        return report
    restarts: _Restarts = {}
    for remedy in shared.values():
        for command in _commands(remedy, Operation.RESTART):
            of_node = restarts.setdefault(command.node, {})
            # one with a comment has an alternative for another service manager beside it
            if command.comment or command.arguments not in of_node:
                of_node[command.arguments] = command
    last = next(reversed(shared))

    def changed(found: ReportedFinding) -> ReportedFinding:
        if found.id not in shared:
            return found
        first = _with_all(shared[found.id], restarts) if found.id == last else _without(shared[found.id])
        return found.with_remedies((first, *found.finding.remedies[1:]))

    return replace(report, findings=tuple(map(changed, report.findings)))


def _is_edit_and_restart(remedy: Remedy) -> bool:
    return any(isinstance(each, Command) and each.operation is Operation.RESTART for each in remedy.commands) and all(
        isinstance(each, Command)
        and (
            each.operation is Operation.RESTART
            or each.arguments[:1] == (EDITOR,)
            or each.arguments == WAIT_HEALTHY.arguments
        )
        for each in remedy.commands
    )


def _commands(remedy: Remedy, operation: Operation | None) -> list[Command]:
    """Return the commands of an operation; without one the edits."""
    return [
        each
        for each in remedy.commands
        if isinstance(each, Command)
        and each.operation is operation
        and (operation is not None or each.arguments[:1] == (EDITOR,))
    ]


def _without(remedy: Remedy) -> Remedy:
    return replace(
        remedy,
        title=f"{remedy.without_restart or remedy.title}. {_LATER}",
        commands=tuple(_commands(remedy, None)),
        risk=Risk.SAFE,
    )


def _with_all(remedy: Remedy, restarts: _Restarts) -> Remedy:
    where = join_names(node for node in restarts if node is not None)
    order = ", one node at a time" if len(restarts) > 1 else ""
    commands = _commands(remedy, None)
    for node, every in restarts.items():
        if node != next(iter(restarts)):
            commands.append(WAIT_HEALTHY)
        commands += every.values()
    if remedy.without_restart:
        title = f"{remedy.without_restart}. Then restart Symphony on {where}{order}"
    elif {each.node for each in _commands(remedy, Operation.RESTART)} == restarts.keys():
        title = remedy.title
    else:  # its own reason is not that of the other nodes
        title = f"Restart Symphony on {where}{order}. This also completes the changes above"
    return replace(remedy, title=title, commands=tuple(commands))
