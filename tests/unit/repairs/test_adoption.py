"""What `fix` checks and keeps before it starts nodes with unassigned streams, in real directories."""

import asyncio
import os
from concurrent.futures import ThreadPoolExecutor

import pytest
from msgspec.structs import replace

from symphony_doctor.api import Refusal, RestorePoint, Running, Seen
from symphony_doctor.changes.nodes.shell import NodeShell
from symphony_doctor.changes.repairs.actions.kept_streams import adopt, compare, restore
from symphony_doctor.changes.session.session import ConfirmedChange
from symphony_doctor.model.action import RepairFailed, RepairRefused
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.sources.request import Request
from symphony_doctor.testing import changed, healthy
from symphony_doctor.workflows.fix import adoption
from tests.support.sessions import NO_FINDINGS, FakeSession
from tests.unit.checks.meta_groups import write_stream
from tests.unit.checks.node_data import NODES, node_of, store
from tests.unit.checks.trees import Tree

DOWN = Seen(Running(up=False, how="connection refused"), "INFO")


class StartedError(Exception):
    """Ends a test at the first start, from which on a server could delete streams."""


class Services:
    def node(self, _):
        return self

    async def control(self, action):
        if action == "start":
            raise StartedError


@pytest.fixture
def tree(tmp_path, monkeypatch):
    """Return three nodes without a meta group. The first is behind in one stream."""
    monkeypatch.setattr(adoption, "_plan_system_key", lambda *_: None)
    made = Tree(tmp_path)
    for name in NODES:
        write_stream(store(made, name), made.user.key, "EVEN", last=5)
        write_stream(store(made, name), made.user.key, "UNEVEN", last=0 if name == "node1" else 5)
    return made


def stopped(tree):
    cluster = tree.cluster()
    for name in NODES:
        cluster = changed(cluster, name, running=DOWN)
    return cluster


def repair(tree, *, temporary_keys=True):
    places = tuple(NodeDirectory(tree.directory(name)) for name in NODES)
    shells = [NodeShell(name, place, os.environ, "") for name, place in zip(NODES, places, strict=True)]

    def look():
        # the reading of directories has its own event loop
        with ThreadPoolExecutor(1) as pool:
            return NO_FINDINGS, pool.submit(stopped, tree).result()

    session = FakeSession(tree.root / "journal", look(), look, shells=shells)
    session.request = Request(places)
    session.options = replace(session.options, temporary_keys=temporary_keys)
    asyncio.run(adoption.restore_for_fix(ConfirmedChange(session), Services(), NODES))


def streams_in(tree, folder):
    return sorted(path.name for path in tree.root.glob(f"*/storage/{folder}/*/streams/*"))


ALL = ["EVEN"] * 3 + ["UNEVEN"] * 3


def test_all_copies_are_kept_before_the_first_start_and_unequal_ones_leave_the_stores(tree):
    with pytest.raises(StartedError):
        repair(tree)
    assert streams_in(tree, "restore-point-*") == ALL
    assert streams_in(tree, "jetstream") == ["EVEN"] * 3


def test_no_node_starts_without_a_login(tree):
    with pytest.raises(RepairRefused, match="--temporary-keys"):
        repair(tree, temporary_keys=False)


@pytest.mark.parametrize("settings", ['"max_bytes": 1000000000000000000', '"placement": {"tags": ["ssd"]}'])
def test_no_node_starts_if_a_stream_would_not_fit(tree, settings):
    for config in tree.root.glob("*/storage/jetstream/*/streams/EVEN/meta.inf"):
        config.write_text(config.read_text().replace("{", f"{{{settings}, ", 1))
    with pytest.raises(RepairFailed, match="stream EVEN could not be restored"):
        repair(tree)
    assert streams_in(tree, "jetstream") == ALL


def test_nothing_leaves_a_store_unless_it_is_kept(tree, monkeypatch):
    monkeypatch.setattr(ConfirmedChange, "keep_streams", lambda *_: asyncio.sleep(0))
    with pytest.raises(RepairFailed, match="no restore point of node1"):
        repair(tree)
    assert streams_in(tree, "jetstream") == ALL


def test_only_the_adoption_is_planned_without_a_quorum(tree):
    cluster = stopped(tree)
    assert [step.stops for step in adopt.plan({}, cluster)] == [NODES]
    assert isinstance(restore.plan({}, cluster), Refusal)
    assert isinstance(compare.plan({}, cluster), Refusal)


def test_a_restore_point_is_compared_only_while_its_node_runs():
    with_point = replace(node_of(healthy(), "node2").store.get(), restore_points=(RestorePoint("/point", ()),))
    cluster = changed(healthy(), "node2", store=Seen(with_point, ""))
    assert [step.where for step in compare.plan({}, cluster)] == ["node2"]
    assert [step.where for step in compare.plan({}, changed(cluster, "node3", running=DOWN))] == ["node2"]
    refusal = compare.plan({}, changed(cluster, "node2", running=DOWN))
    assert isinstance(refusal, Refusal)
    assert "next start of node2" in refusal.reason
