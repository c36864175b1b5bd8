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
    """Return the words of a text with ``None`` in place of each name, so that similar texts compare equal.

    With ``without_values``, numbers, addresses and paths are replaced too.
    """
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


def merge_node_names(texts: Sequence[str]) -> str:
    """Merge texts that differ only in one "on NODE" into one text that names all the nodes.

    "Restart it on a" and "Restart it on b" give one text with a list of a and b. Equal texts give that text. Return an
    empty string if the texts differ in any other way.
    """
    # for each place at which the texts differ, the word that each of them has there
    match differences(texts):
        case []:
            return texts[0]
        case [nodes] if _WORD.split(texts[0]).count(nodes[0]) == 1:  # one place, whose word occurs nowhere else
            # the whole name after "on"; a node that a comma or "and" follows is already part of a list
            first_node = re.compile(rf"(?<=\bon ){re.escape(nodes[0])}(?![\w,-]|\.\w| and )")
            merged, replacement_count = first_node.subn(lambda _: short_list(nodes), texts[0])
            return merged if replacement_count else ""
    return ""


def one_sentence(texts: Sequence[str]) -> str:
    """Return one sentence for texts that differ only in names: ``Stream A is full; the same for streams B and C``."""
    if len(texts) == 1:
        return texts[0]
    has_duplicates = len(set(texts)) < len(texts)  # such as streams of one name in several accounts
    if has_duplicates:
        return with_others(texts[0], len(texts) - 1)
    if merged := merge_node_names(texts):
        return merged
    names_in_first, *names_in_others = zip(*differences(texts), strict=True)
    others = [f"{name} ({', '.join(rest)})" if rest else name for name, *rest in names_in_others]
    noun = _noun_before(names_in_first[0], texts[0], len(others))
    return f"{texts[0]}; the same for {noun}{short_list(others)}"


def _noun_before(name: str, text: str, count: int) -> str:
    """Return the noun before a name in a text, such as ``stream``, inflected for ``count`` and followed by a space.

    Return an empty string if no known noun precedes the name.
    """
    match = re.search(rf"(?i)\b({_NOUNS}) {re.escape(name)}", text)
    if not match:
        return ""
    noun = match[1].lower()
    return f"{noun}s " if count > 1 else f"{noun} "


def short_list(names: Sequence[str]) -> str:
    """Join the first few distinct names, and count the others."""
    unique = list(dict.fromkeys(names))
    if len(unique) <= _MAX_NAMED:
        return join_names(unique)
    return join_names([*unique[:_MAX_NAMED], f"{len(unique) - _MAX_NAMED} more"])


def with_others(title: str, count: int) -> str:
    """Return a title that also stands for ``count`` other findings of its check."""
    return f"{title} ({count} more like it)" if count else title
