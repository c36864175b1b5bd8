from __future__ import annotations

import os
import sys
import threading
import time
from collections.abc import Callable, Iterator
from itertools import count
from typing import Any
from unittest import mock

import pytest
from msgspec.structs import replace

from symphony_doctor.diagnosis.engine import isolation
from symphony_doctor.diagnosis.engine import run as module
from symphony_doctor.diagnosis.engine.run import CheckOutcome, run
from symphony_doctor.model.check import Check, Parameter
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import EvidenceState, Missing
from symphony_doctor.model.finding import Finding, Gap, Severity, Subject
from symphony_doctor.model.report import CheckStatus
from symphony_doctor.testing import NOW, installed_checks

from .builder import CLUSTER, NOT_ASKED, TIMED_OUT, check, finding, saying

GOOD = check("ZZ001", saying(finding("good")))


class WordlessError(Exception):
    def __str__(self) -> str:
        raise RuntimeError("no words")


def outcome(function: Callable[..., Any]) -> CheckOutcome:
    """Run a check before a good one, and see that the good one is not harmed."""
    bad, good = run([check("XY001", function), GOOD], CLUSTER, deadline=60.0)
    assert (good.result.status, good.findings) == (CheckStatus.FAILED, (finding("good"),))
    return bad


def other(**fields: object) -> Finding:
    return replace(finding("a"), **fields)


def subject(name: object) -> Subject:
    return Subject("stream", name)  # type: ignore[arg-type]


def gap(node: object, missing: object) -> Gap:
    return Gap(node, missing)  # type: ignore[arg-type]


def raising(error: BaseException) -> Callable[[Cluster], Iterator[Finding | Gap]]:
    def function(_cluster: Cluster) -> Iterator[Finding | Gap]:
        yield finding("before")
        raise error

    return function


def test_nothing_said_is_passed() -> None:
    result = outcome(saying()).result

    assert (result.status, result.reason, result.unproven) == (CheckStatus.PASSED, "", False)
    assert (result.code, result.name, result.origin) == ("XY001", "rule-xy001", "a test")


def test_a_finding_fails_the_check() -> None:
    said = outcome(saying(finding("a"), finding("b")))

    assert (said.result.status, said.result.reason) == (CheckStatus.FAILED, "")
    assert said.findings == (finding("a"), finding("b"))


def test_a_gap_alone_is_skipped_and_never_passed() -> None:
    result = outcome(saying(Gap("node3", TIMED_OUT), Gap("node2", TIMED_OUT), Gap(None, NOT_ASKED))).result

    assert result.status is CheckStatus.SKIPPED
    assert result.reason == "node3, node2: no answer within 5 s; no credentials"


def test_findings_win_and_name_the_gaps() -> None:
    said = outcome(saying(Gap("node3", TIMED_OUT), finding("a")))

    assert said.result.status is CheckStatus.FAILED
    assert said.result.reason == "node3: no answer within 5 s"
    assert said.findings == (finding("a"),)


@pytest.mark.parametrize(
    ("state", "unproven"),
    [
        (EvidenceState.NOT_ASKED, False),
        (EvidenceState.ABSENT, False),
        (EvidenceState.DENIED, True),
        (EvidenceState.TIMED_OUT, True),
        (EvidenceState.UNREACHABLE, True),
        (EvidenceState.UNREADABLE, True),
        (EvidenceState.TOO_LARGE, True),
    ],
)
def test_a_gap_is_unproven_where_the_evidence_was_asked_for(state: EvidenceState, *, unproven: bool) -> None:
    result = outcome(saying(Gap("node1", Missing(state, "why")))).result

    assert (result.status, result.unproven) == (CheckStatus.SKIPPED, unproven)


def test_get_on_missing_evidence_skips_the_check() -> None:
    result = outcome(lambda _cluster: TIMED_OUT.get()).result

    assert (result.status, result.reason) == (CheckStatus.SKIPPED, "no answer within 5 s")
    assert result.unproven


@pytest.mark.parametrize(
    "error",
    [
        ValueError("boom"),
        RecursionError(),
        SystemExit(0),
        KeyboardInterrupt(),
        GeneratorExit(),
        BaseException("bare"),
        WordlessError(),
    ],
    ids=lambda error: type(error).__name__,
)
def test_a_crash_is_said_with_its_place_and_keeps_what_was_found_before(error: BaseException) -> None:
    said = outcome(raising(error))

    assert said.result.status is CheckStatus.CRASHED
    assert said.result.reason.startswith(type(error).__name__)
    assert " in function, line " in said.result.reason
    assert said.result.reason.endswith("of test_run.py")
    assert said.findings == (finding("before"),)


