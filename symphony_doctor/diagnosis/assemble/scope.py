"""Scope of a run, and the reasons for evidence that is missing because of it."""

from __future__ import annotations

from msgspec import Struct

from symphony_doctor.model.evidence import Missing, Reason


class RunScope(Struct, frozen=True):
    """The sources that a run was asked to use. They decide which reason is given for evidence that was not read."""

    network: bool = True
    credentials: bool = True
    files: bool = True

    @property
    def no_greeting(self) -> Missing:
        """Return the reason why no connection to a node was tried."""
        return self.why(Reason.UNKNOWN, "its client address")

    @property
    def no_answers(self) -> Missing:
        """Return the reason why a server was not queried."""
        if not self.credentials:
            return self.why(Reason.NO_CREDENTIALS)
        return self.why(Reason.NO_CONNECTION, "its server was not asked: no known address or route leads to it")

    def why(self, reason: Reason, detail: str = "") -> Missing:
        """Return missing evidence with this ``reason``. In an offline run, being offline is the reason instead."""
        return Missing.of(reason, detail=detail) if self.network else Missing.of(Reason.OFFLINE)
