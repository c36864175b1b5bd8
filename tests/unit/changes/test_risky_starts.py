"""Stops and starts of a node with a real directory and real processes. The test takes the part of its server."""

import asyncio
import shutil
import socket
import struct
from contextlib import nullcontext
from unittest.mock import AsyncMock

import pytest
from msgspec.structs import replace

from symphony_doctor.changes.nodes import services
from symphony_doctor.changes.nodes.processes import sign_of_life
from symphony_doctor.changes.nodes.shell import NodeFailed, NodeShell
from symphony_doctor.changes.session import start_protection
from symphony_doctor.changes.session.session import ConfirmedChange, GateRefused
from symphony_doctor.common.errors import NotDoneError
from symphony_doctor.model import timing
from symphony_doctor.model.command import Operation
from symphony_doctor.model.configuration import Listen
from symphony_doctor.model.evidence import Missing, Reason, Seen
from symphony_doctor.model.identity import Located
from symphony_doctor.model.raft import peer_id
from symphony_doctor.model.restore_points import UNFINISHED_COPY
from symphony_doctor.safety.gate import OUTAGE
from symphony_doctor.safety.node_store import StreamKey
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.testing import SYMPHONY, changed, healthy
from symphony_doctor.testing.parts import USER
from tests.support.sessions import NO_FINDINGS, FakeSession, without
from tests.support.shell_tools import TOOLS, install_tools
from tests.unit import held_streams
from tests.unit.checks.meta_groups import assignment, write_meta_group
from tests.unit.held_streams import NODES, holding
from tests.unit.sources import blocks

FILES = {
    "meta.inf": '{"num_replicas":1}',
    "msgs/9.blk": "earlier messages" * 4,
    "msgs/10.blk": "newest messages" * 4,
    "obs/billing/meta.inf": '{"durable_name":"billing","num_replicas":0}',
    "obs/billing/o.dat": "acknowledgements",
    "obs/watcher/meta.inf": '{"inactive_threshold":5000000000,"num_replicas":0}',
}


class Node:
    """node2 of a healthy cluster, with one stream. Its service writes down each action."""

    def __init__(self, root, environment):
        self.root = root
        self.store = root / "storage/jetstream"
        self.stream = self.add_stream(USER, "-it's$HOME")
        observed = healthy().node("node2")
        self.raft = self.store / observed.system_account.get() / "_js_"
        (self.raft / "_meta_").mkdir(parents=True)
        peers = "".join(peer_id(node.name) for node in healthy().nodes)
        (self.raft / "_meta_/peers.idx").write_bytes(struct.pack("<II", 3, 3) + peers.encode())
        store = Seen(replace(observed.store.get(), path=str(self.store)), str(self.store))
        self.cluster = changed(healthy(), "node2", directory=str(root), store=store)
        block = replace(observed.nats_config.get().cluster, listen=None)
        self.configure(client=None, cluster=block, log_file=Located("nats.log", ""))
        (root / "actions").touch()
        self.shell = NodeShell("node2", NodeDirectory(root), environment, "echo {action} >> {directory}/actions")
        self.session = self.new_session()

    def new_session(self):
        return FakeSession(self.root / "journal", (NO_FINDINGS, self.cluster), lambda: (NO_FINDINGS, self.cluster))

    def add_stream(self, account, name):
        folder = self.store / account / "streams" / name
        for path, content in FILES.items():
            (folder / path).parent.mkdir(parents=True, exist_ok=True)
            (folder / path).write_text(content)
        return folder

    def configure(self, **settings):
        config = self.cluster.node("node2").nats_config
        self.cluster = changed(
            self.cluster, "node2", nats_config=replace(config, value=replace(config.value, **settings))
        )

    def rename(self):
        self.configure(server_name=Located("node3", ""))

    def lose_meta_group(self):
        shutil.rmtree(self.raft / "_meta_")

    def restart(self, server=lambda: None):
        """Restart the node, call ``server``, and end the change."""

        async def scenario():
            async with self.session.change() as change:
                await change.stop([self.shell], OUTAGE, Operation.RESTART)
                server()

        asyncio.run(scenario())

    @property
    def actions(self):
        return (self.root / "actions").read_text().split()

    @property
    def kept(self):
        return list(self.store.parent.glob("restore-point-*/*/streams/*"))


@pytest.fixture
def tools():
    return "dash"


with_all_tools = pytest.mark.parametrize("tools", TOOLS)


