"""A Symphony instance as its host runs it."""

from __future__ import annotations

from msgspec import Struct


class DeniedData(Struct, frozen=True):
    """A directory with data that the user of the server cannot use. ``directory`` has no symbolic link in it.

    ``path`` is the uppermost entry concerned, and ``owner`` its user. ``changed_at`` is about when it got that owner,
    in Unix seconds by the clock of its host.
    """

    directory: str
    path: str
    owner: int
    changed_at: float | None = None
    is_tree: bool = True
    """false if only the directory itself is concerned, and not its content"""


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
    user: int | None = None
    """the user that runs the server; ``None`` if it is unknown, as in a container, or if it overrides permissions"""
    denied: tuple[DeniedData, ...] = ()
    """the data that this user cannot use, because another user owns it"""
