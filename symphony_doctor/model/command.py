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

_MAX_ARGUMENT_CHARACTERS: Final = 4096
"""The maximum length of an argument, which is that of the longest path."""

_MAX_SHOWN_CHARACTERS: Final = 80
"""The maximum length at which an unusable argument is shown."""

_MAX_COMMENT_CHARACTERS: Final = 1000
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
    """earlier steps of the remedy keep the data, so a prediction from the present state does not apply"""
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
    """Yield what a person must know before pasting some commands: the version of ``nats``, and that one will ask."""
    needed_versions = [command.nats_version for command in commands if command.nats_version]
    if needed_versions:
        yield f"Needs nats {max(needed_versions, key=_version_numbers)} or later"
    asking_command = next((command for command in commands if command.asks), None)
    if asking_command is None:
        return
    runs_nats = asking_command.arguments[:1] == ("nats",) or bool(asking_command.pipe)
    if runs_nats:
        yield "Paste the nats command alone, and answer its question with yes"
    else:
        yield "Paste the command alone, because it shows its plan and asks"


def _version_numbers(version: str) -> list[int]:
    return [int(digits) for digits in re.findall("[0-9]+", version)]


def path_argument(path: str) -> str:
    """Return a path in a form that no program mistakes for an option, an editor's command or a remote file."""
    first_part, _, _ = path.partition("/")
    begins_like_file = first_part[:1].isalnum() or first_part[:1] in {".", "_"}
    looks_remote = ":" in first_part
    is_unambiguous = path.startswith("/") or (begins_like_file and not looks_remote)
    return path if is_unambiguous else f"./{path}"


def command_of(text: str) -> Command:
    """Parse a string into a command; a string that begins with ``#`` becomes a heading.

    Shell syntax is never interpreted. A string with such syntax, or with an open quotation mark, becomes a command that
    is not shown, and has the reason in ``withheld``.
    """
    if text.startswith("#"):
        return Command((), comment=text.lstrip("# "))
    if not text.isprintable():
        return Command((text,))  # it is replaced by an explanation when it is printed
    try:
        if _has_shell_syntax(text):
            return Command((text,), withheld="it contains shell syntax")
        return Command(tuple(shlex.split(text)))
    except ValueError:
        return Command((text,), withheld="a quotation mark is missing")


def _has_shell_syntax(text: str) -> bool:
    """Tell whether a line has an unquoted operator or redirection. Raises ``ValueError`` for an open quotation mark."""
    lexer = shlex.shlex(text)
    lexer.whitespace_split = True
    lexer.commenters = ""
    return any(map(_SYNTAX.fullmatch, lexer))


def shell_line(*arguments: str) -> str:
    """Return one command as a line to paste, or the comment that explains why it cannot be."""
    lines = paste_lines((Command(arguments),), in_order=True)
    return next(iter(lines))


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
    """Replace the doctor's name in indented example lines by the command that starts it in the user's shell."""
    current = launcher()
    if current.as_now == (PROGRAM,):
        return examples
    replacements = {PROGRAM: current.with_sudo_option, f"sudo {PROGRAM}": current.as_root}

    def replace_program(match: re.Match[str]) -> str:
        indent, program = match.groups()
        return indent + _quote_all(replacements[program])

    return re.sub(f"(?m)^( +)((?:sudo )?{PROGRAM})(?= )", replace_program, examples)


def with_unbroken_commands(text: str) -> str:
    """Replace the spaces in the quoted commands of the doctor by ``NO_BREAK``, so that wrapping keeps them whole."""
    if "`" not in text:
        return text
    current = launcher()
    starts = {(PROGRAM,), current.as_now, current.as_root, current.with_sudo_option}
    programs = "|".join(re.escape(_quote_all(start)) for start in starts)
    return re.sub(f"`(?:{programs}) [^`]+`", lambda match: match[0].replace(" ", NO_BREAK), text)


def find_program(text: str) -> int | None:
    """Return the index at which a command of the doctor first begins in a text; ``None`` if there is none.

    The doctor's file can have another name, which counts too.
    """
    current = launcher()
    starts = {current.as_now, current.as_root, current.with_sudo_option}
    launchers = "|".join(re.escape(_quote_all(start)) for start in starts)
    # another name can be an ordinary word, so it counts only where a command can begin
    match = re.search(rf"symphony[-_]doctor[)\"']* |(?:^|(?<=: )|(?<=&& ))(?:{launchers}) ", text)
    return match.start() if match else None


