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
_SERVICE_MANAGER_HEADINGS: Final = frozenset({"systemd", "or Docker Compose"})
"""Headings of alternative commands, one for each service manager. Only the one that fits is printed."""


def with_procedure(remedy: Remedy) -> Remedy:
    """Return a remedy of a check with its steps in ``procedure``, ready to be guarded and rendered."""
    return replace(remedy, commands=(), procedure=to_typed_steps(remedy.commands))


def to_typed_steps(commands: Iterable[AnyStep | Command | str]) -> tuple[AnyStep, ...]:
    """Convert the commands of a remedy to typed steps, such as ``Restart``. Steps that are already typed stay.

    A string is printed as it is. A ``Command`` is omitted if the step before it already does its work. For example,
    a restart with systemd and its alternative for Docker Compose become the same step, which is kept once.
    """
    converted: list[AnyStep] = []
    for command in commands:
        if isinstance(command, str):
            converted.append(Verbatim(command_of(command)))
        elif isinstance(command, Command):
            steps = [*_steps_of(command)]
            if not _is_done_by_earlier_step(command, steps, converted):
                converted += steps
        else:
            converted.append(command)
    return tuple(converted)


def _is_done_by_earlier_step(command: Command, steps: list[AnyStep], earlier_steps: list[AnyStep]) -> bool:
    """Tell whether the ``steps`` of a command would only repeat the work of the step before them.

    That is so if the command is the same step for another service manager. It is also so for a manual edit after a
    copy of the configuration, because ``CopyConfiguration`` includes the edit of names and addresses.
    """
    repeats_for_other_manager = command.comment in _SERVICE_MANAGER_HEADINGS and steps == earlier_steps[-1:]
    is_manual_edit = isinstance(steps[0], Edit) and command.change is None
    is_part_of_copy = is_manual_edit and _follows_copy(earlier_steps, command)
    return repeats_for_other_manager or is_part_of_copy


def _follows_copy(steps: list[AnyStep], command: Command) -> bool:
    """Tell whether the last step copies a configuration to the node of a command."""
    return bool(steps) and isinstance(steps[-1], CopyConfiguration) and steps[-1].node == command.node


def _steps_of(command: Command) -> Iterator[AnyStep]:
    """Yield the typed steps of one command, each with the node and the heading of the command.

    A command that no typed step can stand for stays verbatim.
    """
    steps = _equivalent_steps(command)
    if not steps:
        steps = [Verbatim(command)]
    elif command.then:
        # `then` is a program that runs only if the command succeeds; its steps are joined to the ones before
        next_command = Command(command.then, command.node, account=command.account)
        steps += (replace(step, is_joined=True) for step in _steps_of(next_command))
    # a typed step fits every service manager, so it needs no heading that names one
    heading = "" if command.comment in _SERVICE_MANAGER_HEADINGS else command.comment
    for position, step in enumerate(steps):
        # the replicas that the command gives up are declared once, on its first step
        discards = command.discards if position == 0 else None
        yield replace(step, node=command.node, heading=heading, discards=discards, is_prepared=command.is_prepared)


def _equivalent_steps(command: Command) -> list[AnyStep]:
    """Return the typed steps that mean the same as a command; an empty list if there are none.

    There are none for a shell line, a command in the background, and a command that cannot be shown (``withheld``).
    Steps do not mean the same if they lack the effect on data (``operation``) that the command declares.
    """
    is_special = bool(command.withheld) or command.is_shell_line or command.in_background
    if not without_sudo(command.arguments) or is_special:
        return []
    steps = [*_recognize(command)]
    would_lose_operation = bool(steps) and command.operation is not None and steps[0].operation is None
    return [] if would_lose_operation else steps


