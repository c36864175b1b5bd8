"""When `--wait` ends early, on recorded clusters."""

from __future__ import annotations

import asyncio

import pytest
from msgspec.structs import replace

from symphony_doctor.diagnosis.engine.diagnose import diagnose
from symphony_doctor.diagnosis.engine.run import CheckOutcome
from symphony_doctor.diagnosis.engine.waiting import SETTLING_SECONDS, seconds_until_futile, without_repeated_waits
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.finding import Remedy, Severity
from symphony_doctor.model.steps import Stop, Wait
from symphony_doctor.sources.request import Request
from symphony_doctor.workflows.check_selection import load_checks
from symphony_doctor.workflows.diagnose import new_secrets
from symphony_doctor.workflows.gather import cluster_of, gather
from tests.support.recordings import FOLDER
from tests.unit.reports import builder

CHECKS = load_checks(()).checks
MIXED = "checks/sv001_fault_two_versions_in_one_cluster/SV001-found"


def recorded(name: str) -> Cluster:
    request = Request(bundles=(FOLDER / f"{name}.tar.gz",), network=False)
    return cluster_of(asyncio.run(gather(request, new_secrets(), None)))


@pytest.mark.parametrize(
    ("name", "seconds"),
    [
        (MIXED, 0),
        ("lab/config-drift/both", 0),
        ("lab/r1-bucket/both", SETTLING_SECONDS),
        ("lab/quorum-lost/both", None),
        ("lab/missing-jwt/both", None),
        ("lab/replica-diverged/both", None),
    ],
)
def test_only_a_fault_in_a_setting_ends_a_wait(name: str, seconds: float | None) -> None:
    cluster = recorded(name)
    assert seconds_until_futile(diagnose(CHECKS, cluster), cluster, CHECKS) == seconds


def test_a_bucket_is_waited_for_only_soon_after_a_start() -> None:
    cluster = recorded("lab/r1-bucket/both")
    later = replace(cluster, observed_at=cluster.observed_at + SETTLING_SECONDS)
    assert seconds_until_futile(diagnose(CHECKS, cluster), later, CHECKS) == 0


def test_a_passing_problem_or_missing_evidence_beside_a_setting_is_waited_for() -> None:
    cluster = recorded(MIXED)
    report = diagnose(CHECKS, cluster)
    with_election = replace(report, findings=(*report.findings, builder.found("JS004", "x", "No leader")))
    assert seconds_until_futile(with_election, cluster, CHECKS) is None
    assert seconds_until_futile(replace(report, unseen=("node4 is unreachable",)), cluster, CHECKS) is None


@pytest.mark.parametrize(("severity", "seconds"), [(Severity.ERROR, SETTLING_SECONDS), (Severity.WARNING, None)])
def test_a_related_symptom_gets_time_to_pass(severity: Severity, seconds: float | None) -> None:
    cause = builder.found("CF008", "x", "A setting differs", severity=severity)
    report = builder.report(cause, builder.found("JS003", "x", "A replica is behind", cause=cause))
    assert seconds_until_futile(report, recorded(MIXED), CHECKS) == seconds


def test_the_check_of_a_user_is_waited_for() -> None:
    cluster = recorded(MIXED)
    own = [replace(check, function=lambda _: ()) for check in CHECKS]
    assert seconds_until_futile(diagnose(CHECKS, cluster), cluster, own) is None


@pytest.mark.parametrize(
    ("code", "steps", "is_kept"),
    [
        ("SV001", (Wait("", 60),), False),
        ("SV001", (Stop(node="node1"), Wait("", 5)), True),
        ("SV004", (Wait("", 5),), False),
        ("SV004", (Wait("", 60),), True),
    ],
)
def test_a_wait_offers_another_only_after_a_change_or_if_a_longer_one_can_help(
    code: str, steps: tuple[Stop | Wait, ...], *, is_kept: bool
) -> None:
    (check,) = (check for check in CHECKS if check.code == code)
    finding = builder.found(code, "x", "X", remedies=(Remedy("Wait", steps),)).finding
    (outcome,) = without_repeated_waits([CheckOutcome(check, *builder.passed(code), (finding,))], 300)
    assert outcome.findings[0].remedies[0].commands == (steps if is_kept else ())
