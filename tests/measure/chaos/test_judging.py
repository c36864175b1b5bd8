"""The rule of scoring, and that a seed is always the same plan."""

from __future__ import annotations

from typing import Any

from .judging import CODES, judge
from .plan import KINDS, SERVER, Fault, Plan, plan
from .score import score


def report(*findings: tuple[str, str, tuple[str, ...], str | None], crashed: int = 0) -> dict[str, Any]:
    """Make a report of (code, severity, nodes, cause)."""
    return {
        "summary": {"crashed": crashed},
        "findings": [
            {"code": code, "severity": severity, "nodes": list(nodes), "cause": cause}
            for code, severity, nodes, cause in findings
        ],
    }


def planned(*faults: Fault) -> Plan:
    return Plan(0, 3, 0.0, faults)


def test_plans_are_the_same_and_make_sense() -> None:
    plans = [plan(seed) for seed in range(300)]
    assert plans == [plan(seed) for seed in range(300)]
    assert {fault.kind for each in plans for fault in each.faults} == set(KINDS)
    assert {(each.size, len(each.faults)) for each in plans} == {
        (size, count) for size in (3, 5) for count in (1, 2, 3)
    }
    for each in plans:
        whole = [node for fault in each.faults if fault.kind in SERVER for node in fault.nodes]
        assert len(whole) == len(set(whole)), "two faults of one server cannot be told apart"


def test_every_kind_has_a_code() -> None:
    assert set(CODES) == set(KINDS)


def test_a_root_of_the_right_code_and_node_is_right() -> None:
    verdict = judge(planned(Fault("killed", ("node2",))), report(("QU002", "error", ("node2",), None)))
    assert verdict.right
    assert not verdict.extra


def test_a_healthy_node_that_is_blamed_is_extra_and_its_fault_is_missed() -> None:
    verdict = judge(planned(Fault("killed", ("node2",))), report(("QU002", "error", ("node3",), None)))
    assert verdict.extra == (("QU002", "error", ("node3",)),)
    assert verdict.missed == (("killed", ("node2",)),)


def test_a_further_root_is_extra_and_one_that_is_explained_is_not() -> None:
    killed = ("QU002", "error", ("node2",), None)
    what = planned(Fault("killed", ("node2",)))
    assert judge(what, report(killed, ("JS004", "critical", ("node1",), "QU002-1"))).right
    verdict = judge(what, report(killed, ("JS004", "critical", ("node1",), None)))
    assert verdict.false_critical
    assert not verdict.right
    assert judge(what, report(killed, ("LG001", "info", ("node1",), None))).right


def test_a_fault_that_is_told_as_explained_is_found() -> None:
    what = planned(Fault("stream-deleted", ("node2",)), Fault("killed", ("node2",)))
    found = report(("QU002", "error", ("node2",), None), ("JS002", "error", ("node2",), "QU002-1"))
    assert judge(what, found).right


def test_who_does_not_answer_tells_no_time() -> None:
    what = planned(Fault("clock", ("node2",), 30), Fault("stopped", ("node2",)))
    verdict = judge(what, report(("QU002", "error", ("node2",), None)))
    assert verdict.hidden == (("clock", ("node2",)),)
    assert verdict.right
    elsewhere = planned(Fault("clock", ("node1",), 30), Fault("stopped", ("node2",)))
    assert judge(elsewhere, report(("QU002", "error", ("node2",), None))).missed == (("clock", ("node1",)),)


def test_routes_have_two_ends() -> None:
    apart = planned(Fault("apart", ("node1", "node2")))
    split = planned(Fault("split", ("node1",)))
    ends = report(("RT006", "error", ("node1", "node2"), None))
    others = report(("RT006", "error", ("node2", "node3"), None))
    assert judge(apart, ends).right
    assert judge(split, ends).right
    assert judge(apart, others).extra
    assert judge(split, others).extra


def test_a_crash_is_never_right() -> None:
    what = planned(Fault("killed", ("node2",)))
    assert not judge(what, report(("QU002", "error", ("node2",), None), crashed=1)).right


def test_the_score_counts() -> None:
    line = {"faults": ["killed node2"], "right": True, "roots": ["QU002 error node2"], "extra": [], "missed": []}
    wrong = line | {"right": False, "extra": ["JS004 critical node1"], "roots": ["JS004 critical node1"]}
    text = score([line | {"hidden": []}, wrong | {"hidden": [], "missed": ["killed node2"]}, {"not_made": "no root"}])
    assert "seeds judged                    2 (not made: 1)" in text
    assert "right in all                    1 of 2 (50.0 %)" in text
    assert "no false root at critical       1 of 2 (50.0 %)" in text
    assert "| killed | 2 | 1 | 0 | 1 |" in text


def test_of_two_files_that_differ_none_is_the_odd_one() -> None:
    backup = Fault("backup", ("node1",))
    gone = Fault("symphony-config-deleted", ("node3",))
    said = (("CF001", "error", ("node3",), None), ("CF008", "error", ("node1", "node2"), None))
    assert judge(planned(backup, gone), report(*said)).right
    assert judge(planned(backup), report(*said)).extra
