"""Diagnosis for `run` and `demo`: gather evidence, run checks, write the report."""

from __future__ import annotations

import asyncio
import shutil
import sys
import time
from collections.abc import Collection, Iterable
from pathlib import Path
from secrets import token_bytes
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace

from symphony_doctor.changes.node_services import services_in
from symphony_doctor.changes.repair_options import RepairOptions
from symphony_doctor.console.invocation import remember
from symphony_doctor.console.output import is_ascii, is_colored, write_clean
from symphony_doctor.console.progress import checking_notice
from symphony_doctor.console.wait_messages import tell_interrupted, tell_waiting
from symphony_doctor.engine.diagnose import diagnose, report_of
from symphony_doctor.engine.summarise import summarise
from symphony_doctor.formats.secrets.document_texts import Form
from symphony_doctor.model.access import Means
from symphony_doctor.model.check import Check
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.report import Report
from symphony_doctor.polling import now
from symphony_doctor.reports import FORMATS, FORMS
from symphony_doctor.reports._words import to_ascii
from symphony_doctor.secrets.redaction import Secrets
from symphony_doctor.sources.connecting import is_cut_off, is_firewalled
from symphony_doctor.sources.deadline import pause_after
from symphony_doctor.sources.nats.credentials import by_account
from symphony_doctor.sources.node_hosts import NodeHosts
from symphony_doctor.sources.request import Request
from symphony_doctor.steps.surroundings import Access, Surroundings
from symphony_doctor.workflows.gather import pause_or_stop
from symphony_doctor.workflows.next_command import credentials_command, with_next_command
from symphony_doctor.workflows.second_sample import Sampler
from symphony_doctor.workflows.unfinished import with_unfinished

if TYPE_CHECKING:
    from symphony_doctor.sources.bundle import Origin

_PAUSE = 1.0
"""Seconds between two looks while waiting."""


def new_secrets() -> Secrets:
    """Return the registry of one run, under a key of its own."""
    return remember(Secrets(token_bytes(32)))


async def diagnose_cluster(
    request: Request,
    checks: Iterable[Check],
    secrets: Secrets,
    journal: Path | None = None,
    **options: Any,  # noqa: ANN401 - passed on
) -> Report:
    """Return the confirmed report of ``diagnose_with_snapshot``, with the commands that a person can run next.

    With the directory of a ``journal``, the report names the commands that were interrupted.
    """
    report, cluster = await diagnose_with_snapshot(request, checks, secrets, confirms=True, **options)
    if journal is not None and request.network and not request.bundles:
        report = with_unfinished(report, cluster, journal)
    return for_people(report, cluster, request)


def for_people(
    report: Report,
    cluster: Cluster,
    request: Request,
    given: RepairOptions | None = None,
    attempted: Collection[str] = (),
) -> Report:
    """Return the report with the command that sees more, and with the commands of `fix` that repair its findings."""
    report = with_next_command(report, cluster, request)
    if request.bundles:
        from symphony_doctor.workflows.bundle_offers import with_commands_at_origin

        return with_commands_at_origin(report, cluster, _origins(request), request.judging)
    # `fix` refuses where it cannot reach the ports
    if is_cut_off() or not any(each.finding.remedies for each in report.roots):
        return report
    from symphony_doctor.workflows.fix.directions import with_direction_commands
    from symphony_doctor.workflows.fix.offers import with_fix_commands

    services = services_in(cluster, request)
    options = options_of(request, cluster)
    given = given and replace(given, value_of="")
    report = with_fix_commands(report, cluster, request, options, services, given=given, attempted=attempted)
    return with_direction_commands(report, cluster, request, options, services, given)


def _origins(request: Request) -> list[Origin]:
    from symphony_doctor.sources.bundle import read_origin

    return [read_origin(path) for path in request.bundles]


async def diagnose_with_snapshot(
    request: Request,
    checks: Iterable[Check],
    secrets: Secrets,
    *,
    problems: Iterable[str] = (),
    wait: float = 0.0,
    stoppable: bool = False,
    hosts: NodeHosts | None = None,
    confirms: bool = False,
    before: Report | None = None,
) -> tuple[Report, Cluster]:
    """Return a report and the newest sample. With ``wait``, repeat until healthy, for at most so many seconds.

    With ``confirms``, findings about live state need a second sample, unless their check had findings ``before``. A
    caller that waits for findings to end leaves it off: its next round is the second sample. If it is ``stoppable``,
    Ctrl-C returns what is there, marked as interrupted. ``hosts`` are connections to use again.
    """
    sampler = Sampler(request, tuple(checks), secrets, hosts, stoppable)
    reasons = tuple(problems)
    codes = {each.code for each in sampler.checks if confirms and not wait}
    codes -= {each.code for each in before.findings} if before is not None else set()
    # the pauses are not those of `poll`, because Ctrl-C must end them
    until = now() + wait
    while True:
        began = time.process_time()
        report, cluster = await _diagnose_once(sampler, codes, reasons)
        if report.is_interrupted:
            tell_interrupted()
        if report.is_interrupted or report.is_healthy or now() >= until:
            return report, cluster
        tell_waiting(before, report, sampler.checks, until - now(), secrets)
        before = report
        pause = min(pause_after(time.process_time() - began, _PAUSE), max(0.0, until - now()))
        if await (pause_or_stop(pause) if stoppable else asyncio.sleep(pause, result=False)):
            tell_interrupted()
            return replace(report, is_interrupted=True), cluster


