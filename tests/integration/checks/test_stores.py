"""Stores of real servers: without store_dir, encrypted, and at their limit."""

from __future__ import annotations

import asyncio
import json
import os
import re
import shutil
import subprocess
import tempfile
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from nats.errors import NoRespondersError
from nats.errors import TimeoutError as NatsTimeoutError
from nats.js.errors import NoStreamResponseError, ServerError

from symphony_doctor.formats.fstab import MountEntry, mount_entries
from symphony_doctor.lab import buckets, control, layout
from symphony_doctor.lab.cluster import Lab
from symphony_doctor.lab.errors import LabError
from symphony_doctor.lab.faults import common
from tests.support.diagnosing import Doctor
from tests.support.program import PROGRAM

pytestmark = pytest.mark.cluster

MOUNT = "/bin/mount"
UMOUNT = "/bin/umount"


def test_js015_fault_no_store_dir(start: Callable[..., Lab], tmp_path: Path) -> None:
    """The server warns of it in one line at its start, and works."""
    lab = start(nodes=1)
    process = lab.node_state("node1").process
    assert process is not None
    command = process.command
    directory = lab.node("node1").directory
    asyncio.run(lab.stop_node("node1"))
    config = directory / layout.NATS_CONFIG
    layout.write_private(config, re.sub(r"(?m)^.*store_dir.*\n", "", config.read_text()))
    server = subprocess.Popen(
        command, cwd=directory, env={**os.environ, "TMPDIR": str(tmp_path)}, stderr=subprocess.DEVNULL
    )
    try:

        async def complaint() -> str | None:
            log = (directory / layout.NATS_LOG).read_text(errors="replace")
            return None if log.rpartition("Temporary storage")[2].count("Server is ready") else "the server starts"

        asyncio.run(control.until(complaint, within=30))
        _, report = Doctor(lab).run("both")
        found = {each["code"]: each for each in report["findings"]}
        place = str(tmp_path / "jetstream")
        assert any(place in entry["actual"] for entry in found["JS015"]["evidence"])
    finally:
        server.kill()
        server.wait()


def test_cf009_fault_an_encrypted_store_is_not_told_to_lose_its_key(start: Callable[..., Lab]) -> None:
    """One node got a key and encrypted its store: without the key it does not start any more."""
    lab = start(nodes=3)
    config = lab.node("node2").directory / layout.NATS_CONFIG
    plain = config.read_text()
    encrypted = plain.replace("  store_dir", '  key: "not-a-secret-of-anyone"\n  store_dir')

    def restarted(text: str, *, starts: bool = True) -> dict[str, dict[str, Any]]:
        asyncio.run(lab.stop_node("node2"))
        layout.write_private(config, text)
        if starts:
            asyncio.run(lab.start_node("node2"))
            asyncio.run(lab.wait_healthy())
        else:
            with pytest.raises(LabError):
                asyncio.run(lab.start_node("node2"))
        return {each["code"]: each for each in Doctor(lab).run("both")[1]["findings"] if each["cause"] is None}

    found = restarted(encrypted)
    assert found.keys() == {"CF009"}
    assert "on node1 and node3: set jetstream.key to the value of node2" in found["CF009"]["remedies"][0]["title"]

    # the file alone was edited: the next start would fail
    layout.write_private(config, plain)
    _, report = Doctor(lab).run("both")
    (pending,) = (each for each in report["findings"] if each["code"] == "CF011")
    assert "cannot start" in pending["title"]
    assert "set jetstream.key to the former key again" in pending["remedies"][0]["title"]

    found = restarted(plain, starts=False)
    assert found.keys() == {"QU002"}
    assert found["QU002"]["remedies"][0]["title"].startswith("Set jetstream.key in nats.config on node2")
    assert restarted(encrypted).keys() == {"CF009"}


