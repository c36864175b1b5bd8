"""Every fault of the lab, made on real servers. tests/recorded judges the same evidence without them."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.plugins.recording import Recorder
from tests.support.bundling import said_by_a_bundle
from tests.support.diagnosing import MODES, Doctor, StartBroken
from tests.support.expected import LAB_FAULTS, assert_diagnosed
from tests.support.recordings import fullest_last

pytestmark = pytest.mark.cluster


ONE_OF_EACH_AREA = {
    "dead-node",
    "config-drift",
    "wizard-per-node",
    "cluster-name",
    "missing-jwt",
    "r1-bucket",
    "ui-degraded",
}
"""The lab has no fault of load balancers, backups and the probe: their own files mark one."""


@pytest.mark.parametrize(
    "fault",
    [pytest.param(each, marks=pytest.mark.extended) if each in ONE_OF_EACH_AREA else each for each in LAB_FAULTS],
)
def test_fault(fault: str, start_broken: StartBroken, recorder: Recorder, tmp_path: Path) -> None:
    expected = LAB_FAULTS[fault]
    lab, made = start_broken(fault, expected.size, tls=expected.tls)
    # servers on a machine that is busy with other tests take longer
    options = ("--timeout", "10s", *expected.options)
    results = {}
    for mode in fullest_last("lab", MODES):
        if mode == "both":
            results[mode] = said_by_a_bundle(Doctor(lab), tmp_path / "bundle.tar.gz", *options)
        else:
            results[mode] = Doctor(lab).run(mode, *options)
        recorder.keep(mode)
    urls = [node.client_url for node in lab.nodes]
    recorder.save(f"lab/{fault}", made=made, urls=urls)
    for mode, (status, report) in results.items():
        assert_diagnosed(expected, made, urls, mode, status, report)
