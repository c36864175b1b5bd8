"""Plans for streams and the meta group, from what an operator without the system account sees."""

from __future__ import annotations

import asyncio
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from symphony_doctor.changes.repairs.actions import meta, streams
from symphony_doctor.model.action import Refusal, RepairRefused
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.jetstream import StreamListing
from symphony_doctor.model.steps import OkToStop
from symphony_doctor.sources.bundle import read_bundle
from symphony_doctor.testing import changed, judge
from symphony_doctor.workflows.gather import cluster_of
from tests.support.program import doctor
from tests.support.recordings import recording


def seen(fault: str, view: str = "symphony-seed-any-node") -> Cluster:
    return cluster_of(read_bundle(recording(f"hosts/{fault}").bundle(view)).snapshot)


def parameters(code: str, cluster: Cluster) -> dict[str, str]:
    (finding,) = judge(code, cluster).findings
    return dict(finding.remedies[0].parameters)


def test_a_stream_whose_leader_was_not_asked_is_planned_but_not_changed() -> None:
    cluster = seen("r1-bucket")
    (step,) = streams.set_replicas.plan(parameters("JS001", cluster), cluster)
    assert (step.access.account, step["had"], step["replicas"]) == (step["account"], "1", "3")
    action_io = Mock()
    with pytest.raises(RepairRefused, match="was not read"):
        asyncio.run(streams.set_replicas.apply(step, action_io))
    assert not action_io.mock_calls


def test_a_leader_that_was_asked_did_not_respond() -> None:
    cluster = seen("r1-bucket")
    wanted = parameters("JS001", cluster)
    listing = StreamListing(wanted["account"], Seen((), "STREAM.LIST"), (wanted["stream"],))
    refusal = streams.set_replicas.plan(wanted, replace(cluster, listings=(listing,)))
    assert isinstance(refusal, Refusal)
    assert "did not respond" in refusal.reason


def test_the_meta_log_gives_the_same_removal_as_the_leader() -> None:
    with_leader = seen("ghost-peer", "system-account-ssh")
    with_files = seen("ghost-peer")
    for node in with_leader.nodes:
        with_files = changed(with_files, node.name, nats_config=node.nats_config)
    stored, reported = (
        meta.remove_peer.plan(parameters("JS007", cluster), cluster) for cluster in (with_files, with_leader)
    )
    assert not isinstance(stored, Refusal)
    assert stored == reported


def test_no_peer_is_removed_because_of_the_routes_of_one_node() -> None:
    (finding,) = judge("JS007", seen("ghost-peer")).findings
    assert [remedy.lines for remedy in finding.remedies] == [("symphony-doctor run --ssh",)]


def test_a_store_that_was_not_read_may_have_the_files() -> None:
    (finding,) = judge("JS002", seen("missing-stream-directory", "symphony-seed-its-node")).findings
    assert finding.detail.endswith("The store of node1 and node3 was not read.")
    assert [each.lines for each in finding.remedies] == [("symphony-doctor run --ssh",)]


def test_the_only_copy_is_restored_with_the_replicas_that_it_had() -> None:
    """Its account has no tier for three."""
    (finding,) = recording("kept/single-copy-without-files").diagnose("020").findings("JS002")
    assert "--replicas 1" in finding["remedies"][0]["commands"][-1]


@pytest.mark.parametrize("fault", ["removed-node-runs", "replica-not-replaced"])
def test_the_meta_log_shows_the_same_missing_members_as_the_servers(fault: str) -> None:
    (stored,), (reported,) = (judge("JS018", it).findings for it in (seen(fault), seen(fault, "system-account-ssh")))
    assert (stored.title, stored.remedies[0].action) == (reported.title, reported.remedies[0].action)


@pytest.mark.parametrize(("fault", "code"), [("duplicate-server-name", "JS007"), ("wizard-per-node", "JS006")])
def test_the_peer_of_a_running_server_is_not_given_up(fault: str, code: str) -> None:
    (finding,) = judge(code, cluster_of(read_bundle(recording(f"lab/{fault}").bundle("nats")).snapshot)).findings
    assert not any(each.action for each in finding.remedies)


