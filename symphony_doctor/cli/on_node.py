"""The command to run on a node if this machine reaches the nodes through SSH, but not their ports."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING, Final

from symphony_doctor.common.errors import defer_warning
from symphony_doctor.model.command import for_login_shell, shell_line
from symphony_doctor.model.offers import PROGRAM
from symphony_doctor.sources.connecting import current_tunnels, forwarding

if TYPE_CHECKING:
    from symphony_doctor.sources.remote.host import SshHost

_WITH_VALUE: Final = frozenset({"--node", "--inventory", "--profile", "--server", "-s"})
"""Options that lead to the cluster from this machine. On a node, the doctor finds it alone."""


@contextmanager
def forwarding_or_advice(arguments: Sequence[str]) -> Iterator[None]:
    """Let a command reach ports through SSH. If that is refused, end it with the command to run on a node."""
    with forwarding():
        try:
            yield
        finally:
            tunnels = current_tunnels()
            if tunnels is not None and (cut_off := tunnels.cut_off) is not None:
                command = command_on_node(cut_off.host, arguments)
                defer_warning(f"{cut_off.why}.\nThis machine cannot reach the ports. Run on a node:\n  {command}")


def command_on_node(host: SshHost, arguments: Sequence[str]) -> str:
    """Return the line that runs a command of the doctor on an SSH host, as if it were typed there."""
    remote = (*(("sudo",) if host.sudo else ()), PROGRAM, *_without_way_to_cluster(arguments))
    return shell_line("ssh", "-t", *host.options, host.destination, *for_login_shell(remote))


def _without_way_to_cluster(arguments: Sequence[str]) -> list[str]:
    """Return a command line without the options, and their values, that lead to the cluster from this machine."""
    remaining: list[str] = []
    previous = ""
    for word in arguments:
        option = word.partition("=")[0]
        is_value = previous in _WITH_VALUE or (previous == "--ssh" and not word.startswith("-"))
        if not is_value and option not in {*_WITH_VALUE, "--ssh", "--sudo"}:
            remaining.append(word)
        previous = "" if is_value else word
    return remaining
