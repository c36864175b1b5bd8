"""What a node alone holds, and which replicas count: clusters made by hand."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from symphony_doctor.changes.repairs.actions.meta import remove_peer
from symphony_doctor.changes.repairs.actions.procedure import parameters_of, procedure
from symphony_doctor.diagnosis.engine.gating import Gating
from symphony_doctor.legacy.commands import with_procedure
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import Command, Operation
from symphony_doctor.model.evidence import NOT_ASKED, Missing, Reason, Seen
from symphony_doctor.model.finding import Remedy, Risk
from symphony_doctor.model.jetstream import Consumer, StreamState
from symphony_doctor.model.server import Running
from symphony_doctor.output.reports.stopping import stopping_document, stopping_lines
from symphony_doctor.safety.gate import Gate, RefusalKind
from symphony_doctor.safety.only_copies import DataPlacement, OnlyCopy, lost_with
from symphony_doctor.safety.prediction import PossibleLoss
from symphony_doctor.safety.stopping import stopping
from symphony_doctor.testing import changed, healthy
from symphony_doctor.testing.parts import NOW, USER
from tests.support.sessions import refusal

from .held_streams import NODES, after, cache, holding, stream

HOUR = 3600 * 10**9


def reporting(cluster: Cluster, name: str, **jetstream: object) -> Cluster:
    node = cluster.node(name)
    assert node is not None
    return changed(cluster, name, jetstream=Seen(replace(node.jetstream.get(), **jetstream), "JSZ"))


def answer(cluster: Cluster, *names: str) -> object:
    return stopping_document(stopping(cluster, names))["ok"]


def lost(cluster: Cluster, operation: Operation, *names: str) -> list[str]:
    return [each.name if isinstance(each, OnlyCopy) else "?" for each in lost_with(cluster, operation, names)]


# Mirrors


@pytest.mark.parametrize(
    ("origin", "mirror", "ok"),
    [
        (stream("LIVE", NODES, 1, 100), {}, True),
        (stream("LIVE", NODES, 1, 90), {}, True),
        (stream("LIVE", NODES, 1, 150), {}, True),
        (stream("LIVE", NODES, 41, 140, max_msgs=100), {"max_msgs": 100}, True),
        (stream("LIVE", NODES, 1, 100, max_msgs=100, discard='"new"'), {}, True),
        (stream("LIVE", NODES, 91, 100, max_msgs=10), {}, False),
        (stream("LIVE", NODES, 1, 100, max_msgs=120), {}, False),
        (stream("LIVE", NODES, 1, 100, max_age=HOUR), {}, False),
        (stream("LIVE", NODES, 1, 100, max_msgs_per_subject=1), {}, False),
        (stream("LIVE", NODES, 1, 100, retention='"workqueue"'), {}, False),
        (stream("LIVE", NODES, 51, 200), {}, False),
        (replace(stream("LIVE", NODES, 1, 100), messages=99), {}, False),
        (replace(stream("LIVE", NODES, 1, 5), created_at=NOW - 60, first_at=NOW - 50), {}, False),
        (stream("OTHER", NODES, 1, 100), {}, False),
        (stream("LIVE", NODES, 1, 100), {"mirror__external__api": '"$JS.hub.API"'}, None),
    ],
    ids=[
        *("equal", "read before the mirror", "ahead", "the same limit", "refuses when full"),
        *("has dropped", "near its limit", "about to expire", "keeps one per subject"),
        *("work queue", "purged", "one deleted", "created again", "deleted", "in another domain"),
    ],
)
@pytest.mark.parametrize("storage", ["file", "memory"])
def test_a_mirror_may_pause_only_if_its_origin_fills_it_again(
    origin: StreamState, mirror: dict[str, object], storage: str, *, ok: bool | None
) -> None:
    copy = stream("ARCHIVE", ("node3",), 1, 100, mirror="LIVE", storage=storage, **mirror)
    cluster = holding(holding(healthy(), origin), copy)
    assert (answer(cluster, "node3"), answer(cluster, "node2")) == (ok, True)
    expected = {True: [], False: ["ARCHIVE"], None: ["?"]}[ok]
    assert lost(cluster, Operation.RESTART, "node3") == (expected if storage == "memory" else [])
    assert lost(cluster, Operation.REPLACE, "node3") == expected


@pytest.mark.parametrize("limit", [{"max_msgs": 10_000}, {"max_age": 24 * HOUR}], ids=str)
@pytest.mark.parametrize("storage", ["file", "memory"])
def test_a_mirror_may_not_pause_however_far_its_origin_is_from_a_lower_limit(limit, storage: str) -> None:
    copy = stream("ARCHIVE", ("node3",), 1, 100, mirror="LIVE", storage=storage)
    cluster = holding(holding(healthy(), stream("LIVE", NODES, 1, 100, **limit)), copy)
    assert (answer(cluster, "node3"), answer(cluster, "node2")) == (False, True)
    assert lost(cluster, Operation.REPLACE, "node3") == []


def test_the_views_of_the_system_buckets_are_no_loss() -> None:
    assert (answer(healthy(), "node1"), lost(healthy(), Operation.REPLACE, "node1")) == (True, [])


# Consumers

BILLING = Consumer(
    USER, "KV_jobs", "billing", "node2", 0, 0, 0, 60, has_client=False, is_paused=False, active_at=NOW, is_durable=True
)


@pytest.mark.parametrize(
    ("consumer", "ok", "at_restart", "at_replacement"),
    [
        (replace(BILLING, num_replicas=1), False, False, True),
        (replace(BILLING, num_replicas=1, is_in_memory=True), False, True, True),
        (replace(BILLING, num_replicas=2, is_in_memory=True, followers=("node1",)), False, False, False),
        (replace(BILLING, is_in_memory=True, followers=("node1", "node3")), True, False, False),
        (replace(BILLING, is_in_memory=True), True, False, False),
        (replace(BILLING, num_replicas=1, is_in_memory=True, is_durable=False), True, False, False),
        (replace(BILLING, has_durable_name=False), False, False, True),
        (replace(BILLING, has_durable_name=False, is_in_memory=True), False, True, True),
        (replace(BILLING, has_durable_name=False, followers=("node1", "node3")), True, False, False),
        (replace(BILLING, has_durable_name=False, num_replicas=3), True, False, False),
    ],
    ids=[
        *("on disk", "in memory", "two replicas", "three replicas", "just started", "a watcher"),
        *("named", "named, in memory", "named, scaled with its stream", "named, with three replicas"),
    ],
)
def test_a_consumer_needs_a_replica_elsewhere(
    consumer: Consumer, *, ok: bool, at_restart: bool, at_replacement: bool
) -> None:
    cluster = reporting(healthy(), "node2", consumers=(consumer,))
    assert (answer(cluster, "node2"), answer(cluster, "node3")) == (ok, True)
    assert ("KV_jobs > billing" in "\n".join(stopping_lines(stopping(cluster, ["node2"]), 3))) is not ok
    assert ("KV_jobs > billing" in refusal(Gate(cluster), "node2", Operation.RESTART)) is not ok
    assert lost(cluster, Operation.RESTART, "node2") == (["KV_jobs > billing"] if at_restart else [])
    assert lost(cluster, Operation.REPLACE, "node2") == (["KV_jobs > billing"] if at_replacement else [])


def test_consumers_that_were_not_read_are_unknown() -> None:
    cluster = reporting(healthy(), "node2", consumers_lacking=Missing.of(Reason.READ_TIMED_OUT))
    assert (answer(cluster, "node2"), answer(cluster, "node3")) == (None, True)
    assert [type(each) for each in lost_with(cluster, Operation.RESTART, ["node2"])] == [PossibleLoss]
    assert refusal(Gate(cluster), "node2", Operation.RESTART)


# Replicas


def test_one_sample_does_not_tell_a_busy_replica_from_one_that_loads() -> None:
    cluster = cache(1500, node2=300)
    found = stopping(cluster, ["node3"])
    assert (stopping_document(found)["ok"], found.needs_second_sample) == (None, True)
    assert ("", "whether the replicas of 1 stream are in sync. Use --samples 2") in found.unknown
    assert refusal(Gate(cluster, is_preview=True), "node3", Operation.RESTART) == ""
    assert (answer(cluster, "node2"), stopping(cluster, ["node2"]).needs_second_sample) == (True, False)


def test_a_replica_that_its_leader_calls_current_may_still_load() -> None:
    cluster = after(cache(1500, node2=300), cache(1600, node2=900))
    assert (answer(cluster, "node3"), answer(cluster, "node2")) == (False, True)
    assert "node2 is behind by 600 messages" in refusal(Gate(cluster), "node3", Operation.RESTART)
    assert lost(cluster, Operation.RESTART, "node3") == []


def test_the_word_of_the_leader_is_not_enough_for_a_replica_in_memory() -> None:
    cluster = changed(cache(1500), "node2", jetstream=Missing.of(Reason.NO_CREDENTIALS))
    assert [node for node, why in stopping(cluster, ["node3"]).unknown if "CACHE" in why] == ["node3"]
    assert stopping(cache(1500), ["node3"]).unknown == ()


def test_the_last_whole_copy_in_memory_is_named() -> None:
    cluster = after(cache(1500, node2=300, node3=0), cache(1500, node2=900, node3=10))
    assert lost(cluster, Operation.RESTART, "node1") == ["CACHE"]


def test_the_replicas_of_a_busy_stream_are_in_sync() -> None:
    cluster = after(cache(1500, node2=1300, node3=1550), cache(9000, node2=8700, node3=8000))
    assert [answer(cluster, name) for name in NODES] == [True, True, True]


def test_a_replica_that_advances_need_not_be_called_current() -> None:
    def sample(last: int, own: int) -> Cluster:
        state = stream("CACHE", NODES, 1, last)
        replicas = tuple(replace(each, current=False, lag=3) for each in state.replicas)
        return holding(healthy(), replace(state, replicas=replicas), {"node2": own, "node3": own})

    assert answer(after(sample(100, 97), sample(200, 197)), "node1") is True
    assert answer(after(sample(100, 100), sample(100, 100)), "node1") is False


# Remedies

STOP = Operation.STOP
START = Operation.START
RESTART = Operation.RESTART


def test_replicated_memory_is_lost_only_if_all_its_nodes_are_down_together() -> None:
    holdings = DataPlacement(cache(10))
    assert holdings.lost_in_turn((RESTART, name) for name in NODES) == ()
    assert holdings.lost_in_turn((each, name) for name in NODES for each in (STOP, START)) == ()
    (only,) = holdings.lost_in_turn((each, name) for each in (STOP, START) for name in NODES)
    assert isinstance(only, OnlyCopy)
    assert only.words == "the messages of memory stream CACHE"


def service(operation: Operation, node: str) -> Command:
    return Command(("sudo", "systemctl", operation.value, "symphony"), node, operation=operation)


@pytest.mark.parametrize(
    ("node", "messages", "loses"), [("node2", 20, True), ("node3", 20, False), ("node2", 0, False)]
)
def test_a_remedy_says_what_its_restart_loses(node: str, messages: int, *, loses: bool) -> None:
    cluster = holding(healthy(), stream("MEM", ("node2",), 1, messages, storage="memory"))
    remedy = with_procedure(Remedy("Restart it", (service(STOP, node), service(START, node)), Risk.DISRUPTIVE))
    shown = Gating(cluster).remedy(remedy)
    assert shown.text == "Restart it" + (". Cost: This loses the messages of memory stream MEM" if loses else "")
    steps = procedure.plan(parameters_of(remedy), cluster)
    assert isinstance(steps, tuple)
    assert ("loses the messages of memory stream MEM" in steps[0].changes) is loses
    assert (shown.risk, steps[0].risk) == (Risk.DESTRUCTIVE if loses else Risk.DISRUPTIVE,) * 2
    assert steps[0].confirm == (node if loses else "")


@pytest.mark.parametrize(
    ("leader", "on_node2", "is_at_risk"), [("", 0, True), ("gone", 0, True), ("node1", 0, False), ("", 99, False)]
)
def test_the_removal_of_a_peer_can_elect_an_empty_replica_in_memory(leader, on_node2, is_at_risk):
    full = replace(stream("TASKS", NODES, 1, 100, storage="memory"), leader=leader)
    cluster = reporting(healthy(), "node1", streams=(full,))
    cluster = reporting(cluster, "node2", streams=(replace(full, messages=on_node2, last_sequence=on_node2),))

    assert ("TASKS" in lost(cluster, Operation.REMOVE, "gone")) == is_at_risk
    assert ("TASKS could then elect" in str(remove_peer.plan({"peer": "gone"}, cluster))) == is_at_risk


def test_the_memory_of_a_hung_server_counts_as_lost_if_no_meta_log_shows_it() -> None:
    hung = Seen(Running(up=False, how="a test", hangs=True), "")
    cluster = changed(healthy(), "node2", running=hung, jetstream=NOT_ASKED)
    (refusal,) = Gate(cluster).gate_refusals(("node2",))
    assert refusal.ground is RefusalKind.MEMORY
    assert "which the doctor cannot see" in refusal.sentence
