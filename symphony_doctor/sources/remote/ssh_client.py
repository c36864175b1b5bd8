"""How the doctor starts the OpenSSH client: its arguments, its environment and the user that it runs as.

Await ``log_in`` before the other functions are used for a host. It opens the one connection that all sessions and
tunnels of a command share. Under sudo, it also decides whether ssh runs as root or as the caller of sudo.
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
from typing import Final, NamedTuple

from symphony_doctor.sources.child_environment import child_environment
from symphony_doctor.sources.child_start import child_process
from symphony_doctor.sources.remote.control_master import ControlMaster
from symphony_doctor.sources.remote.host import SshHost
from symphony_doctor.sources.remote.open_masters import current_masters
from symphony_doctor.sources.sudo_caller import SudoCaller, is_started_by_sudo, sudo_caller, sudo_process

CONNECT_SECONDS: Final = 10.0

SSH_FAILED: Final = 255
"""The exit status of ssh if it could not run the remote command."""

# no prompts, extra commands, forwarding or persistent connections; the user's configuration decides the rest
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


class FailedLogin(NamedTuple):
    """The error output and the exit status of an ssh that could not log in."""

    errors: bytes
    status: int | None = SSH_FAILED

    @property
    def is_rejection(self) -> bool:
        """Tell whether the host has rejected the user, or ssh the key of the host."""
        return any(phrase in self.errors.lower() for phrase in _REJECTED)


_TIMED_OUT: Final = FailedLogin(b"Connection timed out", status=None)


async def log_in(host: SshHost, environment: Mapping[str, str], seconds: float = CONNECT_SECONDS) -> FailedLogin | None:
    """Open the SSH connection that all sessions to a host share, unless it is open. Return the failure, if any.

    The result is also ``None`` if no shared connection is possible: each session then logs in, and reports errors,
    by itself. Under sudo, the first call finds out whether root or the caller of sudo can log in.
    """
    caller = sudo_caller(environment)
    try:
        async with asyncio.timeout(seconds):
            if caller is not None and host.url not in _chosen_users:  # the first call for this host under sudo
                return await _choose_user(host, environment, caller, seconds)
            master = await _open_shared_connection(_user_of(host, environment), host, environment, seconds)
    except TimeoutError:
        return _TIMED_OUT
    except OSError:
        return None  # the session reports why ssh cannot run
    return None if master is None else _failure_of(master)


async def _choose_user(
    host: SshHost, environment: Mapping[str, str], caller: SudoCaller, seconds: float
) -> FailedLogin | None:
    """Find out as which local user ssh can log in: root (``None``) or the ``caller`` of sudo. Remember the first.

    Return ``None`` after a success. Otherwise return a failure, preferably that of the user who owns the shell. The
    choice is stored in ``_chosen_users``, and later connections to the host use it without trying both again.
    """
    users = await _users_to_try(host, environment, caller)
    failures: dict[SudoCaller | None, FailedLogin] = {}
    for user in users:
        failure = await _try_login(user, host, environment, seconds)
        if failure is None:
            _chosen_users[host.url] = user
            return None
        failures[user] = failure
        if host.is_unasked and not failure.is_rejection:
            break  # the user has not asked for SSH, so an unreachable host gets no second attempt
    shell_owner = _user_of(host, environment)
    # after a rejection, do not try both users again: repeated failed logins can get this machine banned
    if any(failure.is_rejection for failure in failures.values()):
        _chosen_users[host.url] = shell_owner
    return failures.get(shell_owner) or failures[users[0]]


async def _users_to_try(
    host: SshHost, environment: Mapping[str, str], caller: SudoCaller
) -> tuple[SudoCaller | None, ...]:
    """Return the local users that ssh should run as, the likeliest first. ``None`` is root, the doctor's own user."""
    if await _root_has_key(host, environment):
        return None, caller
    # a login as root that cannot succeed would only alarm those who read the host's log
    return (caller,) if host.is_unasked else (caller, None)


async def _try_login(
    user: SudoCaller | None, host: SshHost, environment: Mapping[str, str], seconds: float
) -> FailedLogin | None:
    """Log in to a host with ssh running as the local ``user``. Return the failure, or ``None`` after a success.

    The login becomes the shared connection if there can be one. Otherwise it runs a command that does nothing.
    """
    if master := await _open_shared_connection(user, host, environment, seconds):
        return _failure_of(master)
    command = _command_line(user, host, environment, "exit 0", (), seconds)
    status, _, errors = await _run(command, _environment(user, environment))
    return FailedLogin(errors) if status == SSH_FAILED else None


