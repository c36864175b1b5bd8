"""Findings of a check with ``must_last``: only those of both samples count, and one sample proves nothing."""

from __future__ import annotations

from collections.abc import Iterator

from msgspec.structs import replace

from symphony_doctor.api import Because, Cluster, Finding, Gap, Kind, Same, Seen, Severity, Subject, check, known
from symphony_doctor.diagnosis.engine.confirmation import LIVE, findings_need_confirming
from symphony_doctor.diagnosis.engine.diagnose import diagnose
from symphony_doctor.model.cluster import ONE_SAMPLE, with_earlier
from symphony_doctor.model.report import CheckStatus
from symphony_doctor.testing import changed, healthy, installed_checks, without


@check("XY001", name="no-routes", severity=Severity.ERROR, needs=(Kind.ROUTES,), must_last=True)
def no_routes(cluster: Cluster) -> Iterator[Finding | Gap]:
    """A node has no routes."""
    _, gaps = known(cluster, lambda node: node.routes)
    yield from gaps
    for node in cluster.nodes:
        if isinstance(node.routes, Seen) and not node.routes.value:
            yield Finding(f"{node.name} has no routes", "", Subject("node", node.name), (node.name,), (), ())


def sample(*isolated: str) -> Cluster:
    cluster = replace(healthy(), earlier=ONE_SAMPLE)
    for name in isolated:
        cluster = changed(cluster, name, routes=Seen((), "ROUTEZ"))
    return cluster


def test_only_what_both_samples_show_is_a_finding() -> None:
    report = diagnose([no_routes], with_earlier(sample("node2", "node3"), sample("node1", "node2")))
    assert [each.finding.title for each in report.findings] == ["node2 has no routes"]
    assert report.results[0].gaps == ()


def test_a_finding_that_is_new_in_the_second_sample_leaves_the_cluster_healthy() -> None:
    report = diagnose([no_routes], with_earlier(sample("node2"), sample()))
    assert (report.is_healthy, report.results[0].status) == (True, CheckStatus.PASSED)


def test_one_sample_is_neither_an_alarm_nor_healthy() -> None:
    report = diagnose([no_routes], sample("node2"))
    assert (report.findings, report.is_healthy) == ((), False)
    assert report.results[0].reason.endswith("node2 has no routes")


def test_a_finding_that_a_certain_one_explains_needs_no_second_sample() -> None:
    cause = replace(no_routes, code="XY002", must_last=False)
    symptom = replace(no_routes, explained_by=(Because("XY002", Same.NODES),))
    report = diagnose([symptom, cause], sample("node2"))
    assert [(each.code, each.cause is None) for each in report.findings] == [("XY002", True), ("XY001", False)]
    assert not report.is_unproven


def test_one_sample_without_a_finding_is_healthy() -> None:
    assert diagnose([no_routes], sample()).is_healthy


def test_a_sample_that_lacks_the_evidence_does_not_refute_a_finding() -> None:
    report = diagnose([no_routes], with_earlier(sample("node2"), without(sample(), Kind.ROUTES, ["node2"])))
    assert (report.findings, report.is_healthy) == ((), False)


def test_each_built_in_check_of_live_state_is_confirmed_or_has_a_reason() -> None:
    live = {each.code for each in installed_checks() if LIVE.intersection(each.needs)}
    confirmed = {each.code for each in installed_checks() if findings_need_confirming(each)}
    exempt = {each.code for each in installed_checks() if len(each.why_one_sample.split()) > 3}
    assert confirmed >= {"QU001", "JS003", "JS004", "RT006", "AC001", "UI001"}
    assert (confirmed | exempt, confirmed & exempt) == (live, set())
