"""The listing of a store, here and through the remote script, and the data in it that a user cannot use."""

from __future__ import annotations

import asyncio
import os
import subprocess
from pathlib import Path

import pytest

from symphony_doctor.changes.nodes.owners import change_owner, former_owners, restore_owners
from symphony_doctor.changes.nodes.shell import NodeFailed, NodeShell
from symphony_doctor.model.steps import ChangeOwner
from symphony_doctor.sources.files import tree
from symphony_doctor.sources.files.file_system import LOCAL
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.sources.node.ownership import denied_in_resolver, denied_in_store
from symphony_doctor.sources.node.store_layout import layout_of
from symphony_doctor.sources.remote import script
from symphony_doctor.testing import SYSTEM, USER

OTHER = os.getuid() + 1
"""The user of the server, who owns nothing that a test creates."""

STREAM = f"{USER}/streams/ORDERS"
GROUP = f"{SYSTEM}/_js_/S-R3F-a"


@pytest.fixture
def store(tmp_path) -> Path:
    """A store whose group may write everything, as with fsGroup or an ACL."""
    path = tmp_path / "storage" / "jetstream"
    for directory in (f"{STREAM}/msgs", f"{GROUP}/msgs", f"{GROUP}/snapshots"):
        (path / directory).mkdir(parents=True)
    (path / STREAM / "msgs/1.blk").touch()
    for entry in (path.parent, *path.parent.rglob("*")):
        entry.chmod(0o770)
    return path


def denied(store: Path, user: int = OTHER) -> list[tuple[str, bool]]:
    return [(data.path, data.is_tree) for data in denied_in_store(store, LOCAL.tree(store), user, LOCAL)]


def remote_tree(path: Path) -> tree.Tree | None:
    asks = (script.Query("Y", str(path)),)
    facts = script.HostFacts()
    program = script.script("MARK").decode().replace("command -v gzip", "false")
    done = subprocess.run(["/bin/sh", "-c", program], input=script.request(asks), capture_output=True, check=True)
    script.add_answers(facts, asks, done.stdout.split(b"MARK")[1].removeprefix(b"p"))
    return facts.trees[str(path)]


def test_js037_near_miss_group_may_write_and_copies_of_root(store):
    """Entries that the group may write, links, and those that no server uses are not reported."""
    for name in ("lost+found", "backup", f"{STREAM}.before-1", f"{STREAM}/meta.inf.bak"):
        (store / name).mkdir(mode=0o700)
    (store / USER / "streams/LINK").symlink_to("/")
    assert denied(store) == []


def test_an_entry_deep_in_a_stream_is_denied_to_all_but_its_owner(store):
    (store / STREAM / "msgs/1.blk").chmod(0o640)
    assert (denied(store), denied(store, os.getuid())) == ([(f"{store}/{STREAM}/msgs/1.blk", True)], [])


def test_a_store_dir_that_other_programs_use_keeps_its_owner(store):
    store.chmod(0o750)
    assert denied(store) == [(str(store.parent), False), (str(store), True)]
    (store.parent / "postgresql").mkdir()
    assert denied(store) == [(str(store), True)]


def test_a_resolver_directory_with_other_files_keeps_its_owner(tmp_path):
    (tmp_path / f"{USER}.jwt").touch(mode=0o600)
    assert [data.directory for data in denied_in_resolver(tmp_path, LOCAL.tree(tmp_path), OTHER, LOCAL)] == [
        str(tmp_path)
    ]
    (tmp_path / "passwd").touch()
    assert list(denied_in_resolver(tmp_path, LOCAL.tree(tmp_path), OTHER, LOCAL)) == []


def test_the_script_lists_the_same_as_this_machine(store):
    (store / "lost+found/a/b").mkdir(parents=True)
    assert remote_tree(store) == LOCAL.tree(store)
    assert remote_tree(store / "absent") is None


def test_the_layout_names_whole_groups_and_streams_without_blocks(store):
    whole = layout_of(LOCAL.tree(store))
    (store / GROUP / "snapshots").rmdir()
    (store / STREAM / "msgs/1.blk").unlink()
    torn = layout_of(LOCAL.tree(store))
    assert (whole.raft_groups, whole.without_blocks) == ({"S-R3F-a"}, ())
    assert (torn.raft_groups, torn.without_blocks) == (set(), ((USER, "ORDERS"),))


def test_a_listing_that_is_cut_off_gives_no_layout(store, monkeypatch):
    for module in (tree, script):
        monkeypatch.setattr(module, "MAX_IN_TREE", 6)
    assert (layout_of(LOCAL.tree(store)), layout_of(remote_tree(store))) == (None, None)


@pytest.mark.skipif(os.getuid() != 0, reason="only root changes owners")
def test_owners_change_and_return_without_following_links(store, tmp_path):
    outside = tmp_path / "outside"
    outside.mkdir()
    (outside / "secret").touch()
    (store / "link").symlink_to(outside)
    (store / "hard").hardlink_to(outside / "secret")
    os.chown(store / GROUP, 7, 7)
    shell = NodeShell("node1", NodeDirectory(tmp_path), os.environ, "")
    step = ChangeOwner(str(store), 990)

    def owners(*paths: Path) -> list[int]:
        return [path.stat().st_uid for path in paths]

    former = asyncio.run(former_owners(shell, step))
    asyncio.run(change_owner(shell, step))
    assert owners(store, store / GROUP, store / STREAM / "msgs/1.blk") == [990] * 3
    assert owners(outside, outside / "secret") == [0, 0]
    with pytest.raises(NodeFailed, match="symbolic link"):
        asyncio.run(change_owner(shell, ChangeOwner(str(store / "link"), 990)))

    moved = (store / STREAM).rename(outside / "stream")
    (store / STREAM).symlink_to(moved)
    asyncio.run(restore_owners(shell, str(store), former))
    assert owners(store, store / GROUP, moved / "msgs") == [0, 7, 990]
