"""The faults of the lab on hosts, with each kind of access.

A seed draws a quarter of them. tests/recorded judges the evidence of all, and ``test_following_the_screen`` makes each.
"""

from __future__ import annotations

import asyncio
from itertools import product
from pathlib import Path

import pytest

from symphony_doctor.lab.faults.common import MadeFault
from symphony_doctor.lab.helpers import start_service
from tests.plugins.recording import Recorder

from .faults import ACCESS, ANY, FAULTS, SSH, assert_as_documented, broken, bundle_name, diagnose, views
from .lab import lab_of_hosts, roots

pytestmark = pytest.mark.cluster


@pytest.mark.drawn("fault", count=len(FAULTS) // 4)
@pytest.mark.parametrize("fault", FAULTS)
def test_fault(fault: str, recorder: Recorder, tmp_path: Path) -> None:
    results = {}
    with broken(fault, tmp_path) as (lab, made):
        for name, view in views(fault).items():
            results[view] = diagnose(lab, made, *view)
            recorder.keep(name)
        size = len(lab.nodes)
    recorder.save(f"hosts/{fault}", made=made, size=size)
    for view, done in results.items():
        assert_as_documented(fault, size, *view, done)


def test_no_fault(recorder: Recorder, tmp_path: Path) -> None:
    with lab_of_hosts(tmp_path, monitoring=True) as lab:
        asyncio.run(start_service(lab))
        for view in product(ACCESS, (ANY, SSH)):
            done = diagnose(lab, MadeFault("", fault="none"), *view)
            assert (done.status, roots(done)) == (0, []), (view, done.out)
            recorder.keep(bundle_name(*view))
    recorder.save("healthy/hosts", size=3)
