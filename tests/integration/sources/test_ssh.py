"""Nodes behind a real sshd: the verdict of this machine, and every way in which a host is not to be had."""

from __future__ import annotations

import asyncio
import os
import shutil
import signal
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from symphony_doctor.changes.session.lock import locked
from symphony_doctor.formats.nats import nkey
from symphony_doctor.lab.cluster import Lab
from tests.support.bundling import unpacked
from tests.support.diagnosing import StartBroken
from tests.support.live_nodes import assert_seen_whole
from tests.support.program import PROGRAM, Done, doctor, lab_service, listing
from tests.support.sshd import CAN_SUDO, SSH, SSHD, USER, WHY, Host, children_named, host, key, relay

pytestmark = [pytest.mark.cluster, pytest.mark.skipif(not (SSHD and SSH), reason=WHY)]

NODES = ("node1", "node2", "node3")
_OF_REMEDY = ("title", "action", "risk", "parameters")
_PATIENT = ("--timeout", "30s")
"""For a busy machine. A test of timeouts gives its own, which counts because it comes later."""


@pytest.fixture(scope="module")
def remote(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Host]:
    with host(tmp_path_factory.mktemp("sshd") / "host") as found:
        yield found


@pytest.fixture
def tree(origin: Path, tmp_path: Path) -> Path:
    """Directories of a real cluster that a test may change."""
    for name in NODES:
        shutil.copytree(origin / name, tmp_path / name)
    return tmp_path


def run(remote: Host, *arguments: str | Path, powerless: bool = False, counts_waits: bool = False) -> Done:
    return doctor(
        *("run", "--offline", "--format", "json", *_PATIENT, *arguments),
        environment=remote.environment,
        powerless=powerless,
        counts_waits=counts_waits,
    )


def nodes(root: Path, *names: str) -> list[str]:
    return [part for name in names for part in ("--node", str(root / name))]


def behind(remote: Host, root: Path, *names: str) -> list[str]:
    return [part for name in names for part in ("--node", remote.url(root / name))]


def reason(done: Done, node: str) -> str:
    """Why a check about files could not decide on a node."""
    said = str(done.check("CF001")["reason"])
    assert f"{node}: " in said, said
    return said


def verdict(done: Done) -> dict[str, Any]:
    checks = [{**each, "duration_ms": 0} for each in done.report["checks"]]
    # commands have the options by which the nodes were reached, and a remedy that `fix` can apply comes first
    findings = []
    for found in done.report["findings"]:
        remedies = sorted(found["remedies"], key=lambda remedy: remedy["title"])
        findings.append({**found, "remedies": [{key: each[key] for key in _OF_REMEDY} for each in remedies]})
    return {**done.report, "generated_at": None, "checks": checks, "findings": findings}


@pytest.mark.parametrize("sudo", [False, True])
def test_the_verdict_is_that_of_this_machine(*, sudo: bool, remote: Host, tree: Path) -> None:
    if sudo and not (shutil.which("sudo") and os.getuid() == 0):
        pytest.skip("no sudo here that asks for no password")
    (tree / "node2" / "nats.config").write_text(
        (tree / "node2" / "nats.config").read_text() + "cluster { name: other }\n"
    )
    next((tree / "node3" / "accounts").glob("*.jwt")).unlink()
    before = listing(tree)
    known = remote.connections
    here = run(remote, *nodes(tree, *NODES))

    there = run(remote, *behind(remote, tree, *NODES), *(["--sudo"] if sudo else []))

    assert here.codes >= {"AC001"}
    if verdict(there) != verdict(here):
        # the missing JWT counts as new for two minutes, which may have ended between the runs
        here = run(remote, *nodes(tree, *NODES))
    assert verdict(there) == verdict(here)
    assert there.status == here.status == 1
    assert there.err == ""
    # one connection for the host, and nothing is written there
    assert remote.connections == known + 1
    assert listing(tree) == before


@pytest.mark.parametrize(("sessions", "connections"), [(10, 1), (1, 4)])
def test_a_host_that_limits_the_sessions_of_a_login_is_read_too(tree: Path, sessions: int, connections: int) -> None:
    with host(tree / "host", f"MaxSessions {sessions}") as limited:
        done = run(limited, *behind(limited, tree, *NODES))
        assert (done.check("CF001")["status"], done.err, limited.connections) == ("passed", "", connections)


