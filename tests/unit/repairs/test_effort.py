"""How many streams `fix` scales at once, and when it needs a last diagnosis."""

from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from symphony_doctor.changes.repairs.batching import scaled_at_once
from symphony_doctor.model.finding import Finding, Severity, Subject
from symphony_doctor.model.plan import StepOutcome, StepVerdict
from symphony_doctor.model.report import ReportedFinding
from symphony_doctor.testing import healthy, installed_checks
from symphony_doctor.workflows.fix.repair import RepairRun
from tests.support import virtual_time
from tests.support.sessions import NO_FINDINGS, FakeSession


@pytest.mark.parametrize(
    ("size", "count", "expected"), [(1000, 500, 128), (10**9, 64, 128), (10**9, 65, 64), (None, 65, 64)]
)
def test_at_most_64_streams_of_a_large_or_unknown_size_are_copied_at_once(size, count, expected):
    stream = healthy().streams[0]
    cluster = replace(healthy(), streams=(replace(stream, state=size and replace(stream.state, stored_bytes=size)),))
    planned = SimpleNamespace(step={"account": stream.account, "stream": stream.name})
    assert scaled_at_once([planned] * count, cluster) == expected


@pytest.mark.parametrize("doubt", ["", "refusal", "later read", "selection", "warning"])
def test_the_diagnosis_that_verified_the_steps_is_repeated_only_in_doubt(tmp_path, monkeypatch, doubt):
    finding = Finding("x", "", Subject("stream", "S"), (), (), ())
    warned = replace(NO_FINDINGS, findings=(ReportedFinding("x", "JS001", "x", Severity.WARNING, finding, None, ""),))
    diagnoses = []

    def look():
        diagnoses.append(warned if doubt == "warning" else NO_FINDINGS)
        return diagnoses[-1], replace(healthy())

    async def run_round(*_):
        await session.diagnose()
        planned = SimpleNamespace(step=SimpleNamespace(stops=()))
        repair.outcomes.append(
            StepOutcome(planned, StepVerdict.REFUSED if doubt == "refusal" else StepVerdict.FIXED, "")
        )
        repair.progress.has_restarted = True
        if doubt == "later read":
            session.remember(replace(healthy()))

    session = FakeSession(tmp_path, look=look)
    session.checks = installed_checks()
    repair = RepairRun(session)
    monkeypatch.setattr(repair, "run_round", run_round)
    virtual_time.run(repair.in_rounds(warned, session.checks[:1] if doubt == "selection" else session.checks))
    assert len(diagnoses) == (2 if doubt else 1)