def test_a_crash_does_not_become_a_skip_by_a_gap_before_it() -> None:
    def function(_cluster: Cluster) -> Iterator[Finding | Gap]:
        yield Gap("node1", TIMED_OUT)
        raise ValueError("boom")

    assert outcome(function).result.status is CheckStatus.CRASHED


def test_the_words_of_an_error_are_cut() -> None:
    assert len(outcome(raising(ValueError("x" * 100_000))).result.reason) < 500


@pytest.mark.parametrize(
    ("said", "reason"),
    [
        ("text", "yielded a str, not a Finding or a Gap"),
        (None, "yielded a NoneType, not a Finding or a Gap"),
        (Finding, "yielded a StructMeta, not a Finding or a Gap"),
        (
            other(title=3),
            "yielded a Finding that cannot be used: Expected `str`, got `int` - at `$.title`",
        ),
        (other(subject=None), "at `$.subject`"),
        (other(subject=subject(b"x")), "at `$.subject.name`"),
        (other(nodes="node1"), "at `$.nodes`"),
        (other(evidence=("proof",)), "at `$.evidence[0]`"),
        (other(remedies=("do it",)), "at `$.remedies[0]`"),
        (other(severity="error"), "at `$.severity`"),
        (other(title=object()), "yielded a Finding that cannot be used"),
        (gap(7, TIMED_OUT), "at `$.node`"),
        (gap("node1", None), "at `$.missing`"),
    ],
)
def test_what_is_no_finding_crashes_the_check_and_not_the_doctor(said: object, reason: str) -> None:
    result = outcome(saying(finding("before"), said)).result

    assert result.status is CheckStatus.CRASHED
    assert reason in result.reason


def test_a_list_in_place_of_a_tuple_is_made_one() -> None:
    said = outcome(saying(other(nodes=["node1"])))

    assert said.result.status is CheckStatus.FAILED
    assert said.findings == (finding("a", "node1"),)
    assert isinstance(hash(said.findings), int)


def test_a_function_that_returns_nothing_crashed() -> None:
    result = outcome(lambda _cluster: None).result

    assert result.status is CheckStatus.CRASHED
    assert "NoneType" in result.reason


def test_a_check_that_never_returns_is_left_behind(monkeypatch: pytest.MonkeyPatch) -> None:
    release = threading.Event()
    monkeypatch.setattr(isolation, "time", mock.Mock(wraps=time, monotonic=count(0, 3).__next__))

    def function(_cluster: Cluster) -> Iterator[Finding | Gap]:
        yield finding("before")
        release.wait()

    hung, good = run([check("XY001", function), GOOD], CLUSTER, deadline=0.5)
    release.set()

    assert (hung.result.status, hung.result.reason) == (CheckStatus.CRASHED, "timed out after 3 s")
    assert hung.findings == ()
    assert hung.result.duration_ms == 3000
    assert good.result.status is CheckStatus.FAILED


def test_a_check_that_works_for_ever_is_left_behind(monkeypatch: pytest.MonkeyPatch) -> None:
    # on a busy machine, the limit by the clock would come first
    monkeypatch.setattr("symphony_doctor.diagnosis.engine.isolation.PATIENCE", 600)
    stopped = False

    def function(_cluster: Cluster) -> Iterator[Finding | Gap]:
        while not stopped:
            pass
        yield finding()

    hung, good = run([check("XY001", function), GOOD], CLUSTER, deadline=0.5)
    stopped = True

    assert (hung.result.status, good.result.status) == (CheckStatus.CRASHED, CheckStatus.FAILED)
    assert "timed out" in hung.result.reason
    assert " 0.5 s of CPU time" in hung.result.reason


def test_a_check_that_waits_for_a_busy_host_does_not_crash() -> None:
    """Its limit is CPU time: longer by the clock is no fault of the check."""

    def function(_cluster: Cluster) -> Iterator[Finding | Gap]:
        threading.Event().wait(0.6)
        yield finding("late")

    (said,) = run([check("XY001", function)], CLUSTER, deadline=0.2)

    assert (said.result.status, said.findings) == (CheckStatus.FAILED, (finding("late"),))


def test_the_cpu_time_of_other_threads_counts_for_no_check() -> None:
    stop = threading.Event()

    def burn() -> None:
        while not stop.is_set():
            sum(range(1000))

    def function(_cluster: Cluster) -> Iterator[Finding | Gap]:
        threading.Event().wait(0.6)
        yield finding()

    others = [threading.Thread(target=burn) for _ in range(2)]
    for each in others:
        each.start()
    (said,) = run([check("XY001", function)], CLUSTER, deadline=0.3)
    stop.set()
    for each in others:
        each.join()

    assert said.result.status is CheckStatus.FAILED


