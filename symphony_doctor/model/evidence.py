"""Evidence: a value that was read (``Seen``), or the reason why it is missing (``Missing``)."""

from __future__ import annotations

from typing import Generic, Never, TypeAlias, TypeVar

from msgspec import Struct

from symphony_doctor.legacy.arguments import Version1Arguments
from symphony_doctor.model.reason import EvidenceState, Reason, sentence

__all__ = ["NOT_ASKED", "Evidence", "EvidenceMissing", "EvidenceState", "Missing", "Reason", "Seen"]

T_co = TypeVar("T_co", covariant=True)


class EvidenceMissing(Exception):  # noqa: N818 - it is a signal to the engine, not a fault
    """Raised by ``Missing.get``; only the engine catches it, and skips the check with the reason."""

    def __init__(self, missing: Missing) -> None:
        super().__init__(missing.why)
        self.missing = missing


class Seen(Struct, Generic[T_co], frozen=True):
    """A value that was read.

    ``where`` is the file or the endpoint that it comes from. If a part of the value is unknown, ``lacking`` is the
    reason. Then all items in the value are true, but more items may exist.
    """

    value: T_co
    where: str
    lacking: Missing | None = None
    read_at: float | None = None
    """when a response, a log or the stream directories were read, in Unix seconds; ``None`` in older bundles"""
    is_inferred: bool = False
    """no source reports the value: it follows from other responses, and has no details"""

    def __eq__(self, other: object) -> bool:
        """Compare without the time, because checks compare the evidence of nodes and of samples."""
        return isinstance(other, Seen) and self._content == other._content

    __ne__ = object.__ne__

    def __hash__(self) -> int:
        """Hash the compared fields."""
        return hash(self._content)

    @property
    def _content(self) -> tuple[object, ...]:
        return self.value, self.where, self.lacking

    def get(self) -> T_co:
        """Return the value."""
        return self.value


class Missing(Struct, frozen=True, metaclass=Version1Arguments):
    """A value that could not be read, or that does not exist.

    ``where`` is the address, the path or the request. ``reason`` is the exact cause, for code that depends on it.
    ``detail`` completes the reason's sentence, for example with the name of an error. Without a reason, ``detail`` is
    the whole sentence. ``name`` is the server, the stream or the credentials concerned. ``part`` is the amount read
    before the failure, as in "3 of 10 accounts".
    """

    state: EvidenceState
    detail: str = ""
    where: str = ""
    reason: Reason | None = None
    name: str = ""
    part: str = ""

    @classmethod
    def of(cls, reason: Reason, where: str = "", detail: str = "", name: str = "") -> Missing:
        """Create missing evidence from a reason, which determines the state."""
        return cls(reason.state, detail, where, reason, name)

    @property
    def why(self) -> str:
        """Return the reason as a sentence, for display only. Code must decide by ``reason`` and ``state``."""
        text = self.detail if self.reason is None else sentence(self.reason, self.where, self.detail, self.name)
        return f"{self.part} were read: {text}" if self.part else text

    def get(self) -> Never:
        """Raise ``EvidenceMissing``, which makes the engine skip the check."""
        raise EvidenceMissing(self)

    @property
    def is_absence(self) -> bool:
        """Tell whether the value is known not to exist, as opposed to unknown."""
        return self.state is EvidenceState.ABSENT


Evidence: TypeAlias = Seen[T_co] | Missing

NOT_ASKED = Missing.of(Reason.NOT_REQUESTED)
