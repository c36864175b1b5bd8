"""Symptoms with one thing in common are one finding; their ids, mutes and baselines stay as they are."""

from __future__ import annotations

from datetime import date

import msgspec
import pytest
from msgspec.structs import replace

from symphony_doctor.diagnosis.engine.diagnose import diagnose
from symphony_doctor.diagnosis.engine.summarise import summarise
from symphony_doctor.model.check import Because, Check, Same
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.finding import Finding, Remedy, Severity, Subject
from symphony_doctor.model.judging import Judging, Mute
from symphony_doctor.model.report import MuteState, Report
from symphony_doctor.model.steps import Inspect, Nats, Restart
from symphony_doctor.output.reports import FORMATS
from symphony_doctor.output.reports.baseline import narrow_to_baseline_changes
from symphony_doctor.output.reports.comparison import compare
from symphony_doctor.output.reports.json_v1 import ReportV1, convert
from symphony_doctor.testing import healthy

from .builder import check, finding, saying

EVERY = ("node1", "node2", "node3")
CLUSTER = Cluster(0.0, "c", tuple(map(Node, EVERY)))


def streams(count: int, *nodes: str, account: str = "", name: str = "s") -> list[Finding]:
    """Return findings on streams, in two accounts unless one is given."""
    return [
        replace(
            finding(Subject("stream", f"{name}{number}", account or "AB"[number % 2]), *nodes, title=f"{name}{number}"),
            remedies=(Remedy("Check it", (Inspect(("look", f"{name}{number}")),)), Remedy("Ask", ())),
        )
        for number in range(count)
    ]


def symptom(*found: Finding, code: str = "XY001", severity: Severity = Severity.ERROR) -> Check:
    made = check(code, saying(*found), severity=severity, explained_by=[Because("XY009", Same.NODES)])
    return replace(made, symptom="streams are ill")


def roots(*checks: Check) -> list[str]:
    return [each.finding.title for each in summarise(diagnose(checks, CLUSTER)).roots]


@pytest.mark.parametrize(
    ("found", "titles"),
    [
        (streams(13, "node3"), ["13 streams are ill on node3"]),
        (streams(13, *EVERY), ["13 streams are ill"]),
        (streams(3, "node3", account="A"), ["3 streams are ill on node3 in account A"]),
        (
            [each for node in EVERY for each in streams(4, node, account="A", name=node)],
            ["12 streams are ill in account A"],
        ),
        (
            [*streams(5, "node3"), *streams(4, "node1", name="t"), *streams(1, "node2", name="u")],
            ["5 streams are ill on node3", "4 streams are ill on node1", "u0"],
        ),
        (streams(2, "node3"), ["s0", "s1"]),
    ],
    ids=["node", "check", "node and account", "account", "two nodes", "too few"],
)
def test_what_symptoms_have_in_common(found: list[Finding], titles: list[str]) -> None:
    assert roots(symptom(*found)) == titles


def test_findings_that_know_their_cause_stay_apart() -> None:
    assert roots(check("XY001", saying(*streams(3, "node3", account="A")))) == ["s0", "s1", "s2"]


def test_a_known_cause_needs_no_summary() -> None:
    cause = check("XY009", saying(finding("x", "node3", title="the cause")))
    assert roots(symptom(*streams(13, "node3")), cause) == ["the cause"]


def test_symptoms_of_other_checks_join_unless_they_are_worse_or_elsewhere() -> None:
    assert roots(
        symptom(*streams(3, "node3")),
        symptom(
            *streams(9, "node3", name="t"), *streams(1, "node1", name="u"), code="XY002", severity=Severity.WARNING
        ),
        symptom(*streams(1, "node3", name="v"), code="XY003", severity=Severity.CRITICAL),
    ) == ["v0", "3 streams are ill on node3", "u0"]


def report_of(count: int, *mutes: Mute) -> Report:
    return diagnose([symptom(*streams(count, "node3"))], CLUSTER, judging=Judging(mutes=mutes))


