"""The first screen at a terminal: facts, each thing once, and one command."""

import re

import pytest
from msgspec.structs import replace

from symphony_doctor.model.finding import Severity
from symphony_doctor.model.plan import Permit
from symphony_doctor.output.reports._writes import writes_of
from symphony_doctor.output.reports.interactive import for_terminal
from symphony_doctor.output.reports.nagios import to_nagios
from symphony_doctor.output.reports.text.screen import to_screen
from tests.measure.following.screens import Screen
from tests.unit.reports import builder

from .operators import VIEWS, report_of

HEALTHY = "../healthy/hosts"


def write_status(report):
    return writes_of(report).text


@pytest.mark.quick_cases(12)
@pytest.mark.parametrize(("fault", "view"), VIEWS)
def test_one_fault_fits_above_the_prompt_and_has_its_command_once(fault, view):
    screen = to_screen(for_terminal(report_of(fault, view)))
    assert sum(max(1, -(-len(line) // 80)) for line in screen.splitlines()) <= 23, screen
    assert not re.search(r"Root causes|Next:|\d (checks? )?(passed|skipped)", screen), screen
    repairs = [offer for offer in Screen("run", screen).offers if offer.startswith("fix")]
    assert len(repairs) == len(set(repairs)), screen
    assert set(" ".join(repairs).split()).isdisjoint(Permit)
    if view.endswith("any-node"):
        assert repairs == ["fix --ssh"], screen


def test_a_pipe_keeps_the_permissions_and_reads_the_other_nodes_first():
    offers = Screen("run", to_screen(report_of("r1-bucket"))).offers
    assert offers == ["run --ssh", "fix --restart --system-key --temporary-keys"]


def test_a_stream_that_is_named_like_a_permission_stays_in_the_command():
    report = replace(report_of(HEALTHY), repair_arguments=("fix", "--restart", "--verify", "--restart"))
    assert for_terminal(report).repair_arguments == ("fix", "--verify", "--restart")


def test_rows_state_what_was_seen_and_the_counts_need_verbose():
    report = report_of(HEALTHY)
    screen = to_screen(report)
    assert "✓ Nodes           3 of 3 are up; nats-server 2.15.1" in screen
    assert "✓ Streams         Symphony's 7 buckets have 3 current replicas; others unknown" in screen
    assert "\N{EN DASH} Identity        not compared: only the files of node1 were read" in screen
    assert "passed on node1" in to_screen(report, verbosity=1)
    assert re.match(r"SYMPHONY OK - \S+ No problem found as seen from node1: \d+ checks passed, ", to_nagios(report))


@pytest.mark.parametrize(
    ("fault", "area"),
    [("missing-jwt", "Accounts"), ("config-drift", "Configuration"), ("operator-differs", "Identity")],
)
def test_an_area_with_a_fault_on_an_unread_node_has_no_check_mark(fault, area):
    assert f"\N{EN DASH} {area}" in to_screen(report_of(fault))
    assert f"✓ {area}" in to_screen(report_of(HEALTHY, "symphony-seed-ssh"))


@pytest.mark.parametrize(
    ("fault", "view", "expected"),
    [
        (HEALTHY, "system-account-ssh", "clients can write"),
        (HEALTHY, "symphony-seed-any-node", "clients can write to Symphony's buckets"),
        (HEALTHY, "meta-log-ssh", ""),
        ("dead-node", "symphony-seed-any-node", "clients can write to Symphony's buckets"),
        ("r1-bucket", "system-account-ssh", "clients can write"),
        ("slow-consumers", "system-account-ssh", ""),
        ("quorum-lost", "symphony-seed-any-node", "clients cannot write"),
        ("missing-jwt", "symphony-seed-its-node", ""),
        ("certificate-expired", "symphony-seed-its-node", "some clients may be unable to write"),
        ("certificate-expiring", "symphony-seed-its-node", "clients can write to Symphony's buckets"),
    ],
)
def test_the_verdict_says_whether_clients_can_write(fault, view, expected):
    assert write_status(report_of(fault, view)) == expected


@pytest.mark.parametrize(("node", "may_stop_writes"), [("node2", False), ("node3", True)])
def test_a_fault_on_a_node_that_is_down_costs_no_further_writes(node, may_stop_writes):
    report = report_of("dead-node")
    broken_file = builder.found("XX001", "x", f"{node} cannot read its nats.config", nodes=(node,))
    status = write_status(replace(report, findings=(*report.findings, broken_file)))
    assert ("unable" in status) == may_stop_writes


def test_a_mute_or_a_selection_does_not_make_writes_work():
    report = report_of("certificate-expired", "symphony-seed-its-node")
    assert report.count(Severity.ERROR)
    assert "unable" in write_status(replace(report, findings=(), muted=report.findings))
    assert write_status(replace(report, findings=(), is_narrowed=True)) == ""


def test_the_verbose_report_has_the_sync_interval():
    text = " ".join(to_screen(report_of(HEALTHY), verbosity=1).split())
    assert "sync_interval is 120s: a power failure can lose acknowledged messages" in text
