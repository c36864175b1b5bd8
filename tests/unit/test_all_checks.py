"""What holds for every check, whoever wrote it."""

from __future__ import annotations

from functools import cache

import pytest

from symphony_doctor.api import Check, Cluster, Kind
from symphony_doctor.diagnosis.engine.run import CheckOutcome, run
from symphony_doctor.model.report import CheckStatus
from symphony_doctor.testing import healthy, installed_checks, judge, without

CODES = [check.code for check in installed_checks()]
SECTIONS = ("What it means:", "How it is seen:", "What else it could be:", "By hand:", "Verify:")

# elections, restarts and what catches up: --wait tries these again
TRANSIENT = {
    "AC001", "AC008", "CO001", "CO002", "JS002", "JS003", "JS004", "JS005", "JS006", "JS008", "JS018", "JS022", "K8001",
    "LG001", "LG002", "LG003", "LG005", "QU001", "QU002", "QU004", "RT003", "RT006", "RT011", "SV004", "SV014", "UI001",
    "JS038", "JS040", "K8011", "K8012", "K8013", "K8017",
    "EX002", "LB005", "LB006", "LB007",
}  # fmt: skip


@cache
def cluster() -> Cluster:
    return healthy(3)


def installed_check(code: str) -> Check:
    return next(check for check in installed_checks() if check.code == code)


def test_the_catalogue_of_the_first_milestone_is_there() -> None:
    expected = {
        "CF001", "CF002", "CF006", "CF008", "CF009", "ID001", "ID002", "ID003", "ID004", "ID005", "ID006",
        "RT001", "RT002", "RT003", "RT004", "RT005", "RT006", "AC001", "AC002", "AC003", "AC004",
        "JS001", "JS002", "JS003", "JS004", "JS005", "JS006", "QU001", "QU002", "QU003", "SV004",
        "CF003", "CF004", "CF005", "CF007", "CF010", "AC005", "AC006", "JS007", "JS008", "JS009", "JS010", "JS011",
        "JS012", "UI001", "EX001",
    }  # fmt: skip
    assert expected <= set(CODES)


def test_names_are_unique() -> None:
    names = [check.name for check in installed_checks()]
    assert len(names) == len(set(names))


@pytest.mark.parametrize("code", CODES)
def test_a_healthy_cluster_passes(code: str) -> None:
    outcome = judge(code, cluster())
    assert (outcome.result.status, outcome.result.reason) == (CheckStatus.PASSED, "")


@pytest.mark.quick_cases(20)
@pytest.mark.parametrize("nodes", [1, 5])
@pytest.mark.parametrize("code", CODES)
def test_other_sizes_pass(code: str, nodes: int) -> None:
    applies = nodes > 1 or not installed_check(code).is_about_members
    assert judge(code, healthy(nodes)).result.status is (CheckStatus.PASSED if applies else CheckStatus.SKIPPED)


@pytest.mark.parametrize("code", CODES)
def test_explanation_has_every_section(code: str) -> None:
    explanation = installed_check(code).explanation
    assert [section for section in SECTIONS if section not in explanation] == []
    assert len(installed_check(code).title) < 110


@pytest.mark.parametrize("code", CODES)
def test_what_may_pass_by_itself_is_waited_for(code: str) -> None:
    assert installed_check(code).transient is (code in TRANSIENT)


@pytest.mark.quick_cases(20)
@pytest.mark.parametrize("code", CODES)
def test_what_explains_a_check_is_a_check(code: str) -> None:
    assert {because.code for because in installed_check(code).explained_by} <= set(CODES)


@pytest.mark.quick_cases(20)
@pytest.mark.parametrize("nodes", [["node2"], None], ids=["one node", "all nodes"])
@pytest.mark.parametrize("kind", Kind)
def test_missing_evidence_never_looks_like_health(kind: Kind, nodes: list[str] | None) -> None:
    """Every check that declares a kind of evidence is skipped without it, and every other one passes."""
    outcomes = run(installed_checks(), without(cluster(), kind, nodes))
    assert [outcome.check.code for outcome in outcomes] == CODES
    assert [fault for outcome in outcomes if (fault := fault_without(kind, outcome))] == []


def fault_without(kind: Kind, outcome: CheckOutcome) -> str | None:
    """Return what is wrong with the outcome of a check that ran without a kind of evidence."""
    code = outcome.check.code
    result = outcome.result
    if kind not in outcome.check.needs:
        return (
            None if result.status is CheckStatus.PASSED else f"{code} reads {kind}, which it does not declare: {result}"
        )
    is_skipped = result.status is CheckStatus.SKIPPED and "taken away by a test" in result.reason and result.unproven
    return None if is_skipped else f"{code} needs {kind} and is not skipped without it: {result}"


def test_the_snapshot_is_frozen_through_and_through() -> None:
    assert isinstance(hash(cluster()), int)
