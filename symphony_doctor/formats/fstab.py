"""Tables of file systems: /etc/fstab and /proc/self/mounts have the same format (fstab(5))."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from msgspec import Struct

from symphony_doctor.formats.patterns import lazy_pattern

_NOT_IN_UNIT: Final = lazy_pattern(rb"^\.|[^\w:./]")
_OCTAL_ESCAPE: Final = lazy_pattern(r"\\([0-7]{3})")


class MountEntry(Struct, frozen=True):
    """A mounted file system.

    ``source`` is a device or a remote directory, ``directory`` the mount point, and ``kind`` the type, such as ext4.
    """

    source: str
    directory: str
    kind: str
    options: tuple[str, ...]


def mount_unit(directory: str) -> str:
    """Return the name of the unit that mounts a directory, without its suffix: systemd-escape(1), ``--path``."""
    escaped = _NOT_IN_UNIT.sub(lambda match: b"\\x%02x" % ord(match[0]), directory.strip("/").encode())
    return escaped.decode().replace("/", "-")


def mount_entries(text: str) -> Iterator[MountEntry]:
    """Yield the entries of a table in their order, without swap space."""
    for line in text.splitlines():
        match _fields(line):
            case [source, directory, kind, *rest] if directory.startswith("/") and not source.startswith("#"):
                yield MountEntry(source, directory, kind, tuple(rest[0].split(",")) if rest else ())


def is_read_only(mountinfo: str, directory: str) -> bool:
    """Tell from /proc/PID/mountinfo whether the file system that is mounted on a directory is itself read-only.

    The options of the mount do not count: a container or a unit with ProtectSystem can have a read-only view of it.
    """
    # of several mounts on one directory, the last hides the others
    for line in reversed(mountinfo.splitlines()):
        match _fields(line):
            case [_id, _parent, _device, _root, mount_point, *_, file_system_options] if mount_point == directory:
                return "ro" in file_system_options.split(",")
    return False


def _fields(line: str) -> list[str]:
    return [_OCTAL_ESCAPE.sub(lambda match: chr(int(match[1], 8)), field) for field in line.split()]
