"""Diagnosis for `run` and `demo`: gather evidence, run checks, write the report."""

from __future__ import annotations

import asyncio
import secrets
import shutil
import sys
import time
from collections.abc import Iterable
from functools import partial
from pathlib import Path

from msgspec.structs import replace

from symphony_doctor.changes.node_services import services_in
from symphony_doctor.console.invocation import remember
from symphony_doctor.console.output import is_ascii, is_colored, write_clean
from symphony_doctor.console.progress import checking_notice
from symphony_doctor.console.wait_messages import tell_interrupted, tell_waiting
from symphony_doctor.engine.diagnose import diagnose, report_of
from symphony_doctor.engine.lasting import run_lasting, unconfirmed
from symphony_doctor.engine.summarise import summarise
from symphony_doctor.formats.secrets.document_texts import Form
from symphony_doctor.model.access import Means
from symphony_doctor.model.check import Check
from symphony_doctor.model.cluster import Cluster, with_earlier
from symphony_doctor.model.report import Report
from symphony_doctor.reports import FORMATS, FORMS
from symphony_doctor.reports._words import to_ascii
from symphony_doctor.secrets.redaction import Secrets
from symphony_doctor.sources.deadline import pause_after
from symphony_doctor.sources.nats.credentials import by_account
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.sources.node_hosts import NodeHosts
from symphony_doctor.sources.request import Request
from symphony_doctor.steps.surroundings import Access, Surroundings
from symphony_doctor.workflows.gather import cluster_of, gather, pause_or_stop, until_stopped
from symphony_doctor.workflows.next_command import credentials_command, next_command
from symphony_doctor.workflows.second_sample import second_sample

_PAUSE = 1.0
"""Seconds between two looks while waiting."""


def new_secrets() -> Secrets:
    """Return the registry of one run, under a key of its own."""
    return remember(Secrets(secrets.token_bytes(32)))


async def diagnose_cluster(
    request: Request,
    checks: Iterable[Check],
    known: Secrets,
    *,
    problems: Iterable[str] = (),
    wait: float = 0.0,
    stoppable: bool = False,
    hosts: NodeHosts | None = None,
) -> Report:
    """Gather and judge; with ``wait`` again and again until healthy or until so many seconds are over.

    What it still waits for is said on standard error, each time that it changes. Where it is ``stoppable``, Ctrl-C
    ends it with what is there, marked as interrupted. ``hosts`` are used again where this is done repeatedly.
    """
    report, cluster = await diagnose_with_snapshot(
        request, checks, known, problems=problems, wait=wait, stoppable=stoppable, hosts=hosts
    )
    return for_people(report, cluster, request)


def for_people(report: Report, cluster: Cluster, request: Request) -> Report:
    """Return the report with the command that sees more, and with the commands of `fix` that repair its findings."""
    report = replace(report, next_command=next_command(report, cluster, request))
    if request.bundles or not any(each.finding.remedies for each in report.roots):
        return report
    from symphony_doctor.workflows.fix_offers import with_fix_commands

    services = services_in(cluster, request)
    return with_fix_commands(report, cluster, request, options_of(request, cluster), services)


async def diagnose_with_snapshot(
    request: Request,
    checks: Iterable[Check],
    known: Secrets,
    *,
    problems: Iterable[str] = (),
    wait: float = 0.0,
    stoppable: bool = False,
    hosts: NodeHosts | None = None,
) -> tuple[Report, Cluster]:
    """Do as ``diagnose_cluster``, and return the snapshot too."""
    selected_checks, reasons = tuple(checks), tuple(problems)
    until = time.monotonic() + wait
    before: Report | None = None
    while True:
        began = time.process_time()
        report, cluster = await _diagnose_once(request, selected_checks, known, reasons, hosts, stoppable=stoppable)
        if report.is_interrupted:
            tell_interrupted()
        if report.is_interrupted or report.is_healthy or time.monotonic() >= until:
            return report, cluster
        tell_waiting(before, report, selected_checks, until - time.monotonic(), known)
        before = report
        pause = min(pause_after(time.process_time() - began, _PAUSE), max(0.0, until - time.monotonic()))
        if await (pause_or_stop(pause) if stoppable else asyncio.sleep(pause, result=False)):
            tell_interrupted()
            return replace(report, is_interrupted=True), cluster