@pytest.fixture
def node(tmp_path, monkeypatch, tools):
    monkeypatch.setattr(timing, "ORPHAN_CLEANUP", 0.0)
    monkeypatch.setattr(start_protection, "_ORPHAN_CLEANUP_SECONDS", 0.0)
    monkeypatch.setattr(services, "ENDING_SECONDS", 0.0)
    return Node(tmp_path, install_tools(tools, tmp_path / "programs"))


def content_of(folder):
    return {str(path.relative_to(folder)): path.read_text() for path in folder.rglob("*") if path.is_file()}


def test_a_plain_restart_keeps_nothing(node):
    node.restart()
    assert (node.actions, node.session.said) == (["stop", "start"], [])


def create_again(node):
    shutil.rmtree(node.stream)
    node.add_stream(USER, node.stream.name)


HARMS = {
    "deleted": lambda node: shutil.rmtree(node.stream),
    "created again": create_again,
    "cut": lambda node: (node.stream / "msgs/10.blk").write_text(""),
    "consumer deleted": lambda node: shutil.rmtree(node.stream / "obs/billing"),
}


@pytest.mark.parametrize("change", [Node.rename, Node.lose_meta_group])
@pytest.mark.parametrize("harm", HARMS)
@with_all_tools
def test_only_the_harmed_stream_stays_in_the_restore_point(node, change, harm):
    node.add_stream(USER, "UNHARMED")
    change(node)
    with pytest.raises(NotDoneError, match="node2 deleted data of -it's"):
        node.restart(lambda: HARMS[harm](node))
    assert [content_of(copy) for copy in node.kept] == [FILES]


@with_all_tools
def test_the_work_of_clients_is_no_loss_and_nothing_is_left(node):
    def serve():
        assert [content_of(copy) for copy in node.kept] == [FILES]
        (node.stream / "msgs/11.blk").write_text("more")
        shutil.rmtree(node.stream / "obs/watcher")

    node.rename()
    node.restart(serve)
    assert list(node.root.rglob("*restore-point-*")) == []


def test_a_block_that_changes_in_place_stays_whole_in_the_restore_point(node):
    def overwrite():
        with (node.stream / "msgs/9.blk").open("r+") as block:
            block.write("EARLIER")
        found.extend(map(content_of, node.kept))

    found = []
    node.rename()
    node.restart(overwrite)
    assert found == [FILES]


def test_the_linked_restore_point_of_an_earlier_release_does_not_replace_a_copy(node):
    point = node.store.parent / "restore-point-1"
    kept = point / node.stream.relative_to(node.store)
    shutil.copytree(node.stream, kept)
    (kept / "msgs/9.blk").unlink()
    (kept / "msgs/9.blk").hardlink_to(node.stream / "msgs/9.blk")
    node.lose_meta_group()
    asyncio.run(ConfirmedChange(node.session).keep_streams(node.shell))
    assert sorted((copy / "msgs/9.blk").stat().st_nlink for copy in node.kept) == [1, 2]


@pytest.mark.parametrize(
    ("damaged", "left", "is_lost"),
    [
        (3, [1, 2], True),
        (1, None, True),
        (3, [1, 2, 3, 4], False),
        (None, [1, 2], False),
        (None, [2, 4], False),
        (None, None, False),
    ],
    ids=["cut", "cut to nothing", "not read", "last ones deleted", "compacted", "consumed"],
)
@pytest.mark.parametrize("payload_bytes", [10, 70_000])
@with_all_tools
def test_an_earlier_block_that_was_cut_at_a_damaged_record_is_a_loss(node, payload_bytes, damaged, left, is_lost):
    def write(sequences):
        block.unlink()
        if sequences is not None:
            block.write_bytes(b"".join(records[sequence] for sequence in sequences))

    block = node.stream / "msgs/9.blk"
    records = {}
    for message in blocks.messages([1, 2, 3, 4]):
        record = blocks.block(node.stream.name, 9, [message._replace(body=b"x" * payload_bytes)])
        records[message.sequence] = record.replace(b"xxx", b"xyx", 1) if message.sequence == damaged else record
    write([1, 2, 3, 4])
    node.rename()
    with pytest.raises(NotDoneError, match="deleted data") if is_lost else nullcontext():
        node.restart(lambda: write(left))
    assert len(node.kept) == is_lost


