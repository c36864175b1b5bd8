"""``python -m tests.measure.places compose|kubernetes [FAULT ...]``: prints a line for each fault and access."""

from __future__ import annotations

import argparse
import contextlib
import sys
import tempfile
from pathlib import Path

from symphony_doctor.lab.errors import LabError
from symphony_doctor.lab.faults import FAULTS
from tests.support import containers, kubernetes

from .runtimes import Compose, Pods, Runtime
from .trial import differences


def main() -> int:
    """Compare the findings, and return 1 if any differ."""
    parser = argparse.ArgumentParser(prog="python -m tests.measure.places")
    parser.add_argument("place", choices=("compose", "kubernetes"))
    parser.add_argument("faults", nargs="*", default=list(FAULTS), metavar="FAULT")
    options = parser.parse_args()
    status = 0
    with contextlib.ExitStack() as stack:
        root = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        runtime: Runtime
        if options.place == "compose":
            runtime = Compose(stack.enter_context(containers.daemon(root / "docker", "--bridge=none")))
        else:
            runtime = Pods(stack.enter_context(kubernetes.cluster(root / "cluster")))
        for fault in options.faults:
            try:
                found = differences(runtime, fault, root / fault)
            except (LabError, AssertionError) as error:
                found = {"not made": [str(error)]}
            for access, lines in found.items():
                status |= bool(lines)
                print(f"{fault:26} {access:13} {'; '.join(lines) or 'same'}", flush=True)  # noqa: T201
    return status


if __name__ == "__main__":
    sys.exit(main())