async def _diagnose_once(
    request: Request,
    checks: tuple[Check, ...],
    known: Secrets,
    problems: tuple[str, ...],
    hosts: NodeHosts | None,
    *,
    stoppable: bool,
) -> tuple[Report, Cluster]:
    """Run all checks on one sample, and those with an unconfirmed finding again on a second one."""
    seen, stopped = await until_stopped(partial(gather, known=known, hosts=hosts), request, stoppable=stoppable)
    taken_at, cluster, later = time.monotonic(), cluster_of(seen), None
    run = partial(run_lasting, parameters=request.judging.parameters)
    with checking_notice(cluster):
        outcomes = run(checks, cluster)
    doubtful = unconfirmed(outcomes)
    if doubtful and request.is_live and not stopped and seen.earlier is None:
        needs = {kind for each in doubtful for kind in each.needs}
        sampling = partial(second_sample, known=known, hosts=hosts, first=seen, needs=needs, taken_at=taken_at)
        second, stopped = await until_stopped(sampling, request, stoppable=stoppable)
        if not stopped:
            later = with_earlier(cluster_of(second), cluster)
            confirmed = {each.check.code: each for each in run(doubtful, later)}
            outcomes = tuple(confirmed.get(each.check.code, each) for each in outcomes)
    surroundings = surroundings_of(request, cluster)
    with checking_notice(cluster):
        report = report_of(
            outcomes, cluster, later=later, problems=problems, judging=request.judging, surroundings=surroundings
        )
    return replace(report, is_interrupted=stopped), cluster if later is None else later


def judge(request: Request, checks: Iterable[Check], cluster: Cluster, *, problems: Iterable[str] = ()) -> Report:
    """Run checks on a snapshot, and return the report with commands for the doctor's machine."""
    surroundings = surroundings_of(request, cluster)
    with checking_notice(cluster):
        return diagnose(checks, cluster, problems=problems, judging=request.judging, surroundings=surroundings)


def surroundings_of(request: Request, cluster: Cluster) -> Surroundings:
    """Return what printed commands depend on. The paths in a bundle stay relative."""
    return Surroundings(
        here="" if request.bundles else str(Path.cwd()),
        services=services_in(cluster, request),
        access=access_of(request, cluster) if request.network else None,
        options=options_of(request, cluster),
    )


def options_of(request: Request, cluster: Cluster) -> tuple[str, ...]:
    """Return the options with which another command reaches the same cluster, from any directory."""
    if request.repeated is not None:
        return request.repeated
    nodes = [word for node in request.directories for word in ("--node", _place(node))]
    if not request.network:
        return tuple(nodes)
    # the first server may be down while nodes restart
    urls = ",".join(node.client_url for node in cluster.nodes if node.client_url)
    access = access_of(request, cluster)
    servers = ("--server", urls or access.server) if urls or access.server else ()
    return (*(nodes or servers), *access.tls, *access.credentials)


def access_of(request: Request, cluster: Cluster) -> Access:
    """Return how NATS was reached, as options of the nats command line; a password is never one of them."""
    who, tls = request.credentials, request.tls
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
        tls=tuple(word for name, path in options if path is not None for word in (name, str(path.absolute()))),
        credentials=("--creds", str(creds.absolute())) if creds else ("--nkey", str(nkey.absolute())) if nkey else (),
        accounts={
            account: ("--creds", str(each.creds_file.absolute()))
            for account, each in given.items()
            if each.creds_file is not None
        },
    )


def _place(node: NodeDirectory) -> str:
    """Return a node's directory in a form that works from any directory."""
    return str(node.directory.absolute()) if node.host is None else node.place


def write(
    report: Report,
    known: Secrets,
    *,
    format_: str = "terminal",
    output: Path | None = None,
    color: bool = True,
    verbosity: int = 0,
) -> None:
    """Write the report to standard output or to a file; a secret that this run has read is masked in it."""
    # before it is a document: there, lines are broken, and a secret with them
    report, masked = known.clean_value(summarise(report, format_))
    if format_ == "json":
        from symphony_doctor.reports.json_v1 import to_json_parts

        write_clean(to_json_parts(report), known, output, form=FORMS[format_], masked=masked)
        return
    terminal = output is None and sys.stdout.isatty()
    document = FORMATS[format_](
        report,
        verbosity=verbosity,
        width=shutil.get_terminal_size().columns if terminal else 80,
        color=output is None and is_colored(color=color),
        terminal=terminal,
    )
    if format_ == "terminal" and output is None and is_ascii():
        document = to_ascii(document)
    write_clean(document, known, output, form=FORMS.get(format_, Form.PLAIN), masked=masked)
