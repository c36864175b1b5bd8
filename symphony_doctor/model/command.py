"""Commands for people to paste: argument lists, and the one place where they are quoted for a shell.

Tenants choose names of streams, buckets and accounts, and a bundle can contain any text. So a command is never built as
text. It is a list of arguments, and pipes and redirections are separate fields.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterable, Iterator, Sequence
from enum import StrEnum
from itertools import groupby
from typing import Final

from msgspec import Struct

from symphony_doctor.model.offers import (
    PROGRAM,
    for_this_shell,
    launcher,
    needs_sudo_on_nodes,
    with_carried_options,
    without_missing_sudo,
)

EDITOR: Final = "${EDITOR:-vi}"
"""The placeholder program for a manual edit. Reports show an instruction instead of the command."""

EXPORT_CREDENTIALS: Final = (
    "# First save the output of cirata nats credentials for this account as FILE, and run export NATS_CREDS=FILE"
)
"""The instruction that precedes commands for an account whose credentials the doctor does not have."""

IN_BACKGROUND: Final = " >/dev/null & sleep 3"
"""The end of a line whose program keeps running."""

NO_BREAK: Final = "\U0010ffff"
"""A space at which no line may end. It is not a character, so no text contains it."""

_LONGEST: Final = 4096
"""The maximum length of an argument, which is that of the longest path."""

_LONGEST_SHOWN: Final = 80
"""The maximum length at which an unusable argument is shown."""

_LONGEST_COMMENT: Final = 1000
"""The maximum length of a text that a person must read whole, such as a heading, a path or a new value."""

_PLAIN: Final = re.compile(r'[\w ,./:-]*|"[\w ,./:-]*"')
"""A comment without characters that are special to a shell, in case the shell does not treat it as a comment."""

_SYNTAX: Final = re.compile(r"[|&;<>()]+|\d*[<>].*|.*[;&]")
"""A word that a shell reads as an operator or a redirection."""

_SPECIAL_IN_QUOTES: Final = re.compile(r"(\\|!(?![ =]))")
"""Within single quotes, fish treats a backslash as an escape, and csh expands an exclamation mark before a word."""


class Operation(StrEnum):
    """The effect of a step on a node, as far as it matters for the node's data."""

    START = "start"
    RESTART = "restart"
    STOP = "stop"
    REMOVE = "remove"
    """remove it from the meta group"""
    REPLACE = "replace"
    """start it with an empty store, or under another name"""


class SettingChange(Struct, frozen=True):
    """A change of one setting in a configuration file.

    ``operation`` is ``set``, ``add`` or ``remove`` with the ``value``, or ``copy`` with the name of the node that has
    the right value. ``replace`` puts the value in place of the list item ``old``, and ``unset`` removes the key.
    Without an operation, the title of the remedy describes the change. ``line`` and ``old`` are empty
    if unknown. Values have the quotation marks that the file needs.
    """

    key: str
    operation: str = ""
    value: str = ""
    line: int = 0
    old: str = ""


class Discard(Struct, frozen=True):
    """The copies of ``streams``, by account and name, that a command discards; see ``model.copies``.

    The copies on ``node`` are replaced by those on ``source``, or else by those of each stream's leader. Without a
    node, the streams are scaled to ``replicas``.
    """

    streams: tuple[tuple[str, str], ...]
    node: str | None = None
    source: str | None = None
    replicas: int = 0


