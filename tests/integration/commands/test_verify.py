"""`verify` on real stores: stopped, running, on another host, and repaired by `fix`."""

from __future__ import annotations

import asyncio
import contextlib
import random
import shutil
import signal
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple

import nats.errors
import pytest

from symphony_doctor.lab import buckets
from symphony_doctor.lab.cluster import Lab
from tests.measure.damage import stores
from tests.measure.damage.stores import blocks_of, changed, flipped, folder_of
from tests.measure.damage.trials import FOUND, HARMLESS, findings, trials, without_findings
from tests.support.program import Done, doctor, killing_service, lab_service
from tests.support.servers import MIDDLE, OLDEST, server_of
from tests.support.sshd import SSH, SSHD, WHY, host

pytestmark = pytest.mark.cluster

ROLES = "KV_symphony_roles"
MARK = b"the body of the admin role"
CHUNK = b"a chunk of the archive"


class Filled(NamedTuple):
    lab: Lab
    live: dict[str, set[int]]


def chance() -> random.Random:
    return random.Random(1)  # noqa: S311 - repeatable on purpose


async def _add_marked(lab: Lab) -> None:
    async with lab.client("symphony") as client:
        await buckets.put(client, "$KV.symphony_roles.admin", MARK, within=30)
        await buckets.put(client, "$KV.symphony_roles.later", b"another role", within=30)
    async with lab.client(stores.ACCOUNT) as client:
        config = {"name": "OBJ_files", "subjects": ["$O.files.>"], "num_replicas": 3, "allow_rollup_hdrs": True}
        await buckets.create_streams(client, [config])
        await buckets.put(client, "$O.files.C.id1", CHUNK, within=30)
        await buckets.put(client, "$O.files.M.YXJjaGl2ZS56aXA=", b'{"name":"archive.zip","nuid":"id1"}', within=30)
    await stores.until_equal(lab)


@pytest.fixture(scope="module")
def stopped(tmp_path_factory: pytest.TempPathFactory) -> Filled:
    """Stopped stores after deletes, purges and compaction. A test puts back what it changes."""

    async def make() -> Filled:
        async with Lab.running(tmp_path_factory.mktemp("verify") / "lab") as lab:
            await stores.fill(lab, chance())
            await _add_marked(lab)
            return Filled(lab, await stores.messages(lab))

    return asyncio.run(make())


def nodes_of(lab: Lab, *names: str) -> list[str]:
    chosen = (each for each in lab.nodes if not names or each.name in names)
    return [word for each in chosen for word in ("--node", str(each.directory))]


def verify(*arguments: str | Path, environment: dict[str, str] | None = None) -> Done:
    return doctor("verify", *arguments, "--timeout", "30", environment=environment, within=180)


def damaged(
    lab: Lab, node: str, stream: str, text: bytes, after: int = 0, bit: int = 0
) -> contextlib.AbstractContextManager[None]:
    path = next(each for each in blocks_of(lab, node, stream) if text in each.read_bytes())
    content = path.read_bytes()
    return changed(path, flipped(content, content.index(text) + after, bit))


def blamed(done: Done) -> list[tuple[str, list[str]]]:
    return [(each["code"], each["nodes"]) for each in done.report["findings"]]


def test_js025_absent(stopped: Filled) -> None:
    """Stopped stores are intact after deletes, erasures, purges and compaction."""
    done = verify(*nodes_of(stopped.lab), "--offline")
    assert done.status == 0, done.out
    assert done.out.splitlines()[-1].startswith("No damage found in ")


def test_js026_absent(stopped: Filled) -> None:
    """A diagnosis compares Symphony's buckets, and finds them equal."""
    done = doctor("run", *nodes_of(stopped.lab), "--offline", "--json", "--timeout", "30")
    assert [done.check(code)["status"] for code in ("JS025", "JS026")] == ["passed", "passed"]


