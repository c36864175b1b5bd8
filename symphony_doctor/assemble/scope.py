"""Scope of a run, and the reasons for evidence that is missing because of it."""

from __future__ import annotations

from msgspec import Struct

from symphony_doctor.model.evidence import Missing, Reason


class Scope(Struct, frozen=True):
    """What the run was asked to look at, for the reasons of what is missing."""

    network: bool = True
    credentials: bool = True
    files: bool = True

    @property
    def no_greeting(self) -> Missing:
        """Say why no connection to a node was tried."""
        return self.why(Reason.UNKNOWN, "its client address")

    @property
    def no_answers(self) -> Missing:
        """Say why a server was not asked."""
        if not self.credentials:
            return self.why(Reason.NO_CREDENTIALS)
        return self.why(Reason.NO_CONNECTION, "its server was not asked: no known address or route leads to it")

    def why(self, reason: Reason, detail: str = "") -> Missing:
        """Say why something was not asked over the network: for this reason, unless the run is offline."""
        return Missing.of(reason, detail=detail) if self.network else Missing.of(Reason.OFFLINE)