async def _open_shared_connection(
    user: SudoCaller | None, host: SshHost, environment: Mapping[str, str], seconds: float
) -> ControlMaster | None:
    """Return the command's control master for a host, after its login has worked or failed.

    Return ``None`` if the sessions connect by themselves: outside a command, without room for a socket, or because
    the user has a control master already. That one may have needed a password or a second factor.
    """
    masters = current_masters()
    if masters is None:
        return None
    key = _connection_key(user, host)
    if key not in masters and await _has_master_of_user(user, host, environment):
        return None
    master = masters.get(key)
    if master is None or not master.is_running:
        if master is not None:
            master.stop()
        try:
            master = _start_master(user, host, environment, seconds)
        except OSError:
            return None
        masters[key] = master
    await master.wait_for_login()
    return master


def _failure_of(master: ControlMaster) -> FailedLogin | None:
    """Return why a master could not log in. One that has ended for another reason leaves the report to the session."""
    if master.has_timed_out:
        return _TIMED_OUT
    if master.status == SSH_FAILED and not master.has_logged_in:
        return FailedLogin(master.messages)
    return None


async def _has_master_of_user(user: SudoCaller | None, host: SshHost, environment: Mapping[str, str]) -> bool:
    """Tell whether a control master runs at the ``ControlPath`` of the user's ssh_config."""
    command = _command_line(user, host, environment, None, ("-O", "check"), CONNECT_SECONDS)
    _, _, errors = await _run(command, _environment(user, environment))
    return b"Master running" in errors


def _connection_key(user: SudoCaller | None, host: SshHost) -> tuple[str, ...]:
    """Return a key that is equal for all sessions that can share a login."""
    return ("" if user is None else user.name, host.destination, *host.options)


def _shared_master(user: SudoCaller | None, host: SshHost) -> ControlMaster | None:
    master = (current_masters() or {}).get(_connection_key(user, host))
    return master if master is not None and master.has_logged_in and master.is_running else None


def shared_master(host: SshHost, environment: Mapping[str, str]) -> ControlMaster | None:
    """Return the command's open connection to a host, if it has one."""
    return _shared_master(_user_of(host, environment), host)


def start_master(host: SshHost, environment: Mapping[str, str], seconds: float) -> ControlMaster:
    """Begin a separate login, which the caller must stop. Raises ``OSError``."""
    return _start_master(_user_of(host, environment), host, environment, seconds)


def _start_master(
    user: SudoCaller | None, host: SshHost, environment: Mapping[str, str], seconds: float
) -> ControlMaster:
    def command(remote_command: str, options: Sequence[str]) -> tuple[str, ...]:
        return _command_line(user, host, environment, remote_command, options, seconds)

    owner = None if user is None else (user.uid, user.gid)
    return ControlMaster(command, _environment(user, environment), owner, seconds)


def ssh_command(
    host: SshHost,
    environment: Mapping[str, str],
    remote_command: str | None = None,
    *,
    options: Sequence[str] = (),
    connect_seconds: float = CONNECT_SECONDS,
) -> tuple[str, ...]:
    """Return the program and the arguments that run ``remote_command`` in the login shell on ``host``.

    ``options`` come before the defaults and so override them: ssh takes the first value of an option. If a master
    connection to the host is logged in already, the command reuses it through its control socket.
    """
    user = _user_of(host, environment)
    if master := _shared_master(user, host):
        options = (*options, *master.socket_option)
    return _command_line(user, host, environment, remote_command, options, connect_seconds)


def ssh_environment(host: SshHost, environment: Mapping[str, str]) -> dict[str, str]:
    """Return the environment for ``ssh_command``."""
    return _environment(_user_of(host, environment), environment)


def ssh_user_ids(host: SshHost, environment: Mapping[str, str]) -> tuple[int, int] | None:
    """Return the user and group ID that ssh runs as; ``None`` if they are those of the doctor."""
    user = _user_of(host, environment)
    return None if user is None else (user.uid, user.gid)


def _user_of(host: SshHost, environment: Mapping[str, str]) -> SudoCaller | None:
    """Return the local user that ssh runs as for a host; ``None`` for the doctor's own user.

    That is the user whose login has worked. Until one has, it is the owner of the shell, whom errors must be about.
    """
    if host.url in _chosen_users:
        return _chosen_users[host.url]
    return sudo_caller(environment) if is_started_by_sudo(environment) else None


