"""The operator has only SSH: a firewall keeps their machine from every other port of the nodes. The nodes use TLS."""

import asyncio
import re
import subprocess

import pytest

from symphony_doctor.lab.faults import FAULTS
from tests.support.namespaces import JUMP_HOST

from .clients import restart_all, writing
from .lab import lab_of_hosts, roots
from .operators import Login, root, user_on_jump_host, user_with_sudo
from .repairing import assert_whole_after_restarts

pytestmark = pytest.mark.cluster

CLUSTER = "--node ssh://node1 --sudo --timeout 15s"


@pytest.fixture(scope="module")
def hosts(tmp_path_factory):
    with lab_of_hosts(tmp_path_factory.mktemp("jump"), tls=True, jump_host=True) as lab, lab.following():
        yield lab


@pytest.fixture
def lab(hosts):
    hosts.set_system_seed(is_there=True)
    return hosts


def diagnosis(operator, options=CLUSTER):
    return operator.type(f"symphony-doctor run {options} --json 2>/dev/null")


def sources(done):
    return {node["name"]: {"files", "nats"} <= set(node["sources"]) for node in done.report["cluster"]["nodes"]}


def assert_healthy_and_seen(done):
    assert (done.status, roots(done)) == (0, [])
    assert sources(done) == {"node1": True, "node2": True, "node3": True}


def has_server_name(machine):
    return machine.sh("grep server_name /opt/symphony/nats.config", check=False).status == 0


def firewall(lab, node, rules):
    """Replace the rules of a second chain on a node; the first has those for the jump host."""
    chain = "add table ip test; add chain ip test in { type filter hook input priority 1; }; flush chain ip test in"
    added = "".join(f"; add rule ip test in {rule}" for rule in rules)
    nft(lab, node, chain + added)


def nft(lab, node, command):
    words = ["ip", "netns", "exec", lab.network.namespace(node), "nft", command]
    return subprocess.run(words, check=True, capture_output=True, text=True).stdout


@pytest.mark.safety
def test_a_healthy_cluster_is_seen_whole_with_the_user_and_port_of_one_url(lab):
    operator = user_on_jump_host(lab, "reject", Login(ssh_port=2222, remote_user="deploy"))

    assert_healthy_and_seen(diagnosis(operator, "--node ssh://deploy@node1:2222 --sudo --timeout 15s"))
    assert operator.type("pgrep -x ssh; ls -d /tmp/symphony-doctor-* 2>/dev/null").out == ""


def test_peers_inherit_from_an_alias_and_need_no_name_on_the_jump_host(lab):
    operator = user_on_jump_host(lab, "drop", Login(ssh_port=2222, remote_user="deploy"))
    alias = f"Host prod\n HostName {lab.network.address('node1')}\n User deploy\n Port 2222\n"
    operator.type(f"printf '{alias}' > .ssh/config")
    names = operator.machine.sh("cat /etc/hosts; sed -i /node/d /etc/hosts").out
    cluster = "--node ssh://prod --sudo --timeout 15s"
    try:
        assert_healthy_and_seen(diagnosis(operator, cluster))

        lab["node2"].sh("sed -i /^server_name/d /opt/symphony/nats.config")
        fix = f"symphony-doctor fix {cluster} --restart --yes"
        repaired = operator.type(fix)
        assert has_server_name(lab["node2"]), repaired.out
        undone = operator.type(f"symphony-doctor fix undo {cluster} --yes")
        assert not has_server_name(lab["node2"]), undone.out
        assert operator.type(fix).status == 0
    finally:
        operator.machine.write("/etc/hosts", names)


@pytest.mark.parametrize(
    "command",
    ["probe", "streams", "verify", "timeline", "diff", "self-test", "ok-to-stop node2", "why --account alice"],
)
def test_each_command_reaches_the_servers(lab, command):
    done = user_on_jump_host(lab, "drop").type(f"symphony-doctor {command} {CLUSTER}")

    assert done.status == 0, done.out
    assert not re.search("refuses|unreachable|cannot reach|not trusted", done.out), done.out


@pytest.mark.safety
def test_given_credentials_work_behind_the_firewall_and_are_used_directly_without_one(lab):
    operator = user_on_jump_host(lab, "drop")
    assert operator.type(f"symphony-doctor credentials {CLUSTER} --yes").status == 0
    with_credentials = f"{CLUSTER} --creds system.creds"
    assert_healthy_and_seen(diagnosis(operator, with_credentials))

    from_jump_host = f"ip saddr {lab.network.address(JUMP_HOST)} tcp dport 4222 tcp flags psh counter"
    for node in lab.machines:
        nft(lab, node, "flush chain ip wall in")
        firewall(lab, node, [from_jump_host])
    assert_healthy_and_seen(diagnosis(operator, with_credentials))
    assert any("packets 0 " not in nft(lab, node, "list chain ip test in") for node in lab.machines)