@pytest.mark.parametrize(
    ("left", "is_lost"), [("earlier messages", True), ("other messages", False), ("earlier messages" * 4, False)]
)
def test_an_encrypted_block_of_which_only_the_start_is_left_is_a_loss(node, left, is_lost):
    (node.stream / "meta.key").write_text("key")
    node.rename()
    with pytest.raises(NotDoneError, match="deleted data") if is_lost else nullcontext():
        node.restart(lambda: (node.stream / "msgs/9.blk").write_text(left))


@pytest.mark.parametrize(
    ("retention", "consumer", "is_kept"),
    [
        ("limits", '"durable_name":"billing","num_replicas":0', False),
        ("limits", '"durable_name":"billing","num_replicas":1', True),
        ("limits", '"name":"billing","num_replicas":0', True),
        ("limits", '"name":"billing","num_replicas":3', False),
        ("workqueue", '"name":"billing","num_replicas":0', False),
    ],
)
@with_all_tools
def test_a_replica_is_kept_if_it_can_have_the_only_copy_of_a_consumer(node, retention, consumer, is_kept):
    stream = next(stream for stream in node.cluster.streams if stream.config.num_replicas == 3)
    folder = node.add_stream(stream.account, stream.name)
    (folder / "meta.inf").write_text(f'{{"retention":"{retention}","num_replicas":3}}')
    (folder / "obs/billing/meta.inf").write_text(f"{{{consumer}}}")
    (node.raft / stream.state.raft_group).mkdir()
    node.rename()
    kept = []
    node.restart(lambda: kept.extend(copy.name for copy in node.kept))
    assert (stream.name in kept) is is_kept


@pytest.mark.parametrize("is_same_stream", [True, False])
def test_a_replica_is_kept_unless_the_others_run_the_same_raft_group(node, is_same_stream):
    stream = next(stream for stream in node.cluster.streams if stream.config.num_replicas == 3)
    node.add_stream(stream.account, stream.name)
    (node.raft / (stream.state.raft_group if is_same_stream else "S-R3F-earlier")).mkdir()
    node.rename()
    kept = []

    def serve():
        kept.extend(copy.name for copy in node.kept)
        node.add_stream(stream.account, stream.name)

    node.restart(serve)
    assert (stream.name in kept) is not is_same_stream


@pytest.mark.parametrize("is_one_shorter", [True, False])
def test_a_stream_that_a_client_creates_over_unequal_directories_stays_kept(node, is_one_shorter):
    def create():
        behind = {"node1": 5} if is_one_shorter else {}
        node.cluster = holding(node.cluster, held_streams.stream("ORDERS", NODES, 1, 10), behind)

    node.add_stream(USER, "ORDERS")
    node.lose_meta_group()
    with pytest.raises(NotDoneError, match="data of ORDERS") if is_one_shorter else nullcontext():
        node.restart(create)
    assert len(node.kept) == is_one_shorter


def test_a_node_whose_files_were_not_read_in_time_counts_as_changed(node):
    unread = Missing.of(Reason.READ_TIMED_OUT)
    node.cluster = changed(node.cluster, "node2", store=unread, nats_config=unread)
    asyncio.run(ConfirmedChange(node.session).start(node.shell, OUTAGE))
    assert [content_of(copy) for copy in node.kept] == [FILES]


def test_a_container_that_has_no_shell_while_it_is_down_is_started(node, monkeypatch):
    monkeypatch.setattr(start_protection, "is_container", lambda _: True)
    monkeypatch.setattr(NodeShell, "exists", AsyncMock(side_effect=NodeFailed("the container is not running")))
    node.cluster = without(node.cluster, "node2")
    asyncio.run(ConfirmedChange(node.session).start(node.shell, OUTAGE))
    assert node.actions == ["start"]


def test_the_next_start_compares_the_copy_of_an_interrupted_one(node):
    def interrupt():
        raise asyncio.CancelledError

    async def start():
        async with node.new_session().change() as change:
            await change.start(node.shell, OUTAGE)
            shutil.rmtree(node.stream)

    node.lose_meta_group()
    with pytest.raises(asyncio.CancelledError):
        node.restart(interrupt)
    with pytest.raises(NotDoneError, match="deleted data"):
        asyncio.run(start())
    assert [content_of(copy) for copy in node.kept] == [FILES]


def test_the_next_restart_compares_the_copy_of_an_interrupted_one(node):
    node.lose_meta_group()
    asyncio.run(ConfirmedChange(node.new_session()).keep_streams(node.shell))
    with pytest.raises(NotDoneError, match="deleted data"):
        node.restart(lambda: shutil.rmtree(node.stream))
    assert [content_of(copy) for copy in node.kept] == [FILES]


