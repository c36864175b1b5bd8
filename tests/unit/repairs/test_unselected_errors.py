"""A repair that has started nodes names new errors, even if its report has only the selected checks."""

import asyncio

import pytest

from symphony_doctor.changes.session.repair_options import RepairOptions
from symphony_doctor.model.evidence import Seen
from symphony_doctor.sources.request import Request
from symphony_doctor.testing import changed, healthy
from symphony_doctor.workflows.check_selection import choose, load_checks
from symphony_doctor.workflows.fix import result
from symphony_doctor.workflows.fix.progress import RepairProgress
from symphony_doctor.workflows.sessions import open_session


@pytest.mark.parametrize("is_new", [True, False])
def test_a_new_error_outside_the_selection_is_named(tmp_path, monkeypatch, capsys, is_new):
    cluster = changed(healthy(), "node3", jetstream_enabled=Seen(value=False, where="INFO"))
    monkeypatch.setattr("symphony_doctor.workflows.second_sample.cluster_of", lambda _: cluster)
    monkeypatch.setattr(result, "SETTLE_SECONDS", 0.0)
    loaded = load_checks(())
    chosen = choose(loaded, ("CF001",), ())
    session = open_session(Request(), RepairOptions(journal=tmp_path), loaded.checks)
    whole, _ = asyncio.run(session.diagnose())
    error = whole.roots[0]
    progress = RepairProgress(may_restart=True, has_changed=True, seen_ids=set() if is_new else {error.id})
    report, _ = asyncio.run(session.diagnose(chosen))
    asyncio.run(result.report_result(session, progress, {}, report, chosen=chosen, shown=(), was_aborted=False))
    assert (f"outside the selection: {error.code}" in capsys.readouterr().out) == is_new
