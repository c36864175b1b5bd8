"""The entry point of the engine: it runs checks on a sample of the cluster, and builds the report."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from msgspec.structs import replace

from symphony_doctor import __version__
from symphony_doctor.diagnosis.engine.confirmation import run_and_confirm
from symphony_doctor.diagnosis.engine.expiry import certificate_expiries, jwt_expiries
from symphony_doctor.diagnosis.engine.explain import explain
from symphony_doctor.diagnosis.engine.fallback import without_explained
from symphony_doctor.diagnosis.engine.ineffective import Ineffective, with_earlier_attempts
from symphony_doctor.diagnosis.engine.mute import mute
from symphony_doctor.diagnosis.engine.overview import overview_of
from symphony_doctor.diagnosis.engine.pending_edits import with_pending_edits
from symphony_doctor.diagnosis.engine.rebuilds import with_rebuilds
from symphony_doctor.diagnosis.engine.replaced_identity import without_repairs_for_wrong_identity
from symphony_doctor.diagnosis.engine.run import DEADLINE, CheckOutcome
from symphony_doctor.diagnosis.engine.safeguard import safeguard
from symphony_doctor.diagnosis.engine.shared_files import merge_shared_files, name_shared_files
from symphony_doctor.diagnosis.engine.start_faults import with_start_faults
from symphony_doctor.diagnosis.engine.timeouts import timeouts_of
from symphony_doctor.diagnosis.engine.waits import with_waits
from symphony_doctor.model.check import Check
from symphony_doctor.model.cluster import Cluster, Kind, Node
from symphony_doctor.model.evidence import EvidenceState, Missing, Reason, Seen
from symphony_doctor.model.judging import DEFAULT_JUDGING, Judging
from symphony_doctor.model.keys import lacks_account_seed
from symphony_doctor.model.lookup import account_name
from symphony_doctor.model.report import CheckResult, CustomThreshold, NodeCoverage, Report, ReportedFinding
from symphony_doctor.remedies.render import RemedyRenderer
from symphony_doctor.remedies.shared_restart import share_restart
from symphony_doctor.remedies.surroundings import Surroundings

_SOURCES: tuple[tuple[str, tuple[Kind, ...]], ...] = (
    ("files", (Kind.SYMPHONY_CONFIG, Kind.NATS_CONFIG, Kind.ACCOUNT_FILES, Kind.STREAM_DIRECTORIES, Kind.STORE)),
    (
        "nats",
        (Kind.SERVER, Kind.ROUTES, Kind.JETSTREAM, Kind.META_GROUP, Kind.HEALTH, Kind.RESOLVER_ACCOUNTS),
    ),
    ("account", (Kind.PING,)),
    ("info", (Kind.GREETING,)),
    ("logs", (Kind.LOG,)),
    ("http", (Kind.UI,)),
)

_NOT_FAILURES = frozenset({EvidenceState.NOT_ASKED, EvidenceState.ABSENT})
"""The states of missing evidence that the doctor did not try to read, or that does not exist."""


def diagnose(
    checks: Iterable[Check],
    cluster: Cluster,
    *,
    problems: Iterable[str] = (),
    deadline: float = DEADLINE,
    judging: Judging = DEFAULT_JUDGING,
    surroundings: Surroundings | None = None,
    ineffective: Ineffective | None = None,
) -> Report:
    """Run ``checks`` on ``cluster`` and return the report. Root causes come first, and muted findings are listed apart.

    ``problems`` are errors outside the checks that the report must show. ``deadline`` limits the CPU seconds of each
    check. ``judging`` has the operator's thresholds and mutes. ``surroundings`` decide how commands are written, and
    ``ineffective`` lists the remedies that `fix` has applied in vain.
    """
    cluster = with_start_faults(cluster)
    # where a check requires it, a finding counts only if it persists between the samples
    outcomes = run_and_confirm(checks, cluster, deadline=deadline, parameters=judging.parameters)
    return report_of(
        outcomes, cluster, problems=problems, judging=judging, surroundings=surroundings, ineffective=ineffective
    )


def report_of(
    outcomes: Sequence[CheckOutcome],
    cluster: Cluster,
    *,
    later: Cluster | None = None,
    problems: Iterable[str] = (),
    judging: Judging = DEFAULT_JUDGING,
    surroundings: Surroundings | None = None,
    ineffective: Ineffective | None = None,
) -> Report:
    """Build the report from the outcomes of checks that have run on ``cluster``.

    The findings are grouped by cause, lose their unsafe remedies, are muted if the operator asks for it, and get
    their commands written out. If there is a ``later`` sample, that one decides which remedies are safe.
    The newest sample must have its ``start_faults``.

    ``problems`` are errors outside the checks. ``judging`` has the operator's thresholds and mutes. ``surroundings``
    decide how commands are written, and ``ineffective`` lists the remedies that `fix` has applied in vain.
    """
    # report a fault of a file that several pods share only once, and drop catch-all findings that others explain
    outcomes = without_explained(merge_shared_files(outcomes, cluster), cluster)
    checks = tuple(outcome.check for outcome in outcomes)
    results = tuple(outcome.result for outcome in outcomes)
    report = Report(
        doctor_version=__version__,
        generated_at=cluster.observed_at,
        cluster_name=cluster.name,
        nodes=coverage(cluster),
        results=results,
        findings=_findings_with_safe_remedies(outcomes, cluster, later),
        problems=tuple(problems),
        # if a server has refused the given credentials, show that even if no selected check needed them
        unseen=(*cluster.unseen, *_unreported_refusal(cluster, results)),
        timeouts=timeouts_of(cluster, results),
        overview=overview_of(cluster),
        thresholds=_custom_thresholds(checks, judging),
        has_unread_config=any(map(_has_unread_config, cluster.nodes)),
        access=tuple(
            replace(access, account=account_name(cluster, access.account) or access.account[:8])
            for access in cluster.access
        ),
        certificates=certificate_expiries(cluster),
        jwts=jwt_expiries(cluster),
        lacks_account_seed=lacks_account_seed(cluster),
    )
    if ineffective:
        reviewed = (with_earlier_attempts(reported, cluster, ineffective) for reported in report.findings)
        report = replace(report, findings=tuple(reviewed))
    report = mute(report, checks, judging.mutes)
    # a blocked remedy refers to the finding that must be repaired first
    report = with_waits(report)
    # findings that need the same restart share it
    report = share_restart(report)
    # warn in each remedy whose restart would also load an unrelated edit of the node's files
    report = replace(report, findings=with_pending_edits(report.findings, cluster))
    return _with_rendered_remedies(report, RemedyRenderer(cluster, surroundings))


def _findings_with_safe_remedies(
    outcomes: Sequence[CheckOutcome], cluster: Cluster, later: Cluster | None
) -> tuple[ReportedFinding, ...]:
    """Return all findings grouped by cause, with only such remedies as are safe in the newest sample."""
    newest_sample = cluster if later is None else later
    findings = with_rebuilds(explain(outcomes), newest_sample)
    codes_protecting_data = {outcome.check.code for outcome in outcomes if outcome.check.protects_data}
    codes_repairing_start = {outcome.check.code for outcome in outcomes if outcome.check.repairs_start}
    named_findings = name_shared_files(findings, cluster)
    safe_findings = safeguard(named_findings, newest_sample, codes_protecting_data, codes_repairing_start)
    return without_repairs_for_wrong_identity(safe_findings)


def _with_rendered_remedies(report: Report, renderer: RemedyRenderer) -> Report:
    """Turn the steps of all remedies into shell commands, also those of muted findings."""

    def render(findings: Iterable[ReportedFinding]) -> tuple[ReportedFinding, ...]:
        return tuple(reported.with_remedies(renderer.remedies(reported.finding)) for reported in findings)

    return replace(report, findings=render(report.findings), muted=render(report.muted))


def _has_unread_config(node: Node) -> bool:
    """Tell whether the doctor has tried in vain to read a configuration file of a node."""
    configs = (node.nats_config, node.symphony_config)
    return any(isinstance(config, Missing) and config.state not in _NOT_FAILURES for config in configs)


def _unreported_refusal(cluster: Cluster, results: Iterable[CheckResult]) -> tuple[str, ...]:
    """Return the first reason why a server refused the given credentials, unless a check reports one as a gap.

    The operator gave the credentials to be used, so the refusal is shown even if no selected check needed them.
    """
    for result in results:
        if any(gap.missing.reason in _REFUSALS for gap in result.gaps):
            return ()
    for item in _results_of_nats_queries(cluster):
        if isinstance(item, Missing) and item.reason in _REFUSALS:
            return (item.why,)
    return ()


def _results_of_nats_queries(cluster: Cluster) -> list[object]:
    """Return each attribute of each node that comes from a query to NATS, followed by the failures of the logins."""
    kinds_from_nats = dict(_SOURCES)["nats"]
    evidence: list[object] = []
    for node in cluster.nodes:
        evidence += (getattr(node, kind) for kind in kinds_from_nats)
    evidence += (access.failure for access in cluster.access)
    return evidence


_REFUSALS = frozenset({Reason.CREDENTIALS_REFUSED, Reason.CREDENTIALS_EXPIRED, Reason.NOT_SYSTEM_ACCOUNT})


def _custom_thresholds(checks: Iterable[Check], judging: Judging) -> tuple[CustomThreshold, ...]:
    """Return the thresholds of ``checks`` that the operator has set to another value than the default."""
    defaults = {}
    for check in checks:
        for parameter in check.parameters:
            defaults[check.code, parameter.name] = parameter.default
    thresholds = []
    for code, value_by_name in judging.parameters.items():
        for name, value in value_by_name.items():
            if (code, name) in defaults and value != defaults[code, name]:
                thresholds.append(CustomThreshold(code, name, value, defaults[code, name]))
    return tuple(thresholds)


def coverage(cluster: Cluster) -> tuple[NodeCoverage, ...]:
    """Return for each node the sources from which it was read, and the reasons why other reads failed."""
    return tuple(map(_coverage_of_node, cluster.nodes))


def _coverage_of_node(node: Node) -> NodeCoverage:
    """Return the sources, such as files or logs, that gave evidence about a node, and the reads that failed."""
    read_sources = []
    failures = []
    # ``kinds`` are the attributes of a node that come from this source
    for source, kinds in _SOURCES:
        evidence = [getattr(node, kind) for kind in kinds]
        if _was_source_read(evidence):
            read_sources.append(source)
        failures += _describe_failed_reads(source, evidence)
    config_path = node.nats_config.where if node.nats_config.where.endswith("nats.config") else ""
    # a Docker container also has a ``pod``, but no namespace
    is_pod = isinstance(node.pod, Seen) and bool(node.pod.value.namespace)
    return NodeCoverage(node.name, tuple(read_sources), tuple(dict.fromkeys(failures)), config_path, is_pod)


def _was_source_read(evidence: list[object]) -> bool:
    """Tell whether any of the evidence that a source can give was really read from it.

    Inferred evidence does not count. For example, the doctor can infer routes with an ordinary account too.
    """
    return any(isinstance(item, Seen) and not item.is_inferred for item in evidence)


def _describe_failed_reads(source: str, evidence: list[object]) -> list[str]:
    """Return a line "SOURCE: reason" for each piece of evidence that is missing because its read has failed."""
    missing_items = (item for item in evidence if isinstance(item, Missing))
    return [f"{source}: {item.why}" for item in missing_items if item.state not in _NOT_FAILURES]
