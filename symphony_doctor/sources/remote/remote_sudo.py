"""Commands that run as root on an SSH host, through a sudo that may need a password.

The password travels as the first line of the command's input. It is sent only to a host that has accepted it in a
trial without other input: sudo would take the lines after a wrong password for further attempts.
"""

from __future__ import annotations

import asyncio
import os
import shlex
import subprocess
from collections.abc import Iterable, Mapping
from typing import Final

from symphony_doctor.sources.child_start import child_process
from symphony_doctor.sources.remote.container_host import harmless_line
from symphony_doctor.sources.remote.host import RemoteHost, SshHost
from symphony_doctor.sources.remote.script_input import READ_SCRIPT, script_lines
from symphony_doctor.sources.remote.ssh_client import (
    CONNECT_SECONDS,
    SSH_FAILED,
    log_in,
    ssh_command,
    ssh_environment,
)
from symphony_doctor.sources.sudo_password import (
    accepted_passwords,
    ask_password,
    has_terminal,
    own_user_name,
    requires_password,
)

_UNLESS_ROOT: Final = '[ "$(id -u)" = 0 ] || set -- sudo -n -- "$@"; exec "$@"'
"""Runs a program as root. Root itself needs no sudo, which its host may lack."""

_SUDO_FROM_INPUT: Final = "sudo -k -S -p '' --"
_NOTHING: Final = "sh -c :"
_TRIAL_SECONDS: Final = 30.0

_NO_TERMINAL: Final = "sudo requires a password. Run the doctor in a terminal, or allow NOPASSWD for sh"
_NOT_GIVEN: Final = "sudo requires a password, and none was given. Run the command again"
_REJECTED: Final = "sudo rejected the password. Run the command again"
_NOT_TRIED: Final = "sudo requires a password, and {host} rejected the one that was given. Run the command again"


class _Hosts:
    """The known state of sudo on each host, by its URL."""

    def __init__(self) -> None:
        self.without_password: set[str] = set()
        self.passwords: dict[str, str] = {}
        self.obstacles: dict[str, str] = {}
        self.with_own_password: set[str] = set()
        self.refusal = ""
        """why no further host gets a question or an attempt"""

    def is_settled(self, host: SshHost) -> bool:
        return host.url in self.without_password or host.url in self.passwords or host.url in self.obstacles


_hosts = _Hosts()


def remote_command(host: SshHost) -> str:
    """Return a line for any login shell that starts sh, as root if the host is read with sudo.

    Its input must begin with ``remote_input``. Words that follow the line become the arguments of the script.
    """
    command = f"sh -c {shlex.quote(READ_SCRIPT)} symphony-doctor"
    if not host.sudo:
        return f"exec {command}"
    if host.url in _hosts.passwords:
        return f"exec {_SUDO_FROM_INPUT} {command}"
    return f"exec sh -c {shlex.quote(_UNLESS_ROOT)} sh {command}"


def remote_input(host: SshHost, script: str) -> bytes:
    """Return the start of the input of a ``remote_command``: any password for sudo, and the script to run."""
    if not host.sudo or host.url not in _hosts.passwords:
        return script_lines(script)
    return os.fsencode(f"{_hosts.passwords[host.url]}\n") + script_lines(script)


def note_success(host: RemoteHost) -> None:
    """Record that a ``remote_command`` has started, which saves the trial of its host."""
    if isinstance(host, SshHost) and host.sudo and not _hosts.is_settled(host):
        _hosts.without_password.add(host.url)


def sudo_obstacle(host: SshHost, errors: str) -> str:
    """Return why sudo has failed on a host with the error output ``errors``, and what to do."""
    if obstacle := _hosts.obstacles.get(host.url):
        return obstacle
    if "must have a tty" in errors:
        return "sudo requires a terminal. Set `Defaults:USER !requiretty` in sudoers, or do not use --sudo"
    if "not found" in errors:
        return "sudo is not installed. Install it, or connect as root"
    if "sudoers" in errors or "not allowed" in errors:
        return "sudo does not let this user run sh as root. Allow that in sudoers, or do not use --sudo"
    return _NOT_GIVEN if has_terminal() else _NO_TERMINAL


