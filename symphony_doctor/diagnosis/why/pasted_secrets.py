"""Seeds and JWTs that a person has pasted into a complaint. They are masked before anything is taken from it.

Unlike the guard of all output, this also finds a seed that was cut off, mistyped, or wrapped by a terminal.
"""

from __future__ import annotations

import re
from typing import Final

from symphony_doctor.formats.nats.nkey import find_seeds
from symphony_doctor.formats.patterns import lazy_pattern
from symphony_doctor.formats.secrets.find import jwts

MASK: Final = "***"

_DAMAGED_SEED: Final = lazy_pattern(r"S(?<![A-Z2-7]S)[OAUNCX]A[A-Z0-9]{37,}")
_WRAPPED_SEED: Final = lazy_pattern(r"S[OAUNCX]A(?:\s{0,20}[A-Z2-7]){55}")


def without_secrets(text: str) -> str:
    """Replace each seed and each JWT by ``MASK``."""
    text = _masked(text, [token.span() for token in jwts(text)])
    text = _masked(text, [(seed.start, seed.end) for seed in find_seeds(text)])
    text = _WRAPPED_SEED.sub(_mask_if_seed, text)
    return _DAMAGED_SEED.sub(MASK, text)


def has_secret(text: str) -> bool:
    """Tell whether a text contains a seed or a JWT, as the content of a credentials file does."""
    return without_secrets(text) != text


def _mask_if_seed(match: re.Match[str]) -> str:
    """Return ``MASK`` if the match is a seed once its white space is removed, else the match unchanged."""
    return MASK if find_seeds("".join(match[0].split())) else match[0]


def _masked(text: str, spans: list[tuple[int, int]]) -> str:
    """Replace each span of a text by ``MASK``. The spans are in ascending order."""
    parts = []
    position = 0
    for start, end in spans:
        parts += [text[position:start], MASK]
        position = end
    return "".join([*parts, text[position:]])
