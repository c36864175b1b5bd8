"""JS037 and JS038: data that another user owns, a store that is torn, and the data part of a rebuild."""

from __future__ import annotations

import pytest
from msgspec.structs import replace
from symphony_doctor.checks.remedies.starting import bring_up

from symphony_doctor.api import Cluster, Missing, Reason, Running, Seen
from symphony_doctor.diagnosis.engine.diagnose import diagnose
from symphony_doctor.model.instance import DeniedData, Instance, Invocation, UnitStart
from symphony_doctor.model.jetstream import MetaView, Position, StoreLayout, UnusedStore
from symphony_doctor.model.steps import ChangeOwner, CopyFiles, MakeDirectory, Move, MoveTorn, Pause, Start, Stop, Wait
from symphony_doctor.remedies.rebuild import rebuild
from symphony_doctor.safety.gate import Gate, RefusalKind
from symphony_doctor.safety.store_damage import META_GROUP, StoreDamages
from symphony_doctor.testing import NOW, SYSTEM, USER, changed, healthy, installed_checks, judge

from .judging import causes, only, silent, with_streams
from .node_data import node_of

STARTED_AT = NOW - 3600
JOBS = (USER, "KV_jobs")


def with_groups() -> Cluster:
    """Return a healthy cluster whose stores were listed, and whose streams have Raft groups of their own."""
    cluster = with_streams(healthy(), lambda _, state: replace(state, raft_group=f"S-R3F-{state.config.name}"))
    for node in cluster.nodes:
        cluster = torn(cluster, node.name)
        cluster = changed(cluster, node.name, instance=Seen(Instance("symphony", started_at=STARTED_AT, user=990), ""))
    return cluster


def torn(cluster: Cluster, name: str, *, groups=(), without_blocks=()) -> Cluster:
    """Take Raft groups and the blocks of streams from the store of a node."""
    every = {META_GROUP, *(stream.state.raft_group for stream in cluster.streams if stream.state)}
    store = node_of(cluster, name).store
    layout = StoreLayout(frozenset(every - {*groups}), tuple(without_blocks))
    return changed(cluster, name, store=replace(store, value=replace(store.get(), layout=layout)))


def owned_by_root(cluster: Cluster, name: str, changed_at: float) -> Cluster:
    store = f"/{name}/storage/jetstream"
    instance = replace(node_of(cluster, name).instance.get(), denied=(DeniedData(store, store, 0, changed_at),))
    return changed(cluster, name, instance=Seen(instance, ""))


def stopped(cluster: Cluster, name: str) -> Cluster:
    return changed(cluster, name, running=Seen(Running(up=False, how="its ports are closed"), ""))


def kinds(steps) -> list[type]:
    return [type(step) for step in steps if isinstance(step, ChangeOwner | Stop | Start | MoveTorn | Pause)]


def test_js037_absent():
    """The user of the server owns all of its data."""
    assert silent("JS037", with_groups())


@pytest.mark.parametrize(
    ("changed_at", "expected"), [(NOW - 10, [ChangeOwner]), (STARTED_AT - 10, [ChangeOwner, Stop, Start])]
)
def test_only_a_server_that_started_with_the_wrong_owner_is_restarted(changed_at, expected):
    finding = only("JS037", owned_by_root(with_groups(), "node2", changed_at))
    assert kinds(finding.remedies[0].procedure) == expected


def test_a_wrong_owner_explains_a_node_that_is_down_and_forbids_a_restart():
    cluster = owned_by_root(with_groups(), "node2", NOW - 10)
    assert [gate_refusal.ground for gate_refusal in Gate(cluster).gate_refusals(["node2"])][:1] == [
        RefusalKind.CONFIGURATION
    ]
    assert causes(stopped(cluster, "node2"), "QU002", "JS037") == {"quorum": "JS037"}
    assert bring_up(stopped(cluster, "node2"), ["node2"]) == ()


def test_js038_absent():
    """Each store has all its Raft groups and blocks."""
    assert silent("JS038", with_groups())


def test_js038_near_miss_stopped_node_without_raft_logs():
    """A node without the log of a stream cannot lead it, so a plain start is safe."""
    cluster = torn(with_groups(), "node2", groups=[META_GROUP, "S-R3F-KV_jobs"], without_blocks=[JOBS])
    cluster = stopped(cluster, "node2")
    assert silent("JS038", cluster)
    assert kinds(bring_up(cluster, ["node2"])[0].commands) == [Start]


