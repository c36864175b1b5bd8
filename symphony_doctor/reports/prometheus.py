"""Prometheus text format, for the textfile collector of the node exporter. Names of metrics never change meaning."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Final

from prometheus_client import CollectorRegistry, Gauge, generate_latest

from symphony_doctor.formats.printable import one_line
from symphony_doctor.model.finding import Severity, account_of
from symphony_doctor.model.probe import ProbeResults, ProbeStep
from symphony_doctor.model.report import MuteState, Report, ReportedFinding, Status
from symphony_doctor.reports._summary import muted_by

_FINDING: Final = ("code", "name", "severity", "kind", "subject")
_LATEST: Final = 2**63


def to_prometheus(report: Report) -> str:
    """Render a report as gauges; every series has the label ``cluster``.

    ``symphony_doctor_healthy`` is 1 where nothing above info was found and all that was asked for could be had.
    Whether the access shows every node is in ``symphony_doctor_partial`` alone.
    ``symphony_doctor_finding`` is 1 for each root cause, and gone when it is. What is muted is in none of these, but in
    ``symphony_doctor_muted_finding``; that and its kin are there where there are mutes.
    """
    registry = CollectorRegistry(auto_describe=False)
    cluster = one_line(report.cluster_name)

    def gauge(name: str, text: str, *labels: str) -> Gauge:
        return Gauge(f"symphony_doctor_{name}", text, ("cluster", *labels), registry=registry)

    worst = max((found.severity for found in report.findings), default=Severity.INFO)
    well = worst is Severity.INFO and bool(report.nodes) and not (report.is_unproven or report.problems)
    gauge("healthy", "1 if no finding is above info and all requested data was read.").labels(cluster).set(well)
    gauge("unproven", "1 if requested data could not be read.").labels(cluster).set(report.is_unproven)
    gauge("partial", "1 if the access does not show the state of every node.").labels(cluster).set(report.is_partial)
    sources = gauge("node_source", "A source from which a node was read.", "node", "source")
    for node in report.nodes:
        for source in node.sources:
            sources.labels(cluster, one_line(node.name), source).set(1)
    gauge("run_timestamp_seconds", "Time of the diagnosis.").labels(cluster).set(report.generated_at)
    gauge("nodes", "Number of known nodes.").labels(cluster).set(len(report.nodes))
    by_status = gauge("rules", "Number of checks by status.", "status")
    for status in Status:
        by_status.labels(cluster, status.value).set(len(report.results_of(status)))
    findings = gauge("findings", "Number of findings by severity, including related findings.", "severity")
    for severity in Severity:
        findings.labels(cluster, severity.word).set(report.count(severity))
    roots = gauge("finding", "A finding that is a root cause.", *_FINDING)
    details = gauge("finding_info", "A finding that is a root cause, with its account.", *_FINDING, "account", "id")
    for found in report.roots:
        roots.labels(cluster, *_labels(found)).set(1)
        account = account_of(found.finding.subject) or ""
        details.labels(cluster, *_labels(found), one_line(account), one_line(found.id)).set(1)
    _set_earliest(
        gauge("certificate_expiry_timestamp_seconds", "Time at which a certificate expires.", "node", "port", "source"),
        (
            ((cluster, each.node, each.port, "server" if each.is_live else "file"), each.at)
            for each in report.certificates
        ),
    )
    _set_earliest(
        gauge("jwt_expiry_timestamp_seconds", "Time at which a JWT expires.", "kind", "subject", "name"),
        (((cluster, each.kind, each.subject, each.name), each.at) for each in report.jwts),
    )
    _add_backup(report.overview.backup_at, cluster, gauge)
    _add_probe(report.overview.probe, cluster, gauge)
    if report.mutes:
        gauge("muted_findings", "Number of muted findings, including related findings.").labels(cluster).set(
            len(report.muted)
        )
        mutes = gauge("mutes", "Number of mutes by state.", "state")
        for state in MuteState:
            mutes.labels(cluster, state.value).set(sum(each.state is state for each in report.mutes))
        muted = gauge("muted_finding", "A muted finding.", *_FINDING)
        for found, _, _ in muted_by(report):
            muted.labels(cluster, *_labels(found)).set(1)
    return generate_latest(registry).decode()


def _add_backup(started_at: float | None, cluster: str, gauge: Callable[..., Gauge]) -> None:
    if started_at is not None:
        text = "Start of the newest complete backup; 0 if there is none."
        gauge("backup_timestamp_seconds", text).labels(cluster).set(started_at)


def _add_probe(results: ProbeResults | None, cluster: str, gauge: Callable[..., Gauge]) -> None:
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
    for each in results.clients:
        for name, step in (("login", each.login), ("write", each.write), ("read", each.read)):
            yield (each.name, name, ""), step
        yield from (((each.name, "message", receiver), step) for receiver, step in each.messages)
    yield ("", "create", ""), results.bucket.create
    yield ("", "remove", ""), results.bucket.remove


def _set_earliest(gauge: Gauge, times: Iterable[tuple[tuple[str, ...], float]]) -> None:
    """Set each series to the earliest of its times: nodes can have different JWTs of one operator."""
    for labels, at in sorted(times, key=lambda each: (each[0], -each[1])):
        # a JWT can claim a time that no float holds
        gauge.labels(*map(one_line, labels)).set(max(-_LATEST, min(at, _LATEST)))


def _labels(found: ReportedFinding) -> Iterator[str]:
    subject = found.finding.subject
    return map(one_line, (found.code, found.name, found.severity.word, subject.kind, subject.name))
