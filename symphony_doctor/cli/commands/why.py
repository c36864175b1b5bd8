"""``symphony-doctor why``: follow one request, and name the first link that fails."""

from __future__ import annotations

import re
import shutil
import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import click
from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.cli.commands.run import FAIL_ON, VERBOSE
from symphony_doctor.cli.exit_status import UNPROVEN, exit_status
from symphony_doctor.cli.option_groups import GroupedCommand
from symphony_doctor.cli.options import NO_COLOR, Option, OptionSet
from symphony_doctor.cli.report_format import format_options, warn_of_plain_text
from symphony_doctor.cli.request import ClusterOptions, request_of
from symphony_doctor.cli.target_options import evidence_options
from symphony_doctor.cli.time_options import DURATION
from symphony_doctor.cli.user_path import UserPath
from symphony_doctor.common.errors import NoClusterError, UsageError
from symphony_doctor.diagnosis.why.complaint import MAX_ERROR_CHARACTERS, Complaint
from symphony_doctor.diagnosis.why.pasted_secrets import MASK, has_secret
from symphony_doctor.formats.encodings import as_utf8
from symphony_doctor.formats.nats.known_errors import KnownError, known_error
from symphony_doctor.formats.secrets.document_texts import Form
from symphony_doctor.formats.secrets.redaction import Secrets
from symphony_doctor.model.finding import Severity
from symphony_doctor.output.reports import FORMS, WIDTH
from symphony_doctor.output.reports._words import to_ascii
from symphony_doctor.output.terminal.interrupts import run_interruptible
from symphony_doctor.output.terminal.output import check_writable, is_ascii, is_colored, write_clean
from symphony_doctor.sources.nats.credentials import creds_file
from symphony_doctor.sources.request import Request
from symphony_doctor.workflows.check_selection import load_checks, not_loaded
from symphony_doctor.workflows.diagnose import for_this_reader, new_secrets

if TYPE_CHECKING:
    from symphony_doctor.diagnosis.why.report import WhyResult

_FORMATS = ("terminal", "json", "html", "markdown", "paste")
_MAX_INPUT_BYTES = 64 * 1024**2
_NAME_HELP = {
    "account": "Name or public key of the account.",
    "bucket": "Key-value bucket or object store.",
    "stream": "Stream.",
    "subject": "Subject that the client publishes or subscribes to.",
    "consumer": "Consumer.",
    "key": "Key in the bucket: show its revisions, without values.",
    "object": "Object in the object store.",
}


_DEFAULT_NAME_RULE = "It cannot contain spaces, dots, * or >. Servers do not respond to a client that uses such a name"
_NAME_RULES = {
    "account": "Expected a name or a public key",
    "subject": "It cannot contain spaces or empty parts",
    "key": "Expected one key, without wildcards",
    "object": "Expected printable text",
}
_USE_A_FILE = "To ask as a user, give the path of the credentials file with --as"
_NAME_PATTERNS = {
    "account": r".+",
    "subject": r"[^\s.]+(\.[^\s.]+)*",
    "key": r"(?!(.*\.)?[*>](\.|$)).+",
    "object": r".+",
}


def _complaint(**options: str | None) -> Complaint:
    """Return the request that `why` will follow, with the names from options such as ``--bucket``.

    The options arrive with the prefix ``of_``, such as ``of_bucket``. Raises ``UsageError`` for an invalid name, and
    for options that exclude each other.
    """
    names = {key.removeprefix("of_"): name for key, name in options.items() if name is not None}
    for kind, name in names.items():
        _check_name(kind, name)
    for option, alternative in (("bucket", "stream"), ("key", "object")):
        if option in names and alternative in names:
            raise UsageError(f"Use either --{option} or --{alternative}, not both")
    return Complaint(**names)


def _check_name(kind: str, name: str) -> None:
    """Raise ``UsageError`` if the value of the option ``--KIND`` is a secret, or is not a valid name of that kind."""
    if has_secret(name):
        raise UsageError(f"--{kind}: {MASK} is a seed or a JWT, not a name. {_USE_A_FILE}")
    # unless its kind has a pattern of its own, a name has no spaces, dots or wildcards
    pattern = _NAME_PATTERNS.get(kind, r"[^\s.*>]+")
    max_length = MAX_ERROR_CHARACTERS // 4  # a quarter of the longest error text that the command accepts
    is_valid = len(name) <= max_length and name.isprintable() and re.fullmatch(pattern, name)
    if not is_valid:
        rule = _NAME_RULES.get(kind, _DEFAULT_NAME_RULE)
        raise UsageError(f"--{kind}: {name!r} is not a valid {kind} name. {rule}")


