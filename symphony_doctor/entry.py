"""The entry point: handles signals from the start, also while the command line is imported."""

import signal
import sys
from types import FrameType

INTERRUPTED = 130
TERMINATED = 143

_GARBAGE_AFTER = 100_000
"""New objects between two searches for garbage: nearly all that a run makes lives until its end."""


def main() -> None:
    """Import the command line and run it. Work that can hang runs in daemon threads, which do not delay the exit."""
    try:
        import gc  # noqa: PLC0415 - an interrupt is handled from here on

        gc.set_threshold(_GARBAGE_AFTER)
        from symphony_doctor.cli.main import main as run  # noqa: PLC0415 - the slow import

        if signal.getsignal(signal.SIGTERM) is signal.SIG_DFL:
            signal.signal(signal.SIGTERM, _terminate)
        run()
    except KeyboardInterrupt:
        # during the imports, or while the command line handled an earlier interrupt
        signal.signal(signal.SIGINT, signal.SIG_IGN)
        sys.stderr.write("symphony-doctor: interrupted\n")
        sys.exit(INTERRUPTED)
    finally:
        # what is left takes no time, and a traceback of it would help nobody
        signal.signal(signal.SIGINT, signal.SIG_IGN)


def _terminate(_number: int, _frame: FrameType | None) -> None:
    """End as an error does, so that what is open is put away; the second time at once."""
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    raise SystemExit(TERMINATED)