def _command_line(
    user: SudoCaller | None,
    host: SshHost,
    environment: Mapping[str, str],
    remote_command: str | None,
    options: Sequence[str],
    connect_seconds: float,
) -> tuple[str, ...]:
    """Return the whole command line of ssh. It runs as the local ``user``, or as the doctor's own user for ``None``.

    ``options`` come first and so override the defaults: ssh takes the first value of an option.
    """
    if user is None:
        program: tuple[str, ...] = (shutil.which("ssh", path=environment.get("PATH")) or "ssh",)
    else:
        # the shell restores that user's variables, after root's privileges are gone
        program = (*_as_user(user), "/bin/sh", "-c", _WITH_EXPORTS, "sh", "ssh")
    # if the user has not asked for SSH to this host, its key must be known, and no ProxyCommand runs
    strict_options = _UNASKED_OPTIONS if host.is_unasked else ()
    timeout_option = ("-o", f"ConnectTimeout={max(1, math.ceil(connect_seconds))}")
    all_options = (*options, *_DEFAULT_OPTIONS, *strict_options, *timeout_option, *host.options)
    remote_arguments = () if remote_command is None else (remote_command,)
    return (*program, *all_options, "--", host.destination, *remote_arguments)


def _as_user(user: SudoCaller) -> tuple[str, ...]:
    """Return the command prefix with which root runs a program as ``user``. Unlike sudo, setpriv writes no log."""
    setpriv = shutil.which("setpriv", path=os.defpath)
    if setpriv is None or Path(setpriv).resolve().name == "busybox":
        return ("sudo", "-n", f"--preserve-env={_EXPORTS}", "-u", user.name, "--")
    return (setpriv, f"--reuid={user.uid}", f"--regid={user.gid}", f"--groups={','.join(map(str, user.groups))}", "--")


def _environment(user: SudoCaller | None, environment: Mapping[str, str]) -> dict[str, str]:
    """Return the environment of ssh, without the doctor's secrets and without password dialogs.

    If the doctor runs under sudo, ssh can run as ``user``, the caller of sudo. It then needs that user's variables,
    which must take effect only after root's privileges are gone. So they are passed as one ``export`` command in the
    variable ``_EXPORTS``, which a shell evaluates just before it starts ssh.
    """
    doctor_variables = {**child_environment(environment), "SSH_ASKPASS_REQUIRE": "never"}
    if user is None:
        return doctor_variables
    return {**doctor_variables, _EXPORTS: _export_command(_variables_of_caller(user))}


def _variables_of_caller(user: SudoCaller) -> dict[str, str]:
    """Return the environment that ssh needs to run as the user who called sudo.

    Sudo removes SSH_AUTH_SOCK and the variables that a ProxyCommand needs. They are read from sudo's own process.
    """
    process = sudo_process()
    variables = child_environment(process.environment) if process is not None else {}
    variables |= {"HOME": user.home, "USER": user.name, "LOGNAME": user.name, "SSH_ASKPASS_REQUIRE": "never"}
    variables.setdefault("SHELL", user.shell or "/bin/sh")
    return variables


def _export_command(variables: Mapping[str, str]) -> str:
    """Return the shell command that exports some variables, without those that a shell cannot set."""
    names = [name for name in variables if name.isascii() and name.isidentifier() and name not in _SHELL_VARIABLES]
    assignments = [f"{name}={shlex.quote(variables[name])}" for name in names]
    return f"export {' '.join(assignments)}"


async def _root_has_key(host: SshHost, environment: Mapping[str, str]) -> bool:
    """Tell whether root has an agent, or a key file that its configuration names for ``host``."""
    if environment.get("SSH_AUTH_SOCK"):
        return True
    command = _command_line(None, host, environment, None, ("-G",), CONNECT_SECONDS)
    _, configuration, _ = await _run(command, _environment(None, environment))
    files = re.findall(r"^identityfile (.+)$", os.fsdecode(configuration), re.MULTILINE)
    return any(map(_is_key_of_root, files))


def _is_key_of_root(file: str) -> bool:
    # ssh takes the home directory from the user database, whatever HOME is
    return os.path.exists(os.path.expanduser(re.sub("^~/", "~root/", file)))  # noqa: PTH110, PTH111 - they do not raise


async def _run(command: Sequence[str], environment: Mapping[str, str]) -> tuple[int | None, bytes, bytes]:
    async with child_process(command, environment, stderr=PIPE) as process:
        output, errors = await process.communicate()
    return process.returncode, output, errors
