"""A fault that keeps a running node out of the cluster, beside nodes that are down."""

import pytest
from msgspec.structs import replace

from symphony_doctor.diagnosis.engine.diagnose import diagnose
from symphony_doctor.model.evidence import Missing, Reason, Seen
from symphony_doctor.model.jetstream import StreamListing
from symphony_doctor.model.log_history import EntryKind, History, HistoryEntry
from symphony_doctor.output.reports._writes import WriteOutcome, writes_of
from symphony_doctor.safety.gate import Gate, RefusalKind
from symphony_doctor.safety.separation import separated_nodes
from symphony_doctor.testing import NOW, SYMPHONY, changed, healthy, installed_checks, judge, log
from tests.support.sessions import without

DEAD = {3: ("node3",), 5: ("node4", "node5")}


def with_dead_nodes(size):
    cluster = healthy(size)
    for name in DEAD[size]:
        cluster = without(cluster, name)
    return cluster


def without_routes(cluster, name, *, is_inferred=False):
    for node in cluster.nodes:
        routes = tuple(route for route in node.routes.get() if name not in {node.name, route.remote_name})
        cluster = changed(cluster, node.name, routes=Seen(routes, "", is_inferred=is_inferred))
    return cluster


def with_history(cluster, name, written_at, *entries):
    history = History(tuple(HistoryEntry(kind, NOW + at, NOW + at) for kind, at in entries))
    config = replace(cluster.node(name).nats_config.get(), written_at=NOW + written_at)
    return changed(cluster, name, log=Seen((log(name, history=history),), ""), nats_config=Seen(config, ""))


def restarted_with_edit(cluster, name):
    entries = ((EntryKind.STARTED, -900), (EntryKind.META_LEADER, -890), (EntryKind.STARTED, -300))
    return with_history(cluster, name, -310, *entries)


def with_greeting(cluster, name, /, **fields):
    return changed(cluster, name, greeting=Seen(replace(cluster.node(name).greeting.get(), **fields), ""))


def cut_off(size):
    return restarted_with_edit(without_routes(with_dead_nodes(size), "node2"), "node2")


def misnamed(size):
    cluster = changed(with_greeting(cut_off(size), "node2", cluster="typo"), "node2", cluster_name=Seen("typo", ""))
    for node in cluster.nodes:
        cluster = changed(cluster, node.name, routes=Missing.of(Reason.TIMED_OUT))
    for name in DEAD[size]:
        unread = Missing.of(Reason.TIMED_OUT)
        cluster = changed(cluster, name, cluster_name=unread, nats_config=unread)
    return cluster


def without_jetstream(size):
    cluster = with_greeting(with_dead_nodes(size), "node2", jetstream=False)
    return changed(cluster, "node2", jetstream=Missing.of(Reason.TIMED_OUT))


def is_refused_for_quorum(cluster, name):
    return RefusalKind.QUORUM in {refusal.ground for refusal in Gate(cluster).gate_refusals((name,))}


@pytest.mark.parametrize("size", DEAD)
@pytest.mark.parametrize("fault", [cut_off, misnamed, without_jetstream])
def test_qu001_reports_that_writes_have_stopped_and_the_separated_node_may_restart(fault, size):
    cluster = fault(size)
    report = diagnose(installed_checks(), cluster)
    (lost,) = (reported for reported in report.findings if reported.code in {"QU001", "QU002", "QU004"})
    assert (lost.code, "node2 is outside the cluster" in lost.finding.title) == ("QU001", True)
    assert writes_of(report).outcome is WriteOutcome.FAILS
    assert not is_refused_for_quorum(cluster, "node2")


@pytest.mark.parametrize("size", DEAD)
def test_a_bare_majority_that_is_connected_keeps_all_its_nodes(size):
    cluster = with_dead_nodes(size)
    assert not judge("QU001", cluster).findings
    assert is_refused_for_quorum(cluster, "node2")


def test_the_connected_rest_of_five_nodes_is_not_restarted():
    assert is_refused_for_quorum(cut_off(5), "node1")


def test_a_missed_ping_separates_a_node_only_if_the_meta_group_has_no_leader():
    cluster = restarted_with_edit(without_routes(with_dead_nodes(3), "node2", is_inferred=True), "node2")
    assert is_refused_for_quorum(cluster, "node2")
    leaderless = replace(cluster, listings=(StreamListing(SYMPHONY, Missing.of(Reason.NO_META_LEADER)),))
    assert separated_nodes(leaderless) == {"node2"}


def test_of_two_nodes_the_one_that_has_never_joined_with_its_file_is_outside():
    apart = without_routes(with_dead_nodes(3), "node2")
    assert separated_nodes(apart) == {"node1", "node2"}
    assert separated_nodes(restarted_with_edit(apart, "node1")) == {"node1"}
    # the operator has restarted the good node too
    entries = ((EntryKind.STARTED, -900), (EntryKind.META_LEADER, -890), (EntryKind.STARTED, -100))
    assert separated_nodes(with_history(cut_off(3), "node1", -1000, *entries)) == {"node2"}


def test_rt001_takes_the_name_of_the_node_that_was_in_the_cluster_last():
    (finding,) = judge("RT001", misnamed(3)).findings
    assert (finding.nodes, finding.remedies[0].action) == (("node2",), "config.set")
