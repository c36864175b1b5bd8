"""``symphony-doctor why``: follow one request, and name the first link that fails."""

from __future__ import annotations

import re
import shutil
from pathlib import Path

import click
from msgspec.structs import replace

from symphony_doctor.cli.exit_status import exit_status
from symphony_doctor.cli.option_groups import GroupedCommand
from symphony_doctor.cli.options import JSON, NO_COLOR, Option, OptionSet
from symphony_doctor.cli.request import Target, request_of
from symphony_doctor.cli.target_options import evidence_options
from symphony_doctor.cli.time_options import DURATION
from symphony_doctor.cli.user_path import UserPath
from symphony_doctor.commands.run import FAIL_ON, VERBOSE
from symphony_doctor.console.interrupts import run_interruptible
from symphony_doctor.console.output import is_ascii, is_colored, write_clean
from symphony_doctor.errors import UsageError
from symphony_doctor.formats.secrets.document_texts import Form
from symphony_doctor.model.finding import Severity
from symphony_doctor.reports._words import to_ascii
from symphony_doctor.sources.nats.credentials import creds_file
from symphony_doctor.why.complaint import LONGEST, Complaint
from symphony_doctor.workflows.check_selection import load_checks, not_loaded
from symphony_doctor.workflows.diagnose import new_secrets

_NAMES = {
    "account": "Name or public key of the account.",
    "bucket": "Key-value bucket or object store.",
    "stream": "Stream.",
    "subject": "Subject that the client publishes or subscribes to.",
    "consumer": "Consumer.",
}


_RULE = "It cannot contain spaces, dots, * or >. Servers do not respond to a client that uses such a name"
_RULES = {"account": "Expected a name or a public key", "subject": "It cannot contain spaces or empty parts"}


def _complaint(**options: str | None) -> Complaint:
    names = {key.removeprefix("of_"): name for key, name in options.items() if name is not None}
    for kind, name in names.items():
        pattern = {"account": r".+", "subject": r"[^\s.]+(\.[^\s.]+)*"}.get(kind, r"[^\s.*>]+")
        if len(name) > LONGEST // 4 or not name.isprintable() or not re.fullmatch(pattern, name):
            raise UsageError(f"--{kind}: {name!r} is not a valid {kind} name. {_RULES.get(kind, _RULE)}")
    if {"bucket", "stream"} <= names.keys():
        raise UsageError("Use either --bucket or --stream, not both")
    return Complaint(**names)


class _Command(GroupedCommand):
    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Take an error of the NATS protocol for a text, not for options."""
        return super().parse_args(ctx, [f" {each}" if each.startswith("-ERR") else each for each in args])


@click.command("why", cls=_Command)
@click.argument("words", metavar="[ERROR]", nargs=-1)
@OptionSet("names", _complaint, *(Option(f"--{it}", f"of_{it}", metavar="NAME", help=_NAMES[it]) for it in _NAMES))
@Option("--as", "as_user", metavar="CREDS", type=UserPath(), help="Credentials file of the user who has the problem.")
@Option("--listen", type=DURATION, metavar="D", help="First watch for D while the user tries again.")
@evidence_options(samples=1)
@JSON
@VERBOSE.but(count=False, is_flag=True, help="Show all evidence, causes and remedies.")
@NO_COLOR
@FAIL_ON
def command(
    words: tuple[str, ...],
    names: Complaint,
    as_user: Path | None,
    listen: float | None,
    target: Target,
    is_json: bool,
    verbose: bool,
    no_color: bool,
    fail_on: str,
) -> int:
    """Follow one request through the cluster, and name the first link that fails.

    ERROR is a line or a code from a server or a client. No message is stored or delivered.

    \b
    Examples:
      symphony-doctor why 10039
      symphony-doctor why "no responders" --account alice --subject orders.new
      symphony-doctor why --account alice --bucket ext_jobs
      symphony-doctor why --as api-key.creds --listen 30s
    """  # noqa: D301 - \b keeps click from joining lines
    from symphony_doctor.why.report import to_document, to_screen
    from symphony_doctor.workflows.why import find_cause

    known = new_secrets()
    complaint = replace(names, error=" ".join(" ".join(words).split())[:LONGEST])
    if complaint == Complaint() and as_user is None:
        raise UsageError("Give an error text, or a name with --account, --bucket, --stream, --subject or --consumer")
    user, request = creds_file(as_user, "--as") if as_user else None, request_of(target)
    if not request.network and (listen or user):
        raise UsageError("--listen and --as need the running cluster, and cannot be used with --bundle or --offline")
    loaded = load_checks(None, request.judging)
    result = run_interruptible(find_cause(request, loaded.checks, known, complaint, user, listen, not_loaded(loaded)))
    result, masked = known.clean_value(
        replace(result, complaint=replace(result.complaint, error=known.redact(result.complaint.error)))
    )
    if is_json:
        write_clean(to_document(result), known, form=Form.QUOTED, masked=masked)
    else:
        text = to_screen(
            result, shutil.get_terminal_size().columns, color=is_colored(color=not no_color), verbose=verbose
        )
        write_clean(to_ascii(text) if is_ascii() else text, known, masked=masked)
    threshold = Severity[fail_on.upper()]
    has_failed = result.answer.failed is not None and threshold <= Severity.ERROR
    return exit_status(result.report, threshold, has_failed_repair=has_failed) or 3 * result.answer.is_unproven
