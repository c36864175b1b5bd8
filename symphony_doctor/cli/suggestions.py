"""Suggestions for a command or an option that does not exist."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final

import click

from symphony_doctor.model.command import doctor_command

SYNONYMS: Final = {
    "": {
        "run": "status check health healthcheck diagnose diagnostics doctor scan analyze analyse audit inspect info "
        "show report test lint validate",
        "run --watch": "watch monitor top",
        "run --format prometheus": "metrics prometheus",
        "why": "error trace debug troubleshoot",
        "timeline": "log logs history events outages",
        "verify": "fsck scrub",
        "probe": "ping",
        "streams": "stream buckets kv replicas",
        "diff": "config drift",
        "fix": "repair heal resolve remediate recover apply",
        "fix undo": "undo rollback revert",
        "fix log": "journal",
        "credentials": "creds login auth",
        "ok-to-stop": "stop drain can-stop",
        "restart": "upgrade update reboot reload rolling-restart",
        "join": "add add-node cluster scale",
        "join --replace": "replace replace-node",
        "remove-node": "remove delete rm leave decommission",
        "backup save": "save snapshot dump export",
        "backup restore": "restore import",
        "backup restore-node": "restore-node",
        "bundle collect": "collect support support-bundle sosreport",
        "init": "setup configure inventory discover",
        "checks list": "list rules",
        "checks explain": "explain",
        "lab break": "break",
    },
    "fix": {"fix undo": "rollback revert", "fix log": "list history journal status", "fix --dry-run": "plan"},
    "backup": {
        "backup save": "create new make take run start",
        "backup list": "ls status",
        "backup inspect": "show info",
        "backup verify": "check test validate",
        "backup restore": "recover load",
    },
    "bundle": {
        "bundle collect": "create new make save run",
        "bundle inspect": "list ls show info",
        "bundle verify": "check test validate",
    },
    "checks": {"checks list": "ls", "checks explain": "show describe info", "checks new": "create add", "run": "run"},
    "lab": {"lab up": "create new", "lab down": "destroy delete remove rm"},
}
"""For each group of commands: a command line, and the words that people try for it."""

_FOR_A_CHECK: Final = {"": "checks explain", "checks": "checks explain", "fix": "fix --select"}


class SuggestingGroup(click.Group):
    """A group whose error for an unknown command names the command that is probably meant."""

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Find the command that the first argument names. Raises ``click.UsageError``."""
        names = self.list_commands(ctx)
        if args and args[0] not in names and not args[0].startswith("-") and not ctx.resilient_parsing:
            group = "" if self.name == "symphony-doctor" else self.name or ""
            meant = _command_for(args[0], group, names)
            hint = f"Did you mean {meant}?" if meant else f"Commands: {', '.join(names)}."
            raise click.UsageError(f"Unknown command {args[0]!r}. {hint}", ctx)
        return super().resolve_command(ctx, args)


def _command_for(typed: str, group: str, names: Sequence[str]) -> str | None:
    """Return the command that the user may mean with the unknown word ``typed``; ``None`` if nothing is similar.

    The word can be a synonym, a misspelt command, or the code of a check or of a JetStream error. ``group`` is the
    command before the word, or empty at the top level. ``names`` are its subcommands.
    """
    import difflib

    is_check_code = re.fullmatch(r"[A-Za-z]{2,5}[0-9]{3}", typed)
    if is_check_code and group in _FOR_A_CHECK:  # it has, by group, the command that takes a check's code
        return f"{_FOR_A_CHECK[group]} {typed}"
    is_jetstream_error_code = re.fullmatch(r"10[0-9]{3}", typed)
    if is_jetstream_error_code and not group:
        return f"why {typed}"
    command_by_word = {name: f"{group} {name}".strip() for name in names}
    for command, synonyms in SYNONYMS.get(group, {}).items():
        command_by_word |= dict.fromkeys(synonyms.split(), command)
    nearest = difflib.get_close_matches(typed.lower(), command_by_word, 1, cutoff=0.65)
    return command_by_word[nearest[0]] if nearest else None


def with_suggestion(error: click.NoSuchOption) -> click.UsageError:
    """Return the error for an unknown option with one hint or one similar option; unchanged if there is neither."""
    import difflib

    typed = error.option_name
    context = error.ctx
    if hint := _output_hint(typed, context):
        return click.UsageError(f"No such option {typed!r}. {hint}", context)
    if error.possibilities:
        nearest = max(error.possibilities, key=lambda flag: difflib.SequenceMatcher(None, typed, flag).ratio())
        return click.NoSuchOption(typed, possibilities=[nearest], ctx=context)
    is_before_command = context is not None and context.parent is None
    if is_before_command:
        hint = f"Options follow the command, as in {doctor_command('run', typed)}."
        return click.UsageError(f"No such option {typed!r}. {hint}", context)
    return error


def _output_hint(typed: str, context: click.Context | None) -> str:
    """Return a hint for someone who ``typed`` an output option at a command that has only --json; else no text."""
    if context is None or not any("--json" in parameter.opts for parameter in context.command.params):
        return ""
    if typed in {"--format", "-o"}:
        return "This command prints text, or JSON with --json."
    if typed == "--output":
        return "This command prints its result. To write a file, add > FILE."
    return ""
