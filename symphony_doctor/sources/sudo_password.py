"""The password for sudo: asked at the terminal, and kept only in memory."""

from __future__ import annotations

import os
import pwd
import re
from typing import Final

_IS_REQUIRED: Final = r"password is required|authentication is required"
"""The error messages of ``sudo -n`` in the C locale. The second is from sudo-rs."""

accepted_passwords: Final[dict[str, str]] = {}
"""The password that a sudo has last accepted, by the name of the user."""


def requires_password(errors: str) -> bool:
    """Tell whether ``sudo -n`` has failed only because it may not ask."""
    return re.search(_IS_REQUIRED, errors) is not None


def own_user_name() -> str:
    """Return the name of the user; under sudo, that of its caller."""
    if os.geteuid() == 0 and (caller := os.environ.get("SUDO_USER")):
        return caller
    try:
        return pwd.getpwuid(os.geteuid()).pw_name
    except KeyError:
        return str(os.geteuid())


def has_terminal() -> bool:
    """Tell whether a person can be asked for a password."""
    if not (os.isatty(0) or os.isatty(2)):
        return False
    try:
        os.close(os.open("/dev/tty", os.O_RDWR | os.O_NOCTTY))
    except OSError:
        return False
    return True


def ask_password(whose: str) -> str:
    """Ask at the terminal, without echo. Return an empty text if the person gives none."""
    import getpass  # noqa: PLC0415 - few commands ask

    try:
        return getpass.getpass(f"[sudo] password for {whose}: ")
    except (EOFError, UnicodeError):
        return ""
