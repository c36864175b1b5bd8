"""A passphrase as a person sees it, so that it can be typed again after its file is lost."""

from __future__ import annotations

import unicodedata
from typing import Final

_BYTE_ORDER_MARK: Final = "\ufeff"
_KEPT_CONTROL_CHARACTERS: Final = "\t\n"
_SPACE_CATEGORY: Final = "Zs"
_INVISIBLE_CATEGORIES: Final = frozenset({"Cc", "Cf"})


def visible_passphrase(text: str) -> str:
    """Return a passphrase without invisible characters and surrounding white space.

    Every kind of space becomes a plain one, and accented letters are composed, as a keyboard produces them.
    """
    characters = []
    for character in text:
        category = unicodedata.category(character)
        if category == _SPACE_CATEGORY:
            characters.append(" ")
        elif character in _KEPT_CONTROL_CHARACTERS or category not in _INVISIBLE_CATEGORIES:
            characters.append(character)
    return unicodedata.normalize("NFC", "".join(characters)).strip()


def earlier_spellings(text: str) -> list[str]:
    """Return the variants of a passphrase with which to try to decrypt a backup of version 0.3.0 or earlier.

    Those versions used the passphrase file as it was, with any invisible characters. Each try takes a second or two,
    so the variants have only what editors usually add or change: a byte order mark, a space, a tab, decomposed
    accents.
    """
    visible = visible_passphrase(text)
    spellings = (
        text,
        visible,
        f"{_BYTE_ORDER_MARK}{visible}",
        f"{visible} ",
        f"{_BYTE_ORDER_MARK}{visible} ",
        f" {visible}",
        f"{visible}\t",
        unicodedata.normalize("NFD", visible),
    )
    return list(dict.fromkeys(spellings))
