"""``symphony-doctor probe``: act as a client through each node and each public address."""

from __future__ import annotations

import inspect
from pathlib import Path
from typing import Any, Final

from symphony_doctor.cli.baseline import narrow
from symphony_doctor.cli.exit_status import exit_status
from symphony_doctor.cli.option_groups import GroupedCommand
from symphony_doctor.cli.options import codes
from symphony_doctor.cli.request import request_of
from symphony_doctor.commands import run as diagnosis
from symphony_doctor.console.interrupts import run_interruptible
from symphony_doctor.console.output import check_writable
from symphony_doctor.engine.load import Loaded
from symphony_doctor.model.finding import Severity
from symphony_doctor.workflows.check_selection import choose, load_checks, not_loaded
from symphony_doctor.workflows.diagnose import new_secrets, write

_FIXED: Final[dict[str, Any]] = {"bundles": (), "logs": (), "offline": False, "samples": 1, "interval": 5.0}
"""The options that find a cluster in `run` and that `probe` does not have, with their values."""


def _probe(
    *,
    selected: tuple[str, ...],
    ignored: tuple[str, ...],
    checks_directories: tuple[Path, ...],
    fail_on: str,
    format_: str,
    output: Path | None,
    wait: float | None,
    baseline: Any,  # noqa: ANN401 - a ReportV1, which is imported late
    no_color: bool,
    verbose: int,
    quiet: bool,
    **options: Any,  # noqa: ANN401 - as click hands them over
) -> int:
    """Log in, send messages and use a temporary bucket, through each node and each public address.

    It needs a user of an ordinary account: from --creds, or made from the seed in symphony.config. It writes only to a
    bucket of its own, and removes that. It also reads the discovery document of the OIDC provider.

    \b
    Examples:
      symphony-doctor probe
      symphony-doctor probe --url https://symphony.example.com
      symphony-doctor probe --server nats://node1:4222 --creds api-key.creds
    """  # noqa: D301 - \b keeps click from joining lines
    from symphony_doctor.workflows.probe import probe_cluster

    request = request_of(**options, **_FIXED)
    loaded = load_checks(checks_directories, request.judging)
    checks = choose(Loaded(loaded.of_probe, loaded.broken), codes(selected), codes(ignored))
    if output is not None:
        check_writable(output)
    known = new_secrets()
    report = run_interruptible(probe_cluster(request, checks, known, problems=not_loaded(loaded), wait=wait or 0.0))
    report = narrow(report, baseline)
    write(report, known, format_=format_, output=output, color=not no_color, verbosity=-1 if quiet else verbose)
    return exit_status(report, Severity[fail_on.upper()], format_)


_NAMES: Final = {*inspect.signature(request_of).parameters, *inspect.signature(_probe).parameters} - {*_FIXED}

command = GroupedCommand(
    "probe",
    callback=_probe,
    help=_probe.__doc__,
    params=[each for each in diagnosis.command.params if each.name in _NAMES],
)
