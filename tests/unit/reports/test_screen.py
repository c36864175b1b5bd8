"""The terminal report in full, and what holds for each one."""

from __future__ import annotations

import pytest
from msgspec.structs import replace
from rich.text import Text

from symphony_doctor.model.evidence import Missing, Reason
from symphony_doctor.model.finding import Gap, Remedy, Risk, Severity, Subject
from symphony_doctor.model.overview import NodeState, NodeView, Overview
from symphony_doctor.model.report import CheckResult, CheckStatus, NodeCoverage, Report, ReportedFinding
from symphony_doctor.model.steps import Doctor
from symphony_doctor.output.reports.text.screen import to_screen

from . import builder, scenes
from .page import with_overview

LINES = 24
COLUMNS = 80


def screen(report: Report, verbosity: int = 0, width: int = COLUMNS) -> str:
    return to_screen(report, width=width, verbosity=verbosity)


def test_one_problem_is_one_screen() -> None:
    assert (
        screen(builder.report(builder.account_missing()))
        == """\
symphony: 3 nodes                                           2026-01-02 03:04 UTC

  ✓ Configuration   the files are valid on 3 nodes
  ✓ Routes          no problem found

ERROR  Account alice (AAJH7V…NQ5Z) is missing on node3                     AC001
  node1, node2 hold its JWT. Its user cannot log in by way of node3, which
  creates no replica of its streams.

  Fix: Push the account JWT to all resolvers, with system-account credentials
    nats req --replies 0 '$SYS.REQ.CLAIMS.UPDATE' --force-stdin < /srv/node1/accounts/AAJH7VSM2NBEDGBZQWU3RZXKPTXYRNLCXZYQ4GDTVZ4S3JVY2WGVNQ5Z.jwt

The cluster has 1 error.
"""  # noqa: E501 - a command is on one line
    )


def test_many_findings_with_one_remedy_are_one_screen() -> None:
    """Each stream needs two commands. Those of two are shown, and no stream gets one of them alone."""
    findings = [
        builder.found(
            "JS018",
            "members-missing",
            f"Stream S{number} has 2 of 3 configured replicas",
            subject=Subject("stream", f"S{number}"),
            remedies=(
                Remedy("Scale", (f"edit S{number} 2", f"edit S{number} 3"), Risk.SAFE, "stream.add-missing-replicas"),
            ),
        )
        for number in range(100)
    ]
    shown = screen(builder.report(*findings)).splitlines()
    assert len(shown) < LINES + 10
    assert [line.strip() for line in shown if "edit" in line] == [
        f"edit S{number} {rest}" for number in range(2) for rest in ("2 &&", "3")
    ]
    assert "  and the same for 98 more findings (-v lists them)" in shown
    assert "edit S99 3" in screen(builder.report(*findings), verbosity=1)


def test_many_dangerous_remedies_are_shown_all_or_not_at_all() -> None:
    findings = [
        builder.found(
            "XX001",
            "wrong",
            f"Case {number}",
            subject=Subject("stream", str(number)),
            remedies=(Remedy("Do", (f"do {number}",) * 3, Risk.DESTRUCTIVE),),
        )
        for number in range(9)
    ]
    short = screen(builder.report(*findings))
    assert "    do " not in short
    assert "  By hand: 27 steps; -v shows them" in short
    assert screen(builder.report(*findings), verbosity=1).count("    do ") == 27


def test_a_long_remedy_of_two_problems_stands_once() -> None:
    long_remedy = Remedy(
        "Reissue the certificates of node2 and node3, and install each of them with its own private key", ()
    )
    short_remedy = Remedy("Restart the client", ())
    remedies = (long_remedy, long_remedy, short_remedy, short_remedy)
    findings = [builder.found(f"XX00{number}", "x", "X", remedies=(remedy,)) for number, remedy in enumerate(remedies)]
    report = builder.report(*findings)

    fixes = [line for line in screen(report).splitlines() if line.startswith("  Fix: ")]
    assert fixes[0].startswith("  Fix: Reissue")
    assert fixes[1:] == ["  Fix: The same as for XX000 above", *["  Fix: Restart the client"] * 2]
    assert screen(report, verbosity=1).count("  Fix: Reissue") == 2