def test_a_replica_that_buffers_its_writes_after_a_catch_up_is_intact(tmp_path: Path) -> None:
    """It has missed a message that was replaced since, and its leader has only a snapshot left."""

    async def put(lab: Lab, count: int) -> None:
        async with lab.client("symphony") as client:
            for _ in range(count):
                await buckets.put(client, "$KV.symphony_roles.admin", MARK, within=30)

    async def scenario() -> None:
        async with Lab.running(tmp_path / "lab") as lab:
            await put(lab, 2)
            await lab.stop_node("node2")
            await put(lab, 3)
            for name in ("node1", "node3"):
                await lab.stop_node(name)
            for name in ("node1", "node3"):
                await lab.start_node(name)
            await put(lab, 1)
            await lab.start_node("node2")
            await lab.wait_healthy()
            await put(lab, 1)
            (block,) = blocks_of(lab, "node2", ROLES)
            stored = block.read_bytes().count(MARK)
            done = await asyncio.to_thread(verify, ROLES, *nodes_of(lab), "--creds", lab.system_credentials, "--json")
            assert (done.status, blamed(done)) == (0, [])
            await lab.stop_node("node2")
            assert block.read_bytes().count(MARK) > stored, "the server has buffered no message"

    asyncio.run(scenario())


def test_js026_near_miss_a_rebuilt_copy_has_other_blocks(stopped: Filled) -> None:
    """A rebuilt replica has the same messages in other blocks."""
    files = [[each.read_bytes() for each in blocks_of(stopped.lab, name, "LARGE")] for name in ("node1", "node3")]
    assert files[0] != files[1]
    done = verify("LARGE", *nodes_of(stopped.lab), "--offline", "--json")
    assert (done.status, done.check("JS026")["status"]) == (0, "passed")
    assert [done.report["verified"][each] for each in ("streams", "copies", "streams_not_compared")] == [1, 3, 0]


@pytest.mark.parametrize("names", [(), ("node2",)], ids=["three stores", "one alone"])
@pytest.mark.parametrize("command", ["verify", "run"])
def test_js025_fault_a_flipped_bit_names_node_and_key(stopped: Filled, command: str, names: tuple[str, ...]) -> None:
    """One bit of a role is flipped on one node."""
    with damaged(stopped.lab, "node2", ROLES, MARK):
        done = doctor(command, *nodes_of(stopped.lab, *names), "--offline", "--json", "--timeout", "30")
    (found,) = done.findings("JS025")
    assert (done.status, found["title"]) == (1, f"Stream {ROLES} is damaged on node2")
    assert found["detail"].endswith("Affected: key admin.")
    assert MARK[1:].decode() not in done.out


def test_a_damaged_chunk_names_its_object(stopped: Filled) -> None:
    with damaged(stopped.lab, "node3", "OBJ_files", CHUNK):
        done = verify("files", *nodes_of(stopped.lab, "node3"), "--offline", "--json")
    assert done.findings("JS025")[0]["detail"].endswith("Affected: object archive.zip.")


def test_js026_fault_a_length_that_no_checksum_covers(stopped: Filled) -> None:
    """One bit of a subject's length is flipped, so that the record keeps its checksum."""
    with damaged(stopped.lab, "node1", ROLES, b"$KV.symphony_roles.admin", after=-2):
        done = verify(ROLES, *nodes_of(stopped.lab), "--offline", "--json")
    assert blamed(done) == [("JS026", ["node1"])]
    assert done.findings("JS026")[0]["detail"].endswith("Affected: key admin.")


def test_random_changes_are_found_on_the_right_node(stopped: Filled) -> None:
    assert trials(*stopped, chance(), 8).keys() <= {FOUND, HARMLESS}


def test_one_node_alone_is_verified_and_says_what_it_did_not_compare(stopped: Filled) -> None:
    done = verify("symphony_roles", *nodes_of(stopped.lab, "node1"), "--offline", "--rate", "1M")
    assert done.status == 0, done.out
    assert "Not compared: only one replica of 1 stream was read" in done.out
    assert "No damage found in 1 stream on node1." in done.out