def test_the_single_findings_stay_and_follow_their_summary() -> None:
    effect = check("XY002", saying(*streams(1, "node3")), explained_by=[Because("XY001", Same.SUBJECT)])
    report = diagnose([symptom(*streams(4, "node3")), effect], CLUSTER)
    summary, *rest = summarise(report).findings
    assert rest == [replace(each, cause=each.cause or summary.id) for each in report.findings]
    assert summary.id == summarise(report_of(9)).findings[0].id
    assert [each.text for each in summary.finding.remedies] == [
        "Check it. Then: Apply the remedy of each related finding: this one is only for s0",
        "Ask",
    ]


def test_muted_findings_are_not_counted() -> None:
    mute = Mute(
        code="XY001", object="s1*", reason="known", until=date(2999, 1, 1), severity=None, account=None, where=""
    )
    report = summarise(report_of(13, mute))
    assert [each.finding.title for each in report.roots] == ["9 streams are ill on node3"]
    assert (len(report.muted), report.mutes[0].state) == (4, MuteState.ACTIVE)


@pytest.mark.parametrize("is_summarised", [False, True], ids=["earlier release", "this release"])
def test_a_baseline_knows_the_single_findings(*, is_summarised: bool) -> None:
    written = FORMATS["json"](summarise(report_of(13)) if is_summarised else report_of(13))
    before = msgspec.json.decode(written, type=ReportV1)
    assert not compare(before, convert(summarise(report_of(13)))).is_worse
    same = summarise(narrow_to_baseline_changes(report_of(13), before))
    assert same.since is not None
    assert (same.findings, len(same.since.still), same.since.gone) == ((), 13, ())
    assert [each.finding.title for each in summarise(narrow_to_baseline_changes(report_of(14), before)).findings] == [
        "s13"
    ]


@pytest.mark.parametrize("format_", ["prometheus", "junit", "sarif"])
def test_formats_that_track_objects_keep_them(format_: str) -> None:
    assert len(summarise(report_of(13), format_).roots) == 13


def test_the_screen_has_one_error_and_all_commands_only_if_verbose() -> None:
    report = summarise(report_of(13))
    short, long = (FORMATS["terminal"](report, verbosity=level) for level in (0, 1))
    assert "The cluster has 1 error." in short
    assert (short.count("look s"), long.partition("Root causes")[0].count("look s")) == (5, 13)
    assert "the same for 8 more findings" in short


def summary_of(*remedies: Remedy) -> tuple[Remedy, ...]:
    """Return the remedies of the summary of streams that have one of these each."""
    found = streams(len(remedies), "node3")
    check_ = symptom(*(replace(each, remedies=(remedy,)) for each, remedy in zip(found, remedies, strict=True)))
    return summarise(diagnose([check_], healthy())).findings[0].finding.remedies


def step_down(stream: str) -> Remedy:
    return Remedy("Move the leader", (Nats(("stream", "cluster", "step-down"), stream),), action="stream.move-leader")


def test_a_summary_has_the_requests_for_all_streams() -> None:
    (remedy,) = summary_of(*map(step_down, ("s0", "s1", "s2")))
    assert remedy.title == "Move the leader"
    assert sorted(line.split()[4] for line in remedy.lines if line.startswith("nats")) == ["s0", "s1", "s2"]


def test_the_requests_of_a_summary_come_before_a_restart() -> None:
    (remedy,) = summary_of(Remedy("Restart", (Restart(node="node3"),)), step_down("s1"), step_down("s2"))
    assert remedy.follow_ups[-1].startswith("Diagnose again: this is only for ")
    assert [step.name for step in remedy.procedure] in (["s1", "s2"], ["s2", "s1"])


def test_a_summary_has_the_restart_that_its_findings_share() -> None:
    (remedy,) = summary_of(*[Remedy("Restart", (Restart(node="node3"),))] * 3)
    assert (remedy.title, remedy.lines[-1]) == ("Restart", "sudo systemctl restart symphony")
