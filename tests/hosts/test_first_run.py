"""Root on one of three hosts runs the doctor on a healthy cluster, and on one with a node that does not work."""

from __future__ import annotations

import asyncio
import json
import tarfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from symphony_doctor.lab.helpers import start_service
from tests.support.program import Done

from .lab import BALANCER, HostLab, lab_of_hosts, roots

pytestmark = pytest.mark.cluster

CONNECTING = {"LB005", "LB006", "LB007"}
"""Checks that connect through a load balancer."""

NOT_IN_THE_LAB = {"BK001", "EX002", "SY004"}
"""Checks that need backups or extensions in an inventory, and a host name in the JWT of the Symphony account."""


@pytest.fixture(scope="module")
def running(tmp_path_factory: pytest.TempPathFactory) -> Iterator[HostLab]:
    with lab_of_hosts(tmp_path_factory.mktemp("hosts"), monitoring=True) as lab:
        asyncio.run(start_service(lab))
        yield lab


@pytest.fixture
def lab(running: HostLab) -> Iterator[HostLab]:
    """The cluster with the seeds that the specification lists, and without a monitoring port."""
    running.set_system_seed(is_there=False)
    running.set_monitoring(is_open=False)
    yield running
    for node in running.state.nodes:
        # a server that only continued would be reported for its stall
        if (
            node.process is not None
            and node.process.alive
            and ") T " in Path(f"/proc/{node.process.pid}/stat").read_text()
        ):
            asyncio.run(running.stop_node(node.address.name, kill=True))
        asyncio.run(running.start_node(node.address.name))
    asyncio.run(running.wait_healthy())


def means(done: Done) -> list[str]:
    return [each["means"] for each in done.report["access"]]


def names(done: Done) -> list[str]:
    return [node["name"] for node in done.report["cluster"]["nodes"]]


def skipped(done: Done) -> set[str]:
    return {each["code"] for each in done.report["checks"] if each["status"] == "skipped"}


def give(lab: HostLab, account: str) -> str:
    """Put the credentials of an account on node1, and return their path."""
    lab["node1"].write(f"/run/{account}.creds", lab.credentials_of(account).read_text())
    lab["node1"].sh(f"chmod 600 /run/{account}.creds")
    return f"/run/{account}.creds"


@pytest.mark.safety
@pytest.mark.parametrize("has_system_seed", [False, True])
def test_a_healthy_cluster_takes_twelve_lines_and_ends_with_the_next_command(
    lab: HostLab, has_system_seed: bool
) -> None:
    lab.set_system_seed(is_there=has_system_seed)
    done = lab["node1"].doctor()
    lines = done.out.splitlines()
    assert (done.status, len(lines)) == (0, 12), done.out
    assert max(map(len, lines)) <= 80
    assert lines[1].startswith("Access: system account" if has_system_seed else "Access: Symphony account")
    if not has_system_seed:
        assert lines.pop() == "While the cluster has no error, set up access: symphony-doctor credentials"
    state = "Healthy" if has_system_seed else "No problem found"
    assert " ".join(lines).count(f"{state} as seen from node1: clients can write") == 1, done.out
    assert ("Healthy" in done.out) == has_system_seed
    assert lines[-1] == "To see the rest: symphony-doctor run --ssh"
    assert lab["node1"].doctor("run --format nagios").status == 0


@pytest.mark.extended
def test_streams_has_the_replicas_on_other_nodes_from_the_meta_log(lab: HostLab) -> None:
    streams = json.loads(lab["node1"].doctor("streams --no-seeds --json").out)["streams"]
    assert {each["replicas"] for each in streams} == {1, 3}
    for each in streams:
        states = sorted(copy["state"] for copy in each["copies"].values())
        assert states == ["held"] * each["replicas"] + ["none"] * (3 - each["replicas"]), each


@pytest.mark.extended
def test_the_best_means_at_hand_is_used(lab: HostLab) -> None:
    assert means(lab["node1"].doctor("run --json --no-seeds")) == ["meta log"]
    assert means(lab["node1"].doctor("run --json")) == ["symphony seed", "meta log"]
    lab.set_monitoring(is_open=True)
    assert means(lab["node1"].doctor("run --json"))[0] == "monitoring port"
    lab.set_system_seed(is_there=True)
    assert means(lab["node1"].doctor("run --json")) == ["system seed"]
    assert means(lab["node1"].doctor("run --json --no-seeds")) == ["monitoring port"]
    given = lab["node1"].doctor(f"run --json --creds {give(lab, 'system')}")
    assert means(given) == ["system credentials"]
    assert "files" in given.report["cluster"]["nodes"][0]["sources"], "--creds does not turn discovery off"


