"""The planner and the executor treat an action by its properties, whatever its name is."""

import asyncio
from types import SimpleNamespace
from unittest.mock import AsyncMock, create_autospec

import pytest
from msgspec.structs import replace

from symphony_doctor.changes.nodes.shell import NodeShell
from symphony_doctor.changes.repairs.batching import batches
from symphony_doctor.changes.repairs.executor import Executor
from symphony_doctor.changes.repairs.history import history
from symphony_doctor.changes.repairs.plan import steps_of
from symphony_doctor.changes.repairs.scaling_guard import ScalingGuard
from symphony_doctor.changes.session.access import RepairAccess
from symphony_doctor.changes.session.repair_options import RepairOptions
from symphony_doctor.changes.session.session import ConfirmedChange
from symphony_doctor.diagnosis.engine.load import load_actions
from symphony_doctor.diagnosis.engine.providers import BUILT_IN_ACTIONS
from symphony_doctor.model.action import Action, ActionStep
from symphony_doctor.model.finding import Finding, Remedy, Risk, Severity, Subject
from symphony_doctor.model.plan import Permit, PlannedStep, RepairPlan, StepOutcome, StepVerdict
from symphony_doctor.model.report import ReportedFinding
from symphony_doctor.safety.gate import RefusalKind
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.sources.request import Request
from symphony_doctor.testing import USER, healthy
from symphony_doctor.workflows.fix.partial_edits import partial_edits
from symphony_doctor.workflows.fix.planner import Planner
from tests.support.sessions import NO_FINDINGS, FakeSession, carry_out, without

NAME = "site.repair"
REMEDY = Remedy("Repair it", (), action=NAME)
STEP = ActionStep(NAME, (("account", USER),), "Repair it", "", (), Risk.SAFE)
PLANNED = PlannedStep("p-1", "fault", "XX001", "", STEP)
PLAN = RepairPlan("p", (PLANNED,), ())
RESTORE_IDENTITY = ("config.restore-identity", "config.restore-saved-identity")

with_and_without = pytest.mark.parametrize("is_set", [True, False])


def report_of(finding_id, subject):
    finding = Finding(finding_id, "", subject, (), (), (REMEDY,))
    reported = ReportedFinding(finding_id, "XX001", "x", Severity.ERROR, finding, None, "")
    return replace(NO_FINDINGS, findings=(reported,))


REPORT = report_of("fault", Subject("node", "node1"))


async def stop_node1(_step, action_io):
    action_io.began({"nodes": ["node1", "node2"]})
    await action_io.node("node1").control("stop")
    return "stopped"


async def undo(step, _before, action_io):
    return await stop_node1(step, action_io)


def actions_with(**properties):
    return {NAME: Action(NAME, "", lambda *_: (STEP,), stop_node1, undo, needs_quorum=False, **properties)}


def executor_with(folder, cluster, report_after=NO_FINDINGS, **properties):
    """Return an executor whose stops are only recorded."""
    session = FakeSession(folder, (REPORT, cluster), lambda: (report_after, cluster))
    change = SimpleNamespace(
        session=session, stop=AsyncMock(), start_protection=ConfirmedChange(session).start_protection
    )
    shells = {name: NodeShell(name, NodeDirectory(folder), {}, "true") for name in ("node1", "node2")}
    return Executor(change, actions_with(**properties), RepairAccess({}, {}, shells=shells), settle=0.0)


@pytest.mark.parametrize(
    ("field", "names"),
    [
        ("replaces_replicas", {"stream.refill"}),
        ("is_batchable", {"account.copy", *RESTORE_IDENTITY}),
        ("pushes_jwt", {"account.push", "account.reissue", "account.remove-keys"}),
        ("edits_configuration", {"config.set", "config.copy-identity", "config.restore-identity"}),
        ("uses_all_accounts", {"cluster.join", "cluster.remove-dropped-pods", "stream.restore-kept", "stream.adopt"}),
        (
            "reveals_faults",
            {"meta.rescue", "nodes.procedure", "stream.restore-kept", "stream.adopt", *RESTORE_IDENTITY},
        ),
        ("stops_are_gated", {"nodes.procedure", "stream.adopt"}),
        ("undo_stops_all_nodes", {"nodes.procedure"}),
    ],
)
def test_only_the_actions_that_declare_a_property_have_it(field, names):
    actions = load_actions([BUILT_IN_ACTIONS]).actions | actions_with()
    assert {name for name, action in actions.items() if getattr(action, field)} == names


