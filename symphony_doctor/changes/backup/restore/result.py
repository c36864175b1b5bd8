"""The result of a restore."""

from __future__ import annotations

from msgspec import Struct

from symphony_doctor.changes.backup.restore.origins import Key


class RestoreResult(Struct):
    """The result of a restore. ``restored`` has the message count of each stream, ``failed`` the reasons by name."""

    accounts: list[str] = []
    restored: dict[Key, int] = {}
    replicas: dict[Key, int] = {}
    failed: dict[str, str] = {}
    copies: dict[Key, list[str]] = {}
    """the folders with the streams that were replaced"""
    notes: list[str] = []
    has_expired: bool = False
    gaps: dict[Key, str] = {}
    """for each restored stream that is incomplete in the backup, a description of the missing data"""
