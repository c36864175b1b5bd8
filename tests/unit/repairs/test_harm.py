"""A step that makes things worse ends `fix`, is taken back if that loses nothing, and is not planned again."""

import asyncio
import re
from contextlib import nullcontext
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from symphony_doctor.changes.jetstream.requests import require_no_deletion
from symphony_doctor.changes.nodes.shell import NodeShell
from symphony_doctor.changes.repairs.lossless_io import LosslessIO
from symphony_doctor.changes.session.access import RepairAccess
from symphony_doctor.changes.session.attempts import read_ineffective, record_attempt
from symphony_doctor.changes.session.runner.runner import PlanFailed
from symphony_doctor.changes.session.session import ConfirmedChange
from symphony_doctor.common import polling
from symphony_doctor.diagnosis.engine.ineffective import attempt_key, with_earlier_attempts
from symphony_doctor.model.action import Action, ActionStep, RepairRefused
from symphony_doctor.model.evidence import Missing, Reason, Seen
from symphony_doctor.model.finding import Finding, Gap, Remedy, Risk, Severity, Subject
from symphony_doctor.model.report import CheckResult, CheckStatus, ReportedFinding
from symphony_doctor.model.steps import Move, Start, Stop
from symphony_doctor.safety.risky_start import LastRun
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.testing import changed, healthy
from symphony_doctor.workflows.fix.repair import RepairRun
from tests.support.sessions import NO_FINDINGS, FakeSession, without
from tests.support.virtual_time import run


@pytest.fixture(autouse=True)
def _files_are_reachable(monkeypatch):
    monkeypatch.setattr(RepairAccess, "has_files", lambda *_: True)


def found(code, *remedies, nodes=("node1",)):
    finding = Finding(f"Fault {code}", "", Subject("node", code), nodes, (), remedies)
    return ReportedFinding(f"{code}-1", code, "x", Severity.ERROR, finding, None, "")


def repairable(code):
    return found(code, Remedy(f"Repair {code}", (), action="x", parameters=(("code", code),)))


class Site:
    """AA001 and BB001 have repairs. While that of AA001 is in place, ``harm`` returns the report and the cluster."""

    def __init__(self, folder, harm, *, has_undo=True, results=()):
        self.folder = folder
        self.harm = harm
        self.has_undo = has_undo
        self.results = results
        self.applied = {}
        self.calls = []

    def look(self):
        findings = tuple(repairable(code) for code in ("AA001", "BB001") if code not in self.applied)
        cluster = replace(healthy())
        results = self.results
        if "AA001" in self.applied:
            errors, cluster = self.harm(polling.now() - self.applied["AA001"], cluster)
            findings += errors
            results = ()
        attempts = read_ineffective(self.folder)
        findings = tuple(with_earlier_attempts(each, cluster, attempts) for each in findings)
        return replace(NO_FINDINGS, findings=findings, results=results), cluster

    async def apply(self, step, action_io):
        action_io.began({})
        self.applied[step["code"]] = polling.now()
        self.calls.append(step["code"])
        return "changed"

    async def undo(self, step, _before, _action_io):
        del self.applied[step["code"]]
        self.calls.append(f"undo {step['code']}")
        return "restored"

    def fix(self):
        """Run `fix --restart --yes`, and return its screen."""

        def plan(parameters, _cluster):
            code = parameters["code"]
            return (ActionStep("x", (("code", code), ("node", "node1")), f"Repair {code}", "", (), Risk.DISRUPTIVE),)

        async def command():
            session = FakeSession(self.folder, self.look(), self.look)
            session.options = replace(session.options, restart=True)
            session.checks = ()
            session.observe = session.diagnose
            repair = RepairRun(session)
            repair.actions["x"] = Action("x", "", plan, self.apply, self.undo if self.has_undo else None, "a test")
            try:
                repair.close(await repair.in_rounds(session.report, ()))
            except PlanFailed as failure:
                await repair.abort(failure, ())
            return re.sub(r" \(\d+\.\d s\)", "", "\n".join(session.said))

        return run(command())


def new_error(_seconds, cluster):
    return (repairable("CC001"),), cluster


def test_a_step_that_made_things_worse_is_undone_ends_the_command_and_is_not_repeated(tmp_path):
    site = Site(tmp_path, new_error)
    screen = site.fix()
    assert site.calls == ["AA001", "undo AA001"]
    for line in ("1. made worse: Repair AA001", "2. skipped: Repair BB001", "undone: Repair AA001", "Up: node1, node2"):
        assert line in screen
    assert "fix undo" not in screen

    site.fix()
    assert site.calls[2:] == ["BB001"]


def test_a_harmful_step_without_an_undo_stays_and_no_round_repairs_its_harm(tmp_path):
    site = Site(tmp_path, new_error, has_undo=False)
    assert "Not undone: Repair AA001: a test." in site.fix()
    assert site.calls == ["AA001"]


