"""Logs that are the output of a program, in the place of files."""

from __future__ import annotations

import errno
from collections.abc import Sequence
from pathlib import Path

from msgspec import Struct

from symphony_doctor.sources.files.file_system import OpenLog, log_in_memory


class Outputs(Struct, frozen=True):
    """The outputs of programs by their command lines."""

    contents: dict[Path, bytes]

    def prepare_logs(self, paths: Sequence[Path], budget: int) -> None:
        """Do nothing: all of them are in memory."""

    def open_log(self, path: Path) -> OpenLog:
        """Open one of them."""
        content = self.contents.get(path)
        if content is None:
            raise OSError(errno.ENOENT, "no such output", str(path))
        return log_in_memory(content, len(content), list(self.contents).index(path) + 1)
