"""Help with options in groups: the selection of the cluster comes early, and rarely used options last."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import click

from symphony_doctor.cli.suggestions import SuggestingGroup

GROUPS: Final = {
    "The request": ("of_account", "of_bucket", "of_stream", "of_subject", "of_consumer", "as_user", "listen"),
    "What to diagnose": (
        *("ssh", "no_ssh", "nodes", "local", "docker", "kubernetes", "servers", "bundles", "inventory", "profile"),
        *("no_inventory", "urls", "load_balancers", "logs", "sudo", "debug_pods"),
    ),
    "Access to NATS": (
        *("creds", "nkey", "context", "no_seeds", "tlsca", "tlscert", "tlskey"),
        *("offline", "timeout", "gentle", "rate"),
    ),
    "Period": ("since", "until"),
    "Report": ("format_", "json", "is_json", "output", "verbose", "quiet", "no_color", "fail_on", "baseline"),
    "Checks": ("selected", "ignored", "checks_directories", "samples", "interval"),
    "Waiting and watching": ("wait", "watch", "every", "capture", "keep"),
    "Repair": (
        *("fix", "dry_run", "yes", "yes_destructive", "restart", "allow_pause", "system_key", "temporary_keys"),
        *("lasting_keys", "journal", "repair_creds", "lost", "services"),
    ),
}
"""The names of the options' parameters, in the order of the help."""


def hide_options(command: click.Command, *names: str) -> None:
    """Hide options that have no effect on a command from its help. The command still accepts them."""
    for parameter in command.params:
        if parameter.name in names and isinstance(parameter, click.Option):
            parameter.hidden = True


def _parameters_named(parameters: list[click.Parameter], names: Iterable[str]) -> list[click.Parameter]:
    """Return the parameters that have one of the ``names``, in the order of those names."""
    members: list[click.Parameter] = []
    for name in names:
        members += [parameter for parameter in parameters if parameter.name == name]
    return members


def _write_section(
    ctx: click.Context, formatter: click.HelpFormatter, title: str, parameters: list[click.Parameter]
) -> None:
    """Write the help of some options under a title; nothing if there are only arguments and hidden options."""
    records = [parameter.get_help_record(ctx) for parameter in parameters]
    if visible := [record for record in records if record is not None]:
        with formatter.section(title):
            formatter.write_dl(visible)


class _GroupedHelp(click.Command):
    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write each group that is not empty, then the options without a group."""
        ungrouped = list(self.get_params(ctx))
        for title, names in GROUPS.items():
            _write_section(ctx, formatter, title, _parameters_named(ungrouped, names))
            ungrouped = [parameter for parameter in ungrouped if parameter.name not in names]
        _write_section(ctx, formatter, "Other options", ungrouped)


class GroupedGroup(_GroupedHelp, SuggestingGroup):
    """A command with subcommands whose help has its options in groups."""

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the groups of options, then the subcommands."""
        super().format_options(ctx, formatter)
        self.format_commands(ctx, formatter)


class GroupedCommand(_GroupedHelp):
    """A command whose help has its options in groups."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Parse the arguments. An extra argument raises a ``UsageError`` that suggests ``--node``."""
        ctx.allow_extra_args = True
        rest = super().parse_args(ctx, args)
        if ctx.args:
            hint = f"Use --node {ctx.args[0]} for the Symphony directory of a node"
            raise click.UsageError(f"Unexpected argument {ctx.args[0]!r}. {hint}", ctx)
        return rest