def _recognize(command: Command) -> Iterable[AnyStep]:
    """Return the typed steps, such as ``Restart`` or ``Edit``, that mean the same as a shell command of a remedy.

    The cases are, in this order: a copy of another node's configuration, an editor, ``nats``, and a known command
    such as ``systemctl`` or ``mv`` without a pipe or input. Any other command becomes a step that just runs it. The
    result is empty only for a ``nats`` command that the ``Nats`` step cannot express.
    """
    arguments = without_sudo(command.arguments)
    program = arguments[0]
    if command.configuration_of is not None:
        return (CopyConfiguration(command.configuration_of),)
    if program == EDITOR:
        return (Edit(arguments[1:], command.change),)
    runs_nats = program == "nats" or command.pipe[:1] == ("nats",)
    if runs_nats:
        return _recognize_nats(command)
    has_redirection = bool(command.pipe) or command.input is not None
    specific_steps = () if has_redirection else _recognize_specific(arguments, command)
    return specific_steps or (_generic_step(arguments, command),)


def _generic_step(arguments: tuple[str, ...], command: Command) -> Run:
    """Return the step that just runs a command: ``Inspect`` if it only reads. ``arguments`` are without ``sudo``."""
    program = arguments[0]
    # ``then`` is a further program that runs if this one succeeds
    only_reads = program in _READS_FILES | _READS_HOST and not command.then
    step_class = Inspect if only_reads else Run
    step_arguments: tuple[Argument, ...] = arguments
    if program in {"systemctl", "journalctl"}:
        # the node's unit can have another name than the default
        step_arguments = tuple(Unit() if argument == DEFAULT_UNIT else argument for argument in arguments)
    has_sudo = arguments != command.arguments
    # if the node is a container, a program that uses its files must run inside it
    uses_node_files = program in _READS_FILES | _CHANGES_FILES
    return step_class(
        step_arguments, as_root=has_sudo, is_inside=uses_node_files, input=command.input, pipe=command.pipe
    )


def _recognize_specific(arguments: tuple[str, ...], command: Command) -> tuple[AnyStep, ...]:
    """Return the steps of a pause, a command of the doctor or a usual command on a node; none for other commands."""
    match arguments:
        case ("sleep", seconds) if seconds.isdecimal():
            return (Pause(int(seconds)),)
        case ("symphony-doctor", "run", "--select", codes, "--wait", time) if time.removesuffix("m").isdecimal():
            if time.endswith("m"):
                return (Wait(codes, minutes=int(time[:-1])),)
            return (Doctor("run", arguments[2:]),)
        case ("symphony-doctor", "run" | "fix" | "join" as name, *rest) if "--offline" not in rest:
            return (Doctor(name, tuple(rest), command.account),)
        case _:
            return _recognize_on_node(arguments, command) if command.node is not None else ()


def _recognize_on_node(arguments: tuple[str, ...], command: Command) -> tuple[AnyStep, ...]:
    """Return the steps of a command that controls Symphony, reads its log, or creates, copies or moves files.

    Return none for any other command. ``arguments`` are those of the command without ``sudo``.
    """
    match arguments:
        case ("systemctl", action, "symphony") | ("docker", "compose", action, *_, "symphony") if action != "logs":
            return _recognize_control(action, command)
        case (
            ("journalctl", "-u", "symphony", "-n", lines)
            | ("journalctl", "-u", "symphony", "-n", lines, "--no-pager")
            | ("docker", "compose", "logs", "--tail", lines, "symphony")
        ) if lines.isdecimal():
            return (ReadLog(int(lines)),)
        case _:
            return _recognize_file_command(arguments, command)


def _recognize_control(action: str, command: Command) -> tuple[AnyStep, ...]:
    """Return the step for an ``action`` of systemctl or Docker Compose that starts, stops or restarts; else none."""
    start = Start(is_replaced=command.operation is Operation.REPLACE)
    controls: dict[str, AnyStep] = {"start": start, "up": start, "stop": Stop(), "restart": Restart()}
    return (controls[action],) if action in controls else ()


