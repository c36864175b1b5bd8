"""Gives one thread of root the rights of another user for a while.

Linux keeps the user and the groups for each thread. The functions of the C library change them in all threads, so the
system calls are made directly.
"""

from __future__ import annotations

import ctypes
import errno
import os
import sys
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from typing import Final

_CALLS_BY_MACHINE: Final = {
    "x86_64": (116, 119, 117),
    "aarch64": (159, 149, 147),
    "riscv64": (159, 149, 147),
    "ppc64le": (81, 169, 164),
    "s390x": (206, 210, 208),
}
"""The numbers of setgroups, setresgid and setresuid."""

_CALLS: Final = _CALLS_BY_MACHINE.get(os.uname().machine) if sys.maxsize > 2**32 else None
_UNCHANGED: Final = -1
_LIBRARY: Final = ctypes.CDLL(None, use_errno=True)


@contextmanager
def rights_of(user: int, groups: Sequence[int]) -> Iterator[None]:
    """Run a block as a user with some groups, of which the first is the primary one. Raises ``OSError``."""
    if _CALLS is None or sys.platform != "linux":
        raise OSError(errno.ENOSYS, f"cannot read as user {user} on this system")
    set_groups, set_group, set_user = _CALLS
    own_groups = os.getgroups()
    own_group = os.getegid()
    with ExitStack() as undo:
        _call(user, set_groups, len(groups), _array(groups))
        undo.callback(_call, 0, set_groups, len(own_groups), _array(own_groups))
        _call(user, set_group, _UNCHANGED, groups[0], _UNCHANGED)
        undo.callback(_call, 0, set_group, _UNCHANGED, own_group, _UNCHANGED)
        # the real user stays root, so the other user can neither trace nor signal this thread
        undo.callback(_call, 0, set_user, _UNCHANGED, 0, _UNCHANGED)
        _call(user, set_user, _UNCHANGED, user, _UNCHANGED)
        yield


def _array(groups: Sequence[int]) -> object:
    return (ctypes.c_uint32 * len(groups))(*groups)


def _call(user: int, *arguments: object) -> None:
    words = (ctypes.c_long(argument) if isinstance(argument, int) else argument for argument in arguments)
    if _LIBRARY.syscall(*words):
        raise OSError(errno.ENOTSUP, f"cannot read as user {user}: {os.strerror(ctypes.get_errno())}")
