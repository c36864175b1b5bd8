"""What a join takes from the disk of a stopped instance, and what it says of streams in memory."""

from __future__ import annotations

import asyncio
import json
import os
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from symphony_doctor.changes.jetstream.server_reports import ConsumerRecord, ServerState, StreamRecord
from symphony_doctor.changes.join.memory import outvoted_streams, restart_losses
from symphony_doctor.changes.join.record import Phase, RecordFile
from symphony_doctor.changes.join.state import (
    ChangedMeanwhile,
    assets_for_first_state,
    digests,
    streams_at_stop,
    write_state,
)
from symphony_doctor.changes.nodes.files import write
from symphony_doctor.changes.nodes.shell import NodeFailed, NodeShell
from symphony_doctor.common.errors import InputError
from symphony_doctor.sources.node.directory import NodeDirectory

_CREATED = "2026-01-02T03:04:05.123456789Z"
_ORDERS = "A/streams/ORDERS"
_BILLING = "A/streams/ORDERS/obs/billing"
_SERVER = ServerState("node1", "ID", "2.15.1", "", (), 0, is_clustered=False)


def consumer(name: str = "billing", delivered: int = 7, **config: object) -> ConsumerRecord:
    return ConsumerRecord(name, {"durable_name": name, **config}, 5, delivered, created=_CREATED)


def stream(name: str = "ORDERS", *consumers: ConsumerRecord, **config: object) -> StreamRecord:
    return StreamRecord("A", name, {"name": name, "storage": "file", **config}, 10, 1, 10, consumers, created=_CREATED)


def metafile(**fields: object) -> bytes:
    return json.dumps({"Created": _CREATED, **fields}).encode()


def test_what_clients_changed_before_the_stop_is_taken_from_the_disk() -> None:
    before = {_ORDERS: metafile(name="ORDERS"), _BILLING: metafile(), "A/streams/GONE": metafile(name="GONE")}
    after = {
        _ORDERS: metafile(name="ORDERS", max_msgs=5),
        _BILLING: metafile(),
        f"{_ORDERS}/obs/new": metafile(Name="new", durable_name="new"),
        "A/streams/NEW": metafile(name="NEW"),
    }
    orders, new = streams_at_stop([stream("ORDERS", consumer()), stream("GONE")], digests(before), after)
    assert (orders.config, orders.last) == ({"name": "ORDERS", "max_msgs": 5}, 10)
    assert [(each.config, each.acknowledged) for each in orders.consumers] == [
        ({"durable_name": "billing"}, 5),
        ({"durable_name": "new"}, 0),
    ]
    assert (new.name, new.created, new.config) == ("NEW", _CREATED, {"name": "NEW"})


def test_streams_that_the_server_did_not_load_stay_out() -> None:
    files = {"DELETED/streams/OLD": metafile(name="OLD")}
    assert streams_at_stop([], digests(files), files) == ()


def test_an_encrypted_store_is_as_its_server_reported_it_if_no_file_changed() -> None:
    files = {_ORDERS: b"\x93\x01", _BILLING: b"\x93\x02"}
    reported = stream("ORDERS", consumer())
    assert streams_at_stop([reported], digests(files), files) == (reported,)


@pytest.mark.parametrize("path", [_ORDERS, _BILLING, "A/streams/NEW"])
def test_a_change_in_an_encrypted_store_is_not_guessed(path: str) -> None:
    files = {_ORDERS: b"\x93\x01"}
    with pytest.raises(ChangedMeanwhile):
        streams_at_stop([stream()], digests(files), {**files, path: b"\x93\x03"})


def test_durable_consumers_in_memory_are_created_again() -> None:
    ephemeral = ConsumerRecord("watcher", {"mem_storage": True}, 0, 0)
    files = {_ORDERS: metafile(name="ORDERS")}
    stopped = streams_at_stop([stream("ORDERS", consumer(mem_storage=True), ephemeral)], digests(files), files)
    assert [each.name for each in next(assets_for_first_state(stopped, ())).consumers] == ["billing"]


_TASKS = stream("TASKS", storage="memory")


@pytest.mark.parametrize(
    ("streams", "server", "lost"),
    [
        ([_TASKS], _SERVER, []),
        ([_TASKS], replace(_SERVER, version="2.12.8"), ["TASKS"]),
        ([_TASKS], replace(_SERVER, is_clustered=True), ["TASKS"]),
        ([replace(_TASKS, messages=0, first=0, last=0)], replace(_SERVER, version="2.10.26"), []),
        ([stream("TASKS", storage="memory", placement={"tags": ["SSD"]})], _SERVER, ["TASKS"]),
        ([stream("TASKS", storage="memory", placement={"tags": ["SSD"]})], replace(_SERVER, tags=("ssd",)), []),
        ([stream("ORDERS", consumer(mem_storage=True))], _SERVER, ["ORDERS"]),
        ([stream("ORDERS", consumer(mem_storage=True, delivered=0))], _SERVER, []),
        ([stream("ORDERS", consumer())], _SERVER, []),
        ([stream("TASKS", storage="memory"), stream("ALL", sources=[{"name": "TASKS"}])], _SERVER, ["ALL"]),
        ([stream("TASKS", storage="memory"), stream(), stream("ALL", sources=[{"name": "ORDERS"}])], _SERVER, []),
        ([stream("TASKS", consumer(), storage="memory")], _SERVER, []),
        ([stream("TASKS", consumer(), storage="memory")], replace(_SERVER, is_clustered=True, leader="n"), ["TASKS"]),
    ],
)
def test_what_cannot_be_carried_over_is_named(
    streams: list[StreamRecord], server: ServerState, lost: list[str]
) -> None:
    assert [each.name for each in restart_losses(streams, server, "symphony")] == lost


