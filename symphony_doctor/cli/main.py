"""The entry point: subcommands by name, each imported when it is used, and the one error handler."""

from __future__ import annotations

import errno
import functools
import gc
import importlib
import io
import os
import sys
from itertools import chain
from typing import TYPE_CHECKING

import click

from symphony_doctor import __commit__, __version__
from symphony_doctor.cli.exit_status import INTERRUPTED, TERMINATIONS, redact_message, report_crash, report_failure
from symphony_doctor.cli.short_help import add_short_help
from symphony_doctor.cli.suggestions import SuggestingGroup, with_suggestion
from symphony_doctor.cli.time_options import join_pasted_times
from symphony_doctor.common.errors import DEFERRED, DeferredMessages, DoctorError, NotDoneError
from symphony_doctor.model.command import shell_line, with_own_program
from symphony_doctor.model.offers import PROGRAM
from symphony_doctor.output.terminal.invocation import CommandInvocation

if TYPE_CHECKING:
    from collections.abc import Sequence
    from types import ModuleType

GROUPS = {
    "Diagnose": {
        "run": "Diagnose a cluster.",
        "why": "Find the cause of an error, or of a request that fails.",
        "timeline": "Show what happened: stops, crashes, outages and repairs.",
        "verify": "Check the stored messages, and compare the replicas.",
        "probe": "Act as a client through each node, with a temporary bucket.",
        "streams": "List all streams with their replicas and leaders.",
        "diff": "Compare the configuration files of the nodes.",
        "self-test": "Show which checks can run with the current access.",
    },
    "Repair": {
        "fix": "Repair a cluster; view or undo repairs.",
        "credentials": "Write credentials of the system account to a file.",
    },
    "Maintain": {
        "ok-to-stop": "Check whether nodes can be stopped now.",
        "restart": "Restart nodes one at a time, for example for an upgrade.",
        "join": "Turn one instance into a cluster, or add nodes.",
        "remove-node": "Remove a node from the cluster without data loss.",
        "backup": "Back up a running cluster, check a backup, or restore it.",
    },
    "Support": {
        "bundle": "Collect evidence for support; list or check a bundle.",
        "compare": "Compare two reports.",
        "init": "Find nodes and write an inventory.",
        "completion": "Print shell completion for bash, zsh or fish.",
    },
    "Develop": {
        "checks": "List or explain checks, or create a new one.",
        "lab": "Manage a test cluster on this machine.",
        "demo": "Start a cluster on this machine, break it and repair it.",
    },
}

COMMANDS = dict(chain.from_iterable(group.items() for group in GROUPS.values()))

FAILED = 4


_EXAMPLES = """\
Diagnose and repair a Symphony cluster.

  sudo symphony-doctor run          diagnose this node and those SSH reaches
  symphony-doctor run --ssh --sudo  diagnose all nodes, also in a script
  symphony-doctor run --node ssh://node1 --sudo
                                    diagnose all nodes from a jump host
  symphony-doctor why ERROR         find the cause of an error that a user saw
  symphony-doctor demo              start a cluster here, break and repair it
"""


def _short_help() -> str:
    commands = (f"{title + ':':<10}{', '.join(group)}" for title, group in GROUPS.items())
    examples_hint = f"{shell_line(PROGRAM, 'COMMAND', '-h')} shows examples."
    help_hint = f"{shell_line(PROGRAM, '--help')} lists all commands."
    return "\n".join((with_own_program(_EXAMPLES), *commands, "", examples_hint, help_hint))


def _show_short_help(context: click.Context, _option: click.Parameter, is_wanted: bool) -> None:
    if is_wanted and not context.resilient_parsing:
        click.echo(_short_help())
        context.exit()


def build_details(commit: str) -> str:
    """Return the commit, the kind of installation and the version of Python, for ``--version``."""
    short_commit = (_installed_commit() if commit.startswith("$") else commit)[:12]
    # the executable file sets sys.frozen, as other programs that embed Python do
    kind = "executable file" if getattr(sys, "frozen", False) else "Python package"
    return f"commit {short_commit}, {kind}, Python {'.'.join(map(str, sys.version_info[:3]))}"


def _installed_commit() -> str:
    """Return the commit that the installer recorded for an installation from a git URL (PEP 610)."""
    import json
    from importlib.metadata import distributions
    from pathlib import Path

    # search only this package's directory: another installation may have another commit
    for installed in distributions(name="symphony-doctor", path=[str(Path(__file__).parents[2])]):
        try:
            return str(json.loads(installed.read_text("direct_url.json") or "")["vcs_info"]["commit_id"])
        except (ValueError, LookupError, TypeError):
            continue  # not installed from git
    return "unknown"


def _show_version(context: click.Context, _option: click.Parameter, is_wanted: bool) -> None:
    if is_wanted and not context.resilient_parsing:
        click.echo(f"symphony-doctor, version {__version__}\n{build_details(__commit__)}")
        context.exit()


@functools.cache
def _import_command(name: str) -> ModuleType:
    """Import the module of a subcommand, and exempt the imported objects from garbage collection.

    They live until the process ends, and on a small cluster they are most of what a collection would scan.
    """
    module = importlib.import_module(f"symphony_doctor.cli.commands.{name.replace('-', '_')}")
    gc.freeze()
    return module


