"""``run --watch --capture``: a bundle for each new root cause, taken while the fault is still there."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from symphony_doctor.console.output import os_error_message
from symphony_doctor.errors import DoctorError, InputError
from symphony_doctor.formats.patterns import lazy_pattern
from symphony_doctor.model.finding import Severity
from symphony_doctor.model.report import Report
from symphony_doctor.model.sizes import size_words
from symphony_doctor.secrets.redaction import Secrets
from symphony_doctor.sources.request import Request
from symphony_doctor.workflows.bundle import BundleOptions, make_bundle
from symphony_doctor.workflows.diagnose import write

BUNDLE: Final = "bundle.tar.gz"
HEALTHY: Final = "last-healthy.json"
TRIGGER: Final = "report.json"

_LARGEST: Final = 64 * 1024 * 1024
_RESERVE: Final = 0.05
_MAX_RESERVE: Final = 5 * 1024**3
"""Bytes that stay free on a large disk, in place of its share ``_RESERVE``."""

_QUIET: Final = 300.0
"""Seconds in which a cause that returns is not captured again: it would displace the first capture."""

_NAME: Final = lazy_pattern(r"capture-\d{8}T\d{6}Z-\w+")


class Capturer:
    """Writes captures to a directory, and keeps the newest ``keep`` of them."""

    def __init__(self, directory: Path, keep: int, request: Request, secrets: Secrets) -> None:
        """Create the directory. Raises ``InputError``."""
        try:
            directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        except OSError as error:
            raise InputError(f"--capture: {directory}: {os_error_message(error)}") from None
        self._directory = directory
        self._keep = keep
        self._request = request
        self._secrets = secrets
        self._healthy: Report | None = None
        self._seen_at: dict[str, float] = {}

    async def consider(self, report: Report) -> str:
        """Capture if a report has a new root cause. Return a sentence about it, also if that fails; else nothing."""
        now = report.generated_at
        causes = [each for each in report.roots if each.severity > Severity.INFO]
        new = [each for each in causes if each.id not in self._seen_at]
        self._seen_at = {id_: at for id_, at in self._seen_at.items() if now - at < _QUIET}
        self._seen_at |= {each.id: now for each in causes}
        if report.is_healthy:
            self._healthy = report
        if not new:
            return ""
        folder = self._directory / f"capture-{datetime.fromtimestamp(now, UTC):%Y%m%dT%H%M%SZ}-{new[0].code}"
        try:
            await self._capture(folder, report)
        except (OSError, DoctorError) as error:
            return f"Not captured: {os_error_message(error) if isinstance(error, OSError) else error}"
        return f"Captured {folder}"

    async def _capture(self, folder: Path, report: Report) -> None:
        room = self._require_room()
        with _new_folder(folder):
            # a third for each file: neither report is larger than the bundle's content
            options = BundleOptions(min(_LARGEST, room // 3))
            await make_bundle(replace(self._request, samples=1), folder / BUNDLE, options)
            for name, each in ((TRIGGER, report), (HEALTHY, self._healthy)):
                if each is not None:
                    write(each, self._secrets, format_="json", output=folder / name)
            self._require_room()
        self._remove_old(folder)

    def _require_room(self) -> int:
        """Return the bytes that may be written. Raises ``InputError`` if there are none."""
        disk = shutil.disk_usage(self._directory)
        room = disk.free - int(min(_RESERVE * disk.total, _MAX_RESERVE))
        if room <= 0:
            raise InputError(f"only {size_words(disk.free)} are free in {self._directory}")
        return room

    def _remove_old(self, newest: Path) -> None:
        found = (each for each in self._directory.iterdir() if _NAME.fullmatch(each.name) and each != newest)
        captures = sorted((each for each in found if not each.is_symlink() and (each / BUNDLE).exists()), reverse=True)
        for old in captures[self._keep - 1 :]:
            _remove(old)


@contextmanager
def _new_folder(folder: Path) -> Iterator[None]:
    """Create the folder of a capture, and remove it unless the block succeeds."""
    folder.mkdir(mode=0o700)
    try:
        yield
    except BaseException:
        _remove(folder)
        raise


def _remove(folder: Path) -> None:
    """Remove a capture. Files that somebody has added stay, with their folder."""
    for name in (BUNDLE, HEALTHY, TRIGGER):
        (folder / name).unlink(missing_ok=True)
    if not any(folder.iterdir()):
        folder.rmdir()
