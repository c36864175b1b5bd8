"""The reference of everything that a check or a repair can use, from the docstrings of the model."""

from __future__ import annotations

import ast
import inspect
import re
from collections.abc import Callable, Iterator
from enum import Enum
from functools import cache
from pathlib import Path
from types import ModuleType
from typing import Any

from symphony_doctor import api, testing

_FIRST = (
    "Cluster",
    "Node",
    "Seen",
    "Missing",
    "Reason",
    "EvidenceState",
    "Kind",
    "Finding",
    "Gap",
    "Command",
    "Prediction",
)
"""The classes that every author needs; the others follow by name."""

_REPAIRS = ("Action", "ActionStep", "Access", "Refusal", "ActionIO", "RepairRefused", "RepairFailed", "RepairUncertain")
"""The classes for the authors of repairs, which stand together after the others."""

_DESCRIBED = ("symphony_doctor.model.", "symphony_doctor.safety.")


def reference() -> str:
    """Return sections for the decorator, each class with its members, the functions, and the helpers for tests."""
    classes = _classes()
    names = [*_FIRST, *sorted(classes.keys() - set(_FIRST) - set(_REPAIRS)), *_REPAIRS]
    parts = [_section(name, classes[name]) for name in names]
    decorator = f"## The decorator\n\n`@{_call(api.check, 'check')}`\n\n{_text(inspect.getdoc(api.check) or '')}\n"
    return "\n".join([decorator, *parts, _functions("Functions", api), _functions("Functions for tests", testing)])


def _classes() -> dict[str, type]:
    """Return the classes of the model that the API has, and those that their fields lead to."""
    found: dict[str, type] = {}
    left = [value for name in api.__all__ if inspect.isclass(value := getattr(api, name))]
    while left:
        each = left.pop()
        if each.__name__ in found or not each.__module__.startswith(_DESCRIBED):
            continue
        found[each.__name__] = each
        names = {word for _, kind, _ in _members(each) for word in re.findall(r"\w+", kind)}
        module = {name: value for owner in each.__mro__[::-1] for name, value in vars(inspect.getmodule(owner)).items()}
        left += [module[name] for name in sorted(names) if inspect.isclass(module.get(name))]
    return found


def _section(name: str, described: type) -> str:
    members = list(_members(described))
    has_meaning = any(text for _, _, text in members)
    headers = ("Name", "Value" if issubclass(described, Enum) else "Type", *(["Meaning"] if has_meaning else []))
    lines = [f"## {name}", "", _text(inspect.getdoc(described) or ""), ""]
    if members:
        lines += [f"| {' | '.join(headers)} |", f"|{'---|' * len(headers)}"]
    for member, kind, text in members:
        cells = (f"`{_cell(member)}`", f"`{_cell(kind)}`", *([_cell(text)] if has_meaning else []))
        lines.append(f"| {' | '.join(cells)} |")
    return "\n".join([*lines, ""] if members else lines)


def _members(described: type) -> Iterator[tuple[str, str, str]]:
    """Yield name, type or value, and docstring of each public member, in the order of the source, inherited last."""
    body: list[Any] = [
        each
        for owner in described.__mro__
        # a base that the API has is described once
        if owner is described or (owner.__module__.startswith(_DESCRIBED) and owner.__name__ not in api.__all__)
        for each in _definitions(inspect.getsourcefile(owner) or "")[owner.__name__].body
        if owner is described or getattr(each, "name", "") != "__init__"
    ]
    for at, each in enumerate(body):
        if isinstance(each, ast.FunctionDef) and each.name == "__init__":
            yield f"{described.__name__}({_parameters(each.args)})", described.__name__, "Make one."
        elif isinstance(each, ast.FunctionDef | ast.AsyncFunctionDef) and not each.name.startswith("_"):
            is_property = any("property" in ast.unparse(decorator) for decorator in each.decorator_list)
            docstring = ast.get_docstring(each) or ""
            # the author of a repair needs the conditions in the further paragraphs
            meaning = _text(docstring if described.__name__ in _REPAIRS else docstring.partition("\n\n")[0])
            result = ast.unparse(each.returns) if each.returns else ""
            prefix = "await " if isinstance(each, ast.AsyncFunctionDef) else ""
            yield each.name if is_property else f"{prefix}{each.name}({_parameters(each.args)})", result, meaning
        target = (
            each.target
            if isinstance(each, ast.AnnAssign)
            else each.targets[0]
            if isinstance(each, ast.Assign)
            else None
        )
        is_attribute = isinstance(each, ast.AnnAssign) and issubclass(described, Enum)
        if isinstance(target, ast.Name) and not target.id.startswith("_") and not is_attribute:
            after = body[at + 1] if at + 1 < len(body) else None
            value = getattr(getattr(after, "value", None), "value", None) if isinstance(after, ast.Expr) else None
            kind = each.annotation if isinstance(each, ast.AnnAssign) else each.value
            if isinstance(kind, ast.Tuple) and issubclass(described, Enum):
                # the attributes of a member stand behind its value
                kind = kind.elts[0]
            yield target.id, ast.unparse(kind), _text(value) if isinstance(value, str) else ""


@cache
def _definitions(file: str) -> dict[str, ast.ClassDef]:
    """Return the classes of a module by name; a module is parsed once for all of them."""
    tree = ast.parse(Path(file).read_text(encoding="utf-8"))
    return {each.name: each for each in tree.body if isinstance(each, ast.ClassDef)}


def _parameters(arguments: ast.arguments) -> str:
    arguments.args = [each for each in arguments.args if each.arg not in {"self", "cls"}]
    return ast.unparse(arguments)


def _call(function: Callable[..., object], name: str) -> str:
    (definition,) = ast.parse(inspect.getsource(function)).body
    assert isinstance(definition, ast.FunctionDef)  # noqa: S101 - the source of a function
    return f"{name}({_parameters(definition.args)})"


def _functions(title: str, module: ModuleType) -> str:
    lines = [f"## {title}", "", f"Import these from `{module.__name__}`.", "", "| Call | Result |", "|---|---|"]
    for name in module.__all__:
        value = inspect.unwrap(getattr(module, name))
        if inspect.isfunction(value) and name != "check":
            lines.append(f"| `{_cell(_call(value, name))}` | {_cell(_text(inspect.getdoc(value) or ''))} |")
    return "\n".join(lines) + "\n"


def _text(docstring: str) -> str:
    """Return a docstring as Markdown, each paragraph in one line."""
    paragraphs = [" ".join(each.split()) for each in docstring.replace("``", "`").split("\n\n")]
    return "\n\n".join(
        re.sub(r"(`[^`]*`)|([*<>\[\]])", lambda found: found[1] or f"\\{found[2]}", each) for each in paragraphs
    )


def _cell(text: str) -> str:
    return text.replace("\n\n", " ").replace("|", "\\|")
