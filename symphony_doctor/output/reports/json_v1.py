"""The report as JSON, version 1: these classes are the schema, and outlive changes of the model."""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator, Sequence
from datetime import UTC, datetime
from typing import Any, Final, Literal, TypeAlias

from msgspec import Struct, field

from symphony_doctor.model.command import shell_line
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.finding import EvidenceEntry, Remedy, Severity, Subject
from symphony_doctor.model.overview import Verified
from symphony_doctor.model.probe import ProbeBucket, ProbeClient, ProbeResults, ProbeStep
from symphony_doctor.model.report import (
    BaselineChanges,
    CheckResult,
    CheckStatus,
    MuteResult,
    NodeCoverage,
    Report,
    ReportedFinding,
)
from symphony_doctor.output.reports.json_claims import (
    ChangeV1,
    ClaimV1,
    PartsV1,
    StatementsV1,
    changes_v1,
    claim_v1,
    parts_v1,
    statements_v1,
)
from symphony_doctor.output.reports.json_parts import json_parts
from symphony_doctor.output.reports.json_texts import writable, writable_all, writable_or_none

SeverityV1: TypeAlias = Literal["critical", "error", "warning", "info"]

SEVERITIES: Final[dict[Severity, SeverityV1]] = {
    Severity.CRITICAL: "critical",
    Severity.ERROR: "error",
    Severity.WARNING: "warning",
    Severity.INFO: "info",
}


def without_commands(document: str) -> str:
    """Return the same JSON in a spelling in which no CI system finds ``##[command]``."""
    return document.replace("##", r"#\u0023")


class MuteV1(Struct, frozen=True):
    """A mute and its state. ``findings`` are the IDs that it mutes; ``over`` are those that it matches once ended."""

    code: str
    object: str
    account: str | None
    reason: str
    until: str
    severity: SeverityV1
    where: str
    state: Literal["active", "worse", "expired", "unused", "undecided"]
    findings: list[str]
    over: list[str]


def mute_v1(mute_result: MuteResult) -> MuteV1:
    """Convert a mute and its effect to the class of the JSON schema."""
    mute = mute_result.mute
    return MuteV1(
        code=writable(mute.code),
        object=writable(mute.object),
        account=writable_or_none(mute.account),
        reason=writable(mute.reason),
        until=mute.until.isoformat(),
        # the highest severity that it mutes
        severity=SEVERITIES[mute_result.limit],
        where=writable(mute.where),
        state=mute_result.state.value,
        findings=writable_all(mute_result.findings),
        # the IDs of matching findings that are not muted, because the mute has expired or they are more severe
        over=writable_all(mute_result.over),
    )


class ThresholdV1(Struct, frozen=True):
    """A threshold that is not the usual one."""

    code: str
    name: str
    value: float
    usual: float


SCHEMA: Final = "symphony-doctor/report/v1"

_SOURCES: Final = ("files", "nats", "info", "http")
"""The sources that ``coverage`` always has, though no node gave them."""


class DoctorV1(Struct, frozen=True):
    """The program that made the report."""

    version: str


class NodeV1(Struct, frozen=True):
    """A node, with the sources that were read and the evidence that is missing."""

    name: str
    sources: list[str]
    missing: list[str]


class ClusterV1(Struct, frozen=True):
    """The cluster and its nodes."""

    name: str
    nodes: list[NodeV1]


class SummaryV1(Struct, frozen=True):
    """Findings by severity, explained ones included; checks by outcome; the nodes that each source covers."""

    critical: int
    error: int
    warning: int
    info: int
    passed: int
    skipped: int
    crashed: int
    muted: int
    coverage: dict[str, list[str]]


class CheckV1(Struct, frozen=True):
    """The outcome of a check. ``unproven``: skipped for want of evidence that was asked for."""

    code: str
    name: str
    status: Literal["passed", "failed", "skipped", "crashed"]
    reason: str
    duration_ms: float
    unproven: bool
    passed_on: list[str] = field(default_factory=list)
    applicable: bool = True


