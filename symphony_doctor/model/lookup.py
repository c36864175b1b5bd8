"""Looks up the evidence that is there. Only for callers that report missing evidence themselves, or can do without."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TypeVar

from symphony_doctor.model.evidence import Evidence, Seen

K = TypeVar("K")
T = TypeVar("T")


def items_of(evidence: Evidence[Iterable[T]]) -> tuple[T, ...]:
    """Return the items that were read; none if the evidence is missing."""
    return tuple(evidence.value) if isinstance(evidence, Seen) else ()


def by_key(pairs: Iterable[tuple[K, T]]) -> dict[K, list[T]]:
    """Return the values of each key, in the order given."""
    found: dict[K, list[T]] = {}
    for key, value in pairs:
        found.setdefault(key, []).append(value)
    return found
