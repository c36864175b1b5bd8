"""The entry point: handles signals from the start, also while the command line is imported."""

import os
import signal
import sys
from types import FrameType

INTERRUPTED = 130
_SIGNAL_STATUS = 128

_GARBAGE_THRESHOLD_OBJECTS = 100_000
"""New objects between two garbage collections. Nearly all objects of a run live until its end, so few are worthwhile.
"""

_MAX_BLOCKED_SECONDS = 0.5
"""Seconds in which the event loop can act on a termination between two of its steps."""


def main() -> None:
    """Import the command line and run it. Work that can hang runs in daemon threads, which do not delay the exit.

    The imports are slow, so they are inside the block that turns Ctrl-C into one line instead of a traceback.
    """
    try:
        _configure_interpreter()
        from symphony_doctor.cli.main import main as run  # noqa: PLC0415 - the slow import
        from symphony_doctor.model.offers import launched_by  # noqa: PLC0415
        from symphony_doctor.output.terminal.launcher import HANDOVER_OPTION, find_launcher  # noqa: PLC0415

        _handle_termination_signals()
        # how the user has started the doctor, so that the commands which it suggests are written the same way
        launcher = find_launcher(os.environ)
        # a doctor that starts itself again through sudo hands its state over in the first argument
        is_handover = len(sys.argv) > 1 and sys.argv[1].startswith(HANDOVER_OPTION)
        if is_handover:
            from symphony_doctor.output.terminal.elevation import take_over  # noqa: PLC0415

            handover_argument = sys.argv.pop(1)
            launcher = take_over(handover_argument, launcher)
        with launched_by(launcher):
            run()
    except KeyboardInterrupt:
        # during the imports, or while the command line handled an earlier interrupt
        signal.signal(signal.SIGINT, signal.SIG_IGN)
        sys.stderr.write("symphony-doctor: interrupted\n")
        sys.exit(INTERRUPTED)
    finally:
        # the exit takes no time, and a traceback of an interrupt during it would help nobody
        signal.signal(signal.SIGINT, signal.SIG_IGN)


def _configure_interpreter() -> None:
    """Make garbage collections rare, and write no bytecode as root into the installation of the user who ran sudo."""
    import gc  # noqa: PLC0415 - an interrupt is handled from here on

    gc.set_threshold(_GARBAGE_THRESHOLD_OBJECTS)
    is_root_by_sudo = "SUDO_UID" in os.environ and os.geteuid() == 0
    if is_root_by_sudo and _is_installed_by(os.environ["SUDO_UID"]):
        # the user could not upgrade or remove an installation with directories of root
        sys.dont_write_bytecode = True


def _handle_termination_signals() -> None:
    """Let SIGTERM and SIGHUP end the doctor in an orderly way, unless they are ignored or have a handler."""
    from symphony_doctor.output.terminal.hangup import discard_terminal_output  # noqa: PLC0415

    def hang_up(number: int, frame: FrameType | None) -> None:
        discard_terminal_output()
        _terminate(number, frame)

    for number, handler in ((signal.SIGTERM, _terminate), (signal.SIGHUP, hang_up)):
        if signal.getsignal(number) is signal.SIG_DFL:
            signal.signal(number, handler)


def _is_installed_by(user_id: str) -> bool:
    """Tell whether this file belongs to a user other than root who has this numeric id."""
    # the modules of the executable file are in an archive
    return user_id != "0" and os.path.exists(__file__) and str(os.stat(__file__).st_uid) == user_id  # noqa: PTH110, PTH116 - no import


def _terminate(number: int, _frame: FrameType | None) -> None:
    """Handle SIGTERM or SIGHUP by raising ``SystemExit``, so that all cleanup runs. Another SIGTERM kills at once.

    If an event loop runs, the exit is raised between two of its callbacks, or after half a second if it is blocked.
    """
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    # both the terminal and the shell report a hangup
    signal.signal(signal.SIGHUP, signal.SIG_IGN)
    # an import is not safe here, and without asyncio there is no loop
    get_running_loop = getattr(sys.modules.get("asyncio"), "_get_running_loop", None)
    loop = get_running_loop() if get_running_loop else None
    if loop is None:
        raise SystemExit(_SIGNAL_STATUS + number)
    is_exiting = False

    def exit_once(*_: object) -> None:
        nonlocal is_exiting
        if not is_exiting:
            is_exiting = True
            signal.setitimer(signal.ITIMER_REAL, 0)  # cancel the alarm
            # all tasks are cancelled at once, and some then fail on a connection that another has closed
            loop.set_exception_handler(lambda *_: None)
            raise SystemExit(_SIGNAL_STATUS + number)

    # An exit that this handler raises could drop the wakeup of a task, for which asyncio then waits forever, or be
    # swallowed by a finalizer. So the loop raises it. The alarm is for a loop that is blocked, as at a prompt.
    signal.signal(signal.SIGALRM, exit_once)
    signal.setitimer(signal.ITIMER_REAL, _MAX_BLOCKED_SECONDS)
    loop.call_soon_threadsafe(exit_once)