class AccessV1(Struct, frozen=True):
    """A means by which the state of the servers was obtained."""

    means: str
    source: str
    account: str


class SubjectV1(Struct, frozen=True):
    """The one thing that a finding is about."""

    kind: str
    account: str | None
    name: str


class EvidenceV1(Struct, frozen=True):
    """One line of proof."""

    source: str
    where: str
    expected: str
    actual: str


class StepV1(Struct, frozen=True):
    """Commands for one node, in order; without a node, for any machine that reaches the cluster."""

    node: str | None
    commands: list[str]


class BlockV1(Struct, frozen=True):
    """A sentence for a person, and the lines to paste after it as a whole."""

    text: str
    lines: list[str]


class RemedyV1(Struct, frozen=True):
    """A way to repair. ``steps`` are the same commands with the node that each is for."""

    title: str
    commands: list[str]
    action: str | None
    risk: Literal["safe", "disruptive", "destructive"]
    parameters: dict[str, str] = field(default_factory=dict)
    steps: list[StepV1] = []
    blocks: list[BlockV1] = []
    fix_command: str | None = None
    fix_host: str | None = None
    parts: PartsV1 | None = None
    changes: list[ChangeV1] = []


class FindingV1(Struct, frozen=True):
    """A problem; ``cause`` is the id of the finding that explains it."""

    id: str
    code: str
    name: str
    severity: Literal["critical", "error", "warning", "info"]
    title: str
    detail: str
    nodes: list[str]
    subject: SubjectV1
    evidence: list[EvidenceV1]
    cause: str | None
    remedies: list[RemedyV1]
    docs: str
    former_subjects: list[SubjectV1] = field(default_factory=list)
    is_summary: bool = False
    only_waits: bool = False
    claims: list[ClaimV1] = []


class SinceV1(Struct, frozen=True):
    """The baseline of a report: its time, and the IDs of its findings by what became of them."""

    at: str
    still: list[str]
    gone: list[str]
    unknown: list[str]


class SkippedStreamV1(Struct, frozen=True):
    """A stream with a copy that was not verified."""

    account: str
    stream: str
    reason: str


class VerifiedV1(Struct, frozen=True):
    """Totals of a `verify` run; sizes in bytes."""

    nodes: list[str]
    streams: int
    copies: int
    size: int
    size_without_checksums: int
    streams_not_compared: int
    skipped: list[SkippedStreamV1]


class ProbeStepV1(Struct, frozen=True):
    """One step of a probe. ``unknown``: it failed because of the doctor's access or machine."""

    status: Literal["passed", "failed", "unknown", "not tried"]
    ms: float | None
    reason: str


class ProbeClientV1(Struct, frozen=True):
    """The steps through a node or a public address; ``messages`` by the name of the receiver."""

    name: str
    public: bool
    node: str | None
    login: ProbeStepV1
    messages: dict[str, ProbeStepV1]
    write: ProbeStepV1
    read: ProbeStepV1


class ProbeBucketV1(Struct, frozen=True):
    """The temporary bucket; ``leftovers`` are the removals of those of earlier probes, by name."""

    name: str
    replicas: int
    storage: str
    create: ProbeStepV1
    remove: ProbeStepV1
    leftovers: dict[str, ProbeStepV1]


class ProbeV1(Struct, frozen=True):
    """The results of `probe`; ``oidc`` has the request for each discovery document, by its URL."""

    account: str | None
    clients: list[ProbeClientV1]
    bucket: ProbeBucketV1 | None
    oidc: dict[str, ProbeStepV1]


class UnfinishedV1(Struct, frozen=True):
    """An interrupted command that has left work, and the command that continues it."""

    name: str
    text: str
    command: str | None


