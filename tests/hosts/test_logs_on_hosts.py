"""What only the logs tell, read from a real journal: failed lookups, stalls, long lines and dropped lines."""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import Iterator

import pytest

from .lab import HostLab, lab_of_hosts, roots

pytestmark = pytest.mark.cluster

NODES = ("node1", "node2", "node3")
SETTINGS = "/run/systemd/system/symphony.service.d"


@pytest.fixture(scope="module")
def running(tmp_path_factory: pytest.TempPathFactory) -> Iterator[HostLab]:
    with lab_of_hosts(tmp_path_factory.mktemp("hosts")) as lab, lab.following():
        yield lab


@pytest.fixture
def lab(running: HostLab) -> Iterator[HostLab]:
    asyncio.run(running.wait_healthy())
    yield running
    for name in NODES:
        restart(running, name)


def restart(lab: HostLab, name: str, *settings: str) -> None:
    lab[name].sh(f"mkdir -p {SETTINGS}")
    lab[name].write(f"{SETTINGS}/test.conf", "\n".join(("[Service]", *settings, "")))
    lab[name].sh("systemctl daemon-reload; systemctl reset-failed; systemctl restart symphony", check=False)


def test_a_node_that_stalled_is_named(lab: HostLab) -> None:
    for _ in range(3):
        lab["node2"].sh("systemctl kill -s STOP symphony; sleep 12; systemctl kill -s CONT symphony; sleep 2")
    for host, options in (("node2", ""), ("node1", "--ssh")):
        assert roots(lab[host].doctor(f"run --json --timeout 30s {options}")) == [("SV009", ["node2"])]


def test_names_that_do_not_resolve(lab: HostLab) -> None:
    # a node that still resolves names would connect to the others, and give them each other's IP addresses
    for name in NODES:
        lab[name].sh("systemctl stop symphony")
    for name in NODES:
        lab[name].write("/run/no-hosts", "127.0.0.1 localhost\n")
        lab[name].write("/run/no-dns", "passwd: files\ngroup: files\nhosts: files\n")
        restart(lab, name, "BindReadOnlyPaths=/run/no-hosts:/etc/hosts /run/no-dns:/etc/nsswitch.conf")
    time.sleep(15)
    for options in ("", "--ssh"):
        done = lab["node1"].doctor(f"run --json --timeout 30s {options}")
        assert {code for code, _ in roots(done)} == {"RT006"}
        assert any(each["title"].endswith(": a name does not resolve") for each in done.findings("RT006"))

    # the doctor on a node usually has the same name service as the server
    mounts = "mount --bind /run/no-hosts /etc/hosts; mount --bind /run/no-dns /etc/nsswitch.conf"
    done = lab["node1"].sh(f"unshare --mount sh -c '{mounts}; symphony-doctor run --json'", check=False)
    (lost,) = done.findings("QU001")
    assert lost["title"] == "Quorum is lost: the host names of node2 and node3 do not resolve"
    assert "getent hosts" in json.dumps(lost["remedies"][0])
    assert "destructive" not in json.dumps(lost["remedies"])


def test_a_fatal_line_of_more_than_4_kib_is_read(lab: HostLab) -> None:
    lab["node2"].write("/run/fail", f"echo 'panic: a long line {'of words ' * 600}'; sleep 1; exit 2")
    restart(lab, "node2", "ExecStart=", "ExecStart=/bin/sh /run/fail")
    time.sleep(2)
    for host, options in (("node2", ""), ("node1", "--ssh")):
        (down,) = lab[host].doctor(f"run --json --timeout 30s {options}").findings("QU002")
        assert "panic: a long line" in down["detail"]


def test_suppressed_lines_are_a_gap(lab: HostLab) -> None:
    flood = "ExecStartPre=/bin/sh -c 'sleep 4; seq 5000; sleep 4'"
    restart(lab, "node2", "LogRateLimitIntervalSec=3s", "LogRateLimitBurst=200", flood)
    asyncio.run(lab.wait_healthy())
    for host, options in (("node2", ""), ("node1", "--ssh")):
        check = lab[host].doctor(f"run --json --timeout 30s {options}").check("LG001")
        assert (check["status"], "journald suppressed" in json.dumps(check)) == ("skipped", True)
        assert "(journald suppressed lines)" in " ".join(lab[host].doctor(f"timeline {options}").out.split())
