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
    explanation,
    harmless,
)
from symphony_doctor.model.words import join_names


class Block(Struct, frozen=True):
    """A sentence for a person, and the lines to paste after it. One of them can be empty."""

    text: str
    lines: tuple[str, ...] = ()


class _Part(Struct, frozen=True):
    """Commands for some ``hosts`` (none means the doctor's machine), or else a ``task`` for a person."""

    hosts: tuple[str, ...]
    headings: tuple[str, ...]
    commands: tuple[Command, ...] = ()
    task: str = ""


def blocks_of(commands: Iterable[Command | str], *, in_order: bool) -> tuple[Block, ...]:
    """Return the blocks of a remedy. See ``paste_lines`` for ``in_order``."""
    every = [command_of(each) if isinstance(each, str) else each for each in commands]
    parts = _for_several_hosts(_parts(every, in_order=in_order))
    has_hosts = any(each.hosts and each.commands for each in parts)
    return tuple(
        Block(_text(part, parts[at - 1] if at else None, has_hosts=has_hosts), _chained(part.commands))
        for at, part in enumerate(parts)
    )


def block_lines(blocks: Iterable[Block]) -> Iterator[str]:
    """Yield blocks as plain text, with the commands indented below their sentence."""
    for block in blocks:
        yield from filter(None, (block.text,))
        yield from (f"  {line}" if block.text else line for line in block.lines)


def _parts(commands: list[Command], *, in_order: bool) -> list[_Part]:
    parts: list[_Part] = []
    heading = ""
    login = None
    for command in _possible(commands) if in_order else commands:
        node = () if command.node is None else (command.node,)
        hosts = () if command.is_here else node
        headings = (command.comment,) if command.comment not in {"", heading} else ()
        heading = command.comment
        if command.needs_credentials and login != (hosts, command.account):
            login = (hosts, command.account)
            parts.append(_Part(hosts, headings, task=EXPORT_CREDENTIALS))
            headings = ()
        if not command.arguments:
            parts += [_Part(node, headings)] if headings else []
        elif task := explanation(command) or (edit_instruction(command) if command.arguments[0] == EDITOR else ""):
            parts.append(_Part(node, headings, task=task))
        elif parts and parts[-1].hosts == hosts and _continues(parts[-1].commands, command):
            parts[-1] = _Part(hosts, (*parts[-1].headings, *headings), (*parts[-1].commands, command))
        else:
            parts.append(_Part(hosts, headings, (command,)))
    return parts


def _possible(commands: list[Command]) -> Iterator[Command]:
    """Yield the commands, but for a node with an unprintable one only that: each relies on those before it."""
    for _, group in groupby(commands, lambda command: command.node):
        of_node = list(group)
        yield from [*{explanation(each): each for each in of_node if explanation(each)}.values()] or of_node


def _continues(commands: tuple[Command, ...], command: Command) -> bool:
    """Return whether a command can follow others in their block. A line of shell code can have its own operators."""
    if not commands or any(each.is_shell_line or each.asks for each in (commands[-1], command)):
        return False
    return command.only_reads or not commands[-1].only_reads


def _for_several_hosts(parts: list[_Part]) -> list[_Part]:
    """Merge consecutive parts that differ in their hosts alone."""
    merged: list[_Part] = []
    for part in parts:
        last = merged[-1] if merged else None
        if last and last.hosts and part.hosts and not part.headings and _content(last) == _content(part):
            merged[-1] = replace(last, hosts=tuple(dict.fromkeys((*last.hosts, *part.hosts))))
        else:
            merged.append(part)
    return merged


def _content(part: _Part) -> tuple[str, ...]:
    return part.task, *_chained(part.commands)


def _chained(commands: tuple[Command, ...]) -> tuple[str, ...]:
    """Join commands with ``&&``. Read-only ones come last and run even after a failure, which they may explain."""
    lines = []
    for at, command in enumerate(commands):
        line = command_line(command)
        if command.in_background and at:
            # without braces, the commands before it would go to the background too
            line = f"{{ {line}; }}"
        goes_on = at + 1 < len(commands) and not commands[at + 1].only_reads
        lines.append(f"{line} &&" if goes_on else line)
    return tuple(lines)


def _text(part: _Part, before: _Part | None, *, has_hosts: bool) -> str:
    """Return the sentence above a block, such as "If that worked, on node2: HEADING. TASK"."""
    lead = []
    if before is not None:
        lead.append("if that worked" if any(not each.only_reads for each in before.commands) else "then")
    if part.hosts:
        lead.append(f"on {join_names(map(harmless, part.hosts))}")
    elif has_hosts and part.commands:
        lead.append("on this machine")
    if any(each.is_relative for each in part.commands):
        lead.append("in the directory of Symphony")
    opening = ", ".join(lead)
    said = (*map(harmless, part.headings), *cautions(part.commands), part.task.removeprefix("# "))
    sentences = ". ".join(filter(None, said))
    return f"{opening[0].upper()}{opening[1:]}: {sentences}".rstrip() if opening else sentences
