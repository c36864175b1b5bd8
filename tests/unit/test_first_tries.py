"""What a person gets who guesses: a command, the option for a format, or `-h`."""

from __future__ import annotations

import json
import shlex
from collections.abc import Iterator
from pathlib import Path

import click
import pytest

from symphony_doctor.cli.main import cli
from symphony_doctor.cli.short_help import COMMON_OPTIONS
from symphony_doctor.cli.suggestions import SYNONYMS
from tests.support.program import call
from tests.surface import RELEASED

BUNDLE = RELEASED / "clusters" / "settings.tar.gz"


def commands_below(group: click.Group, *path: str) -> Iterator[tuple[str, click.Command]]:
    context = click.Context(group)
    for name in group.list_commands(context):
        command = group.get_command(context, name)
        assert command is not None
        yield " ".join((*path, name)), command
        if isinstance(command, click.Group):
            yield from commands_below(command, *path, name)


COMMANDS = dict(commands_below(cli))


@pytest.mark.parametrize(
    ("typed", "meant"),
    [
        ("repair", "fix"),
        ("status", "run"),
        ("check", "run"),
        ("Status", "run"),
        ("repiar", "fix"),
        ("cheks", "checks"),
        ("logs", "timeline"),
        ("restore", "backup restore"),
        ("JS001", "checks explain JS001"),
        ("10039", "why 10039"),
        ("backup create", "backup save"),
        ("backup lsit", "backup list"),
        ("bundle create", "bundle collect"),
        ("checks JS001", "checks explain JS001"),
        ("fix JS001", "fix --select JS001"),
    ],
)
def test_the_command_that_is_meant_is_suggested_and_not_run(typed: str, meant: str) -> None:
    done = call(*typed.split())
    assert (done.returncode, done.stdout) == (2, "")
    assert f"Did you mean {meant}?" in done.stderr


@pytest.mark.parametrize("group", SYNONYMS)
def test_each_synonym_leads_to_one_command_that_exists(group: str) -> None:
    words = " ".join(SYNONYMS[group].values()).split()
    assert len(words) == len(set(words))
    assert not {f"{group} {word}".strip() for word in words} & COMMANDS.keys()
    for line in SYNONYMS[group]:
        name, _, option = line.partition(" --")
        assert f"--{option.partition(' ')[0]}" in call(*name.split(), "--help").stdout


@pytest.mark.parametrize(
    ("typed", "hint"),
    [
        ("xyzzy", "Commands: run, why"),
        ("--ssh", "symphony-doctor run --ssh"),
        ("run -o r.html", "--format html --output FILE"),
        ("timeline --format json", "JSON with --json"),
        ("streams --output r.json", "add > FILE"),
    ],
)
def test_other_guesses_get_a_hint(typed: str, hint: str) -> None:
    done = call(*typed.split())
    assert (done.returncode, hint in done.stderr) == (2, True), done.stderr


@pytest.mark.quick_cases(1)
@pytest.mark.parametrize("command", ["run", "why 10039"])
@pytest.mark.parametrize(
    ("name", "hint"),
    [("r.html", "add --format html"), ("R.JSON", "add --format json"), ("r.pdf", "--format takes html, json")],
)
def test_a_suffix_gets_a_warning_and_changes_nothing(tmp_path: Path, command: str, name: str, hint: str) -> None:
    plain, named = (call(*command.split(), "--bundle", BUNDLE, "--output", tmp_path / file) for file in ("r.txt", name))
    assert (hint in named.stderr, "Warning" in plain.stderr) == (True, False)
    assert (named.returncode, (tmp_path / name).read_text()) == (plain.returncode, (tmp_path / "r.txt").read_text())


@pytest.mark.parametrize("chosen", ["--format html", "--format terminal", "--json"])
def test_a_chosen_format_gets_no_warning(tmp_path: Path, chosen: str) -> None:
    assert "Warning" not in call("run", "--bundle", BUNDLE, *chosen.split(), "--output", tmp_path / "r.html").stderr


def test_a_bundle_with_the_name_of_a_report_gets_a_warning(tmp_path: Path) -> None:
    (tmp_path / "nats.config").write_text("server_name: node1\n")
    done = call("bundle", "collect", "--node", tmp_path, "--offline", "--output", tmp_path / "r.html")
    assert (done.returncode, "run --format html" in done.stderr) == (0, True)


def test_why_takes_a_format() -> None:
    def answer(*options: str) -> str:
        return call("why", "<b> ``` 10039", "--bundle", BUNDLE, *options).stdout

    assert json.loads(answer("--format", "json"))["links"] == json.loads(answer("--json"))["links"]
    assert answer("--format", "markdown") == f"````text\n{answer('--format', 'paste')}````\n"
    page = answer("--format", "html")
    assert (page.startswith("<!DOCTYPE html>"), "&lt;b&gt;" in page, "<b>" in page) == (True, True, False)


@pytest.mark.parametrize("name", ["", *COMMANDS])
def test_the_short_help_fits_one_screen_and_has_an_example(name: str) -> None:
    done = call(*name.split(), "-h")
    lines = done.stdout.splitlines()
    assert (done.returncode, len(lines) < 24, max(map(len, lines)) <= 80) == (0, True, True), done.stdout
    examples = [line for line in done.stdout.replace("\\\n", "").splitlines() if line.startswith("  symphony-doctor ")]
    assert any(line.startswith(f"  symphony-doctor {name}") for line in examples)
    if name:
        # a line that was broken is still the same command
        described = " ".join((COMMANDS[name].help or "").split())
        assert all(" ".join(line.split()) in described and shlex.split(line) for line in examples)


@pytest.mark.parametrize("name", COMMON_OPTIONS)
def test_the_long_help_keeps_all_options(name: str) -> None:
    helped = call(*name.split(), "--help").stdout
    options = [option for option in COMMANDS[name].params if isinstance(option, click.Option) and not option.hidden]
    assert all(option.opts[-1] in helped for option in options)
    assert len(options) > len(COMMON_OPTIONS[name].split())


def test_the_short_help_of_run_has_the_three_places_of_an_operator() -> None:
    examples = {line.partition("#")[0].strip() for line in call("run", "-h").stdout.splitlines()}
    assert examples >= {
        "sudo symphony-doctor run",
        "symphony-doctor run --ssh --sudo",
        "symphony-doctor run --node ssh://node1 --sudo",
    }
