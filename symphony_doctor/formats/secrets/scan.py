"""The search for secrets that URL encoding hides."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final
from urllib.parse import unquote

from symphony_doctor.formats.secrets import find as secret_values
from symphony_doctor.formats.secrets.find import SecretKind

_ENCODED: Final = frozenset({SecretKind.SEED, SecretKind.PRIVATE_KEY, SecretKind.TOKEN, SecretKind.PASSWORD_HASH})
"""Kinds of secrets that their form identifies. A password is recognised only by the name before it."""
_MAX_TIMES: Final = 4


def unquoted(text: str) -> str:
    """Take the URL encoding out of a text, also where it was encoded several times."""
    for _ in range(_MAX_TIMES):
        before = text
        text = unquote(text)
        if text == before:
            break
    return text


def in_url(text: str, plain: str) -> Iterator[tuple[SecretKind, str]]:
    """Yield kind and text of each secret that is found in the decoded ``plain``, but not in the encoded ``text``."""
    if plain != text:
        visible_secrets = {text[span.start : span.end] for span in secret_values.find(text)}
        for span in secret_values.find(plain):
            if span.kind in _ENCODED and plain[span.start : span.end] not in visible_secrets:
                yield span.kind, plain[span.start : span.end]
