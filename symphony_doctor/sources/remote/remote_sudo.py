"""Commands that run as root on an SSH host, through a sudo that may need a password.

The password travels as the first line of sudo's input. It is sent only to a host that has accepted it in a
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

_READ_SCRIPT_COMMAND: Final = f"sh -c {shlex.quote(READ_SCRIPT)} symphony-doctor"

REMOTE_COMMAND: Final = f"exec {_READ_SCRIPT_COMMAND}"
"""A line for any login shell that runs the script in ``remote_input``. Words after it become the script's arguments."""

_NO_STREAMS: Final = "root cannot open the input and output of the SSH session in /proc"
_USE_STREAMS_OF_CALLER: Final = (
    f'(: </proc/"$1"/fd/0 >>/proc/"$1"/fd/1) 2>/dev/null || {{ echo {_NO_STREAMS} >&2; exit 1; }}; '
    'exec </proc/"$1"/fd/0 >>/proc/"$1"/fd/1; shift; '
)

_SUDO_FROM_INPUT: Final = "sudo -k -S -p '' --"
_READ_AHEAD_BYTES: Final = 8192
"""sudo-rs up to 0.2.6 reads so much input together with the password, and keeps it from the command."""

_REFUSALS: Final = ("sudoers", "not allowed", "may not run", "can't do that")
"""Parts of the errors for a user without the permission. The last is from sudo-rs."""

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
        self.failures: dict[str, str] = {}
        """why sudo cannot be used on a host"""
        self.with_own_password: set[str] = set()
        """the hosts that have rejected the password of another host"""
        self.refusal = ""
        """why no further host gets a question or an attempt"""

    def is_settled(self, host: SshHost) -> bool:
        """Tell whether sudo is known to work or to fail on a host."""
        return host.url in self.without_password or host.url in self.passwords or host.url in self.failures


_hosts = _Hosts()


def remote_input(host: SshHost, script: str) -> bytes:
    """Return the start of the input of ``REMOTE_COMMAND``. It runs a script, as root if the host is read with sudo.

    sudo can record the input and the output of its command. So only the script and its errors pass through sudo. The
    content of files, which can have seeds, travels through the descriptors of the shell that has started sudo.
    """
    if not host.sudo:
        return script_lines(script)
    sudo = "sudo -n --"
    sudo_input = script_lines(f"{_USE_STREAMS_OF_CALLER}{script}")
    if host.url in _hosts.passwords:
        sudo = _SUDO_FROM_INPUT
        sudo_input = os.fsencode(f"{_hosts.passwords[host.url]}\n{' ' * _READ_AHEAD_BYTES}\n") + sudo_input
    # Only `read` leaves the rest of the input alone. printf is built into the shell, so it has no command line
    pass_on = 'IFS= read -r line && printf "%s\\n" "$line" && ' * sudo_input.count(b"\n")
    # root needs no sudo, which its host may lack
    start = f'set -- {_READ_SCRIPT_COMMAND} $$ "$@"; [ "$(id -u)" = 0 ] || set -- {sudo} "$@"'
    return script_lines(f'{start}; {{ {pass_on}:; }} | "$@"; exit') + sudo_input


def note_success(host: RemoteHost) -> None:
    """Record that a script has started, which saves the trial of its host."""
    if isinstance(host, SshHost) and host.sudo and not _hosts.is_settled(host):
        _hosts.without_password.add(host.url)


