"""Collects, from the text of the tests, which of them prove which check, and what each says that it shows."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from dataclasses import dataclass
from functools import cache
from pathlib import Path

from symphony_doctor.lab.faults import FAULTS

PROOFS = ("fault", "absent", "near_miss")
_NAME = re.compile(r"(?:^test|_and)_((?:[a-z]{2,5}|k8)[0-9]{3})_(fault|absent|near_miss)(?=_|$)")
"""One test may be the proof of several checks: ``test_lg002_fault_and_lg003_fault``."""


@dataclass(frozen=True, slots=True)
class Proof:
    """One test: ``shows`` is the first line of its docstring, ``real`` that servers or the whole program take part."""

    code: str
    kind: str
    name: str
    shows: str
    file: str
    real: bool


@cache
def proofs_of(tests: Path) -> dict[str, list[Proof]]:
    """Return every proof by the check's code, in the order of files and lines."""
    found: dict[str, list[Proof]] = {}
    table = ast.parse((tests / "support" / "expected.py").read_text(encoding="utf-8"))
    proofs = list(_expected(table, "tests/integration/checks/test_faults.py"))
    for path in sorted(tests.rglob("test_*.py")):
        source = path.read_text(encoding="utf-8")
        if any(f"_{kind}" in source for kind in PROOFS):
            proofs += _functions(ast.parse(source), str(path.relative_to(tests.parent)))
    for proof in proofs:
        found.setdefault(proof.code, []).append(proof)
    return found


def proven_by(name: str) -> list[tuple[str, str]]:
    """Return the code and the kind of each proof in the name of a test."""
    return [(code.upper(), kind) for code, kind in _NAME.findall(name)]


def _functions(tree: ast.Module, file: str) -> Iterator[Proof]:
    for node in tree.body:
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            shows = (ast.get_docstring(node) or "").partition("\n")[0].rstrip(".")
            for code, kind in proven_by(node.name):
                yield Proof(code, kind, node.name, shows, file, file.startswith(("tests/integration/", "tests/hosts/")))


def _expected(tree: ast.Module, file: str) -> Iterator[Proof]:
    """Read the table of the lab's faults: ``EXPECTED = {"fault": Expected("CODE", ...)}``."""
    for node in tree.body:
        value = node.value if isinstance(node, ast.Assign | ast.AnnAssign) else None
        targets = (
            node.targets if isinstance(node, ast.Assign) else [node.target] if isinstance(node, ast.AnnAssign) else []
        )
        if not isinstance(value, ast.Dict) or [getattr(each, "id", "") for each in targets] != ["EXPECTED"]:
            continue
        for key, call in zip(value.keys, value.values, strict=True):
            if isinstance(key, ast.Constant) and isinstance(call, ast.Call) and isinstance(call.args[0], ast.Constant):
                fault = str(key.value)
                code = str(call.args[0].value)
                yield Proof(code, "fault", fault, FAULTS[fault].description.rstrip("."), file, real=True)
