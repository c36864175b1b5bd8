"""Finds the error in a pasted traceback or log: of Python, Java, JavaScript, .NET, Go, Rust or Ruby."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from itertools import accumulate
from typing import Final

from msgspec.structs import asdict, replace

from symphony_doctor.diagnosis.why.complaint import MAX_ERROR_CHARACTERS, Complaint
from symphony_doctor.diagnosis.why.pasted_secrets import without_secrets
from symphony_doctor.formats.nats.known_errors import known_error, known_errors
from symphony_doctor.formats.patterns import lazy_pattern

_MAX_COMPARED_CHARACTERS: Final = 250_000
"""Characters of distinct exceptions, and then of messages, that are compared with the known errors."""

_OVERLAP_CHARACTERS: Final = 500
"""Characters that two parts of a very long line share, so that one of them has the whole error."""

_COLOR: Final = lazy_pattern(r"\x1b\[[0-9;]*m")
_ESCAPED_FRAME: Final = lazy_pattern(r"(?:\\n|#012)(?:\\t|#011| )+(?:at |File |/)")
_ESCAPES: Final = {"\\r": "", "\\n": "\n", "\\t": "\t", '\\"': '"', "#012": "\n", "#011": "\t"}
_END_OF_NAME: Final = r"(?:Error|Exception)(?: \[\w+\])?(?::|$)"
_EXCEPTION: Final = lazy_pattern(rf"{_END_OF_NAME}(?! undefined\b)|Caused by:|panic:")
_LIBRARY_ERROR: Final = lazy_pattern(r"\bnats: |-ERR ")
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
    """Return the ``given`` complaint with the error from a pasted text, which can be a whole traceback or log.

    A short text without a stack is taken whole if it is one message, or a known error that a terminal has wrapped.
    Otherwise the error is the first of these that exists: the line with the most specific known error, the whole of a
    short text without a stack, the last exception, the last line. Names of streams or buckets that only the other
    exceptions contain are added too.
    """
    lines = _lines_of(pasted)
    # a message is a line that is neither a stack frame nor source code
    message_indexes = list(_message_indexes(lines))
    messages = [lines[index] for index in message_indexes]
    candidates = messages or lines
    words = " ".join(candidates).split()
    whole_text = " ".join(words)
    has_stack = len(candidates) < len(lines)
    is_short_without_stack = not has_stack and len(whole_text) <= MAX_ERROR_CHARACTERS
    if is_short_without_stack and _is_single_error(messages, whole_text):
        return replace(given, error=whole_text)

    # of a huge text, only the end is compared with the known errors
    distinct_lines = _distinct_parts(candidates)
    last_lines = _tail(distinct_lines)
    exceptions = _last_exceptions(distinct_lines)
    all_with_stack = _exceptions_with_stack(lines, message_indexes)
    exceptions_with_stack = _tail(_distinct_parts(all_with_stack))
    error = _line_with_known_error(exceptions_with_stack, exceptions, last_lines)
    if not error:
        error = whole_text if is_short_without_stack else _last_exception_or_line(exceptions, distinct_lines)
    complaint = _with_names_of_wrappers(given, error, exceptions)
    return replace(complaint, error=error)


def _is_single_error(messages: list[str], whole_text: str) -> bool:
    """Tell whether a short text is one error: it has at most one message, or its joined lines are a known error.

    A terminal wraps a long error into several lines, which look like several messages until they are joined.
    """
    return len(messages) <= 1 or bool(known_error(whole_text))


def _last_exceptions(lines: list[str]) -> Sequence[str]:
    """Return the lines that name an exception; of very many, only the last ones."""
    return _tail([line for line in lines if _EXCEPTION.search(line)])


def _last_exception_or_line(exceptions: Sequence[str], lines: Sequence[str]) -> str:
    """Return the best guess for the error in a text without a known one: its last exception, else its last line."""
    return exceptions[-1] if exceptions else lines[-1]


def _line_with_known_error(
    exceptions_with_stack: Sequence[str], exceptions: Sequence[str], lines: Sequence[str]
) -> str:
    """Choose a known error: from the exceptions with a stack, else from all exceptions, else from all lines.

    Return its line, or an empty text. A timeout or a failed connection gives way to a line that explains it.
    """
    for candidates in (exceptions_with_stack, exceptions):
        if exception := _most_specific(candidates):
            return _underlying_error(exception, lines)
    return _most_specific(lines)


def _lines_of(pasted: str) -> list[str]:
    """Mask the secrets in a text and split it into lines, even if a log has escaped or a shell has joined them."""
    text = without_secrets(_COLOR.sub("", pasted))
    if _ESCAPED_FRAME.search(text):
        for escape, character in _ESCAPES.items():
            text = text.replace(escape, character)
    is_one_line = "\n" not in text.strip()
    if is_one_line and (_PYTHON_FRAME.search(text) or _CALL.search(text)):
        # start a line at each frame, heading and exception
        text = _CALL.sub("\n\tat frame\n", text)
        text = re.sub(rf" (?={_PYTHON_HEADING})", "\n", text)
        text = re.sub(rf" (?={_PYTHON_FRAME.pattern}|[\w.$]{{0,200}}{_END_OF_NAME})(?<!: )", "\n", text)
    return [line.rstrip() for line in text.splitlines() if line.strip()]


def _message_indexes(lines: Sequence[str]) -> Iterator[int]:
    """Yield the index of each line of a traceback or log that is neither a stack frame nor quoted source code.

    Source code would mislead: its variables look like the names of streams or buckets.
    """
    # where the latest Python frame begins, while its source code can still follow
    frame_column = None
    frame_index = 0
    for index, line in enumerate(lines):
        if frame := _PYTHON_FRAME.search(line):
            frame_column = frame.start()
            frame_index = index
            continue
        if frame_column is not None:
            if _is_python_source(line, frame_column, follows_frame=index == frame_index + 1):
                continue
            frame_column = None
        if not _is_part_of_other_stack(lines, index):
            yield index


def _is_python_source(line: str, frame_column: int, *, follows_frame: bool) -> bool:
    """Tell whether a line below a Python stack frame, which begins at ``frame_column``, is quoted source code.

    Source code is indented further than its frame. That is measured from the frame's column, because a log can put a
    prefix before each line. A chat program removes indentation, so the line right after the frame counts too, unless
    it names an exception.
    """
    is_indented = not line[frame_column : frame_column + 2].strip()
    return is_indented or (follows_frame and not _EXCEPTION.search(line))


def _is_part_of_other_stack(lines: Sequence[str], index: int) -> bool:
    """Tell whether a line is a stack frame of another language than Python, source code, or a marker below code.

    Source code is recognised by the line below it, such as ``~~^^`` or Go's ``file.go:12``.
    """
    line = lines[index]
    is_source = index + 1 < len(lines) and _is_below_source(lines[index + 1])
    return bool(is_source or _FRAME.search(line) or _is_below_source(line))


def _exceptions_with_stack(lines: Sequence[str], message_indexes: Sequence[int]) -> list[str]:
    """Return the exceptions that have a stack. A library also logs errors from which it recovers, but without one.

    ``message_indexes`` are the positions of the ``lines`` that are not part of a stack.
    """
    stack_indexes = set(range(len(lines))).difference(message_indexes)
    is_python = any(_PYTHON_FRAME.search(line) for line in lines)
    # only Python prints the stack before its exception
    offset = -1 if is_python else 1
    beside_stack = [lines[index] for index in message_indexes if index + offset in stack_indexes]
    return [line for line in beside_stack if _EXCEPTION.search(line)]


def _underlying_error(exception_line: str, lines: Sequence[str]) -> str:
    """Return ``exception_line``. For a timeout or a failed connection, prefer a more specific one of ``lines``."""
    error = known_error(exception_line)
    # timeouts and failed connections are the transient errors that a login can cause
    if error is None or not (error.is_transient and error.concerns("login")):
        return exception_line
    reasons = [line for line in lines if _EXCEPTION.search(line) or _LIBRARY_ERROR.search(line)]
    if _TIMEOUT.search(exception_line):
        # an earlier timeout does not explain a later one
        reasons = [line for line in reasons if not _TIMEOUT.search(line)]
    return _most_specific([*reasons, exception_line])


def _is_below_source(line: str) -> bool:
    """Tell whether the line above this one is code: this is a marker such as ``~~^^``, or Go's ``file.go:12``."""
    # the search for substrings spares most lines the slower pattern
    return ("^" in line or ".go:" in line) and bool(_BELOW_SOURCE.search(line[-MAX_ERROR_CHARACTERS:]))