def test_js038_near_miss_last_peer_after_a_forced_quorum():
    """Its streams still ask for three replicas, but the server has deleted their Raft logs."""

    def in_meta_group_of(size):
        cluster = torn(with_groups(), "node1", groups=["S-R3F-KV_jobs"])
        jetstream = replace(node_of(cluster, "node1").jetstream.get(), meta=MetaView("node1", size, ()))
        return changed(cluster, "node1", jetstream=Seen(jetstream, "JSZ"))

    assert silent("JS038", in_meta_group_of(1))
    assert only("JS038", in_meta_group_of(2)).nodes == ("node1",)


def test_the_log_of_a_torn_stream_is_moved_before_its_messages_and_other_streams_stay():
    (remedy,) = only("JS038", torn(with_groups(), "node2", without_blocks=[JOBS])).remedies
    assert kinds(remedy.procedure) == [Stop, MoveTorn, Pause, Start]
    (move,) = (step for step in remedy.procedure if isinstance(step, MoveTorn))
    assert move.parts == (f"{SYSTEM}/_js_/S-R3F-KV_jobs", f"{USER}/streams/KV_jobs/msgs")


def test_a_stopped_node_with_a_log_but_no_messages_is_rebuilt_after_the_others_have_started():
    cluster = stopped(torn(with_groups(), "node2", without_blocks=[JOBS]), "node2")
    assert bring_up(cluster, ["node2"])[0].rebuilds == "node2"
    (remedy,) = bring_up(stopped(cluster, "node3"), ["node2", "node3"])
    assert [step.node for step in remedy.commands if isinstance(step, Start)] == ["node3"]


@pytest.mark.parametrize(
    "weaken",
    [
        lambda cluster: stopped(cluster, "node3"),
        lambda cluster: torn(cluster, "node3", without_blocks=[JOBS]),
        lambda cluster: torn(cluster, "node3", groups=["S-R3F-KV_jobs"]),
        lambda cluster: owned_by_root(cluster, "node3", NOW),
    ],
    ids=["down", "without messages", "without log", "wrong owner"],
)
def test_no_rebuild_while_only_one_other_node_has_the_stream(weaken):
    cluster = weaken(torn(with_groups(), "node2", without_blocks=[JOBS]))
    node = node_of(cluster, "node2")
    reason = StoreDamages(cluster).of(node).refusal
    assert "too few other nodes" in reason
    assert reason.endswith("KV_jobs")
    assert rebuild(cluster, node) is None


def test_no_rebuild_of_a_server_that_has_the_only_copy_open():
    def single(name, state):
        if state.config.name != "KV_jobs":
            return state
        alone = replace(state, config=replace(state.config, num_replicas=1), leader="node2", replicas=(), raft_group="")
        return alone if name == "node2" else None

    cluster = torn(with_streams(with_groups(), single), "node2", groups=[META_GROUP], without_blocks=[JOBS])
    (remedy,) = only("JS038", cluster).remedies
    assert (remedy.procedure, "node2 has the only copy of KV_jobs" in remedy.title) == ((), True)


def test_js038_gives_no_empty_reason_if_something_else_than_the_store_prevents_the_rebuild(monkeypatch):
    monkeypatch.setattr("symphony_doctor.remedies.rebuild._start_loses_data", lambda *_: True)
    (remedy,) = only("JS038", torn(with_groups(), "node2", without_blocks=[JOBS])).remedies
    assert remedy.text.startswith("Do not restart node2 yet. Then: Repair the other problems")


def test_a_rebuild_does_not_wait_for_a_node_that_it_leaves_stopped():
    absent = Missing.of(Reason.NOT_FOUND, "/node2")
    cluster = changed(with_groups(), "node2", account_files=absent, store=absent, stream_directories=absent)
    cluster = stopped(cluster, "node2")
    for name in ("node1", "node3"):
        cluster = changed(cluster, name, routes=Seen((), "ROUTEZ"))
    remedy = rebuild(cluster, node_of(cluster, "node2"))
    assert "Start it only after node1 and node3" in remedy.follow_ups
    assert not any(isinstance(step, Start | Wait) for step in remedy.commands)


