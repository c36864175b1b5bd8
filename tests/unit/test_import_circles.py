"""No modules import each other in a circle. Imports inside functions and under TYPE_CHECKING count."""

from __future__ import annotations

import ast
from graphlib import CycleError, TopologicalSorter
from importlib.util import resolve_name
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]


def circle(root: Path, *packages: str) -> list[str]:
    """Return the modules of one circle, or none."""
    files = {
        ".".join(path.relative_to(root).with_suffix("").parts).removesuffix(".__init__"): path
        for package in packages
        for path in (root / package).rglob("*.py")
    }
    assert files
    graph: dict[str, set[str]] = {}
    for module, path in files.items():
        imported = set()
        for node in ast.walk(ast.parse(path.read_bytes())):
            if isinstance(node, ast.Import):
                imported.update(each.name for each in node.names)
            elif isinstance(node, ast.ImportFrom):
                base = resolve_name(
                    "." * node.level + (node.module or ""), ".".join(path.parent.relative_to(root).parts)
                )
                imported.update(name if (name := f"{base}.{each.name}") in files else base for each in node.names)
        graph[module] = imported & files.keys()
    try:
        TopologicalSorter(graph).prepare()
    except CycleError as error:
        return error.args[1]
    return []


@pytest.mark.extended
def test_the_source_has_no_import_circle() -> None:
    assert circle(ROOT, "symphony_doctor", "checks") == []


@pytest.mark.parametrize(
    "back",
    ["import p.a", "from p import a", "def f():\n    from .a import x", "if TYPE_CHECKING:\n    from p.a import X"],
)
def test_a_circle_is_found_however_it_is_written(tmp_path: Path, back: str) -> None:
    (tmp_path / "p").mkdir()
    for name, text in {"__init__": "", "a": "from p.b import y", "b": "from . import c", "c": back}.items():
        (tmp_path / "p" / f"{name}.py").write_text(text)
    assert set(circle(tmp_path, "p")) == {"p.a", "p.b", "p.c"}
