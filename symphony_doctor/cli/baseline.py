"""``run --baseline``: only the findings that are new or resolved since an earlier report."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

from symphony_doctor.cli.options import Option
from symphony_doctor.cli.user_path import expand_home
from symphony_doctor.common.errors import InputError
from symphony_doctor.formats.position import NOT_JSON
from symphony_doctor.model.evidence import Missing
from symphony_doctor.sources.files.reading import read_text

if TYPE_CHECKING:
    from symphony_doctor.model.report import Report
    from symphony_doctor.output.reports.json_v1 import ReportV1

_LIMIT = 256 * 1024 * 1024
"""Maximum bytes of a report."""


def read_report(path: Path) -> ReportV1:
    """Read a report from `run --format json`. Raises ``InputError`` if it is unreadable or invalid."""
    import msgspec

    from symphony_doctor.output.reports.json_v1 import ReportV1

    text = read_text(path, _LIMIT)
    if isinstance(text, Missing):
        raise InputError(f"{text.why}. Expected a report from `run --format json`")
    try:
        return msgspec.json.decode(text.value, type=ReportV1)
    except NOT_JSON as error:
        raise InputError(f"{path} is not a report of version 1 from `run --format json`: {error}") from None


BASELINE = Option(
    "--baseline",
    # read while the options are parsed, so that an invalid file fails before the diagnosis
    type=lambda text: read_report(Path(expand_home(text))),
    metavar="REPORT",
    help="Show only new and resolved findings since this JSON report.",
)


def narrow(report: Report, baseline: ReportV1 | None) -> Report:
    """Return the report with only the changes since the baseline; the whole report without a baseline."""
    if baseline is None:
        return report
    from symphony_doctor.output.reports.baseline import narrow_to_baseline_changes

    return narrow_to_baseline_changes(report, baseline)
