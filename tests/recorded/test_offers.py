"""The commands that an operator is offered for the faults on hosts: the planner accepts each as it is printed."""

import pytest

from symphony_doctor.changes.session.repair_options import RepairOptions
from symphony_doctor.changes.session.system_access import plan_key
from symphony_doctor.model.plan import Permit
from symphony_doctor.workflows.fix.planner import Planner

from .operators import VIEWS, Operator


@pytest.mark.quick_cases(12)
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


def test_a_file_that_needs_a_restart_is_not_copied_if_the_gate_objects():
    """The new file would hide that the server still has the old JWT."""
    operator = Operator("stale-jwt", "symphony-seed-ssh")
    assert operator.plan("AC002", Permit).repaired
    assert not operator.plan("AC002", {Permit.RESTART}).has_work


def test_the_command_for_a_system_bucket_also_repairs_its_mirrors():
    assert Operator("system-bucket-missing", "symphony-seed-any-node").offers() == {}
    (offer,) = Operator("system-bucket-missing", "system-account-ssh").offers().values()
    assert offer[3:] == ("JS005,JS008", "--restart")


def test_no_healthy_node_restarts_for_the_key_while_another_has_no_resolver():
    operator = Operator("resolver-memory", "monitoring-port-ssh")
    access = Planner(operator.cluster, operator.request, RepairOptions(), {}, operator.services).access(Permit)
    assert "Repair CF004 first" in plan_key(operator.cluster, access, access.shells).reason
    key = plan_key(operator.cluster, access, access.shells, ["node2"])
    assert (key.node, key.is_extra) == ("node2", False)
