"""A Symphony instance as its host runs it."""

from __future__ import annotations

from msgspec import Struct


class Instance(Struct, frozen=True):
    """The systemd unit or the process that belongs to the directory of a node. A copy of a directory has neither.

    ``unit`` is without ``.service``. Relative paths in nats.config count from ``working_directory``. Both are empty if
    they are unknown. ``is_running`` is ``None`` if the doctor could not see or recognize the process.
    """

    unit: str = ""
    working_directory: str = ""
    is_running: bool | None = None
    has_own_network: bool = False
    """its process is in another network namespace than the doctor, so loopback does not lead to it"""
