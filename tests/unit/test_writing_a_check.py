"""The document on writing a check: what stands in it is what works."""

from __future__ import annotations

import ast
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from symphony_doctor import api
from symphony_doctor.diagnosis.engine import load, providers, run
from symphony_doctor.testing import installed_checks
from tests.support.how_to import Documented
from tests.support.program import call
from tests.support.recordings import recording

DOCUMENT = Path(__file__).parents[2] / "docs" / "writing-a-check.md"
TEXT = DOCUMENT.read_text()
PROGRAM = Path(sys.executable).with_name("symphony-doctor")


def block(name: str) -> str:
    """Return the file of that name as it stands in the document."""
    found = re.search(rf"<!-- file: {re.escape(name)} -->\n```\w+\n(.*?)```\n", TEXT, re.DOTALL)
    assert found is not None
    return found[1]


def follow(documented: Documented, folder: Path, **environment: str) -> list[str]:
    """Run one block of commands in a folder, for a node in it, and return the output of each command."""
    (folder / "node1").mkdir()
    (folder / "node1" / "nats.config").write_text("server_name: node1\n")
    outputs = []
    for line in documented:
        done = subprocess.run(
            ["/bin/sh", "-c", line.replace(".venv/bin/", "").replace("/opt/symphony", "node1 --offline")],
            cwd=folder,
            env={**os.environ, "PATH": f"{PROGRAM.parent}:{os.environ['PATH']}", "HOME": str(folder), **environment},
            capture_output=True,
            text=True,
            timeout=900,
            check=False,
        )
        # the built-in checks find faults in so short a configuration
        assert done.returncode in ({0, 1} if " run " in line else {0}), (line, done.stdout, done.stderr)
        outputs.append(done.stdout)
    return outputs


@pytest.mark.extended
def test_the_commands_for_a_first_check(documented: Documented, tmp_path: Path) -> None:
    _, tests, report = follow(documented, tmp_path)
    assert "3 passed" in tests
    assert "1 check passed" in report


@pytest.mark.extended
def test_the_commands_for_a_directory_of_checks(documented: Documented, tmp_path: Path) -> None:
    (tmp_path / "rules").mkdir()
    (tmp_path / "rules" / "acme_rules.py").write_text(block("acme_rules.py"))
    assert follow(documented, tmp_path)[-1].startswith("ACME001 server-too-old")


def test_the_codes_for_new_checks_are_free() -> None:
    codes = re.findall(r"checks new (\w+)", TEXT)
    assert len(codes) == 2
    assert {each.code for each in installed_checks()}.isdisjoint(codes)


@pytest.mark.thorough
def test_the_commands_for_a_built_in_check(documented: Documented, tmp_path: Path) -> None:
    clone = tmp_path / "clone"
    shutil.copytree(DOCUMENT.parents[1], clone, ignore=shutil.ignore_patterns(".git", ".venv", "*_cache", "dist"))
    # what an editable installation does
    (clone / "symphony_doctor" / "checks").symlink_to("../checks")
    assert "3 passed" in follow(documented, clone, PYTHONPATH=str(clone))[1]


def test_the_template_is_short_and_imports_the_api_alone() -> None:
    template = block("acme_rules.py")
    imported = {node.module for node in ast.walk(ast.parse(template)) if isinstance(node, ast.ImportFrom)}

    assert len(template.splitlines()) < 30
    assert imported == {"symphony_doctor.api"}


def test_the_tests_of_the_template_pass(tmp_path: Path) -> None:
    for name in ("acme_rules.py", "test_acme_rules.py"):
        (tmp_path / name).write_text(block(name))

    done = subprocess.run(
        [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", "test_acme_rules.py"],
        cwd=tmp_path,
        env={**os.environ, "PYTHONPATH": str(tmp_path)},
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )

    assert "3 passed" in done.stdout, done.stdout + done.stderr


@pytest.mark.parametrize(
    "said",
    [
        f"`symphony_doctor.api.VERSION` is {api.VERSION}.",
        f"takes longer than {load.DEADLINE:g} seconds to import",
        f"yields more than {run.MAX_FINDINGS:,} of them",
        f"takes longer\n  than {run.DEADLINE:g} seconds",
        f"`{providers.GROUP}`",
    ],
)
def test_the_figures_are_those_of_the_code(said: str) -> None:
    assert said in TEXT


def test_the_template_is_explained_by_the_installed_program(tmp_path: Path) -> None:
    (tmp_path / "acme_rules.py").write_text(block("acme_rules.py"))

    done = subprocess.run(
        [PROGRAM, "checks", "explain", "ACME001", "--checks-dir", tmp_path],
        capture_output=True,
        text=True,
        timeout=300,
        check=False,
    )

    assert done.returncode == 0, done.stderr
    assert done.stdout.startswith("ACME001 server-too-old (warning)\n")
    assert "minor = 10" in done.stdout


def test_the_check_of_the_readme_works(tmp_path):
    (source,) = re.findall(r"```python\n(.*?)```", (DOCUMENT.parents[1] / "README.md").read_text(), re.DOTALL)
    (tmp_path / "size.py").write_text(source)
    bundle = recording("healthy/hosts").bundle("system-account-ssh")
    done = call("run", "--bundle", bundle, "--checks-dir", tmp_path)
    assert "WARNING  The cluster has 3 of 5 nodes" in done.stdout
