"""The caching decoders that the samples of one command share."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from symphony_doctor.sources.node.stream_configs import StreamConfigReader
from symphony_doctor.sources.node.tokens import TokenReader

_SAMPLES_PER_CACHE: Final = 100
"""Samples after which the caches are reset, so that deleted accounts and streams do not stay in memory."""


class Decoders:
    """The decoders of JWTs and of stream configurations. Each text is decoded once, and samples share the result."""

    def __init__(self) -> None:
        self._samples = 0
        self._readers: tuple[TokenReader, StreamConfigReader] | None = None

    def for_next_sample(self, fingerprint: Callable[[str], str]) -> tuple[TokenReader, StreamConfigReader]:
        """Return the decoders. ``fingerprint`` replaces a secret, and must be the same for all samples."""
        if self._readers is None or self._samples % _SAMPLES_PER_CACHE == 0:
            self._readers = TokenReader(), StreamConfigReader(fingerprint)
        self._samples += 1
        return self._readers
