"""Diagnosis for `run` and `demo`: gather evidence, run checks, write the report."""

from __future__ import annotations

import asyncio
import shutil
import sys
import time
from collections.abc import Collection, Iterable, Mapping
from pathlib import Path
from secrets import token_bytes
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace

from symphony_doctor.changes.session.attempts import read_ineffective
from symphony_doctor.changes.session.journal import default_directory
from symphony_doctor.changes.session.node_services import services_in
from symphony_doctor.changes.session.repair_options import RepairOptions
from symphony_doctor.changes.session.unfinished_work import abandoned_work
from symphony_doctor.common.polling import now
from symphony_doctor.diagnosis.engine.diagnose import diagnose, report_of
from symphony_doctor.diagnosis.engine.ineffective import Ineffective
from symphony_doctor.diagnosis.engine.start_faults import with_start_faults
from symphony_doctor.diagnosis.engine.summarise import summarise
from symphony_doctor.diagnosis.engine.waiting import seconds_until_futile, without_repeated_waits
from symphony_doctor.formats.secrets.document_texts import Form
from symphony_doctor.formats.secrets.redaction import Secrets
from symphony_doctor.model.access import Means
from symphony_doctor.model.check import Check
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.report import Report
from symphony_doctor.output.reports import FORMATS, FORMS
from symphony_doctor.output.reports._words import to_ascii
from symphony_doctor.output.reports.waiting import is_unchanged
from symphony_doctor.output.terminal.invocation import remember
from symphony_doctor.output.terminal.output import is_ascii, is_colored, is_interactive, write_clean
from symphony_doctor.output.terminal.progress import checking_notice
from symphony_doctor.output.terminal.prose import wrapped_for
from symphony_doctor.remedies.surroundings import NatsCliAccess, Surroundings
from symphony_doctor.sources.connecting import is_cut_off, is_firewalled
from symphony_doctor.sources.deadline import pause_after
from symphony_doctor.sources.nats.credentials import by_account
from symphony_doctor.sources.node_hosts import NodeHosts
from symphony_doctor.sources.request import Request
from symphony_doctor.workflows.gather import pause_or_stop
from symphony_doctor.workflows.next_command import credentials_command, with_next_command
from symphony_doctor.workflows.second_sample import Sampler
from symphony_doctor.workflows.unasked_peers import without_failed_peers
from symphony_doctor.workflows.wait_messages import print_futile_wait, print_interrupted, print_waiting

if TYPE_CHECKING:
    from symphony_doctor.sources.bundle import BundleOrigin

_PAUSE_SECONDS = 1.0
"""Seconds between two diagnoses while waiting."""


def new_secrets() -> Secrets:
    """Return a new registry of secrets for one run, with a random key for their fingerprints."""
    return remember(Secrets(token_bytes(32)))


async def diagnose_cluster(
    request: Request,
    checks: Iterable[Check],
    secrets: Secrets,
    journal: Path | None = None,
    **options: Any,  # noqa: ANN401 - passed on
) -> Report:
    """Diagnose a cluster, and return the report with the commands that a person can run next.

    Findings about live state are confirmed on a second sample. If SSH fails on a peer that the user has not named, the
    diagnosis is repeated without that peer's files. With the directory of a ``journal``, the report names the commands
    that were interrupted. The ``options`` are those of ``diagnose_with_snapshot``.
    """
    checks = tuple(checks)
    report, cluster = await diagnose_with_snapshot(request, checks, secrets, confirms=True, **options)
    while not report.is_interrupted:
        reduced_request = without_failed_peers(request, report, cluster)
        if reduced_request is None:
            break  # no such peer has failed
        request = reduced_request
        options["wait"] = 0.0
        report, cluster = await diagnose_with_snapshot(request, checks, secrets, confirms=True, **options)
    is_live = request.network and not request.bundles
    if is_live and journal is not None and abandoned_work(journal):
        # this imports all the code that repairs, which a diagnosis rarely needs
        from symphony_doctor.workflows.unfinished import with_unfinished, without_removed_nodes

        reduced_request = without_removed_nodes(request, cluster, journal)
        if reduced_request is not request and not report.is_interrupted:
            request = reduced_request
            options["wait"] = 0.0
            report, cluster = await diagnose_with_snapshot(request, checks, secrets, confirms=True, **options)
        report = with_unfinished(report, cluster, journal)
    return await with_feasible_commands(report, cluster, request)


