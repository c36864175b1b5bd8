"""A printed remedy leaves a start to `fix` if the service manager could lose messages by it."""

import pytest
from msgspec.structs import replace

from symphony_doctor.model.evidence import Missing, Reason, Seen
from symphony_doctor.model.jetstream import StoreLayout
from symphony_doctor.model.steps import BackupLocation, MoveAside, Start
from symphony_doctor.remedies.render import RemedyRenderer
from symphony_doctor.remedies.surroundings import Surroundings
from symphony_doctor.testing import changed, healthy
from tests.support.sessions import without
from tests.unit.checks.judging import with_streams

FIX = ("symphony-doctor", "fix", "--restart")


def start_command(cluster, *earlier_steps):
    steps = (*earlier_steps, Start(node="node3"))
    return RemedyRenderer(cluster, Surroundings()).commands(steps)[-1].arguments


@pytest.mark.parametrize("has_logs", [True, False])
def test_a_node_without_its_raft_logs(has_logs):
    cluster = without(healthy(), "node3")
    groups = frozenset(stream.state.raft_group for stream in cluster.streams if has_logs)
    store = Seen(replace(cluster.node("node3").store.get(), layout=StoreLayout(groups)), "")
    assert (start_command(changed(cluster, "node3", store=store)) == FIX) is not has_logs


@pytest.mark.parametrize(("moved", "is_risky"), [("_js_", True), ("_js_/_meta_", False)])
def test_a_node_whose_raft_logs_the_remedy_moves_aside(moved, is_risky):
    step = MoveAside(f"/node3/storage/jetstream/SYS/{moved}", BackupLocation("/node3/storage/logs"), node="node3")
    assert (start_command(healthy(), step) == FIX) is is_risky


@pytest.mark.parametrize("retention", ["limits", "interest"])
def test_a_node_without_its_store(retention):
    def set_retention(_node, state):
        return replace(state, config=replace(state.config, settings=(("retention", f'"{retention}"'),)))

    gone = Missing.of(Reason.DATA_NOT_FOUND, "/node3", "storage")
    cluster = without(with_streams(healthy(), set_retention), "node3")
    cluster = changed(cluster, "node3", store=gone, stream_directories=gone)
    assert (start_command(cluster) == FIX) is (retention == "interest")
    other_identity = Seen("AOTHER", "nats.config")
    assert start_command(changed(cluster, "node3", system_account=other_identity)) != FIX
