"""Help text on reading a value that a report shows as a fingerprint."""

from __future__ import annotations

import shlex
from collections.abc import Iterable
from typing import Final

from symphony_doctor.formats.patterns import lazy_pattern

_FINGERPRINT: Final = lazy_pattern(r"\bsecret:[0-9a-f]{8}\b")
_PLACE: Final = lazy_pattern(r"(?P<file>.+?):(?P<line>\d+)(?::\d+)?")


def fingerprint_help(values: Iterable[tuple[str, str, str]]) -> str | None:
    """Return a sentence with the command that shows the first masked value on its node; ``None`` if none is masked.

    Each of the ``values`` is a node, a place as FILE:LINE:COLUMN, and the text that the report shows.
    """
    for node, where, text in values:
        place = _PLACE.fullmatch(where)
        if place is not None and place["file"].isprintable() and _FINGERPRINT.search(text):
            command = shlex.join(["sed", "-n", f"{place['line']}p", "--", place["file"]])
            return f"Values shown as secret:... are masked. See the first one on {node}: {command}"
    return None