@pytest.mark.safety
@pytest.mark.parametrize("has_system_seed", [False, True])
def test_ordinary_credentials_are_named_and_cost_nothing(lab: HostLab, has_system_seed: bool) -> None:
    lab.set_system_seed(is_there=has_system_seed)
    without, given = (lab["node1"].doctor(f"run --json {each}") for each in ("", f"--creds {give(lab, 'alice')}"))
    assert given.status == 0
    assert {"means": "account credentials", "source": "/run/alice.creds", "account": "alice"} in given.report["access"]
    assert skipped(given) <= skipped(without)
    assert not [name for name in lab.machines if "Violation" in lab.log_of(name)]


@pytest.mark.parametrize("options", ["--ssh", "--ssh admin --sudo"])
@pytest.mark.extended
def test_ssh_skips_only_what_needs_a_load_balancer_or_a_second_sample(lab: HostLab, options: str) -> None:
    lab.set_system_seed(is_there=True)
    done = lab["node1"].doctor(f"run --json --timeout 30s {options}")
    assert (done.status, names(done), roots(done)) == (0, ["node1", "node2", "node3"], [])
    of_the_file = {"LB001", "LB002", "LB003", "LB004", "LB008", "LB009"}
    assert skipped(done) == {"JS012", *of_the_file, *CONNECTING, *NOT_IN_THE_LAB}
    assert done.report["next_command"] is None


@pytest.mark.parametrize(("user", "words"), [("stranger", "SSH authentication failed"), ("admin", "--sudo")])
def test_hosts_that_ssh_cannot_read_are_an_access_problem_and_no_further_nodes(
    lab: HostLab, user: str, words: str
) -> None:
    done = lab["node1"].doctor(f"run --json --timeout 30s --ssh {user}")
    assert (done.status, names(done), done.report["findings"]) == (3, ["node1", "node2", "node3"], [])
    screen = " ".join(lab["node1"].doctor(f"run --timeout 30s --ssh {user}").out.split())
    assert words in screen.partition("ACCESS")[2]
    assert "No problem found" not in screen
    assert screen.endswith(
        "symphony-doctor run --ssh admin --sudo" if user == "admin" else "symphony-doctor credentials"
    )


@pytest.mark.parametrize("victim", ["node1", "node2"])
@pytest.mark.parametrize("how", ["stopped", "hung"])
def test_a_node_that_does_not_work_is_found_from_node1(lab: HostLab, victim: str, how: str) -> None:
    lab[victim].sh("systemctl stop symphony" if how == "stopped" else "systemctl kill --signal=STOP symphony")
    done = lab["node1"].doctor("run --json --timeout 3s")
    assert (done.status, roots(done)) == (1, [("QU002", [victim])])
    assert "firewall" not in json.dumps(done.findings("QU002"))
    assert "nats-server" not in json.dumps(done.report["findings"])


def test_a_configuration_that_cannot_be_read_names_the_host(lab: HostLab) -> None:
    path = lab.node("node1").directory / "nats.config"
    text = path.read_text()
    path.write_text(f"{text}\ncluster {{")
    try:
        done = lab["node1"].doctor("run --json")
    finally:
        path.write_text(text)
    assert [each["title"] for each in done.report["findings"]] == ["Cannot read nats.config on node1"]


@pytest.mark.parametrize("place", ["node2", "node1 --ssh"])
@pytest.mark.extended
def test_the_reason_why_a_server_does_not_start_is_read_in_the_journal(lab: HostLab, place: str) -> None:
    lab["node2"].sh("systemctl stop symphony; chmod 0 /opt/symphony/storage; systemctl start symphony; sleep 1")
    try:
        host, _, options = place.partition(" ")
        done = lab[host].doctor(f"run --json --timeout 30s {options}")
    finally:
        lab["node2"].sh("chmod 700 /opt/symphony/storage")
    (down,) = done.findings("QU002")
    assert "Can't start JetStream" in down["detail"]
    assert "journalctl --unit symphony" in json.dumps(down["evidence"])


def test_the_address_of_a_load_balancer_works_although_a_node_hangs(lab: HostLab) -> None:
    options = f"run --json --timeout 3s --server {BALANCER}:4222 --creds {give(lab, 'system')}"
    with lab.balancer():
        for _ in range(3):
            # the mirrors of a node that an earlier test has frozen need a heartbeat of their origin
            done = lab["node1"].doctor(f"{options} --wait 90s")
            titles = [each["title"] for each in done.report["findings"]]
            assert (done.status, names(done), titles) == (0, ["node1", "node2", "node3"], []), titles
        lab["node2"].sh("systemctl kill --signal=STOP symphony")
        for _ in range(3):
            done = lab["node1"].doctor(options)
            assert (names(done), roots(done)) == (["node1", "node2", "node3"], [("QU002", ["node2"])])


