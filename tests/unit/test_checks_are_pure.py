"""Checks import only the api and the internal api: no input or output, no clock, no chance."""

from __future__ import annotations

import ast
from collections.abc import Iterable
from functools import cache
from pathlib import Path

import pytest

from symphony_doctor import api

CHECK_FILES = sorted((Path(__file__).parents[2] / "checks").rglob("*.py"))
PURE = {
    "__future__", "bisect", "collections", "collections.abc", "datetime", "difflib", "enum", "functools", "itertools",
    "json", "math", "msgspec", "msgspec.structs", "re", "shlex", "statistics", "typing", "zlib",
}  # fmt: skip
IMPURE_CALLS = {"open", "print", "input", "exec", "eval", "__import__"}


@cache
def parts(path: Path) -> tuple[ast.AST, ...]:
    """Return everything in the source of a check."""
    return tuple(ast.walk(ast.parse(path.read_text("utf-8"))))


def imported(parts: Iterable[ast.AST]) -> set[str]:
    names: set[str] = set()
    for node in parts:
        if isinstance(node, ast.Import):
            names |= {alias.name for alias in node.names}
        elif isinstance(node, ast.ImportFrom) and node.level == 0:
            names.add(node.module or "")
    return names


def test_the_api_has_only_its_released_names() -> None:
    """Each name is a promise. A helper for built-in checks belongs in ``internal_api``."""
    facts = (Path(__file__).parents[2] / "fixtures/released/surface.txt").read_text("utf-8").splitlines()
    assert {f"api.{name}" for name in api.__all__} <= {each.partition(" ")[0] for each in facts}


def test_there_are_checks() -> None:
    assert len(CHECK_FILES) > 60


@pytest.mark.quick_cases(20)
@pytest.mark.parametrize("path", CHECK_FILES, ids=lambda path: path.stem)
def test_imports(path: Path) -> None:
    assert imported(parts(path)) <= PURE | {"symphony_doctor.api", "symphony_doctor.internal_api"}


@pytest.mark.quick_cases(20)
@pytest.mark.parametrize("path", CHECK_FILES, ids=lambda path: path.stem)
def test_calls(path: Path) -> None:
    calls = {node.func.id for node in parts(path) if isinstance(node, ast.Call) and isinstance(node.func, ast.Name)}
    assert not calls & IMPURE_CALLS


@pytest.mark.quick_cases(20)
@pytest.mark.parametrize("path", CHECK_FILES, ids=lambda path: path.stem)
def test_no_clock(path: Path) -> None:
    """A time is written as a date; the present one is ``Cluster.observed_at``."""
    called = {node.attr for node in parts(path) if isinstance(node, ast.Attribute)}
    assert not called & {"now", "utcnow", "today"}
