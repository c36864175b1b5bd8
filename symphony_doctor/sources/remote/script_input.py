"""Passes a script to the sh of another host through its input, and not on the command line.

sshd hands the command line to the user's login shell. csh and fish read backslashes, exclamation marks and line breaks
otherwise than sh, and the kernel limits the line to 128 KiB. So that line only starts ``READ_SCRIPT``.
"""

from __future__ import annotations

import os
import re
from typing import Final

_SEPARATOR: Final = "symphony-doctor-input"

READ_SCRIPT: Final = (
    f'line=; until [ "$line" = {_SEPARATOR} ]; do IFS= read -r line || exit; done; '
    'IFS= read -r line || exit; eval "$(printf %b "$line")"'
)
"""Runs the script in ``script_lines``, and leaves the rest of the input to it.

It skips what precedes them, such as a password that sudo has not read. A script that is cut off does not run.
"""


def script_lines(script: str) -> bytes:
    """Return the input that makes ``READ_SCRIPT`` run a script. Raises ``ValueError``, as a local start does."""
    if "\0" in script:
        raise ValueError("embedded null byte")
    # one line of printable ASCII, because some shells read other bytes according to the locale
    line = re.sub(rb"[^ -~]|\\", lambda match: rb"\0%03o" % ord(match[0]), os.fsencode(script))
    return f"{_SEPARATOR}\n".encode() + line + b"\n"