@pytest.mark.parametrize(("arguments", "status"), [((ROLES, "ORDRES"), 3), (("./node1",), 2), (("--rate", "x"), 2)])
def test_what_cannot_be_verified_is_no_success(stopped: Filled, arguments: tuple[str, ...], status: int) -> None:
    done = verify(*arguments, *nodes_of(stopped.lab), "--offline")
    assert done.status == status
    assert arguments[-1] in done.out + done.err


def test_damage_survives_an_anonymous_bundle_without_its_key(stopped: Filled, tmp_path: Path) -> None:
    bundle = tmp_path / "bundle.tar.gz"
    with damaged(stopped.lab, "node2", ROLES, b"another role"):
        options = ("--offline", "--anonymize", "--timeout", "30", "--output", bundle)
        made = doctor("bundle", "collect", *nodes_of(stopped.lab), *options, directory=tmp_path)
    assert bundle.exists(), made.err
    (found,) = doctor("run", "--bundle", bundle, "--json").findings("JS025")
    assert "Affected: key " in found["detail"]
    assert "later" not in found["detail"]


@pytest.fixture
def sent(tmp_path: Path) -> Iterator[tuple[Callable[[Path], str], dict[str, str], Path]]:
    """An sshd: the URL of a directory, the environment, and a file with all that the doctor asked it."""
    with host(tmp_path / "host") as remote:
        log = tmp_path / "asked"
        wrapper = tmp_path / "bin" / "ssh"
        real = shutil.which("ssh", path=remote.environment["PATH"])
        wrapper.parent.mkdir()
        wrapper.write_text(f'#!/bin/sh\ntee -a {log} | {real} "$@"\n')
        wrapper.chmod(0o755)
        yield remote.url, remote.environment | {"PATH": f"{wrapper.parent}:{remote.environment['PATH']}"}, log


@pytest.mark.skipif(not (SSHD and SSH), reason=WHY)
def test_only_a_block_that_differs_travels(
    stopped: Filled, sent: tuple[Callable[[Path], str], dict[str, str], Path], tmp_path: Path
) -> None:
    url, environment, log = sent
    twin = shutil.copytree(stopped.lab.node("node1").directory, tmp_path / "twin")
    path = max(twin.glob("**/LARGE/msgs/*.blk"), key=lambda each: each.stat().st_size)
    arguments = (*nodes_of(stopped.lab, "node1"), "--node", f"twin={url(twin)}", "--offline", "--json")

    def fetched() -> set[str]:
        return {line[2:] for line in log.read_text().splitlines() if line.startswith("f ") and line.endswith(".blk")}

    assert verify(*arguments, environment=environment).status == 0
    assert fetched() == set()
    with changed(path, flipped(path.read_bytes(), 1000)):
        done = verify("LARGE", *arguments, environment=environment)
    assert blamed(done) == [("JS025", ["twin"])]
    assert fetched() == {str(path)}


def test_js025_near_miss_blocks_that_are_being_written(start: Callable[..., Lab]) -> None:
    """Clients write, delete and purge while the blocks are read."""
    lab = start()

    async def verify_while_written() -> list[object]:
        async with lab.client(stores.ACCOUNT) as client:
            await stores.create(client)
            writing = asyncio.create_task(stores.use(client, chance(), pause=0.01))
            found: list[object] = []
            while not writing.done():
                found += await asyncio.to_thread(findings, lab)
            await writing
            return found

    assert asyncio.run(verify_while_written()) == []
    done = verify(*nodes_of(lab))
    assert "a memory stream has no files" in " ".join(done.out.split())


