"""``-h``: the purpose, the examples and the common options of a command, on one screen."""

from __future__ import annotations

import inspect
import re
import textwrap
from collections.abc import Iterator
from typing import Final

import click

from symphony_doctor.model.command import shell_line
from symphony_doctor.model.offers import PROGRAM

WIDTH: Final = 80
ROWS: Final = 23
"""The 24th row is for the next prompt."""

_ACCESS: Final = "--node --ssh --sudo"
COMMON_OPTIONS: Final = {
    "run": f"{_ACCESS} --server --creds --bundle --format --output --verbose --watch",
    "why": f"--account --bucket --stream --subject --as {_ACCESS} --format",
    "timeline": f"--since --until {_ACCESS} --bundle --json --verbose",
    "verify": f"{_ACCESS} --rate --fix --format --verbose",
    "probe": f"{_ACCESS} --url --server --creds --format",
    "streams": f"--account --stream --faulty {_ACCESS} --server --creds --json",
    "diff": f"{_ACCESS} --bundle --json",
    "self-test": f"{_ACCESS} --server --creds",
    "fix": f"{_ACCESS} --dry-run --yes --restart --temporary-keys --select",
    "fix undo": f"{_ACCESS} --yes --temporary-keys --journal",
    "credentials": f"--output --repair --expires {_ACCESS} --dry-run --yes",
    "ok-to-stop": f"{_ACCESS} --server --creds --json",
    "restart": f"{_ACCESS} --run --allow-pause --temporary-keys --dry-run --yes",
    "join": "--replace --undo --ssh --sudo --temporary-keys --dry-run --yes",
    "remove-node": f"{_ACCESS} --temporary-keys --dry-run --yes",
    "backup save": f"{_ACCESS} --temporary-keys --passphrase-file --keep --dry-run --yes",
    "backup restore": f"--at --account --stream {_ACCESS} --temporary-keys --dry-run --yes",
    "backup restore-node": "--at --passphrase-file --key --sudo --dry-run --yes",
    "backup diff": f"--at --account --stream --keys {_ACCESS} --temporary-keys",
    "bundle collect": f"{_ACCESS} --output --since --anonymize --offline",
    "init": f"{_ACCESS} --docker --creds --output --force",
}
"""A command that is not listed shows all its options."""

_BRIEF: Final = {
    "--node": ("--node NODE", "A node's directory, or ssh://[USER@]HOST (repeatable)."),
    "--ssh": ("--ssh [USER]", "Read the other nodes, too, through SSH."),
    "--sudo": ("--sudo", "Use sudo on the nodes."),
    "--creds": ("--creds FILE", "Credentials file (repeatable)."),
    "--server": ("-s, --server URL", "Client address of a NATS server."),
    "--bundle": ("--bundle FILE", "Read a support bundle (repeatable)."),
    "--format": ("-o, --format FORMAT", "json, html, markdown and others."),
    "--temporary-keys": ("--temporary-keys", "Enter accounts with a temporary signing key."),
    "--restart": ("--restart", "Restart nodes if a repair needs it, one at a time."),
    "--dry-run": ("--dry-run", "Show the plan without changing anything."),
    "--select": ("--select CODES", "Only these checks or findings, such as RT,JS001."),
    "--url": ("--url URL", "Public address of the cluster (repeatable)."),
}
"""Shorter forms of the options whose help takes several lines."""


def add_short_help(command: click.Command, name: str) -> None:
    """Give ``-h`` to a command and to all commands below it. ``name`` is the command line up to it."""

    def show(context: click.Context, _option: click.Parameter, is_wanted: bool) -> None:
        if is_wanted and not context.resilient_parsing:
            click.echo(short_help(context, name))
            context.exit()

    has_option_already = any("-h" in parameter.opts for parameter in command.params)
    if has_option_already:
        return
    help_text = "Show the common options and examples, and exit."
    command.params.append(
        click.Option(["-h"], is_flag=True, is_eager=True, expose_value=False, callback=show, help=help_text)
    )
    if isinstance(command, click.Group):
        for word, subcommand in command.commands.items():
            add_short_help(subcommand, f"{name} {word}")


def short_help(context: click.Context, name: str) -> str:
    """Return the help of a command in at most ``ROWS`` lines. The last examples give way if they do not fit."""
    command = context.command
    description = inspect.cleandoc(command.help or "")
    usage = " ".join(["Usage: symphony-doctor", name, *command.collect_usage_pieces(context)])
    head = [*textwrap.wrap(usage, WIDTH, subsequent_indent="    "), *textwrap.wrap(_first_sentence(description), WIDTH)]
    options_title = "Common options" if name in COMMON_OPTIONS else "Options"
    full_help_command = shell_line(PROGRAM, *name.split(), "--help")
    tail = [
        *_section("Commands", _subcommands(command)),
        *_section(options_title, _options(context, name)),
        "",
        f"`{full_help_command}` has the details and all options.",
    ]
    rows_for_examples = ROWS - len(head) - len(tail)
    examples = ["", "Examples:"]
    for example in _examples(description):
        lines = _wrap_command(example)
        if len(examples) + len(lines) <= rows_for_examples:
            examples += lines
    return "\n".join([*head, *examples, *tail])


def _first_sentence(text: str) -> str:
    return re.split(r"(?<=\.) ", " ".join(text.split()))[0]


def _examples(description: str) -> list[str]:
    """Return the example commands of a help text. A line that is indented further continues one."""
    block = re.split(r"Examples?:\n", description)[1:]
    return [line.strip() for line in re.sub(r" ?\\?\n {3,}", " ", "".join(block)).splitlines()]


def _wrap_command(example: str) -> list[str]:
    """Break a command into lines that a shell joins again."""
    if len(f"  {example}") <= WIDTH:
        return [f"  {example}"]
    first, *words = re.findall(r"""(?:--\S+ (?!-))?(?:'[^']*'|"[^"]*"|\S)+""", example)
    lines = [f"  {first}"]
    for word in words:
        if len(f"{lines[-1]} {word} \\") <= WIDTH:
            lines[-1] += f" {word}"
        else:
            lines[-1] += " \\"
            lines.append(f"    {word}")
    return lines


def _subcommands(command: click.Command) -> list[tuple[str, str]]:
    inner = command.commands if isinstance(command, click.Group) else {}
    return [(word, _first_sentence(inner[word].help or "")) for word in inner]


def _options(context: click.Context, name: str) -> list[tuple[str, str]]:
    """Return the usage and a short text for each common option of a command; for all, if it has no such list."""
    rows_by_flag = {}
    for parameter in context.command.params:
        record = parameter.get_help_record(context)
        if record is not None and isinstance(parameter, click.Option) and parameter.opts != ["-h"]:
            usage, text = record
            long_flag = max(parameter.opts, key=len)
            rows_by_flag[long_flag] = (usage, _first_sentence(text))
    if name not in COMMON_OPTIONS:
        return list(rows_by_flag.values())
    return [_BRIEF.get(flag, rows_by_flag[flag]) for flag in COMMON_OPTIONS[name].split()]


def _section(title: str, rows: list[tuple[str, str]]) -> Iterator[str]:
    if rows:
        yield from ("", f"{title}:")
    column = max((len(term) for term, _ in rows), default=0) + 4
    for term, text in rows:
        yield from textwrap.wrap(text, WIDTH, initial_indent=f"  {term}".ljust(column), subsequent_indent=" " * column)