def describe_sudo_failure(host: SshHost, errors: str) -> str:
    """Return why sudo has failed on a host with the error output ``errors``, and what to do."""
    if earlier_failure := _hosts.failures.get(host.url):
        return earlier_failure
    if _NO_STREAMS.lower() in errors.lower():
        return f"{_NO_STREAMS}, and sudo could record the seeds. Connect as root or as the service's user"
    if "must have a tty" in errors:
        return "sudo requires a terminal. Set `Defaults:USER !requiretty` in sudoers, or do not use --sudo"
    if "not found" in errors:
        return "sudo is not installed. Install it, or connect as root"
    if any(refusal in errors for refusal in _REFUSALS):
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

    The passwords and the failures are recorded in ``_hosts``. A host is settled once sudo is known to work or to fail
    there. A prompt blocks the event loop, so code with a deadline sets ``may_ask`` to false. Only a password that
    another sudo has accepted is then tried.
    """
    may_ask = may_ask and has_terminal()
    if not may_ask and not accepted_passwords:
        return False  # there is no password to try
    sudo_hosts = _hosts_with_sudo(hosts)
    if may_ask:
        _forget_rejections_of_reused_password(sudo_hosts)
    unsettled = [host for host in sudo_hosts.values() if not _hosts.is_settled(host)]
    await _find_needed_passwords(unsettled, environment, seconds, may_ask=may_ask)
    return any(host.url in _hosts.passwords for host in unsettled)


def _hosts_with_sudo(hosts: Iterable[RemoteHost | None]) -> dict[str, SshHost]:
    """Return the SSH hosts that are read with sudo, by URL, except those for which the user has not asked for SSH."""
    ssh_hosts = (host for host in hosts if isinstance(host, SshHost))
    return {host.url: host for host in ssh_hosts if host.sudo and not host.is_unasked}


def _forget_rejections_of_reused_password(urls: Iterable[str]) -> None:
    """Forget the failures of the hosts that have rejected only another host's password, so that theirs is asked for.

    The failures stay if the user has given a wrong or empty answer (``_hosts.refusal``), which ends all prompts.
    """
    if not _hosts.refusal:
        for url in _hosts.with_own_password.intersection(urls):
            _hosts.failures.pop(url, None)


async def _find_needed_passwords(
    unsettled: list[SshHost], environment: Mapping[str, str], seconds: float, *, may_ask: bool
) -> None:
    """Test on all ``unsettled`` hosts at once whether sudo needs a password, and then find it for each that does."""
    password_needs = await asyncio.gather(*(_needs_password(host, environment, seconds) for host in unsettled))
    # one host after the other, and without a switch of tasks: a wrong password must reach only one of them
    for host, needs_password in zip(unsettled, password_needs, strict=True):
        if needs_password and not _hosts.is_settled(host):
            _find_password(host, environment, may_ask=may_ask)


async def _needs_password(host: SshHost, environment: Mapping[str, str], seconds: float) -> bool:
    """Tell whether sudo on a host requires a password, by running a command that does nothing.

    Return false if sudo works without one, or if the trial fails for another reason.
    """
    try:
        async with asyncio.timeout(seconds):
            login_failure = await log_in(host, environment, seconds)
            if login_failure:
                return False
            # the script runs the empty command through sudo, unless the user is root. LC_ALL=C keeps sudo's errors in
            # English
            trial = f"exec env LC_ALL=C sh -c {shlex.quote(_UNLESS_ROOT)} sh {_NOTHING}"
            command = ssh_command(host, environment, trial, connect_seconds=seconds)
            async with child_process(command, ssh_environment(host, environment), stderr=subprocess.PIPE) as process:
                _, errors = await process.communicate()
    except (OSError, TimeoutError):
        return False
    if process.returncode == 0:
        # remember that this host needs no password
        note_success(host)
    return process.returncode != 0 and requires_password(errors.decode("utf-8", "replace"))


def _find_password(host: SshHost, environment: Mapping[str, str], *, may_ask: bool) -> None:
    """Find the sudo password of a host, and record it or the failure in ``_hosts``.

    First try the user's password that worked on another host, then ask at the terminal. After one wrong or empty
    answer, no further host gets a question or an attempt.

    ``_hosts.refusal`` is the reason for that stop, and empty until then. ``_try_password`` records its result in
    ``_hosts.passwords`` or ``_hosts.failures``. Without ``may_ask``, the terminal is not used.
    """
    user = host.user or own_user_name()
    may_reuse_password = user in accepted_passwords and host.url not in _hosts.with_own_password
    if may_reuse_password and not _hosts.refusal:
        _try_password(host, environment, accepted_passwords[user])
        if _hosts.failures.get(host.url) != _REJECTED:
            return  # it has worked, or another password would not help
        _hosts.with_own_password.add(host.url)
    # keep the host's own failure if it has one
    if _hosts.refusal:
        _hosts.failures.setdefault(host.url, _hosts.refusal)
        return
    if may_ask:
        _ask_for_password(host, user, environment)


def _ask_for_password(host: SshHost, user: str, environment: Mapping[str, str]) -> None:
    """Ask at the terminal for the sudo password of a user on a host, and try it there.

    An accepted password is kept for the other hosts. An empty or rejected one sets ``_hosts.refusal``, which ends the
    prompts and attempts for all hosts.
    """
    _hosts.with_own_password.discard(host.url)
    password = ask_password(f"{user} on {host.host}")
    if not password:
        _hosts.refusal = _NOT_GIVEN
        _hosts.failures[host.url] = _NOT_GIVEN
        return
    _try_password(host, environment, password)
    if host.url in _hosts.passwords:
        accepted_passwords.setdefault(user, password)
    elif _hosts.failures[host.url] == _REJECTED:
        _hosts.refusal = _NOT_TRIED.format(host=host.host)


def _try_password(host: SshHost, environment: Mapping[str, str], password: str) -> None:
    """Try a password once with the sudo of a host. Record it in ``_hosts`` if it works, else record why not."""
    try:
        trial = subprocess.run(
            # sudo reads the password from its input, and runs a command that does nothing
            ssh_command(host, environment, f"exec env LC_ALL=C {_SUDO_FROM_INPUT} {_NOTHING}"),
            input=os.fsencode(f"{password}\n"),
            capture_output=True,
            env=ssh_environment(host, environment),
            start_new_session=True,
            timeout=_TRIAL_SECONDS,
            check=False,
        )
    except OSError as error:
        _hosts.failures[host.url] = f"cannot run ssh: {error.strerror or error}"
        return
    except subprocess.TimeoutExpired:
        _hosts.failures[host.url] = f"sudo did not accept the password within {_TRIAL_SECONDS:g} s"
        return
    errors = trial.stderr.decode("utf-8", "replace")
    _hosts.failures.pop(host.url, None)
    if trial.returncode == 0:
        _hosts.passwords[host.url] = password
    elif trial.returncode == SSH_FAILED:
        _hosts.failures[host.url] = f"the connection was lost while sudo checked the password: {harmless_line(errors)}"
    # the user may not use sudo at all, so the password is not at fault
    elif any(refusal in errors for refusal in _REFUSALS):
        _hosts.failures[host.url] = describe_sudo_failure(host, errors)
    else:
        _hosts.failures[host.url] = _REJECTED
