"""Every remedy that a check can recommend and that changes something, read from the source of the checks.

No server and no faulty cluster is needed for it: a remedy that nobody ever saw printed is in it, too.
"""

from __future__ import annotations

import ast
import gc
import re
from collections.abc import Iterator
from dataclasses import dataclass
from functools import cache
from pathlib import Path

CHECKS = Path(__file__).parents[3] / "checks"
_CHANGING = {"Stop", "Start", "Restart", "Move", "MoveAside", "CopyFiles", "CopyConfiguration", "Edit", "Run"}
_CHANGING |= {"remove_file", "restrict_file", "change_owner_like", "remove_byte_order_mark", "copy_if_absent"}
_REQUESTS = {"Nats", "ScaleStream", "edit_stream"}
"""The calls that make a step with a request to NATS."""


@dataclass(frozen=True)
class Recommended:
    """A remedy by the check and the function that builds it; ``title`` is a pattern for all forms of its title."""

    code: str
    name: str
    title: str

    def __str__(self) -> str:
        return f"{self.code} {self.name}"


@cache
def changing_remedies() -> tuple[Recommended, ...]:
    """Return all of them, by check."""
    source = _Source()
    found = {
        Recommended(code, name, title)
        for module, definitions in source.modules.items()
        for definition in definitions.values()
        if (code := _code(definition)) is not None
        for name, title in source.remedies(module, definition)
    }
    return tuple(sorted(found, key=str))


def requests_by_hand() -> set[str]:
    """Return the remedies with a changing `nats` command and no action, apart from pushes of JWTs."""
    source = _Source()
    found = set()
    for module, definitions in source.modules.items():
        for name, body in definitions.items():
            remedies = [each for each in ast.walk(body) if _is_call(each, "Remedy") and not _has_action(each)]
            sending = sum(source.sends_request(module, each, body) for each in remedies)
            if sending > sum(_is_call(each, "with_request") for each in ast.walk(body)):
                found.add(name)
    return found


def _has_action(remedy: ast.AST) -> bool:
    assert isinstance(remedy, ast.Call)
    return len(remedy.args) > 3 or any(each.arg == "action" for each in remedy.keywords)


def _code(definition: ast.AST) -> str | None:
    """Return the code of a check, which its decorator has."""
    for each in definition.decorator_list if isinstance(definition, ast.FunctionDef) else ():
        if isinstance(each, ast.Call) and isinstance(each.func, ast.Name) and each.func.id == "check":
            return str(ast.literal_eval(each.args[0]))
    return None


class _Source:
    """The definitions of the checks' modules, and what they refer to."""

    def __init__(self) -> None:
        self._references: dict[ast.AST, list[tuple[str, str, ast.AST]]] = {}
        self._built: dict[ast.AST, list[ast.AST]] = {}
        # before Python 3.11.8, ast.parse fails if it is interrupted by a finalizer that prints a traceback
        gc.collect()
        trees = {
            ".".join(path.relative_to(CHECKS).with_suffix("").parts): ast.parse(path.read_text())
            for path in sorted(CHECKS.rglob("*.py"))
        }
        self.modules: dict[str, dict[str, ast.AST]] = {name: dict(_defined(tree)) for name, tree in trees.items()}
        self._imported: dict[str, dict[str, tuple[str, str]]] = {
            name: {
                alias.asname or alias.name: (".".join((*name.split(".")[: -each.level], each.module)), alias.name)
                for each in tree.body
                if isinstance(each, ast.ImportFrom) and each.level and each.module
                for alias in each.names
            }
            for name, tree in trees.items()
        }

    def remedies(self, module: str, definition: ast.AST) -> Iterator[tuple[str, str]]:
        """Yield function and title of each remedy that changes something and that a definition leads to."""
        for place, name, body in self._reached(module, definition):
            if body not in self._built:
                self._built[body] = [each for each in ast.walk(body) if _is_call(each, "Remedy")]
            built = self._built[body]
            changing = [each for each in built if self._changes(place, _commands(each, body))]
            for number, call in enumerate(changing, 1):
                title = _argument(call, 0, "title")
                if isinstance(title, ast.Name) and len(values := _assigned(title, body)) == 1:
                    title = ast.JoinedStr([values[0], title])  # the function can append to it
                elif isinstance(title, ast.Name) and (later := _first_follow_up(call)):
                    title = ast.JoinedStr([title, ast.Constant(". Then: "), later])  # only these words are constant
                yield name if len(changing) == 1 else f"{name}#{number}", _pattern(title)

    def _reached(self, module: str, start: ast.AST) -> Iterator[tuple[str, str, ast.AST]]:
        """Yield all functions that one leads to, itself included: (module, name, function)."""
        seen: set[int] = set()
        left = [(module, getattr(start, "name", ""), start)]
        while left:
            place, name, body = left.pop()
            if id(body) in seen:
                continue
            seen.add(id(body))
            yield place, name, body
            if body not in self._references:
                self._references[body] = self._named(place, body)
            left += self._references[body]

    def _named(self, module: str, body: ast.AST) -> list[tuple[str, str, ast.AST]]:
        found = []
        for each in ast.walk(body):
            if isinstance(each, ast.Name) and isinstance(each.ctx, ast.Load):
                place, name = self._imported[module].get(each.id, (module, each.id))
                if name in self.modules.get(place, {}):
                    found.append((place, name, self.modules[place][name]))
        return found

    def sends_request(self, module: str, remedy: ast.AST, body: ast.AST) -> bool:
        """Tell whether a remedy's commands, or the variables that they name, lead to a changing `nats` command."""
        return any(
            any(_is_call(each, request) for request in _REQUESTS) and "changes=False" not in ast.unparse(each)
            for _, name, reached in self._reached(module, _commands(remedy, body))
            if name != "push_commands"
            for each in ast.walk(reached)
        )

    def _changes(self, module: str, commands: ast.AST) -> bool:
        """Tell whether an expression leads to a step that changes something."""
        calls = (each for _, _, body in self._reached(module, commands) for each in ast.walk(body))
        return any(
            isinstance(each, ast.Call)
            and getattr(each.func, "id", "") in _CHANGING | _REQUESTS
            and not any(word.arg == "changes" for word in each.keywords)
            for each in calls
        )


