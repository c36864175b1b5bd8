"""Which node gets the key of the system account, from what an operator without that account sees."""

import pytest
from msgspec.structs import replace

from symphony_doctor.changes.session.repair_access import repair_access_of, shells_of
from symphony_doctor.changes.session.repair_options import RepairOptions
from symphony_doctor.changes.session.system_access import lacks_system_account, plan_key
from symphony_doctor.model.action import Refusal
from symphony_doctor.model.command import Operation
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.stored_copy import Affected, StoredCopies, StoredCopy
from symphony_doctor.safety.gate import Gate
from symphony_doctor.safety.system_account_restart import refusal_of_key_restart
from symphony_doctor.testing import changed
from tests.recorded.operators import Operator


def planned(fault, view="symphony-seed-any-node", change=lambda cluster: cluster, **more):
    operator = Operator(fault, view)
    given = (operator.request, RepairOptions(), cluster := change(operator.cluster))
    assert lacks_system_account(cluster, repair_access_of(*given))
    return plan_key(cluster, repair_access_of(*given), shells_of(*given), **more)


@pytest.mark.parametrize(
    ("fault", "cause"),
    [("dead-node", "could use node2"), ("hung-node", "could use node2"), ("cluster-name", "node2 is cut off")],
)
def test_no_healthy_node_restarts_while_another_one_is_away(fault, cause):
    assert cause in planned(fault, lost=()).reason


def test_a_quorum_is_given_up_only_for_a_peer_that_never_returns():
    assert isinstance(planned("ghost-peer"), Refusal)
    assert planned("ghost-peer", lost=()).pauses
    assert planned("dead-node", lost=("node2",)).pauses
    assert not planned("r1-bucket", lost=()).pauses


def test_without_consent_to_the_pause_the_refusal_has_the_command_that_removes_the_peer():
    reason = planned("ghost-peer").reason
    assert reason.endswith("fix --select JS007 --restart --allow-pause --system-key --ssh")
    assert "Repair that first" not in reason


def test_no_other_node_restarts_while_a_store_lacks_messages():
    def shorten(cluster):
        counted = (StoredCopy("A", "ORDERS", compared=2, affected=Affected(count=100)),)
        return changed(cluster, "node3", stored_copies=Seen(StoredCopies((), counted=counted), "store"))

    assert "node3 may lack messages of ORDERS" in planned("r1-bucket", change=shorten).reason


def with_memory_stream(*holders, mirror=None):
    """Return a change that adds a stream with three replicas in memory, which some nodes have."""

    def change(cluster):
        first = next(stream for stream in cluster.streams if stream.config.num_replicas == 3)
        config = replace(first.config, name="cache", storage="memory", mirror=mirror)
        cache = replace(first, config=config, state=None, listed_by=frozenset(), assigned=frozenset(holders))
        return replace(cluster, streams=(*cluster.streams, cache))

    return change


def test_no_node_restarts_that_has_a_memory_stream_with_a_missing_replica():
    refusal = planned("ghost-peer", change=with_memory_stream("node1", "node2"), lost=())
    assert "memory stream cache lacks a replica" in refusal.reason
    assert "quorum" not in refusal.reason


@pytest.mark.parametrize(
    "change",
    [
        with_memory_stream("node1", "node2", "node3"),
        with_memory_stream("node2", "node3"),
        with_memory_stream("node1", "node2", mirror="KV_symphony_roles"),
    ],
    ids=["all replicas", "on other nodes", "view of a system bucket"],
)
def test_other_memory_streams_do_not_prevent_the_pause(change):
    assert planned("ghost-peer", change=change, lost=()).pauses


@pytest.mark.parametrize("restarting", [(), ("node1", "node2")])
def test_a_node_without_the_files_of_a_stream_never_gets_the_key(restarting):
    def without_files(cluster):
        first, *others = cluster.nodes
        emptied = replace(first, stream_directories=replace(first.stream_directories, value=()))
        return replace(cluster, nodes=(emptied, *others))

    assert planned("config-drift", "symphony-seed-ssh", restarting=restarting).node == "node1"
    key = planned("config-drift", "symphony-seed-ssh", without_files, restarting=restarting)
    assert (key.node, key.is_extra) == ("node2", not restarting)


def test_the_only_node_with_the_files_of_a_stream_does_not_restart_for_the_key():
    cluster = Operator("../healthy/hosts", "symphony-seed-ssh").cluster
    stream = next(stream for stream in cluster.streams if len(stream.directories) == 3)

    def refusal(*holders):
        streams = (replace(stream, directories=frozenset(holders)) if it is stream else it for it in cluster.streams)
        lossy = replace(cluster, streams=tuple(streams))
        return refusal_of_key_restart(Gate(lossy, is_preview=True), lossy.node("node1"), Operation.RESTART)

    assert f"no other node has the files of {stream.name}" in refusal("node1")
    assert refusal("node1", "node2") == ""


def test_the_owner_of_a_name_does_not_stop_while_its_twin_runs():
    """The twin would take its place in every Raft group, without its data."""
    cluster = Operator("duplicate-server-name", "monitoring-port-ssh").cluster
    config = cluster.node("node2").nats_config
    corrected = replace(config.value, server_name=replace(config.value.server_name, value="node2"))
    gate = Gate(changed(cluster, "node2", nats_config=replace(config, value=corrected)), is_preview=True)
    assert not gate.stopping(("node1",)).keeps_quorum
    assert (gate.serves(("node1",)), gate.serves(("node2",))) == (True, False)
