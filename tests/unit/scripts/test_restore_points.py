"""The scripts for restore points follow no link under a name of the doctor, and leave no half of anything."""

import asyncio
import os
from pathlib import Path

import pytest

from symphony_doctor.changes.nodes import restore_points
from symphony_doctor.changes.nodes.shell import NodeFailed, NodeShell
from symphony_doctor.model.restore_points import KeptStream, marker_file_name
from symphony_doctor.remedies.scripts import script
from symphony_doctor.sources.node.directory import NodeDirectory
from tests.support.program import listing
from tests.support.shell_tools import TOOLS, install_tools

SERVICE_USER = 4321
STREAMS = [KeptStream("A", "ORDERS"), KeptStream("$G", "-it's")]


class Node:
    """A store with two streams, and a directory ``outside`` of the same layout, which no script may change."""

    def __init__(self, root, environment):
        self.store = root / "storage/jetstream"
        self.point = root / "storage/restore-point-1"
        self.outside = root / "outside"
        self.shell = NodeShell("node1", NodeDirectory(root), environment, "")
        for folder in (self.store, self.outside):
            for stream in STREAMS:
                (folder / stream.directory / "msgs").mkdir(parents=True)
                (folder / stream.directory / "msgs/1.blk").write_text(stream.name)

    def streams(self, folder):
        return asyncio.run(restore_points.list_streams(self.shell, str(folder)))

    def keep(self):
        asyncio.run(restore_points.keep(self.shell, str(self.store), str(self.point), self.streams(self.store)))

    def discard(self, folder, streams):
        asyncio.run(restore_points.discard(self.shell, str(folder), streams))

    def conclude(self, streams):
        asyncio.run(restore_points.conclude(self.shell, str(self.store), str(self.point), streams))

    @property
    def beside_store(self):
        return sorted(path.name for path in self.store.parent.iterdir() if path != self.store)


@pytest.fixture(params=TOOLS)
def node(request, tmp_path):
    node = Node(tmp_path, install_tools(request.param, tmp_path / "programs"))
    before = listing(node.outside)
    yield node
    assert listing(node.outside) == before


def test_a_link_under_the_temporary_name_is_removed(node):
    partial = Path(f"{node.point}.part")
    partial.symlink_to(node.outside)
    node.keep()
    assert node.beside_store == ["restore-point-1"]
    assert [files.files for files in node.streams(node.point).values()] == [
        node.streams(node.store)[key].files for key in node.streams(node.point)
    ]
    assert len(node.streams(node.point)) == 2

    partial.symlink_to(node.outside)
    node.conclude(STREAMS)
    assert (node.beside_store, list(node.store.rglob(".restore-point-*"))) == ([], [])


@pytest.mark.parametrize("suffix", ["", ".compared"])
def test_a_link_under_the_final_name_is_not_entered(node, suffix):
    if suffix:
        node.keep()
    Path(f"{node.point}{suffix}").symlink_to(node.outside)
    with pytest.raises(NodeFailed):
        node.conclude([KeptStream("A", "ORDERS", is_lost=True)]) if suffix else node.keep()


def test_a_link_is_not_a_restore_point(node):
    node.point.symlink_to(node.outside)
    with pytest.raises(NodeFailed, match="is a symbolic link"):
        node.streams(node.point)
    with pytest.raises(NodeFailed, match="is a symbolic link"):
        node.discard(node.point, STREAMS)


def test_nothing_is_discarded_through_a_link_inside_a_restore_point(node):
    node.point.mkdir()
    (node.point / "A").symlink_to(node.outside / "A")
    with pytest.raises(NodeFailed, match="is a symbolic link"):
        node.discard(node.point, STREAMS)


def test_no_witness_is_written_through_a_link_under_its_name(node):
    (node.store / "A/streams/ORDERS" / marker_file_name(str(node.point))).symlink_to(node.outside / "new")
    streams = node.streams(node.outside)
    with pytest.raises(NodeFailed, match="exists already"):
        asyncio.run(restore_points.keep(node.shell, str(node.store), str(node.point), streams))
    assert node.beside_store == []


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give links to another user")
@pytest.mark.parametrize("may_write", [True, False])
def test_a_stream_on_another_disk_is_kept_only_if_the_owner_of_its_link_may_write_there(node, may_write):
    stream = node.store / "A/streams/ORDERS"
    target = stream.rename(node.store.parent.parent / "disk")
    stream.symlink_to(os.path.relpath(target, stream.parent))
    target.parent.chmod(0o755)
    os.lchown(stream, SERVICE_USER, SERVICE_USER)
    os.chown(node.store, SERVICE_USER, SERVICE_USER)
    if may_write:
        os.chown(target, SERVICE_USER, SERVICE_USER)
        node.keep()
        assert (node.point / "A/streams/ORDERS/msgs/1.blk").read_text() == "ORDERS"
        assert {path.stat().st_uid for path in (node.point, node.point / "A", *target.glob(".*"))} == {SERVICE_USER}
    else:
        with pytest.raises(NodeFailed, match="may not write"):
            node.keep()
        assert (node.beside_store, list(target.glob(".*"))) == ([], [])


def test_a_list_that_ends_early_makes_no_restore_point(node):
    keeping = node.shell.run(
        script("keep_streams"), str(node.store), str(node.point), what="keep", data=b"directory ./A\n"
    )
    with pytest.raises(NodeFailed, match="incomplete"):
        asyncio.run(keeping)
    assert node.beside_store == []


def test_an_interrupted_removal_leaves_no_half_of_a_stream(node, tmp_path):
    node.keep()
    remove = tmp_path / "failing/rm"
    remove.parent.mkdir()
    remove.write_text("#!/bin/sh\nexit 1\n")
    remove.chmod(0o755)
    failing = NodeShell("node1", node.shell.place, {"PATH": f"{remove.parent}:/usr/bin:/bin"}, "")
    with pytest.raises(NodeFailed):
        asyncio.run(restore_points.discard(failing, str(node.point), STREAMS[:1]))
    assert [key.name for key in node.streams(node.point)] == ["-it's"]

    node.discard(node.point, STREAMS[1:])
    assert node.beside_store == []


def test_a_stream_leaves_a_store_that_is_a_link(node):
    node.store.symlink_to(node.store.rename(node.store.parent.parent / "disk"))
    node.discard(node.store, STREAMS[:1])
    assert ([path.name for path in node.store.iterdir()], node.beside_store) == (["$G"], [])
