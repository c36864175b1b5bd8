"""Nodes with two directories, with a store behind a link, and with TLS."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from pathlib import Path

import pytest

from .lab import HostLab, lab_of_hosts, roots

pytestmark = pytest.mark.cluster


@pytest.fixture(scope="module")
def split(tmp_path_factory: pytest.TempPathFactory) -> Iterator[HostLab]:
    """Configuration in /etc/symphony, and paths that count from the working directory /var/lib/symphony."""
    with lab_of_hosts(tmp_path_factory.mktemp("split")) as lab:
        lab.set_system_seed(is_there=True)
        lab.split()
        yield lab


@pytest.mark.parametrize("options", ["", "--ssh", "--offline", "--node /var/lib/symphony", "--ssh --no-seeds"])
def test_two_directories_are_healthy(split: HostLab, options: str) -> None:
    done = split["node1"].doctor(f"run --json --timeout 30s {options}")
    assert (done.status, done.report["findings"]) == (0, [])
    assert "node1" in done.check("JS002")["passed_on"] or done.check("JS002")["status"] == "passed"


def test_no_repair_is_planned_for_two_directories(split: HostLab) -> None:
    done = split["node1"].doctor("fix --ssh --restart --dry-run --timeout 30s")
    assert (done.status, "systemctl" in done.out) == (0, False)


def test_a_data_directory_on_another_host_asks_for_the_configuration(split: HostLab) -> None:
    done = split["node1"].doctor("run --timeout 30s --node ssh://node2/var/lib/symphony")
    assert done.status == 3
    assert "Use --node with the directory of symphony.config" in " ".join(done.out.split())
    assert "Fix:" not in done.out


def test_a_jwt_in_the_data_directory_is_repaired_and_undone(split: HostLab) -> None:
    path = f"/var/lib/symphony/accounts/{split.keys.users[0].key}.jwt"
    split["node2"].sh(f"rm {path}")
    for command, test in (("fix", "-e"), ("fix undo", "! -e"), ("fix", "-e")):
        assert split["node1"].doctor(f"{command} --ssh --yes --timeout 30s").status == 0
        split["node2"].sh(f"test {test} {path}")


def test_root_reads_a_store_on_another_disk(tmp_path: Path) -> None:
    with lab_of_hosts(tmp_path) as lab:
        lab["node2"].sh(
            "systemctl stop symphony; mkdir /srv/disk; mv /opt/symphony/storage /srv/disk; "
            "ln -s /srv/disk/storage /opt/symphony/storage; systemctl start symphony"
        )
        lab.follow_services()
        asyncio.run(lab.wait_healthy())
        for host, options in (("node2", ""), ("node1", "--ssh")):
            done = lab[host].doctor(f"run --json --timeout 30s {options}")
            assert (done.status, roots(done)) == (0, [])
        lab["node2"].sh("chmod 700 /srv/disk; chown -R root /srv/disk; chmod -R go= /srv/disk")
        for host, options in (("node2", ""), ("node1", "--ssh")):
            done = lab[host].doctor(f"run --timeout 30s {options}")
            assert "the user that runs Symphony may not read it" in " ".join(done.out.split())


def test_a_configuration_that_the_service_may_not_read_is_found_and_repaired(tmp_path: Path) -> None:
    with lab_of_hosts(tmp_path) as lab, lab.following():
        lab["node2"].sh("cd /opt/symphony; chown root symphony.config; chmod 600 symphony.config")
        for host, options in (("node2", ""), ("node1", "--ssh")):
            assert roots(lab[host].doctor(f"run --json --timeout 30s {options}")) == [("JS037", ["node2"])]
        done = lab["node1"].doctor("fix --ssh --restart --yes --timeout 30s")
        assert done.status == 0, done.out
        assert lab["node2"].sh("stat -c %U /opt/symphony/symphony.config").out == "symphony\n"


def test_tls_needs_no_option_although_no_certificate_names_loopback(tmp_path: Path) -> None:
    with lab_of_hosts(tmp_path, tls=True) as lab:
        done = lab["node1"].doctor("run --json")
        assert (done.status, roots(done), done.report["access"][0]["means"]) == (0, [], "symphony seed")
        assert lab["node1"].doctor("credentials --yes").status == 0
        done = lab["node3"].doctor("run --json")
        assert (done.status, roots(done), done.report["access"][0]["means"]) == (0, [], "system seed")
