"""Permissions of a user. A server logs each request that they do not allow, so the doctor does not send one."""

from __future__ import annotations

from msgspec import Struct, field


class Subjects(Struct, frozen=True):
    """Patterns of subjects. Without any in ``allow``, all subjects are allowed that are not denied."""

    allow: tuple[str, ...] | None = None
    deny: tuple[str, ...] | None = None

    def permits(self, subject: str) -> bool:
        """Tell whether a subject is allowed."""
        is_allowed = not self.allow or any(_matches(pattern, subject) for pattern in self.allow)
        return is_allowed and not any(_matches(pattern, subject) for pattern in self.deny or ())


class Permissions(Struct, frozen=True):
    """The subjects that a user can publish and subscribe to, with the names of ``$SYS.REQ.USER.INFO``."""

    publish: Subjects = field(default_factory=Subjects)
    subscribe: Subjects = field(default_factory=Subjects)


def _matches(pattern: str, subject: str) -> bool:
    """Tell whether a subject matches a pattern, in which ``*`` is one token and a last ``>`` is all the rest."""
    subject_pattern, _, _queue = pattern.partition(" ")
    wanted_tokens = subject_pattern.split(".")
    tokens = subject.split(".")
    if wanted_tokens[-1] == ">" and len(tokens) >= len(wanted_tokens):
        wanted_tokens = wanted_tokens[:-1]
        tokens = tokens[: len(wanted_tokens)]
    if len(wanted_tokens) != len(tokens):
        return False
    return all(wanted in {"*", token} for wanted, token in zip(wanted_tokens, tokens, strict=True))