def _require_bucket(complaint: Complaint) -> None:
    """Raise if a key or an object is named without its bucket."""
    completed = complaint.with_names_in(f"{complaint.error} {complaint.subject}")
    if completed.entry and not completed.has_bucket:
        option = "--key" if completed.key else "--object"
        raise UsageError(f"{option} needs its bucket. Add --bucket NAME")


class _Presentation(Struct, frozen=True):
    """The options that shape the answer."""

    format_: str
    output: Path | None
    verbose: bool
    no_color: bool

    def write(self, to_screen: Callable[..., str], to_json: Callable[[], str], secrets: Secrets, masked: int) -> None:
        """Write the answer to its file or to standard output. ``to_screen`` takes the width and ``color``."""
        from symphony_doctor.diagnosis.why.report import embed_screen

        if self.format_ == "json":
            document = to_json()
        elif self.format_ == "terminal" and self.output is None:
            document = to_screen(shutil.get_terminal_size().columns, color=is_colored(color=not self.no_color))
            if is_ascii():
                document = to_ascii(document)
        else:
            document = embed_screen(to_screen(WIDTH, color=False), self.format_)
        write_clean(document, secrets, self.output, form=FORMS.get(self.format_, Form.PLAIN), masked=masked)


def _error_text(arguments: tuple[str, ...], *, has_names: bool) -> str:
    """Return the error that the user asks about: the arguments, or standard input for ``-``.

    A pipe is also read if the command has neither arguments nor names, which are options such as ``--stream``.
    Raises ``UsageError`` if the input is too large, or is empty after ``-``.
    """
    is_piped = sys.stdin is not None and not sys.stdin.isatty()
    asks_for_stdin = arguments == ("-",)
    has_only_pipe = is_piped and not arguments and not has_names
    if not (asks_for_stdin or has_only_pipe):
        return " ".join(arguments)
    content = _read_standard_input(is_piped=is_piped)
    if asks_for_stdin and not content.strip():
        raise UsageError("Standard input is empty. If a program prints its error, add 2>&1 before the pipe")
    return as_utf8(content).decode("utf-8", "replace")


def _read_standard_input(*, is_piped: bool) -> bytes:
    """Return all of standard input, after a prompt if it is a terminal. It is empty if it is closed or unreadable."""
    if sys.stdin is None:
        return b""
    if not is_piped:
        click.echo("Paste the error, and end it with Ctrl-D.", err=True)
    try:
        content = sys.stdin.buffer.read(_MAX_INPUT_BYTES + 1)
    except OSError:
        return b""
    if len(content) > _MAX_INPUT_BYTES:
        raise UsageError("Standard input has more than 64 MiB. Give only the part with the error")
    return content


def _explain(complaint: Complaint, presentation: _Presentation, secrets: Secrets) -> None:
    """Write the meaning of an error, for a machine without a cluster."""
    from symphony_doctor.diagnosis.why.without_cluster import to_document, to_screen

    error = known_error(complaint.error) or KnownError()
    shown, masked = secrets.clean_value(replace(complaint, error=secrets.redact(complaint.error)))
    presentation.write(partial(to_screen, shown, error), partial(to_document, shown, error), secrets, masked)
    sys.stdout.flush()


