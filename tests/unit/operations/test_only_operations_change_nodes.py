"""Only ``changes.nodes`` changes a node, and only ``scripts`` has shell code that changes a file."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

import symphony_doctor

PACKAGE = Path(symphony_doctor.__file__).parent

CHECKS = Path(__file__).parents[3] / "checks"

MAY_RUN = {
    "changes/session/remote_lock.py": "its lock file is not a file of the node",
    "changes/repairs/step_io.py": "it passes the commands of a third party's action on",
}

CHANGE = re.compile(
    r"(?:^|[;&|({]|\b(?:then|else|do|exec|xargs(?: -\w+)*))\s*"
    r"(?:(?:mv|cp|rm|rmdir|mkdir|ln|touch|chown|chmod|truncate|sed -i) +[-\"$/]|tar [^|;]*-x)"
    r"| -delete\b|(?<!\w)>\s*\"\$\w",
    re.MULTILINE,
)

CHANGING_PROGRAMS = {"mv", "cp", "scp", "rm", "ln", "chown", "chgrp", "chmod", "sed", "kill"}


def modules() -> Iterator[tuple[str, str]]:
    """Yield the name and the source of each module, except those for throwaway servers."""
    for top, folder in ((PACKAGE, PACKAGE), (CHECKS.parent, CHECKS)):
        for path in folder.rglob("*.py"):
            name = str(path.relative_to(top))
            if not name.startswith("lab/"):
                yield name, path.read_text()


def runs_programs(source: str) -> bool:
    """Tell whether a module runs one of the scripts on a node, or any other program."""
    return bool(re.search(r"(?:shell|node|_io)\b[^ ]*\.(?:execute|send|started)\(|\.run\(\s*script\(", source))


def has_own_change(source: str) -> bool:
    """Tell whether a module has shell code that changes a file, or a ``Run`` step with a program that does."""
    if not re.search(r"\$|Run\(", source):
        return False
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Constant) and isinstance(node.value, str) and CHANGE.search(node.value):
            return True
        if isinstance(node, ast.Call) and ast.unparse(node.func) == "Run":
            words = {word.value for word in ast.walk(node) if isinstance(word, ast.Constant)}
            if words & CHANGING_PROGRAMS:
                return True
    return False


def test_only_operations_change_a_node() -> None:
    running = {name for name, source in modules() if runs_programs(source) and not name.startswith("changes/nodes/")}
    assert running == MAY_RUN.keys()


def test_no_module_has_its_own_commands_that_change_files() -> None:
    assert {name for name, source in modules() if has_own_change(source)} == set()


@pytest.mark.parametrize(
    "source",
    [
        """SCRIPT = 'umask 077; mkdir -p -- "$1"' """,
        """SCRIPT = 'cat > "$1"' """,
        """SCRIPT = 'cd "$1" && tar -xf -' """,
        """Run(("rm", "-f", NodePath(path)))""",
    ],
)
def test_a_change_is_noticed(source: str) -> None:
    assert has_own_change(source)