def _defined(tree: ast.Module) -> Iterator[tuple[str, ast.AST]]:
    for each in tree.body:
        if isinstance(each, ast.FunctionDef | ast.ClassDef):
            yield each.name, each
        elif isinstance(each, ast.Assign) and isinstance(each.targets[0], ast.Name):
            yield each.targets[0].id, each.value


def _is_call(node: ast.AST, name: str) -> bool:
    return isinstance(node, ast.Call) and isinstance(node.func, ast.Name) and node.func.id == name


def _argument(call: ast.AST, place: int, name: str) -> ast.AST:
    assert isinstance(call, ast.Call)
    named = [each.value for each in call.keywords if each.arg == name]
    return named[0] if named else call.args[place]


def _first_follow_up(remedy: ast.AST) -> ast.expr | None:
    assert isinstance(remedy, ast.Call)
    values = (each.value for each in remedy.keywords if each.arg == "follow_ups")
    return next((value.elts[0] for value in values if isinstance(value, ast.Tuple)), None)


def _commands(remedy: ast.AST, body: ast.AST) -> ast.AST:
    """Return what a remedy's commands are made of: the whole function where it collects them in a variable."""
    commands = _argument(remedy, 1, "commands")
    if _is_call(commands, "tuple") and isinstance(commands, ast.Call) and isinstance(commands.args[0], ast.Name):
        return body
    return ast.Tuple([commands, *_assigned(commands, body)])


def _assigned(expression: ast.AST, body: ast.AST) -> list[ast.expr]:
    """Return the values that a function assigns to the variables of an expression."""
    names = {each.id for each in ast.walk(expression) if isinstance(each, ast.Name)}
    assignments = (each for each in ast.walk(body) if isinstance(each, ast.Assign))
    return [each.value for each in assignments if getattr(each.targets[0], "id", "") in names]


def _pattern(title: ast.AST) -> str:
    """Return a pattern for what an expression can evaluate to: its constant words, and anything between them."""
    if isinstance(title, ast.Constant):
        return re.escape(str(title.value))
    if isinstance(title, ast.JoinedStr):
        return "".join(map(_pattern, title.values))
    if isinstance(title, ast.IfExp):
        return f"(?:{_pattern(title.body)}|{_pattern(title.orelse)})"
    return ".*"


def names_of(code: str, title: str) -> frozenset[str]:
    """Return the remedies of the catalogue that a title in a report can be of; other sentences can stand around it."""
    return frozenset(
        str(each)
        for each in changing_remedies()
        if each.code == code and re.search(f"(?:^|[.:] ){each.title}(?:$|\\. [A-Z])", title)
    )
