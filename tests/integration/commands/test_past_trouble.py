"""What is left of trouble on real servers: the timeline, the line of a healthy run, captures and profiles."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import re
import socket
import subprocess
import tarfile
import threading
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from symphony_doctor.formats.pprof import texts_of
from symphony_doctor.lab.cluster import Lab
from tests.support.diagnosing import Doctor
from tests.support.fake_server import listening
from tests.support.program import PROGRAM, doctor

pytestmark = pytest.mark.cluster


def test_an_outage_that_is_over_is_reported(start: Callable[..., Lab], tmp_path: Path) -> None:
    lab = start(user_accounts=0)
    access = [*Doctor(lab).arguments("both"), "--timeout", "30s"]
    asyncio.run(lab.stop_node("node2", kill=True))
    killed_at = time.time()
    time.sleep(2)
    asyncio.run(lab.stop_node("node3"))
    time.sleep(6)
    for name in ("node2", "node3"):
        asyncio.run(lab.start_node(name))
    asyncio.run(lab.wait_healthy())

    done = doctor("run", *access, "--wait", "2m")
    assert done.status == 0, done.out
    assert "node2 was killed; no writes for " in done.out.splitlines()[-2]
    assert (
        "node2 was killed; no writes for "
        in doctor("run", *access, "--format", "html").out.partition("Timeline</h2>")[2]
    )

    bundle = tmp_path / "bundle.tar.gz"
    assert doctor("bundle", "collect", *access, "--samples", "1", "--output", bundle).status == 0
    for source in (access, ["--bundle", bundle]):
        episodes = doctor("timeline", *source, "--json").report["episodes"]
        (outage,) = (each for each in episodes if each["first"]["kind"] == "killed")
        ends = [(each["node"], each["kind"]) for each in outage["events"] if each["kind"] in {"killed", "stopped"}]
        assert ends == [("node2", "killed"), ("node3", "stopped")]
        assert "all" in [each["scope"] for each in outage["outages"]]

    # a test cannot write to the kernel's journal
    entry = {
        "__REALTIME_TIMESTAMP": str(int(killed_at * 1e6)),
        "MESSAGE": "Out of memory: Killed process 7 (nats-server)",
    }
    program = tmp_path / "journalctl"
    program.write_text(f"#!/bin/sh\ncase $* in *_TRANSPORT=kernel*) echo '{json.dumps(entry)}';; esac\n")
    program.chmod(0o700)
    done = doctor("timeline", *access, environment={"PATH": f"{tmp_path}:{os.environ['PATH']}"})
    assert "node2 was killed for lack of memory; no writes for " in done.out


def test_a_bundle_has_the_profiles_of_each_server(start: Callable[..., Lab], tmp_path: Path) -> None:
    lab = start(user_accounts=1)
    bundle = tmp_path / "bundle.tar.gz"
    access = [*Doctor(lab).arguments("both"), "--timeout", "30s", "--samples", "1"]
    assert doctor("bundle", "collect", *access, "--profiles", "--output", bundle).status == 0
    with tarfile.open(bundle) as archive:
        files = {each.name: archive.extractfile(each).read() for each in archive if each.name.startswith("profiles/")}
    for node in lab.nodes:
        assert files[f"profiles/{node.name}/goroutine.txt"].startswith(b"goroutine profile: total ")
        assert b"inuse_space" in texts_of(files[f"profiles/{node.name}/heap.pprof"]).splitlines()
        assert b"cpu" in texts_of(files[f"profiles/{node.name}/cpu.pprof"]).splitlines()
    assert doctor("bundle", "verify", bundle).status == 0
    assert doctor("bundle", "collect", *access, "--profiles", "--anonymize").status == 2


def test_only_a_stalled_server_gets_a_profile_unasked(start: Callable[..., Lab], tmp_path: Path) -> None:
    lab = start(nodes=1, user_accounts=0)
    bundle = tmp_path / "bundle.tar.gz"
    host, _, port = lab.urls()[0].removeprefix("nats://").partition(":")

    def answer(server: socket.socket, client: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while data := server.recv(65536):
                client.sendall(data)

    def relay(client: socket.socket) -> None:
        """Send the answers to JSZ to an inbox that nobody reads."""
        with socket.create_connection((host, int(port))) as server:
            threading.Thread(target=answer, args=(server, client), daemon=True).start()
            while data := client.recv(65536):
                server.sendall(re.sub(rb"\.JSZ \S", b".JSZ x", data))

    def profiles(address: str) -> list[str]:
        access = ("--server", address, "--creds", lab.system_credentials, "--timeout", "15s", "--samples", "1")
        assert doctor("bundle", "collect", *access, "--output", bundle).status == 0
        with tarfile.open(bundle) as archive:
            return [name for name in archive.getnames() if name.startswith("profiles/")]

    assert profiles(lab.urls()[0]) == []
    with listening(relay) as stalled:
        assert profiles(f"{host}:{stalled}") == ["profiles/node1/goroutine.txt"]


def test_a_watched_cluster_is_captured_when_a_node_dies(start: Callable[..., Lab], tmp_path: Path) -> None:
    lab = start(user_accounts=0)
    folder = tmp_path / "captures"
    command = [PROGRAM, "run", *Doctor(lab).arguments("both"), "--watch", "--every", "1s", "--capture", folder]
    with subprocess.Popen([*command, "--select", "QU"], stdout=subprocess.PIPE, text=True) as process:
        (hung := threading.Timer(300, process.kill)).start()
        try:
            next(line for line in process.stdout if " passed" in line)
            asyncio.run(lab.stop_node("node2", kill=True))
            capture = Path(next(line for line in process.stdout if " Captured " in line).split()[-1])
        finally:
            hung.cancel()
            process.kill()
    assert json.loads((capture / "last-healthy.json").read_text())["findings"] == []
    assert "QU002" in doctor("run", "--bundle", capture / "bundle.tar.gz", "--json").codes
