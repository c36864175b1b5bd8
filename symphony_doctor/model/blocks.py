"""Commands of a remedy in blocks that a person can paste whole.

A block is for one host, contains no comments, and stops at the first failure. It ends where a person must edit a file,
read a result, or go to another host.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import groupby

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.model.command import (
    EDITOR,
    EXPORT_CREDENTIALS,
    Command,
    cautions,
    command_line,
    command_of,
    edit_instruction,
    escape_for_comment,
    why_not_printable,
)
from symphony_doctor.model.words import capitalised, join_names


class CommandBlock(Struct, frozen=True):
    """A sentence for a person, and the lines to paste after it. One of them can be empty."""

    text: str
    lines: tuple[str, ...] = ()


class _Part(Struct, frozen=True):
    """Commands for some ``hosts`` (none means the doctor's machine), or else a ``task`` for a person."""

    hosts: tuple[str, ...]
    headings: tuple[str, ...]
    commands: tuple[Command, ...] = ()
    task: str = ""


def blocks_of(commands: Iterable[Command | str], *, in_order: bool) -> tuple[CommandBlock, ...]:
    """Return the commands of a remedy in blocks that a person can paste whole, each below a sentence.

    With ``in_order``, each command relies on those before it. So if a command cannot be shown, the other commands for
    its node are omitted too.
    """
    parsed_commands = [command_of(command) if isinstance(command, str) else command for command in commands]
    if in_order:
        parsed_commands = list(_without_broken_sequences(parsed_commands))
    parts = _merge_across_hosts(_split_into_parts(parsed_commands))
    has_hosts = any(part.hosts and part.commands for part in parts)
    blocks = []
    previous_part = None
    for part in parts:
        sentence = _introduction(part, previous_part, has_hosts=has_hosts)
        blocks.append(CommandBlock(sentence, _chain_commands(part.commands)))
        previous_part = part
    return tuple(blocks)


def block_lines(blocks: Iterable[CommandBlock]) -> Iterator[str]:
    """Yield blocks as plain text, with the commands indented below their sentence."""
    for block in blocks:
        if block.text:
            yield block.text
            yield from (f"  {line}" for line in block.lines)
        else:
            yield from block.lines


def _split_into_parts(commands: list[Command]) -> list[_Part]:
    """Split commands into tasks for a person, and into runs of commands that can be pasted together on one host.

    A heading is stated once for consecutive commands that share it. The task to export credentials is added whenever
    the host or the account that needs them changes.
    """
    parts: list[_Part] = []
    previous_heading = ""
    exported_login = None
    for command in commands:
        shell_hosts = _shell_hosts(command)
        has_new_heading = command.comment not in {"", previous_heading}
        headings = (command.comment,) if has_new_heading else ()
        previous_heading = command.comment

        login = (shell_hosts, command.account)
        if command.needs_credentials and login != exported_login:
            exported_login = login
            parts.append(_Part(shell_hosts, headings, task=EXPORT_CREDENTIALS))
            headings = ()  # the heading stands above the export, and is not repeated

        _add_command(parts, command, headings)
    return parts


def _node_hosts(command: Command) -> tuple[str, ...]:
    """Return the node that a command is about, as a tuple that is empty if there is none."""
    return () if command.node is None else (command.node,)


def _shell_hosts(command: Command) -> tuple[str, ...]:
    """Return the node on which a command is pasted, as a tuple that is empty for this machine."""
    return () if command.is_here else _node_hosts(command)


def _add_command(parts: list[_Part], command: Command, headings: tuple[str, ...]) -> None:
    """Add a command with its ``headings`` to ``parts``: to the last part if both can be pasted together."""
    shell_hosts = _shell_hosts(command)
    if not command.arguments:  # only a heading
        if headings:
            parts.append(_Part(_node_hosts(command), headings))
    elif task := _manual_task(command):
        parts.append(_Part(_node_hosts(command), headings, task=task))
    elif parts and parts[-1].hosts == shell_hosts and _can_follow(parts[-1].commands, command):
        last_part = parts[-1]
        parts[-1] = _Part(shell_hosts, (*last_part.headings, *headings), (*last_part.commands, command))
    else:
        parts.append(_Part(shell_hosts, headings, (command,)))


def _manual_task(command: Command) -> str:
    """Return the comment that replaces a manual edit, or a command that cannot be shown; empty for other commands."""
    if why_not_shown := why_not_printable(command):
        return why_not_shown
    return edit_instruction(command) if command.arguments[0] == EDITOR else ""


def _without_broken_sequences(commands: list[Command]) -> Iterator[Command]:
    """Yield the commands, but omit the printable ones of a node that also has unprintable ones.

    Each command relies on those before it, so the rest of such a sequence must not be pasted.
    """
    for _, group in groupby(commands, lambda command: command.node):
        node_commands = list(group)
        unprintable_by_reason = {
            why_not_printable(command): command for command in node_commands if why_not_printable(command)
        }
        yield from unprintable_by_reason.values() or node_commands


def _can_follow(commands: tuple[Command, ...], command: Command) -> bool:
    """Tell whether a command can follow some others in the same block."""
    if not commands:
        return False
    previous = commands[-1]
    # a line of shell code can have its own operators, and a question takes the next line for its answer
    if previous.is_shell_line or previous.asks or command.is_shell_line or command.asks:
        return False
    # a person must read the output of a command before the next change
    return command.only_reads or not previous.only_reads


def _merge_across_hosts(parts: list[_Part]) -> list[_Part]:
    """Merge consecutive parts that differ in their hosts alone."""
    merged: list[_Part] = []
    for part in parts:
        if merged and _repeats_on_other_hosts(part, merged[-1]):
            hosts = dict.fromkeys((*merged[-1].hosts, *part.hosts))
            merged[-1] = replace(merged[-1], hosts=tuple(hosts))
        else:
            merged.append(part)
    return merged


def _repeats_on_other_hosts(part: _Part, previous: _Part) -> bool:
    """Tell whether two parts for nodes have the same task and the same lines, without a heading between them."""
    if not previous.hosts or not part.hosts or part.headings:
        return False
    return previous.task == part.task and _chain_commands(previous.commands) == _chain_commands(part.commands)


def _chain_commands(commands: tuple[Command, ...]) -> tuple[str, ...]:
    """Return the lines of some commands, joined with ``&&`` so that they stop at the first failure.

    Commands that only read come last. They are not joined, and so run even after a failure, which they may explain.
    """
    lines = []
    for index, command in enumerate(commands):
        line = command_line(command)
        if command.in_background and index > 0:
            # without braces, the commands before it would go to the background too
            line = f"{{ {line}; }}"
        precedes_change = index + 1 < len(commands) and not commands[index + 1].only_reads
        lines.append(f"{line} &&" if precedes_change else line)
    return tuple(lines)


def _introduction(part: _Part, previous: _Part | None, *, has_hosts: bool) -> str:
    """Return the sentence above a block of commands, such as "If that worked, on node2: HEADING. TASK".

    A remedy is printed in parts. The sentence begins with how this ``part`` follows the ``previous`` one, and where it
    runs. Then come its headings, the cautions about its commands, and its task to do by hand. ``has_hosts`` means that
    some part of the remedy has commands for a node.
    """
    circumstances = [] if previous is None else [_transition_from(previous)]
    circumstances += _places_of(part, has_hosts=has_hosts)
    sentences = (*map(escape_for_comment, part.headings), *cautions(part.commands), part.task.removeprefix("# "))
    text = ". ".join(sentence for sentence in sentences if sentence)
    if not circumstances:
        return text
    opening = capitalised(", ".join(circumstances))
    return f"{opening}: {text}".rstrip()


def _transition_from(previous: _Part) -> str:
    """Return "if that worked" after a part that changes something, and "then" after any other."""
    changes_something = any(not command.only_reads for command in previous.commands)
    return "if that worked" if changes_something else "then"


def _places_of(part: _Part, *, has_hosts: bool) -> Iterator[str]:
    """Yield the phrases that say on which host, and in which directory, the commands of a part run.

    This machine is named only with ``has_hosts``, that is, if other commands of the remedy run on nodes.
    """
    if part.hosts:
        yield f"on {join_names(map(escape_for_comment, part.hosts))}"
    elif has_hosts and part.commands:
        yield "on this machine"
    if any(command.is_relative for command in part.commands):
        yield "in the directory of Symphony"