async def with_feasible_commands(
    report: Report,
    cluster: Cluster,
    request: Request,
    given: RepairOptions | None = None,
    attempted: Collection[str] = (),
) -> Report:
    """Return the report with the commands to run next, except for repairs that a dry run on the nodes refuses.

    Such a finding gets the reason instead of a command. Only a complete diagnosis of a live cluster has dry runs.
    After a call of `fix`, ``given`` are its options and ``attempted`` the findings that it has tried to repair.
    """
    offered = with_offered_commands(report, cluster, request, given, attempted)
    is_live = request.network and not request.bundles and not report.is_interrupted
    needs_dry_runs = is_live and any(root.is_offered or root.join_arguments for root in offered.roots)
    if not needs_dry_runs:
        return offered
    from symphony_doctor.workflows.fix.dry_runs import find_dry_run_refusals

    refusals = await find_dry_run_refusals(offered, cluster, request)
    if not refusals:
        return offered
    return with_offered_commands(report, cluster, request, given, attempted, refusals)


def with_offered_commands(
    report: Report,
    cluster: Cluster,
    request: Request,
    given: RepairOptions | None = None,
    attempted: Collection[str] = (),
    obstacles: Mapping[str, str] | None = None,
) -> Report:
    """Return the report with a command that collects missing evidence, and the `fix` commands for its findings.

    After a call of `fix`, ``given`` are its options and ``attempted`` the findings that it has tried to repair.
    ``obstacles`` are the known reasons why repairs cannot finish, by finding ID.

    For a bundle, the commands are those to run where it was collected. Where the operator must choose which node's
    value is right, a command for each choice is added last.
    """
    report = with_next_command(report, cluster, request)
    if request.bundles:
        from symphony_doctor.workflows.bundle_offers import with_commands_at_origin

        return with_commands_at_origin(report, cluster, _origins(request), request.judging)
    # no command is offered if `fix` would refuse because it cannot reach the ports, or if nothing has a remedy
    if is_cut_off() or not any(root.finding.remedies for root in report.roots):
        return report
    from symphony_doctor.workflows.fix.directions import with_direction_commands
    from symphony_doctor.workflows.fix.offers import with_fix_commands

    services = services_in(cluster, request)
    options = options_of(request, cluster)
    if given is not None:
        # the choice of a node's value was for that call only, so the offers do not repeat it
        given = replace(given, value_of="")
    report = with_fix_commands(
        report, cluster, request, options, services, given=given, attempted=attempted, obstacles=obstacles
    )
    return with_direction_commands(report, cluster, request, options, services, given)


