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
from symphony_doctor.model.action import Action, ActionIO, ActionStep, Refusal
from symphony_doctor.model.check import Check
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import Command
from symphony_doctor.model.finding import Finding, Gap, Remedy

T = TypeVar("T")


_LITERAL: Final = r"[\w@%+=:,./ -]"
"""A character that is literal in every shell, quoted or not."""

_NEEDS_NO_SHELL: Final = rf"""#.*|(?:{_LITERAL}|'[^']*'|"[^"$`\\]*")*"""
"""A comment, or a line of literal and quoted text: it means the same with a shell and without one."""
_PLACEHOLDER: Final = r"(?<!\$)\{\w*\}|%[sd]"
"""The place of a value in a string for ``str.format`` or for the ``%`` operator."""
_HOLE: Final = "\0"
"""The place of a value that an f-string inserts."""


def _namespace(function: Callable[..., object]) -> Mapping[str, Any]:
    return getattr(inspect.unwrap(function), "__globals__", {})


def _may_be_version_1(function: Callable[..., object]) -> bool:
    """Tell whether a function is from a plugin that declares version 1 of the API, or no version at all."""
    namespace = _namespace(function)
    is_built_in = str(namespace.get("__name__")).startswith("symphony_doctor.")
    return not is_built_in and declared_version(namespace) in {1, None}


def is_version_1(check: Check) -> bool:
    """Tell whether the module or the package of a check declares version 1."""
    return declared_version(_namespace(check.function)) == 1


def results_of(check: Check, cluster: Cluster, thresholds: Mapping[str, float]) -> Iterator[Finding | Gap]:
    """Run a check, and yield its findings and gaps.

    In version 1 of the API, a nats.config always had a client port. So for a check of that version, the whole
    nats.config of a node is missing if its client port is unknown. A check that declares no version gets the unchanged
    cluster. If it then fails on the unknown port, it is skipped for missing evidence and does not count as crashed.
    """
    # a built-in check, or one that declares a later version, needs no adaptation
    if not _may_be_version_1(check.function):
        yield from check(cluster, **thresholds)
        return
    adapted_cluster = _without_unknown_clients(cluster)
    try:
        yield from check(adapted_cluster if is_version_1(check) else cluster, **thresholds)
    except AttributeError as error:
        # the adaptation has replaced exactly those nodes whose client port is unknown
        node_pairs = zip(adapted_cluster.nodes, cluster.nodes, strict=True)
        nodes_with_unknown_port = [adapted for adapted, original in node_pairs if adapted is not original]
        if not nodes_with_unknown_port or not _has_read_unknown_port(error):
            raise
        missing_config = nodes_with_unknown_port[0].nats_config
        missing_config.get()  # raises EvidenceMissing, so the engine skips the check


def _has_read_unknown_port(error: AttributeError) -> bool:
    """Tell whether a check has failed because it read an attribute of an unknown client port, which is ``None``."""
    return error.obj is None and error.name in {"host", "port", "where"}


def _without_unknown_clients(cluster: Cluster) -> Cluster:
    """Return the cluster in which the nats.config of each node with an unknown client port is missing evidence."""
    nodes = []
    for node in cluster.nodes:
        config = getattr(node.nats_config, "value", None)
        if config and config.client is None:
            nodes.append(structs.replace(node, nats_config=config.unresolved))
        else:
            nodes.append(node)
    return structs.replace(cluster, nodes=tuple(nodes))


def with_shell_lines(finding: Finding, check: Check) -> Finding:
    """Return a finding whose commands keep the meaning that strings had in version 1: lines for a shell."""
    if not any(map(_has_string_commands, finding.remedies)):
        return finding
    remedies = []
    for remedy in finding.remedies:
        commands = _convert_shell_lines(remedy.commands, check.function)
        remedies.append(structs.replace(remedy, commands=commands))
    return structs.replace(finding, remedies=tuple(remedies))


def _has_string_commands(remedy: Remedy) -> bool:
    return any(isinstance(command, str) for command in remedy.commands)


def _convert_shell_lines(commands: tuple[T | str, ...], author: Callable[..., object]) -> tuple[T | Command | str, ...]:
    """Treat the strings among some commands as lines for a shell, if the function ``author`` may be for version 1."""
    if not _may_be_version_1(author):
        return commands
    module = str(_namespace(author).get("__name__"))
    return tuple(_convert_shell_line(command, module) if isinstance(command, str) else command for command in commands)


def _convert_shell_line(text: str, module: str) -> Command | str:
    """Convert a line with shell syntax to a command. Return any other text unchanged, to be parsed later.

    Shell syntax is trusted only if it is in the source of the plugin ``module``. Other shell syntax may come from a
    name such as ``$(reboot)``, so the command gets a reason why it is not shown.
    """
    if re.fullmatch(_NEEDS_NO_SHELL, text) or not text.isprintable():
        return text
    if any(pattern.fullmatch(text) for pattern in _trusted_line_patterns(module)):
        return Command((text,), is_shell_line=True)
    return Command((text,), withheld="it contains shell syntax that is not in the source of the check")