@pytest.mark.parametrize(("refills", "lost"), [(True, []), (False, ["COPY"])])
def test_a_mirror_in_memory_is_lost_only_if_its_origin_lacks_messages(*, refills: bool, lost: list[str]) -> None:
    mirror = replace(stream("COPY", storage="memory", mirror={"name": "ORDERS"}), refills=refills)
    assert [each.name for each in restart_losses([mirror], replace(_SERVER, version="2.10.26"), "c")] == lost


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give files to another user")
@pytest.mark.parametrize(("owner", "mode"), [((4321, 4321), 0o700), ((0, 4321), 0o770)])
def test_the_server_can_write_its_first_state(tmp_path: Path, owner: tuple[int, int], mode: int) -> None:
    os.chown(tmp_path, *owner)
    tmp_path.chmod(mode)
    shell = NodeShell("node2", NodeDirectory(tmp_path), dict(os.environ), "true")
    folder = tmp_path / "storage" / "jetstream" / "SYS" / "_js_"
    for content in (b"old", b"new"):
        asyncio.run(write_state(shell, str(folder), {"snapshots/snap.1.1": content}, str(tmp_path / "kept")))
    assert (folder / "_meta_/snapshots/snap.1.1").read_bytes() == b"new"
    assert (tmp_path / "kept/_meta_/snapshots/snap.1.1").read_bytes() == b"old"
    for path in (tmp_path / "storage", *(tmp_path / "storage").rglob("*")):
        status = path.stat()
        assert (status.st_uid, status.st_gid, status.st_mode & mode & 0o660) == (*owner, mode & 0o660), path


def test_input_that_ends_early_replaces_no_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The shell on a node outlives a doctor that is killed."""
    run = NodeShell.run

    async def cut_off(shell: NodeShell, script: str, *arguments: str, **options: Any) -> bytes:
        return await run(shell, script, *arguments, **{**options, "data": options.get("data", b"")[:1024]})

    monkeypatch.setattr(NodeShell, "run", cut_off)
    shell = NodeShell("node1", NodeDirectory(tmp_path), dict(os.environ), "true")
    (tmp_path / "nats.config").write_text("old")
    with pytest.raises(NodeFailed):
        asyncio.run(write(shell, str(tmp_path / "nats.config"), bytes(2000), ""))
    with pytest.raises(NodeFailed):
        asyncio.run(write_state(shell, str(tmp_path / "_js_"), {"a": b"1", "b": b"2"}, str(tmp_path / "kept")))
    assert (tmp_path / "nats.config").read_text() == "old"
    assert not (tmp_path / "_js_").exists()


def _stored(tmp_path: Path, **more: object) -> RecordFile:
    """Write a record of version 1."""
    file = RecordFile(tmp_path, "/opt/a")
    billing: dict[str, Any] = {"name": "c", "config": {"durable_name": "c"}, "acknowledged": 2, "delivered": 3}
    orders = {"account": "A", "name": "S", "config": {}, "messages": 4, "first": 1, "last": 4, "consumers": [billing]}
    orders |= {"leader": "", "group": "", "sourced": {}, "copies": {"node1": 4}, "current": 1, "late": []}
    kept = {"node": 0, "path": "/opt/a/S", "kept": "/opt/a/kept/S", "is_new": False, "is_sealed": True}
    record = {"mark": "1", "places": ["/opt/a"], "phase": "the primary runs alone", "streams": [orders]}
    file.folder.mkdir()
    file.path.write_text(json.dumps({**record, "alone": [_CREATED, 1.5], "kept": [kept], **more}))
    return file


def test_a_record_of_the_last_release_opens(tmp_path: Path) -> None:
    record = _stored(tmp_path).load()
    assert record is not None
    assert (record.version, record.phase, record.kept[0].is_sealed) == (1, Phase.ALONE, True)
    assert (record.streams[0].last, record.streams[0].consumers[0].acknowledged) == (4, 2)


def test_a_record_of_a_later_release_is_refused(tmp_path: Path) -> None:
    with pytest.raises(InputError, match="newer symphony-doctor"):
        _stored(tmp_path, version=99).load()


@pytest.mark.parametrize(
    ("leader", "ends", "names"),
    [("", (31, 0), ["S"]), ("lost", (31, 0), ["S"]), ("a", (31, 0), []), ("", (31, 30), []), ("", (0, 0), [])],
)
def test_an_empty_replica_without_a_leader_needs_a_confirmation_before_a_replacement(leader, ends, names):
    copies = dict(zip("ab", ends, strict=True))
    stream = StreamRecord("A", "S", {"storage": "memory"}, max(ends), 1, max(ends), leader=leader, copies=copies)
    assert [loss.name for loss in outvoted_streams([stream])] == names