def test_the_command_of_the_doctor_ends_the_report_and_a_short_way_by_hand_stays() -> None:
    def shown(count: int, verbosity: int = 0) -> str:
        remedy = Remedy("Do", tuple(f"do {each}" for each in range(count)), fix_arguments=("symphony-doctor", "fix"))
        return screen(builder.report(builder.found("XX001", "x", "X", remedies=(remedy,))), verbosity=verbosity)

    assert shown(2).endswith("\nTo repair: symphony-doctor fix\n")
    assert "  Fix: Do\n    do 0 &&\n    do 1\n" in shown(2)
    assert "    do 4\n" in shown(5)
    assert "  Fix: Do\n  By hand: 6 steps; -v shows them\n" in shown(6)
    assert "    do 5\n" in shown(6, verbosity=1)


def test_a_cascade_is_one_screen_too() -> None:
    assert (
        screen(builder.report(*builder.wizard()))
        == """\
symphony: 3 nodes                                           2026-01-02 03:04 UTC

  ✓ Configuration   the files are valid on 3 nodes

CRITICAL  The setup wizard ran on node3 separately: 2 identities in one    ID004
          cluster
  Operator, system account and preloaded accounts of node3 all differ from those
  of node1 and node2. Copy from node1: most nodes have its identity.
  Related: Operators differ; KV_accounts has a replica that is offline (3 more
    like it); node3 has no route

  Fix: Copy symphony.config and nats.config from node1 to node3, then restart it
       (destructive)
    cp -a /srv/node3/storage /srv/node3/storage.before &&
    scp node1:/srv/node1/symphony.config node1:/srv/node1/nats.config /srv/node3/ &&
    sudo systemctl restart symphony

The cluster has 1 critical problem. Clients may be unable to write.
"""
    )


def test_health_is_short() -> None:
    assert (
        screen(scenes.healthy())
        == """\
symphony: 3 nodes                                           2026-01-02 03:04 UTC

  ✓ Streams         no problem found

Healthy: no problem was found.
"""
    )


def test_what_was_skipped_is_not_health() -> None:
    assert (
        screen(scenes.skipped())
        == """\
symphony: 3 nodes                                           2026-01-02 03:04 UTC
Access: open ports only; no login to the system account

ACCESS  10.0.0.3:4222 did not answer within 5 s

  ✓ Configuration   the files are valid on 3 nodes
  – Identity        partly compared: only the files of node1, node2 were read
  – Routes, Streams not checked: unknown reason

No problem found, but not everything was checked.
"""
    )


def test_a_check_that_crashed_is_named() -> None:
    assert (
        screen(scenes.crashed())
        == """\
symphony: 3 nodes                                           2026-01-02 03:04 UTC

  ✓ Configuration   the files are valid on 3 nodes
  ✗ Other checks    1 check crashed

CRASHED: XX001 custom (symphony-doctor 0.1.0): ZeroDivisionError: division by
  zero in divide, line 7
Unusable: my_rules: cannot be imported: SyntaxError

No problem found, but not everything was checked. 1 check crashed. 1 input could
not be used.
"""
    )


def test_many_findings_of_one_check_are_one_block() -> None:
    assert (
        screen(builder.report(*scenes.one_replica("a", "b", "c"), scenes.note()))
        == """\
symphony: 3 nodes                                           2026-01-02 03:04 UTC

  ✓ Configuration   the files are valid on 3 nodes
  ✓ Routes          no problem found

ERROR  Stream KV_a has 1 replica; expected 3; the same for streams KV_b    JS001
       and KV_c
  If node1 fails, the data of the stream is lost.

  Fix: Scale the stream, with credentials of alice
    nats kv edit a --replicas 3
    nats kv edit b --replicas 3
    nats kv edit c --replicas 3

INFO  The resolver's interval is 10m                                       CF005

The cluster has 3 errors.
"""
    )


def test_only_debugging_adds_the_time_of_each_check() -> None:
    report = builder.report(builder.account_missing())
    assert ["outcome    ms" in screen(report, verbosity) for verbosity in (0, 1, 2)] == [False, False, True]


