"""Searches the end of each node's log for a text."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping
from functools import cache
from pathlib import Path

from symphony_doctor.formats.logs.complaints import CLIENT_DATA, read_complaint
from symphony_doctor.formats.logs.wrappers import unwrap
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.log import Log
from symphony_doctor.model.lookup import by_key, items_of
from symphony_doctor.sources.files.file_system import LOCAL, LogFiles
from symphony_doctor.sources.logs.parts import tail_of

_WITHOUT_NUMBERS = str.maketrans("", "", '0123456789\\"')


_LEAST_WORDS = 3
"""The words that the last part of an error needs, so that it does not match unrelated lines."""


@cache
def searched_phrases(error: str) -> tuple[str, ...]:
    """Return the longest part of an error, and its last: each program adds its own prefix, time and numbers."""
    message = unwrap(error)
    parts = re.split(r": |\] |\n|\bdescription=", (read_complaint(message) or ("", message))[1])
    phrases = [part.lower().translate(_WITHOUT_NUMBERS).strip(" …'") for part in parts]
    longest = max(phrases, key=lambda phrase: (phrase.count(" ") > 0, sum(map(str.isalpha, phrase))))
    if " " not in longest:
        return (error.lower(),)
    is_last_telling = len(phrases[-1].split()) >= _LEAST_WORDS
    return tuple(dict.fromkeys((longest, phrases[-1]))) if is_last_telling else (longest,)


def contains(line: str, error: str) -> bool:
    """Tell whether a line has the words of an error, or the number if it is only that."""
    lower = line.lower()
    without_numbers = lower.translate(_WITHOUT_NUMBERS)
    return any(phrase in without_numbers or phrase in lower for phrase in searched_phrases(error))


def search(
    error: str, cluster: Cluster, kept: Mapping[Log, LogFiles], bundles: Iterable[Path], mask: Callable[[str], str]
) -> dict[str, list[str]]:
    """Return the matching lines of each node whose log can be read. Only the last has a text, without client data."""
    texts: list[tuple[str, str]] = []

    def visit(name: str, content: bytes) -> None:
        if match := re.fullmatch(r"nodes/(.+)/log-tail.*", name):
            texts.append((match[1], content.decode("utf-8", "replace")))

    for path in bundles:
        from symphony_doctor.sources.bundle import read_bundle  # noqa: PLC0415 - rarely needed

        read_bundle(path, visit)
    for node in cluster.nodes:
        # a path in a bundle is not one of this machine
        for log in (each for each in items_of(node.log) if each in kept or not bundles):
            path = Path(log.path)
            files = kept.get(log, LOCAL)
            if (text := tail_of(path, 0.0, files) or tail_of(path, None, files)) is not None:
                texts.append((node.name, text))
    found = {}
    for name, logs in by_key(texts).items():
        # lines of the level TRC contain payloads
        lines = [
            it
            for each in logs
            for it in each.split("\n")
            if contains(it, error) and not re.search(r"\bTRC\b|<<-|->>", it)
        ]
        found[name] = [""] * len(lines[:-1]) + [CLIENT_DATA.sub("…", mask(it), 1)[:300] for it in lines[-1:]]
    return found
