"""Results of node discovery: directories with the reason for each, and the places without a node."""

from __future__ import annotations

import os
import posixpath
import stat
from pathlib import Path, PurePosixPath

from msgspec import Struct, field

from symphony_doctor.formats.patterns import lazy_pattern
from symphony_doctor.sources.node.directory import USUAL_DIRECTORIES, NodeDirectory

FILES = ("symphony.config", "nats.config")
"""A directory with one of them is a node's."""

SYMPHONY = lazy_pattern(r"(?i)symphony(?!-doctor)")
"""Finds the product in the name of a unit, a service or an image."""

DENIED = "permission denied; run as its owner or as root"


class FoundNode(Struct, frozen=True):
    """A node's directory, and how it was found."""

    node: NodeDirectory
    why: str


class NodeSearch(Struct):
    """The state of a search. ``root`` is the prefix of every absolute path: ``/``, or a directory in tests.

    ``notices`` are messages for the user about the nodes found.
    """

    root: Path
    found: list[FoundNode] = field(default_factory=list)
    searched: list[str] = field(default_factory=list)
    notices: list[str] = field(default_factory=list)

    def at(self, path: str | PurePosixPath | Path) -> Path:
        """Return an absolute path, relocated below ``root``."""
        return self.root / str(path).lstrip("/")

    def is_node(self, directory: Path) -> bool:
        """Tell whether a directory contains a configuration file. Record it if permission is denied."""
        for name in FILES:
            try:
                if stat.S_ISREG((directory / name).stat().st_mode):
                    return True
            except PermissionError:
                self.note(f"{directory}: {DENIED}")
                return False
            except (OSError, ValueError):
                continue
        return False

    def take(self, directory: Path, why: str, name: str | None = None) -> bool:
        """Add a node directory, unless it was found before. Return whether it is a node directory."""
        if not self.is_node(directory):
            return False
        real_path = os.path.realpath(directory)
        if all(os.path.realpath(found.node.directory) != real_path for found in self.found):
            self.found.append(FoundNode(NodeDirectory(directory, name), why))
        return True

    def note(self, where: str) -> None:
        """Record a searched location, for the message that no node was found."""
        if where not in self.searched:
            self.searched.append(where)


def built_in_directories(working_directory: str) -> list[str]:
    """Return where a program may have its configuration built in: in a common place, or one that fits its data."""
    directories = list(USUAL_DIRECTORIES)
    if working_directory not in {"", "/"}:
        directories += (
            f"{working_directory}/config",
            posixpath.join(posixpath.dirname(working_directory), "config"),
            working_directory.replace("/var/lib/", "/etc/").replace("/.local/share/", "/.config/"),
        )
    return list(dict.fromkeys(directories))


def directories_in(words: list[str], base: str | None) -> list[str]:
    """Return the candidate directories in command-line arguments: each path, and its parent if it may be a file.

    The value of ``--option=PATH`` counts too. Relative paths start at ``base``.
    """
    directories: list[str] = []
    for argument in words:
        text = _possible_path(argument)
        if text is None or (base is None and not text.startswith("/")):
            continue  # it is not a path, or it is relative to an unknown directory
        path = posixpath.normpath(PurePosixPath(base or "/") / text)
        directories.append(path)
        # an argument without a slash counts as a file only if it has the suffix of a configuration
        if "/" in text or text.endswith((".config", ".conf")):
            directories.append(posixpath.dirname(path))
    return list(dict.fromkeys(directories))


def _possible_path(argument: str) -> str | None:
    """Return the value of ``--option=VALUE``, or else the whole argument; ``None`` if that cannot be a path."""
    option, equals, value = argument.partition("=")
    is_option_with_value = bool(equals) and "/" not in option
    text = value if is_option_with_value else argument
    may_be_path = bool(text) and not text.startswith("-") and "\0" not in text
    return text if may_be_path else None
