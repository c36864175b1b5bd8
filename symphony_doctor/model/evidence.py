"""Evidence that was seen, and evidence that is missing with its reason: absence as a type."""

from __future__ import annotations

from typing import Generic, Never, TypeAlias, TypeVar

from msgspec import Struct

from symphony_doctor.model.earlier_api import Version1Arguments
from symphony_doctor.model.reason import Reason, State, sentence

__all__ = ["NOT_ASKED", "Evidence", "EvidenceMissing", "Missing", "Reason", "Seen", "State"]

T_co = TypeVar("T_co", covariant=True)


class EvidenceMissing(Exception):  # noqa: N818 - it is a signal to the engine, not a fault
    """Raised by ``Missing.get``; only the engine catches it, and skips the rule with the reason."""

    def __init__(self, missing: Missing) -> None:
        super().__init__(missing.why)
        self.missing = missing


class Seen(Struct, Generic[T_co], frozen=True):
    """A value that was really looked at.

    ``where`` names the file or the endpoint that it is from. ``lacking`` says why a part of it is unknown, where one
    is: what the value holds is true, but what it does not hold may exist all the same.
    """

    value: T_co
    where: str
    lacking: Missing | None = None

    def get(self) -> T_co:
        """Return the value."""
        return self.value


class Missing(Struct, frozen=True, metaclass=Version1Arguments):
    """A value that could not be looked at.

    ``where`` is the address, the path or the request. ``reason`` is the exact cause where code depends on it, and
    ``detail`` completes its sentence, for example with the name of an error. Without a reason ``detail`` is the whole
    sentence. ``name`` is that of the server, the stream or the credentials that the reason is about. ``part`` says
    what was read before it failed, as in "3 of 10 accounts".
    """

    state: State
    detail: str = ""
    where: str = ""
    reason: Reason | None = None
    name: str = ""
    part: str = ""

    @classmethod
    def of(cls, reason: Reason, where: str = "", detail: str = "", name: str = "") -> Missing:
        """Return what is missing for a reason, with the state that follows from it."""
        return cls(reason.state, detail, where, reason, name)

    @property
    def why(self) -> str:
        """Return the reason as a sentence, for people alone: code decides by ``reason`` and ``state``."""
        told = self.detail if self.reason is None else sentence(self.reason, self.where, self.detail, self.name)
        return f"{self.part} were read: {told}" if self.part else told

    def get(self) -> Never:
        """Raise ``EvidenceMissing``: a rule about one thing needs no code for skipping."""
        raise EvidenceMissing(self)

    @property
    def is_absence(self) -> bool:
        """Tell whether this is the knowledge that the thing does not exist."""
        return self.state is State.ABSENT


Evidence: TypeAlias = Seen[T_co] | Missing

NOT_ASKED = Missing.of(Reason.NOT_REQUESTED)
