"""The use case of `why`: diagnose the cluster, ask the servers about one request, and keep what concerns it."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import AsyncExitStack
from functools import partial

import click
from msgspec.structs import asdict, replace

from symphony_doctor.engine.mute import has_mute
from symphony_doctor.errors import UsageError
from symphony_doctor.formats.nats.known_errors import KnownError, known_error
from symphony_doctor.model.access import Means
from symphony_doctor.model.check import Check
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import Missing, Reason
from symphony_doctor.model.finding import Remedy, Severity
from symphony_doctor.model.judging import Threshold
from symphony_doctor.model.log import Log
from symphony_doctor.model.report import Report
from symphony_doctor.reports._problems import root_id
from symphony_doctor.secrets.redaction import Secrets
from symphony_doctor.sources.files.file_system import LogFiles
from symphony_doctor.sources.nats.credentials import Credentials
from symphony_doctor.sources.node_hosts import node_hosts
from symphony_doctor.sources.request import Request
from symphony_doctor.steps.render import Renderer
from symphony_doctor.why.answer import answer_to
from symphony_doctor.why.complaint import Complaint
from symphony_doctor.why.context import RequestContext
from symphony_doctor.why.inquiry import Inquiry
from symphony_doctor.why.listening import listen_to, with_refusal
from symphony_doctor.why.log_search import search
from symphony_doctor.why.patch_release import old_patch_release
from symphony_doctor.why.report import Result
from symphony_doctor.why.responses import LiveEvidence
from symphony_doctor.why.settings import in_effect
from symphony_doctor.workflows.diagnose import diagnose_with_snapshot, for_people, surroundings_of
from symphony_doctor.workflows.gather import observe, until_stopped
from symphony_doctor.workflows.next_command import with_next_command

_ONE_ATTEMPT = tuple(Threshold(each, "least_attempts", 1, "why") for each in ("SV010", "SV011", "SV013"))
"""`run` waits for several refusals. Here a user has complained, so one is enough."""

_OF_STREAM = (
    "stream.retention",
    "stream.storage",
    "stream.max_*",
    "stream.duplicate_window",
    "stream.subject_transform.*",
)
_OF_CONSUMER = (
    "consumer.filter*",
    "consumer.deliver_*",
    "consumer.ack_*",
    "consumer.backoff",
    "consumer.max_*",
    "consumer.inactive*",
)
"""The settings that decide what a client gets if no link fails."""


async def find_cause(
    request: Request,
    checks: Sequence[Check],
    secrets: Secrets,
    complaint: Complaint,
    user: Credentials | None,
    listen: float | None,
    problems: Iterable[str],
) -> Result:
    """Answer a complaint. With ``listen``, first watch a new attempt for so many seconds."""
    reason = Reason.NO_CREDENTIALS if request.network else Reason.OFFLINE
    live = LiveEvidence(
        Missing.of(Reason.NOT_READ, "a bundle", "does not contain it") if request.bundles else Missing.of(reason)
    )
    logs: dict[Log, LogFiles] = {}
    # a muted finding can be the cause too
    judging = replace(request.judging, thresholds=(*request.judging.thresholds, *_ONE_ATTEMPT), mutes=())
    asking = replace(
        request, judging=judging, keep_log=logs.__setitem__, backups=None, repair_credentials=(user,) if user else ()
    )
    about = replace(complaint, account=complaint.account or (user and user.account) or "").with_names_in(
        f"{complaint.error} {complaint.subject}"
    )

    async def inquire(cluster: Cluster, work: Callable[[Inquiry], Awaitable[None]]) -> bool:
        async with AsyncExitStack() as stack:
            doing = partial(work, Inquiry(request, cluster, live, stack))
            return (
                await until_stopped(lambda it: it.control.do("", "", 0, doing, lambda _: None), request, stoppable=True)
            )[1]

    async with node_hosts(request.directories, request.environment) as hosts:
        if listen:
            cluster = await observe(replace(request, read_logs=False), secrets, hosts)
            about = _resolved(about, user, cluster)
            await inquire(cluster, lambda it: listen_to(it, about, user, listen, partial(click.echo, err=True)))
            about = with_refusal(about, live)
        error = known_error(about.error) or KnownError()
        concerns_load_balancer = any(code.startswith("LB") for code in error.checks)
        asking = replace(asking, walks_paths=concerns_load_balancer, account=about.account)
        report, cluster = await diagnose_with_snapshot(
            asking, checks, secrets, problems=problems, stoppable=True, hosts=hosts, confirms=True
        )
        if about.error and (error.is_exact or not error.text):
            live.log_lines = await asyncio.to_thread(
                search, about.error, cluster, logs, request.bundles, secrets.redact
            )
    about = _resolved(about, user, cluster)
    if request.network and not report.is_interrupted and await inquire(cluster, lambda it: it.follow(about, user)):
        report = replace(report, is_interrupted=True)
        live = LiveEvidence(Missing.of(Reason.INTERRUPTED))
    return _result(
        RequestContext(about, error, cluster, report, live),
        request,
        replace(complaint, error=secrets.redact(complaint.error)),
        user,
    )


def _resolved(complaint: Complaint, user: Credentials | None, cluster: Cluster) -> Complaint:
    keys = [each.key for each in cluster.accounts if complaint.account and complaint.account in {each.name, each.key}]
    if user is not None and user.account:
        if keys and user.account not in keys and (other := cluster.account(user.account)):
            raise UsageError(
                f"--as: {user.label} is a user of account {other.name}, not of {complaint.account}. Omit one option"
            )
        return replace(complaint, account=user.account).resolved(cluster)
    if len(keys) > 1:
        raise UsageError(
            f"--account: several accounts have the name {complaint.account}. Use a key: {' '.join(keys[:5])}"
        )
    return replace(complaint, account=keys[0] if keys else complaint.account).resolved(cluster)


def _result(context: RequestContext, request: Request, given: Complaint, user: Credentials | None) -> Result:
    answer = answer_to(context)
    causes = [it if it.code else replace(it, id=f"request-{at}") for at, it in enumerate(answer.causes, 1)]
    # all findings decide how `fix` selects one of them
    is_planned = any(each.code for each in causes)
    if is_planned:
        report = for_people(_with_own_restarts(context.report, context.cluster, request), context.cluster, request)
    else:
        report = with_next_command(context.report, context.cluster, request)
    by_id = {each.id: each for each in (*report.findings, *(it for it in causes if not it.code))}
    roots = dict.fromkeys(root_id(each, by_id) for each in causes)
    related = (replace(it, cause=root_id(it, by_id)) for it in causes if it.id not in roots)
    lowered = {each.code for each in _ONE_ATTEMPT}
    usual = (it for it in report.roots if it.code not in lowered and not has_mute(it, request.judging.mutes))
    others = sum(each.severity > Severity.INFO and each.id not in roots for each in usual)
    error = context.error
    meaning = ""
    settings = ""
    if not any(each.finding.title == error.cause for each in causes):
        patterns = error.shows or (() if causes else _OF_CONSUMER if context.complaint.consumer else _OF_STREAM)
        meaning = error.meaning
        settings = in_effect(context, *patterns)
    step = _next_step(replace(context, report=report), request, given, user)
    report = replace(report, findings=(*(by_id[root] for root in roots), *related))
    named = replace(context.complaint, account=context.name())
    has_other_access = any(access.means is not Means.ACCOUNT_CREDENTIALS for access in context.cluster.access)
    user_file = user.label if user is not None and not (has_other_access or request.credentials) else ""
    old_release = old_patch_release(context.cluster)
    return Result(named, answer, report, meaning, settings, others, step, old_release, user_file)


def _with_own_restarts(report: Report, cluster: Cluster, request: Request) -> Report:
    """Give each remedy its own restart. In `run` several findings share one, but `why` shows only the first."""
    if not any(remedy.alone for found in report.findings for remedy in found.finding.remedies):
        return report
    renderer = Renderer(cluster, surroundings_of(request, cluster))
    findings = []
    for found in report.findings:
        remedies: list[Remedy] = []
        for remedy in found.finding.remedies:
            remedies += (
                renderer.remedies(replace(found.finding, remedies=(remedy.alone,))) if remedy.alone else [remedy]
            )
        findings.append(found.with_remedies(remedies))
    return replace(report, findings=tuple(findings))


def _next_step(
    context: RequestContext, request: Request, given: Complaint, user: Credentials | None
) -> tuple[str, tuple[str, ...]]:
    """Return a heading and the command that sees more. The system account adds the most."""
    names = (it for kind, name in asdict(given).items() if name and kind != "error" for it in (f"--{kind}", name))
    again = ("why", *filter(None, [given.error]), *names, *(("--as", user.label) if user else ()))
    more = context.report.next_command
    if context.report.credentials_command:
        return "To see more, get access to the system account, and ask again", context.report.credentials_command
    if context.live.advisories is None and any(each.is_passed for each in context.live.logins.values()):
        return "To watch while the user tries again", ("symphony-doctor", *again, *request.options, "--listen", "30s")
    return "To see more", (*more[: more.index("run")], *again, *more[more.index("run") + 1 :]) if "run" in more else ()
