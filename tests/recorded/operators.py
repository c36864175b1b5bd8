"""What an operator sees of the recorded faults on hosts."""

import asyncio
from functools import cache
from pathlib import Path

from msgspec.structs import replace

from symphony_doctor.changes.session.repair_options import RepairOptions
from symphony_doctor.diagnosis.engine.diagnose import diagnose
from symphony_doctor.diagnosis.engine.summarise import summarise
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.sources.remote.host import SshHost, split_location
from symphony_doctor.sources.request import Request
from symphony_doctor.workflows.check_selection import load_checks
from symphony_doctor.workflows.diagnose import new_secrets
from symphony_doctor.workflows.fix.offers import with_fix_commands
from symphony_doctor.workflows.fix.planner import Planner
from symphony_doctor.workflows.fix.steps import all_actions
from symphony_doctor.workflows.gather import observe
from symphony_doctor.workflows.next_command import with_next_command
from tests.support.recordings import recording, recordings

VIEWS = [
    (str(each).removeprefix("hosts/"), name)
    for each in recordings("hosts")
    for name in each.record["bundles"]
    if name.startswith("symphony-seed")
]


@cache
def checks():
    return load_checks(()).checks


class Operator:
    """A recorded view, as if its nodes could be reached."""

    def __init__(self, fault, view):
        bundle = recording(f"hosts/{fault}").bundle(view)
        self.cluster = cluster = asyncio.run(observe(Request(bundles=(bundle,)), new_secrets()))
        self.services = {each.directory: "systemctl {action} symphony" for each in cluster.nodes if each.directory}
        self.request = Request(
            tuple(
                NodeDirectory(Path(path), host=SshHost(host.removeprefix("ssh://")) if host else None)
                for host, path in map(split_location, self.services)
            )
        )
        self.report = diagnose(checks(), cluster)

    def offers(self, **more):
        report = with_fix_commands(self.report, self.cluster, self.request, (), self.services, **more)
        return {each.id: it.fix_arguments for each in report.roots for it in each.finding.remedies if it.fix_arguments}

    def plan(self, selection, permits):
        """Plan as `fix --select` does, which runs only the selected checks."""
        report = diagnose([each for each in checks() if each.code in selection], self.cluster)
        findings = tuple(each for each in report.findings if {each.id, each.code} & {*selection.split(",")})
        planner = Planner(self.cluster, self.request, RepairOptions(), all_actions((), print), self.services)
        return planner.plan("p", replace(report, findings=findings), frozenset(permits), restarting=findings)


def report_of(fault, view="symphony-seed-any-node"):
    """Return the report of `run` on a recorded fault, with the commands that it offers."""
    operator = Operator(fault, view)
    options = ("--ssh",) if view.endswith("ssh") else ()
    request = replace(operator.request, options=options)
    report = with_next_command(operator.report, operator.cluster, request)
    return summarise(with_fix_commands(report, operator.cluster, request, options, operator.services))
