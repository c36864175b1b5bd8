"""One family of errors, caught once in ``cli/main.py``.

DoctorError
├── UsageError          the command line, an inventory or an input cannot be used: exit 2
│   └── UnknownCode     a code that no check has
├── InputError          a file or address that was asked for cannot be used: exit 2
├── NotDoneError        the command could not do its work: exit 1
├── NoEvidenceError     the command cannot see enough of the cluster: exit 3
├── JournalError        the journal of repairs cannot be written, so nothing is changed: exit 2
├── LockedError         another doctor is repairing: exit 2
└── LeakError           the journal would have held a secret; the step is not made: exit 4
"""

from __future__ import annotations

from contextvars import ContextVar


class DeferredMessages:
    """The messages for the end of a command, which no handler of an exception can swallow. An error gives exit 1."""

    def __init__(self) -> None:
        self.errors: list[str] = []
        self.warnings: list[str] = []


DEFERRED: ContextVar[DeferredMessages] = ContextVar("deferred")
"""The deferred messages of the running command."""


def defer_error(message: str) -> None:
    """Let the command go on, and end it with this error."""
    DEFERRED.get(DeferredMessages()).errors.append(message)


def defer_warning(message: str) -> None:
    """Let the command end with this warning."""
    DEFERRED.get(DeferredMessages()).warnings.append(message)


class DoctorError(Exception):
    """An error that the doctor reports in one sentence, never as a traceback."""

    exit_code = 4


class UsageError(DoctorError):
    """The command line or an inventory is wrong; the message says what was expected."""

    exit_code = 2


class NoClusterError(UsageError):
    """No option selects a cluster, and this machine has none."""


class UnknownCode(UsageError):  # noqa: N818 - named by what it is
    """A code or prefix that no loaded check has."""


class InputError(DoctorError):
    """Something that the user named cannot be used; the message names it and what to do."""

    exit_code = 2


class NotDoneError(DoctorError):
    """The command could not do its work; the message has the reason and the changes so far."""

    exit_code = 1


class NoEvidenceError(DoctorError):
    """The command cannot see enough of the cluster, in its state or with this access."""

    exit_code = 3


class JournalError(DoctorError):
    """The journal cannot be written; the message names its file. The doctor makes no change that it cannot record."""

    exit_code = 2


class LockedError(DoctorError):
    """Another doctor holds the lock; the message says which. Nothing was changed."""

    exit_code = 2


class LeakError(DoctorError):
    """A line for the journal contains a secret of this run. It was not written, and its step was not made."""


class NotForwardedError(OSError):
    """This machine cannot reach an address, and SSH did not try it from a node. The argument is the reason."""