def test_a_risky_start_keeps_the_last_writes_of_a_server_that_is_shutting_down(node, monkeypatch):
    async def end_after_the_first_look(shell, footprint):
        sign = await sign_of_life(shell, footprint)
        block.close()
        return sign

    monkeypatch.setattr("symphony_doctor.changes.session.session.sign_of_life", end_after_the_first_look)
    node.rename()
    with (node.stream / "msgs/11.blk").open("w") as block:
        block.write("buffered messages")
        asyncio.run(ConfirmedChange(node.session).start(node.shell, OUTAGE))
    assert node.actions == ["start"]
    assert [content_of(copy) for copy in node.kept] == [FILES | {"msgs/11.blk": "buffered messages"}]


def test_no_risky_start_is_queued_behind_a_server_that_does_not_end(node):
    node.rename()
    with (node.stream / "msgs/10.blk").open("a"):
        asyncio.run(ConfirmedChange(node.session).start(node.shell, OUTAGE))
    assert (node.actions, node.kept) == ([], [])
    assert "not started, because process" in node.session.said[-1]


def test_the_copy_stays_while_the_sweep_is_still_to_come(node):
    def lose_quorum():
        node.cluster = without(without(without(node.cluster, "node1"), "node2"), "node3")

    node.rename()
    node.restart(lose_quorum)
    assert (len(node.kept), "not compared yet" in node.session.said[-1]) == (1, True)


@pytest.mark.parametrize("name", ["9.blk", "10.blk"])
def test_a_node_without_room_for_the_copy_is_not_stopped(node, name):
    with (node.stream / "msgs" / name).open("r+") as block:
        block.truncate(2 * shutil.disk_usage(node.root).free)
    node.rename()
    with pytest.raises(GateRefused, match="Its start can delete 1 stream, and a copy needs"):
        node.restart()
    assert node.actions == []


def test_no_consent_starts_a_node_that_waits_for_its_store(node):
    (node.store.parent / UNFINISHED_COPY).touch()
    with pytest.raises(GateRefused, match="copy of its store is not complete"):
        asyncio.run(ConfirmedChange(node.session).start(node.shell, OUTAGE))
    assert node.actions == []


def test_no_second_server_starts_on_a_store_that_is_still_open(node):
    with (node.stream / "msgs/10.blk").open("a"):
        with pytest.raises(GateRefused, match=r"process \d+ still has its store open"):
            node.restart()
        asyncio.run(ConfirmedChange(node.session).start(node.shell, OUTAGE))
    assert node.actions == ["stop"]


def test_a_port_shows_an_idle_server_but_a_reader_and_a_proxy_are_none(node):
    with socket.create_server(("127.0.0.1", 0)) as listener, (node.stream / "msgs/10.blk").open():
        port = listener.getsockname()[1]
        node.configure(client=Listen("127.0.0.1", port, ""))
        with pytest.raises(GateRefused, match=f"still listens on its port {port}"):
            node.restart()
        node.configure(client=Listen("127.0.0.2", port, ""))
        node.restart()
    assert node.actions == ["stop", "stop", "start"]


def test_a_process_that_has_exited_ends_the_wait_with_its_masked_lines(node):
    log = node.root / "nats.log"
    log.write_text("an earlier run\n")
    node.cluster = without(node.cluster, "node2")

    async def scenario():
        await ConfirmedChange(node.session).start(node.shell, OUTAGE)
        await node.session.launches.require_running()
        with log.open("a", buffering=1) as output:
            output.write("no pattern knows nats://route:Hunter2Hunter2@node1:6222\n")
            await node.session.launches.require_running()
        with pytest.raises(NodeFailed, match="its process exited") as failure:
            await node.session.wait_for(lambda _: False, 60, awaits_start=True)
        return str(failure.value)

    message = asyncio.run(scenario())
    assert [text for text in ("no pattern knows", "earlier run", "Hunter2") if text in message] == ["no pattern knows"]


