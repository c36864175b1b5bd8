"""Recognises a name or a value as a damaged form of another one."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from difflib import get_close_matches
from typing import Final

from symphony_doctor.formats.secrets.harmless import Block
from symphony_doctor.formats.symphony_values import DOCUMENTED
from symphony_doctor.model.configuration import SymphonyConfig

_SIMILAR: Final = 0.75
_DOCUMENTED_SECRETS: Final = {"oidc": ("clientsecret", "uiclientsecret")}


def misspelt_keys(own: Iterable[str], usual: Collection[str], wanted: Iterable[str]) -> Iterator[tuple[str, str]]:
    """Yield each key of a block that is not ``usual`` with the ``wanted`` key that it resembles and that is missing."""
    present = list(own)
    missing = {key.lower(): key for key in wanted if key not in present}
    for key in present:
        if key not in usual and (similar := get_close_matches(key.lower(), missing, n=1, cutoff=_SIMILAR)):
            yield key, missing.pop(similar[0])


def misspelt_symphony_keys(config: SymphonyConfig) -> Iterator[tuple[str, str]]:
    """Yield the keys that nearly equal a documented one which the file lacks, each with that key."""
    keys = [setting.key.lower().partition(".") for setting in config.settings]
    for block, rule in DOCUMENTED.known.items():
        documented = list(rule.known) if isinstance(rule, Block) else []
        documented += _DOCUMENTED_SECRETS.get(block, ())
        own = [key for own_block, _, key in keys if own_block == block]
        for key, meant in misspelt_keys(own, documented, documented):
            # the documentation names only some keys, so another one can be valid
            if abs(len(key) - len(meant)) <= 1:
                yield f"{block}.{key}", f"{block}.{meant}"


def is_remnant(value: str, whole: str) -> bool:
    """Tell whether a value is what is left of another one after some of its characters were lost."""
    characters = iter(whole)
    return value != whole and all(character in characters for character in value)