class Command(Struct, frozen=True, tag=True):
    """One command line: a program and its arguments, which the program receives unchanged.

    ``node`` is the host that it must run on; ``None`` is any machine that reaches the cluster. ``input`` is the file
    for standard input. ``pipe`` is a second program that reads the output of the first. ``then`` is a program that runs
    only if the others succeed. ``comment`` is a heading, such as the name of a service manager. ``withheld`` is the
    reason why the command cannot be shown. An explanation that names the last argument is then shown instead.
    """

    arguments: tuple[str, ...]
    node: str | None = None
    input: str | None = None
    pipe: tuple[str, ...] = ()
    then: tuple[str, ...] = ()
    comment: str = ""
    withheld: str = ""
    operation: Operation | None = None
    """its effect on the data of ``target``, or else of ``node``; see ``safety.prediction``"""
    target: str | None = None
    is_prepared: bool = False
    """earlier steps of the remedy keep the data, so a forecast from the present state does not apply"""
    change: SettingChange | None = None
    """the change to make in the file that the command opens"""
    configuration_of: str | None = None
    """the node whose configuration ``node`` gets, except for names and addresses"""
    account: str | None = None
    """the public key of the account whose credentials it needs; ``None`` for the account that the finding is about"""
    needs_credentials: bool = False
    """the doctor does not know these credentials: the nats command line takes them from ``NATS_CREDS``"""
    in_background: bool = False
    """it keeps running for the commands after it, which wait a moment for its start"""
    discards: Discard | None = None
    """the copies of streams that it moves aside or deletes"""
    is_shell_line: bool = False
    """its one argument is a line from the source of a check for version 1 of the API: it is shown, and never run"""
    only_reads: bool = False
    """a person reads its output before anything else is changed"""
    is_here: bool = False
    """it concerns ``node``, but runs on the doctor's machine"""
    is_relative: bool = False
    """it has a path that starts at the node's directory, which is unknown"""
    checks_pipe: bool = False
    """it also fails if the first program of its pipe fails"""
    nats_version: str = ""
    """the first version of the nats command line that can run it; empty if all supported ones can"""
    asks: bool = False
    """it asks a question, and would take the next pasted line for the answer"""


def cautions(commands: Sequence[Command]) -> Iterator[str]:
    """Yield the sentences that a person must read before pasting some commands."""
    if versions := [each.nats_version for each in commands if each.nats_version]:
        yield f"Needs nats {max(versions, key=lambda each: [*map(int, re.findall('[0-9]+', each))])} or later"
    asking = next((command for command in commands if command.asks), None)
    if asking is not None and asking.arguments[:1] != ("nats",) and not asking.pipe:
        yield "Paste the command alone, because it shows its plan and asks"
    elif asking is not None:
        yield "Paste the nats command alone, and answer its question with yes"


def path_argument(path: str) -> str:
    """Return a path in a form that no program mistakes for an option, an editor's command or a remote file."""
    first = path.partition("/")[0]
    is_plain = path.startswith("/") or ((first[:1].isalnum() or first[:1] in {".", "_"}) and ":" not in first)
    return path if is_plain else f"./{path}"


def command_of(text: str) -> Command:
    """Parse a string into a command. Shell syntax is never interpreted: such a command is withheld."""
    if text.startswith("#"):
        return Command((), comment=text.lstrip("# "))
    if not text.isprintable():
        return Command((text,))
    try:
        lexer = shlex.shlex(text)
        lexer.whitespace_split = True
        lexer.commenters = ""
        if any(map(_SYNTAX.fullmatch, lexer)):
            return Command((text,), withheld="it contains shell syntax")
        return Command(tuple(shlex.split(text)))
    except ValueError:
        return Command((text,), withheld="a quotation mark is missing")


def shell_line(*arguments: str) -> str:
    """Return one command as a line to paste, or the comment that explains why it cannot be."""
    return next(iter(paste_lines((Command(arguments),), in_order=True)))


def doctor_line(command: str, *arguments: str) -> str:
    """Return a command of the doctor as a line to paste, with the options that lead to the cluster of this call.

    ``command`` is split at its spaces, so names belong in ``arguments``.
    """
    return shell_line(PROGRAM, *with_carried_options((*command.split(), *arguments)))


def doctor_command(command: str, *arguments: str) -> str:
    """Return ``doctor_line`` between backticks, for a sentence."""
    return f"`{doctor_line(command, *arguments)}`"


def repair_advice() -> str:
    """Return the sentence that sends a person to a diagnosis."""
    return f"{doctor_command('run')} shows the repair"


