"""A mistake that was made, and what a person can do about it."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass


@dataclass(frozen=True)
class Instruction:
    """Work that needs a person, who does it only if a screen matches all ``patterns``."""

    words: str
    patterns: tuple[str, ...]
    follow: Callable[[], None]
    is_last_resort: bool = False
    """the person first types all commands that the screens offer"""


@dataclass(frozen=True)
class Mistake:
    """``may_restart`` is false if a restart would undo the mistake."""

    nodes: tuple[str, ...]
    words: str
    may_restart: bool = True
    instruction: Instruction | None = None
