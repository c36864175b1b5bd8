"""After a repair, the doctor waits for errors that can pass by themselves, and for no others."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from symphony_doctor.model.finding import Severity
from symphony_doctor.model.plan import PlannedRestart
from symphony_doctor.testing import healthy
from symphony_doctor.workflows.fix import progress
from tests.support.sessions import FakeSession
from tests.support.virtual_time import run


@pytest.mark.parametrize(
    ("cause", "has_restarted", "diagnoses"),
    [("old", False, 1), ("old", True, 2), ("new", False, 2), (None, False, 2)],
    ids=["symptom of a known cause", "after a restart", "symptom of a new cause", "new cause"],
)
def test_a_new_error_is_awaited_unless_a_known_cause_explains_it(tmp_path, cause, has_restarted, diagnoses):
    error = SimpleNamespace(id="error", severity=Severity.ERROR, cause=cause)
    taken = []

    def rediagnose():
        taken.append(SimpleNamespace(findings=[] if taken else [error], awaits_evidence=False))
        return taken[-1], healthy()

    session = FakeSession(tmp_path, look=rediagnose)
    assert run(session.wait_for(lambda report: progress.has_settled(report, {"old"}, is_electing=has_restarted), 20))
    assert len(taken) == diagnoses


def replica_error(cause, nodes):
    return SimpleNamespace(
        id="replica", code="JS003", severity=Severity.ERROR, cause=cause, finding=SimpleNamespace(nodes=nodes)
    )


@pytest.mark.parametrize(
    ("earlier_causes", "cause", "nodes", "started", "transient_codes", "is_awaited"),
    [
        pytest.param(["file"], None, ("node3",), ["node3"], {"JS003"}, True, id="on the started node"),
        pytest.param(["file"], None, (), ["node3"], {"JS003"}, True, id="of the whole cluster"),
        pytest.param(["file"], None, ("node2",), ["node3"], {"JS003"}, False, id="on another node"),
        pytest.param(["file"], None, (), [], {"JS003"}, False, id="no node was started"),
        pytest.param(["file"], None, ("node3",), ["node3"], set(), False, id="it never passes by itself"),
        pytest.param(["file"], "file", ("node3",), ["node3"], {"JS003"}, False, id="its cause remains"),
        pytest.param([None, "file"], None, ("node3",), ["node3"], {"JS003"}, False, id="its cause is not selected"),
    ],
)
def test_a_symptom_that_outlasts_its_cause_is_awaited_after_a_start(
    earlier_causes, cause, nodes, started, transient_codes, is_awaited
):
    repair = progress.RepairProgress(
        may_restart=True, confirmed_restarts=[PlannedRestart(name, "start") for name in started]
    )
    repair.note_findings([replica_error(earlier, nodes) for earlier in earlier_causes], transient_codes)
    error = replica_error(cause, nodes)
    report = SimpleNamespace(findings=[error], roots=[] if cause else [error], awaits_evidence=False)
    assert repair.has_settled(report) is not is_awaited
