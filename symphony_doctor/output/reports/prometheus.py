"""Prometheus text format, for the textfile collector of the node exporter. Names of metrics never change meaning."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Final

from prometheus_client import CollectorRegistry, Gauge, generate_latest

from symphony_doctor.formats.printable import one_line
from symphony_doctor.model.finding import Severity, account_of
from symphony_doctor.model.probe import ProbeResults, ProbeStep
from symphony_doctor.model.report import CheckStatus, MuteState, Report, ReportedFinding
from symphony_doctor.output.reports._summary import muted_by

_FINDING_LABELS: Final = ("code", "name", "severity", "kind", "subject")
_MAX_TIMESTAMP: Final = 2**63


def to_prometheus(report: Report) -> str:
    """Render a report as gauges. Every series has the label ``cluster``."""
    registry = CollectorRegistry(auto_describe=False)
    cluster = one_line(report.cluster_name)

    def gauge(name: str, help_text: str, *labels: str) -> Gauge:
        return Gauge(f"symphony_doctor_{name}", help_text, ("cluster", *labels), registry=registry)

    _add_run(report, cluster, gauge)
    _add_findings(report, cluster, gauge)
    _add_expiries(report, cluster, gauge)
    _add_backup(report.overview.backup_at, cluster, gauge)
    _add_probe(report.overview.probe, cluster, gauge)
    if report.mutes:
        _add_mutes(report, cluster, gauge)
    return generate_latest(registry).decode()


def _add_run(report: Report, cluster: str, gauge: Callable[..., Gauge]) -> None:
    """Add the gauges on the run as a whole: the health of the cluster, what was read, and how the checks ended.

    Limited access does not make a cluster unhealthy. It shows in the gauges ``partial`` and ``replicas_compared``.
    """
    has_only_notes = all(reported.severity is Severity.INFO for reported in report.findings)
    was_all_read = bool(report.nodes) and not (report.is_unproven or report.problems)
    is_healthy = has_only_notes and was_all_read
    gauge("healthy", "1 if no finding is above info and all requested data was read.").labels(cluster).set(is_healthy)
    gauge("unproven", "1 if requested data could not be read.").labels(cluster).set(report.is_unproven)
    gauge("partial", "1 if the access does not show the state of every node.").labels(cluster).set(report.is_partial)
    are_compared = bool(report.nodes) and report.overview.are_replicas_compared
    gauge("replicas_compared", "1 if the replicas of all streams were compared.").labels(cluster).set(are_compared)
    sources = gauge("node_source", "A source from which a node was read.", "node", "source")
    for node in report.nodes:
        for source in node.sources:
            sources.labels(cluster, one_line(node.name), source).set(1)
    gauge("run_timestamp_seconds", "Time of the diagnosis.").labels(cluster).set(report.generated_at)
    gauge("nodes", "Number of known nodes.").labels(cluster).set(len(report.nodes))
    by_status = gauge("rules", "Number of checks by status.", "status")
    for status in CheckStatus:
        by_status.labels(cluster, status.value).set(len(report.results_of(status)))


def _add_findings(report: Report, cluster: str, gauge: Callable[..., Gauge]) -> None:
    """Add the number of findings by severity, and a series for each root cause. Muted findings are in neither."""
    by_severity = gauge("findings", "Number of findings by severity, including related findings.", "severity")
    for severity in Severity:
        by_severity.labels(cluster, severity.word).set(report.count(severity))
    roots = gauge("finding", "A finding that is a root cause.", *_FINDING_LABELS)
    details = gauge(
        "finding_info", "A finding that is a root cause, with its account.", *_FINDING_LABELS, "account", "id"
    )
    for root in report.roots:
        roots.labels(cluster, *_labels(root)).set(1)
        account = account_of(root.finding.subject) or ""
        details.labels(cluster, *_labels(root), one_line(account), one_line(root.id)).set(1)


def _add_expiries(report: Report, cluster: str, gauge: Callable[..., Gauge]) -> None:
    """Add the times at which the certificates and the JWTs expire."""
    certificate_times = []
    for certificate in report.certificates:
        source = "server" if certificate.is_live else "file"
        certificate_times.append(((cluster, certificate.node, certificate.port, source), certificate.at))
    certificates = gauge(
        "certificate_expiry_timestamp_seconds", "Time at which a certificate expires.", "node", "port", "source"
    )
    _set_earliest(certificates, certificate_times)

    jwt_times = [((cluster, jwt.kind, jwt.subject, jwt.name), jwt.at) for jwt in report.jwts]
    jwts = gauge("jwt_expiry_timestamp_seconds", "Time at which a JWT expires.", "kind", "subject", "name")
    _set_earliest(jwts, jwt_times)


def _add_mutes(report: Report, cluster: str, gauge: Callable[..., Gauge]) -> None:
    """Add the numbers of muted findings and of mutes, and a series for each finding that a mute matches."""
    muted_count = gauge("muted_findings", "Number of muted findings, including related findings.")
    muted_count.labels(cluster).set(len(report.muted))
    by_state = gauge("mutes", "Number of mutes by state.", "state")
    for state in MuteState:
        by_state.labels(cluster, state.value).set(sum(mute.state is state for mute in report.mutes))
    muted = gauge("muted_finding", "A muted finding.", *_FINDING_LABELS)
    for reported, _, _ in muted_by(report):
        muted.labels(cluster, *_labels(reported)).set(1)


def _add_backup(started_at: float | None, cluster: str, gauge: Callable[..., Gauge]) -> None:
    if started_at is not None:
        text = "Start of the newest complete backup; 0 if there is none."
        gauge("backup_timestamp_seconds", text).labels(cluster).set(started_at)


def _add_probe(results: ProbeResults | None, cluster: str, gauge: Callable[..., Gauge]) -> None:
    """Add the result and the duration of each step of a probe. An unknown or untried step gets no series."""
    if results is None:
        return
    labels = ("client", "step", "to")
    passed = gauge("probe_step_passed", "1 if a step of the probe succeeded, 0 if it failed.", *labels)
    seconds = gauge("probe_step_seconds", "Duration of a step of the probe that succeeded.", *labels)
    for names, step in _probe_steps(results):
        if step.is_passed or step.is_fault:
            passed.labels(cluster, *map(one_line, names)).set(step.is_passed)
        if step.seconds is not None:
            seconds.labels(cluster, *map(one_line, names)).set(step.seconds)


def _probe_steps(results: ProbeResults) -> Iterator[tuple[tuple[str, str, str], ProbeStep]]:
    """Yield each step of a probe after its labels: the client, the name of the step, and the receiver of a message."""
    for client in results.clients:
        for name, step in (("login", client.login), ("write", client.write), ("read", client.read)):
            yield (client.name, name, ""), step
        yield from (((client.name, "message", receiver), step) for receiver, step in client.messages)
    yield ("", "create", ""), results.bucket.create
    yield ("", "remove", ""), results.bucket.remove


def _set_earliest(gauge: Gauge, times: Iterable[tuple[tuple[str, ...], float]]) -> None:
    """Set each series to the earliest of its times: nodes can have different JWTs of one operator."""
    # the earliest time of a series is set last, and so overwrites the others
    for labels, unix_time in sorted(times, key=lambda pair: (pair[0], -pair[1])):
        # a JWT can claim a time that does not fit into a float
        gauge.labels(*map(one_line, labels)).set(max(-_MAX_TIMESTAMP, min(unix_time, _MAX_TIMESTAMP)))


def _labels(reported: ReportedFinding) -> Iterator[str]:
    subject = reported.finding.subject
    return map(one_line, (reported.code, reported.name, reported.severity.word, subject.kind, subject.name))
