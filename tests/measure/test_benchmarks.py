"""The benchmarks work. The figures of so small a size say nothing, so none is asserted."""

import os
import subprocess
import sys

import pytest

from symphony_doctor.lab.ports import RANGE_VARIABLE
from tests.support.tools import ROOT

PORTS = "7500-7899"
"""Below those of the workers. The route ports of `join`, 2,000 higher, must not be ephemeral."""


@pytest.mark.cluster
def test_each_benchmark_runs_at_its_small_size():
    done = subprocess.run(
        [sys.executable, "-m", "benchmarks", "--small"],
        cwd=ROOT,
        env={**os.environ, RANGE_VARIABLE: PORTS},
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