@with_and_without
def test_batchable_steps_are_verified_together(is_set):
    second = replace(PLANNED, id="p-2")
    expected = [[PLANNED, second]] if is_set else [[PLANNED], [second]]
    assert batches([PLANNED, second], actions_with(is_batchable=is_set)) == expected


@with_and_without
def test_the_plan_of_a_push_warns_about_exported_services(is_set):
    cluster = healthy()
    account = cluster.account(USER)
    exporter = replace(account, token=replace(account.token, exports=("service",)))
    cluster = replace(cluster, accounts=(exporter,))
    (step,) = steps_of(REMEDY, cluster, actions_with(pushes_jwt=is_set), RepairAccess({}, {}), {})
    assert any("drops the open replies" in line for line in step.changes) is is_set


@with_and_without
def test_an_edit_is_partial_if_another_edit_of_its_node_failed(is_set):
    edit = replace(PLANNED, step=replace(STEP, parameters=(("node", "node1"),), waits=True))
    written = StepOutcome(edit, StepVerdict.WRITTEN, "")
    failed = StepOutcome(replace(edit, id="p-2", finding="other"), StepVerdict.FAILED, "")
    assert partial_edits([written, failed], actions_with(edits_configuration=is_set)) == ([written] if is_set else [])


@with_and_without
def test_an_action_on_all_accounts_uses_temporary_keys(is_set):
    planner = Planner(healthy(), Request(), RepairOptions(), actions_with(uses_all_accounts=is_set), {})
    plan = planner.plan("p", REPORT, frozenset(Permit), restarting=())
    assert (Permit.TEMPORARY_KEYS in plan.permits) is is_set


@with_and_without
def test_an_action_that_reveals_faults_is_not_blamed_for_a_stream_that_appears(tmp_path, is_set):
    report_after = report_of("new", Subject("stream", "ONLY_IN_THE_FORMER_STORE", USER))
    executor = executor_with(tmp_path, healthy(), report_after, reveals_faults=is_set)
    (outcome,) = asyncio.run(carry_out(executor, PLAN))
    assert outcome.verdict is (StepVerdict.FIXED if is_set else StepVerdict.WORSE)


@with_and_without
def test_only_a_gated_stop_has_the_consent_to_lose_the_quorum(tmp_path, is_set):
    executor = executor_with(tmp_path, without(healthy(), "node3"), stops_are_gated=is_set)
    asyncio.run(carry_out(executor, PLAN))
    _, accepted_risks = executor.change.stop.call_args.args
    assert (RefusalKind.QUORUM in accepted_risks.planned) is is_set


@with_and_without
def test_an_undo_can_stop_all_its_nodes_together(tmp_path, is_set):
    executor = executor_with(tmp_path, healthy(), undo_stops_all_nodes=is_set)
    asyncio.run(carry_out(executor, PLAN))
    (past,) = history(executor.session.journal.entries())
    asyncio.run(executor.undo([(past.last, past.before)]))
    nodes, _ = executor.change.stop.call_args.args
    assert [node.name for node in nodes] == (["node1", "node2"] if is_set else ["node1"])


@with_and_without
def test_the_guard_learns_the_source_of_replaced_replicas(tmp_path, is_set):
    executor = executor_with(tmp_path, healthy(), scales=True, replaces_replicas=is_set)
    step = replace(STEP, parameters=(("stream", "S"), ("replicas", "3"), ("leader", "node2")))
    guard = create_autospec(ScalingGuard, instance=True)
    asyncio.run(executor._attempt(replace(PLANNED, step=step), None, guard))
    assert [call.args for call in guard.copied_from.call_args_list] == ([("S", "node2")] if is_set else [])