def test_js009_fault_max_file_reached(start: Callable[..., Lab]) -> None:
    """All nodes reached max_file: replicas stop, and the servers report that they are not healthy."""
    lab = start(nodes=3)
    bucket = f"KV_{buckets.EXTENSION_BUCKETS[0]}"
    for node in ("node1", "node2", "node3"):
        asyncio.run(common.reconfigure(lab, node, "  max_file: 1GB\n", "  max_file: 20MB\n"))

    async def fill() -> None:
        async with lab.client("alice") as client:
            for number in range(100):
                try:
                    subject = f"$KV.{bucket.removeprefix('KV_')}.{number}"
                    await client.request(subject, os.urandom(500_000), timeout=3)
                except (NatsTimeoutError, NoRespondersError):
                    return
        raise AssertionError("the servers stored more than max_file")

    async def is_unhealthy() -> str | None:
        report = (await asyncio.to_thread(Doctor(lab).run, "nats"))[1]
        return None if any(each["code"] == "SV004" for each in report["findings"]) else "the servers are healthy"

    asyncio.run(fill())
    asyncio.run(control.until(is_unhealthy, within=60))
    for mode in ("both", "nats"):
        found = [each for each in Doctor(lab).run(mode)[1]["findings"] if each["cause"] is None]
        assert {each["code"] for each in found} == {"JS009"}
        assert all("max_file" in each["title"] for each in found)

    for node in ("node1", "node2", "node3"):
        common.edit_nats_config(lab, node, "  max_file: 20MB\n", "  max_file: 1GB\n")
        asyncio.run(lab.restart_node(node))
    asyncio.run(lab.wait_healthy())
    assert Doctor(lab).run("both")[1]["findings"] == []


@pytest.fixture
def mounted(tmp_path: Path) -> Iterator[Path]:
    """Give a file system of its own, which can be told how many files it may hold."""
    directory = tmp_path / "disk"
    directory.mkdir()
    if not Path(MOUNT).exists() or subprocess.run([MOUNT, "-t", "tmpfs", "none", directory], check=False).returncode:
        pytest.skip("needs to mount a file system")
    yield directory
    subprocess.run([UMOUNT, "--lazy", directory], check=True)


def test_js009_fault_no_free_inodes(start: Callable[..., Lab], mounted: Path) -> None:
    """The disk of a node has space for more data, and none for another file: no bucket can be created."""
    lab = start(nodes=3)
    config = lab.node("node2").directory / layout.NATS_CONFIG
    asyncio.run(lab.stop_node("node2"))
    shutil.copytree(config.parent / layout.STORAGE, mounted, dirs_exist_ok=True)
    text, changes = re.subn(r"(store_dir: *).*", rf'\1"{mounted}/jetstream"', config.read_text())
    assert changes == 1
    layout.write_private(config, text)
    asyncio.run(lab.start_node("node2"))
    asyncio.run(lab.wait_healthy())
    assert Doctor(lab).run("both")[1]["findings"] == []

    used = os.statvfs(mounted)
    subprocess.run([MOUNT, "-o", f"remount,nr_inodes={used.f_files - used.f_ffree + 5}", mounted], check=True)

    async def create() -> str | None:
        async with lab.client("alice") as client:
            # who leads the new stream decides whether the request fails or is not answered
            with suppress(ServerError, NatsTimeoutError):
                await client.jetstream(timeout=2).add_stream(name="new", subjects=["new"], num_replicas=3)
        log = (lab.node("node2").directory / layout.NATS_LOG).read_text(errors="replace")
        return None if "no space left on device" in log else "node2 creates the stream"

    asyncio.run(control.until(create, within=30))
    for mode in ("both", "files"):
        (finding,) = [each for each in Doctor(lab).run(mode)[1]["findings"] if each["cause"] is None]
        assert (finding["code"], finding["severity"], finding["nodes"]) == ("JS009", "error", ["node2"])
        assert "inode" in finding["title"]


def test_the_remedy_for_a_full_disk_brings_the_node_back(start: Callable[..., Lab], mounted: Path) -> None:
    """Another program fills the volume. Room alone does not help: the remedy has the restart."""
    lab = start(nodes=3)
    config = lab.node("node2").directory / layout.NATS_CONFIG
    asyncio.run(lab.stop_node("node2"))
    shutil.copytree(config.parent / layout.STORAGE, mounted, dirs_exist_ok=True)
    layout.write_private(config, re.sub(r"(store_dir: *).*", rf'\1"{mounted}/jetstream"', config.read_text()))
    subprocess.run([MOUNT, "-o", "remount,size=64m", mounted], check=True)
    asyncio.run(lab.start_node("node2"))
    asyncio.run(lab.wait_healthy())
    with suppress(OSError):
        (mounted / "foreign").write_bytes(bytes(64 * 2**20))

    async def write() -> str | None:
        async with lab.client("alice") as client:
            with suppress(ServerError, NatsTimeoutError, NoStreamResponseError):
                await client.jetstream(timeout=2).publish("$KV.ext_jobs.large", bytes(50_000))
        log = (lab.node("node2").directory / layout.NATS_LOG).read_text(errors="replace")
        return None if "critical write error" in log.lower() else "node2 stores the value"

    asyncio.run(control.until(write, within=30))
    (finding,) = [each for each in Doctor(lab).run("both")[1]["findings"] if each["code"] == "JS009"]
    assert "Then: Restart Symphony there" in finding["remedies"][0]["title"]

    (mounted / "foreign").unlink()
    asyncio.run(lab.restart_node("node2"))
    asyncio.run(lab.wait_healthy())

    async def write_and_read() -> bytes | None:
        async with lab.client("alice") as client:
            bucket = await client.jetstream().key_value("ext_jobs")
            await bucket.put("after", b"repaired")
            return (await bucket.get("after")).value

    assert asyncio.run(write_and_read()) == b"repaired"


