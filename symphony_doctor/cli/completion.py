"""Shell completion of check codes, faults and node names. It never fails."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
from click.shell_completion import BashComplete, CompletionItem, add_completion_class

from symphony_doctor.common.errors import DoctorError

if TYPE_CHECKING:
    from symphony_doctor.sources.node.directory import NodeDirectory


class _Bash(BashComplete):
    """Completion that rejoins earlier arguments such as ``n1=./node1``, which bash splits at the equals sign."""

    def get_completion_args(self) -> tuple[list[str], str]:
        """Return the complete arguments, with each ``NAME=VALUE`` in one piece, and the word that is being typed."""
        words, typed = super().get_completion_args()
        joined: list[str] = []
        for word in words:
            if joined and (word == "=" or joined[-1].endswith("=")):
                joined[-1] += word
            else:
                joined.append(word)
        if joined and joined[-1].endswith("="):
            # the cursor is in the value after the equals sign
            return words, typed
        return joined, typed


def register() -> None:
    """Replace click's completion for bash with ``_Bash``."""
    add_completion_class(_Bash)


_TIMEOUT_SECONDS = 1.0
"""Timeout in seconds for reading the names of nodes. It is short, because the user waits at the prompt."""


def complete_codes(_context: click.Context, _parameter: click.Parameter, typed: str) -> list[CompletionItem]:
    """Complete the last of several codes: ``--select RT,JS0``."""
    from symphony_doctor.workflows.check_selection import load_checks

    before, comma, last = typed.rpartition(",")
    checks = load_checks(()).catalogue
    return [
        CompletionItem(f"{before}{comma}{check.code}", help=check.title)
        for check in checks
        if check.code.startswith(last.upper())
    ]


def complete_faults(_context: click.Context, _parameter: click.Parameter, typed: str) -> list[CompletionItem]:
    """Complete the name of a fault that the lab can make."""
    from symphony_doctor.lab.faults import FAULTS

    return [CompletionItem(name, help=fault.description) for name, fault in FAULTS.items() if name.startswith(typed)]


def complete_nodes(context: click.Context, _parameter: click.Parameter, typed: str) -> list[CompletionItem]:
    """Complete a node name from the local directories and the bundles on the command line, without the network."""
    names: dict[str, str] = {}
    # an unfinished command line can be invalid in any way, and completion cannot show an error
    with suppress(Exception):
        names = _node_names(context.params)
    return [CompletionItem(name, help=about) for name, about in names.items() if name.startswith(typed)]


def complete_lab_nodes(context: click.Context, _parameter: click.Parameter, typed: str) -> list[CompletionItem]:
    """Complete the name of a node of the lab in ``--dir``."""
    from symphony_doctor.lab.cluster import Lab

    names: list[str] = []
    with suppress(Exception):
        names = [node.name for node in Lab.open(context.params["directory"]).nodes]
    return [CompletionItem(name) for name in names if name.startswith(typed)]


def complete_directory(_context: click.Context, _parameter: click.Parameter, typed: str) -> list[CompletionItem]:
    """Let the shell complete a directory."""
    return [CompletionItem(typed, type="dir")]


def complete_file(_context: click.Context, _parameter: click.Parameter, typed: str) -> list[CompletionItem]:
    """Let the shell complete a file."""
    return [CompletionItem(typed, type="file")]


def _node_names(options: dict[str, Any]) -> dict[str, str]:
    """Return the name and the directory of each node on a command line, as a run would name them.

    Read only local directories and bundles, because the user waits at the prompt. Skip an invalid ``--node``.
    """
    import asyncio
    import shlex

    from symphony_doctor.cli.paths import node_directories
    from symphony_doctor.sources.request import Request
    from symphony_doctor.workflows.diagnose import new_secrets
    from symphony_doctor.workflows.gather import observe

    directories: list[NodeDirectory] = []
    for text in options.get("nodes") or ():
        with suppress(DoctorError):
            directories += node_directories((text,))
    request = Request(
        directories=tuple(node for node in directories if node.host is None),
        bundles=tuple(map(Path, options.get("bundles") or ())),
        network=False,
        read_logs=False,
        seconds=_TIMEOUT_SECONDS,
    )
    cluster = asyncio.run(observe(request, new_secrets()))
    # the shell inserts a completion unquoted, so omit names that need quotes
    return {node.name: node.directory or "" for node in cluster.nodes if node.name == shlex.quote(node.name)}