def with_doctor_commands(text: str) -> str:
    """Return a text of the doctor's own with each quoted command as ``doctor_command`` writes it.

    The text must contain nothing from a cluster.
    """
    return re.sub(rf"`{PROGRAM}\s+([^`]+)`", lambda match: doctor_command(match[1]), text)


def confirmation(name: str) -> str:
    """Return the ``--yes-destructive`` option that confirms the loss of ``name``, ready to paste."""
    if name.startswith("-"):
        return shell_line(f"--yes-destructive={name}")  # alone, the name would be an option
    return shell_line("--yes-destructive", name)


def paste_lines(commands: Iterable[Command | str], *, in_order: bool) -> tuple[str, ...]:
    """Return commands as single lines, for machine-readable output. For display, see ``model.blocks``.

    Comments contain the headings and, if nodes need different commands, the node for the next lines. A command that
    cannot be pasted safely is replaced by a comment that explains it. With ``in_order`` the other commands for that
    node are omitted too, because each relies on those before it.
    """
    groups = lines_by_node(commands, in_order=in_order)
    if not groups:
        return ()
    distinct_lines = {lines for _node, lines in groups}
    if len(distinct_lines) == 1:
        return distinct_lines.pop()  # all nodes need the same commands
    all_lines: list[str] = []
    for node, lines in groups:
        place = "any machine" if node is None else escape_for_comment(node, _MAX_SHOWN_CHARACTERS)
        all_lines += (f"# on {place}", *lines)
    return tuple(all_lines)


def lines_by_node(
    commands: Iterable[Command | str], *, in_order: bool
) -> tuple[tuple[str | None, tuple[str, ...]], ...]:
    """Return the lines of ``paste_lines`` in groups, each with its node; ``None`` is any machine."""
    parsed_commands = [command_of(command) if isinstance(command, str) else command for command in commands]
    groups = groupby(parsed_commands, lambda command: command.node)
    return tuple((node, _lines_of_node(tuple(group), in_order=in_order)) for node, group in groups)


def _lines_of_node(commands: tuple[Command, ...], *, in_order: bool) -> tuple[str, ...]:
    """Return the lines of some commands. With ``in_order``, return only the reasons if one cannot be shown."""
    reasons = filter(None, map(why_not_printable, commands))
    distinct_reasons = tuple(dict.fromkeys(reasons))
    if distinct_reasons and in_order:
        return distinct_reasons
    return tuple(_render_lines(commands))


def _render_lines(commands: Sequence[Command]) -> Iterator[str]:
    """Yield one line for each command, among comments with the cautions, the headings and a hint on credentials."""
    yield from (f"# {caution}" for caution in cautions(commands))
    previous_heading = ""
    has_credentials_hint = False
    for command in commands:
        if command.comment and command.comment != previous_heading:
            yield f"# {escape_for_comment(command.comment)}"
        previous_heading = command.comment
        if command.needs_credentials and not has_credentials_hint:
            has_credentials_hint = True
            yield EXPORT_CREDENTIALS
        if command.arguments:  # a command without arguments is only a heading
            yield _line_or_instruction(command)


def _line_or_instruction(command: Command) -> str:
    """Return the shell line of a command, the instruction for an edit, or the reason why it cannot be shown."""
    if why_not_shown := why_not_printable(command):
        return why_not_shown
    if command.arguments[0] == EDITOR:
        return edit_instruction(command)
    return command_line(command)


def edit_instruction(command: Command) -> str:
    """Return the comment for a manual edit: ``# Edit FILE line N: change KEY from OLD to NEW``."""
    files = " and ".join(escape_for_comment(file) for file in command.arguments[1:])
    instruction = f"# Edit {files}"
    change = command.change
    if change is None:
        return instruction
    if change.line:
        instruction += f" line {change.line}"
    description = _describe_change(change)
    return f"{instruction}: {description}" if description else instruction


def _describe_change(change: SettingChange) -> str:
    """Return the change of a setting as an instruction for a person; empty if it has no known operation."""
    key = escape_for_comment(change.key)
    value = escape_for_comment(change.value)
    old = escape_for_comment(change.old)
    descriptions = {
        "set": f"change {key} from {old} to {value}" if change.old else f"set {key} to {value}",
        "copy": f"set {key} to the value of {value}",
        "add": f"add {value} to {key}",
        "remove": f"remove {value} from {key}",
        "replace": f"replace {old} with {value} in {key}",
        "log-in": f"set the user and password in {key} to those of {value}",
        "unset": f"remove {key}",
    }
    return descriptions.get(change.operation, "")


