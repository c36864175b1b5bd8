"""Records the progress that sources report."""

from __future__ import annotations

import asyncio

from symphony_doctor.sources.progress import CollectionProgress


class Listener(CollectionProgress):
    """Writes down what it is told, and sets ``stop`` at something that begins."""

    def __init__(self, stop_at: str = "", stop: asyncio.Event | None = None) -> None:
        self.events: list[tuple[str, str, str]] = []
        self.files: dict[str, int] = {}
        self._stop_at = stop_at
        self._stop = stop

    def begins(self, who: str, what: str, seconds: float = 0.0) -> None:  # noqa: ARG002 - the protocol's
        self.events.append(("begins", who, what))
        if self._stop is not None and what == self._stop_at:
            self._stop.set()

    def counts(self, who: str, files: int, share: float) -> None:
        assert 0 <= share <= 1
        self.files[who] = files

    def ends(self, who: str, what: str) -> None:
        self.events.append(("ends", who, what))

    def finds(self, server: object, routes: object) -> None:
        pass
