"""``--sudo`` for the node of this machine: the doctor replaces itself by a run under sudo.

The new process gets the user's settings and sudo password through a pipe. sudo does not pass the pipe on, but keeps it
open, so root reads it from /proc. An argument names it: a rule in sudoers with fixed arguments then cannot be given
settings that it has not allowed.
"""

from __future__ import annotations

import contextlib
import os
import re
import shutil
import signal
import stat
import subprocess
import sys
from collections.abc import Sequence
from typing import Final, NoReturn

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.common.errors import UsageError
from symphony_doctor.formats.printable import one_line
from symphony_doctor.model.offers import Launcher, launcher
from symphony_doctor.output.terminal.launcher import HANDOVER_OPTION
from symphony_doctor.output.terminal.prose import print_notice
from symphony_doctor.sources.inventory_file import TRUSTED_OWNER
from symphony_doctor.sources.sudo_password import (
    accepted_passwords,
    ask_password,
    has_terminal,
    own_user_name,
    requires_password,
)

_PIPE_SIZE: Final = 65536
_KEPT_VARIABLES: Final = (
    r"(NATS|SYMPHONY_DOCTOR|DOCKER|COMPOSE|SSL_CERT)_\w+"
    r"|HOME|XDG_CONFIG_HOME|KUBECONFIG|TZ|COLUMNS|LINES|NO_COLOR|FORCE_COLOR|CLICOLOR_FORCE"
)
"""The variables that configure the doctor, or lead it to the user's inventory and contexts."""


class _Handover(Struct, frozen=True):
    """The user's settings and password for the process under sudo. Values are bytes, as they may not be UTF-8."""

    program: list[bytes]
    variables: dict[str, bytes]
    password: bytes


def become_root(arguments: Sequence[str]) -> None:
    """Replace this process by the same command under sudo.

    Return only if the doctor is root already, or if sudo refuses to run it. Raises ``UsageError`` for a wrong password.
    """
    if os.geteuid() == 0:
        return
    sudo = shutil.which("sudo")
    # `as_root` is the command line that starts the doctor, with "sudo" as its first word
    command_without_sudo = launcher().as_root[1:]
    if sudo is None:
        refusal = "sudo is not installed"
    else:
        refusal, password = _authenticate(sudo, command_without_sudo)
        if not refusal:
            _replace_process(sudo, command_without_sudo, arguments, password)
    # the user may be able to read the local node, and need sudo only on the other hosts
    print_notice(f"--sudo: continuing as {own_user_name()} on this machine: {refusal}")


def take_over(argument: str, own_launcher: Launcher) -> Launcher:
    """Adopt the variables and the password from the process that started this one under sudo.

    ``argument`` names the pipe with them. Return the launcher with the user's own command line, or unchanged if the
    pipe cannot be read.
    """
    handover = _read_handover(argument.removeprefix(HANDOVER_OPTION))
    if handover is None:
        return own_launcher
    # the journal stays that of root, where a command with sudo in front looks for it too
    os.environ.setdefault("XDG_STATE_HOME", os.path.expanduser("~/.local/state"))  # noqa: PTH111 - it does not raise
    os.environ.update({name: os.fsdecode(value) for name, value in handover.variables.items()})
    # as root, also trust an inventory of the user who has called sudo
    os.environ[TRUSTED_OWNER] = os.environ["SUDO_UID"]
    if handover.password:
        # remember the password, so that sudo on the other hosts needs no second question
        accepted_passwords[own_user_name()] = os.fsdecode(handover.password)
    return replace(own_launcher, with_sudo_option=tuple(map(os.fsdecode, handover.program)))


def _authenticate(sudo: str, command: Sequence[str]) -> tuple[str, str]:
    """Try whether sudo runs the doctor, and ask for the password if needed. Raises ``UsageError`` for a wrong one.

    Return the reason of a refusal, and the accepted password. Each is empty if there is none.
    """
    # -n forbids a question. The errors are empty if sudo has run the doctor
    errors = _try_sudo((sudo, "-n", "--", *command), "")
    if not requires_password(errors):
        return errors, ""
    if not has_terminal():
        return "sudo requires a password. Run the doctor in a terminal, or allow NOPASSWD", ""
    # the doctor asks in sudo's place, so that the other hosts need no second question
    password = ask_password(own_user_name())
    if not password:
        return "no password was given", ""
    # -S reads the password from standard input, and the empty -p suppresses the prompt
    errors = _try_sudo((sudo, "-S", "-p", "", "--", *command), f"{password}\n")
    if re.search("incorrect password|no password was provided|[Aa]uthentication failed", errors):
        raise UsageError("--sudo: sudo rejected the password. Run the command again, or run `sudo -v` before it")
    return errors, "" if errors else password


def _try_sudo(sudo_arguments: Sequence[str], standard_input: str) -> str:
    """Run ``--version`` of the doctor through sudo. Return the end of the error output, or "" on success."""
    command = (*sudo_arguments, "--version")
    in_english = {**os.environ, "LC_ALL": "C"}
    process = subprocess.run(
        command, input=os.fsencode(standard_input), capture_output=True, env=in_english, check=False
    )
    if process.returncode == 0:
        return ""
    last_lines = process.stderr.decode("utf-8", "replace").splitlines()[-2:]
    return one_line("; ".join(last_lines)) or f"sudo failed with status {process.returncode}"


def _replace_process(sudo: str, command: Sequence[str], arguments: Sequence[str], password: str) -> NoReturn:
    """Replace this process by the doctor under sudo, and leave the user's variables and password in a pipe for it.

    The pipe is not blocking, because nobody reads it yet. The first argument of the new process names it.
    """
    variables = {name: os.fsencode(value) for name, value in os.environ.items() if re.fullmatch(_KEPT_VARIABLES, name)}
    # `as_now` is the command line by which the user has started the doctor
    handover = _Handover(list(map(os.fsencode, launcher().as_now)), variables, os.fsencode(password))
    reader, writer = os.pipe()
    os.set_blocking(writer, False)
    os.write(writer, msgspec.json.encode(handover))
    os.close(writer)
    os.set_inheritable(reader, True)  # noqa: FBT003 - it takes no keyword
    sys.stdout.flush()
    sys.stderr.flush()
    # Python ignores these, and all programs below sudo would inherit that
    for number in (signal.SIGPIPE, signal.SIGXFSZ):
        signal.signal(number, signal.SIG_DFL)
    os.execv(sudo, ("sudo", "--", *command, f"{HANDOVER_OPTION}{os.getpid()}:{reader}", *arguments))  # noqa: S606


def _read_handover(place: str) -> _Handover | None:
    """Read the pipe ``PID:DESCRIPTOR``. Return ``None`` if it is invalid, or does not belong to the caller of sudo."""
    if not re.fullmatch("[0-9]+:[0-9]+", place):
        return None
    path = f"/proc/{place.replace(':', '/fd/')}"
    with contextlib.suppress(OSError, msgspec.DecodeError):
        status = os.stat(path)  # noqa: PTH116 - beside os.open
        if stat.S_ISFIFO(status.st_mode) and str(status.st_uid) == os.environ.get("SUDO_UID"):
            with os.fdopen(os.open(path, os.O_RDONLY | os.O_NONBLOCK), "rb", buffering=0) as pipe:
                return msgspec.json.decode(pipe.read(_PIPE_SIZE) or b"", type=_Handover)
    return None
