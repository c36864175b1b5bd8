"""Write a working check and its three proofs, for its author to change."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterable, Mapping
from pathlib import Path
from string import Template

from symphony_doctor.api import VERSION
from symphony_doctor.errors import InputError, UsageError
from symphony_doctor.model.check import Check, fault_in_identity
from symphony_doctor.reports.areas import OTHER, area_of

_CLONE = ("checks/__init__.py", "symphony_doctor/api.py", "tools/make_docs.py", "tests/integration")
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

    ``checks`` have their codes and names already. Raises ``UsageError`` and ``InputError``.
    """
    _refuse(code, name, checks)
    check = directory / f"{_module(name)}.py"
    proofs = directory / "tests" / f"test_{_module(name)}.py"
    _write({check: _check(code, name, f"\nAPI_VERSION = {VERSION}\n"), proofs: _proofs(code, is_built_in=False)})
    return check, proofs


def write_built_in(clone: Path, code: str, name: str, checks: Iterable[Check]) -> tuple[Path, Path]:
    """Write a built-in check and its tests in a clone of the project, update its documents; return both files.

    Raises ``UsageError`` and ``InputError``.
    """
    if not all((clone / each).exists() for each in _CLONE):
        raise UsageError(f"--built-in: {clone} is not a clone of symphony-doctor; change to its top directory")
    _refuse(code, name, checks)
    check = clone / "checks" / _folder(code) / f"{_module(name)}.py"
    proofs = clone / "tests" / "integration" / "checks" / f"test_{_module(name)}.py"
    _write({check: _check(code, name, ""), proofs: _proofs(code, is_built_in=True)})
    done = subprocess.run(
        [sys.executable, clone / "tools" / "make_docs.py"], capture_output=True, text=True, check=False, cwd=clone
    )
    if done.returncode:
        reason = (done.stderr.strip().splitlines() or ["it failed"])[-1]
        raise InputError(f"Created {check} and {proofs}. Cannot update the documents with tools/make_docs.py: {reason}")
    return check, proofs


def _folder(code: str) -> str:
    """Return the folder of the area that shows a code; empty for a code of no area."""
    area = area_of(code)
    return "" if area == OTHER else area.lower().replace(" ", "_")


def _refuse(code: str, name: str, checks: Iterable[Check]) -> None:
    fault = fault_in_identity(code, name)
    if fault is not None:
        raise UsageError(fault)
    for each in checks:
        if each.code == code:
            raise UsageError(f"Code {code} belongs to the check {each.name} of {each.origin}; choose another code")
        if each.name == name:
            raise UsageError(f"Name {name} belongs to the check {each.code} of {each.origin}; choose another name")


def _write(texts: Mapping[Path, str]) -> None:
    """Write new files; none of them where one exists already."""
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


def _check(code: str, name: str, version: str) -> str:
    heading = f"{name.replace('-', ' ').capitalize()}."
    return _CHECK.substitute(code=code, name=name, heading=heading, function=f"find_{_module(name)}", version=version)


def _proofs(code: str, *, is_built_in: bool) -> str:
    helpers = ("" if is_built_in else "checks_in, ") + "healthy, judge, read_directories"
    checks, argument = ("", "") if is_built_in else ("\nCHECKS = checks_in(Path(__file__).parents[1])\n", ", CHECKS")
    return _PROOFS.substitute(code=code, lower=code.lower(), helpers=helpers, checks=checks, argument=argument)


def _module(name: str) -> str:
    return name.replace("-", "_")