class ReportV1(Struct, frozen=True):
    """The whole document."""

    schema: Literal["symphony-doctor/report/v1"]
    doctor: DoctorV1
    generated_at: str
    cluster: ClusterV1
    summary: SummaryV1
    checks: list[CheckV1]
    findings: list[FindingV1]
    problems: list[str]
    unseen: list[str] = field(default_factory=list)
    since: SinceV1 | None = None
    muted: list[FindingV1] = field(default_factory=list)
    mutes: list[MuteV1] = field(default_factory=list)
    thresholds: list[ThresholdV1] = field(default_factory=list)
    interrupted: bool = False
    access: list[AccessV1] = field(default_factory=list)
    next_command: str | None = None
    verified: VerifiedV1 | None = None
    probe: ProbeV1 | None = None
    differences: list[str] = field(default_factory=list)
    pending_restart: str | None = None
    unfinished: list[UnfinishedV1] = field(default_factory=list)
    statements: StatementsV1 | None = None


def to_json(report: Report) -> str:
    """Return the report as indented JSON. It is ASCII, so it contains no control codes for a terminal."""
    return "".join(to_json_parts(report))


def to_json_parts(report: Report) -> Iterator[str]:
    """Yield the same document in parts, as ``json_parts`` does."""
    frame = _report_v1(report, [])
    parts = json_parts(frame, "findings", report.findings, _finding, default=_json_members, allow_nan=False)
    return map(without_commands, parts)


def schema() -> dict[str, Any]:
    """Return the JSON Schema of the document."""
    from importlib import resources  # noqa: PLC0415 - a run needs no schema

    text = (resources.files(__package__) / "report-v1.schema.json").read_text("utf-8")
    loaded: dict[str, Any] = json.loads(text)
    return loaded


def convert(report: Report) -> ReportV1:
    """Convert the model to the classes of the schema."""
    return _report_v1(report, [_finding(reported) for reported in report.findings])


def _report_v1(report: Report, findings: list[FindingV1]) -> ReportV1:
    """Convert a report to the class of the JSON schema, with ``findings`` in place of its own.

    The caller passes them, so that a very large report can convert and write its findings in parts.
    """
    generated_at = datetime.fromtimestamp(report.generated_at, UTC).isoformat(timespec="seconds")
    return ReportV1(
        schema=SCHEMA,
        doctor=DoctorV1(writable(report.doctor_version)),
        generated_at=generated_at.replace("+00:00", "Z"),
        cluster=_cluster(report),
        summary=_summary(report),
        checks=[_check(result) for result in report.results],
        findings=findings,
        problems=writable_all(report.problems),
        unseen=writable_all(report.unseen),
        since=_since(report.since) if report.since else None,
        muted=[_finding(muted) for muted in report.muted],
        mutes=[mute_v1(mute_result) for mute_result in report.mutes],
        thresholds=_thresholds(report),
        interrupted=report.is_interrupted,
        access=_working_access(report),
        next_command=_command_line(report.next_command),
        verified=_verified(report.overview.verified) if report.overview.verified is not None else None,
        probe=_probe(report.overview.probe) if report.overview.probe is not None else None,
        differences=writable_all(report.differences),
        pending_restart=_command_line(report.pending_restart),
        unfinished=_unfinished_changes(report),
        statements=statements_v1(report),
    )


def _cluster(report: Report) -> ClusterV1:
    return ClusterV1(writable(report.cluster_name), [_node(node) for node in report.nodes])


def _thresholds(report: Report) -> list[ThresholdV1]:
    return [
        ThresholdV1(writable(threshold.code), writable(threshold.name), threshold.value, threshold.usual)
        for threshold in report.thresholds
    ]


def _working_access(report: Report) -> list[AccessV1]:
    """Return the means of access to the cluster that have worked. Those that failed are left out."""
    return [
        AccessV1(access.means.value, writable(access.source), writable(access.account))
        for access in report.access
        if access.failure is None
    ]


