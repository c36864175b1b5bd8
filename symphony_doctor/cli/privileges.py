"""Preparation for ``--sudo``: root privileges for a local node, and the password for other hosts."""

from __future__ import annotations

import os
import re
from collections.abc import Iterable
from pathlib import Path

import click

from symphony_doctor.cli.exit_status import redact_message
from symphony_doctor.cli.paths import is_local_node, new_node
from symphony_doctor.model.command import shell_line
from symphony_doctor.model.evidence import EvidenceState
from symphony_doctor.model.offers import PROGRAM
from symphony_doctor.output.terminal.interrupts import run_interruptible
from symphony_doctor.output.terminal.invocation import CommandInvocation
from symphony_doctor.sources.discovery.search import DENIED, NodeSearch
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.sources.remote.host import SshHost

_PLAIN_ARGUMENT = re.compile(r"[\w@%+=:,./-]*")


def use_local_sudo(named: Iterable[str] = ()) -> None:
    """Start this command again under sudo, unless the doctor is root. Return if sudo does not allow that.

    ``named`` are the nodes of the command line, as ``[NAME=]DIR``.
    """
    if os.geteuid() == 0 or _repairs_without_root(named):
        return
    from symphony_doctor.output.terminal.elevation import become_root

    become_root(click.get_current_context().ensure_object(CommandInvocation).arguments)


def _repairs_without_root(named: Iterable[str]) -> bool:
    """Tell whether this user has a journal and can change the local nodes. Root would not continue that journal."""
    from symphony_doctor.changes.session import journal

    if not os.path.exists(journal.default_directory(os.environ) / journal.NAME):  # noqa: PTH110 - it does not raise
        return False
    nodes = [new_node(text, sudo=False) for text in named if is_local_node(text)]
    nodes = nodes or [result.node for result in _search_here().found]
    return bool(nodes) and all(os.access(node.directory, os.R_OK | os.W_OK | os.X_OK) for node in nodes)


def command_with_sudo() -> str:
    """Return the typed command with ``--sudo``; empty if that would change nothing."""
    return "" if os.geteuid() == 0 else command_with("--sudo")


def command_with(option: str) -> str:
    """Return the typed command with one more option; empty if it has that option, or a pasted error.

    Such an error can contain a secret, which would not be recognised after the quoting for the shell.
    """
    context = click.get_current_context(silent=True)
    typed = list(context.ensure_object(CommandInvocation).arguments) if context is not None else []
    has_pasted_error = typed[:1] == ["why"] and not all(map(_PLAIN_ARGUMENT.fullmatch, typed))
    if not typed or option in typed or has_pasted_error:
        return ""
    end_of_options = typed.index("--") if "--" in typed else len(typed)
    typed.insert(end_of_options, option)
    return redact_message(shell_line(PROGRAM, *typed))


def needs_root(place: str) -> bool:
    """Tell whether a place of a search for nodes was closed to this user."""
    return place.endswith((DENIED, "run as root"))


def has_node_here() -> bool:
    """Tell whether this machine has a node, or a place for one that only root can search."""
    search = _search_here()
    return bool(search.found) or any(map(needs_root, search.searched))


def _search_here() -> NodeSearch:
    from symphony_doctor.sources.discovery.local import find_local

    home = os.environ.get("HOME")
    return find_local(Path("/"), Path(home) if home else None, Path.cwd())


def ask_for_remote_sudo(nodes: Iterable[NodeDirectory], seconds: float) -> bool:
    """Ask for the password if the sudo of some nodes needs it. Return true if more of them can be read now."""
    answering = [node for node in nodes if node.failure is None or node.failure.state is not EvidenceState.TIMED_OUT]
    hosts = [node.host for node in answering if isinstance(node.host, SshHost) and node.host.sudo]
    if not hosts:
        return False
    from symphony_doctor.sources.remote.remote_sudo import unlock_sudo

    return run_interruptible(unlock_sudo(hosts, dict(os.environ), seconds))