@pytest.mark.parametrize(
    ("max_age_seconds", "left", "is_lost"),
    [(60, [], False), (600, [], True), (0, [], True), (0, [3], False), (0, [1, 2], True)],
)
def test_expiry_and_compaction_are_no_loss_although_no_leader_is_seen(
    node, max_age_seconds, left, is_lost, monkeypatch
):
    def write(sequences):
        records = [record._replace(time=node.cluster.observed_at - 100) for record in blocks.messages(sequences)]
        (node.stream / "msgs/10.blk").write_bytes(blocks.block("S", 10, records))

    monkeypatch.setattr(start_protection.risky_start, "assigned_streams", lambda _: {StreamKey(USER, node.stream.name)})
    (node.stream / "meta.inf").write_text(f'{{"num_replicas":1,"max_age":{max_age_seconds * 10**9}}}')
    write([1, 2, 3])
    node.rename()
    with pytest.raises(NotDoneError) if is_lost else nullcontext():
        node.restart(lambda: write(left))
    assert len(node.kept) == is_lost


@pytest.mark.parametrize("is_logged", [True, False])
def test_the_meta_log_of_the_stopped_node_counts_if_the_diagnosis_has_read_none(node, is_logged):
    """A stream that the meta group knew may shrink. Any other must stay as it was."""
    system_account = node.raft.parent.name
    node.lose_meta_group()
    streams = [assignment(USER, node.stream.name, "node2")] if is_logged else []
    write_meta_group(node.store, system_account, NODES, streams)
    (node.stream / "msgs/10.blk").write_bytes(blocks.block("S", 10, blocks.messages([1, 2, 3])))
    node.rename()
    with nullcontext() if is_logged else pytest.raises(NotDoneError):
        node.restart(lambda: (node.stream / "msgs/10.blk").write_bytes(blocks.block("S", 10, blocks.messages([3]))))
    assert len(node.kept) == (not is_logged)


BUCKET = "KV_symphony_business_units"
PURGE = b'\x04{"stream":"KV_symphony_business_units","last_seq":50,"request":{"filter":"a.>","keep":5}}'


def without_raft_log(node):
    """Give node2 the messages of a replicated stream, but not its Raft log. Return its directory and its group."""
    stream = node.cluster.stream(SYMPHONY, BUCKET)
    return node.add_stream(SYMPHONY, BUCKET), stream.state.raft_group


def test_a_replica_with_its_raft_log_starts_as_it_is(node):
    folder, group = without_raft_log(node)
    (node.raft / group).mkdir()
    node.restart()
    assert content_of(folder) == FILES


@with_all_tools
def test_a_replica_without_its_raft_log_starts_without_messages_but_with_its_consumers(node):
    folder, _ = without_raft_log(node)
    node.restart()
    (backup,) = node.store.parent.glob(f"without-raft-log.before-*/{SYMPHONY}/streams/{BUCKET}")
    assert sorted(content_of(backup)) == ["msgs/10.blk", "msgs/9.blk"]
    assert content_of(folder) | content_of(backup) == FILES
    assert not (folder / "msgs").exists()


@with_all_tools
@pytest.mark.parametrize(
    ("log", "is_confirmed", "starts"),
    [
        ({"msgs/1.blk": b"messages"}, False, True),
        ({"msgs/1.blk": PURGE}, False, False),
        ({"msgs/1.blk": PURGE}, True, True),
        ({"msgs/1.blk": b"encrypted", "meta.key": b"key"}, False, False),
        (None, False, False),
    ],
    ids=["no purge", "purge", "confirmed", "encrypted", "unread"],
)
def test_a_replica_that_no_quorum_can_replace_starts_only_without_a_purge_to_repeat(node, log, is_confirmed, starts):
    folder, group = without_raft_log(node)
    shells = []
    for name in ("node1", "node3") if log else ():
        root = node.root / name
        for path, content in log.items():
            file = root / "jetstream/SYSTEM/_js_" / group / path
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_bytes(content)
        store = Seen(replace(node.cluster.node(name).store.get(), path=str(root / "jetstream")), "")
        node.cluster = changed(node.cluster, name, directory=str(root), store=store)
        shells.append(NodeShell(name, NodeDirectory(root), node.shell.environment, "true"))
    node.cluster = without(node.cluster, "node3")
    node.session = node.new_session()
    node.session.shells = {shell.name: shell for shell in shells}
    node.session.options = replace(node.session.options, confirmed=frozenset({"node2"} if is_confirmed else ()))
    with nullcontext() if starts else pytest.raises(GateRefused, match=r"lacks the Raft log.*--yes-destructive node2"):
        node.restart()
    assert (node.actions, content_of(folder)) == (["stop", "start"] if starts else [], FILES)