async def _diagnose_once(sampler: Sampler, codes: Collection[str], problems: Iterable[str]) -> tuple[Report, Cluster]:
    found = await sampler.judge(codes)
    cluster = found.cluster
    judging = sampler.request.judging
    # only remedies need the search for the nodes' services
    has_findings = any(each.findings for each in found.outcomes)
    surroundings = surroundings_of(sampler.request, cluster) if has_findings else None
    with checking_notice(cluster):
        report = report_of(
            found.outcomes, cluster, later=found.later, problems=problems, judging=judging, surroundings=surroundings
        )
    return replace(report, is_interrupted=found.is_interrupted), found.later or cluster


def judge(request: Request, checks: Iterable[Check], cluster: Cluster, *, problems: Iterable[str] = ()) -> Report:
    """Run checks on a snapshot, and return the report with commands for the doctor's machine."""
    surroundings = surroundings_of(request, cluster)
    with checking_notice(cluster):
        return diagnose(checks, cluster, problems=problems, judging=request.judging, surroundings=surroundings)


def surroundings_of(request: Request, cluster: Cluster) -> Surroundings:
    """Return what printed commands depend on. Those of a bundle are for the machine where it was collected."""
    if request.bundles:
        from symphony_doctor.workflows.bundle_offers import surroundings_at

        access = access_of(request, cluster) if request.network else None
        return replace(surroundings_at(_origins(request)), access=access)
    return Surroundings(
        here=str(Path.cwd()),
        services=services_in(cluster, request),
        access=access_of(request, cluster) if request.network else None,
        options=options_of(request, cluster),
    )


def options_of(request: Request, cluster: Cluster) -> tuple[str, ...]:
    """Return the options with which another command reaches the same cluster, from any directory."""
    if request.repeated is not None:
        return request.repeated
    # in a form that works from any directory
    places = (str(node.directory.absolute()) if node.host is None else node.place for node in request.directories)
    nodes = [word for place in places for word in ("--node", place)]
    nodes += ["--sudo"] if nodes and "--sudo" in request.options else []
    if not request.network:
        return tuple(nodes)
    # the first server may be down while nodes restart
    urls = ",".join(node.client_url for node in cluster.nodes if node.client_url)
    access = access_of(request, cluster)
    servers = ("--server", urls or access.server) if urls or access.server else ()
    return (*(nodes or servers), *access.tls, *access.credentials)


def access_of(request: Request, cluster: Cluster) -> Access:
    """Return how NATS was reached, as options of the nats command line; a password is never one of them."""
    who = request.credentials
    tls = request.tls
    options = (
        ("--tlsca", tls.authority),
        ("--tlscert", tls.certificate),
        ("--tlskey", tls.key),
    )
    others = {each.source for each in cluster.access if each.failure or each.means is Means.ACCOUNT_CREDENTIALS}
    system = next((each for each in (who, *request.further_credentials) if each and each.label not in others), None)
    creds, nkey = (system.creds_file, system.nkey_file) if system is not None else (None, None)
    given = by_account(filter(None, (who, *request.further_credentials, *request.repair_credentials)))
    return Access(
        server=request.servers[0].text if request.servers else "",
        make_credentials=credentials_command(cluster, request),
        is_firewalled=is_firewalled(),
        tls=tuple(word for name, path in options if path is not None for word in (name, str(path.absolute()))),
        credentials=("--creds", str(creds.absolute())) if creds else ("--nkey", str(nkey.absolute())) if nkey else (),
        accounts={
            account: ("--creds", str(each.creds_file.absolute()))
            for account, each in given.items()
            if each.creds_file is not None
        },
    )


def write(
    report: Report,
    secrets: Secrets,
    *,
    format_: str = "terminal",
    output: Path | None = None,
    color: bool = True,
    verbosity: int = 0,
) -> None:
    """Write the report to standard output or to a file; a secret that this run has read is masked in it."""
    # before it is a document: there, lines are broken, and a secret with them
    report, masked = secrets.clean_value(summarise(report, format_))
    if format_ == "json":
        from symphony_doctor.reports.json_v1 import to_json_parts

        write_clean(to_json_parts(report), secrets, output, form=FORMS[format_], masked=masked)
        return
    terminal = output is None and sys.stdout.isatty()
    document = FORMATS[format_](
        report,
        verbosity=verbosity,
        width=shutil.get_terminal_size().columns if terminal else 80,
        color=output is None and is_colored(color=color),
    )
    if format_ == "terminal" and output is None and is_ascii():
        document = to_ascii(document)
    write_clean(document, secrets, output, form=FORMS.get(format_, Form.PLAIN), masked=masked)
