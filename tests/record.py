"""Usage: python -m tests.record [PYTEST ARGUMENT ...]

Make the faults on real servers, replace their recordings, and judge all recordings.
"""

from __future__ import annotations

import subprocess
import sys

from tests.support.tools import ROOT


def main(arguments: list[str]) -> int:
    if {"-h", "--help"} & set(arguments):
        sys.stdout.write(__doc__)
        return 0
    # with the source tree on the path, the installed checks would not be found
    pytest = (sys.executable, "-P", "-m", "pytest", "--quiet")
    made = subprocess.run(
        [*pytest, "-n", "4", "-m", "records", "--record", "--seed=all", *arguments], cwd=ROOT, check=False
    )
    return made.returncode or subprocess.run([*pytest, "-n", "2", "tests/recorded"], cwd=ROOT, check=False).returncode


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