def why_not_printable(command: Command) -> str:
    """Return a comment that explains why a command is not shown; empty if it can be pasted."""
    if command.withheld:
        return (
            f"# No command for {escape_for_comment(command.arguments[-1], _MAX_SHOWN_CHARACTERS)}: {command.withheld}"
        )
    for text in (*command.arguments, command.input or "", *command.pipe, *command.then):
        if not text.isprintable() or len(text) > _MAX_ARGUMENT_CHARACTERS:
            why = "it is too long" if text.isprintable() else "it contains characters that cannot be pasted safely"
            return f"# No command for {escape_for_comment(text, _MAX_SHOWN_CHARACTERS)}: {why}"
    return ""


def escape_for_comment(text: str, most: int = _MAX_COMMENT_CHARACTERS) -> str:
    """Escape a text for a shell comment, and cut it after ``most`` characters.

    By default, interactive zsh runs pasted comments as commands. CI systems obey ``##[command]`` in any output.
    """
    shown = "".join(
        character if character.isprintable() else character.encode("unicode_escape").decode() for character in text
    )
    shown = shown.replace("##", "# #")
    if len(shown) > most:
        shown = f"{shown[:most]}…"
    return shown if _PLAIN.fullmatch(shown) else shlex.quote(shown)


def command_line(command: Command) -> str:
    """Return a command, with its input and its pipe, as one line for sh, bash, zsh, fish and csh."""
    # such a command is one finished line, from a check for version 1 of the API
    if command.is_shell_line:
        return command.arguments[0]
    # only a command for this machine gets the user's way to start the doctor; others keep its plain name
    runs_here = command.node is None or command.is_here
    adapt_to_shell = for_this_shell if runs_here else without_missing_sudo
    line = _quote_all(adapt_to_shell(command.arguments))
    if command.input is not None:
        line = _with_input(line, command.input, is_on_node=command.node is not None)
    if command.in_background:
        return line + IN_BACKGROUND
    if command.pipe:
        line += f" | {_quote_all(adapt_to_shell(command.pipe))}"
    # the line must also fail if the first program of its pipe fails
    if command.checks_pipe:
        line = _quote_all(("bash", "-o", "pipefail", "-c", line))
    if command.then:
        line += f" && {_quote_all(adapt_to_shell(command.then))}"
    return line


def _with_input(line: str, file: str, *, is_on_node: bool) -> str:
    """Return a shell line that reads its standard input from a file.

    With `<`, the shell opens the file with the user's rights. So a node's file that needs root goes through `sudo cat`.
    """
    if is_on_node and file != "/dev/null" and needs_sudo_on_nodes():
        read_as_root = _quote_all(("sudo", "cat", path_argument(file)))
        return f"{read_as_root} | {line}"
    return f"{line} < {_quote(file)}"


def _quote_all(arguments: tuple[str, ...]) -> str:
    return " ".join(map(_quote, arguments))


def _quote(argument: str) -> str:
    """Quote one argument so that sh, bash, zsh, fish and csh all pass it on unchanged. No other code does that."""
    quoted = ""
    for part in _SPECIAL_IN_QUOTES.split(argument):
        if part in {"\\", "!"}:
            quoted += f"\\{part}"  # special even within single quotes, in fish or in csh
        elif part:
            quoted += shlex.quote(part)
    if quoted.startswith("="):
        # zsh replaces a word that begins with an equals sign by the path of a program
        quoted = f"'='{quoted[1:]}"
    # CI systems obey ##[command] in any output
    quoted = quoted.replace("##", "#''#")
    return quoted or "''"


def for_login_shell(arguments: Sequence[str]) -> tuple[str, ...]:
    """Return the arguments for ssh that run a command on its host, where any login shell splits them again."""
    return tuple(map(_quote, arguments))


def without_sudo(arguments: Sequence[str]) -> tuple[str, ...]:
    """Return a command without ``sudo``: privileges depend on how the node is reached."""
    return tuple(arguments[1:] if arguments and arguments[0] == "sudo" else arguments)
