"""After a repair, the doctor waits for errors that can pass by themselves, and for no others."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from symphony_doctor.model.finding import Severity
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