def report_with(table: Path, lab: Lab, seconds: int) -> dict[str, Any]:
    """Diagnose a lab on a machine that has another /etc/fstab."""
    replaced = ("unshare", "--mount", "sh", "-c", f'{MOUNT} --bind {table} /etc/fstab && exec "$@"', "sh")
    options = ("--wait", f"{seconds}s", "--format", "json")
    command: tuple[str | Path, ...] = (*replaced, PROGRAM, "run", *Doctor(lab).arguments("both"), *options)
    found: dict[str, Any] = json.loads(subprocess.run(command, capture_output=True, check=False).stdout)
    return found


needs_mounts = pytest.mark.skipif(os.getuid() != 0 or shutil.which("unshare") is None, reason="needs root and unshare")


@needs_mounts
def test_js021_fault_a_disk_that_was_mounted_by_hand(start: Callable[..., Lab], tmp_path: Path) -> None:
    """The cluster is healthy, and the next reboot takes the store of one node away."""
    lab = start(nodes=3)
    storage = lab.node("node2").directory / layout.STORAGE
    table = tmp_path / "fstab"
    with tempfile.TemporaryDirectory(dir="/var/tmp") as disk:
        if not any(each.directory == "/" and each.source.startswith("/dev/") for each in mounts()):
            pytest.skip("needs a disk")
        asyncio.run(lab.stop_node("node2"))
        shutil.copytree(storage, disk, dirs_exist_ok=True)
        subprocess.run([MOUNT, "--bind", disk, storage], check=True)
        try:
            asyncio.run(lab.start_node("node2"))
            table.write_text("UUID=1 / ext4 defaults 0 1\n")
            found = report_with(table, lab, 20)["findings"]
            assert [(each["code"], each["nodes"]) for each in found] == [("JS021", ["node2"])]
            assert str(storage) in found[0]["title"]
            table.write_text(f"UUID=1 / ext4 defaults 0 1\n{disk} {storage} none bind 0 0\n")
            assert report_with(table, lab, 20)["findings"] == []
            asyncio.run(lab.stop_node("node2"))
        finally:
            subprocess.run([UMOUNT, "--lazy", storage], check=False)


def mounts() -> list[MountEntry]:
    return list(mount_entries(Path("/proc/self/mounts").read_text(encoding="utf-8")))


@needs_mounts
@pytest.mark.parametrize("names", [("node2",), ("node1", "node2", "node3")], ids=["one", "all"])
def test_js020_fault_servers_started_before_their_disks(
    names: tuple[str, ...], start: Callable[..., Lab], tmp_path: Path
) -> None:
    """One server gets its replicas again from the others. After a power failure, all start with empty stores."""
    lab = start(nodes=3)
    asyncio.run(common.stop_all(lab, names))
    table = tmp_path / "fstab"
    storages = {name: lab.node(name).directory / "storage" for name in names}
    for name, storage in storages.items():
        storage.rename(tmp_path / name)
        storage.mkdir()
    table.write_text("".join(f"{tmp_path / name} {path} none bind,nofail 0 0\n" for name, path in storages.items()))
    asyncio.run(common.start_all(lab, names))
    found = report_with(table, lab, 10)
    (root,) = (each for each in found["findings"] if each["cause"] is None and each["severity"] != "info")
    assert (root["code"], tuple(root["nodes"])) == ("JS020", names)
    assert root["severity"] == ("error" if len(names) == 1 else "critical")
    commands = [each.removeprefix("sudo ") for each in root["remedies"][0]["commands"] if each.startswith("sudo ")]
    asyncio.run(common.stop_all(lab, names))
    try:
        for command in commands:
            if " symphony" not in command:
                subprocess.run(["/bin/sh", "-c", command], env={**os.environ, "LIBMOUNT_FSTAB": str(table)}, check=True)
        asyncio.run(common.start_all(lab, names))
        assert [each["code"] for each in report_with(table, lab, 60)["findings"] if each["severity"] != "info"] == []
        asyncio.run(common.stop_all(lab, names))
    finally:
        for storage in storages.values():
            subprocess.run([UMOUNT, "--lazy", storage], check=False)
