"""Every fault of the lab, really made: exactly the expected root finding, and nothing else above info."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.bundling import said_by_a_bundle
from tests.support.diagnosing import MODES, Doctor, StartBroken, roots
from tests.support.expected import EXPECTED

pytestmark = pytest.mark.cluster


@pytest.mark.parametrize("fault", EXPECTED)
def test_fault(fault: str, start_broken: StartBroken, tmp_path: Path) -> None:
    expected = EXPECTED[fault]
    lab, broken = start_broken(fault, expected.size, tls=expected.tls)
    for mode in MODES:
        by_nats = expected.nodes_by_nats if mode == "nats" else None
        nodes = tuple(sorted(by_nats(lab) if by_nats is not None else expected.nodes(broken)))
        subject = expected.subject(broken)
        root = (expected.code, expected.severity, nodes, subject)
        # servers on a machine that is busy with other tests take longer
        options = ("--timeout", "10s", *expected.options)
        if mode == "both":
            status, report = said_by_a_bundle(Doctor(lab), tmp_path / "bundle.tar.gz", *options)
        else:
            status, report = Doctor(lab).run(mode, *options)
        assert report["summary"]["crashed"] == 0
        if mode in expected.modes:
            found = roots(report) if subject is not None else [(*each[:3], None) for each in roots(report)]
            assert found == [root], f"{mode}: {roots(report)}"
            worst = {finding["severity"] for finding in report["findings"]}
            assert status == (1 if worst & {"error", "critical"} else 0)
            ids = {finding["id"] for finding in report["findings"]}
            assert all(finding["cause"] in ids for finding in report["findings"] if finding["cause"])
        else:
            # the evidence is not to be had this way: what is said must be true, and the check is not passed
            status_of = {check["code"]: check["status"] for check in report["checks"]}
            assert status_of[expected.code] == "skipped", f"{mode}: {expected.code} {status_of[expected.code]}"