def with_own_program(examples: str) -> str:
    """Return lines of examples with the words that start the doctor, if its plain name does not."""
    current = launcher()
    if current.as_now == (PROGRAM,):
        return examples
    starts = {PROGRAM: current.with_sudo_option, f"sudo {PROGRAM}": current.as_root}
    return re.sub(f"(?m)^( +)((?:sudo )?{PROGRAM})(?= )", lambda found: found[1] + _join(starts[found[2]]), examples)


def with_unbroken_commands(text: str) -> str:
    """Replace the spaces in the quoted commands of the doctor by ``NO_BREAK``, so that wrapping keeps them whole."""
    if "`" not in text:
        return text
    current = launcher()
    starts = {(PROGRAM,), current.as_now, current.as_root, current.with_sudo_option}
    programs = "|".join(re.escape(_join(words)) for words in starts)
    return re.sub(f"`(?:{programs}) [^`]+`", lambda found: found[0].replace(" ", NO_BREAK), text)


def find_program(text: str) -> int | None:
    """Return where a text first names the doctor before arguments, also if its file has another name."""
    current = launcher()
    starts = {current.as_now, current.as_root, current.with_sudo_option}
    launchers = "|".join(re.escape(_join(words)) for words in starts)
    # another name can be an ordinary word, so it counts only where a command can begin
    found = re.search(rf"symphony[-_]doctor[)\"']* |(?:^|(?<=: )|(?<=&& ))(?:{launchers}) ", text)
    return found.start() if found else None


def with_doctor_commands(text: str) -> str:
    """Return a text of the doctor's own with each quoted command as ``doctor_command`` writes it.

    The text must contain nothing from a cluster.
    """
    return re.sub(rf"`{PROGRAM}\s+([^`]+)`", lambda found: doctor_command(found[1]), text)


def confirmation(name: str) -> str:
    """Return the ``--yes-destructive`` option that confirms the loss of ``name``, ready to paste."""
    return shell_line(*((f"--yes-destructive={name}",) if name.startswith("-") else ("--yes-destructive", name)))


def paste_lines(commands: Iterable[Command | str], *, in_order: bool) -> tuple[str, ...]:
    """Return commands as single lines, for machine-readable output. For display, see ``model.blocks``.

    Comments contain the headings and, if nodes need different commands, the node for the next lines. A command that
    cannot be pasted safely is replaced by a comment that explains it. With ``in_order`` the other commands for that
    node are omitted too, because each relies on those before it.
    """
    blocks = lines_by_node(commands, in_order=in_order)
    if len({lines for _, lines in blocks}) <= 1:
        return blocks[0][1] if blocks else ()
    return tuple(
        line
        for node, lines in blocks
        for line in (f"# on {harmless(node, _LONGEST_SHOWN) if node is not None else 'any machine'}", *lines)
    )


def lines_by_node(
    commands: Iterable[Command | str], *, in_order: bool
) -> tuple[tuple[str | None, tuple[str, ...]], ...]:
    """Return the lines of ``paste_lines`` in groups, each with its node; ``None`` is any machine."""
    every = [command_of(each) if isinstance(each, str) else each for each in commands]
    return tuple(
        (node, _block(tuple(group), in_order=in_order)) for node, group in groupby(every, lambda command: command.node)
    )


def _block(commands: tuple[Command, ...], *, in_order: bool) -> tuple[str, ...]:
    explained = tuple(dict.fromkeys(filter(None, map(explanation, commands))))
    if explained and in_order:
        return explained
    return tuple(_lines(commands))


def _lines(commands: Sequence[Command]) -> Iterator[str]:
    yield from (f"# {each}" for each in cautions(commands))
    heading = ""
    has_credentials_hint = False
    for command in commands:
        if command.comment and command.comment != heading:
            yield f"# {harmless(command.comment)}"
        heading = command.comment
        if not has_credentials_hint and command.needs_credentials:
            has_credentials_hint = True
            yield EXPORT_CREDENTIALS
        if command.arguments:
            yield explanation(command) or (edit_instruction if command.arguments[0] == EDITOR else command_line)(
                command
            )