def without(cluster: Cluster, node: str, stream: str) -> Cluster:
    listed = cluster.node(node).stream_directories
    kept = tuple(each for each in listed.value if each.name != stream)
    return changed(cluster, node, stream_directories=replace(listed, value=kept))


def test_a_node_without_files_is_stopped_only_if_the_others_have_all_of_theirs() -> None:
    cluster = without(seen("config-split", "symphony-seed-ssh"), "node2", "KV_ext_jobs")
    (remedy,) = {each.remedies[0] for each in judge("JS002", cluster).findings}
    kinds = [type(each).__name__ for each in remedy.procedure if not isinstance(each, OkToStop)]
    assert kinds == ["Stop", "MoveTorn", "Pause", "Start", "Wait"]
    for stream in ("KV_ext_jobs", "KV_ext_catalog"):
        findings = judge("JS002", without(cluster, "node3", stream)).findings
        assert {(it.needs_system_account, it.procedure) for each in findings for it in each.remedies} == {(True, ())}


@pytest.mark.quick_cases(1)
@pytest.mark.parametrize(
    ("own", "others", "nodes"),
    [
        ((50, 90), (40, 60), [("node2",)]),
        ((40, 60), (50, 90), [("node2",)]),
        ((50, 60), (40, 90), []),  # read later
        ((40, 90), (50, 60), []),  # behind
        ((40, 1), (50, 90), []),  # catching up, at a gap
        ((50, 60), (50, 90), []),  # the last message was deleted before it caught up
        ((50, 90), (1, 1), []),  # created again between the readings
    ],
)
def test_stores_show_another_history(own: tuple[int, int], others: tuple[int, int], nodes: list[object]) -> None:
    """Each copy has its last sequence and the age of that message."""
    cluster = seen("config-split", "symphony-seed-ssh")
    for node in cluster.nodes:
        store = node.store.value
        (last, age) = own if node.name == "node2" else others
        position = replace(store.positions[0], last_sequence=last, written_at=cluster.observed_at - age)
        cluster = changed(cluster, node.name, store=replace(node.store, value=replace(store, positions=(position,))))
    assert [each.nodes for each in judge("JS016", cluster).findings] == nodes


@pytest.mark.parametrize("node", ["node1", "node2", "node3"])
@pytest.mark.parametrize("view", ["symphony-seed-ssh", "system-account-ssh"])
def test_an_interest_stream_does_not_get_its_files_from_a_restart(view: str, node: str) -> None:
    cluster = without(seen("config-split", view), node, "KV_ext_jobs")
    every = (replace(it, config=replace(it.config, settings=(("retention", '"interest"'),))) for it in cluster.streams)
    cluster = replace(cluster, streams=tuple(every))
    (remedy,) = judge("JS002", cluster).findings[0].remedies
    assert not any(each.operation for each in remedy.procedure)
    assert remedy.needs_system_account == (view == "symphony-seed-ssh")
    if not remedy.needs_system_account:
        (step,) = streams.refill.plan(dict(remedy.parameters), cluster)
        assert step.stops
        assert step["leader"] in {"node1", "node2", "node3"} - {node}


def test_a_node_does_not_lack_the_streams_of_a_removed_peer() -> None:
    cluster = cluster_of(read_bundle(recording("lab/ghost-peer").bundle("files")).snapshot)
    assert judge("JS002", cluster).findings == ()


def test_the_report_of_a_bundle_names_the_command_that_scales() -> None:
    bundle = recording("lab/r1-bucket").bundle("files")
    report = doctor("run", "--no-inventory", "--bundle", str(bundle), "--select", "JS001", "--json").report
    (remedy,) = report["findings"][0]["remedies"]
    assert remedy["commands"] == ["sudo symphony-doctor fix --select JS001"]
