"""Limits the memory of a command that samples a large cluster many times to little more than its current samples."""

from __future__ import annotations

import ctypes
import gc
from contextlib import suppress
from typing import Final

_M_ARENA_MAX: Final = -8
"""A parameter of glibc's ``mallopt``."""


def share_heap_between_threads() -> None:
    """Make new threads allocate from one heap, as MALLOC_ARENA_MAX=1 does. Only glibc has this setting.

    Otherwise each thread that has read a log keeps those megabytes in a heap of its own.
    """
    with suppress(OSError, AttributeError):
        ctypes.CDLL(None).mallopt(_M_ARENA_MAX, 1)


def free_earlier_samples() -> None:
    """Collect garbage now. Samples contain cycles, and ``entry.py`` has made automatic collections rare."""
    gc.collect()