def edit_instruction(command: Command) -> str:
    """Return the comment for a manual edit: ``# Edit FILE line N: change KEY from OLD to NEW``."""
    files = " and ".join(harmless(each) for each in command.arguments[1:])
    change = command.change
    if change is None:
        return f"# Edit {files}"
    key, value, old = (harmless(each) for each in (change.key, change.value, change.old))
    words = {
        "set": f"change {key} from {old} to {value}" if change.old else f"set {key} to {value}",
        "copy": f"set {key} to the value of {value}",
        "add": f"add {value} to {key}",
        "remove": f"remove {value} from {key}",
        "replace": f"replace {old} with {value} in {key}",
        "log-in": f"set the user and password in {key} to those of {value}",
        "unset": f"remove {key}",
    }.get(change.operation, "")
    return f"# Edit {files}{f' line {change.line}' if change.line else ''}{f': {words}' if words else ''}"


def explanation(command: Command) -> str:
    """Return a comment that explains why a command is not shown; empty if it can be pasted."""
    if command.withheld:
        return f"# No command for {harmless(command.arguments[-1], _LONGEST_SHOWN)}: {command.withheld}"
    for text in (*command.arguments, command.input or "", *command.pipe, *command.then):
        if not text.isprintable() or len(text) > _LONGEST:
            why = "it is too long" if text.isprintable() else "it contains characters that cannot be pasted safely"
            return f"# No command for {harmless(text, _LONGEST_SHOWN)}: {why}"
    return ""


def harmless(text: str, most: int = _LONGEST_COMMENT) -> str:
    """Escape a text for a shell comment. By default, interactive zsh runs pasted comments as commands."""
    shown = "".join(each if each.isprintable() else each.encode("unicode_escape").decode() for each in text)
    shown = shown.replace("##", "# #")
    if len(shown) > most:
        shown = f"{shown[:most]}…"
    return shown if _PLAIN.fullmatch(shown) else shlex.quote(shown)


def command_line(command: Command) -> str:
    """Return a command as one line for sh, bash, zsh, fish and csh."""
    if command.is_shell_line:
        return command.arguments[0]
    # a command for another machine keeps the doctor's plain name
    typed = for_this_shell if command.node is None or command.is_here else without_missing_sudo
    line = _join(typed(command.arguments))
    if command.input not in {None, "/dev/null"} and command.node is not None and needs_sudo_on_nodes():
        # the shell would open the file with the user's rights
        line = f"{_join(('sudo', 'cat', path_argument(command.input or '')))} | {line}"
    elif command.input is not None:
        line += f" < {_join((command.input,))}"
    if command.in_background:
        return line + IN_BACKGROUND
    if command.pipe:
        line += f" | {_join(typed(command.pipe))}"
    if command.checks_pipe:
        line = _join(("bash", "-o", "pipefail", "-c", line))
    return f"{line} && {_join(typed(command.then))}" if command.then else line


def _join(arguments: tuple[str, ...]) -> str:
    return " ".join(map(_quote, arguments))


def _quote(argument: str) -> str:
    """Quote one argument for a shell. No other code does that.

    zsh replaces a word that begins with an equals sign by the path of a program. CI systems obey ``##[command]`` in any
    output.
    """
    quoted = ""
    for part in filter(None, _SPECIAL_IN_QUOTES.split(argument)):
        quoted += f"\\{part}" if part in {"\\", "!"} else shlex.quote(part)
    if quoted.startswith("="):
        quoted = f"'='{quoted[1:]}"
    return quoted.replace("##", "#''#") or "''"


def for_login_shell(arguments: Sequence[str]) -> tuple[str, ...]:
    """Return the arguments for ssh that run a command on its host, where any login shell splits them again."""
    return tuple(map(_quote, arguments))


def without_sudo(arguments: Sequence[str]) -> tuple[str, ...]:
    """Return a command without ``sudo``: privileges depend on how the node is reached."""
    return tuple(arguments[1:] if arguments and arguments[0] == "sudo" else arguments)
