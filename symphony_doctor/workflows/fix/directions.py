"""The two commands of `fix` for settings that were changed on purpose: back, and on to the other nodes."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from msgspec.structs import replace

from symphony_doctor.changes.repair_options import RepairOptions
from symphony_doctor.engine.isolation import log_traceback
from symphony_doctor.engine.load import load_actions
from symphony_doctor.engine.providers import BUILT_IN_ACTIONS
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.lookup import by_key
from symphony_doctor.model.plan import Permit
from symphony_doctor.model.report import Report, ReportedFinding
from symphony_doctor.sources.request import Request
from symphony_doctor.workflows.fix.planner import Planner


def with_direction_commands(
    report: Report,
    cluster: Cluster,
    request: Request,
    options: tuple[str, ...],
    services: Mapping[str, str],
    given: RepairOptions | None = None,
) -> Report:
    """Return the report with a command in each remedy that takes the values of some nodes, if its plan is accepted.

    Settings that were changed on the same nodes share a command: an issuer and its client ID work only together.
    """
    directions = by_key(
        ((remedy.values_of, position == 0), found)
        for found in report.roots
        for position, remedy in enumerate(found.finding.remedies)
        if remedy.values_of
    )
    if not directions:
        return report
    given = given or RepairOptions(credentials=request.repair_credentials)
    actions = load_actions([BUILT_IN_ACTIONS]).actions
    commands: dict[tuple[str, tuple[str, ...]], tuple[str, ...]] = {}
    for (nodes, is_back), findings in directions.items():
        source = "" if is_back else nodes[0]
        planner = Planner(cluster, request, replace(given, value_of=source), actions, services)
        repaired, permits = _planned(planner, report, findings)
        direction = ("--value-of", source) if source else ()
        command = ("symphony-doctor", "fix", "--select", ",".join(repaired), *direction, *permits)
        for finding in repaired:
            commands[finding, nodes] = (*command, *given.service_options, *options)

    def offering(found: ReportedFinding) -> ReportedFinding:
        return found.with_remedies(
            replace(remedy, fix_arguments=commands.get((found.id, remedy.values_of), remedy.fix_arguments))
            for remedy in found.finding.remedies
        )

    offered = {finding for finding, _ in commands}
    findings_after = (offering(found) if found.id in offered else found for found in report.findings)
    return replace(report, findings=tuple(findings_after))


def _planned(
    planner: Planner, report: Report, findings: Sequence[ReportedFinding]
) -> tuple[list[str], tuple[str, ...]]:
    """Return the IDs of the findings that a plan repairs, and the options that it needs."""
    try:
        whole = planner.plan("", replace(report, findings=tuple(findings)), frozenset(Permit), restarting=findings)
    except Exception as error:  # noqa: BLE001 - a fault in one plan must not cost the diagnosis
        log_traceback(error)
        return [], ()
    return [found.id for found in findings if found.id in whole.repaired], Permit.options(whole.permits)
