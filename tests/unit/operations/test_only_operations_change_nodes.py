"""No code outside ``operations`` runs a script that changes a node."""

from __future__ import annotations

import ast
import re
from pathlib import Path

import pytest

import symphony_doctor

PACKAGE = Path(symphony_doctor.__file__).parent

EXCEPTIONS = {
    "changes/remote_lock.py": "its lock file is not a file of the node",
    "repairs/step_io.py": "it passes the commands of a third party's action on",
}

CHANGE = re.compile(
    r"(?:^|[;&|({]|\b(?:then|else|do|exec|xargs(?: -\w+)*))\s*"
    r"(?:(?:mv|cp|rm|rmdir|mkdir|ln|touch|chown|chmod|tee|dd|truncate|kill|sed -i) +[-\"$/]|tar [^|;]*-x)"
    r"| -delete\b|>\s*\"?\$",
    re.MULTILINE,
)


def changes_a_node(source: str) -> bool:
    """Tell whether a module runs any program on a node, or runs scripts there and has one that changes something."""
    nodes = list(ast.walk(ast.parse(source)))
    runs_scripts = False
    for call in nodes:
        if isinstance(call, ast.Call) and isinstance(call.func, ast.Attribute):
            method = call.func.attr
            is_of_node = re.search(r"shell|node|_io\b", ast.unparse(call.func.value))
            if is_of_node and method in {"execute", "send", "started"}:
                return True
            runs_scripts |= method in {"run", "read_archives"} and any(word.arg == "what" for word in call.keywords)
    texts = [node.value for node in nodes if isinstance(node, ast.Constant) and isinstance(node.value, str)]
    return runs_scripts and any(map(CHANGE.search, texts))


def test_only_operations_change_a_node() -> None:
    changing = set()
    for path in PACKAGE.rglob("*.py"):
        module = path.relative_to(PACKAGE)
        source = path.read_text()
        is_candidate = module.parts[0] not in {"operations", "lab"} and re.search(
            r"what=|\.(execute|send|started)\(", source
        )
        if is_candidate and changes_a_node(source):
            changing.add(str(module))
    assert changing == EXCEPTIONS.keys()


@pytest.mark.parametrize("script", ['umask 077; mkdir -p -- "$1"', 'cat > "$1"', 'cd "$1" && tar -xf -'])
def test_a_changing_script_is_noticed(script: str) -> None:
    assert changes_a_node(f"SCRIPT = {script!r}\nshell.run(SCRIPT, path, what='')")
