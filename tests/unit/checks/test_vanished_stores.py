"""DL008: the advice for a vanished store depends on where its data still is."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from symphony_doctor.api import Cluster, EvidenceState, Missing, Reason, Running, Seen
from symphony_doctor.model.command import Operation
from symphony_doctor.model.finding import Risk
from symphony_doctor.model.instance import Instance
from symphony_doctor.model.jetstream import Position, UnusedStore
from symphony_doctor.model.steps import CopyFiles, Doctor, Start, Stop
from symphony_doctor.safety.prediction import Danger, Prediction
from symphony_doctor.testing import NOW, changed, healthy

from .judging import only, silent, with_streams
from .node_data import node_of

LAST_SEQUENCE = 50


def running() -> Cluster:
    def with_messages(_, state):
        return replace(state, raft_group=f"S-R3F-{state.config.name}", last_sequence=LAST_SEQUENCE, last_at=NOW - 5)

    cluster = with_streams(healthy(), with_messages)
    for node in cluster.nodes:
        cluster = changed(cluster, node.name, instance=Seen(Instance("symphony", user=990), ""))
    return cluster


def emptied(cluster: Cluster, *names: str, **store_fields) -> Cluster:
    for name in names:
        store = node_of(cluster, name).store.get()
        empty = Seen(replace(store, accounts=(), **store_fields), store.path)
        cluster = changed(cluster, name, store=empty, stream_directories=Seen((), store.path))
    return cluster


def test_dl008_absent():
    """All stores are in place."""
    assert silent("DL008", running())


def test_one_vanished_store_is_rebuilt_while_the_others_run():
    cluster = emptied(running(), "node2")
    assert silent("DL008", cluster)
    assert only("JS038", cluster).remedies[0].rebuilds == "node2"


def test_no_rebuild_while_the_store_of_another_node_may_have_vanished_too():
    unread = Missing.of(Reason.NO_DIRECTORY)
    cluster = changed(emptied(running(), "node2"), "node2", directory="/node2")
    cluster = changed(cluster, "node3", directory=None, store=unread, stream_directories=unread)
    assert [remedy.procedure for remedy in only("JS038", cluster).remedies] == [(Doctor("run", ("--ssh",)),)]


def test_no_node_starts_before_each_empty_one_has_a_copy():
    cluster = emptied(running(), "node2", "node3")
    (remedy,) = only("DL008", cluster).remedies
    order = [(type(step), step.node) for step in remedy.procedure if isinstance(step, Stop | CopyFiles | Start)]
    stops = [(Stop, "node2"), (Stop, "node3"), (Stop, "node1")]
    copies = [(CopyFiles, "node1")] * 2
    assert order == [*stops, *copies, (Start, "node2"), (Start, "node3"), (Start, "node1")]
    losses = Prediction(cluster).forecast(Operation.RESTART, ["node3"]).losses
    assert Danger.STORE_GONE in {loss.danger for loss in losses}


def stopped(cluster: Cluster, name: str) -> Cluster:
    gone = Missing(EvidenceState.UNREACHABLE, "its server is down")
    is_down = Seen(Running(up=False, how="connection refused"), "INFO")
    return changed(cluster, name, running=is_down, jetstream=gone, server=gone)


def test_an_interrupted_repair_continues_with_the_node_that_it_has_stopped():
    cluster = stopped(emptied(running(), "node2", "node3"), "node3")
    restart = only("DL008", cluster).remedies[0]
    assert [step.node for step in restart.procedure if isinstance(step, Stop)] == ["node3", "node2", "node1"]
    assert [step.to for step in restart.procedure if isinstance(step, CopyFiles)] == ["node3", "node2"]
    assert Danger.STORE_GONE in {
        loss.danger for loss in Prediction(cluster).forecast(Operation.START, ["node3"]).losses
    }


@pytest.mark.parametrize("empty", ["node2", "node3"])
def test_a_stopped_node_may_start_if_it_or_all_others_have_their_stores(empty):
    cluster = stopped(emptied(running(), empty), "node3")
    assert not Prediction(cluster).forecast(Operation.START, ["node3"]).losses


@pytest.mark.parametrize(("replicas", "can_be_outvoted"), [(2, False), (3, True)])
def test_an_empty_node_that_is_down_cannot_outvote_the_other_of_two_replicas(replicas, can_be_outvoted):
    def only_on_node1(name, state):
        if state.config.name != "KV_jobs":
            return state
        config = replace(state.config, num_replicas=replicas)
        return replace(state, config=config, leader="", replicas=()) if name == "node1" else None

    cluster = stopped(emptied(with_streams(running(), only_on_node1), "node3"), "node3")
    directories = node_of(cluster, "node2").stream_directories
    kept = tuple(directory for directory in directories.get() if directory.name != "KV_jobs")
    cluster = changed(cluster, "node2", stream_directories=replace(directories, value=kept))
    assert ("node1" in Prediction(cluster).outvoted) == can_be_outvoted


def test_a_source_that_is_behind_is_the_last_resort():
    def behind_without_leader(name, state):
        if state.config.name != "KV_jobs":
            return state
        return replace(
            state, leader="", replicas=(), last_sequence=LAST_SEQUENCE - 3 if name == "node1" else LAST_SEQUENCE
        )

    search, restart = only("DL008", emptied(with_streams(running(), behind_without_leader), "node2", "node3")).remedies
    assert search.title.startswith("Put the store back")
    assert restart.risk is Risk.DESTRUCTIVE
    assert restart.is_last_resort
    assert "messages of KV_jobs that node1 has not received" in restart.costs[0]


@pytest.mark.parametrize(("seconds_behind", "risk"), [(0.1, Risk.DISRUPTIVE), (600, Risk.DESTRUCTIVE)])
def test_a_follower_of_a_busy_stream_may_be_a_moment_behind(seconds_behind, risk):
    def following(name, state):
        state = replace(state, leader="node3")
        if name != "node1":
            return state
        return replace(state, last_sequence=LAST_SEQUENCE - 3, last_at=state.last_at - seconds_behind)

    assert only("DL008", emptied(with_streams(running(), following), "node2", "node3")).remedies[-1].risk is risk


def test_a_source_that_could_not_be_compared_needs_a_confirmation():
    cluster = changed(emptied(running(), "node2", "node3"), "node1", jetstream=Missing.of(Reason.NO_CREDENTIALS))
    restart, _ = only("DL008", cluster).remedies
    assert (restart.risk, "If node1 is behind" in restart.text) == (Risk.DESTRUCTIVE, True)


def test_without_any_store_nothing_is_copied():
    remedies = only("DL008", emptied(running(), "node1", "node2", "node3")).remedies
    assert remedies[0].title.startswith("Put the store back")
    assert not [step for remedy in remedies for step in remedy.procedure if isinstance(step, CopyFiles)]


def test_a_disk_that_was_unmounted_under_the_server_is_mounted_again():
    cluster = emptied(running(), "node2", "node3", unmounted="/data")
    assert silent("JS020", cluster)
    assert "sudo mount /data" in "\n".join(only("DL008", cluster).remedies[0].lines)


@pytest.mark.parametrize(("sequence", "age", "code"), [(LAST_SEQUENCE, 5, "DL004"), (10, 86_400, "DL008")])
def test_a_directory_is_moved_back_only_if_it_is_not_an_older_copy(sequence, age, code):
    cluster = with_streams(running(), lambda _, state: replace(state, messages=LAST_SEQUENCE))
    positions = tuple(Position(stream.account, stream.name, sequence, NOW - age) for stream in cluster.streams)
    cluster = emptied(cluster, "node2", "node3", unused=(UnusedStore("/old/jetstream", positions),))
    assert only(code, cluster).nodes == ("node2", "node3")
    assert silent("DL008" if code == "DL004" else "DL004", cluster)
