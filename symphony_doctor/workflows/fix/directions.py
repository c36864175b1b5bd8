"""The two commands of `fix` for a setting that was changed on purpose: revert it, or copy it to the other nodes."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from symphony_doctor.changes.session.repair_options import RepairOptions
from symphony_doctor.diagnosis.engine.isolation import log_traceback
from symphony_doctor.diagnosis.engine.load import load_actions
from symphony_doctor.diagnosis.engine.providers import BUILT_IN_ACTIONS
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.plan import Permit
from symphony_doctor.model.report import Report, ReportedFinding
from symphony_doctor.sources.request import Request
from symphony_doctor.workflows.fix.planner import Planner


class _Direction(NamedTuple):
    """One way to make a setting equal: all nodes get the value of the ``source_nodes``."""

    source_nodes: tuple[str, ...]
    is_default: bool
    """it is the first remedy, which reverts the change and needs no ``--value-of``"""


def with_direction_commands(
    report: Report,
    cluster: Cluster,
    request: Request,
    options: tuple[str, ...],
    services: Mapping[str, str],
    given: RepairOptions | None = None,
) -> Report:
    """Return the report with a command of `fix` for each direction in which a differing setting can be made equal.

    A direction is a remedy that gives all nodes the values of some source nodes. It gets a command if a trial plan
    accepts it. Settings with the same direction share a command: an issuer and its client ID work only together.

    ``options`` are the command-line arguments that reach the cluster. ``services`` are the commands that control its
    nodes, by directory. ``given`` are the options of the repair that has just run, if any.
    """
    findings_by_direction = _group_by_direction(report)
    if not findings_by_direction:
        return report
    given = given or RepairOptions(credentials=request.repair_credentials)
    actions = load_actions([BUILT_IN_ACTIONS]).actions
    # the arguments of each command, by finding ID and then by source nodes
    commands_by_finding: dict[str, dict[tuple[str, ...], tuple[str, ...]]] = {}
    for direction, findings in findings_by_direction.items():
        # the default direction, which reverts the change, needs no --value-of
        source = "" if direction.is_default else direction.source_nodes[0]
        planner = Planner(cluster, request, replace(given, value_of=source), actions, services)
        repaired_ids, permit_options = _try_plan(planner, report, findings)
        command = ["symphony-doctor", "fix", "--select", ",".join(repaired_ids)]
        if source:
            command += ["--value-of", source]
        command += [*permit_options, *given.service_options, *options]
        for finding_id in repaired_ids:
            commands = commands_by_finding.setdefault(finding_id, {})
            commands[direction.source_nodes] = tuple(command)

    offered = tuple(_with_commands(reported, commands_by_finding.get(reported.id, {})) for reported in report.findings)
    return replace(report, findings=offered)


def _group_by_direction(report: Report) -> dict[_Direction, list[ReportedFinding]]:
    """Group the root findings by the nodes whose values their remedies use. A finding can be in several groups."""
    groups: dict[_Direction, list[ReportedFinding]] = {}
    for reported in report.roots:
        for position, remedy in enumerate(reported.finding.remedies):
            if remedy.values_of:
                direction = _Direction(remedy.values_of, is_default=position == 0)
                groups.setdefault(direction, []).append(reported)
    return groups


def _try_plan(
    planner: Planner, report: Report, findings: Sequence[ReportedFinding]
) -> tuple[list[str], tuple[str, ...]]:
    """Plan some findings with all permits. Return the IDs of the repaired ones, and the options that the plan needs."""
    try:
        whole_plan = planner.plan("", replace(report, findings=tuple(findings)), frozenset(Permit), restarting=findings)
    except Exception as error:  # noqa: BLE001 - a fault in one plan must not cost the diagnosis
        log_traceback(error)
        return [], ()
    repaired_ids = [reported.id for reported in findings if reported.id in whole_plan.repaired]
    return repaired_ids, Permit.options(whole_plan.permits)


def _with_commands(reported: ReportedFinding, commands: Mapping[tuple[str, ...], tuple[str, ...]]) -> ReportedFinding:
    """Put commands into the remedies of a finding. The key of a command is the nodes whose values its remedy uses."""
    if not commands:
        return reported
    remedies = []
    for remedy in reported.finding.remedies:
        command = commands.get(remedy.values_of, remedy.fix_arguments)
        remedies.append(replace(remedy, fix_arguments=command))
    return reported.with_remedies(remedies)
