"""The copies of a join count against the room, on real directories whose free space a stand-in for df reports."""

import asyncio
import os
import re
import shutil
from pathlib import Path

import pytest
from msgspec.structs import replace

from symphony_doctor.changes.jetstream.server_reports import StreamRecord
from symphony_doctor.changes.join.context import JoinContext
from symphony_doctor.changes.join.copies import free_beside_copy, require_room, require_room_to_continue
from symphony_doctor.changes.join.record import JoinRecord, Phase, RecordFile
from symphony_doctor.changes.session.repair_options import RepairOptions
from symphony_doctor.common.errors import InputError
from symphony_doctor.sources.request import Request
from symphony_doctor.workflows.sessions import open_session

from .join_nodes import planned_nodes

MB = 2**20
STAT = shutil.which("stat")


def fill(directory):
    Path(directory).mkdir(parents=True)
    Path(directory, "1.blk").write_bytes(os.urandom(MB))


@pytest.fixture
def nodes_with(tmp_path, monkeypatch):
    """Return a function that makes nodes without max_file. The first has a store of 1 MB."""

    def make(free_mb):
        program = tmp_path / "stat"
        program.write_text(f'#!/bin/sh\nif [ "$1" = -fc ]; then echo {free_mb} {MB}; else exec {STAT} "$@"; fi\n')
        program.chmod(0o755)
        monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
        nodes = []
        for node in planned_nodes(tmp_path):
            config = replace(node.after.config, jetstream=replace(node.after.config.jetstream, max_file=None))
            nodes.append(replace(node, after=replace(node.after, config=config)))
        fill(f"{nodes[0].before.store}/jetstream")
        return nodes

    return make


def interrupted(nodes, folder, phase, **fields):
    record = JoinRecord("1", (), phase, server_version="2.12.8", **fields)
    return JoinContext(nodes, record, RecordFile(folder, ""), open_session(Request(), RepairOptions(journal=folder)))


@pytest.mark.parametrize("link", [None, "", "jetstream"])
def test_a_copy_must_not_lower_the_limit_below_the_usage(nodes_with, tmp_path, link):
    primary, *_ = nodes_with(free_mb=2)
    if link is not None:
        path = Path(primary.before.store, link)
        path.symlink_to(path.rename(tmp_path / "elsewhere"))
    with pytest.raises(InputError, match="lowers the server's limit"):
        asyncio.run(require_room([primary], (), "2.12.8"))
    assert asyncio.run(require_room([primary], (), "2.15.1")) >= MB


def test_only_streams_on_disk_reserve_room(nodes_with):
    primary, *_ = nodes_with(free_mb=10)
    on_disk = StreamRecord("A", "S", {"max_bytes": 7 * MB}, 0, 0, 0)
    with pytest.raises(InputError, match="reserve 7 MB"):
        asyncio.run(require_room([primary], [on_disk], "2.12.8"))
    asyncio.run(require_room([primary], [replace(on_disk, config={**on_disk.config, "storage": "memory"})], "2.12.8"))


def test_copies_on_one_disk_add_up(nodes_with):
    nodes = nodes_with(free_mb=4)
    with pytest.raises(InputError, match="a copy needs 3"):
        asyncio.run(require_room(nodes, (), "2.12.8"))
    assert asyncio.run(free_beside_copy(nodes[1], nodes[0], MB)) == 3 * MB
    apart = [replace(node, after=replace(node.after, machine=node.name)) for node in nodes]
    asyncio.run(require_room(apart, (), "2.12.8"))


def test_a_repeated_copy_needs_room_unless_it_replaces_a_partial_one(nodes_with, tmp_path):
    context = interrupted(nodes_with(free_mb=2), tmp_path, Phase.SAVED)
    context.record.saved = context.storage_backup_path(context.primary.before)
    fill(f"{context.record.saved}/jetstream")
    with pytest.raises(InputError, match=re.escape(f"move the earlier copy {context.record.saved}")):
        asyncio.run(require_room_to_continue(context))
    fill(f"{context.record.saved}-again/jetstream.part")
    asyncio.run(require_room_to_continue(context))


def test_a_node_that_has_inherited_its_copy_needs_no_more_room(nodes_with, tmp_path):
    context = interrupted(nodes_with(free_mb=1), tmp_path, Phase.CONFIGURED, inherits=True)
    fill(f"{context.nodes[1].after.store}/jetstream")
    with pytest.raises(InputError, match="node3 has too little room"):
        asyncio.run(require_room_to_continue(context))
    fill(f"{context.nodes[2].after.store}/jetstream")
    asyncio.run(require_room_to_continue(context))