async def unlock_sudo(
    hosts: Iterable[RemoteHost | None],
    environment: Mapping[str, str],
    seconds: float = CONNECT_SECONDS,
    *,
    may_ask: bool = True,
) -> bool:
    """Get the password for the hosts whose sudo needs one. Return true if a host has newly accepted one.

    A question blocks the event loop, so code with a deadline sets ``may_ask`` to false. It then tries only a password
    that another sudo has accepted.
    """
    may_ask = may_ask and has_terminal()
    if not may_ask and not accepted_passwords:
        return False
    with_sudo = {host.url: host for host in hosts if isinstance(host, SshHost) and host.sudo and not host.is_unasked}
    if may_ask and not _hosts.refusal:
        # these have rejected only the password of another host
        for url in with_sudo.keys() & _hosts.with_own_password:
            _hosts.obstacles.pop(url, None)
    unsettled = [host for host in with_sudo.values() if not _hosts.is_settled(host)]
    needs = await asyncio.gather(*(_needs_password(host, environment, seconds) for host in unsettled))
    # one host after the other, and without a switch of tasks: a wrong password must reach only one of them
    for host, needs_password in zip(unsettled, needs, strict=True):
        if needs_password and not _hosts.is_settled(host):
            _find_password(host, environment, may_ask=may_ask)
    return any(host.url in _hosts.passwords for host in unsettled)


async def _needs_password(host: SshHost, environment: Mapping[str, str], seconds: float) -> bool:
    """Try sudo without a password. Return false if that works, or fails for another reason."""
    try:
        async with asyncio.timeout(seconds):
            if await log_in(host, environment, seconds):
                return False
            trial = f"exec env LC_ALL=C sh -c {shlex.quote(_UNLESS_ROOT)} sh {_NOTHING}"
            words = ssh_command(host, environment, trial, connect_seconds=seconds)
            async with child_process(words, ssh_environment(host, environment), stderr=subprocess.PIPE) as process:
                _, errors = await process.communicate()
    except (OSError, TimeoutError):
        return False
    if process.returncode == 0:
        note_success(host)
    return process.returncode != 0 and requires_password(errors.decode("utf-8", "replace"))


def _find_password(host: SshHost, environment: Mapping[str, str], *, may_ask: bool) -> None:
    """Try the password that worked elsewhere, else ask for one. After a wrong answer, no host gets another."""
    user = host.user or own_user_name()
    if user in accepted_passwords and host.url not in _hosts.with_own_password and not _hosts.refusal:
        _try_password(host, environment, accepted_passwords[user])
        if _hosts.obstacles.get(host.url) != _REJECTED:
            return
        _hosts.with_own_password.add(host.url)
    if _hosts.refusal:
        _hosts.obstacles.setdefault(host.url, _hosts.refusal)
        return
    if not may_ask:
        return
    _hosts.with_own_password.discard(host.url)
    password = ask_password(f"{user} on {host.host}")
    if not password:
        _hosts.refusal = _hosts.obstacles[host.url] = _NOT_GIVEN
        return
    _try_password(host, environment, password)
    if host.url in _hosts.passwords:
        accepted_passwords.setdefault(user, password)
    elif _hosts.obstacles[host.url] == _REJECTED:
        _hosts.refusal = _NOT_TRIED.format(host=host.host)


def _try_password(host: SshHost, environment: Mapping[str, str], password: str) -> None:
    """Give the sudo of a host one attempt, and record the password or the obstacle."""
    try:
        done = subprocess.run(
            ssh_command(host, environment, f"exec env LC_ALL=C {_SUDO_FROM_INPUT} {_NOTHING}"),
            input=os.fsencode(f"{password}\n"),
            capture_output=True,
            env=ssh_environment(host, environment),
            start_new_session=True,
            timeout=_TRIAL_SECONDS,
            check=False,
        )
    except (OSError, subprocess.TimeoutExpired):
        _hosts.obstacles[host.url] = f"sudo did not accept the password within {_TRIAL_SECONDS:g} s"
        return
    errors = done.stderr.decode("utf-8", "replace")
    _hosts.obstacles.pop(host.url, None)
    if done.returncode == 0:
        _hosts.passwords[host.url] = password
    elif done.returncode == SSH_FAILED:
        _hosts.obstacles[host.url] = f"the connection was lost while sudo checked the password: {harmless_line(errors)}"
    elif "sudoers" in errors or "not allowed" in errors:
        _hosts.obstacles[host.url] = sudo_obstacle(host, errors)
    else:
        _hosts.obstacles[host.url] = _REJECTED
