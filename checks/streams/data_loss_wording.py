"""Lists of streams for the texts and the evidence of the data-loss checks."""

from __future__ import annotations

from itertools import chain

from symphony_doctor.api import (
    Claim,
    ClaimKind,
    EvidenceEntry,
    Iterable,
    StreamKey,
)

from ..common.wording import listing

MAX_EVIDENCE = 200
"""Streams that one finding names in its evidence."""


def only_in_backups(streams: Iterable[StreamKey]) -> str:
    """Return the sentence that only a backup can bring these streams back."""
    return f"{stream_names(streams)} can only come from a backup"


def claim_on(kind: ClaimKind, streams: Iterable[StreamKey], nodes: Iterable[str] = ()) -> Claim:
    """Return a claim about some streams. They must not be empty: a claim without streams is about all."""
    return Claim(kind, tuple(nodes), streams=tuple((key.account, key.name) for key in sorted(streams)))


def stream_names(streams: Iterable[StreamKey]) -> str:
    """List the first few distinct names of some streams, for a sentence."""
    return listing(dict.fromkeys(key.name for key in streams), most=5)


def stream_evidence(node: str, where: str, expected: str, streams: tuple[StreamKey, ...]) -> tuple[EvidenceEntry, ...]:
    """Return an evidence entry for each stream on a node, sorted and limited to ``MAX_EVIDENCE``.

    ``where`` is the source of the evidence, such as a path. ``expected`` describes the healthy state.
    """
    return tuple(
        EvidenceEntry(node, where, expected, f"{key.name} of account {key.account}")
        for key in sorted(streams)[:MAX_EVIDENCE]
    )


def distinct_streams(groups: Iterable[Iterable[StreamKey]]) -> tuple[StreamKey, ...]:
    """Return the streams of all groups, sorted and without duplicates."""
    return tuple(sorted(set(chain.from_iterable(groups))))