def test_the_load_balancer_of_the_specification_has_no_finding(lab: HostLab) -> None:
    with lab.balancer() as path:
        lab["node1"].write("/run/nginx.conf", path.read_text())
    lab.set_system_seed(is_there=True)
    done = lab["node1"].doctor(
        # the mirrors of a node that an earlier test has frozen need a heartbeat of their origin
        "run --json --timeout 30s --wait 90s --ssh --samples 2 --interval 1s --load-balancer /run/nginx.conf"
    )
    # the load balancer has stopped
    assert (done.status, roots(done), skipped(done)) == (0, [], {*CONNECTING, *NOT_IN_THE_LAB})


def test_a_bundle_of_one_node_has_the_journal_and_the_cluster(lab: HostLab) -> None:
    lab.set_system_seed(is_there=True)
    made = lab["node1"].doctor("bundle collect --samples 1 --output /opt/symphony/bundle.tar.gz")
    assert "Missing: the files and logs of node2, node3. Use --ssh" in made.err
    path = lab.node("node1").directory / "bundle.tar.gz"
    with tarfile.open(path) as bundle:
        texts = {each.name: file.read().decode() for each in bundle if (file := bundle.extractfile(each))}
    # the lab is shared, so the server's start can be before the tail
    assert "node1 symphony[" in texts["nodes/node1/log-tail.txt"]
    assert "answers/node3/JSZ.json" in texts
    assert not [name for name, text in texts.items() if lab.keys.identity.system.seed in text]
    assert lab["node1"].doctor("bundle verify /opt/symphony/bundle.tar.gz").status == 0
    done = lab["node1"].doctor("run --json --bundle /opt/symphony/bundle.tar.gz")
    path.unlink()
    assert (done.status, names(done), means(done)) == (0, ["node1", "node2", "node3"], ["system seed"])


def test_ok_to_stop_answers_as_far_as_the_accounts_see(lab: HostLab) -> None:
    node1 = lab["node1"]
    assert node1.doctor("ok-to-stop node2 node3").status == 1
    unknown = node1.doctor("ok-to-stop node2")
    assert (unknown.status, "symphony-doctor credentials" in unknown.out) == (3, True)
    owners = " ".join(f"--creds {give(lab, each.name)}" for each in lab.keys.users)
    assert node1.doctor(f"ok-to-stop node2 {owners}").status == 0
    lab.set_system_seed(is_there=True)
    assert node1.doctor("ok-to-stop node2").status == 0


@pytest.mark.extended
def test_fix_scales_a_bucket_with_the_credentials_of_its_owner_alone(lab: HostLab) -> None:
    # an earlier test may have stopped a node, and its route errors count as current for a while
    assert roots(lab["node1"].doctor("run --json --wait 120s")) == []
    made = asyncio.run(lab.break_("r1-bucket"))
    assert roots(lab["node1"].doctor("run --json")) == [("JS001", list(made.nodes))]
    done = lab["node1"].doctor(f"fix --yes --json --repair-creds {give(lab, 'alice')}")
    assert (done.status, roots(done)) == (0, [])


@pytest.mark.parametrize("is_by_id", [False, True], ids=["as offered", "by the ID of the finding"])
def test_the_command_that_the_report_offers_repairs_the_finding(lab: HostLab, *, is_by_id: bool) -> None:
    lab.set_system_seed(is_there=True)
    here = lab["node1"]
    diagnosis = "run --json --ssh --timeout 30s --select CF008"
    with lab.following():
        asyncio.run(lab.break_("config-drift", "node1"))
        (finding,) = here.doctor(diagnosis).report["findings"]
        (remedy,) = finding["remedies"]
        assert remedy["fix_command"] == "symphony-doctor fix --select CF008 --restart --ssh"
        assert remedy["blocks"][-1]["lines"] == [
            "symphony-doctor ok-to-stop node1 --ssh &&",
            "sudo systemctl restart symphony",
        ]
        command = remedy["fix_command"].replace("CF008", finding["id"] if is_by_id else "CF008")
        assert "done: Restart node1" in here.sh(f"{command} --yes --timeout 30s").out
    assert here.doctor(diagnosis).report["findings"] == []
