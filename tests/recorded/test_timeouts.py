"""A report names a timeout first, and does not call the cluster healthy."""

import pytest
from msgspec.structs import replace

from symphony_doctor.changes.session.unfinished_work import PlannedWork, identity_of, may_concern
from symphony_doctor.diagnosis.engine.diagnose import diagnose
from symphony_doctor.model.evidence import Missing, Reason
from symphony_doctor.output.reports.text.screen import to_screen
from symphony_doctor.workflows.check_selection import load_checks
from symphony_doctor.workflows.next_command import with_next_command

from .operators import Operator

LATE = Missing.of(Reason.READ_TIMED_OUT, "/opt/symphony")


@pytest.mark.parametrize(
    ("kind", "missing"),
    [
        ("nats_config", LATE),
        ("store", LATE),
        ("jetstream", Missing.of(Reason.REQUEST_TIMED_OUT, "JSZ")),
        ("log", Missing.of(Reason.LOG_TIMED_OUT, detail="journalctl")),
    ],
)
def test_a_timeout_comes_first(kind, missing):
    operator = Operator("../healthy/hosts", "system-account-ssh")
    first, *others = operator.cluster.nodes
    cluster = replace(operator.cluster, nodes=(replace(first, **{kind: missing}), *others))
    report = diagnose(load_checks(()).checks, cluster)
    report = with_next_command(report, cluster, replace(operator.request, options=("--ssh",)))
    screen = to_screen(report)
    assert screen.splitlines()[2] == f"TIMEOUT node1: {missing.why}"
    assert "Healthy" not in screen
    assert not report.next_reads_nodes
    assert report.awaits_evidence is (kind != "log")


def test_a_timeout_does_not_hide_an_interrupted_repair():
    cluster = Operator("../healthy/hosts", "system-account-ssh").cluster
    work = PlannedWork(command="fix", identity=identity_of(cluster), at=0.0)
    unread = replace(cluster.nodes[0], nats_config=LATE, system_account=LATE)
    assert may_concern(work, replace(cluster, name="", nodes=(unread,)))
    assert not may_concern(replace(work, identity="other"), replace(cluster, nodes=(unread, *cluster.nodes[1:])))
