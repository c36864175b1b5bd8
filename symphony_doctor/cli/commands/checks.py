"""``symphony-doctor checks``: list the checks, explain one, write a new one."""

from __future__ import annotations

import shlex
from pathlib import Path

import click

from symphony_doctor.cli.completion import complete_codes
from symphony_doctor.cli.options import Option
from symphony_doctor.cli.suggestions import SuggestingGroup
from symphony_doctor.cli.user_path import UserPath
from symphony_doctor.model.command import doctor_line
from symphony_doctor.output.terminal.invocation import carry
from symphony_doctor.output.terminal.prose import print_notice

CHECKS_DIR = Option(
    "--checks-dir",
    "checks_directories",
    multiple=True,
    metavar="DIR",
    type=UserPath(exists=True, file_okay=False),
    help="Directory with your own checks (repeatable).",
)


def carry_checks(directories: tuple[Path, ...]) -> None:
    """Let the offered commands repeat ``--checks-dir``."""
    arguments: list[str] = []
    for directory in directories:
        arguments += ("--checks-dir", str(directory))
    carry(checks=tuple(arguments))


@click.group("checks", cls=SuggestingGroup)
def command() -> None:
    """List or explain checks, or create a new one.

    \b
    Examples:
      symphony-doctor checks list
      symphony-doctor checks explain JS001
      symphony-doctor checks new ACME001 --name old-server
    """  # noqa: D301 - \b keeps click from joining lines


@command.command("list")
@CHECKS_DIR
@click.option("-v", "--verbose", is_flag=True, help="Also show the origin and required evidence of each check.")
def list_(checks_directories: tuple[Path, ...], verbose: bool) -> None:
    """List all checks with code, name and severity.

    \b
    Example:
      symphony-doctor checks list
    """  # noqa: D301 - \b keeps click from joining lines
    from symphony_doctor.output.reports.check_list import list_checks
    from symphony_doctor.workflows.check_selection import load_checks, not_loaded

    loaded = load_checks(checks_directories)
    click.echo(list_checks(loaded.catalogue, verbose=verbose))
    for line in not_loaded(loaded):
        print_notice(f"not loaded: {line}")


@command.command("explain")
@click.argument("code", shell_complete=complete_codes)
@CHECKS_DIR
def explain(code: str, checks_directories: tuple[Path, ...]) -> None:
    """Explain a check: meaning, detection, other causes, repair and verification.

    \b
    Example:
      symphony-doctor checks explain JS001
    """  # noqa: D301 - \b keeps click from joining lines
    import shutil

    from symphony_doctor.diagnosis.engine.load import LoadedChecks
    from symphony_doctor.formats.nats.known_errors import known_error
    from symphony_doctor.output.reports.check_list import explain_check
    from symphony_doctor.workflows.check_selection import choose, load_checks

    # users also pass the number or the text of a NATS error
    may_be_error = code.isdigit() or " " in code
    error = known_error(code) if may_be_error else None
    if error is not None:
        meaning = click.wrap_text(f"{error.cause}. {error.advice}.")
        checks = f"Checks: {' '.join(error.checks)}.\n" if error.checks else ""
        click.echo(f"{meaning}\n{checks}To find the cause in this cluster:")
        error_text = code if code.isdigit() else error.example
        click.echo(f"  {doctor_line('why', error_text)}")
        return
    loaded = load_checks(checks_directories)
    # select by the code, and ignore nothing; a family such as CF selects several checks
    chosen = choose(LoadedChecks(loaded.catalogue, loaded.broken), [code], [])
    width = min(100, shutil.get_terminal_size().columns)
    click.echo("\n\n".join(explain_check(check, width=width) for check in chosen))


@command.command("new")
@click.argument("code")
@click.option("--name", metavar="NAME", help="Name of the check, such as old-server.  [default: CODE in lower case]")
@click.option(
    "--checks-dir",
    "directory",
    metavar="DIR",
    type=UserPath(file_okay=False),
    help="Directory to write the check to.  [default: rules]",
)
@click.option("--built-in", is_flag=True, help="Write a built-in check; run this in a clone of symphony-doctor.")
def new(code: str, name: str | None, directory: Path | None, built_in: bool) -> None:
    """Create a new check with code CODE and its three tests, as a template.

    \b
    Examples:
      symphony-doctor checks new ACME001 --name old-server
      symphony-doctor checks new SV900 --name old-server --built-in
    """  # noqa: D301 - \b keeps click from joining lines
    from symphony_doctor.common.errors import UsageError
    from symphony_doctor.workflows.check_selection import load_checks
    from symphony_doctor.workflows.new_check import write_built_in, write_in_directory

    name = name or code.lower()
    if built_in and directory is not None:
        raise UsageError("Use either --built-in or --checks-dir, not both")
    if built_in:
        # a built-in check goes into the source tree in the current directory; the catalogue shows which codes are taken
        check_file, test_file = write_built_in(Path(), code, name, load_checks(()).catalogue)
        directory_option = ""
    else:
        directory = directory or Path("rules")
        # load the checks of the directory as well, if there are any, so that their codes count as taken
        has_checks = directory.is_dir() and any(directory.glob("*.py"))
        existing = load_checks((directory,) if has_checks else ())
        check_file, test_file = write_in_directory(directory, code, name, existing.catalogue)
        directory_option = f" --checks-dir {shlex.quote(str(directory))}"
    click.echo(f"Created {check_file} and {test_file}.")
    click.echo(f"Test the check:  python -m pytest {shlex.quote(str(test_file))}")
    click.echo(f"Run the check:   {doctor_line('run --select', code)}{directory_option} --node DIR")