@cache
def _trusted_line_patterns(module_name: str) -> tuple[re.Pattern[str], ...]:
    """Return patterns for the shell lines that the source of a plugin can produce.

    Each string literal in the loaded modules of the plugin's package matches itself. A string with placeholders also
    matches its results, as long as the inserted values are plain text without shell syntax.
    """
    package_prefix = module_name.partition(".")[0] + "."
    literals: set[str] = set()
    for name, module in tuple(sys.modules.items()):
        if f"{name}.".startswith(package_prefix):
            literals.update(_string_literals(module))
    patterns = []
    for literal in literals:
        if literal.isprintable():
            patterns.append(re.escape(literal))
        # split at `{name}`, `%s` and the places where an f-string inserts a value
        fixed_parts = re.split(f"(?:{_PLACEHOLDER}|{_HOLE})+", literal)
        has_placeholders = len(fixed_parts) > 1
        # a template must begin with the program: a sentence such as "{a}; {b}" would match any command
        names_program = bool(fixed_parts[0].strip())
        if has_placeholders and names_program:
            patterns.append(_plain_value_pattern(literal).join(map(re.escape, fixed_parts)))
    return tuple(map(re.compile, patterns))


def _plain_value_pattern(template: str) -> str:
    """Return a pattern for the values that are plain text when they are inserted into the template of a shell line."""
    # the result of shlex.quote is plain text too, unless it is inside other quotation marks
    may_cancel_quoting = re.search(r"""['"`\\#]|\$\(""", template)
    or_quoted = "" if may_cancel_quoting else r"|(?<!\$)'[^'\\]*'"
    return f"(?:{_LITERAL}{or_quoted})*"


def _string_literals(module: ModuleType) -> Iterator[str]:
    """Yield the string literals in the source of a module, with ``_HOLE`` for each value that an f-string inserts."""
    import ast  # noqa: PLC0415 - for shell syntax alone

    try:
        syntax_tree = ast.parse(inspect.getsource(module))
    except (OSError, TypeError, SyntaxError):
        return  # the module has no readable source
    syntax_nodes = list(ast.walk(syntax_tree))
    ids_of_f_string_parts: set[int] = set()
    for node in syntax_nodes:
        if isinstance(node, ast.JoinedStr):
            ids_of_f_string_parts.update(map(id, node.values))
            yield "".join(str(part.value) if isinstance(part, ast.Constant) else _HOLE for part in node.values)
    for node in syntax_nodes:
        if isinstance(node, ast.Constant) and isinstance(node.value, str) and id(node) not in ids_of_f_string_parts:
            yield node.value


def adapted_action(action: Action, failure: type[Exception]) -> Action:
    """Return an action of a plugin for version 1 of the API in the form of the current version; others unchanged.

    Two things are adapted. In version 1, the commands that a step suggests ``afterwards`` were strings for a shell, so
    ``plan`` converts them. And file access was synchronous, so ``apply`` and ``undo`` get a synchronous wrapper if they
    expect one. That wrapper raises ``failure`` for a file on another host, which version 1 could not access.
    """
    if not _may_be_version_1(action.apply):
        return action

    @wraps(action.plan)
    def plan(parameters: Mapping[str, str], cluster: Cluster) -> tuple[ActionStep, ...] | Refusal:
        steps = action.plan(parameters, cluster)
        if not isinstance(steps, tuple):
            return steps  # a refusal
        return tuple(
            structs.replace(step, afterwards=_convert_shell_lines(step.afterwards, action.plan)) for step in steps
        )

    if not _expects_sync_files(action):
        return structs.replace(action, plan=plan)
    apply = _with_sync_files(action.apply, failure)
    undo = _with_sync_files(action.undo, failure) if action.undo is not None else None
    return structs.replace(action, plan=plan, apply=apply, undo=undo)


def _expects_sync_files(action: Action) -> bool:
    """Tell by the module of an action whether it expects ``Hands``, the ``ActionIO`` of version 1."""
    namespace = _namespace(action.apply)
    if "ActionIO" in namespace:
        return False
    return "Hands" in namespace or declared_version(namespace) == 1


def _with_sync_files(function: Callable[..., T], failure: type[Exception]) -> Callable[..., T]:
    """Wrap the ``apply`` or ``undo`` of an action, so that its last argument has synchronous file access."""

    @wraps(function)
    def call(*arguments: Any) -> T:  # noqa: ANN401 - those of apply or of undo
        *leading_arguments, action_io = arguments
        return function(*leading_arguments, _SyncActionIO(action_io, failure))

    return call


class _SyncActionIO:
    """``ActionIO`` with synchronous ``read`` and ``replace``, as in version 1."""

    def __init__(self, action_io: ActionIO, failure: type[Exception]) -> None:
        self._action_io = action_io
        self._failure = failure

    def __getattr__(self, name: str) -> object:
        return getattr(self._action_io, name)

    def read(self, path: str) -> bytes | None:
        return _run_without_waiting(self._action_io.read(self._require_local(path)))

    def replace(self, path: str, expected: bytes | None, content: bytes | None, *, keep: bool = True) -> None:
        _run_without_waiting(self._action_io.replace(self._require_local(path), expected, content, keep=keep))

    def _require_local(self, path: str) -> str:
        if "://" in path:
            raise self._failure(f"{path} is not on this machine. An action for version 1 of the API cannot reach it")
        return path


def _run_without_waiting(call: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine that never suspends, such as one for a local file, and return its result."""
    try:
        call.send(None)
    except StopIteration as done:
        result: T = done.value
        return result
    call.close()
    raise RuntimeError("a local file cannot be used without waiting")
