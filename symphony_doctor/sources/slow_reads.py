"""More time for nodes whose files are slow to read. A change needs the files, so it retries where a diagnosis ends."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final

from symphony_doctor.model.evidence import Evidence, EvidenceState, Missing, Seen
from symphony_doctor.sources.observation import NodeFiles

_FIRST_RETRY: Final = 20.0
"""Seconds of the first retry. A host that never answers costs a command this time once."""

_LAST_RETRY: Final = 60.0
"""Seconds of the second retry, which only a host gets that has answered."""


class SlowReads:
    """The timeouts of one command's reads, by the place of each node. ``report`` prints a line about a retry."""

    def __init__(self, report: Callable[[str], None]) -> None:
        self._report = report
        self._extended_timeouts: dict[str, float] = {}
        self._failed_timeouts: dict[str, float] = {}
        """the longest timeout that was not enough"""
        self._answered: set[str] = set()

    def seconds(self, place: str, usual: float) -> float:
        """Return the timeout for the files of a node. More time that has helped once stays for the whole command."""
        return max(usual, self._extended_timeouts.get(place, 0.0))

    def note_success(self, place: str) -> None:
        """Record that a node was read, so that its next timeout gets both retries."""
        self._answered.add(place)
        self._failed_timeouts.pop(place, None)

    def extend(self, place: str, usual: float, reason: Missing, *, has_answered: bool = False) -> bool:
        """Give the node at ``place`` a longer timeout after one has expired. Return whether the caller should retry.

        ``usual`` is the normal timeout in seconds. Every node gets one retry; only a host that has answered at some
        time gets a second, longer one. A timeout that has failed before is not granted again. ``reason`` is printed
        when the doctor gives up.
        """
        expired_timeout = self.seconds(place, usual)
        retry_timeouts = [max(_FIRST_RETRY, 2 * usual)]
        if has_answered:
            self._answered.add(place)
        if place in self._answered:
            retry_timeouts.append(max(_LAST_RETRY, 4 * usual))
        longest_tried = max(expired_timeout, self._failed_timeouts.get(place, 0.0))
        for timeout in retry_timeouts:
            if timeout > longest_tried:
                self._extended_timeouts[place] = timeout
                self._report(f"Could not read {place} within {expired_timeout:g} s. Trying again for {timeout:g} s")
                return True
        if place in self._extended_timeouts:
            # more time has not helped, so later reads get the usual timeout again
            del self._extended_timeouts[place]
            self._failed_timeouts[place] = expired_timeout
            self._report(f"Gave up after {expired_timeout:g} s: {reason.why}")
        return False


def timeout_in(files: NodeFiles) -> Missing | None:
    """Return the first timeout among the files of a node; ``None`` without one. No change waits for a log."""
    parts: list[Evidence[object]] = [files.nats_config, files.symphony_config, files.account_files]
    parts += (files.stream_directories, files.store)
    if isinstance(files.store, Seen):
        parts.append(files.store.value.meta)
    return _first_timeout(part.lacking if isinstance(part, Seen) else part for part in parts)


def _first_timeout(reasons: Iterable[Missing | None]) -> Missing | None:
    return next((reason for reason in reasons if reason is not None and reason.state is EvidenceState.TIMED_OUT), None)
