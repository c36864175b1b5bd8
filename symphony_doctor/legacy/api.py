"""Adapters for checks and actions that were written for version 1 of the API. Later versions need none."""

from __future__ import annotations

import inspect
import re
import sys
from collections.abc import Callable, Coroutine, Iterator, Mapping
from functools import cache, wraps
from types import ModuleType
from typing import Any, Final, TypeVar

from msgspec import structs

from symphony_doctor.legacy.arguments import declared_version
from symphony_doctor.model.action import Action, ActionIO, Refusal, Step
from symphony_doctor.model.check import Check
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import Command
from symphony_doctor.model.finding import Finding, Gap

T = TypeVar("T")


_LITERAL: Final = r"[\w@%+=:,./ -]"
"""A character that is literal in every shell, quoted or not."""

_NEEDS_NO_SHELL: Final = rf"""#.*|(?:{_LITERAL}|'[^']*'|"[^"$`\\]*")*"""
_PLACEHOLDER: Final = r"(?<!\$)\{\w*\}|%[sd]"
_HOLE: Final = "\0"


def _namespace(function: Callable[..., object]) -> Mapping[str, Any]:
    return getattr(inspect.unwrap(function), "__globals__", {})


def _may_be_version_1(function: Callable[..., object]) -> bool:
    namespace = _namespace(function)
    return not str(namespace.get("__name__")).startswith("symphony_doctor.") and declared_version(namespace) in {
        1,
        None,
    }


def is_version_1(check: Check) -> bool:
    """Tell whether the module or the package of a check declares version 1."""
    return declared_version(_namespace(check.function)) == 1


def results_of(check: Check, cluster: Cluster, thresholds: Mapping[str, float]) -> Iterator[Finding | Gap]:
    """Run a check. A check for version 1 gets no nats.config at all if the client port is unknown, as it expects."""
    if not _may_be_version_1(check.function):
        yield from check(cluster, **thresholds)
        return
    adapted = _without_unknown_clients(cluster)
    try:
        yield from check(adapted if is_version_1(check) else cluster, **thresholds)
    except AttributeError as error:
        # for a module that declares no version, only this error shows that it relies on the port
        unknown = [now for now, then in zip(adapted.nodes, cluster.nodes, strict=True) if now is not then]
        if not unknown or error.obj is not None or error.name not in {"host", "port", "where"}:
            raise
        unknown[0].nats_config.get()


def _without_unknown_clients(cluster: Cluster) -> Cluster:
    nodes = []
    for node in cluster.nodes:
        config = getattr(node.nats_config, "value", None)
        is_unknown = config is not None and config.client is None
        nodes.append(structs.replace(node, nats_config=config.unresolved) if config and is_unknown else node)
    return structs.replace(cluster, nodes=tuple(nodes))


def with_shell_lines(finding: Finding, check: Check) -> Finding:
    """Return a finding whose commands keep the meaning that strings had in version 1: lines for a shell."""
    if not any(isinstance(each, str) for remedy in finding.remedies for each in remedy.commands):
        return finding
    remedies = (structs.replace(each, commands=_lines(each.commands, check.function)) for each in finding.remedies)
    return structs.replace(finding, remedies=tuple(remedies))


def _lines(commands: tuple[T | str, ...], author: Callable[..., object]) -> tuple[T | Command | str, ...]:
    if not _may_be_version_1(author):
        return commands
    module = str(_namespace(author).get("__name__"))
    return tuple(_line(each, module) if isinstance(each, str) else each for each in commands)


def _line(text: str, module: str) -> Command | str:
    """Convert a string to a command. Trust shell syntax only if it is in the check's source.

    Other shell syntax may come from a name such as ``$(reboot)``, so the command is withheld.
    """
    if re.fullmatch(_NEEDS_NO_SHELL, text) or not text.isprintable():
        return text
    if any(each.fullmatch(text) for each in _templates(module)):
        return Command((text,), is_shell_line=True)
    return Command((text,), withheld="it contains shell syntax that is not in the source of the check")


