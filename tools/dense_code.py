"""List compressed code, which ruff does not find: ``python tools/dense_code.py [PATH...]``.

CONTRIBUTING.md explains the rules. The search knows no types, so it recognises a boolean only by its form or its name.
"""

from __future__ import annotations

import ast
import re
import sys
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
PRODUCT = ("symphony_doctor", "checks")
"""The folders to which the rules on names, comprehensions and conditional expressions apply too."""
SOURCES = (*PRODUCT, "tests", "tools", "benchmarks")

_VAGUE_NAMES = frozenset({"at", "each", "it", "one"})
_RELEASED_NAME = "# a released name"
"""The comment on a parameter of the API, which must keep its name."""
_BOOLEAN_NAME = re.compile(r"_?(is|has|are|was|can)_\w+|bool|any|all|isinstance")
_COMPREHENSION = ast.ListComp | ast.SetComp | ast.DictComp | ast.GeneratorExp


def violations(source: str, *, is_strict: bool) -> Iterator[tuple[int, str]]:
    """Yield the line number and the broken rule for each compressed statement of a module."""
    tree = ast.parse(source)
    fields = set(_fields(tree))
    released_lines = {number for number, line in enumerate(source.splitlines(), 1) if line.endswith(_RELEASED_NAME)}
    for node in ast.walk(tree):
        if _multiplies_by_boolean(node):
            yield node.lineno, "multiplication by a boolean"
        if _assigns_several_values(node):
            yield node.lineno, "several assignments in one statement"
        if not is_strict:
            continue
        if _bound_name(node) in _VAGUE_NAMES and node not in fields and node.lineno not in released_lines:
            yield node.lineno, "vague name"
        if _is_nested_comprehension(node):
            yield node.lineno, "nested comprehension"
        if isinstance(node, ast.IfExp) and _contains(node, ast.IfExp):
            yield node.lineno, "nested conditional expression"
        if isinstance(node, ast.For | ast.comprehension) and isinstance(node.iter, ast.IfExp):
            yield node.iter.lineno, "loop over a conditional expression"


def _fields(tree: ast.Module) -> Iterator[ast.expr]:
    """Yield the fields of all classes. Their names can be keys of a stored format, which must not change."""
    for node in ast.walk(tree):
        if isinstance(node, ast.ClassDef):
            yield from (statement.target for statement in node.body if isinstance(statement, ast.AnnAssign))


def _multiplies_by_boolean(node: ast.AST) -> bool:
    if not (isinstance(node, ast.BinOp) and isinstance(node.op, ast.Mult)):
        return False
    return _is_boolean(node.left) or _is_boolean(node.right)


def _is_boolean(node: ast.expr) -> bool:
    match node:
        case ast.Compare() | ast.UnaryOp(op=ast.Not()):
            return True
        case ast.BoolOp(values=operands):
            return _is_boolean(operands[-1])
        case ast.Call(func=function):
            return _is_boolean(function)
        case ast.Name(id=name) | ast.Attribute(attr=name):
            return _BOOLEAN_NAME.fullmatch(name) is not None
    return False


def _assigns_several_values(node: ast.AST) -> bool:
    """Recognise ``a, b = x, y``. Unpacking one value and swapping are allowed."""
    match node:
        case ast.Assign(targets=[ast.Tuple(elts=targets)], value=ast.Tuple(elts=values)):
            is_unpacking = any(isinstance(element, ast.Starred) for element in (*targets, *values))
            is_swap = sorted(map(ast.unparse, targets)) == sorted(map(ast.unparse, values))
            return not (is_unpacking or is_swap)
    return False


def _bound_name(node: ast.AST) -> str | None:
    match node:
        case ast.Name(id=name, ctx=ast.Store()) | ast.arg(arg=name):
            return name
    return None


def _is_nested_comprehension(node: ast.AST) -> bool:
    if not isinstance(node, _COMPREHENSION):
        return False
    return len(node.generators) > 1 or _contains(node, _COMPREHENSION)


def _contains(node: ast.AST, kind: type) -> bool:
    return any(inner is not node and isinstance(inner, kind) for inner in ast.walk(node))


def report(path: Path) -> Iterator[str]:
    """Yield a line for each violation in a file or a folder of this repository."""
    files = sorted(path.rglob("*.py")) if path.is_dir() else [path]
    for file in files:
        name = file.resolve().relative_to(ROOT).as_posix()
        source = file.read_text(encoding="utf-8")
        for line, rule in sorted(violations(source, is_strict=name.startswith(PRODUCT))):
            yield f"{name}:{line}: {rule}"


def main(arguments: list[str]) -> int:
    """Print the violations, and return the exit status."""
    paths = [Path(argument) for argument in arguments] or [ROOT / folder for folder in SOURCES]
    status = 0
    for path in paths:
        for line in report(path):
            print(line)
            status = 1
    return status


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
