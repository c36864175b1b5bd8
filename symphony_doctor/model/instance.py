"""A Symphony instance as its host runs it."""

from __future__ import annotations

from msgspec import Struct


class Instance(Struct, frozen=True):
    """The systemd unit or the process that belongs to the directory of a node. A copy of a directory has neither.

    ``unit`` has no ``.service`` suffix. ``working_directory`` is the base of relative paths in nats.config. Both are
    empty if unknown. ``is_running`` is ``None`` if the doctor could not see or recognize the process.
    """

    unit: str = ""
    working_directory: str = ""
    is_running: bool | None = None
    has_own_network: bool = False
    """its process is in another network namespace than the doctor, so loopback does not lead to it"""
    started_at: float | None = None
    """when its process started, in Unix seconds by the clock of its host; up to a second too early"""
