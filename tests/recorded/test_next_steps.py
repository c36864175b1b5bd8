"""The first command and the last line of a partial report are steps that its operator can take."""

import os

import pytest
from msgspec.structs import replace

from symphony_doctor.model.evidence import Missing, Reason
from symphony_doctor.model.finding import Gap, Severity
from symphony_doctor.output.reports.text.screen import to_screen
from symphony_doctor.safety import system_account_restart
from symphony_doctor.workflows.fix.offers import with_fix_commands
from symphony_doctor.workflows.next_command import with_next_command
from tests.measure.following.screens import Screen
from tests.support.program import call
from tests.support.recordings import recording

from .operators import VIEWS, Operator

SET_UP_ACCESS = "While the cluster has no error, set up access: symphony-doctor credentials"


def lines_of(operator, *options):
    request = replace(operator.request, options=options, uses_seeds="--no-seeds" not in options)
    report = with_next_command(operator.report, operator.cluster, request)
    return to_screen(with_fix_commands(report, operator.cluster, request, options, operator.services)).splitlines()


def healthy(view="symphony-seed-any-node", lacking=None):
    operator = Operator("../healthy/hosts", view)
    if lacking is not None:
        first, *others = operator.report.results
        first = replace(first, gaps=(Gap("node2", Missing.of(lacking, "/opt/symphony")),), unproven=True)
        operator.report = replace(operator.report, results=(first, *others))
    return operator


@pytest.mark.quick_cases(12)
@pytest.mark.parametrize(("fault", "view"), VIEWS)
def test_the_first_command_leads_to_the_repair(fault, view):
    operator = Operator(fault, view)
    options = ["--ssh"] if view.endswith("ssh") else []
    lines = lines_of(operator, *options)
    screen = Screen(" ".join(("run", *options)), "\n".join(lines))
    assert screen.flaws == [], screen.text
    assert "--creds FILE" not in screen.text
    if useful := [each for each in screen.offers if each.startswith("fix") or each == "run --ssh"]:
        assert screen.offers[0] == useful[0], screen.text
        assert any(line.endswith(useful[0]) for line in lines[-23:]), screen.text
    if any(each.severity > Severity.INFO for each in operator.report.findings):
        assert "symphony-doctor credentials" not in lines[-1]


def test_a_healthy_cluster_is_the_time_for_credentials():
    lines = lines_of(healthy())
    assert (len(lines), lines[-2:]) == (12, ["To see the rest: symphony-doctor run --ssh", SET_UP_ACCESS])
    assert lines_of(healthy("symphony-seed-ssh"), "--ssh")[-1] == f"{SET_UP_ACCESS} --ssh"
    assert lines_of(healthy("system-account-ssh"), "--ssh")[-1].startswith("Healthy: ")


def test_credentials_is_not_offered_if_it_would_refuse(monkeypatch):
    monkeypatch.setattr(system_account_restart, "refusal_of_key_restart", lambda *_: "it has data in memory")
    assert lines_of(healthy("symphony-seed-ssh"), "--ssh")[-1].startswith("To see more, the doctor needs")


def test_the_seeds_come_before_a_file():
    lines = lines_of(healthy("meta-log-ssh"), "--ssh", "--no-seeds")
    assert lines[-1] == "To see the rest: symphony-doctor run --ssh"


@pytest.mark.parametrize(
    ("reason", "options", "end"),
    [
        (Reason.PERMISSION_DENIED, (), ": symphony-doctor run --sudo"),
        (Reason.REMOTE_PERMISSION_DENIED, ("--ssh", "admin"), ": symphony-doctor run --ssh admin --sudo"),
        (Reason.READ_TIMED_OUT, ("--ssh",), ": symphony-doctor run --ssh --timeout 60s"),
        (Reason.NO_CONNECTION, ("--ssh",), "one restart of a node: symphony-doctor credentials"),
        (Reason.CREDENTIALS_REFUSED, ("--ssh", "--creds", "old.creds"), ": symphony-doctor run --ssh"),
    ],
)
def test_failed_access_ends_with_another_way(reason, options, end, monkeypatch):
    operator = healthy(lacking=reason)
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    lines = lines_of(operator, *options)
    assert lines[-1].endswith(end)
    assert "--creds FILE" not in " ".join(lines)


def test_without_ssh_the_rest_is_seen_on_the_other_nodes():
    lines = lines_of(healthy("system-account-any-node", Reason.NO_CONNECTION), "--ssh")
    assert lines[-1] == "To see the rest, run the doctor as root on node2, node3."


@pytest.mark.parametrize("options", [("--select", "QU002"), ("--ignore", "JS001")])
def test_some_checks_give_no_verdict_on_the_cluster(options):
    done = call("run", "--bundle", recording("hosts/r1-bucket").bundle("system-account-ssh"), *options)
    assert (done.returncode, "Healthy" in done.stdout) == (0, False)
    assert "only the selected checks, not the whole cluster" in " ".join(done.stdout.split())


@pytest.mark.quick_cases(10)
@pytest.mark.parametrize(("fault", "view"), [(fault, view) for fault, view in VIEWS if not view.endswith("ssh")])
def test_no_repair_comes_before_reading_the_other_nodes(fault, view):
    offers = Screen("run", "\n".join(lines_of(Operator(fault, view)))).offers
    if "run --ssh" in offers:
        assert not [offer for offer in offers[: offers.index("run --ssh")] if offer.startswith("fix")]
