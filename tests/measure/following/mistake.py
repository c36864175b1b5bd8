"""A mistake that was made, and what a person can do about it."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

UNIT = "the unit"
"""The ``file`` of a mistake in the service of a node."""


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
    """``may_restart`` is false if a restart would undo the mistake.

    ``sign`` is the pattern of a sentence that names its file, its setting or its process. A mistake in what a server
    reads at its start has that ``file``, and perhaps the top-level ``setting``.
    """

    nodes: tuple[str, ...]
    words: str
    sign: str
    may_restart: bool = True
    instruction: Instruction | None = None
    is_loss: bool = False
    """of whole machines"""
    file: str = ""
    setting: str = ""
    damages: str = ""
    """the directory of the data whose content it has changed: accounts or storage"""
    is_in_object: bool = False
    """of Kubernetes. ``nodes`` are then the pods that it takes down, and a root cause need not name any"""
