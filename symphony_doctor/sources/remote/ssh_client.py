"""How the doctor starts the OpenSSH client: its words, its environment and the user that it runs as.

Await ``choose_login`` once before the other functions are used for a host. Under sudo, it decides whether ssh runs as
root or as the caller of sudo.
"""

from __future__ import annotations

import asyncio
import math
import os
import re
import shlex
import shutil
from asyncio.subprocess import PIPE
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

from symphony_doctor.sources.child_environment import child_environment
from symphony_doctor.sources.child_start import child_process
from symphony_doctor.sources.remote.host import SshHost
from symphony_doctor.sources.sudo_caller import SudoCaller, is_started_by_sudo, sudo_caller, sudo_process

CONNECT_SECONDS: Final = 10.0

SSH_FAILED: Final = 255
"""The exit status of ssh if it could not run the remote command."""

# no prompts, extra commands, forwarding or lasting connections; the user's configuration decides the rest
_DEFAULT_OPTIONS: Final = (
    "-T", "-a", "-x",
    *("-o", "BatchMode=yes"), *("-o", "ControlMaster=no"), *("-o", "ClearAllForwardings=yes"),
    # RemoteCommand is unknown before OpenSSH 7.6. This list replaces the user's own, so it must match those names too
    *("-o", "IgnoreUnknown=*"),
    *("-o", "PermitLocalCommand=no"), *("-o", "RemoteCommand=none"), *("-o", "EscapeChar=none"),
    *("-o", "LogLevel=ERROR"), *("-o", "ServerAliveInterval=15"),
)  # fmt: skip

# whatever the user's configuration allows: known_hosts stays as it is, and no machine but the node is contacted
_UNASKED_OPTIONS: Final = (
    *("-o", "StrictHostKeyChecking=yes"), *("-o", "UpdateHostKeys=no"), *("-o", "CheckHostIP=no"),
    *("-o", "ProxyCommand=none"),
)  # fmt: skip

_EXPORTS: Final = "SYMPHONY_DOCTOR_SSH_EXPORTS"
"""The caller's variables as a shell command. They take effect only after root's privileges are gone."""

_WITH_EXPORTS: Final = f'eval "${_EXPORTS}"; unset {_EXPORTS}; exec "$@"'

_SHELL_VARIABLES: Final = frozenset({"BASHOPTS", "BASH_VERSINFO", "EUID", "PPID", "SHELLOPTS", "UID"})
"""Variables that bash does not let a script set."""

_REJECTED: Final = (b"permission denied", b"host key", b"too many authentication failures")

_chosen_users: dict[str, SudoCaller | None] = {}
"""The user that ssh runs as, by the URL of a host. ``None`` is the doctor's own user."""


async def choose_login(host: SshHost, environment: Mapping[str, str], seconds: float = CONNECT_SECONDS) -> bool:
    """Under sudo, find out whether root or the caller of sudo can log in on ``host``. The result is kept.

    Return false if this call has tried to log in, and failed.
    """
    caller = sudo_caller(environment)
    if caller is None or host.url in _chosen_users:
        return True
    try:
        async with asyncio.timeout(seconds):
            # a login as root that cannot succeed would only alarm those who read the host's log
            users: tuple[SudoCaller | None, ...] = (None, caller)
            if not await _root_has_key(host, environment):
                users = (caller,) if host.is_unasked else (caller, None)
            errors = b""
            for user in users:
                words = _words(user, host, environment, "exit 0", (), seconds)
                status, _, printed = await _run(words, _environment(user, environment))
                if status != SSH_FAILED:
                    _chosen_users[host.url] = user
                    return True
                errors += printed.lower()
                if host.is_unasked and not any(words in errors for words in _REJECTED):
                    break
    except (OSError, TimeoutError):
        return False
    # a host that is down gets another try, but repeated failed logins can get this machine banned
    if any(words in errors for words in _REJECTED):
        _chosen_users[host.url] = _user_of(host, environment)
    return False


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
    return _words(_user_of(host, environment), host, environment, remote_command, options, connect_seconds)