def test_an_error_that_passes_within_two_elections_is_not_worse(tmp_path):
    site = Site(tmp_path, lambda seconds, cluster: ((found("CC001"),) if seconds < 50 else (), cluster))
    assert "worse" not in site.fix()
    assert site.calls == ["AA001", "BB001"]


def test_a_fault_whose_check_lacked_evidence_before_is_not_worse(tmp_path):
    gap = Gap("node1", Missing.of(Reason.TIMED_OUT))
    site = Site(tmp_path, new_error, results=(CheckResult("CC001", "x", CheckStatus.SKIPPED, "", 0, "", gaps=(gap,)),))
    assert "worse" not in site.fix()
    assert site.calls == ["AA001", "BB001", "CC001"]


@pytest.mark.parametrize(("name", "is_blamed"), [("node1", True), ("node3", False)])
def test_a_step_is_blamed_for_a_node_that_goes_down_only_if_it_has_touched_it(tmp_path, name, is_blamed):
    site = Site(tmp_path, lambda _, cluster: ((found("QU002", nodes=(name,)),), without(cluster, name)))
    site.fix()
    assert ("undo AA001" in site.calls) is is_blamed


def test_a_harmful_procedure_is_withheld_from_any_finding_until_a_file_changes(tmp_path):
    steps = (Stop(node="node1"), Move("a/jetstream", "b/jetstream", node="node1"), Start(node="node1"))
    remedy = Remedy("Move the store of node1", (), procedure=steps)
    first = found("JS015", remedy)
    journal = FakeSession(tmp_path).journal
    record_attempt(journal, first.id, remedy.title, attempt_key(first, remedy, healthy()), is_harmful=True)

    def is_offered(reported, cluster):
        reviewed = with_earlier_attempts(reported, cluster, read_ineffective(tmp_path))
        return reviewed.finding.remedies[0] == reported.finding.remedies[0]

    config = healthy().node("node1").nats_config.get()
    restored = changed(healthy(), "node1", nats_config=Seen(replace(config, written_at=2e9), ""))
    edited = changed(healthy(), "node1", nats_config=Seen(replace(config, digest="other"), ""))
    assert not is_offered(found("DL004", remedy), healthy())
    assert not is_offered(first, restored)
    assert is_offered(first, edited)
    assert is_offered(found("JS015", replace(remedy, title="Rebuild node1")), healthy())


@pytest.mark.parametrize(
    ("change", "has_data"),
    [
        ({"cluster_name": "other"}, True),
        ({"store": "/other/jetstream"}, False),
        ({"server_name": "other"}, False),
        ({"was_standalone": True}, False),
    ],
)
def test_former_files_serve_the_newer_messages_only_as_the_same_peer_on_the_same_store(change, has_data):
    before = replace(LastRun.of(healthy().nodes[0]), store="/data/jetstream")
    assert replace(before, **change).has_data_of(before) is has_data


def test_the_way_back_of_a_plugin_restores_files_but_no_store_and_deletes_nothing(tmp_path):
    cluster = changed(healthy(), "node1", directory=str(tmp_path))
    shell = NodeShell("node1", NodeDirectory(tmp_path), {"PATH": "/usr/bin:/bin"}, "true")
    session = FakeSession(tmp_path, (NO_FINDINGS, cluster))
    access = RepairAccess({}, {}, shells={"node1": shell})
    action_io = LosslessIO(None, ConfirmedChange(session), access, session.journal.step("s-1", "x", ""))
    (tmp_path / "file.before").write_text("former")

    asyncio.run(action_io.node("node1").put_back(str(tmp_path / "file"), str(tmp_path / "file.before"), is_new=False))
    assert (tmp_path / "file").read_text() == "former"
    store = shell.path(cluster.nodes[0].store.get().path)
    for path in (store, f"{store}/ACCOUNT", store.removesuffix("/jetstream")):
        with pytest.raises(RepairRefused, match="newer messages"):
            run(action_io.node("node1").put_back(path, str(tmp_path / "copy"), is_new=False))
    with pytest.raises(RepairRefused, match="can delete messages"):
        run(action_io.change("$JS.API.STREAM.DELETE.ORDERS", None))


@pytest.mark.parametrize(
    ("present", "former", "deletes"),
    [
        ({"max_msgs": 100}, {"max_msgs": 50}, False),
        ({"max_msgs": 100}, {"max_msgs": 49}, True),
        ({"max_age": 0}, {"max_age": 60}, True),
        ({"max_age": 60}, {"max_age": 0}, False),
    ],
)
def test_a_limit_goes_back_only_if_it_deletes_no_message(present, former, deletes):
    info = SimpleNamespace(config=present, state=SimpleNamespace(messages=50, bytes=500))
    with pytest.raises(RepairRefused) if deletes else nullcontext():
        require_no_deletion(info, former)
