"""The user with whose rights root reads the files of a node."""

from __future__ import annotations

from typing import Final

from msgspec import Struct

from symphony_doctor.model.instance import Instance


class ServiceUser(Struct, frozen=True):
    """The user of a node's service. ``groups`` are those that it has in addition to the host's user database."""

    number: int
    groups: tuple[int, ...] = ()


ROOT: Final = ServiceUser(0)


def user_of(instance: Instance | None) -> ServiceUser | None:
    """Return the user that a node's unit or process shows; ``None`` if that is unknown."""
    if instance is None:
        return None
    if instance.user is not None:
        return ServiceUser(instance.user, instance.groups)
    start = instance.start
    return ROOT if start is not None and not start.is_partial and start.declared.user == "root" else None