def _command_line(arguments: Sequence[str] | None) -> str | None:
    """Return a command as one line for a shell; ``None`` if there is no command."""
    return writable(shell_line(*arguments)) if arguments else None


def _unfinished_changes(report: Report) -> list[UnfinishedV1]:
    return [
        UnfinishedV1(writable(interrupted.name), writable(interrupted.text), writable(interrupted.command) or None)
        for interrupted in report.unfinished
    ]


def _since(since: BaselineChanges) -> SinceV1:
    return SinceV1(
        at=writable(since.at),
        still=[writable(finding.id) for finding in since.still],
        gone=[writable(finding.id) for finding in since.gone],
        unknown=[writable(finding.id) for finding in since.unknown],
    )


def _summary(report: Report) -> SummaryV1:
    """Count the findings by severity and the checks by status, and list the nodes that each source covers."""
    coverage: dict[str, list[str]] = {source: [] for source in _SOURCES}
    for node in report.nodes:
        for source in node.sources:
            coverage.setdefault(writable(source), []).append(writable(node.name))
    return SummaryV1(
        critical=report.count(Severity.CRITICAL),
        error=report.count(Severity.ERROR),
        warning=report.count(Severity.WARNING),
        info=report.count(Severity.INFO),
        passed=len(report.results_of(CheckStatus.PASSED)),
        skipped=len(report.results_of(CheckStatus.SKIPPED)),
        crashed=len(report.results_of(CheckStatus.CRASHED)),
        muted=len(report.muted),
        coverage=coverage,
    )


def _node(node: NodeCoverage) -> NodeV1:
    return NodeV1(writable(node.name), writable_all(node.sources), writable_all(node.missing))


def _check(result: CheckResult) -> CheckV1:
    """Convert the result of a check to the class of the JSON schema."""
    return CheckV1(
        code=writable(result.code),
        name=writable(result.name),
        status=result.status.value,
        reason=writable(result.reason),
        duration_ms=result.duration_ms,
        unproven=result.unproven,
        passed_on=writable_all(result.passed_on),
        applicable=result.is_applicable,
    )


def _finding(reported: ReportedFinding) -> FindingV1:
    """Convert a finding to the class of the JSON schema, with texts that every JSON reader accepts."""
    finding = reported.finding
    return FindingV1(
        id=writable(reported.id),
        code=writable(reported.code),
        name=writable(reported.name),
        severity=SEVERITIES[reported.severity],
        title=writable(finding.title),
        detail=writable(finding.detail),
        nodes=writable_all(finding.nodes),
        subject=_subject(finding.subject),
        evidence=[_evidence(entry) for entry in finding.evidence],
        cause=writable_or_none(reported.cause),
        remedies=[_remedy(remedy) for remedy in finding.remedies],
        docs=writable(reported.docs),
        former_subjects=[_subject(subject) for subject in finding.former_subjects],
        is_summary=reported.is_summary,
        only_waits=reported.only_waits,
        claims=[claim_v1(claim) for claim in finding.claims],
    )


def _subject(subject: Subject) -> SubjectV1:
    return SubjectV1(writable(subject.kind), writable_or_none(subject.account), writable(subject.name))


def _evidence(entry: EvidenceEntry) -> EvidenceV1:
    return EvidenceV1(writable(entry.source), writable(entry.where), writable(entry.expected), writable(entry.actual))


def _remedy(remedy: Remedy) -> RemedyV1:
    """Convert a remedy to the class of the JSON schema, with texts that every JSON reader accepts."""
    return RemedyV1(
        title=writable(remedy.text),
        commands=writable_all(remedy.lines),
        action=writable_or_none(remedy.action),
        risk=remedy.risk.value,
        parameters={writable(name): writable(value) for name, value in remedy.parameters},
        steps=[StepV1(writable_or_none(node), writable_all(lines)) for node, lines in remedy.steps],
        blocks=[BlockV1(writable(block.text), writable_all(block.lines)) for block in remedy.blocks],
        fix_command=writable(remedy.fix_command) or None,
        fix_host=writable(remedy.fix_host.name) if remedy.fix_host else None,
        parts=parts_v1(remedy),
        changes=changes_v1(remedy),
    )


