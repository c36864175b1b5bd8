"""``run --watch --capture``: a bundle for each new root cause, taken while the fault is still there."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from symphony_doctor.common.errors import DoctorError, InputError
from symphony_doctor.formats.patterns import lazy_pattern
from symphony_doctor.formats.secrets.redaction import Secrets
from symphony_doctor.model.finding import Severity
from symphony_doctor.model.report import Report
from symphony_doctor.model.sizes import format_size
from symphony_doctor.output.terminal.output import os_error_message
from symphony_doctor.sources.request import Request
from symphony_doctor.workflows.bundle import BundleOptions, make_bundle
from symphony_doctor.workflows.diagnose import write

BUNDLE: Final = "bundle.tar.gz"
HEALTHY: Final = "last-healthy.json"
TRIGGER: Final = "report.json"

_MAX_BUNDLE_BYTES: Final = 64 * 1024 * 1024
_RESERVE_SHARE: Final = 0.05
_MAX_RESERVE_BYTES: Final = 5 * 1024**3
"""Bytes that stay free on a large disk, in place of its share ``_RESERVE_SHARE``."""

_QUIET_SECONDS: Final = 300.0
"""Seconds in which a cause that returns is not captured again: it would displace the first capture."""

_FOLDER_NAME: Final = lazy_pattern(r"capture-\d{8}T\d{6}Z-\w+")


class Capturer:
    """Writes captures to a directory, and keeps the newest ``keep`` of them."""

    def __init__(self, directory: Path, keep: int, request: Request, secrets: Secrets) -> None:
        """Create the directory, in which the newest ``keep`` captures stay. Raises ``InputError``."""
        try:
            directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        except OSError as error:
            raise InputError(f"--capture: {directory}: {os_error_message(error)}") from None
        self._directory = directory
        self._keep = keep
        self._request = request
        self._secrets = secrets
        self._last_healthy: Report | None = None
        """saved with each capture, for comparison"""
        self._seen_at: dict[str, float] = {}
        """when each recent root cause was last reported, in Unix seconds, by the id of its finding"""

    async def consider(self, report: Report) -> str:
        """Save a bundle and the report if the report has a new root cause above the severity info.

        A cause is new again after it was absent for ``_QUIET_SECONDS``. Return a sentence on its success or failure, or
        an empty string if no cause is new.
        """
        now = report.generated_at
        causes = [root for root in report.roots if root.severity > Severity.INFO]
        new_causes = [cause for cause in causes if cause.id not in self._seen_at]
        self._remember_causes([cause.id for cause in causes], now)
        if report.is_healthy:
            self._last_healthy = report
        if not new_causes:
            return ""

        folder = self._directory / f"capture-{datetime.fromtimestamp(now, UTC):%Y%m%dT%H%M%SZ}-{new_causes[0].code}"
        return await self._try_capture(folder, report)

    async def _try_capture(self, folder: Path, report: Report) -> str:
        """Save a bundle and the report to ``folder``. Return a sentence that reports the success or the failure."""
        try:
            await self._capture(folder, report)
        except OSError as error:
            return f"Not captured: {os_error_message(error)}"
        except DoctorError as error:
            return f"Not captured: {error}"
        return f"Captured {folder}"

    def _remember_causes(self, cause_ids: list[str], now: float) -> None:
        """Note that these causes were seen now, and forget those that have been absent for ``_QUIET_SECONDS``."""
        self._seen_at = {
            cause_id: seen_at for cause_id, seen_at in self._seen_at.items() if now - seen_at < _QUIET_SECONDS
        }
        for cause_id in cause_ids:
            self._seen_at[cause_id] = now

    async def _capture(self, folder: Path, report: Report) -> None:
        """Write a bundle, the report and the last healthy report to a new folder, then remove old captures."""
        room = self._require_room()
        with _new_folder(folder):
            # a third for each file: neither report is larger than the bundle's content
            options = BundleOptions(limit=min(_MAX_BUNDLE_BYTES, room // 3))
            await make_bundle(replace(self._request, samples=1), folder / BUNDLE, options)
            write(report, self._secrets, format_="json", output=folder / TRIGGER)
            if self._last_healthy is not None:
                write(self._last_healthy, self._secrets, format_="json", output=folder / HEALTHY)
            self._require_room()
        self._remove_old(folder)

    def _require_room(self) -> int:
        """Return the free bytes beyond a reserve that captures must not use. Raises ``InputError`` without any."""
        disk = shutil.disk_usage(self._directory)
        room = disk.free - int(min(_RESERVE_SHARE * disk.total, _MAX_RESERVE_BYTES))
        if room <= 0:
            raise InputError(f"only {format_size(disk.free)} are free in {self._directory}")
        return room

    def _remove_old(self, newest: Path) -> None:
        """Remove the oldest captures, so that ``keep`` remain together with the ``newest``."""
        older = [path for path in self._directory.iterdir() if path != newest and _is_capture(path)]
        # the names sort by time
        older.sort(reverse=True)
        for folder in older[self._keep - 1 :]:
            _remove_capture(folder)


def _is_capture(path: Path) -> bool:
    if not _FOLDER_NAME.fullmatch(path.name) or path.is_symlink():
        return False
    return (path / BUNDLE).exists()


@contextmanager
def _new_folder(folder: Path) -> Iterator[None]:
    """Create the folder of a capture, and remove it unless the block succeeds."""
    folder.mkdir(mode=0o700)
    try:
        yield
    except BaseException:
        _remove_capture(folder)
        raise


def _remove_capture(folder: Path) -> None:
    """Remove the files of a capture. Other files stay, and so does their folder."""
    for name in (BUNDLE, HEALTHY, TRIGGER):
        (folder / name).unlink(missing_ok=True)
    if not any(folder.iterdir()):
        folder.rmdir()