@pytest.mark.parametrize("is_killed", [False, True], ids=["whole", "killed"])
def test_fix_rebuilds_the_damaged_copy_of_a_leader_while_clients_write(
    start: Callable[..., Lab], tmp_path: Path, *, is_killed: bool
) -> None:
    """The kill comes when the node is down and its copy is moved aside. A second `fix` then ends the repair."""
    lab = start()
    lab.state.detached = True  # nodes outlive the command that starts them
    lab.save()
    asyncio.run(_add_marked(lab))
    service = ("--service", lab_service(lab.root))

    async def repair() -> tuple[Done, int]:
        async with lab.client(stores.ACCOUNT) as client:
            leader = (await buckets.request(client, "STREAM.INFO.OBJ_files"))["cluster"]["leader"]
        path = blocks_of(lab, leader, "OBJ_files")[0]
        with path.open("r+b") as file:
            file.seek(path.read_bytes().index(CHUNK))
            file.write(b"A")
        access = (*nodes_of(lab), "--creds", str(lab.system_credentials))
        (found,) = verify(*access, "--json").findings("JS025")
        assert found["nodes"] == [leader]
        command = ("fix", "--select", "JS025", "--restart", "--verify", "OBJ_files", *access)
        options = (*service, "--yes", "--journal", str(lab.root / "journal"), "--timeout", "30")

        def fix() -> Done:
            if not is_killed:
                return doctor(*command, *options, within=400)
            killing = ("--service", killing_service(lab.root, "start"))
            assert doctor(*command, *options, *killing, within=400).status == -signal.SIGKILL
            return doctor("fix", "--restart", "--verify", "OBJ_files", *access, *options, within=400)

        fixing = asyncio.create_task(asyncio.to_thread(fix))
        written = 2
        async with lab.client(stores.ACCOUNT, next(each.name for each in lab.nodes if each.name != leader)) as client:
            while not fixing.done():
                with contextlib.suppress(nats.errors.Error):
                    written = (await client.jetstream().publish("$O.files.C.id2", b"more")).seq
                await asyncio.sleep(0.2)
        return await fixing, written

    async def read_after_restarts() -> tuple[bytes | None, int]:
        again = Lab.open(lab.root)
        await again.stop()
        await again.start()
        await stores.until_equal(again)
        async with again.client(stores.ACCOUNT) as client:
            state = (await buckets.request(client, "STREAM.INFO.OBJ_files"))["state"]
            return (await client.jetstream().get_msg("OBJ_files", 1)).data, state["messages"]

    try:
        done, written = asyncio.run(repair())
        assert done.status == 0, done.out + done.err
        chunk, count = asyncio.run(read_after_restarts())
        assert (chunk, count >= written) == (CHUNK, True)
        assert verify("OBJ_files", *nodes_of(lab), "--json").report["findings"] == []
    finally:
        asyncio.run(Lab.open(lab.root).stop())


def test_an_encrypted_store_is_not_verified(start: Callable[..., Lab]) -> None:
    lab = start(nodes=1)
    asyncio.run(lab.stop_node("node1"))
    config = lab.node("node1").directory / "nats.config"
    config.write_text(config.read_text().replace("store_dir", 'key: "the key of this test"\n  store_dir', 1))
    asyncio.run(lab.start())
    assert list(folder_of(lab, "node1", ROLES).glob("msgs/*.key"))
    done = verify(*nodes_of(lab))
    assert (done.status, done.out.splitlines()[-1].partition(" (")[0].rstrip(".")) == (3, "No stream was verified")
    assert "the store is encrypted" in " ".join(done.out.split())


@pytest.mark.drawn("version")
@pytest.mark.parametrize("version", [OLDEST, MIDDLE])
def test_older_servers(start: Callable[..., Lab], version: str) -> None:
    lab = start(server=server_of(version))
    asyncio.run(stores.fill(lab, chance()))
    live = asyncio.run(stores.messages(lab))
    asyncio.run(lab.stop())
    equal = without_findings(lab, live)
    assert live.keys() - equal.keys() <= ({"LATEST"} if version == OLDEST else set())
    assert trials(lab, equal, chance(), 40).keys() <= {FOUND, HARMLESS}
