"""Write a working check and its three proofs, for its author to change."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterable, Mapping
from pathlib import Path
from string import Template

from symphony_doctor.api import VERSION
from symphony_doctor.common.errors import InputError, UsageError
from symphony_doctor.model.check import Check, fault_in_identity
from symphony_doctor.output.reports.areas import OTHER, area_of

_CLONE_FILES = ("checks/__init__.py", "symphony_doctor/api.py", "tools/make_docs.py", "tests/integration")
"""Files that a clone of the project has, and an installed package has not."""

_CHECK = Template('''\
"""$heading"""

from __future__ import annotations

from symphony_doctor.api import (
    Cluster,
    EvidenceEntry,
    Finding,
    Gap,
    Inspect,
    Iterator,
    Kind,
    NodePath,
    Remedy,
    Severity,
    Subject,
    check,
    known,
)
$version

@check("$code", name="$name", severity=Severity.WARNING, needs=(Kind.NATS_CONFIG,))
def $function(cluster: Cluster) -> Iterator[Finding | Gap]:
    """A server writes debug messages to its log.

    What it means: the log grows fast and hides other messages.

    How it is seen: nats.config contains `debug: true`.

    What else it could be: an operator enabled it temporarily to investigate a problem.

    By hand: remove the setting from nats.config, then reload the server.

    Verify: `symphony-doctor run --select $code` shows no finding.
    """
    configs, gaps = known(cluster, lambda node: node.configured("debug"))
    yield from gaps
    for node, seen in configs.items():
        for setting in seen.value.settings:
            if setting.key == "debug" and setting.shown == "true":
                show = Inspect(("grep", "-n", "debug", NodePath(seen.value.path)), node=node)
                yield Finding(
                    title=f"{node} writes debug messages",
                    detail="Debug messages fill the disk and hide other messages.",
                    subject=Subject("setting", f"{node}/debug"),
                    nodes=(node,),
                    evidence=(EvidenceEntry(node, setting.where, "debug: false", "debug: true"),),
                    remedies=(Remedy(f"Remove debug from nats.config on {node}", (show,)),),
                )
''')

_PROOFS = Template('''\
"""The three proofs of $code."""

from __future__ import annotations

from pathlib import Path

from symphony_doctor.testing import $helpers
$checks

def test_${lower}_fault_debug_is_on(tmp_path: Path) -> None:
    """A nats.config with `debug: true` is found."""
    (tmp_path / "nats.config").write_text("server_name: node1\\ndebug: true\\n")
    outcome = judge("$code", read_directories(tmp_path)$argument)
    assert [finding.title for finding in outcome.findings] == ["node1 writes debug messages"]


def test_${lower}_absent() -> None:
    """A healthy cluster passes."""
    assert judge("$code", healthy()$argument).result.status == "passed"


def test_${lower}_near_miss_debug_is_off(tmp_path: Path) -> None:
    """A nats.config with `debug: false` passes."""
    (tmp_path / "nats.config").write_text("server_name: node1\\ndebug: false\\n")
    assert judge("$code", read_directories(tmp_path)$argument).result.status == "passed"
''')


def write_in_directory(directory: Path, code: str, name: str, checks: Iterable[Check]) -> tuple[Path, Path]:
    """Write a check for ``--checks-dir``, and its tests in the folder ``tests`` there; return both files.

    ``checks`` are the existing ones, whose codes and names are taken. Raises ``UsageError`` and ``InputError``.
    """
    _require_free_identity(code, name, checks)
    check = directory / f"{_module_name(name)}.py"
    tests = directory / "tests" / f"test_{_module_name(name)}.py"
    source = _check_source(code, name, version_line=f"\nAPI_VERSION = {VERSION}\n")
    _write_new_files({check: source, tests: _proofs_source(code, is_built_in=False)})
    return check, tests


def write_built_in(clone: Path, code: str, name: str, checks: Iterable[Check]) -> tuple[Path, Path]:
    """Write a built-in check and its tests in a clone of the project, update its documents; return both files.

    ``checks`` are the existing ones, whose codes and names are taken. Raises ``UsageError`` and ``InputError``.
    """
    if not all((clone / path).exists() for path in _CLONE_FILES):
        raise UsageError(f"--built-in: {clone} is not a clone of symphony-doctor; change to its top directory")
    _require_free_identity(code, name, checks)
    check = clone / "checks" / _area_folder(code) / f"{_module_name(name)}.py"
    tests = clone / "tests" / "integration" / "checks" / f"test_{_module_name(name)}.py"
    source = _check_source(code, name, version_line="")
    _write_new_files({check: source, tests: _proofs_source(code, is_built_in=True)})
    process = subprocess.run(
        [sys.executable, clone / "tools" / "make_docs.py"], capture_output=True, text=True, check=False, cwd=clone
    )
    if process.returncode:
        error_lines = process.stderr.strip().splitlines()
        reason = error_lines[-1] if error_lines else "it failed"
        raise InputError(f"Created {check} and {tests}. Cannot update the documents with tools/make_docs.py: {reason}")
    return check, tests


def _area_folder(code: str) -> str:
    """Return the folder below ``checks`` for the report area of a code; empty if the code belongs to no area."""
    area = area_of(code)
    return "" if area == OTHER else area.lower().replace(" ", "_")


def _require_free_identity(code: str, name: str, checks: Iterable[Check]) -> None:
    """Raise ``UsageError`` if the code or the name is malformed, or belongs to an existing check."""
    fault = fault_in_identity(code, name)
    if fault is not None:
        raise UsageError(fault)
    for check in checks:
        if check.code == code:
            raise UsageError(f"Code {code} belongs to the check {check.name} of {check.origin}; choose another code")
        if check.name == name:
            raise UsageError(f"Name {name} belongs to the check {check.code} of {check.origin}; choose another name")


def _write_new_files(texts: Mapping[Path, str]) -> None:
    """Write each text to its path. Write nothing if one of the files exists already."""
    for path in texts:
        if path.exists() or path.is_symlink():
            raise UsageError(f"{path} exists already; choose another --name")
    for path, text in texts.items():
        try:
            path.parent.mkdir(parents=True, exist_ok=True)
            with path.open("x", encoding="utf-8") as file:
                file.write(text)
        except OSError as error:
            raise InputError(f"Cannot write {path}: {error.strerror}") from None


def _check_source(code: str, name: str, version_line: str) -> str:
    """Return the Python source of an example check. ``version_line`` sets ``API_VERSION``; a built-in has none."""
    heading = f"{name.replace('-', ' ').capitalize()}."
    function = f"find_{_module_name(name)}"
    return _CHECK.substitute(code=code, name=name, heading=heading, function=function, version=version_line)


def _proofs_source(code: str, *, is_built_in: bool) -> str:
    """Return the Python source of the example check's tests. Unless it is built in, they load it from its directory."""
    helpers = "healthy, judge, read_directories"
    checks = ""
    argument = ""
    if not is_built_in:
        helpers = f"checks_in, {helpers}"
        checks = "\nCHECKS = checks_in(Path(__file__).parents[1])\n"
        argument = ", CHECKS"
    return _PROOFS.substitute(code=code, lower=code.lower(), helpers=helpers, checks=checks, argument=argument)


def _module_name(name: str) -> str:
    return name.replace("-", "_")
