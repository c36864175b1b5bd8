"""Subjects with wildcards, and the subjects under which a stream stores messages."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Sequence
from itertools import product

from symphony_doctor.model.jetstream import StreamConfig

_ONE_TOKEN = re.compile(r"\$\d+|\{\{\s*(?:wildcard|partition)\s*\([^)]*\)\s*\}\}", re.IGNORECASE)
"""The functions of a subject transform whose result is one token."""


def overlap(pattern: str, other: str) -> bool:
    """Tell whether some subject matches both patterns."""
    parts = pattern.split(".")
    other_parts = other.split(".")
    for part, other_part in zip(parts, other_parts, strict=False):
        if ">" in (part, other_part):
            return True
        if part != other_part and "*" not in (part, other_part):
            return False
    return len(parts) == len(other_parts)


def any_overlap(patterns: Iterable[str], others: Iterable[str]) -> bool:
    """Tell whether some subject matches a pattern of each of two lists."""
    return any(overlap(pattern, other) for pattern, other in product(patterns, others))


def covers(pattern: str, other: str) -> bool:
    """Tell whether ``pattern`` matches every subject that ``other`` matches."""
    parts = pattern.split(".")
    other_parts = other.split(".")
    for part, other_part in zip(parts, other_parts, strict=False):
        if part == ">":
            return True
        if other_part == ">" or part not in {"*", other_part}:
            return False
    return len(parts) == len(other_parts)


def selects_all(filters: Sequence[str], subjects: Sequence[str] | None) -> bool:
    """Tell whether some filters are known to select all of some subjects. Without subjects, any subject can occur."""
    if not filters:
        return True  # no filter selects everything
    for subject in subjects or (">",):
        is_selected = any(covers(pattern, subject) for pattern in filters)
        if not is_selected:
            return False
    return True


def setting_values(config: StreamConfig, pattern: str) -> tuple[str, ...]:
    """Return the values of those settings of a stream whose whole path matches a regular expression."""
    path_pattern = re.compile(pattern)
    return tuple(_text(value) for path, value in config.shown.items() if path_pattern.fullmatch(path))


def own_subjects(config: StreamConfig) -> tuple[str, ...]:
    """Return the subjects on which a stream takes messages from publishers."""
    return setting_values(config, r"subjects\.\d+")


def stored_subjects(config: StreamConfig) -> tuple[str, ...] | None:
    """Return patterns for all subjects that new messages of a stream can have; ``None`` if they come from origins."""
    subjects = own_subjects(config)
    if config.mirror is not None or config.sources or not subjects:
        return None
    transform_destinations = setting_values(config, r"subject_transform\.dest")
    if not transform_destinations:
        return subjects
    transform_sources = setting_values(config, r"subject_transform\.src")
    untransformed = [subject for subject in subjects if not selects_all(transform_sources, (subject,))]
    return (*untransformed, *map(_pattern_of_destination, transform_destinations))


def _pattern_of_destination(destination: str) -> str:
    """Return a subject pattern that matches all results of a subject transform with this destination."""
    pattern_tokens = []
    for token in _ONE_TOKEN.sub("\0", destination).split("."):
        if "{{" in token:
            pattern_tokens.append(">")  # any other function can return several tokens
            break
        has_one_token_function = "\0" in token
        pattern_tokens.append("*" if has_one_token_function else token)
    return ".".join(pattern_tokens)


def _text(value: str) -> str:
    """Return the text in a JSON value. The stream's own name is put into it without escapes, so it can be invalid."""
    try:
        return str(json.loads(value)) if "\\" in value else value.strip('"')
    except ValueError:
        return value.strip('"')
