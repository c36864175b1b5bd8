"""Tables of file systems: /etc/fstab and /proc/self/mounts have the same format (fstab(5))."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from msgspec import Struct

from symphony_doctor.formats.patterns import lazy_pattern

_ESCAPED: Final = lazy_pattern(r"\\([0-7]{3})")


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
    path = directory.strip("/")
    return "".join(
        "-" if each == "/" else each if each.isascii() and (each.isalnum() or each in ":_") else _escaped(each, at)
        for at, each in enumerate(path)
    )


def _escaped(character: str, at: int) -> str:
    return character if character == "." and at else "".join(f"\\x{byte:02x}" for byte in character.encode())


def mount_entries(text: str) -> Iterator[MountEntry]:
    """Yield the entries of a table in their order, without swap space."""
    for line in text.splitlines():
        fields = [_ESCAPED.sub(lambda match: chr(int(match[1], 8)), each) for each in line.split()]
        match fields:
            case [source, directory, kind, *rest] if directory.startswith("/") and not source.startswith("#"):
                yield MountEntry(source, directory, kind, tuple(rest[0].split(",")) if rest else ())
