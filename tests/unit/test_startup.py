"""What `run` imports before it starts. Imports take more than half of its time on a small cluster."""

import subprocess
import sys


def test_run_starts_without_the_code_that_repairs() -> None:
    program = "import sys, symphony_doctor.cli.commands.run; print(*sys.modules)"

    modules = subprocess.check_output([sys.executable, "-c", program], text=True).split()

    assert "symphony_doctor.workflows.diagnose" in modules
    assert [name for name in modules if name.startswith("symphony_doctor.changes.repairs.")] == []
