"""Calls of docker and kubectl, with a timeout and a limit on the size of the output."""

from __future__ import annotations

import os
import signal
import subprocess
from collections.abc import Mapping
from typing import Final

from msgspec import Struct

from symphony_doctor.sources.child_environment import child_environment

SECONDS: Final = 10.0
"""Timeout of one call. A daemon that hangs counts as absent."""

MAX_OUTPUT_BYTES: Final = 64 * 1024 * 1024


class ProgramOutput(Struct, frozen=True):
    """What a program printed, and the status with which it ended."""

    status: int
    output: bytes
    errors: str


def ask(
    program: str, arguments: tuple[str, ...], environment: Mapping[str, str], title: str, most: int = MAX_OUTPUT_BYTES
) -> ProgramOutput | str:
    """Run a program, and return its exit status and output.

    Return an error message instead if it cannot start, takes too long, or prints more than ``most`` bytes. The
    message calls the program ``title``.
    """
    try:
        process = subprocess.Popen(
            [program, *arguments],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            env=child_environment(environment),
            start_new_session=True,
        )
    except OSError as error:
        return f"cannot run {title}: {(error.strerror or 'unknown error').lower()}"
    with process:
        try:
            output, errors = process.communicate(timeout=SECONDS)
        except subprocess.TimeoutExpired:
            return f"{title} did not respond within {SECONDS:g} s"
        finally:
            if process.returncode is None:
                # kill the whole group, because docker's plugins would outlive it
                os.killpg(process.pid, signal.SIGKILL)
    if len(output) > most:
        return f"{title} returned more than {most:,} bytes"
    return ProgramOutput(process.returncode, output, errors.decode("utf-8", "replace"))
