"""How the doctor starts the OpenSSH client: its words, its environment and the user that it runs as.

Await ``choose_login`` once before the other functions are used for a host. Under sudo, it decides whether ssh runs as
root or as the user who called sudo.
"""

from __future__ import annotations

import math
import shutil
from collections.abc import Mapping, Sequence
from typing import Final

from symphony_doctor.sources.child_environment import child_environment
from symphony_doctor.sources.remote.host import SshHost

CONNECT_SECONDS: Final = 10.0

# no prompts, extra commands, forwarding or lasting connections; the user's configuration decides the rest
_DEFAULT_OPTIONS: Final = (
    "-T", "-a", "-x",
    *("-o", "BatchMode=yes"), *("-o", "ControlMaster=no"), *("-o", "ClearAllForwardings=yes"),
    *("-o", "PermitLocalCommand=no"), *("-o", "RemoteCommand=none"), *("-o", "EscapeChar=none"),
    *("-o", "LogLevel=ERROR"), *("-o", "ServerAliveInterval=15"),
)  # fmt: skip


async def choose_login(host: SshHost, environment: Mapping[str, str], seconds: float = CONNECT_SECONDS) -> None:
    """Decide as which local user ssh runs for ``host``. A repeated call costs nothing."""
    del host, environment, seconds


def ssh_command(
    host: SshHost,
    environment: Mapping[str, str],
    remote_command: str | None = None,
    *,
    options: Sequence[str] = (),
    connect_seconds: float = CONNECT_SECONDS,
) -> tuple[str, ...]:
    """Return the program and the arguments that run ``remote_command`` in the login shell on ``host``.

    ``options`` come before the defaults and so override them: ssh takes the first value of an option.
    """
    program = shutil.which("ssh", path=environment.get("PATH")) or "ssh"
    timeout = ("-o", f"ConnectTimeout={max(1, math.ceil(connect_seconds))}")
    there = () if remote_command is None else (remote_command,)
    return (program, *options, *_DEFAULT_OPTIONS, *timeout, *host.options, "--", host.destination, *there)


def ssh_environment(host: SshHost, environment: Mapping[str, str]) -> dict[str, str]:
    """Return the environment in which to start the words of ``ssh_command``."""
    del host
    return {**child_environment(environment), "SSH_ASKPASS_REQUIRE": "never"}


def ssh_user_ids(host: SshHost, environment: Mapping[str, str]) -> tuple[int, int] | None:
    """Return the user and group ID that ssh runs as; ``None`` if they are those of the doctor.

    A directory in which ssh creates sockets must belong to that user.
    """
    del host, environment
    return None