def test_verbose_adds_evidence() -> None:
    assert (
        screen(builder.report(*builder.wizard()), verbosity=1)
        == """\
symphony: 3 nodes                                           2026-01-02 03:04 UTC

  ✓ Configuration   the files are valid on 3 nodes
                    2 checks passed

CRITICAL  The setup wizard ran on node3 separately: 2 identities in one    ID004
          cluster
  Operator, system account and preloaded accounts of node3 all differ from those
  of node1 and node2. Copy from node1: most nodes have its identity.
  on node3; cluster identity
  node3: OD6SPE…W2TA (symphony); expected OBX3RD…Q7KM (symphony)
    (/srv/node3/nats.config:3:1)
  Related:
    critical ID001 Operators differ
    error JS003 KV_accounts has a replica that is offline
    error JS003 KV_api_keys has a replica that is offline
    error JS003 KV_symphony_roles has a replica that is offline
    error JS003 KV_symphony_users has a replica that is offline
    warning RT006 node3 has no route

  Fix: Copy symphony.config and nats.config from node1 to node3, then restart it
       (destructive)
    cp -a /srv/node3/storage /srv/node3/storage.before &&
    scp node1:/srv/node1/symphony.config node1:/srv/node1/nats.config /srv/node3/ &&
    sudo systemctl restart symphony

symphony-doctor 0.1.0, 2026-01-02 03:04:05 UTC
Read: files, NATS and INFO of all 3 nodes; 7 checks: 3 passed, 4 failed

Root causes, the most urgent first (details above):
CRITICAL  The setup wizard ran on node3 separately: 2 identities in one    ID004
          cluster

Next: Copy symphony.config and nats.config from node1 to node3, then restart it
      (destructive)
  cp -a /srv/node3/storage /srv/node3/storage.before &&
  scp node1:/srv/node1/symphony.config node1:/srv/node1/nats.config /srv/node3/ &&
  sudo systemctl restart symphony

The cluster has 1 critical problem. Clients may be unable to write.
"""
    )


