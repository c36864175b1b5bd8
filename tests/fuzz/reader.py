"""What a reader of the doctor promises: a value, or one of its own errors in a few words; whatever it reads."""

from __future__ import annotations

import atexit
import shutil
import tempfile
from collections.abc import Callable
from dataclasses import dataclass
from functools import cache
from pathlib import Path

from symphony_doctor.cli.exit_status import redact_message
from symphony_doctor.formats.secrets.redaction import Secrets


@dataclass(frozen=True, slots=True)
class Reader:
    """``read`` takes bytes as the doctor does, and raises one of ``refusals`` where they are not what they should be.

    ``samples`` are sound ones.
    """

    read: Callable[[bytes], object]
    refusals: tuple[type[Exception], ...]
    samples: Callable[[], tuple[bytes, ...]]

    def keeps_its_promise(self, data: bytes) -> None:
        """Read it; anything but a value or a refusal in words comes out as it is."""
        assert self._outcome(data)

    def _outcome(self, data: bytes) -> str:
        try:
            self.read(data)
        except self.refusals as refusal:
            return redact_message(str(refusal)).strip()
        return "a value"


def secrets() -> Secrets:
    """Return the registry of a run; with a fixed key, so that the same input makes the same run."""
    return Secrets(bytes(32))


@cache
def folder() -> Path:
    """Return a folder of this process, for what is read by its path; it goes when the process ends."""
    path = Path(tempfile.mkdtemp(prefix="fuzz-readers-"))
    atexit.register(shutil.rmtree, path, ignore_errors=True)
    return path


def written(data: bytes, name: str) -> Path:
    """Write a file into the folder."""
    path = folder() / name
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(data)
    return path
