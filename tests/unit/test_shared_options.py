"""An option that several commands share is declared once."""

from __future__ import annotations

import ast
from collections import Counter
from pathlib import Path

import symphony_doctor

_ROOT = Path(symphony_doctor.__file__).parent
_MEANINGS = {
    "--account": 2,  # a pattern in `streams`
    "--checks-dir": 2,  # the directory to write in `checks new`
    "--exclude": 2,  # streams of a backup, parts of a bundle
    "--json": 2,  # short for --format json, where that exists
    "--keep": 2,  # backups, bundles
    "--since": 2,  # counts from --until in `timeline`
    "--stream": 2,  # a pattern in `streams`
    "--verbose": 3,  # evidence, events, origins of checks
}
"""Flags with different meanings in different commands."""


def _syntax(*folders: str) -> list[ast.AST]:
    # the options of `lab` describe a test cluster
    paths = (path for each in folders for path in (_ROOT / each).glob("*.py") if path.stem != "lab")
    return [node for path in paths for node in ast.walk(ast.parse(path.read_text()))]


def test_no_option_is_declared_twice() -> None:
    calls = (each for each in _syntax("cli", "cli/commands") if isinstance(each, ast.Call))
    options = (each for each in calls if ast.unparse(each.func) in {"Option", "click.option", "click.Option"})
    words = (
        it.value for each in options for part in each.args for it in ast.walk(part) if isinstance(it, ast.Constant)
    )
    counts = Counter(each for each in words if str(each).startswith("--"))
    assert {flag: count for flag, count in counts.items() if count > 1} == _MEANINGS


def test_no_command_takes_the_parameters_or_the_callback_of_another() -> None:
    used = {each.attr for each in _syntax("commands") if isinstance(each, ast.Attribute)}
    assert used.isdisjoint({"params", "callback"})
