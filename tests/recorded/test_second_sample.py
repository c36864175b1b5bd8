"""The confirmation of findings, on sequences of recorded samples."""

from __future__ import annotations

import asyncio
from datetime import date
from functools import cache
from typing import Any
from unittest import mock

import pytest
from msgspec.structs import replace

from symphony_doctor.model.check import Check
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import Missing, Reason
from symphony_doctor.model.finding import Severity
from symphony_doctor.model.judging import Judging, Mute
from symphony_doctor.model.report import Report
from symphony_doctor.sources.bundle import read_bundle
from symphony_doctor.sources.observation import Address, ServerAnswers, Snapshot
from symphony_doctor.sources.request import Request
from symphony_doctor.testing import installed_checks
from symphony_doctor.workflows.diagnose import diagnose_with_snapshot, new_secrets
from tests.support import virtual_time
from tests.support.recordings import recording

REQUEST = Request(servers=(Address("127.0.0.1", 1),))
HEALTHY = "healthy/lab-3"
DOWN = "lab/dead-node"
WORSE = "lab/quorum-lost"
BLIND = "blind"


@cache
def sample(name: str) -> Snapshot:
    if name == BLIND:
        late = Missing.of(Reason.CONNECT_TIMED_OUT, "127.0.0.1:1")
        return replace(sample(HEALTHY), observations=(ServerAnswers("127.0.0.1:1", greeting=late),))
    return replace(read_bundle(recording(name).bundle("nats")).snapshot, earlier=None)


def diagnose(
    *names: str, request: Request = REQUEST, takes: float = 0, checks: tuple[Check, ...] = (), **options: Any
) -> tuple[Report, Cluster]:
    """Diagnose a cluster that shows these samples. The doctor must take all of them, and no more."""
    left = list(names)

    async def gather(*_: object) -> Snapshot:
        await asyncio.sleep(takes)
        return sample(left.pop(0))

    options = {"confirms": True} | options
    with mock.patch("symphony_doctor.workflows.second_sample.gather", gather):
        found = virtual_time.run(
            diagnose_with_snapshot(request, checks or installed_checks(), new_secrets(), **options)
        )
    assert left == []
    return found


def alarms(report: Report) -> list[str]:
    return [each.code for each in report.roots if each.severity > Severity.INFO]


def test_a_healthy_cluster_takes_one_sample() -> None:
    assert diagnose(HEALTHY)[0].is_healthy


@pytest.mark.parametrize("names", [(DOWN, DOWN), (DOWN, BLIND), (DOWN, HEALTHY, DOWN)])
def test_a_fault_that_lasts_or_returns_or_cannot_be_judged_stays(names: tuple[str, ...]) -> None:
    assert alarms(diagnose(*names)[0]) == ["QU002"]


def test_a_passing_state_leaves_only_a_note() -> None:
    report, _ = diagnose(DOWN, HEALTHY, HEALTHY)
    assert report.is_healthy
    assert [(each.code, each.finding.remedies) for each in report.findings] == [("QU002", ())]


def test_a_third_sample_without_evidence_is_not_health() -> None:
    report, _ = diagnose(DOWN, HEALTHY, BLIND)
    (result,) = (each for each in report.results if each.code == "QU002")
    assert not report.is_healthy
    assert Reason.UNCONFIRMED in {gap.missing.reason for gap in result.gaps}


def test_a_fault_that_gets_worse_is_reported_as_it_is_now() -> None:
    assert alarms(diagnose(DOWN, WORSE, WORSE)[0]) == ["QU001"]


@pytest.mark.parametrize("names", [(DOWN, BLIND), (DOWN, HEALTHY, WORSE)])
def test_the_caller_gets_the_newest_sample(names: tuple[str, ...]) -> None:
    assert diagnose(*names)[1].observed_at == sample(names[-1]).observed_at != sample(DOWN).observed_at


@pytest.mark.parametrize("options", [{"takes": REQUEST.seconds}, {"confirms": False}, {"request": Request()}])
def test_a_timeout_a_loop_and_a_bundle_take_one_sample(options: dict[str, Any]) -> None:
    assert alarms(diagnose(DOWN, **options)[0]) == ["QU002"]


def test_a_slow_sample_is_confirmed_if_all_nodes_are_up() -> None:
    assert alarms(diagnose("lab/missing-jwt", HEALTHY, HEALTHY, takes=REQUEST.seconds)[0]) == []


def test_each_round_of_waiting_takes_one_sample() -> None:
    assert diagnose(DOWN, DOWN, HEALTHY, wait=600)[0].findings == ()


@pytest.mark.parametrize("names", [(DOWN, DOWN), (DOWN, HEALTHY, HEALTHY)])
def test_watching_confirms_by_its_last_round(names: tuple[str, ...]) -> None:
    assert alarms(diagnose(DOWN, before=diagnose(*names)[0])[0]) == ["QU002"]


def test_a_muted_finding_takes_one_sample() -> None:
    mute = Mute(
        code="QU002", object="*", account=None, where="", until=date.max, reason="known", severity=Severity.CRITICAL
    )
    assert diagnose(DOWN, request=replace(REQUEST, judging=Judging(mutes=(mute,))))[0].muted


def test_the_finding_of_a_third_party_counts_at_once() -> None:
    (built_in,) = (each for each in installed_checks() if each.code == "QU002")
    other = replace(built_in, code="XY001", function=lambda cluster: [*built_in(cluster)])
    assert alarms(diagnose(DOWN, checks=(other,))[0]) == ["XY001"]
    assert alarms(diagnose(DOWN, HEALTHY, HEALTHY, checks=(built_in, other))[0]) == ["XY001"]


@pytest.mark.parametrize("salt", ["", "5a17"])
def test_the_second_sample_reads_the_accounts_if_its_login_depends_on_them(salt: str, monkeypatch) -> None:
    requests = []

    async def gather(request: Request, *_: object) -> Snapshot:
        requests.append(request)
        return sample(DOWN)

    monkeypatch.setattr("symphony_doctor.workflows.second_sample.gather", gather)
    monkeypatch.setattr("symphony_doctor.workflows.second_sample.newest_token", lambda *_: mock.Mock(key_salt=salt))
    checks = [each for each in installed_checks() if each.code == "QU002"]
    virtual_time.run(diagnose_with_snapshot(REQUEST, checks, new_secrets(), confirms=True))
    assert [each.read_data for each in requests] == [True, bool(salt)]
