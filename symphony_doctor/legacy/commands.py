"""Typed steps for the ``Command`` values and strings of checks up to version 6 of the API.

This is the only code that derives a meaning from the arguments of a command. Built-in checks do not need it.
"""

from __future__ import annotations

import posixpath
from collections.abc import Iterable, Iterator
from typing import Final

from msgspec.structs import replace

from symphony_doctor.model.command import EDITOR, Command, Operation, command_of, without_sudo
from symphony_doctor.model.finding import Remedy
from symphony_doctor.model.steps import (
    AnyStep,
    Argument,
    CopyConfiguration,
    CopyFiles,
    Doctor,
    Edit,
    Inspect,
    MakeDirectory,
    Move,
    Nats,
    Pause,
    ReadLog,
    Restart,
    Run,
    Start,
    Stop,
    Unit,
    Verbatim,
    Wait,
)
from symphony_doctor.model.units import DEFAULT_UNIT

_READS_FILES: Final = frozenset({"ls", "df", "du", "find", "grep", "cat", "stat", "nc", "ping"})
_READS_HOST: Final = frozenset({"journalctl", "findmnt", "dmesg"})
_CHANGES_FILES: Final = frozenset({"mv", "cp", "mkdir", "tar", "chown", "awk", "tr"})
_SYSTEM_SUBJECTS: Final = ("$SYS.", "$JS.API.META.", "$JS.API.SERVER.", "$JS.API.ACCOUNT.PURGE.")
_NO_SERVER: Final = frozenset({"context", "--help", "--version"})
_MANAGERS: Final = frozenset({"systemd", "or Docker Compose"})
"""Headings of alternative commands, one for each service manager. Only the one that fits is printed."""


def with_procedure(remedy: Remedy) -> Remedy:
    """Return a remedy of a check with its steps in ``procedure``, ready to be guarded and rendered."""
    return replace(remedy, commands=(), procedure=typed(remedy.commands))


def typed(commands: Iterable[AnyStep | Command | str]) -> tuple[AnyStep, ...]:
    """Convert the commands of a remedy to typed steps. Steps that are already typed stay."""
    converted: list[AnyStep] = []
    for command in commands:
        if isinstance(command, str):
            converted.append(Verbatim(command_of(command)))
        elif isinstance(command, Command):
            steps = [*_steps(command)]
            is_alternative = command.comment in _MANAGERS and steps == converted[-1:]
            # the step includes the edit of names and addresses
            is_included = isinstance(steps[0], Edit) and command.change is None and _follows_copy(converted, command)
            converted += () if is_alternative or is_included else steps
        else:
            converted.append(command)
    return tuple(converted)


def _follows_copy(steps: list[AnyStep], command: Command) -> bool:
    return bool(steps) and isinstance(steps[-1], CopyConfiguration) and steps[-1].node == command.node


def _steps(command: Command) -> Iterator[AnyStep]:
    is_plain = bool(without_sudo(command.arguments)) and not (
        command.withheld or command.is_shell_line or command.in_background
    )
    steps = [*_meaning(command)] if is_plain else []
    if not steps or (command.operation is not None and steps[0].operation is None):
        steps = [Verbatim(command)]
    elif command.then:
        then = Command(command.then, command.node, account=command.account)
        steps += (replace(step, is_joined=True) for step in _steps(then))
    heading = "" if command.comment in _MANAGERS else command.comment
    for position, step in enumerate(steps):
        discards = None if position else command.discards
        yield replace(step, node=command.node, heading=heading, discards=discards, is_prepared=command.is_prepared)


def _meaning(command: Command) -> Iterable[AnyStep]:
    words = without_sudo(command.arguments)
    if command.configuration_of is not None:
        return (CopyConfiguration(command.configuration_of),)
    if words[0] == EDITOR:
        return (Edit(words[1:], command.change),)
    if "nats" in {words[0], *command.pipe[:1]}:
        return _nats(command)
    if not command.pipe and command.input is None and (known := _known(words, command)):
        return known
    kind = Inspect if words[0] in _READS_FILES | _READS_HOST and not command.then else Run
    is_service = words[0] in {"systemctl", "journalctl"}
    arguments: tuple[Argument, ...] = tuple(Unit() if is_service and word == DEFAULT_UNIT else word for word in words)
    is_inside = words[0] in _READS_FILES | _CHANGES_FILES
    return (kind(arguments, words != command.arguments, is_inside, command.input, command.pipe),)


def _known(words: tuple[str, ...], command: Command) -> tuple[AnyStep, ...]:
    match words:
        case ("sleep", seconds) if seconds.isdecimal():
            return (Pause(int(seconds)),)
        case ("symphony-doctor", "run", "--select", codes, "--wait", time) if time.removesuffix("m").isdecimal():
            return (Wait(codes, int(time[:-1])),) if time.endswith("m") else (Doctor("run", words[2:]),)
        case ("symphony-doctor", "run" | "fix" | "join" as name, *rest) if "--offline" not in rest:
            return (Doctor(name, tuple(rest), command.account),)
        case _:
            return _on_node(words, command) if command.node is not None else ()


def _on_node(words: tuple[str, ...], command: Command) -> tuple[AnyStep, ...]:
    match words:
        case ("systemctl", action, "symphony") | ("docker", "compose", action, *_, "symphony") if action != "logs":
            start = Start(command.operation is Operation.REPLACE)
            controls: dict[str, AnyStep] = {"start": start, "up": start, "stop": Stop(), "restart": Restart()}
            return (controls[action],) if action in controls else ()
        case (
            ("journalctl", "-u", "symphony", "-n", lines)
            | ("journalctl", "-u", "symphony", "-n", lines, "--no-pager")
            | ("docker", "compose", "logs", "--tail", lines, "symphony")
        ) if lines.isdecimal():
            return (ReadLog(int(lines)),)
        case ("mkdir", path) | ("mkdir", "-p", path):
            return (MakeDirectory(path),)
        case ("cp", "-a", path, target):
            return (CopyFiles(path, command.node or "", target),)
        case ("mv", *paths, target) if target.endswith("/") and not any(path.startswith("-") for path in paths):
            return tuple(Move(path, target + posixpath.basename(path)) for path in paths)
        case ("mv", "-T", path, target) | ("mv", path, target):
            return (Move(path, target),)
        case _:
            return ()


def _nats(command: Command) -> tuple[AnyStep, ...]:
    is_fed = command.arguments[0] != "nats"
    words = (command.pipe if is_fed else command.arguments)[1:]
    if not words or words[0] in _NO_SERVER or "--" in words[:-2]:
        return ()
    server = None
    if "--server" in words[:-1]:
        option_index = words.index("--server")
        server = words[option_index + 1]
        words = words[:option_index] + words[option_index + 2 :]
    has_name = words[-2:-1] == ("--",)
    removes = (command.target or command.node) if command.operation is Operation.REMOVE else None
    return (
        Nats(
            words[:-2] if has_name else words,
            words[-1] if has_name else None,
            changes=words[0] != "server" or removes is not None,
            is_system=words[0] == "server" or any(word.startswith(_SYSTEM_SUBJECTS) for word in words),
            account=command.account,
            server=server,
            feed=command.arguments if is_fed else (),
            input=command.input,
            pipe=() if is_fed else command.pipe,
            removes=removes,
        ),
    )
