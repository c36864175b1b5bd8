"""Every command shows examples in its help. These, and the command lines of the documentation, can be given."""

from __future__ import annotations

import contextlib
import re
import shlex

import click
import pytest

from symphony_doctor.cli.main import COMMANDS, cli
from symphony_doctor.testing import installed_checks
from tests.support.documented import PAGES, block_lines, inline_lines, invocations


def examples(command: click.Command) -> list[str]:
    own = re.findall(r"^\s+(?:sudo )?(symphony-doctor .+)$", command.help or "", re.MULTILINE)
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            inner = command.get_command(context, name)
            assert inner is not None
            own += examples(inner)
    return own


def command_of(name: str) -> click.Command:
    command = cli.get_command(click.Context(cli), name)
    assert command is not None
    return command


ALL = [(name, line) for name in COMMANDS for line in examples(command_of(name))]


def parse(line: str) -> None:
    """Parse options and arguments as click does, but for whether files are there."""
    _program, *arguments = shlex.split(re.split(r" [|<>] ", line)[0], comments=True)
    if arguments == ["version"]:
        arguments = ["--version"]  # the root command does the same, and would print it
    command: click.Command = cli
    context = click.Context(cli)
    while True:
        values, rest, _ = command.make_parser(context).parse_args(args=arguments)
        for parameter in command.params:
            if isinstance(parameter.type, click.Choice) and isinstance(values.get(parameter.name or ""), str):
                parameter.type.convert(values[parameter.name or ""], parameter, context)
        if not isinstance(command, click.Group) or not rest:
            assert isinstance(command, click.Group) or rest == [], rest
            return
        inner = command.get_command(context, rest[0])
        assert inner is not None, f"there is no command {rest[0]!r}"
        command = inner
        context = click.Context(inner, parent=context)
        arguments = rest[1:]


@pytest.mark.parametrize("name", COMMANDS)
def test_the_help_of_a_command_has_examples(name: str) -> None:
    assert re.search(r"Examples?:", command_of(name).help or "") or name == "completion"
    assert any(line.startswith(f"symphony-doctor {name}") for line in examples(command_of(name)))


@pytest.mark.parametrize(("name", "line"), ALL)
def test_an_example_can_be_given(name: str, line: str) -> None:
    parse(line)


@pytest.mark.parametrize("page", PAGES)
def test_the_command_lines_of_a_page_can_be_given(page: str) -> None:
    for line in invocations(block_lines(page)):
        parse(line)
    for line in invocations(inline_lines(page)):
        # a sentence may name an option without its value
        with contextlib.suppress(click.BadOptionUsage):
            parse(line)


def test_command_lines_are_found_in_blocks_in_sentences_and_within_other_commands() -> None:
    assert {"symphony-doctor demo", "symphony-doctor fix --ssh --sudo"} <= set(invocations(block_lines("README.md")))
    assert "symphony-doctor run --help" in inline_lines("docs/options.md")
    assert any("--replace" in line and "--temporary-keys" in line for line in block_lines("docs/restore.md"))


def test_the_tutorial_creates_checks_with_codes_that_are_free() -> None:
    codes = re.findall(r"checks new (\w+)", "\n".join(block_lines("docs/writing-a-check.md")))
    assert codes
    assert not set(codes) & {check.code for check in installed_checks()}


@pytest.mark.parametrize(
    "line", ["symphony-doctor run --nod x", "symphony-doctor fix undoo", "symphony-doctor run --format sarf"]
)
def test_what_cannot_be_given_is_noticed(line: str) -> None:
    with pytest.raises((click.UsageError, AssertionError)):
        parse(line)