class _Command(GroupedCommand):
    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Take an error of the NATS protocol, or a log that begins with dashes, for a text and not for options."""
        # click does not read an argument with a leading space as an option
        escaped = [f" {word}" if re.match(r"-ERR|-+>? \S", word) else word for word in args]
        return super().parse_args(ctx, escaped)


@click.command("why", cls=_Command)
@click.argument("error_arguments", metavar="[ERROR]", nargs=-1)
@OptionSet(
    "names",
    _complaint,
    *(Option(f"--{kind}", f"of_{kind}", metavar="NAME", help=_NAME_HELP[kind]) for kind in _NAME_HELP),
)
@Option("--as", "as_user", metavar="CREDS", type=UserPath(), help="Credentials file of the user who has the problem.")
@Option("--listen", type=DURATION, metavar="D", help="First watch for D while the user tries again.")
@evidence_options(samples=1)
@OptionSet(
    "presentation",
    _Presentation,
    *format_options(_FORMATS),
    VERBOSE.but(count=False, is_flag=True, help="Show all evidence, causes and remedies."),
    NO_COLOR,
)
@FAIL_ON
def command(
    error_arguments: tuple[str, ...],
    names: Complaint,
    as_user: Path | None,
    listen: float | None,
    target: ClusterOptions,
    presentation: _Presentation,
    fail_on: str,
) -> int:
    """Follow one request through the cluster, and name the first link that fails.

    ERROR is a line, a code or a whole traceback from a server or a client; - reads it from standard input. No message
    is stored or delivered. Without a cluster, the doctor only explains the error.

    \b
    Examples:
      symphony-doctor why 10039
      symphony-doctor why "no responders" --account alice --subject orders.new
      symphony-doctor why - --ssh --sudo < traceback.txt
      symphony-doctor why --account alice --bucket ext_jobs
      symphony-doctor why --as api-key.creds --bucket ext_jobs --key job.17
      symphony-doctor why --as api-key.creds --listen 30s
    """  # noqa: D301 - \b keeps click from joining lines
    from symphony_doctor.diagnosis.why.report import to_document, to_screen
    from symphony_doctor.workflows.why import find_cause

    if as_user is not None and has_secret(str(as_user)):
        raise UsageError(f"--as: {MASK} is a seed or a JWT, not a path. {_USE_A_FILE}")
    # this collects the secrets that the run meets, so that they can be masked in the output
    secrets = new_secrets()
    # the complaint is the request to follow: the error text, and the ``names`` of its account, stream or subject
    complaint = _read_complaint(error_arguments, names, has_user=as_user is not None)
    warn_of_plain_text(presentation.output, presentation.format_, _FORMATS)
    if presentation.output is not None:
        check_writable(presentation.output)
    user = creds_file(as_user, "--as") if as_user else None
    request = _request_or_explain(target, complaint, presentation, secrets)
    if not request.network and (listen or user):
        raise UsageError("--listen and --as need the running cluster, and cannot be used with --bundle or --offline")

    loaded = load_checks(None, request.judging)
    result = run_interruptible(find_cause(request, loaded.checks, secrets, complaint, user, listen, not_loaded(loaded)))

    # the pasted error can contain secrets too
    redacted_complaint = replace(result.complaint, error=secrets.redact(result.complaint.error))
    result, masked_count = secrets.clean_value(replace(result, complaint=redacted_complaint))
    if presentation.format_ == "terminal" and presentation.output is None:
        # at a terminal, `fix` asks for permissions itself, so the offered commands omit those options
        result = replace(result, report=for_this_reader(result.report))
    render_screen = partial(to_screen, result, verbose=presentation.verbose)
    presentation.write(render_screen, partial(to_document, result), secrets, masked_count)

    return _exit_status_of(result, fail_on)


def _request_or_explain(
    target: ClusterOptions, complaint: Complaint, presentation: _Presentation, secrets: Secrets
) -> Request:
    """Return the request for the cluster that the options name.

    If they name no cluster, first explain the error text of the complaint, and then raise ``NoClusterError``.
    """
    try:
        return request_of(target)
    except NoClusterError:
        if complaint.error:
            _explain(complaint, presentation, secrets)
        raise


def _exit_status_of(result: WhyResult, fail_on: str) -> int:
    """Return the exit status of `why`. ``fail_on`` is the lowest severity that makes the command fail."""
    # a link of the request that fails counts as an error, and gives the same status as a failed repair
    threshold = Severity[fail_on.upper()]
    has_failed_link = result.answer.failed is not None and threshold <= Severity.ERROR
    status = exit_status(result.report, threshold, has_failed_repair=has_failed_link)
    # no link has failed, but the doctor could not prove that the request works
    if status == 0 and result.answer.is_unproven:
        return UNPROVEN
    return status


def _read_complaint(error_arguments: tuple[str, ...], names: Complaint, *, has_user: bool) -> Complaint:
    """Combine the error text with the ``names`` of the options. Raises ``UsageError`` if there is nothing to follow."""
    from symphony_doctor.diagnosis.why.pasted_error import complaint_of

    has_names = names != Complaint() or has_user
    complaint = complaint_of(_error_text(error_arguments, has_names=has_names), names)
    if complaint == Complaint() and not has_user:
        raise UsageError("Give an error text, or a name with --account, --bucket, --stream, --subject or --consumer")
    _require_bucket(complaint)
    return complaint
