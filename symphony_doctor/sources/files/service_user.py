"""The user with whose rights root reads the files of a node."""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path
from typing import Final

from msgspec import Struct

from symphony_doctor.model.instance import Instance
from symphony_doctor.sources.files.file_system import FileSystem


class ServiceUser(Struct, frozen=True):
    """The user of a node's service. ``groups`` are those that it has in addition to the host's user database."""

    number: int
    groups: tuple[int, ...] = ()
    homes: tuple[str, ...] = ()
    """the paths of a directory that systemd opens to the service, although the way to it is closed on the host"""


ROOT: Final = ServiceUser(0)


def user_of(instance: Instance | None) -> ServiceUser | None:
    """Return the user that a node's unit or process shows; ``None`` if that is unknown."""
    if instance is None:
        return None
    if instance.user is not None:
        return ServiceUser(instance.user, instance.groups)
    start = instance.start
    return ROOT if start is not None and not start.is_partial and start.declared.user == "root" else None


def first_owner(paths: Iterable[Path], files: FileSystem) -> ServiceUser:
    """Return the first other owner than root of some paths, who stands in for an unknown user of a service."""
    entries = [files.entry(path) for path in paths]
    return next((ServiceUser(entry.user) for entry in entries if entry is not None and entry.user), ROOT)


def likely_user(directory: Path, files: FileSystem) -> ServiceUser:
    """Return the user of a node that has no unit and no process, by the owners of its files."""
    names = ("symphony.config", "nats.config", "storage", "storage/jetstream", "accounts")
    config, *others = (directory / name for name in names)
    return first_owner((config, files.resolve(directory), *others), files)