def test_a_connection_that_the_user_has_opened_is_used(tree: Path, tmp_path_factory: pytest.TempPathFactory) -> None:
    """Its login may have needed a second factor, which the doctor cannot give."""
    with host(tree / "host") as remote:
        with (remote.root / "ssh_config").open("a") as configuration:
            configuration.write(f"ControlPath {tmp_path_factory.mktemp('s')}/%p\n")
        ssh = [remote.root / "programs" / "ssh", "-p", str(remote.port), f"{remote.user}@127.0.0.1"]
        subprocess.run([*ssh, "-M", "-N", "-f"], check=True, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        try:
            (remote.root / "authorized_keys").write_text("")
            done = run(remote, *behind(remote, tree, *NODES))
        finally:
            subprocess.run([*ssh, "-O", "exit"], check=True)
        assert (done.check("CF001")["status"], remote.connections) == ("passed", 1)


def test_the_inventory_names_hosts(remote: Host, tree: Path) -> None:
    """By `ssh` beside `dir`, and by a URL in `dir`: the verdict is that of --node."""
    first = remote.url(tree / "node1")
    second = remote.url(tree / "node2")
    login, slash, directory = first.removeprefix("ssh://").partition("/")
    (tree / "symphony-doctor.toml").write_text(
        f'[nodes.node1]\ndir = "{slash}{directory}"\nssh = "{login}"\n[nodes.node2]\ndir = "{second}"\n'
    )
    known = remote.connections
    done = run(remote, "--inventory", tree / "symphony-doctor.toml")
    assert remote.connections == known + 1
    named = [part for name in ("node1", "node2") for part in ("--node", f"{name}={remote.url(tree / name)}")]
    assert verdict(done) == verdict(run(remote, *named))


def test_a_live_cluster_is_asked_at_the_addresses_of_its_files(remote: Host, start: Callable[..., Lab]) -> None:
    lab = start()
    assert_seen_whole(lab, [remote.url(node.directory) for node in lab.nodes], remote.environment)


def test_a_mixture_of_here_and_there_with_names(remote: Host, tree: Path) -> None:
    done = run(
        remote, *nodes(tree, "node1"), "--node", f"two={remote.url(tree / 'node2')}", *behind(remote, tree, "node3")
    )

    assert [each["name"] for each in done.report["cluster"]["nodes"]] == ["node1", "node3", "two"]
    assert done.report["summary"]["error"] == 0


def test_who_is_refused_is_told_what_to_do(remote: Host, tree: Path) -> None:
    public = (remote.root / "host_key.pub").read_text()
    other = key(tree / "other")
    lost = behind(remote, tree, "node2")

    def why(*arguments: str) -> str:
        done = run(remote, *nodes(tree, "node1", "node3"), *arguments)
        assert done.status == 3, done.out
        assert done.codes == set(), done.codes
        # the others are diagnosed as usual
        assert done.report["summary"]["passed"] > 0
        return reason(done, "node2")

    try:
        remote.know(other)
        assert "the host key differs from known_hosts" in (words := why(*lost))
        assert f"ssh-keygen -R '[127.0.0.1]:{remote.port}'" in words
        (remote.root / "known_hosts").write_text("")
        assert "the host key is unknown" in (words := why(*lost))
        assert f"ssh -p {remote.port} {USER}@127.0.0.1" in words
    finally:
        remote.know(public)
    (remote.root / "authorized_keys").rename(remote.root / "away")
    try:
        assert "SSH authentication failed" in (words := why(*lost))
        assert "Permission denied (publickey" in words
    finally:
        (remote.root / "away").rename(remote.root / "authorized_keys")
    with relay(remote.port) as unused:
        pass
    words = why("--node", remote.url(tree / "node2", unused))
    assert f"ssh://{USER}@127.0.0.1:{unused}{tree}/node2: the SSH port refuses connections" in words
    assert "the host name does not resolve" in why("--node", f"ssh://nobody@host.invalid{tree}/node2")
    assert "does not exist. Expected a node's Symphony directory" in why("--node", f"node2={remote.url(tree / 'no')}")


def test_without_an_ssh_program_it_says_so(remote: Host, tree: Path) -> None:
    done = doctor(
        *("run", "--offline", "--format", "json", *behind(remote, tree, "node1")), environment={"PATH": str(tree)}
    )

    assert done.status == 3
    assert "ssh is not installed. Install the OpenSSH client" in reason(done, "node1")


def test_hosts_that_hang_cost_one_deadline_together(remote: Host, tree: Path) -> None:
    with relay(remote.port) as hanging:
        urls = [part for name in NODES[1:] for part in ("--node", remote.url(tree / name, hanging))]
        done = run(remote, *nodes(tree, "node1"), *urls, "--timeout", "2s", counts_waits=True)

    assert done.status == 3
    for name in NODES[1:]:
        assert "timed out" in reason(done, name)
    assert done.waited < 2 * 2
    assert children_named(str(tree)) == []


def test_a_host_that_hangs_costs_a_bundle_one_deadline(remote: Host, tree: Path) -> None:
    with relay(remote.port) as hanging:
        done = doctor(
            *("bundle", "collect", "--samples", "3", "--interval", "1ms", "--timeout", "2s"),
            *("--output", tree / "bundle.tar.gz", "--node", remote.url(tree / "node1", hanging)),
            environment=remote.environment,
            counts_waits=True,
        )

    assert done.status == 0, done.err
    assert done.waited < 2 * 2
    assert "timed out" in doctor("run", "-v", "--bundle", tree / "bundle.tar.gz").out.replace("\n", " ")


def slow_sessions(remote: Host, folder: Path, *numbers: int) -> dict[str, str]:
    """Return an environment in which the reading sessions with these numbers hang. All others work."""
    folder.mkdir()
    real = shutil.which("ssh", path=remote.environment["PATH"])
    (folder / "ssh").write_text(
        f"""#!/bin/sh
case "$*" in *SSH_CONNECTION*)
    echo >>{folder}/sessions
    case " {" ".join(map(str, numbers))} " in *" $(wc -l <{folder}/sessions) "*) exec sleep 600;; esac
esac
exec {real} "$@"
"""
    )
    (folder / "ssh").chmod(0o755)
    return {**remote.environment, "PATH": f"{folder}:{remote.environment['PATH']}"}


@pytest.mark.parametrize("session", [1, 2, 3], ids=["for the plan", "before the step", "after the step"])
def test_fix_reads_a_slow_host_again(session: int, remote: Host, tree: Path) -> None:
    path = tree / "node2" / "symphony.config"
    path.write_text(path.read_text().replace('"viewer"', '""'))
    places = (*nodes(tree, "node1", "node3"), *behind(remote, tree, "node2"))
    options = ("--offline", "--select", "CF008", "--yes", "--timeout", "3s", "--journal", tree / "journal")
    done = doctor("fix", *places, *options, environment=slow_sessions(remote, tree / "bin", session))
    assert done.status == 0, done.err + done.out
    assert f"Could not read {remote.url(tree / 'node2')} within 3 s. Trying again for 20 s" in done.err
    assert '"viewer"' in path.read_text()


def test_a_link_that_breaks_in_the_middle(remote: Host, tree: Path) -> None:
    # noise that does not compress: there is something to be in the middle of
    (tree / "node2" / "nats.config").write_bytes(b"# " + os.urandom(1_000_000).hex().encode())
    with relay(remote.port, most=300_000) as cut:
        done = run(
            remote, *nodes(tree, "node1", "node3"), "--node", remote.url(tree / "node2", cut), "--timeout", "30s"
        )

    assert done.status == 3
    assert "the connection was lost" in reason(done, "node2")
    assert done.codes == set()
    assert children_named(str(tree)) == []


def test_half_of_the_files_are_not_permitted(tree: Path, tmp_path_factory: pytest.TempPathFactory) -> None:
    (tree / "node2" / "symphony.config").chmod(0)
    (tree / "node2" / "storage").chmod(0)
    (tree / "node2" / "nats.log").chmod(0)
    with host(tmp_path_factory.mktemp("sshd") / "host", powerless=True) as remote:
        here = run(remote, *nodes(tree, *NODES), powerless=True)
        there = run(remote, *behind(remote, tree, *NODES))

    (tree / "node2" / "storage").chmod(0o700)
    assert there.status == here.status == 3
    assert {each["id"] for each in there.report["findings"]} == {each["id"] for each in here.report["findings"]}
    assert [each["status"] for each in there.report["checks"]] == [each["status"] for each in here.report["checks"]]
    assert "permission denied on its host; connect as its owner, or read with --sudo" in there.check("CF001")["reason"]


def test_sudo_that_would_ask_is_said(tree: Path, tmp_path_factory: pytest.TempPathFactory) -> None:
    programs = tree / "programs"
    programs.mkdir()
    (programs / "sudo").write_text("#!/bin/sh\necho 'sudo: a password is required' >&2\nexit 1\n")
    # root needs no sudo
    (programs / "id").write_text("#!/bin/sh\necho 1000\n")
    for program in programs.iterdir():
        program.chmod(0o755)
    root = tmp_path_factory.mktemp("sshd") / "host"
    with host(root, f"SetEnv PATH={programs}:/usr/bin:/bin") as remote:
        done = run(remote, *behind(remote, tree, "node1"), "--sudo")

    assert done.status == 3
    assert "sudo requires a password" in reason(done, "node1")
    assert "sudo: a password is required" in reason(done, "node1")


@pytest.mark.extended
def test_a_bundle_of_nodes_behind_ssh(remote: Host, tree: Path) -> None:
    path = tree / "bundle.tar.gz"
    temporary = tree / "temporary"
    known = remote.connections
    temporary.mkdir()
    collect = ("bundle", "collect", "--offline", *_PATIENT, "--output", path)
    environment = {**remote.environment, "TMPDIR": str(temporary)}
    done = doctor(*collect, *behind(remote, tree, *NODES), environment=environment)
    assert done.status == 0, done.err
    # the key, the samples and the logs come by one connection a node, and nothing of it lies on a disk here
    assert remote.connections == known + 1
    assert list(temporary.iterdir()) == []

    files = unpacked(path)
    local = tree / "local.tar.gz"
    assert doctor("bundle", "collect", "--offline", "--output", local, *nodes(tree, *NODES)).status == 0
    # the key of the fingerprints is that of the cluster, and every node's log is in it
    assert {name for name in files if "log-tail" in name} == {name for name in unpacked(local) if "log-tail" in name}
    assert len([name for name in files if "log-tail" in name]) == 3
    for name in ("symphony.config.txt", "log-tail.txt"):
        assert files[f"nodes/node1/{name}"] == unpacked(local)[f"nodes/node1/{name}"]
    seeds = {
        seed
        for name in NODES
        for seed in nkey.seeds_of((tree / name / "symphony.config").read_text(), nkey.NkeyKind.OPERATOR)
    }
    assert seeds
    assert not [seed for seed in seeds for content in files.values() if seed.encode() in content]
    again = doctor("run", "--format", "json", "--bundle", path)
    assert again.codes == run(remote, *nodes(tree, *NODES)).codes


def test_anonymous_bundles_name_neither_host_nor_user(remote: Host, tree: Path) -> None:
    (remote.root / "ssh_config").write_text(
        (remote.root / "ssh_config").read_text()
        + f"Host secret-host.example.com\n HostName 127.0.0.1\n HostKeyAlias [127.0.0.1]:{remote.port}\n"
    )
    path = tree / "bundle.tar.gz"
    url = f"ssh://jane-doe@secret-host.example.com:{remote.port}{tree}/node1"
    collect = ("bundle", "collect", "--offline", *_PATIENT, "--anonymize", "--output", path, "--node", url)
    done = doctor(*collect, environment=remote.environment)
    assert done.status == 0, done.err

    everything = b"".join(unpacked(path).values())
    assert b"jane-doe" not in everything
    assert b"secret-host" not in everything


@pytest.mark.parametrize(
    "fault",
    ["cluster-name", "missing-jwt", "config-drift"],
)
def test_nodes_behind_ssh_are_repaired_restarted_and_put_back(
    fault: str, remote: Host, start: Callable[..., Lab]
) -> None:
    lab = start()
    lab.state.detached = True  # nodes outlive the command that starts them
    lab.save()
    asyncio.run(lab.break_(fault))
    broken = configuration(lab)
    urls = [part for node in lab.nodes for part in ("--node", remote.url(node.directory))]
    journal = ("--journal", str(lab.root / "journal"))
    service = lab_service(lab.root)
    options = ("--creds", str(lab.system_credentials), *journal, *_PATIENT, "--yes", "--restart", "--service", service)

    done = doctor("run", "--fix", *urls, *options, environment=remote.environment, within=400)

    assert done.status == 0, done.err + done.out
    assert configuration(lab) != broken
    # no option but the journal: it says where the files are
    undone = doctor("fix", "undo", "--yes", *journal, environment=remote.environment)
    put_back = configuration(lab)
    doctor("lab", "down", "--dir", lab.root)
    assert undone.status == 0, undone.err + undone.out
    assert put_back == broken


@pytest.mark.skipif(not CAN_SUDO, reason="needs root, sudo and unshare")
def test_a_user_who_needs_sudo_reads_repairs_restarts_and_puts_back(
    start: Callable[..., Lab], tmp_path_factory: pytest.TempPathFactory
) -> None:
    lab = start()
    lab.state.detached = True  # nodes outlive the command that starts them
    lab.save()
    asyncio.run(lab.break_("cluster-name"))
    broken = configuration(lab)
    service = lab_service(lab.root)
    journal = ("--journal", str(lab.root / "journal"))
    login_shell = shutil.which("tcsh") or "/bin/sh"
    with host(tmp_path_factory.mktemp("sshd") / "host", operator=True, login_shell=login_shell) as remote:
        urls = [part for node in lab.nodes for part in ("--node", remote.url(node.directory))]
        options = (
            "--creds",
            str(lab.system_credentials),
            *journal,
            *_PATIENT,
            "--yes",
            "--restart",
            "--service",
            service,
        )
        powerless = run(remote, *urls)
        seen = run(remote, *urls, "--sudo")
        done = doctor("run", "--fix", *urls, "--sudo", *options, environment=remote.environment, within=400)
        repaired = configuration(lab)
        undone = doctor("fix", "undo", "--yes", *journal, environment=remote.environment)
        put_back = configuration(lab)
        doctor("lab", "down", "--dir", lab.root)

    assert "permission denied on its host" in powerless.out
    assert "RT001" in seen.codes
    assert done.status == 0, done.err + done.out
    assert repaired != broken
    # no option says how: the journal does
    assert undone.status == 0, undone.err + undone.out
    assert put_back == broken


def test_two_doctors_do_not_repair_the_same_hosts_at_once(remote: Host, start_broken: StartBroken) -> None:
    lab, _ = start_broken("cluster-name")
    broken = configuration(lab)
    urls = [part for node in lab.nodes for part in ("--node", remote.url(node.directory))]

    def fix(journal: str) -> Done:
        options = ("--creds", str(lab.system_credentials), "--journal", str(lab.root / journal), "--yes")
        return doctor("fix", *urls, *options, environment=remote.environment)

    with locked([lab.node("node2").directory]):
        refused = fix("mine")
    assert refused.status == 2
    assert f"another symphony-doctor is running: process {os.getpid()} of " in refused.err
    assert configuration(lab) == broken
    assert "restart pending" in fix("yours").out
    assert configuration(lab) != broken
    assert not [each for node in lab.nodes for each in node.directory.glob("*.lock")]


def configuration(lab: Lab) -> dict[str, bytes]:
    """Return what a repair can replace on all nodes."""
    every = [
        path for node in lab.nodes for kind in ("*.config", "accounts/*.jwt") for path in node.directory.glob(kind)
    ]
    return {str(path): path.read_bytes() for path in every}


def test_an_interrupt_leaves_no_process(remote: Host, tree: Path) -> None:
    with relay(remote.port) as hanging:
        url = remote.url(tree / "node1", hanging)
        running = subprocess.Popen(
            [PROGRAM, "run", "--offline", "--timeout", "60s", "--node", url],
            env={**os.environ, **remote.environment},
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
        )
        word = f"ConnectTimeout=60\0-p\0{hanging}"
        end = time.monotonic() + 30
        while not children_named(word):
            assert time.monotonic() < end
        running.send_signal(signal.SIGINT)
        _, err = running.communicate(timeout=300)

        assert running.returncode == 130
        assert b"Traceback" not in err
        assert children_named(word) == []
