"""``symphony-doctor compare``: what became of the findings between two reports."""

from __future__ import annotations

from pathlib import Path

import click

from symphony_doctor.cli.baseline import read_report
from symphony_doctor.cli.options import JSON
from symphony_doctor.cli.user_path import UserPath
from symphony_doctor.output.terminal.output import print_document

_FILE = UserPath()


@click.command("compare")
@click.argument("before", type=_FILE)
@click.argument("after", type=_FILE)
@JSON
def command(before: Path, after: Path, is_json: bool) -> int:
    """Show new, resolved and remaining findings between the reports BEFORE and AFTER.

    Both files are reports from `run --format json`. Findings of a check that is now skipped do not count as resolved.
    Exit status 1 if a finding above info is new or worse.

    \b
    Example:
      symphony-doctor compare monday.json tuesday.json
    """  # noqa: D301 - \b keeps click from joining lines
    from symphony_doctor.output.reports.comparison import compare, comparison_json, list_comparison

    old = read_report(before)
    new = read_report(after)
    comparison = compare(old, new)
    render = comparison_json if is_json else list_comparison
    print_document(render(old, new, comparison))
    return 1 if comparison.is_worse else 0