@cache
def _templates(module: str) -> tuple[re.Pattern[str], ...]:
    """Return a pattern for each string in a module and its package, in which inserted values are plain text."""
    package = f"{module.partition('.')[0]}."
    modules = [each for name, each in tuple(sys.modules.items()) if f"{name}.".startswith(package)]
    patterns = []
    for text in {text for each in modules for text in _strings(each)}:
        parts = re.split(f"(?:{_PLACEHOLDER}|{_HOLE})+", text)
        if text.isprintable():
            patterns.append(re.escape(text))
        # it must name the program: a sentence such as "{a}; {b}" would match any command
        if len(parts) > 1 and parts[0].strip():
            # the result of shlex.quote is plain text too, unless it is inside other quotation marks
            quoted = "" if re.search(r"""['"`\\#]|\$\(""", text) else r"|(?<!\$)'[^'\\]*'"
            patterns.append(f"(?:{_LITERAL}{quoted})*".join(map(re.escape, parts)))
    return tuple(map(re.compile, patterns))


def _strings(module: ModuleType) -> Iterator[str]:
    """Yield the string literals of a module, with ``_HOLE`` for each value that an f-string inserts."""
    import ast  # noqa: PLC0415 - for shell syntax alone

    try:
        nodes = list(ast.walk(ast.parse(inspect.getsource(module))))
    except (OSError, TypeError, SyntaxError):
        return
    joined = [each.values for each in nodes if isinstance(each, ast.JoinedStr)]
    parts = {id(part) for each in joined for part in each}
    for values in joined:
        yield "".join(str(part.value) if isinstance(part, ast.Constant) else _HOLE for part in values)
    for each in nodes:
        if isinstance(each, ast.Constant) and isinstance(each.value, str) and id(each) not in parts:
            yield each.value


def adapted_action(action: Action, failure: type[Exception]) -> Action:
    """Adapt an action for version 1: pass it ``Hands`` if it expects them, and treat its strings as shell lines.

    The action raises ``failure`` for a file on another host, which version 1 could not access.
    """
    if not _may_be_version_1(action.apply):
        return action

    @wraps(action.plan)
    def plan(parameters: Mapping[str, str], cluster: Cluster) -> tuple[Step, ...] | Refusal:
        steps = action.plan(parameters, cluster)
        if not isinstance(steps, tuple):
            return steps
        return tuple(structs.replace(each, afterwards=_lines(each.afterwards, action.plan)) for each in steps)

    def with_sync_files(function: Callable[..., T]) -> Callable[..., T]:
        return wraps(function)(lambda *given: function(*given[:-1], _SyncActionIO(given[-1], failure)))

    namespace = _namespace(action.apply)
    if "ActionIO" in namespace or not ("Hands" in namespace or declared_version(namespace) == 1):
        return structs.replace(action, plan=plan)
    undo = with_sync_files(action.undo) if action.undo is not None else None
    return structs.replace(action, plan=plan, apply=with_sync_files(action.apply), undo=undo)


class _SyncActionIO:
    """``ActionIO`` with synchronous ``read`` and ``replace``, as in version 1."""

    def __init__(self, action_io: ActionIO, failure: type[Exception]) -> None:
        self._action_io = action_io
        self._failure = failure

    def __getattr__(self, name: str) -> object:
        return getattr(self._action_io, name)

    def read(self, path: str) -> bytes | None:
        return _result(self._action_io.read(self._local(path)))

    def replace(self, path: str, expected: bytes | None, content: bytes | None, *, keep: bool = True) -> None:
        _result(self._action_io.replace(self._local(path), expected, content, keep=keep))

    def _local(self, path: str) -> str:
        if "://" in path:
            raise self._failure(f"{path} is not on this machine. An action for version 1 of the API cannot reach it")
        return path


def _result(call: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine that never suspends, such as one for a local file, and return its result."""
    try:
        call.send(None)
    except StopIteration as done:
        result: T = done.value
        return result
    call.close()
    raise RuntimeError("a local file cannot be used without waiting")