def _verified(totals: Verified) -> VerifiedV1:
    """Convert the totals of `verify` to the class of the JSON schema."""
    return VerifiedV1(
        nodes=[writable(node) for node in totals.nodes],
        streams=totals.streams,
        copies=totals.copies,
        size=totals.size,
        size_without_checksums=totals.unchecked,
        streams_not_compared=totals.alone,
        skipped=[
            SkippedStreamV1(writable(account), writable(stream), writable(missing.why))
            for account, stream, missing in totals.skipped
        ],
    )


def _probe(results: ProbeResults) -> ProbeV1:
    """Convert the results of `probe` to the class of the JSON schema."""
    providers = results.providers.value if isinstance(results.providers, Seen) else ()
    return ProbeV1(
        account=writable(results.account) or None,
        clients=[_probe_client(client) for client in results.clients],
        bucket=_probe_bucket(results.bucket) if results.bucket.name else None,
        oidc=_probe_steps_by_name((provider.url, provider.fetch) for provider in providers),
    )


def _probe_client(client: ProbeClient) -> ProbeClientV1:
    """Convert the steps of one client of a probe to the class of the JSON schema."""
    return ProbeClientV1(
        name=writable(client.name),
        public=client.is_public,
        node=writable(client.node) or None,
        login=_probe_step(client.login),
        messages=_probe_steps_by_name(client.messages),
        write=_probe_step(client.write),
        read=_probe_step(client.read),
    )


def _probe_bucket(bucket: ProbeBucket) -> ProbeBucketV1:
    return ProbeBucketV1(
        name=bucket.name,
        replicas=bucket.replicas,
        storage=bucket.storage,
        create=_probe_step(bucket.create),
        remove=_probe_step(bucket.remove),
        leftovers=_probe_steps_by_name(bucket.leftovers),
    )


def _probe_steps_by_name(steps: Iterable[tuple[str, ProbeStep]]) -> dict[str, ProbeStepV1]:
    return {writable(name): _probe_step(step) for name, step in steps}


def _probe_step(step: ProbeStep) -> ProbeStepV1:
    if step.seconds is not None:
        return ProbeStepV1("passed", round(step.seconds * 1000, 3), "")
    if step.failure is None:
        return ProbeStepV1("not tried", None, "")
    return ProbeStepV1("failed" if step.is_fault else "unknown", None, writable(step.failure.why))


def _json_members(value: object) -> dict[str, object]:
    """Return the fields of a schema class for ``json.dumps``. Raises ``TypeError`` for any other value.

    The fields of optional features are omitted while they are empty. A report that does not use these features
    therefore has the same keys as one of a release without them.
    """
    if not isinstance(value, Struct):
        raise TypeError(f"{type(value).__name__} is not part of a report")
    members = {name: getattr(value, name) for name in value.__struct_fields__}
    if isinstance(value, FindingV1) and not value.former_subjects:
        del members["former_subjects"]
    if isinstance(value, FindingV1) and not value.is_summary:
        del members["is_summary"]
    if isinstance(value, ReportV1):
        written_only_if = {
            "since": value.since,
            "muted": value.mutes,  # with any mute, even if it mutes nothing
            "mutes": value.mutes,
            "thresholds": value.thresholds,
            "interrupted": value.interrupted,
            "verified": value.verified,
            "probe": value.probe,
            "differences": value.differences,
            "pending_restart": value.pending_restart,
            "unfinished": value.unfinished,
        }
        return {name: member for name, member in members.items() if written_only_if.get(name, True)}
    return members
