"""The entry point: handles signals from the start, also while the command line is imported."""

import os
import signal
import sys
from types import FrameType

INTERRUPTED = 130
_SIGNAL_STATUS = 128

_GARBAGE_AFTER = 100_000
"""New objects between two searches for garbage: nearly all that a run makes lives until its end."""

_BLOCKED_AFTER = 0.5
"""Seconds in which the event loop can act on a termination between two of its steps."""


def main() -> None:
    """Import the command line and run it. Work that can hang runs in daemon threads, which do not delay the exit."""
    try:
        import gc  # noqa: PLC0415 - an interrupt is handled from here on

        gc.set_threshold(_GARBAGE_AFTER)
        if "SUDO_UID" in os.environ and os.geteuid() == 0 and _is_installed_by(os.environ["SUDO_UID"]):
            # the user could not upgrade or remove an installation with directories of root
            sys.dont_write_bytecode = True
        from symphony_doctor.cli.main import main as run  # noqa: PLC0415 - the slow import
        from symphony_doctor.console.hangup import discard_terminal_output  # noqa: PLC0415
        from symphony_doctor.console.launcher import HANDOVER_OPTION, find_launcher  # noqa: PLC0415
        from symphony_doctor.model.offers import launched_by  # noqa: PLC0415

        def hang_up(number: int, frame: FrameType | None) -> None:
            discard_terminal_output()
            _terminate(number, frame)

        for number, handler in ((signal.SIGTERM, _terminate), (signal.SIGHUP, hang_up)):
            if signal.getsignal(number) is signal.SIG_DFL:
                signal.signal(number, handler)
        launcher = find_launcher(os.environ)
        if sys.argv[1:] and sys.argv[1].startswith(HANDOVER_OPTION):
            from symphony_doctor.console.elevation import take_over  # noqa: PLC0415

            launcher = take_over(sys.argv.pop(1), launcher)
        with launched_by(launcher):
            run()
    except KeyboardInterrupt:
        # during the imports, or while the command line handled an earlier interrupt
        signal.signal(signal.SIGINT, signal.SIG_IGN)
        sys.stderr.write("symphony-doctor: interrupted\n")
        sys.exit(INTERRUPTED)
    finally:
        # what is left takes no time, and a traceback of it would help nobody
        signal.signal(signal.SIGINT, signal.SIG_IGN)


def _is_installed_by(user_id: str) -> bool:
    # the modules of the executable file are in an archive
    return user_id != "0" and os.path.exists(__file__) and str(os.stat(__file__).st_uid) == user_id  # noqa: PTH110, PTH116 - no import


def _terminate(number: int, _frame: FrameType | None) -> None:
    """End as an error does, so that what is open is put away; after another SIGTERM at once."""
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    # both the terminal and the shell report a hangup
    signal.signal(signal.SIGHUP, signal.SIG_IGN)
    # an import is not safe here, and without asyncio there is no loop
    running_loop = getattr(sys.modules.get("asyncio"), "_get_running_loop", None)
    loop = running_loop() if running_loop else None
    if loop is None:
        raise SystemExit(_SIGNAL_STATUS + number)
    has_left = False

    def leave(*_: object) -> None:
        nonlocal has_left
        if not has_left:
            has_left = True
            signal.setitimer(signal.ITIMER_REAL, 0)
            # all tasks are cancelled at once, and some then fail on a connection that another has closed
            loop.set_exception_handler(lambda *_: None)
            raise SystemExit(_SIGNAL_STATUS + number)

    # Raised at once, it could drop the wakeup of a task, for which asyncio then waits forever, or be swallowed by a
    # finalizer. The alarm is for a loop that is blocked, as at a prompt.
    signal.signal(signal.SIGALRM, leave)
    signal.setitimer(signal.ITIMER_REAL, _BLOCKED_AFTER)
    loop.call_soon_threadsafe(leave)
