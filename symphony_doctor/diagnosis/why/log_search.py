"""Searches the end of each node's log for a text."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping
from functools import cache
from pathlib import Path

from symphony_doctor.diagnosis.why.complaint import Complaint
from symphony_doctor.formats.logs.complaints import CLIENT_DATA, read_complaint
from symphony_doctor.formats.logs.wrappers import unwrap
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.log import Log
from symphony_doctor.model.lookup import by_key, items_of
from symphony_doctor.sources.files.file_system import LOCAL, LogFiles
from symphony_doctor.sources.logs.parts import tail_of
from symphony_doctor.sources.nats.connection import OWN_NAME

_WITHOUT_NUMBERS = str.maketrans("", "", '0123456789\\"')


_MAX_LINE_CHARACTERS = 300

_MIN_WORDS = 3
"""The words that the last part of an error needs, so that it does not match unrelated lines."""


@cache
def searched_phrases(error: str) -> tuple[str, ...]:
    """Return the phrases of an error to search for, in lower case and without numbers.

    The whole text would rarely match, because each program adds its own prefix, time and numbers. So it is split at
    separators such as ": ". The longest phrase counts, and the last too if it has enough words. If no phrase has
    several words, the whole text counts, with its numbers.
    """
    message = unwrap(error)
    # if the text is a warning or an error from a server's log, keep only its message
    if server_line := read_complaint(message):
        _, message = server_line
    parts = re.split(r": |\] |\n|\bdescription=", message)
    phrases = [part.lower().translate(_WITHOUT_NUMBERS).strip(" …'") for part in parts]
    multi_word_phrases = [phrase for phrase in phrases if " " in phrase]
    if not multi_word_phrases:
        return (error.lower(),)
    longest = max(multi_word_phrases, key=_count_letters)
    last = phrases[-1]
    if last != longest and len(last.split()) >= _MIN_WORDS:
        return longest, last
    return (longest,)


def _count_letters(text: str) -> int:
    return sum(1 for character in text if character.isalpha())


def contains(line: str, error: str) -> bool:
    """Tell whether a line contains one of the searched phrases of an error, with or without the line's numbers."""
    lower = line.lower()
    without_numbers = lower.translate(_WITHOUT_NUMBERS)
    return any(phrase in without_numbers or phrase in lower for phrase in searched_phrases(error))


def search(
    complaint: Complaint,
    cluster: Cluster,
    log_files: Mapping[Log, LogFiles],
    bundles: Iterable[Path],
    mask: Callable[[str], str],
) -> dict[str, list[str]]:
    """Return by node name the log lines that contain a complaint's error. A node whose log is unreadable is omitted.

    Only the last line of a node keeps its text, masked and without client data. The others are only counted, and so
    are empty. ``log_files`` has the file access through which the diagnosis read each log, ``bundles`` are saved
    diagnoses with the ends of logs, and ``mask`` hides secrets.
    """
    tails = _tails_in_bundles(bundles) + _tails_on_nodes(cluster, log_files, is_from_bundle=bool(bundles))
    lines_by_node = {}
    for node, texts in by_key(tails).items():
        matches = []
        for text in texts:
            matches += _lines_with_error(text, complaint)
        lines = [""] * len(matches)
        if matches:
            masked_line = mask(matches[-1])
            lines[-1] = CLIENT_DATA.sub("…", masked_line, count=1)[:_MAX_LINE_CHARACTERS]
        lines_by_node[node] = lines
    return lines_by_node


def _lines_with_error(log_text: str, complaint: Complaint) -> list[str]:
    """Return the lines of a log that contain a complaint's error, and can be about its request."""
    return [line for line in log_text.split("\n") if contains(line, complaint.error) and _can_concern(line, complaint)]


def _can_concern(line: str, complaint: Complaint) -> bool:
    """Tell whether a line can be about a complaint: not if it is about the doctor, or a client of another account.

    A protocol trace does not count either, because it can contain a payload.
    """
    is_trace = re.search(r"\bTRC\b|<<-|->>", line)
    client_account = re.search(r' - cid:\d+ - .*"(A[A-Z2-7]{55})/', line)
    is_of_other_account = client_account and complaint.account not in {"", client_account[1]}
    return not (is_trace or is_of_other_account or f":{OWN_NAME}" in line)


def _tails_in_bundles(bundles: Iterable[Path]) -> list[tuple[str, str]]:
    """Return the node name and the text of each log tail in some bundles."""
    tails: list[tuple[str, str]] = []

    def keep_log_tail(file_name: str, content: bytes) -> None:
        if match := re.fullmatch(r"nodes/(.+)/log-tail.*", file_name):
            node = match[1]
            tails.append((node, content.decode("utf-8", "replace")))

    for path in bundles:
        from symphony_doctor.sources.bundle import read_bundle  # noqa: PLC0415 - rarely needed

        read_bundle(path, keep_log_tail)
    return tails


def _tails_on_nodes(
    cluster: Cluster, log_files: Mapping[Log, LogFiles], *, is_from_bundle: bool
) -> list[tuple[str, str]]:
    """Return the node name and the end of each log that can be read, through ``log_files`` or on this machine.

    ``log_files`` has the file access through which the diagnosis read each log. ``is_from_bundle`` means that nodes may
    come from a saved diagnosis, so only the logs in ``log_files`` are read.
    """
    tails = []
    for node in cluster.nodes:
        for log in items_of(node.log):
            if is_from_bundle and log not in log_files:
                continue  # its path is not one of this machine
            path = Path(log.path)
            files = log_files.get(log, LOCAL)
            # with ``since``, more of the log is read, but the result is empty if no line has a timestamp
            text = tail_of(path, since=0.0, files=files)
            if not text:
                text = tail_of(path, since=None, files=files)
            if text is not None:
                tails.append((node.name, text))
    return tails
