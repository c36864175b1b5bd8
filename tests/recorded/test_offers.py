"""The commands that an operator is offered for the faults on hosts: the planner accepts each as it is printed."""

import asyncio
from functools import cache
from pathlib import Path

import pytest
from msgspec.structs import replace

from symphony_doctor.changes.repair_options import RepairOptions
from symphony_doctor.engine.diagnose import diagnose
from symphony_doctor.model.plan import Permit
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.sources.remote.host import SshHost, split_location
from symphony_doctor.sources.request import Request
from symphony_doctor.workflows.check_selection import load_checks
from symphony_doctor.workflows.diagnose import new_secrets
from symphony_doctor.workflows.fix import all_actions
from symphony_doctor.workflows.fix_offers import with_fix_commands
from symphony_doctor.workflows.fix_planner import Planner
from symphony_doctor.workflows.gather import observe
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


@pytest.mark.parametrize(("fault", "view"), VIEWS)
def test_an_offer_has_every_option_that_its_plan_needs_and_yes_alone_permits_none(fault, view):
    operator = Operator(fault, view)
    for finding, (_, _, _, selection, *flags) in operator.offers().items():
        whole = operator.plan(selection, map(Permit, flags))
        assert finding in whole.repaired
        assert Permit.options(whole.permits) == tuple(flags)
        plain = operator.plan(selection, ())
        assert (plain.key, plain.restarts, [each for each in plain.plan.steps if each.step.stops]) == (None, (), [])


def test_the_bucket_of_a_user_is_scaled_after_one_restart_for_the_access():
    operator = Operator("r1-bucket", "symphony-seed-any-node")
    assert [each[3:] for each in operator.offers().values()] == [("JS001", "--system-key", "--temporary-keys")]
    whole = operator.plan("JS001", Permit)
    assert (whole.key.is_extra, whole.waiting, whole.restarts) == (True, {"p-1"}, ())


def test_the_key_goes_to_the_node_that_restarts_anyway():
    whole = Operator("config-drift", "symphony-seed-ssh").plan("CF008", Permit)
    (restart,) = whole.restarts
    assert (whole.key.node, whole.key.is_extra, restart.is_possible) == (restart.node, False, True)


def test_a_repair_that_failed_is_offered_again_only_with_further_options():
    operator = Operator("r1-bucket", "symphony-seed-any-node")
    offers = operator.offers()
    assert offers
    assert operator.offers(given=RepairOptions(temporary_keys=True), attempted=offers) == offers
    assert operator.offers(given=RepairOptions(temporary_keys=True, system_key=True), attempted=offers) == {}
