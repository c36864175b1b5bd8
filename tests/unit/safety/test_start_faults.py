"""The gate refuses a stop if a finding on the same snapshot states that the node would not work afterwards."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from symphony_doctor.api import (
    NOT_ASKED,
    Certificate,
    Finding,
    Port,
    PortCertificate,
    Remedy,
    Restart,
    Seen,
    Severity,
    Subject,
    check,
)
from symphony_doctor.diagnosis.engine import start_faults
from symphony_doctor.diagnosis.engine.diagnose import diagnose
from symphony_doctor.diagnosis.engine.load import LoadedChecks
from symphony_doctor.diagnosis.engine.start_faults import with_start_faults
from symphony_doctor.internal_api import judges_start
from symphony_doctor.model.configuration import Listen
from symphony_doctor.output.reports.stopping import stopping_document
from symphony_doctor.safety.gate import Gate, RefusalKind
from symphony_doctor.safety.stopping import stopping
from symphony_doctor.testing import NOW, changed, healthy
from tests.unit import forbidding
from tests.unit.checks.judging import found

NODES = ("node1", "node2", "node3")
STORED = 5 * 2**20


def refusals(cluster, name="node2"):
    return [(refusal.ground, refusal.code) for refusal in Gate(with_start_faults(cluster)).gate_refusals((name,))]


def answer(cluster):
    return stopping_document(stopping(with_start_faults(cluster), ("node2",)))


def with_certificates(roles_by_node):
    """Return a cluster whose ports all refuse the client role, and whose files refuse the given roles."""
    cluster = forbidding.with_tls({})
    for name in NODES:
        on_port = Certificate("a", "b", (), 0.0, NOW + 10**8, refused_roles=("client",))
        in_file = replace(on_port, refused_roles=roles_by_node.get(name, ()))
        entries = (
            PortCertificate(Port.ROUTE, "host:6222", Seen(on_port, ""), live=True),
            PortCertificate(Port.ROUTE, "cert.pem", Seen(in_file, ""), live=False),
        )
        cluster = changed(cluster, name, certificates=Seen(entries, ""))
    return cluster


def test_a_certificate_for_servers_only_forbids_the_stop_until_its_file_is_replaced():
    cluster = with_certificates({"node1": ("client",), "node2": ("client",)})
    assert refusals(cluster) == [(RefusalKind.CERTIFICATE, "RT007")]
    assert (answer(cluster)["ok"], answer(cluster)["refused_certificates"]) == (False, ["node2"])
    assert refusals(cluster, "node3") == []


@pytest.mark.parametrize("repairs_start", [False, True])
def test_no_other_check_prints_that_restart_even_if_it_runs_alone(repairs_start):
    @check("XX001", name="x", severity=Severity.WARNING, needs=(), repairs_start=repairs_start)
    def restarts(_):
        """Advise a restart."""
        yield Finding("It", "", Subject("node", "node2"), (), (), (Remedy("Restart", (Restart(node="node2"),)),))

    cluster = with_certificates(dict.fromkeys(NODES, ("client",)))
    (remedy,) = diagnose([restarts], cluster).findings[0].finding.remedies
    assert remedy.lines == ()
    assert remedy.blockers[0].causes == {("RT007", "node2")}


def with_edited_limit(size):
    cluster = healthy()
    node = cluster.node("node2")
    config = node.nats_config.get()
    config = replace(config, jetstream=replace(config.jetstream, max_file=size), written_at=NOW - 5)
    jetstream = replace(node.jetstream.get(), storage=STORED)
    return changed(cluster, "node2", nats_config=Seen(config, "nats.config"), jetstream=Seen(jetstream, "JSZ"))


def test_an_edit_that_lowers_a_limit_below_the_stored_size_forbids_the_stop():
    cluster = with_edited_limit(STORED - 1)
    (finding,) = found("CF003", cluster)
    assert (finding.severity, finding.nodes) == (Severity.ERROR, ("node2",))
    assert [step.operation for step in finding.remedies[0].procedure or finding.remedies[0].commands] == [None]
    assert refusals(cluster) == [(RefusalKind.CONFIGURATION, "CF003")]
    assert answer(cluster)["unstartable"] == ["node2"]
    assert refusals(cluster, "node1") == []
    assert refusals(with_edited_limit(2 * STORED)) == []


def test_a_port_that_is_used_twice_forbids_the_stop():
    config = replace(healthy().node("node2").nats_config.get(), websocket=Listen(None, 4222, "n:3:1"))
    cluster = changed(healthy(), "node2", nats_config=Seen(config, "nats.config"))
    assert (RefusalKind.CONFIGURATION, "CF007") in refusals(cluster)
    assert refusals(cluster, "node1") == []


def test_a_check_that_crashes_makes_the_answer_unknown(monkeypatch):
    @judges_start
    @check("XX001", name="x", severity=Severity.ERROR, needs=())
    def crashes(_):
        """Crash."""
        raise KeyError

    assert answer(healthy())["ok"] is True
    monkeypatch.setattr(start_faults, "_built_in_checks", lambda: LoadedChecks((crashes,), ()))
    assert answer(healthy())["ok"] is None


def without_jetstream(**evidence):
    cluster = healthy()
    for name in NODES:
        greeting = replace(cluster.node(name).greeting.get(), jetstream=False)
        off = Seen(value=False, where="INFO")
        cluster = changed(
            cluster, name, greeting=Seen(greeting, ""), jetstream=NOT_ASKED, jetstream_enabled=off, **evidence
        )
    return cluster


def test_servers_without_jetstream_have_no_quorum_to_protect():
    gate = Gate(without_jetstream())
    assert not gate.has_quorum
    assert not gate.serves(("node2",))


def test_no_restart_while_jetstream_is_off_everywhere_and_the_stores_are_unread():
    cluster = without_jetstream(store=NOT_ASKED, stream_directories=NOT_ASKED)
    assert (RefusalKind.CONFIGURATION, "CF002") in refusals(cluster)
    findings = found("CF002", cluster)
    assert len(findings) == 3
    for finding in findings:
        (remedy,) = finding.remedies
        assert "whether a start deletes" in remedy.title
    assert (RefusalKind.CONFIGURATION, "CF002") not in refusals(without_jetstream())


def test_no_serving_node_stops_if_another_start_of_the_plan_is_refused():
    gate = Gate(with_start_faults(with_edited_limit(STORED - 1)))
    assert gate.refusal_of_other_starts("node1", NODES).startswith("node2 must restart too")
    assert gate.refusal_of_other_starts("node1", ("node1", "node3")) == ""
