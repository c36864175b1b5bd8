"""Texts that differ only in the names of their objects, and one sentence for all of them."""

from __future__ import annotations

import re
from collections.abc import Collection, Sequence
from typing import Final

from symphony_doctor.model.finding import Finding
from symphony_doctor.model.words import join_names

_ACCOUNT: Final = re.compile(r"[^ ]+ \(\w+…\w+\)")
"""An account as findings write it, with its short key."""

_WORD: Final = re.compile(rf"({_ACCOUNT.pattern}|[\w$./…-]*\w)")
_VALUE: Final = re.compile(r"[\d./]")
_NOUNS: Final = "account|consumer|mirror|stream"
_MAX_NAMED: Final = 8


def names_of(finding: Finding) -> set[str]:
    """Return the names of the nodes and the object of a finding. A name that is a number could be a count."""
    return {name for name in (*finding.nodes, *finding.subject.name.split(" > ")) if not name.isdigit()}


def pattern(text: str, names: Collection[str], *, without_values: bool = False) -> tuple[str | None, ...]:
    """Return the words of a text with ``None`` for each name, and optionally for numbers, addresses and paths."""
    return tuple(
        None if word in names or _ACCOUNT.fullmatch(word) or (without_values and _is_value(word)) else word
        for word in _WORD.split(text)
    )


def _is_value(word: str) -> bool:
    return word[-1:].isalnum() and _VALUE.search(word) is not None


def differences(texts: Sequence[str]) -> list[tuple[str, ...]]:
    """Return the words in which texts of one pattern differ: for each place, the word of each text."""
    places = zip(*map(_WORD.split, texts), strict=True)
    return list(dict.fromkeys(words for words in places if len(set(words)) > 1))


def on_all(texts: Sequence[str]) -> str:
    """Return the first text with the nodes of all, if they differ at most in one "on NODE"; else an empty string."""
    match differences(texts):
        case []:
            return texts[0]
        case [names] if _WORD.split(texts[0]).count(names[0]) == 1:
            # a node within a list is followed by a comma or "and"
            place = re.compile(rf"(?<=\bon ){re.escape(names[0])}(?![\w,-]|\.\w| and )")
            merged, count = place.subn(lambda _: named(names), texts[0])
            return merged if count else ""
    return ""


def one_sentence(texts: Sequence[str]) -> str:
    """Return a sentence that states all texts of one pattern."""
    if len(set(texts)) < len(texts):  # such as streams of one name in several accounts
        return with_others(texts[0], len(texts) - 1)
    if merged := on_all(texts):
        return merged
    rows = list(zip(*differences(texts), strict=True))
    others = [f"{name} ({', '.join(rest)})" if rest else name for name, *rest in rows[1:]]
    noun = re.search(rf"(?i)\b({_NOUNS}) {re.escape(rows[0][0])}", texts[0])
    kind = f"{noun[1].lower()}{'s' if len(others) > 1 else ''} " if noun else ""
    return f"{texts[0]}; the same for {kind}{named(others)}"


def named(names: Sequence[str]) -> str:
    """Join the first few names, and count the others."""
    unique = list(dict.fromkeys(names))
    return join_names(
        unique if len(unique) <= _MAX_NAMED else [*unique[:_MAX_NAMED], f"{len(unique) - _MAX_NAMED} more"]
    )


def with_others(title: str, count: int) -> str:
    """Return a title that also stands for ``count`` other findings of its check."""
    return f"{title} ({count} more like it)" if count else title
