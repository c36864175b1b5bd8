"""The SSH logins that the running command keeps open, by local user and destination."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Final, TypeAlias

from msgspec import Struct

if TYPE_CHECKING:
    from symphony_doctor.sources.remote.control_master import ControlMaster

Masters: TypeAlias = "dict[tuple[str, ...], ControlMaster]"


class _Command(Struct):
    """The state of the command that runs. Every event loop and thread of the process sees the same."""

    masters: Masters | None = None


_command: Final = _Command()


@contextmanager
def keeping_masters() -> Iterator[None]:
    """Keep the logins that are made during a block, and end them afterwards."""
    masters: Masters = {}
    _command.masters = masters
    try:
        yield
    finally:
        _command.masters = None
        for master in masters.values():
            master.stop()


def current_masters() -> Masters | None:
    """Return the logins of this command, to which the caller may add; ``None`` outside of ``keeping_masters``."""
    return _command.masters
