"""The use case of `why`: diagnose the cluster, ask the servers about one request, and keep what concerns it."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import AsyncExitStack
from functools import partial

import click
from msgspec.structs import asdict, replace

from symphony_doctor.common.errors import UsageError
from symphony_doctor.diagnosis.engine.mute import has_mute
from symphony_doctor.diagnosis.why.answer import WhyAnswer, answer_to
from symphony_doctor.diagnosis.why.complaint import Complaint
from symphony_doctor.diagnosis.why.context import RequestContext
from symphony_doctor.diagnosis.why.inquiry import RequestInquiry
from symphony_doctor.diagnosis.why.listening import listen_to, with_refusal
from symphony_doctor.diagnosis.why.log_search import search
from symphony_doctor.diagnosis.why.log_warnings import read_warnings
from symphony_doctor.diagnosis.why.patch_release import old_patch_release
from symphony_doctor.diagnosis.why.report import WhyResult
from symphony_doctor.diagnosis.why.responses import LiveEvidence, answered
from symphony_doctor.formats.nats.known_errors import KnownError, known_error
from symphony_doctor.formats.secrets.redaction import Secrets
from symphony_doctor.model.access import Means
from symphony_doctor.model.check import Check
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import Missing, Reason
from symphony_doctor.model.finding import Remedy, Risk, Severity
from symphony_doctor.model.judging import Threshold
from symphony_doctor.model.log import Log
from symphony_doctor.model.report import Report, ReportedFinding, root_id
from symphony_doctor.remedies.render import RemedyRenderer
from symphony_doctor.sources.files.file_system import LogFiles
from symphony_doctor.sources.nats.credentials import Credentials
from symphony_doctor.sources.node_hosts import node_hosts
from symphony_doctor.sources.request import Request
from symphony_doctor.workflows.diagnose import diagnose_with_snapshot, surroundings_of, with_feasible_commands
from symphony_doctor.workflows.gather import observe, until_stopped
from symphony_doctor.workflows.next_command import with_next_command

_ONE_ATTEMPT = tuple(Threshold(code, "least_attempts", 1, "why") for code in ("SV010", "SV011", "SV013"))
"""`run` waits for several refusals. Here a user has complained, so one is enough."""


async def find_cause(
    request: Request,
    checks: Sequence[Check],
    secrets: Secrets,
    given: Complaint,
    user: Credentials | None,
    listen: float | None,
    problems: Iterable[str],
) -> WhyResult:
    """Diagnose the cluster, ask the servers about a client's failed request, and return the answer.

    ``given`` is the complaint as it was typed: an error text and names. ``user`` is the client's login from ``--as``.
    With ``listen``, first watch a new attempt for so many seconds. ``problems`` are the checks that failed to load.
    """
    # `_inquire` fills `live`, and the diagnosis fills `log_files`
    live = LiveEvidence(lacking=_reason_for_no_live_evidence(request))
    log_files: dict[Log, LogFiles] = {}
    complaint = _with_implied_names(given, user)

    async with node_hosts(request.directories, request.environment) as hosts:
        if listen:
            cluster = await observe(replace(request, read_logs=False), secrets, hosts)
            complaint = _with_resolved_names(complaint, user, cluster)
            announce = partial(click.echo, err=True)
            await _inquire(
                request, cluster, live, lambda inquiry: listen_to(inquiry, complaint, user, listen, announce)
            )
            # take the error and the names from the most relevant refusal that was seen while listening
            complaint = with_refusal(complaint, live)
        error = known_error(complaint.error) or KnownError()
        diagnosis_request = _diagnosis_request(request, complaint, error, user, log_files)
        report, cluster = await diagnose_with_snapshot(
            diagnosis_request, checks, secrets, problems=problems, stoppable=True, hosts=hosts, confirms=True
        )
        complaint = _with_resolved_names(complaint, user, cluster)
        if _should_search_logs(complaint, error):
            live.log_lines = await asyncio.to_thread(
                search, complaint, cluster, log_files, request.bundles, secrets.redact
            )
        if not request.bundles and not report.is_interrupted:
            live.warnings = await asyncio.to_thread(read_warnings, cluster, log_files, secrets.redact)

    context = RequestContext(complaint, error, cluster, report, live)
    context = await _with_answers_of_servers(context, request, user)
    masked_complaint = replace(given, error=secrets.redact(given.error))
    return await _result(context, request, masked_complaint, user)


async def _with_answers_of_servers(
    context: RequestContext, request: Request, user: Credentials | None
) -> RequestContext:
    """Ask the servers for the evidence about a failed request that a diagnosis does not collect, and add it.

    Nothing is asked without network access, or after an interrupt. If Ctrl-C interrupts the questions, all live
    evidence is discarded, and the report is marked as interrupted.
    """
    if not request.network or context.report.is_interrupted:
        return context
    is_interrupted = await _inquire(
        request, context.cluster, context.live, lambda inquiry: inquiry.follow(context.complaint, user)
    )
    if not is_interrupted:
        return context
    no_evidence = LiveEvidence(lacking=Missing.of(Reason.INTERRUPTED))
    return replace(context, report=replace(context.report, is_interrupted=True), live=no_evidence)


def _with_implied_names(given: Complaint, user: Credentials | None) -> Complaint:
    """Complete a complaint with the account of the ``user`` from ``--as``, and the names in its error and subject."""
    complaint = given
    if user and user.account and not given.account:
        complaint = replace(given, account=user.account)
    return complaint.with_names_in(f"{given.error} {given.subject}")


def _should_search_logs(complaint: Complaint, error: KnownError) -> bool:
    """Tell whether to search the logs for the text of a complaint's error.

    That is done for an error that the doctor does not know, and for one whose text always has the same cause.
    """
    is_unknown_error = not error.text
    return bool(complaint.error) and (error.is_exact or is_unknown_error)


def _reason_for_no_live_evidence(request: Request) -> Missing:
    """Return the reason to show for any evidence that is not requested from the running servers."""
    if request.bundles:
        return Missing.of(Reason.NOT_READ, "a bundle", "does not contain it")
    return Missing.of(Reason.NO_CREDENTIALS if request.network else Reason.OFFLINE)


def _diagnosis_request(
    request: Request, complaint: Complaint, error: KnownError, user: Credentials | None, log_files: dict[Log, LogFiles]
) -> Request:
    """Adapt the options of a diagnosis to one complaint. The diagnosis fills ``log_files``, for a later search."""
    # one refused attempt is enough for a finding, and a muted finding can be the cause too
    judging = replace(request.judging, thresholds=(*request.judging.thresholds, *_ONE_ATTEMPT), mutes=())
    # the diagnosis connects as clients do (``walks_paths``) only if a load balancer check can explain the error
    concerns_load_balancer = any(code.startswith("LB") for code in error.checks)
    return replace(
        request,
        judging=judging,
        keep_log=log_files.__setitem__,
        backups=None,
        repair_credentials=(user,) if user else (),
        walks_paths=concerns_load_balancer,
        account=complaint.account,
    )


async def _inquire(
    request: Request, cluster: Cluster, live: LiveEvidence, work: Callable[[RequestInquiry], Awaitable[None]]
) -> bool:
    """Run ``work`` with an ``RequestInquiry``, which queries the servers and stores their responses in ``live``.

    Close its connections afterwards. Return whether Ctrl-C ended the work early.
    """
    async with AsyncExitStack() as stack:
        inquiry = RequestInquiry(request, cluster, live, stack)

        async def run(stoppable_request: Request) -> None:
            """Do the work without a progress text, and abandon it at an interrupt."""
            await stoppable_request.control.do(
                who="", what="", seconds=0, work=partial(work, inquiry), instead=lambda _: None
            )

        _, is_interrupted = await until_stopped(run, request, stoppable=True)
        return is_interrupted


def _with_resolved_names(complaint: Complaint, user: Credentials | None, cluster: Cluster) -> Complaint:
    """Return the complaint with its account's public key in place of the name, and with its other names completed.

    The account of the ``user`` from ``--as`` has priority. An unknown name stays. Raises ``UsageError`` if the name is
    ambiguous, or is not that of the user's account.
    """
    name = complaint.account
    matching_keys = _keys_of_accounts_named(name, cluster)
    if user is not None and user.account:
        user_account = cluster.account(user.account)
        names_other_account = matching_keys and user.account not in matching_keys
        if names_other_account and user_account:
            raise UsageError(
                f"--as: {user.label} is a user of account {user_account.name}, not of {name}. Omit one option"
            )
        return replace(complaint, account=user.account).resolved(cluster)
    return replace(complaint, account=_only_account_key(name, matching_keys)).resolved(cluster)


def _keys_of_accounts_named(name: str, cluster: Cluster) -> list[str]:
    """Return the public key of each account that has this name or key. Several accounts can share a name."""
    return [account.key for account in cluster.accounts if name and name in {account.name, account.key}]


def _only_account_key(name: str, matching_keys: Sequence[str]) -> str:
    """Return the one key that matches an account name, or the name if none does. Raises ``UsageError`` for several."""
    if len(matching_keys) > 1:
        raise UsageError(f"--account: several accounts have the name {name}. Use a key: {' '.join(matching_keys[:5])}")
    return matching_keys[0] if matching_keys else name


async def _result(context: RequestContext, request: Request, given: Complaint, user: Credentials | None) -> WhyResult:
    """Find the causes of a complaint, and return the result with a report of only these and their root causes.

    ``given`` is the complaint as it was typed, and ``user`` the login from ``--as``. Offered commands repeat both.
    """
    answer = answer_to(context)
    causes = _causes_with_ids(answer)
    has_check_found_cause = answer.failed and causes[0].code
    report = _with_separate_restarts(context.report, context.cluster, request)
    if has_check_found_cause:
        # plan before the report is reduced: all findings decide how `fix` selects one of them
        report = await with_feasible_commands(report, context.cluster, request)
    else:
        report = with_next_command(report, context.cluster, request)
    roots, related = _roots_and_related(causes, report)
    roots = _roots_for_display(roots, answer)
    related = [_without_fix(reported) for reported in related]
    meaning = _meaning_to_show(context.error, answer)
    return WhyResult(
        complaint=replace(context.complaint, account=context.account_name()),
        answer=answer,
        report=replace(report, findings=(*roots, *related)),
        meaning=meaning,
        other_problems=_count_other_problems(report, roots, request),
        next_step=_next_step(replace(context, report=report), request, given, user),
        old_release=old_patch_release(context.cluster),
        user_file=_sole_credentials_file(context.cluster, request, user),
    )


def _causes_with_ids(answer: WhyAnswer) -> list[ReportedFinding]:
    """Return the causes of an answer, each with an ID. One that `why` found itself has no check code and no ID yet."""
    return [
        cause if cause.code else replace(cause, id=f"request-{number}") for number, cause in enumerate(answer.causes, 1)
    ]


def _meaning_to_show(error: KnownError, answer: WhyAnswer) -> str:
    """Return what an error usually means; empty if a cause states that already, or if the evidence contradicts it."""
    is_stated_by_cause = any(cause.finding.title == error.cause for cause in answer.causes)
    return "" if is_stated_by_cause or answer.contradicts_error else error.meaning


def _roots_and_related(
    causes: list[ReportedFinding], report: Report
) -> tuple[list[ReportedFinding], list[ReportedFinding]]:
    """Return the distinct root causes of some findings, and the other findings, each linked directly to its root."""
    by_id = {reported.id: reported for reported in report.findings}
    # the report lacks the causes that `why` has found itself; they have no check code
    by_id.update({cause.id: cause for cause in causes if not cause.code})
    root_ids = dict.fromkeys(root_id(cause, by_id) for cause in causes)
    roots = [by_id[finding_id] for finding_id in root_ids]
    related = [replace(cause, cause=root_id(cause, by_id)) for cause in causes if cause.id not in root_ids]
    return roots, related


def _roots_for_display(roots: list[ReportedFinding], answer: WhyAnswer) -> list[ReportedFinding]:
    """Return the root causes as the answer shows them. The first one also names the setting that explains it.

    Only the first one keeps its offer of `fix`, and only if a link of the request has failed and the repair deletes no
    data.
    """
    if not roots:
        return []
    first, *others = roots
    if answer.setting:
        detail = f"{first.finding.detail} {answer.setting}".strip()
        first = replace(first, finding=replace(first.finding, detail=detail))
    # a repair that deletes data needs a decision, which one failing request cannot justify
    is_destructive = any(remedy.risk is Risk.DESTRUCTIVE for remedy in first.finding.remedies[:1])
    if not answer.failed or is_destructive:
        first = _without_fix(first)
    return [first, *map(_without_fix, others)]


def _without_fix(reported: ReportedFinding) -> ReportedFinding:
    """Remove the offers of `fix` from a finding whose repair may not cure the request."""
    return reported.with_remedies(replace(remedy, fix_arguments=()) for remedy in reported.finding.remedies)


def _count_other_problems(report: Report, shown: list[ReportedFinding], request: Request) -> int:
    """Count the root problems that `run` would report besides those that the answer shows."""
    shown_ids = {reported.id for reported in shown}
    # `why` lowers these thresholds and ignores mutes, so `run` may not report such findings
    codes_with_lowered_threshold = {threshold.code for threshold in _ONE_ATTEMPT}
    count = 0
    for root in report.roots:
        if root.code in codes_with_lowered_threshold or has_mute(root, request.judging.mutes):
            continue
        if root.severity > Severity.INFO and root.id not in shown_ids:
            count += 1
    return count


def _sole_credentials_file(cluster: Cluster, request: Request, user: Credentials | None) -> str:
    """Return the file of ``--as`` if it was the only access to the servers; otherwise an empty text."""
    has_other_access = any(access.means is not Means.ACCOUNT_CREDENTIALS for access in cluster.access)
    if user is None or has_other_access or request.credentials:
        return ""
    return user.label


def _with_separate_restarts(report: Report, cluster: Cluster, request: Request) -> Report:
    """Return the report with a restart in each remedy that needs one.

    In the report of `run`, several remedies can share one restart, which only the last of them contains. `why` can
    show one of these remedies without the others, so each must be complete.
    """
    if not any(_shares_restart(reported) for reported in report.findings):
        return report
    renderer = RemedyRenderer(cluster, surroundings_of(request, cluster))
    findings = []
    for reported in report.findings:
        remedies: list[Remedy] = []
        for remedy in reported.finding.remedies:
            # `alone` is the same remedy with a separate restart; only one that shares its restart has it
            if remedy.alone:
                remedies += renderer.remedies(replace(reported.finding, remedies=(remedy.alone,)))
            else:
                remedies.append(remedy)
        findings.append(reported.with_remedies(remedies))
    return replace(report, findings=tuple(findings))


def _shares_restart(reported: ReportedFinding) -> bool:
    """Tell whether a remedy of a finding shares its restart with others, and so has a stand-alone form."""
    return any(remedy.alone for remedy in reported.finding.remedies)


def _next_step(
    context: RequestContext, request: Request, given: Complaint, user: Credentials | None
) -> tuple[str, tuple[str, ...]]:
    """Return a heading and the command that collects more evidence on the ``given`` complaint.

    In order of preference: get access to the system account, repeat `why` with ``--listen``, or repeat it with more
    access to the nodes. The command is empty if none of them applies.
    """
    if context.report.credentials_command:
        return "To see more, get access to the system account, and ask again", context.report.credentials_command
    why = _why_arguments(given, user)
    has_listened = context.live.advisories is not None
    can_log_in = context.live.has_logged_in
    # the system account sees the declarations of all accounts
    sees_declarations = bool(context.complaint.stream and answered(context.live.closed))
    if (can_log_in or sees_declarations) and not has_listened:
        return "To watch while the user tries again", ("symphony-doctor", *why, *request.options, "--listen", "30s")
    # the diagnosis can propose a `run` with more access; propose `why` with the same options
    command = context.report.next_command
    if "run" not in command:
        return "To see more", ()
    position = command.index("run")
    return "To see more", (*command[:position], *why, *command[position + 1 :])


def _why_arguments(complaint: Complaint, user: Credentials | None) -> list[str]:
    """Return the subcommand and the arguments that ask about a complaint again."""
    arguments = ["why"]
    if complaint.error:
        arguments.append(complaint.error)
    for kind, name in asdict(complaint).items():
        if name and kind != "error":
            arguments += [f"--{kind}", name]
    if user:
        arguments += ["--as", user.label]
    return arguments