def _are_plain_paths(arguments: Iterable[str]) -> bool:
    """Tell whether none of the arguments of a command is an option."""
    return not any(argument.startswith("-") for argument in arguments)


def _recognize_file_command(arguments: tuple[str, ...], command: Command) -> tuple[AnyStep, ...]:
    """Return the steps of a ``mkdir``, ``cp`` or ``mv`` command, whose ``arguments`` are without ``sudo``; else none.

    A move into a directory, whose path ends with a slash, becomes one step for each moved path.
    """
    match arguments:
        case ("mkdir", path) | ("mkdir", "-p", path):
            return (MakeDirectory(path),)
        case ("cp", "-a", path, target):
            return (CopyFiles(path, command.node or "", target),)
        case ("mv", *paths, target) if target.endswith("/") and _are_plain_paths(paths):
            return tuple(Move(path, target + posixpath.basename(path)) for path in paths)
        case ("mv", "-T", path, target) | ("mv", path, target):
            return (Move(path, target),)
        case _:
            return ()


def _recognize_nats(command: Command) -> tuple[AnyStep, ...]:
    """Return the ``Nats`` step of a command that runs ``nats``, directly or at the end of a pipe.

    Return none if it contacts no server, or if ``--`` precedes more than one name: the step cannot express that.

    The step separates the parts of the command line: the server option, the ``name`` of an object after ``--``, and the
    program that feeds ``nats`` through a pipe or reads its output.
    """
    reads_from_pipe = command.arguments[0] != "nats"
    nats_command = command.pipe if reads_from_pipe else command.arguments
    arguments = nats_command[1:]
    if not _fits_nats_step(arguments):
        return ()
    server, arguments = _split_server_option(arguments)
    is_server_command = arguments[0] == "server"
    needs_system_account = _needs_system_account(arguments)
    name, arguments = _split_final_name(arguments)
    removed_peer = _peer_removed_by(command)
    step = Nats(
        arguments,
        name,
        # `nats server ...` only reads, unless it removes a peer; every other command counts as a change
        changes=not is_server_command or removed_peer is not None,
        is_system=needs_system_account,
        account=command.account,
        server=server,
        feed=command.arguments if reads_from_pipe else (),
        input=command.input,
        pipe=() if reads_from_pipe else command.pipe,
        removes=removed_peer,
    )
    return (step,)


def _fits_nats_step(arguments: tuple[str, ...]) -> bool:
    """Tell whether ``nats`` contacts a server with these arguments, and has at most one name after ``--``."""
    contacts_server = bool(arguments) and arguments[0] not in _NO_SERVER
    has_several_names = "--" in arguments[:-2]
    return contacts_server and not has_several_names


def _needs_system_account(arguments: tuple[str, ...]) -> bool:
    """Tell whether the arguments of ``nats`` are a `server` command, or name a subject of the system account."""
    return arguments[0] == "server" or any(argument.startswith(_SYSTEM_SUBJECTS) for argument in arguments)


def _peer_removed_by(command: Command) -> str | None:
    """Return the peer that a command removes: its target, or else its node. ``None`` if it is not a removal."""
    if command.operation is not Operation.REMOVE:
        return None
    return command.target or command.node


def _split_final_name(arguments: tuple[str, ...]) -> tuple[str | None, tuple[str, ...]]:
    """Split ``-- NAME`` off the end of some arguments. Return the name or ``None``, and the other arguments."""
    if arguments[-2:-1] == ("--",):
        return arguments[-1], arguments[:-2]
    return None, arguments


def _split_server_option(arguments: tuple[str, ...]) -> tuple[str | None, tuple[str, ...]]:
    """Return the value of ``--server``, or ``None`` without that option, and the other arguments."""
    if "--server" not in arguments[:-1]:
        return None, arguments
    option_index = arguments.index("--server")
    return arguments[option_index + 1], arguments[:option_index] + arguments[option_index + 2 :]