def _tail(lines: Sequence[str]) -> Sequence[str]:
    """Return the last lines, up to ``_MAX_COMPARED_CHARACTERS`` characters."""
    totals = accumulate(map(len, reversed(lines)))
    count = sum(1 for total in totals if total <= _MAX_COMPARED_CHARACTERS)
    return lines[len(lines) - count :]


def _distinct_parts(lines: Sequence[str]) -> list[str]:
    """Return the lines with single spaces and without duplicates, of which the last stays.

    A line above ``MAX_ERROR_CHARACTERS`` characters is cut into overlapping parts, so that one of them has the whole
    error.
    """
    parts = []
    for line in lines:
        text = " ".join(line.split())
        starts = range(0, max(1, len(text) - _OVERLAP_CHARACTERS), MAX_ERROR_CHARACTERS - _OVERLAP_CHARACTERS)
        parts += [text[start : start + MAX_ERROR_CHARACTERS] for start in starts]
    last_first = dict.fromkeys(reversed(parts))
    return list(reversed(last_first))


def _most_specific(lines: Sequence[str]) -> str:
    """Return the line with the most specific known error, the last if several tie; empty without one.

    ``known_errors`` lists the most specific first. Routine errors, which working clients get too, come after all
    others.
    """
    best_line = ""
    best_rank = None
    for line in lines:
        error = known_error(line)
        if error is None:
            continue
        rank = (error.is_routine, known_errors().index(error))
        if best_rank is None or rank <= best_rank:
            best_line = line
            best_rank = rank
    return best_line


def _with_names_of_wrappers(given: Complaint, error: str, exceptions: Sequence[str]) -> Complaint:
    """Return the ``given`` complaint with the names of streams, buckets and the like from a chain of ``exceptions``.

    A program often wraps the library's error in an exception of its own, such as "cannot open bucket orders".
    ``error`` is the line that was chosen as the error. A field that this line can fill is left as it is, because a
    later step fills it from there.
    """
    from_error = given.with_names_in(error)
    from_chain = from_error
    for line in exceptions:
        from_chain = from_chain.with_names_in(line)
    added = {kind: name for kind, name in asdict(from_chain).items() if not getattr(from_error, kind)}
    if from_chain.stream:
        # a known stream already determines the bucket
        added.pop("bucket", None)
    return replace(given, **added)