def test_what_a_check_prints_after_it_was_given_up_does_not_reach_the_report(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys, "stdout", sys.stdout)  # put back afterwards
    monkeypatch.setattr(sys, "stderr", sys.stderr)
    given_up = threading.Event()
    printed = threading.Event()

    def function(_cluster: Cluster) -> Iterator[Finding | Gap]:
        given_up.wait()
        print("noise")  # noqa: T201 - what the check must not do
        sys.stdout.write("more")
        sys.stderr.write("more")
        sys.stdout.flush()
        printed.set()
        yield finding()

    run([check("XY001", function)], CLUSTER, deadline=0.1)
    given_up.set()
    assert printed.wait(60)
    print("the report")  # noqa: T201 - as the command line does

    assert capsys.readouterr() == ("the report\n", "")


def test_findings_without_end_are_not_kept(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "MAX_FINDINGS", 10)

    def function(_cluster: Cluster) -> Iterator[Finding | Gap]:
        while True:
            yield finding("again")

    said = outcome(function)

    assert (said.result.status, said.result.reason) == (CheckStatus.CRASHED, "yielded more than 10 findings")
    assert said.findings == ()


def test_as_many_findings_as_allowed_are_kept(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "MAX_FINDINGS", 10)

    assert len(outcome(saying(*(finding(str(number)) for number in range(10)))).findings) == 10


def test_what_a_check_prints_does_not_reach_standard_output(capfd: pytest.CaptureFixture[str]) -> None:
    def function(_cluster: Cluster) -> Iterator[Finding | Gap]:
        print("noise")  # noqa: T201 - what the check must not do
        sys.stdout.write("more\n")
        yield finding()

    outcome(function)
    os.write(1, b"the report\n")

    out, err = capfd.readouterr()
    assert out == "the report\n"
    assert "noise\nmore\n" in err


def threshold() -> Check:
    def function(_cluster: Cluster, *, most: int = 5) -> Iterator[Finding | Gap]:
        yield finding(f"most is {most}")

    return check("XY001", function, parameters=[Parameter("most", 5)])


@pytest.mark.parametrize(
    ("parameters", "seen"),
    [(None, "most is 5"), ({"XY001": {"most": 7}}, "most is 7"), ({"XY002": {"most": 7}}, "most is 5")],
)
def test_thresholds_are_given_by_code(parameters: dict[str, dict[str, float]] | None, seen: str) -> None:
    (said,) = run([threshold()], CLUSTER, parameters=parameters)

    assert said.findings[0].subject.name == seen


def test_a_threshold_that_a_check_does_not_have_is_a_crash_and_no_silence() -> None:
    (said,) = run([threshold()], CLUSTER, parameters={"XY001": {"least": 1}})

    assert said.result.status is CheckStatus.CRASHED
    assert "least" in said.result.reason


def test_every_check_is_timed(monkeypatch: pytest.MonkeyPatch) -> None:
    clock = [100.0]
    monkeypatch.setattr(module, "time", mock.Mock(wraps=time, perf_counter=lambda: clock[0]))

    def function(_cluster: Cluster) -> Iterator[Finding | Gap]:
        clock[0] += 0.05
        yield finding()

    assert outcome(function).result.duration_ms == 50


def test_no_check_is_no_outcome() -> None:
    assert run([], CLUSTER) == ()


def test_a_check_may_be_worse_than_its_usual_severity() -> None:
    assert outcome(saying(finding(severity=Severity.CRITICAL))).findings[0].severity is Severity.CRITICAL


def test_without_any_node_nothing_is_said_and_nothing_passes() -> None:
    """An address that refuses connections is no cluster without quorum, and none that is healthy."""
    outcomes = run(installed_checks(), Cluster(observed_at=NOW, name="", nodes=()))
    assert [outcome.check.code for outcome in outcomes if outcome.findings] == []
    assert {outcome.result.status for outcome in outcomes} == {CheckStatus.SKIPPED}
    unproven = {outcome.result.reason for outcome in outcomes if outcome.result.unproven}
    assert unproven == {"no node found"}


def test_a_reason_that_another_one_of_the_same_node_contains_is_given_once() -> None:
    offline, both = (Missing(EvidenceState.NOT_ASKED, why) for why in ("no network", "no directory, and no network"))
    gaps = (Gap("node1", offline), Gap("node1", both), Gap("node2", offline))
    assert outcome(saying(*gaps)).result.reason == "node1: no directory, and no network; node2: no network"