def test_a_route_is_tested_from_the_node_that_has_it(lab):
    """Only node3 cannot resolve node2. The jump host and node1 can."""
    operator = user_on_jump_host(lab, "reject")
    names = lab["node3"].sh("cat /etc/hosts; sed -i /node2/d /etc/hosts").out
    try:
        report = operator.type(f"symphony-doctor run {CLUSTER} -v").out
    finally:
        lab["node3"].write("/etc/hosts", names)

    assert "node2.example.com:6222 does not resolve (from node3.example.com)" in " ".join(report.split()), report


def test_commands_of_the_nats_program_are_for_a_node(lab):
    operator = user_on_jump_host(lab, "drop")
    asyncio.run(FAULTS["missing-jwt"].make(lab))

    screen = operator.type(f"symphony-doctor run {CLUSTER} -v").out
    assert re.search(r"On node\d:.*\n +sudo symphony-doctor credentials --repair &&\n.* nats ", screen), screen

    repaired = operator.type(re.findall("symphony-doctor fix .*", screen)[0] + " --yes")
    assert repaired.status == 0, repaired.out
    assert_healthy_and_seen(diagnosis(operator))


def test_without_forwarding_the_screen_leads_to_a_node(lab):
    operator = user_on_jump_host(lab, "reject", Login(allows_forwarding=False))
    processes = [machine.sh("systemctl show --property MainPID symphony").out for machine in lab.machines.values()]

    healthy = operator.type(f"symphony-doctor run {CLUSTER}")
    assert (healthy.status, roots(diagnosis(operator))) == (0, []), healthy.out
    assert "sshd forbids forwarding" in healthy.out
    assert "Healthy" in operator.type(healthy.out.splitlines()[-1], answers={}).out

    refused = operator.type(f"symphony-doctor restart {CLUSTER} --yes --allow-unknown")
    assert (refused.status, "Nothing was changed" in refused.out) == (3, True), refused.out
    assert processes == [m.sh("systemctl show --property MainPID symphony").out for m in lab.machines.values()]

    lab["node2"].sh("systemctl stop symphony")
    stopped = diagnosis(operator)
    lab["node2"].sh("systemctl start symphony")
    assert [nodes for _, nodes in roots(stopped)] == [["node2"]]
    assert roots(root(lab).machine.doctor("run --ssh --json --wait 90s")) == []


@pytest.mark.safety
def test_on_a_node_ssh_reaches_client_ports_that_are_closed_between_the_nodes(lab):
    operator = user_with_sudo(lab)
    for node in ("node2", "node3"):
        firewall(lab, node, [f"ip saddr {lab.network.address('node1')} tcp dport 4222 drop"])
    lab["node1"].sh("systemctl stop symphony")
    try:
        done = diagnosis(operator, "--ssh --sudo --timeout 15s")
    finally:
        lab["node1"].sh("systemctl start symphony")
        for node in ("node2", "node3"):
            firewall(lab, node, [])

    assert [nodes for _, nodes in roots(done)] == [["node1"]]
    assert sources(done) == {"node1": False, "node2": True, "node3": True}
    assert_healthy_and_seen(diagnosis(operator, "--ssh --sudo --timeout 15s --wait 90s"))


def test_a_restart_that_is_killed_continues_and_loses_nothing(lab):
    operator = user_on_jump_host(lab, "drop")
    restart = f"symphony-doctor restart node1 node3 {CLUSTER} --yes --run 'touch /run/stopped; sleep 2'"
    with writing(lab) as acknowledged:
        killer = "ssh node1 'until test -e /run/stopped; do sleep 0.1; done'; kill -KILL $!"
        operator.type(f"{restart} >/dev/null 2>&1 & {killer}")
        assert "To continue" in operator.type(f"symphony-doctor run {CLUSTER}").out
        done = operator.type(restart)
        assert done.status == 0, done.out

    root(lab)
    assert_whole_after_restarts(lab, acknowledged)


def test_a_backup_is_saved(lab):
    operator = user_on_jump_host(lab, "drop")

    saved = operator.type(f"symphony-doctor backup save saved {CLUSTER} --temporary-keys --yes")

    assert saved.status == 0, saved.out
    assert operator.type("symphony-doctor backup verify saved").status == 0


def test_monitoring_ports_on_loopback_are_reached(lab):
    for machine in lab.machines.values():
        machine.sh("echo 'http: 127.0.0.1:8222' >> /opt/symphony/nats.config")
    restart_all(lab)

    done = diagnosis(user_on_jump_host(lab, "drop"), f"{CLUSTER} --no-seeds --wait 90s")

    assert_healthy_and_seen(done)
    assert "monitoring port" in [access["means"] for access in done.report["access"]]


def test_a_hung_server_is_told_from_a_stopped_one(lab):
    """This test comes last, because the stall stays in the log."""
    operator = user_on_jump_host(lab, "drop")
    lab["node2"].sh("systemctl kill --signal STOP symphony")
    try:
        screen = operator.type("symphony-doctor run --node ssh://node1 --sudo --timeout 6s").out
    finally:
        lab["node2"].sh("systemctl kill --signal CONT symphony")

    assert "accepts connections but does not respond" in " ".join(screen.split()), screen
