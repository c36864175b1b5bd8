"""Subjects with wildcards, and the subjects under which a stream stores messages."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Sequence
from itertools import product

from symphony_doctor.model.jetstream import StreamConfig

_ONE_TOKEN = re.compile(r"\$\d+|\{\{\s*(?:wildcard|partition)\s*\([^)]*\)\s*\}\}", re.IGNORECASE)
"""The functions of a subject transform whose result is one token."""


def overlap(one: str, other: str) -> bool:
    """Tell whether some subject matches both patterns."""
    mine = one.split(".")
    theirs = other.split(".")
    for left, right in zip(mine, theirs, strict=False):
        if ">" in (left, right):
            return True
        if left != right and "*" not in (left, right):
            return False
    return len(mine) == len(theirs)


def any_overlap(patterns: Iterable[str], others: Iterable[str]) -> bool:
    """Tell whether some subject matches a pattern of each of two lists."""
    return any(overlap(one, other) for one, other in product(patterns, others))


def covers(pattern: str, other: str) -> bool:
    """Tell whether ``pattern`` matches every subject that ``other`` matches."""
    mine = pattern.split(".")
    theirs = other.split(".")
    for left, right in zip(mine, theirs, strict=False):
        if left == ">":
            return True
        if right == ">" or left not in {"*", right}:
            return False
    return len(mine) == len(theirs)


def selects_all(filters: Sequence[str], subjects: Sequence[str] | None) -> bool:
    """Tell whether some filters are known to select all of some subjects. No filter selects everything."""
    return not filters or all(any(covers(one, each) for one in filters) for each in subjects or (">",))


def texts(config: StreamConfig, pattern: str) -> tuple[str, ...]:
    """Return the texts among the settings whose whole path matches a regular expression."""
    shown = config.shown
    return tuple(_text(shown[path]) for path in filter(re.compile(pattern).fullmatch, shown))


def own_subjects(config: StreamConfig) -> tuple[str, ...]:
    """Return the subjects on which a stream takes messages from publishers."""
    return texts(config, r"subjects\.\d+")


def stored_subjects(config: StreamConfig) -> tuple[str, ...] | None:
    """Return patterns for all subjects that new messages of a stream can have; ``None`` if they come from origins."""
    subjects = own_subjects(config)
    if config.mirror is not None or config.sources or not subjects:
        return None
    targets = texts(config, r"subject_transform\.dest")
    if not targets:
        return subjects
    selected = texts(config, r"subject_transform\.src")
    return (*(each for each in subjects if not selects_all(selected, (each,))), *map(_transformed, targets))


def _transformed(destination: str) -> str:
    """Return a pattern for the results of a subject transform."""
    tokens = _ONE_TOKEN.sub("\0", destination).split(".")
    at = next((at for at, each in enumerate(tokens) if "{{" in each), None)
    return ".".join("*" if "\0" in each else each for each in (tokens if at is None else (*tokens[:at], ">")))


def _text(value: str) -> str:
    """Return the text in a JSON value. The stream's own name is put into it without escapes, so it can be invalid."""
    try:
        return str(json.loads(value)) if "\\" in value else value.strip('"')
    except ValueError:
        return value.strip('"')
