"""Finds ``symphony-doctor.toml``: upwards from the working directory, then in the user's configuration folder.

The file decides which hosts the doctor connects to, and with which credentials. So a file that is found by this search
must belong to the user or to root, and must not be world-writable.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Iterator, Mapping
from pathlib import Path

from msgspec import Struct

NAME = "symphony-doctor.toml"

TRUSTED_OWNER = "SYMPHONY_DOCTOR_TRUSTED_OWNER"
"""The variable with the ID of the user for whom ``--sudo`` has made the doctor root."""


class FoundInventory(Struct, frozen=True):
    """An inventory file that was found. ``refused`` is the reason not to use it, or empty."""

    path: Path
    refused: str = ""


def find_inventory(working: Path, environment: Mapping[str, str]) -> FoundInventory | None:
    """Return the nearest file, if there is one."""
    for path in places(working, environment):
        try:
            status = path.stat()
        except (OSError, ValueError):
            continue
        if stat.S_ISREG(status.st_mode):
            return FoundInventory(path, _refusal(status, environment))
    return None


def places(working: Path, environment: Mapping[str, str]) -> Iterator[Path]:
    """Yield the candidate paths of the inventory, in search order."""
    for folder in (working, *working.parents):
        yield folder / NAME
    home = environment.get("HOME")
    base = environment.get("XDG_CONFIG_HOME") or (str(Path(home) / ".config") if home else "")
    if Path(base).is_absolute():
        yield Path(base) / "symphony-doctor" / NAME
        yield Path(base) / NAME


def _refusal(status: os.stat_result, environment: Mapping[str, str]) -> str:
    """Return why a file with this owner and mode must not be used; empty if it is safe."""
    has_trusted_owner = status.st_uid in {0, os.geteuid()} or str(status.st_uid) == environment.get(TRUSTED_OWNER)
    if not has_trusted_owner:
        return "it belongs to a different user"
    if status.st_mode & stat.S_IWOTH:
        return "all users can write to it"
    return ""