@pytest.mark.parametrize(
    ("down", "is_empty", "are_separated", "awaited"),
    [
        pytest.param(("node2",), True, True, "node1 and node3", id="the others have no route"),
        pytest.param(("node2", "node3"), True, False, "", id="the same commands start a node with data"),
        pytest.param(("node2",), True, False, "", id="the others have a quorum"),
        pytest.param(("node2",), False, True, "", id="it has its data"),
    ],
)
def test_the_printed_start_of_an_empty_node_waits_for_those_with_data(down, is_empty, are_separated, awaited):
    cluster = with_groups()
    if is_empty:
        absent = Missing.of(Reason.NOT_FOUND, "/node2")
        cluster = changed(cluster, "node2", store=absent, stream_directories=absent)
    for name in down:
        cluster = stopped(cluster, name)
    for name in ("node1", "node3") if are_separated else ():
        cluster = changed(cluster, name, routes=Seen((), "ROUTEZ"))
    findings = diagnose(installed_checks(), cluster).findings
    remedies = [remedy for each in findings for remedy in each.finding.remedies]
    starts = [each for each in remedies if any(isinstance(it, Start) and it.node == "node2" for it in each.procedure)]
    assert starts
    assert all([it.node for it in each.procedure if isinstance(it, Start)][-1] == "node2" for each in starts)
    conditions = {each.preconditions[0].partition(":")[0] if "outvote" in each.text else "" for each in starts}
    assert conditions == {f"Do not start node2 before the return of {awaited}" if awaited else ""}


def test_a_node_without_account_jwts_gets_those_of_a_peer_with_its_own_user():
    cluster = changed(with_groups(), "node2", account_files=Missing.of(Reason.NOT_FOUND, "/node2/accounts"))
    cluster = stopped(cluster, "node2")
    steps = rebuild(cluster, node_of(cluster, "node2")).commands
    assert [type(step) for step in steps] == [Stop, MakeDirectory, CopyFiles, ChangeOwner, Start, Wait]
    assert (steps[2].target, steps[3].path, steps[3].user) == ("/node2/accounts", "/node2/accounts", 990)


def with_store_dir(cluster: Cluster, name: str, store_dir: str) -> Cluster:
    config = node_of(cluster, name).nats_config
    block = config.get().jetstream
    block = replace(block, store_dir=replace(block.store_dir, value=store_dir))
    return changed(cluster, name, nats_config=replace(config, value=replace(config.get(), jetstream=block)))


@pytest.mark.parametrize(("store_dir", "is_reported"), [("storge", True), ("storage2", False)])
def test_a_new_store_beside_the_former_one_is_reported_if_its_name_is_misspelt(store_dir, is_reported):
    cluster = with_groups()
    for name, value in {"node1": "storage", "node2": store_dir, "node3": "storage"}.items():
        cluster = with_store_dir(cluster, name, value)
    node = node_of(cluster, "node2")
    path = f"/node2/{store_dir}/jetstream"
    former = UnusedStore("/node2/storage/jetstream", (Position(*JOBS, 0, 0.0),))
    store = Seen(replace(node.store.get(), path=path, unused=(former,)), path)
    cluster = changed(cluster, "node2", store=store, jetstream=Seen(replace(node.jetstream.get(), store_dir=path), ""))
    steps = [step for finding in judge("JS013", cluster).findings for step in finding.remedies[0].procedure]
    moved = [step.path for step in steps if isinstance(step, Move)]
    assert moved == ([former.path, path] if is_reported else [])


@pytest.mark.parametrize(
    ("user", "title"), [("root", "After its next start, node2 cannot use"), ("symphony", "node2 cannot use")]
)
def test_a_server_that_runs_as_root_can_still_use_all_of_its_data(user, title):
    cluster = owned_by_root(with_groups(), "node2", NOW - 10)
    declared = Invocation("/usr/bin/symphony", "", "/node2", "symphony")
    start = UnitStart((), "node2", declared, running=replace(declared, user=user))
    instance = replace(node_of(cluster, "node2").instance.get(), start=start)
    assert only("JS037", changed(cluster, "node2", instance=Seen(instance, ""))).title.startswith(title)