def _origins(request: Request) -> list[BundleOrigin]:
    """Read on which machine, and how, each bundle of the request was collected."""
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

    The wait ends early if only an operator can remove the remaining problems: see ``diagnosis.engine.waiting``.

    With ``confirms``, findings about live state need a second sample, unless their check had findings in the previous
    report, ``before``. With ``wait``, the next round serves as that sample. If it is ``stoppable``, Ctrl-C returns the
    report so far, marked as interrupted. ``hosts`` are connections to use again. ``problems`` are messages on checks
    that failed to load.
    """
    sampler = Sampler(request=request, checks=tuple(checks), secrets=secrets, hosts=hosts, stoppable=stoppable)
    load_problems = tuple(problems)
    takes_second_sample = confirms and not wait
    codes_to_confirm = _codes_without_findings(sampler.checks, before) if takes_second_sample else set[str]()

    # this loop cannot use the function `poll`, because Ctrl-C must be able to end a pause
    deadline = now() + wait
    waiting = _Waiting(sampler.checks, secrets)
    while True:
        cpu_time_before = time.process_time()
        report, cluster = await _diagnose_once(sampler, codes_to_confirm, load_problems, wait)
        if report.is_interrupted:
            print_interrupted()
            return report, cluster
        if report.is_healthy or now() >= deadline:
            return report, cluster
        if waiting.ends_early(report, cluster, deadline - now()):
            return report, cluster
        cpu_seconds = time.process_time() - cpu_time_before
        was_interrupted = await _pause_between_rounds(cpu_seconds, deadline, stoppable=stoppable)
        if was_interrupted:
            print_interrupted()
            return replace(report, is_interrupted=True), cluster


async def _pause_between_rounds(cpu_seconds: float, deadline: float, *, stoppable: bool) -> bool:
    """Pause before the next diagnosis, and return whether Ctrl-C has ended the pause, which needs ``stoppable``.

    The pause depends on the ``cpu_seconds`` that the last diagnosis took, and ends at the ``deadline`` at the latest.
    """
    remaining_seconds = max(0.0, deadline - now())
    pause = min(pause_after(cpu_seconds, _PAUSE_SECONDS), remaining_seconds)
    if stoppable:
        return await pause_or_stop(pause)
    await asyncio.sleep(pause)
    return False


def _codes_without_findings(checks: Iterable[Check], report: Report | None) -> set[str]:
    """Return the codes of the checks that have no finding in a report; all of them without a report."""
    codes = {check.code for check in checks}
    if report is not None:
        codes -= {finding.code for finding in report.findings}
    return codes


class _Waiting:
    """The rounds of one wait that were not healthy."""

    def __init__(self, checks: Collection[Check], secrets: Secrets) -> None:
        self._checks = checks
        self._secrets = secrets
        self._previous: Report | None = None
        self._last_printed: Report | None = None
        self._unchanged_since = now()

    def ends_early(self, report: Report, cluster: Cluster, seconds_left: float) -> bool:
        """Tell whether further waiting cannot help, and print that. Otherwise, print the remaining problems.

        It cannot help if only an operator can remove the problems, and they have not changed for long enough.
        """
        # how long the problems must stay the same before the wait is given up; None if they can pass by themselves
        max_unchanged_seconds = seconds_until_futile(report, cluster, self._checks)
        if self._previous is None or not is_unchanged(self._previous, report):
            self._unchanged_since = now()
        elif max_unchanged_seconds is not None and now() - self._unchanged_since >= max_unchanged_seconds:
            print_futile_wait(report)
            return True
        self._previous = report
        # with 0, an unchanged next report ends the wait at once, so the wait is not announced
        if max_unchanged_seconds != 0:
            print_waiting(self._last_printed, report, self._checks, seconds_left, self._secrets)
            self._last_printed = report
        return False


async def _diagnose_once(
    sampler: Sampler, codes: Collection[str], load_problems: Iterable[str], wait: float
) -> tuple[Report, Cluster]:
    """Run the checks, and return their report and the newest sample.

    Findings with the ``codes`` are confirmed by a second sample. ``load_problems`` are messages on checks that
    failed to load. With a ``wait`` above 0, remedies do not advise the same wait again.
    """
    judged = await sampler.judge(codes)
    cluster = judged.cluster
    judging = sampler.request.judging
    # only remedies need the search for the nodes' services
    has_findings = any(outcome.findings for outcome in judged.outcomes)
    surroundings = surroundings_of(sampler.request, cluster) if has_findings else None
    with checking_notice(cluster):
        outcomes = without_repeated_waits(judged.outcomes, wait) if wait else judged.outcomes
        # the remedies that, according to the journal, have not helped before
        earlier_attempts = _earlier_attempts(sampler.request) if has_findings else None
        newest_sample = with_start_faults(judged.later or cluster)
        report = report_of(
            outcomes,
            cluster,
            later=newest_sample,
            problems=load_problems,
            judging=judging,
            surroundings=surroundings,
            ineffective=earlier_attempts,
        )
    return replace(report, is_interrupted=judged.is_interrupted), newest_sample


def judge(request: Request, checks: Iterable[Check], cluster: Cluster, *, problems: Iterable[str] = ()) -> Report:
    """Run checks on a snapshot, and return the report with commands for the doctor's machine.

    ``problems`` are messages on checks that failed to load.
    """
    surroundings = surroundings_of(request, cluster)
    with checking_notice(cluster):
        return diagnose(
            checks,
            cluster,
            problems=problems,
            judging=request.judging,
            surroundings=surroundings,
            ineffective=_earlier_attempts(request),
        )


def _earlier_attempts(request: Request) -> Ineffective:
    """Return the remedies that did not help, by the journal of this machine. It does not apply to a bundle."""
    if request.bundles:
        return {}
    return read_ineffective(request.journal or default_directory(request.environment))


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
    """Return the options with which another command reaches the same cluster, from any directory.

    Prefer the user's own options with full paths, ``request.repeated``. They are absent if they name servers, whose
    addresses can contain passwords. Then build the options from the request.
    """
    if request.repeated is not None:
        return request.repeated
    options = _directory_options(request)
    if not request.network:
        return tuple(options)

    access = access_of(request, cluster)
    if not request.directories:
        # list all servers: the first one may be down while nodes restart
        urls = ",".join(node.client_url for node in cluster.nodes if node.client_url)
        servers = urls or access.server
        if servers:
            options += ["--server", servers]
    return (*options, *access.tls, *access.credentials)


def _directory_options(request: Request) -> list[str]:
    """Return ``--node`` for each node directory of a request, with a full path, and ``--sudo`` if it was given."""
    options = []
    for directory in request.directories:
        place = str(directory.directory.absolute()) if directory.host is None else directory.place
        options += ["--node", place]
    if request.directories and "--sudo" in request.options:
        options.append("--sudo")
    return options


def access_of(request: Request, cluster: Cluster) -> NatsCliAccess:
    """Return how NATS was reached, as options of the nats command line; a password is never one of them."""
    return NatsCliAccess(
        server=request.servers[0].text if request.servers else "",
        make_credentials=credentials_command(cluster, request),
        is_firewalled=is_firewalled(),
        tls=_tls_options(request),
        credentials=_system_login_options(request, cluster),
        accounts=_account_login_options(request),
    )


def _tls_options(request: Request) -> tuple[str, ...]:
    """Return the options of the nats command line for the TLS files of a request."""
    paths = {"--tlsca": request.tls.authority, "--tlscert": request.tls.certificate, "--tlskey": request.tls.key}
    options = []
    for option, path in paths.items():
        if path is not None:
            options += [option, str(path.absolute())]
    return tuple(options)


def _system_login_options(request: Request, cluster: Cluster) -> tuple[str, ...]:
    """Return ``--creds FILE`` or ``--nkey FILE`` for the first given credentials that may be the system account's.

    Skip those whose login failed or led to an ordinary account. Return nothing if the first suitable ones are not in a
    file: a password or a token must not be printed.
    """
    unsuitable = _labels_without_system_access(cluster)
    for credentials in (request.credentials, *request.further_credentials):
        if credentials is None or credentials.label in unsuitable:
            continue
        if credentials.creds_file:
            return ("--creds", str(credentials.creds_file.absolute()))
        if credentials.nkey_file:
            return ("--nkey", str(credentials.nkey_file.absolute()))
        return ()
    return ()


def _labels_without_system_access(cluster: Cluster) -> set[str]:
    """Return the labels of the credentials whose login failed, or led to an ordinary account."""
    return {access.source for access in cluster.access if access.failure or access.means is Means.ACCOUNT_CREDENTIALS}


def _account_login_options(request: Request) -> dict[str, tuple[str, ...]]:
    """Return the ``--creds`` option for each account that has a given file, by the account's public key."""
    given = filter(None, (request.credentials, *request.further_credentials, *request.repair_credentials))
    options: dict[str, tuple[str, ...]] = {}
    for account, credentials in by_account(given).items():
        if credentials.creds_file is not None:
            options[account] = ("--creds", str(credentials.creds_file.absolute()))
    return options