def ssh_environment(host: SshHost, environment: Mapping[str, str]) -> dict[str, str]:
    """Return the environment for ``ssh_command``."""
    return _environment(_user_of(host, environment), environment)


def ssh_user_ids(host: SshHost, environment: Mapping[str, str]) -> tuple[int, int] | None:
    """Return the user and group ID that ssh runs as; ``None`` if they are those of the doctor.

    A directory in which ssh creates sockets must belong to that user.
    """
    user = _user_of(host, environment)
    return None if user is None else (user.uid, user.gid)


def _user_of(host: SshHost, environment: Mapping[str, str]) -> SudoCaller | None:
    """Return the user whose login has worked. Without one, errors must be about the owner of the shell."""
    if host.url in _chosen_users:
        return _chosen_users[host.url]
    return sudo_caller(environment) if is_started_by_sudo(environment) else None


def _words(
    user: SudoCaller | None,
    host: SshHost,
    environment: Mapping[str, str],
    remote_command: str | None,
    options: Sequence[str],
    connect_seconds: float,
) -> tuple[str, ...]:
    if user is None:
        program: tuple[str, ...] = (shutil.which("ssh", path=environment.get("PATH")) or "ssh",)
    else:
        program = (*_as_user(user), "/bin/sh", "-c", _WITH_EXPORTS, "sh", "ssh")
    timeout = ("-o", f"ConnectTimeout={max(1, math.ceil(connect_seconds))}")
    there = () if remote_command is None else (remote_command,)
    defaults = (*_DEFAULT_OPTIONS, *(_UNASKED_OPTIONS if host.is_unasked else ()))
    return (*program, *options, *defaults, *timeout, *host.options, "--", host.destination, *there)


def _as_user(user: SudoCaller) -> tuple[str, ...]:
    """Return the words with which root runs a program as ``user``. Unlike sudo, setpriv writes no log."""
    setpriv = shutil.which("setpriv", path=os.defpath)
    if setpriv is None or Path(setpriv).resolve().name == "busybox":
        return ("sudo", "-n", f"--preserve-env={_EXPORTS}", "-u", user.name, "--")
    return (setpriv, f"--reuid={user.uid}", f"--regid={user.gid}", f"--groups={','.join(map(str, user.groups))}", "--")


def _environment(user: SudoCaller | None, environment: Mapping[str, str]) -> dict[str, str]:
    own = {**child_environment(environment), "SSH_ASKPASS_REQUIRE": "never"}
    if user is None:
        return own
    # sudo removes SSH_AUTH_SOCK and what a ProxyCommand needs, but its own process still has them
    process = sudo_process()
    variables = child_environment(process.environment) if process is not None else {}
    variables |= {"HOME": user.home, "USER": user.name, "LOGNAME": user.name, "SSH_ASKPASS_REQUIRE": "never"}
    variables.setdefault("SHELL", user.shell or "/bin/sh")
    names = [name for name in variables if name.isascii() and name.isidentifier() and name not in _SHELL_VARIABLES]
    assignments = [f"{name}={shlex.quote(variables[name])}" for name in names]
    return {**own, _EXPORTS: f"export {' '.join(assignments)}"}


async def _root_has_key(host: SshHost, environment: Mapping[str, str]) -> bool:
    """Tell whether root has an agent, or a key file that its configuration names for ``host``."""
    if environment.get("SSH_AUTH_SOCK"):
        return True
    words = _words(None, host, environment, None, ("-G",), CONNECT_SECONDS)
    _, configuration, _ = await _run(words, _environment(None, environment))
    files = re.findall(r"^identityfile (.+)$", os.fsdecode(configuration), re.MULTILINE)
    return any(map(_is_key_of_root, files))


def _is_key_of_root(file: str) -> bool:
    # ssh takes the home directory from the user database, whatever HOME is
    return os.path.exists(os.path.expanduser(re.sub("^~/", "~root/", file)))  # noqa: PTH110, PTH111 - they do not raise


async def _run(words: Sequence[str], environment: Mapping[str, str]) -> tuple[int | None, bytes, bytes]:
    async with child_process(words, environment, stderr=PIPE) as process:
        output, errors = await process.communicate()
    return process.returncode, output, errors