class _Commands(SuggestingGroup):
    """The root group, which imports the module of a subcommand only when it is used."""

    def list_commands(self, ctx: click.Context) -> list[str]:  # noqa: ARG002 - click's signature
        return list(COMMANDS)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:  # noqa: ARG002
        if cmd_name not in COMMANDS:
            return None
        module = _import_command(cmd_name)
        command = module.command
        if not isinstance(command, click.Command):
            raise TypeError(f"{module.__name__}.command is not a click command")
        add_short_help(command, cmd_name)
        return command

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Find the command that the first argument names. ``version`` and ``help`` work like the options."""
        if args[:1] == ["version"]:
            args = ["--version"]
            # this prints the version and exits
            self.parse_args(ctx, args)
        if args[:1] == ["help"]:
            # "help run" is "run --help", as in other command lines. A command has at most two words
            args = [*args[1:3], "--help"]
            if len(args) == 1:
                click.echo(ctx.get_help())
                ctx.exit()
        return super().resolve_command(ctx, args)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:  # noqa: ARG002
        width = max(map(len, COMMANDS))
        for title, group in GROUPS.items():
            with formatter.section(title):
                formatter.write_dl([(name.ljust(width), text) for name, text in group.items()])


@click.group("symphony-doctor", cls=_Commands, invoke_without_command=True)
@click.option(
    "-h",
    is_flag=True,
    is_eager=True,
    expose_value=False,
    callback=_show_short_help,
    help="Show the commands and examples, and exit.",
)
@click.option(
    "-V",
    "--version",
    is_flag=True,
    is_eager=True,
    expose_value=False,
    callback=_show_version,
    help="Show the version and exit.",
)
@click.option(
    "--debug",
    is_flag=True,
    envvar="SYMPHONY_DOCTOR_DEBUG",
    show_envvar=True,
    help="Show the traceback of an error, and with -v the time of each check. Secrets are masked.",
)
@click.pass_context
def cli(context: click.Context, *, debug: bool) -> None:
    """Diagnose and repair Symphony clusters.

    \b
    Exit status: 0 no errors, 1 errors, 2 invalid option or input,
    3 something you specified could not be read, 4 the doctor
    itself failed, 130 interrupted.
    """  # noqa: D301 - \b keeps click from joining lines
    if context.invoked_subcommand is None:
        click.echo(_short_help())
        return
    from symphony_doctor.cli.on_node import forwarding_or_advice

    # for the whole command: reach ports through SSH, and if that is refused, print the command to run on a node
    context.with_resource(forwarding_or_advice(context.ensure_object(CommandInvocation).arguments))
    if debug:
        from symphony_doctor.cli.crash import show_tracebacks

        invocation = context.ensure_object(CommandInvocation)
        invocation.debug = True
        show_tracebacks(context, invocation)


def main(arguments: Sequence[str] | None = None) -> None:
    """Run the command line and end the process with its status; no traceback reaches a user."""
    status = run(arguments)
    # skip the garbage collection at exit, which only costs time
    gc.freeze()
    sys.exit(status)


def run(arguments: Sequence[str] | None = None) -> int:
    """Run the command line, print the warnings and errors that it has deferred, and return the exit status."""
    deferred = DeferredMessages()
    DEFERRED.set(deferred)
    status = _run(join_pasted_times(arguments if arguments is not None else sys.argv[1:]))
    for warning in dict.fromkeys(deferred.warnings):
        report_failure(f"warning: {warning}", status, ())
    for error in dict.fromkeys(deferred.errors):
        status = report_failure(error, status or NotDoneError.exit_code, ())
    return status


def _run(arguments: Sequence[str]) -> int:
    """Run the command and return its exit status. Turn every exception into a message and a status."""
    # the shell sets this variable when it asks for tab completion
    if "_SYMPHONY_DOCTOR_COMPLETE" in os.environ:
        from symphony_doctor.cli import completion

        completion.register()
    invocation = CommandInvocation(tuple(arguments))
    try:
        result = cli.main(arguments, standalone_mode=False, obj=invocation)
        status = result if isinstance(result, int) else 0
        sys.stdout.flush()
    except click.exceptions.Exit as error:
        return error.exit_code
    except (click.Abort, KeyboardInterrupt):
        # click turns Ctrl-C into Abort, and has already printed a newline after the ^C
        return report_failure("interrupted", INTERRUPTED, arguments)
    except SystemExit as ended:
        # apart from a signal, this is click's exit after a broken pipe, which needs no message
        return report_failure("terminated", int(ended.code), arguments) if ended.code in TERMINATIONS else 0
    except click.ClickException as error:
        return _report_click_error(error, arguments)
    except DoctorError as error:
        if invocation.debug:
            from symphony_doctor.cli.crash import traceback_of

            sys.stderr.write(traceback_of(error, invocation))
        return report_failure(str(error), error.exit_code, arguments)
    except Exception as error:  # noqa: BLE001 - any unexpected error becomes a crash log
        return _report_unforeseen(error, arguments, invocation)
    return status


def _report_click_error(error: click.ClickException, arguments: Sequence[str]) -> int:
    """Print click's message about an invalid command line, with secrets masked, and return the exit status."""
    from symphony_doctor.output.terminal.prose import wrapped_for

    if isinstance(error, click.NoSuchOption):
        error = with_suggestion(error)
    message = io.StringIO()
    error.show(message)
    sys.stderr.write(wrapped_for(sys.stderr, redact_message(message.getvalue())))
    return report_failure("", error.exit_code, arguments, reason=error.format_message())


def _report_unforeseen(error: Exception, arguments: Sequence[str], invocation: CommandInvocation) -> int:
    """Report a crash. A full disk without a file name is reported as a failed write to standard output instead."""
    if isinstance(error, OSError) and error.errno in {errno.ENOSPC, errno.EDQUOT} and error.filename is None:
        from symphony_doctor.output.terminal.output import discard_output, os_error_message

        discard_output()
        return report_failure(f"cannot write to standard output: {os_error_message(error)}", FAILED, arguments)
    return report_crash(error, FAILED, arguments, invocation)
