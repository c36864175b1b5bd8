"""Permissions of a user. A server logs each request that they do not allow, so the doctor does not send one."""

from __future__ import annotations

from msgspec import Struct, field


class Subjects(Struct, frozen=True):
    """Patterns of subjects. Without any in ``allow``, all subjects are allowed that are not denied."""

    allow: tuple[str, ...] | None = None
    deny: tuple[str, ...] | None = None

    def permits(self, subject: str) -> bool:
        """Tell whether a subject is allowed."""
        is_allowed = not self.allow or any(_matches(each, subject) for each in self.allow)
        return is_allowed and not any(_matches(each, subject) for each in self.deny or ())


class Permissions(Struct, frozen=True):
    """The subjects that a user can publish and subscribe to, with the names of ``$SYS.REQ.USER.INFO``."""

    publish: Subjects = field(default_factory=Subjects)
    subscribe: Subjects = field(default_factory=Subjects)


def _matches(pattern: str, subject: str) -> bool:
    # the name of a queue can follow the subject
    wanted = pattern.partition(" ")[0].split(".")
    tokens = subject.split(".")
    if wanted[-1] == ">" and len(tokens) >= len(wanted):
        wanted = wanted[:-1]
        tokens = tokens[: len(wanted)]
    return len(wanted) == len(tokens) and all(one in {"*", other} for one, other in zip(wanted, tokens, strict=True))