def for_this_reader(report: Report) -> Report:
    """Return a report for standard output. At a terminal, its offers leave the permissions to the plan."""
    if not is_interactive():
        return report
    from symphony_doctor.output.reports.interactive import for_terminal

    return for_terminal(report)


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
    # mask before rendering, which can break a secret across lines
    report, masked = secrets.clean_value(summarise(report, format_))
    if format_ == "json":
        from symphony_doctor.output.reports.json_v1 import to_json_parts

        write_clean(to_json_parts(report), secrets, output, form=FORMS[format_], masked=masked)
        return
    if output is None:
        document = _render_for_stdout(report, format_, color=color, verbosity=verbosity)
    else:
        document = FORMATS[format_](report, verbosity=verbosity, width=80, color=False)
    write_clean(document, secrets, output, form=FORMS.get(format_, Form.PLAIN), masked=masked)


def _render_for_stdout(report: Report, format_: str, *, color: bool, verbosity: int) -> str:
    """Render a report for standard output, with the width, the colors and the characters that it can show."""
    is_terminal = sys.stdout.isatty()
    is_text_on_terminal = is_terminal and format_ == "terminal"
    if is_text_on_terminal:
        # at a terminal, `fix` can ask for its permissions, so the offered commands need no options for them
        report = for_this_reader(report)
    width = shutil.get_terminal_size().columns if is_terminal else 80
    document = FORMATS[format_](report, verbosity=verbosity, width=width, color=is_colored(color=color))
    is_quiet = verbosity < 0
    if is_text_on_terminal and is_quiet:
        document = wrapped_for(sys.stdout, document)
    if format_ == "terminal" and is_ascii():
        document = to_ascii(document)
    return document
