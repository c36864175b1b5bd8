"""Finds the error in a pasted traceback or log: of Python, Java, JavaScript, .NET, Go, Rust or Ruby."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from itertools import accumulate
from typing import Final

from msgspec.structs import asdict, replace

from symphony_doctor.formats.nats.known_errors import known_error, known_errors
from symphony_doctor.formats.patterns import lazy_pattern
from symphony_doctor.why.complaint import LONGEST, Complaint
from symphony_doctor.why.pasted_secrets import without_secrets

_MAX_COMPARED: Final = 250_000
"""Characters of distinct exceptions, and then of messages, that are compared with the known errors."""

_OVERLAP: Final = 500
"""Characters that two parts of a very long line share, so that one of them has the whole error."""

_COLOR: Final = lazy_pattern(r"\x1b\[[0-9;]*m")
_ESCAPED_FRAME: Final = lazy_pattern(r"(?:\\n|#012)(?:\\t|#011| )+(?:at |File |/)")
_ESCAPES: Final = {"\\r": "", "\\n": "\n", "\\t": "\t", '\\"': '"', "#012": "\n", "#011": "\t"}
_END_OF_NAME: Final = r"(?:Error|Exception)(?: \[\w+\])?(?::|$)"
_EXCEPTION: Final = lazy_pattern(rf"{_END_OF_NAME}(?! undefined\b)|Caused by:|panic:")
_OF_LIBRARY: Final = lazy_pattern(r"\bnats: |-ERR ")
_TIMEOUT: Final = lazy_pattern(r"(?i)time ?out|timed out")
_PYTHON_FRAME: Final = lazy_pattern(r'File "[^"]{1,500}", line [0-9]+')
_PYTHON_HEADING: Final = r"Traceback \(most recent call last\)|The above exception was|During handling of the above"
_CALL: Final = lazy_pattern(
    r"\bat (?:async |new )?[\w.$<>/@`-]{1,500}(?:\(| \((?=[^()]{0,500}:[0-9]+\)))[^()]{0,500}\)"
)
_FRAME: Final = lazy_pattern(
    r"(?:^\s*|\t|\s\s)(?:at \S|\.\.\. [0-9]+ (?:more|common frames))"  # Java, JavaScript, .NET, Rust
    r"|^\s*from \S+:[0-9]+:in "  # Ruby
    r"|^\s+[0-9]+: +(?:0x[0-9a-f]+ - )?[\w<]\S*::"  # Rust
    rf"|\bgoroutine [0-9]+ \[|{_PYTHON_HEADING}"
    r"|^(?:file://)?/\S+:[0-9]+$"  # the head of an error of Node.js
)
_BELOW_SOURCE: Final = lazy_pattern(r"(?:^|\s)~*\^[~^]*$|\.go:[0-9]+ \+0x[0-9a-f]+$|\t\S+\.go:[0-9]+$")


def complaint_of(pasted: str, given: Complaint) -> Complaint:
    """Add the error of a text to the given names. Of a traceback or a log, that is the most specific line."""
    lines = _lines_of(pasted)
    numbers = list(_numbers_of_messages(lines))
    messages = [lines[number] for number in numbers]
    whole = " ".join(" ".join(messages or lines).split())
    is_plain = len(messages) in {0, len(lines)} and len(whole) <= LONGEST
    # a terminal may have wrapped one message
    if is_plain and (len(messages) <= 1 or known_error(whole)):
        return replace(given, error=whole)
    parts = _distinct_parts(messages or lines)
    exceptions = _last([part for part in parts if _EXCEPTION.search(part)])
    thrown = _most_specific(_last(_distinct_parts(_thrown(lines, numbers))))
    error = _explained(thrown or _most_specific(exceptions), _last(parts)) or _most_specific(_last(parts))
    error = error or (whole if is_plain else (exceptions or parts)[-1])
    return replace(_with_names_of_wrappers(given, error, exceptions), error=error)


def _lines_of(pasted: str) -> list[str]:
    """Split a text into lines, also if a log has escaped their ends, or a shell has joined them."""
    text = without_secrets(_COLOR.sub("", pasted))
    if _ESCAPED_FRAME.search(text):
        for escape, character in _ESCAPES.items():
            text = text.replace(escape, character)
    if "\n" not in text.strip() and (_PYTHON_FRAME.search(text) or _CALL.search(text)):
        text = _CALL.sub("\n\tat frame\n", text)
        text = re.sub(rf" (?={_PYTHON_HEADING})", "\n", text)
        text = re.sub(rf" (?={_PYTHON_FRAME.pattern}|[\w.$]{{0,200}}{_END_OF_NAME})(?<!: )", "\n", text)
    return [line.rstrip() for line in text.splitlines() if line.strip()]


def _numbers_of_messages(lines: Sequence[str]) -> Iterator[int]:
    """Yield the index of each line that is neither a frame nor source code, whose names are those of variables."""
    frame_column = None
    frame_number = 0
    for number, line in enumerate(lines):
        if frame := _PYTHON_FRAME.search(line):
            frame_column = frame.start()
            frame_number = number
            continue
        if frame_column is not None:
            # the column also works behind the prefix of a log; a chat removes the indentation
            is_indented = not line[frame_column : frame_column + 2].strip()
            if is_indented or (number == frame_number + 1 and not _EXCEPTION.search(line)):
                continue
            frame_column = None
        is_source = number + 1 < len(lines) and _is_below_source(lines[number + 1])
        if not (is_source or _FRAME.search(line) or _is_below_source(line)):
            yield number


def _thrown(lines: Sequence[str], numbers: Sequence[int]) -> list[str]:
    """Return the exceptions that have a stack. A library also logs errors from which it recovers, but without one."""
    messages = set(numbers)
    # only Python prints the stack before its exception
    step = -1 if any(_PYTHON_FRAME.search(line) for line in lines) else 1
    beside_frames = [number for number in numbers if number + step not in messages and 0 <= number + step < len(lines)]
    return [lines[number] for number in beside_frames if _EXCEPTION.search(lines[number])]


def _explained(thrown: str, lines: Sequence[str]) -> str:
    """Return a thrown error. For a timeout or a failed connection, prefer the reason in the log."""
    known = known_error(thrown)
    if known is None or not (known.is_transient and known.concerns("login")):
        return thrown
    reasons = [line for line in lines if _EXCEPTION.search(line) or _OF_LIBRARY.search(line)]
    if _TIMEOUT.search(thrown):
        # an earlier timeout does not explain a later one
        reasons = [line for line in reasons if not _TIMEOUT.search(line)]
    return _most_specific([*reasons, thrown])


def _is_below_source(line: str) -> bool:
    """Tell whether a line is the marker under a line of source, or the place under a function of Go."""
    return ("^" in line or ".go:" in line) and bool(_BELOW_SOURCE.search(line[-LONGEST:]))


def _last(lines: Sequence[str]) -> Sequence[str]:
    """Return the last lines, up to ``_MAX_COMPARED`` characters."""
    totals = accumulate(map(len, reversed(lines)))
    count = sum(total <= _MAX_COMPARED for total in totals)
    return lines[len(lines) - count :]


def _distinct_parts(lines: Sequence[str]) -> list[str]:
    """Return each line once, at its last place, and a very long line in parts."""
    parts = []
    for line in lines:
        text = " ".join(line.split())
        starts = range(0, max(1, len(text) - _OVERLAP), LONGEST - _OVERLAP)
        parts += [text[start : start + LONGEST] for start in starts]
    return list(dict.fromkeys(reversed(parts)))[::-1]


def _most_specific(lines: Sequence[str]) -> str:
    """Return the line with the most specific known error, or the last of such lines. Routine errors come last."""
    ranked = []
    for number, line in enumerate(lines):
        if known := known_error(line):
            ranked.append((known.is_routine, known_errors().index(known), -number, line))
    return min(ranked)[-1] if ranked else ""


def _with_names_of_wrappers(given: Complaint, error: str, exceptions: Sequence[str]) -> Complaint:
    """Add the names that only the other exceptions of a chain contain, such as the bucket that a program opened."""
    own = found = given.with_names_in(error)
    for line in exceptions:
        found = found.with_names_in(line)
    added = {kind: name for kind, name in asdict(found).items() if not getattr(own, kind)}
    if found.stream:
        added.pop("bucket", None)
    return replace(given, **added)
