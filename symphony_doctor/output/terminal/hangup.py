"""The output of a command whose terminal is gone."""

import os
import stat
from contextlib import suppress

_OUTPUTS = (1, 2)


def discard_terminal_output() -> None:
    """Discard all output that does not go to a file. After a hangup, a failed write would end the cleanup."""
    for descriptor in _OUTPUTS:
        with suppress(OSError):
            if not stat.S_ISREG(os.fstat(descriptor).st_mode):
                nowhere = os.open(os.devnull, os.O_WRONLY)
                os.dup2(nowhere, descriptor)
                os.close(nowhere)