@pytest.mark.parametrize("findings", [(builder.account_missing(),), builder.wizard()], ids=["one", "cascade"])
def test_one_problem_fits_a_screen_with_what_a_terminal_wraps(findings: tuple[ReportedFinding, ...]) -> None:
    lines = screen(builder.report(*findings)).rstrip("\n").split("\n")
    assert sum(max(1, -(-len(line) // COLUMNS)) for line in lines) <= LINES


def with_gaps(*gaps: Gap, unproven: bool = True) -> CheckResult:
    reason = "; ".join(gap.missing.why for gap in gaps)
    return CheckResult(
        "JS003", "replica-unhealthy", CheckStatus.SKIPPED, reason, 1.0, builder.ORIGIN, unproven, gaps=gaps
    )


def test_checks_that_a_dead_node_prevents_are_explained() -> None:
    results = (with_gaps(Gap("node2", Missing.of(Reason.SERVER_DOWN))), *builder.passed("JS001"))
    down = Overview(nodes=(NodeView("node1", NodeState.UP), NodeView("node2", NodeState.DOWN)))
    text = screen(with_overview(builder.report(builder.account_missing(), results=results), down))
    assert "  – Streams         partly checked: a server is down\n" in text


def test_an_area_that_was_checked_in_part_is_not_green() -> None:
    results = (with_gaps(Gap("node1", Missing.of(Reason.NO_CREDENTIALS)), unproven=False), *builder.passed("JS001"))
    text = screen(builder.report(results=results))
    assert "  – Streams         partly checked: no access to the system account" in text


def test_an_area_of_which_one_node_was_seen_is_not_green() -> None:
    """The files of one node are what an operator has at first."""
    missing = Missing.of(Reason.NO_DIRECTORY)
    result = replace(with_gaps(Gap("node2", missing), Gap("node3", missing), unproven=False), passed_on=("node1",))
    text = screen(replace(builder.report(results=(result,)), next_command=("symphony-doctor", "run", "--ssh")))
    assert "  – Streams         partly checked: files were not read" in text
    assert text.endswith("\nTo see the rest: symphony-doctor run --ssh\n")


def test_refused_credentials_are_the_first_thing_and_said_once() -> None:
    refused = [
        Gap(node, Missing.of(Reason.CREDENTIALS_REFUSED, f"{node}:4222", name="ops.creds"))
        for node in ("node1", "node2", "node3")
    ]
    files = tuple(NodeCoverage(node.name, ("files",), ()) for node in builder.NODES)
    text = screen(builder.report(builder.account_missing(), results=(with_gaps(*refused),), nodes=files))
    assert text.split("\n")[2:4] == [
        "ACCESS  All 3 nodes: rejected the credentials (ops.creds). Use credentials of",
        "        the system account (--creds FILE)",
    ]
    assert text.count("rejected the credentials") == 2  # once more in the line of the area


def test_credentials_that_one_node_accepts_are_no_problem_of_the_access() -> None:
    refused = Gap("node3", Missing.of(Reason.CREDENTIALS_REFUSED, "node3:4222", name="ops.creds"))
    assert "ACCESS" not in screen(builder.report(builder.account_missing(), results=(with_gaps(refused),)))


@pytest.mark.parametrize(
    ("report", "line"),
    [
        (scenes.healthy(), "symphony (3 nodes): Healthy: no problem was found"),
        (
            builder.report(builder.account_missing()),
            ("symphony (3 nodes): The cluster has 1 error - AC001 "
             "Account alice (AAJH7V…NQ5Z) is missing on node3"),
        ),
    ],
)  # fmt: skip
def test_quiet_is_one_line(report: Report, line: str) -> None:
    assert screen(report, verbosity=-1) == f"{line}\n"


def test_a_note_that_explains_an_error_is_a_problem() -> None:
    note = scenes.note()
    effect = builder.found("JS003", "replica-unhealthy", "KV_a is behind", cause=note)
    text = screen(builder.report(note, effect))
    assert "  Related: KV_a is behind\n" in text
    assert text.endswith("\nThe cluster has 1 problem.\n")


def test_a_finding_whose_cause_is_not_there_is_shown() -> None:
    orphan = builder.found("JS003", "replica-unhealthy", "KV_a is behind", cause=builder.account_missing())
    assert "ERROR  KV_a is behind  " in screen(builder.report(orphan))


@pytest.mark.parametrize("width", [40, 80, 200])
def test_a_long_command_is_on_one_line(width: int) -> None:
    (remedy,) = builder.account_missing().finding.remedies
    lines = screen(builder.report(builder.account_missing()), width=width).split("\n")
    assert f"    {remedy.lines[0]}" in lines


def test_a_name_with_a_line_feed_gives_no_line_to_paste() -> None:
    remedy = Remedy("Look at it", ("cat x\ntouch pwned",))
    found = builder.found("XX001", "custom", "It is not there", remedies=(remedy,))
    assert "  Fix: Look at it\n    No command for 'cat x\\ntouch pwned': " in screen(builder.report(found))


@pytest.mark.parametrize("verbosity", [-1, 0, 1])
def test_nothing_from_a_cluster_is_obeyed(verbosity: int) -> None:
    text = screen(scenes.hostile(), verbosity, width=200)
    assert not {character for character in text if character != "\n" and not character.isprintable()}
    assert "[red]x[/red]" in text
    assert not any(line.startswith("Cluster fine") for line in text.split("\n"))


def test_without_colour_there_is_no_escape_code_and_with_it_there_is() -> None:
    report = builder.report(*builder.wizard(), scenes.note())
    assert "\x1b" not in screen(report)
    assert "\x1b[1;31mERROR" in to_screen(builder.report(builder.account_missing()), color=True)


@pytest.mark.parametrize("severity", Severity)
def test_a_severity_is_a_word_and_not_a_colour_alone(severity: Severity) -> None:
    found = builder.found("XX001", "custom", "It is so", severity=severity)
    assert f"{severity.word.upper()}  It is so" in screen(builder.report(found))


@pytest.mark.parametrize("width", [-5, 0, 1, 20])
def test_a_screen_without_room_is_drawn_all_the_same(width: int) -> None:
    assert "ID004" in screen(builder.report(*builder.wizard()), width=width)


def test_a_coloured_row_never_ends_with_a_space_that_would_take_another_row():
    report = builder.report(*builder.wizard())
    assert Text.from_ansi(to_screen(report, color=True)).plain.splitlines() == screen(report).splitlines()


def test_the_manual_steps_of_another_problem_do_not_compete_with_the_repair():
    manual = Remedy("Upgrade", ("upgrade it", "symphony-doctor run --wait 5m"), procedure=(Doctor("run"),) * 2)
    other = builder.found("XX002", "old", "Old", remedies=(manual,))
    offered = builder.found("XX001", "x", "X", remedies=(Remedy("Do", (), fix_arguments=("symphony-doctor", "fix")),))
    assert "run --wait" in screen(builder.report(other))
    assert screen(builder.report(offered, other)).count("symphony-doctor") == 1


def test_each_part_of_a_remedy_has_a_line_of_its_own():
    remedy = Remedy("Scale to 3 replicas", (), after=("SV003",), preconditions=("Save it",), costs=("A pause",))
    report = builder.report(builder.found("XX001", "x", "Stream S has 1 replica", remedies=(remedy,)))
    assert "  Fix:   Scale to 3 replicas\n  After: SV003\n  First: Save it\n  Cost:  A pause\n" in screen(report)
