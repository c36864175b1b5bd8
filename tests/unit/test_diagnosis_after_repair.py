"""After a repair, the doctor waits for errors that can pass by themselves, and for no others."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace

import pytest

from symphony_doctor.model.finding import Severity
from symphony_doctor.workflows import fix as repair


@pytest.mark.parametrize(
    ("cause", "has_restarted", "diagnoses"),
    [("old", False, 1), ("old", True, 2), ("new", False, 2), (None, False, 2)],
    ids=["symptom of a known cause", "after a restart", "symptom of a new cause", "new cause"],
)
def test_a_new_error_is_awaited_unless_a_known_cause_explains_it(monkeypatch, cause, has_restarted, diagnoses):
    error = SimpleNamespace(id="error", severity=Severity.ERROR, cause=cause)
    taken = []

    async def rediagnose(*_):
        taken.append(SimpleNamespace(findings=[] if taken else [error], is_unproven=False))
        return taken[-1], None

    monkeypatch.setattr(repair, "_rediagnose", rediagnose)
    monkeypatch.setattr(repair, "pause_after", lambda *_: 0)
    asyncio.run(repair._settled(None, (), (), {"old"}, is_electing=has_restarted))
    assert len(taken) == diagnoses
