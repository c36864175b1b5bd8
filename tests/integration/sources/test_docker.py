"""Nodes in containers of a real Docker daemon, read through `docker exec`."""

from __future__ import annotations

import asyncio
import json
import shutil
import signal
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Any

import pytest

from symphony_doctor.changes.derivation.node_files import plan_nodes, read_nodes
from symphony_doctor.changes.join.directories import require_own_directories
from symphony_doctor.changes.nodes.shell import shell_of
from symphony_doctor.cli.paths import node_directories
from symphony_doctor.common.errors import InputError
from symphony_doctor.lab.cluster import Lab
from tests.support.containers import CAN_RUN, COMPOSE, WHY, Daemon, daemon, paste
from tests.support.diagnosing import StartBroken
from tests.support.how_to import Documented
from tests.support.images import IMAGE
from tests.support.kubernetes import wait
from tests.support.live_nodes import assert_seen_whole
from tests.support.pod_nodes import PODS, configure
from tests.support.program import Done, doctor, free_port, listing

pytestmark = [pytest.mark.cluster, pytest.mark.skipif(not CAN_RUN, reason=WHY)]

NODES = ("node1", "node2", "node3")


@pytest.fixture(scope="module")
def docker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Daemon]:
    # several test processes can have one each: no bridge is made
    with daemon(tmp_path_factory.mktemp("docker") / "daemon", "--bridge=none") as found:
        yield found


def hold(docker: Daemon, directory: Path, name: str, *options: str) -> str:
    """Start a container in which a node's directory is, and return the URL of that."""
    mount = f"{directory}:/opt/symphony"
    docker.docker("run", "--detach", "--init", "--name", name, "--volume", mount, *options, IMAGE, "sleep", "100000")
    return f"docker://{name}/opt/symphony"


_SKIPPED = {"K8004", "K8006", "SY003"}
"""Only containers skip these: Docker has neither disruption budgets nor Services, and the host's modes are unknown."""


def verdict(done: Done) -> dict[str, Any]:
    return {
        "status": done.status,
        "findings": sorted((each["code"], each["title"], each["nodes"]) for each in done.report["findings"]),
        "checks": [(each["code"], each["status"]) for each in done.report["checks"] if each["code"] not in _SKIPPED],
        "coverage": done.report["summary"]["coverage"],
    }


def test_the_verdict_is_that_of_the_directories(docker: Daemon, origin: Path, tmp_path: Path) -> None:
    for name in NODES:
        shutil.copytree(origin / name, tmp_path / name)
    config = tmp_path / "node2" / "nats.config"
    config.write_text(f"{config.read_text()}cluster {{ name: other }}\n")
    next((tmp_path / "node3" / "accounts").glob("*.jwt")).unlink()
    before = listing(tmp_path)
    here = [part for name in NODES for part in ("--node", f"{name}={tmp_path / name}")]
    there = [
        part
        for name in NODES
        for part in ("--node", f"{name}={hold(docker, tmp_path / name, f'copy-{name}', '--network=none')}")
    ]

    expected = doctor("run", "--offline", "--format", "json", *here)
    found = doctor("run", "--offline", "--format", "json", *there, environment=docker.environment)

    assert expected.codes >= {"AC001"}
    assert verdict(found) == verdict(expected)
    docker.docker("stop", "--time=0", "copy-node2", "copy-node3")
    copied = doctor("run", "--offline", "--format=json", "--timeout=30s", *there, environment=docker.environment)
    assert verdict(copied)["coverage"] == verdict(expected)["coverage"]
    down = [each for each in verdict(copied)["findings"] if each not in verdict(expected)["findings"]]
    assert {node for code, _, nodes in down if code.startswith("QU") for node in nodes} == {"node2", "node3"}
    assert len(verdict(copied)["findings"]) == len(verdict(expected)["findings"]) + len(down)
    assert listing(tmp_path) == before


def test_live_nodes_are_asked_at_their_addresses(
    docker: Daemon, start: Callable[..., Lab], documented: Documented, tmp_path: Path
) -> None:
    lab = start()
    urls = [hold(docker, node.directory, f"symphony-{at}", "--network=host") for at, node in enumerate(lab.nodes, 1)]
    documented.run("docker://", tmp_path, more=("--timeout=30s",), environment=docker.environment)
    assert_seen_whole(lab, urls, docker.environment)


def test_an_image_without_a_shell_is_read_within_the_same_limits(docker: Daemon, origin: Path, tmp_path: Path) -> None:
    (tmp_path / "Dockerfile").write_text(f"FROM {IMAGE}\nRUN rm /bin/sh\n")
    docker.docker("build", "--quiet", "--network=none", "--tag=bare", tmp_path)
    node = shutil.copytree(origin / "node1", tmp_path / "node1")
    first, *_ = sorted((node / "accounts").glob("*.jwt"))
    first.write_text("damaged")
    with (node / "storage" / "jetstream" / "large").open("wb") as large:
        large.truncate(300 * 1024 * 1024)
    docker.docker("run", "--detach", "--init", "--name=bare", "--network=none", f"--volume={node}:/opt", "bare")

    done = doctor(
        "run", "--offline", "--format=json", "--timeout=30s", "--node=docker://bare/opt", environment=docker.environment
    )

    assert any(first.stem == each["subject"]["name"] for each in done.findings("AC003"))
    assert "exceeds 268,435,456 bytes" in done.out
    assert not any(code.startswith(("JS", "DL")) for code in done.codes)


def test_what_cannot_be_read_is_explained(docker: Daemon, tmp_path: Path) -> None:
    def why(url: str, environment: dict[str, str] = docker.environment) -> str:
        done = doctor("run", "--offline", "--format", "json", "--node", url, environment=environment)
        assert done.status == 3, done.out
        assert done.codes == set()
        return str(done.check("CF001")["reason"])

    assert "the container does not exist" in why("docker://nobody/opt/symphony")
    nowhere = {**docker.environment, "DOCKER_HOST": f"unix://{tmp_path}/none.sock"}
    assert "the Docker daemon does not respond" in why("docker://nobody/opt/symphony", nowhere)


def test_restart_loops_and_kills_for_memory_are_found(docker: Daemon, origin: Path) -> None:
    mount = f"{origin / 'node1'}:/opt/symphony"
    options = ("run", "--detach", "--network=none", "--volume", mount, "--restart=always")
    docker.docker(*options, "--name=looping", IMAGE, "sh", "-c", "exit 3")
    docker.docker(*options, "--name=greedy", "--memory=32m", IMAGE, "tail", "/dev/zero")
    docker.docker("run", "--detach", "--init", "--network=none", "--name=lost", IMAGE, "sleep", "100000")
    docker.docker("cp", f"{origin / 'node2'}", "lost:/opt")

    def titles() -> set[str]:
        urls = [f"docker://{name}" for name in ("looping/opt/symphony", "greedy/opt/symphony", "lost/opt")]
        nodes = [part for url in urls for part in ("--node", url)]
        done = doctor("run", "--offline", "--format", "json", *nodes, environment=docker.environment)
        return {each["title"] for each in done.report["findings"] if each["code"] in {"K8001", "K8002"}}

    wait(
        lambda: (
            titles()
            == {
                "Container looping does not run: restarting",
                "Container greedy was killed because it used more memory than its limit of 33,554,432 bytes",
                "The JetStream store of node2 is not on a persistent volume",
            }
        ),
        "findings on containers",
    )


def test_the_daemon_is_asked_for_the_containers_of_a_compose_project(
    docker: Daemon, origin: Path, tmp_path: Path
) -> None:
    """The Compose file tells where the files are, and the daemon why the server does not run."""
    (tmp_path / "compose.yaml").write_text(
        f"name: shop\nservices:\n  symphony:\n    image: {IMAGE}\n    volumes: ['{origin / 'node1'}:/opt/symphony']\n"
    )
    labels = ("com.docker.compose.project=shop", "com.docker.compose.service=symphony")
    marks = [part for label in labels for part in ("--label", label)]
    docker.docker("run", "--detach", "--network=none", "--restart=always", *marks, "--name=shop-1", IMAGE, "false")

    def titles() -> list[str]:
        done = doctor("run", "--docker", "--format", "json", environment=docker.environment, directory=tmp_path)
        return [each["title"] for each in done.findings("K8001")]

    wait(lambda: titles() == ["Container shop-1 does not run: restarting"], "a finding on the restarts")
    assert not doctor(
        "run", "--docker", "--format", "json", environment=docker.environment, directory=tmp_path
    ).findings("K8002")


_START = """cd /opt/symphony
httpd -p 127.0.0.1:$UI -h ui
exec nats-server -c /opt/symphony/nats.config"""


def copy(origin: Path, node: Path) -> str:
    """Copy the files of a node, with responses for its UI port, and return that."""
    shutil.copytree(origin / node.name, node, ignore=shutil.ignore_patterns("nats.log"))
    (node / "ui" / "api" / "v1").mkdir(parents=True)
    for endpoint in ("ping", "health", "ready", "symphonyinfo"):
        (node / "ui" / "api" / "v1" / endpoint).write_text('{"message": "pong"}')
    return str(json.loads((node / "symphony.config").read_text())["network"]["uiport"])


def serve(docker: Daemon, origin: Path, folder: Path, mounts: Mapping[str, tuple[str, ...]]) -> None:
    """Start the nodes of a cluster in a container each; the files of those without a directory there are copied."""
    for name, volumes in mounts.items():
        node = folder / name
        port = copy(origin, node)
        options = [part for volume in volumes for part in ("--volume", volume)]
        docker.docker("rm", "--force", name, check=False)
        docker.docker(
            "create", "--init", "--network=host", f"--name={name}", "--env", f"UI={port}", *options,
            IMAGE, "sh", "-c", _START,
        )  # fmt: skip
        if not any(volume.startswith(f"{node}:") for volume in volumes):
            root = folder / f"root-{name}"
            (root / "opt").mkdir(parents=True)
            node.rename(root / "opt" / "symphony")
            docker.docker("cp", f"{root}/.", f"{name}:/")
        docker.docker("start", name)


@pytest.mark.parametrize("is_stopped", [False, True])
def test_a_join_compares_named_volumes(docker: Daemon, origin: Path, tmp_path: Path, *, is_stopped: bool) -> None:
    """All containers have the same paths. The third has the volume of the first."""
    names = [f"{name}-{is_stopped}" for name in NODES]
    urls = []
    for node, name, volume in zip(NODES, names, ("first", "second", "first"), strict=True):
        shutil.copytree(origin / node, tmp_path / node)
        urls.append(hold(docker, tmp_path / node, name, "--volume", f"{volume}:/opt/symphony/storage"))
    if is_stopped:
        docker.docker("kill", *names[1:])
    places = zip(names, node_directories(tuple(urls)), strict=True)
    shells = [shell_of(name, place, docker.environment, "") for name, place in places]
    nodes = plan_nodes(asyncio.run(read_nodes(shells, {})))

    asyncio.run(require_own_directories(nodes[:2]))
    with pytest.raises(InputError, match=r"node3: jetstream\.store_dir leads to .*, which node1 uses"):
        asyncio.run(require_own_directories(nodes))


def test_an_identity_is_repaired_while_containers_are_stopped(
    docker: Daemon, start_broken: StartBroken, tmp_path: Path
) -> None:
    """The files of a stopped container are those of its volumes."""
    lab, _ = start_broken("operator-differs")
    asyncio.run(lab.stop())
    serve(docker, lab.root, tmp_path, {name: (f"{tmp_path / name}:/opt/symphony",) for name in NODES})
    before = (tmp_path / "node2" / "nats.config").read_text()
    access = [part for name in NODES for part in ("--node", f"docker://{name}/opt/symphony")]
    access += ["--creds", str(lab.system_credentials), "--timeout", "30s", "--journal", str(tmp_path / "journal")]

    def call(*arguments: str) -> Done:
        return doctor(*arguments, environment=docker.environment, within=400)

    wait(lambda: call("run", "--select", "ID001", *access[:-2]).status == 1, "the fault")
    done = call("run", "--fix", "--yes", "--restart", "--yes-destructive", "node2", *access)
    assert done.status == 0, done.out + done.err
    assert (tmp_path / "node2" / "nats.config").read_text() != before
    assert not [each for name in NODES for each in (tmp_path / name).glob("*.lock")]
    undone = call("fix", "undo", "--yes", *access)
    assert undone.status == 0, undone.out + undone.err
    assert (tmp_path / "node2" / "nats.config").read_text() == before


def test_nodes_in_containers_are_repaired_restarted_and_put_back(docker: Daemon, origin: Path, tmp_path: Path) -> None:
    """One keeps its files in a directory and in a file that is mounted alone, one in a volume, one in itself."""
    own = tmp_path / "own.config"
    shutil.copy(origin / "node1" / "nats.config", own)
    mounts = {
        "node1": (f"{tmp_path / 'node1'}:/opt/symphony", f"{own}:/opt/symphony/nats.config:ro"),
        "node2": ("node2:/opt/symphony",),
        "node3": (),
    }
    serve(docker, origin, tmp_path, mounts)
    access = [part for name in NODES for part in ("--node", f"docker://{name}/opt/symphony")]
    access += ["--creds", str(origin / "credentials" / "system.creds"), "--timeout", "30s"]
    # the third has no volume, which is a finding
    others = ("--ignore", "K8002")
    journal = ("--journal", str(tmp_path / "journal"))

    def call(*arguments: str) -> Done:
        return doctor(*arguments, environment=docker.environment, within=400)

    def config(name: str) -> str:
        return docker.docker("exec", name, "cat", "/opt/symphony/nats.config")

    def write(name: str, text: str) -> None:
        if name == "node1":
            own.write_text(f"{text}\n")
        else:
            docker.docker("exec", name, "sh", "-c", "printf '%s\\n' \"$1\" > /opt/symphony/nats.config", "sh", text)

    for name in NODES:
        assert call("run", "--wait", "60s", *others, *access).status == 0
        healthy = config(name)
        broken = healthy.replace("name: symphony-cluster", "name: other")
        write(name, broken)
        docker.docker("restart", "--time=1", name)
        wait(lambda: call("run", "--select", "RT001", *access).status == 1, "the fault")

        if name == "node1":
            plan = call("fix", "--dry-run", "--restart", *others, *access, *journal)
            assert "docker restart node1" in plan.out, plan.out
        done = call("run", "--fix", "--yes", "--restart", *others, *access, *journal)

        assert done.status == 0, done.out + done.err
        assert config(name) == healthy
        undone = call("fix", "undo", "--yes", *journal)
        assert undone.status == 0, undone.out + undone.err
        docker.docker("restart", "--time=1", name)
        assert config(name) == broken
        write(name, healthy)
        docker.docker("restart", "--time=1", name)
    wait(lambda: call("ok-to-stop", "node3", *access).status == 0, "a cluster in which a node can be stopped")
    docker.docker("stop", "--time=1", "node1")
    assert call("ok-to-stop", "node3", *access).status == 1


@pytest.mark.skipif(COMPOSE is None, reason="needs docker-compose (COMPOSE_PROGRAMS)")
def test_a_compose_project_is_repaired_and_restarted(docker: Daemon, origin: Path, tmp_path: Path) -> None:
    """The doctor finds all it needs in the directory of the Compose file."""
    services = {
        name: {
            "image": IMAGE, "init": True, "network_mode": "host", "stop_grace_period": "1s",
            "environment": {"UI": copy(origin, tmp_path / name)},
            "volumes": [f"./{name}:/opt/symphony"], "command": ["sh", "-c", _START.replace("$", "$$")],
        }
        for name in NODES
    }  # fmt: skip
    file = tmp_path / "compose.yaml"
    file.write_text(json.dumps({"name": "shop", "services": services}))
    config = tmp_path / "node2" / "nats.config"
    healthy = config.read_text()
    config.write_text(healthy.replace("name: symphony-cluster", "name: other"))
    access = ("--docker", "--creds", str(origin / "credentials" / "system.creds"))

    def call(*arguments: str) -> Done:
        return doctor(*arguments, *access, environment=docker.environment, directory=tmp_path, within=400)

    # those of other tests listen on the same ports
    docker.docker("rm", "--force", *NODES, check=False)
    try:
        docker.docker("compose", "-f", file, "up", "--detach")
        wait(lambda: call("run", "--select", "RT001").status == 1, "the fault")
        done = call("run", "--fix", "--yes", "--restart", "--journal", str(tmp_path / "journal"))
    finally:
        docker.docker("compose", "-f", file, "down")

    assert done.status == 0, done.out + done.err
    assert "done: Restart node2" in done.err
    assert config.read_text() == healthy


@pytest.mark.skipif(COMPOSE is None, reason="needs docker-compose (COMPOSE_PROGRAMS)")
def test_a_compose_project_gets_new_containers_in_turn(docker: Daemon, origin: Path, tmp_path: Path) -> None:
    """The command kills the doctor once, while the first container is stopped and has the doctor's lock."""
    services = {
        name: {
            "image": IMAGE, "init": True, "network_mode": "host", "stop_grace_period": "20s",
            "environment": {"UI": copy(origin, tmp_path / name)},
            "volumes": [f"./{name}:/opt/symphony"], "command": ["sh", "-c", _START.replace("$", "$$")],
        }
        for name in NODES
    }  # fmt: skip
    file = tmp_path / "compose.yaml"
    file.write_text(json.dumps({"name": "rolling", "services": services}))
    access = ("--docker", "--timeout=20s", f"--creds={origin}/credentials/system.creds")
    kill = "kill -9 $(sed 's/[^0-9]*//; s/,.*//' journal/.symphony-doctor.lock)"
    command = f"[ -e killed ] || {{ touch killed; {kill}; }}; docker compose create --force-recreate {{node}}"
    restart = ("restart", "--yes", "--journal=journal", "--run", command)

    def call(*arguments: str) -> Done:
        return doctor(*arguments, *access, environment=docker.environment, directory=tmp_path, within=600, is_new=True)

    docker.docker("rm", "--force", *NODES, check=False)
    try:
        docker.docker("compose", "-f", file, "up", "--detach")
        assert call("run", "--wait=2m").status == 0
        before = set(docker.docker("compose", "-f", file, "ps", "--quiet").split())
        assert call(*restart).status == -signal.SIGKILL
        done = call(*restart)
        print(done.out)  # noqa: T201
        assert done.status == 0, done.out + done.err
        assert len(set(docker.docker("compose", "-f", file, "ps", "--quiet").split()) - before) == len(NODES)
        assert call("run", "--wait=2m").status == 0
    finally:
        docker.docker("compose", "-f", file, "down")


@pytest.mark.skipif(COMPOSE is None, reason="needs docker-compose (COMPOSE_PROGRAMS)")
def test_the_daemon_is_believed_before_the_compose_file(docker: Daemon, origin: Path, tmp_path: Path) -> None:
    """The file was changed after the start. The log is the output of the container."""
    node = shutil.copytree(origin / "node1", tmp_path / "node1")
    port = free_port()
    (node / "nats.config").write_text("server_name: node1, host: 127.0.0.1, port: $PORT\n")
    service = {"image": IMAGE, "volumes": ["./node1:/opt"], "command": ["nats-server", "-c", "/opt/nats.config"]}
    file = tmp_path / "compose.yaml"

    def describe(**settings: object) -> None:
        file.write_text(json.dumps({"name": "edited", "services": {"symphony": {**service, **settings}}}))

    def coverage() -> list[list[str]]:
        done = doctor("run", "--docker", "--format=json", environment=docker.environment, directory=tmp_path)
        return [done.report["summary"]["coverage"][each] for each in ("info", "logs")]

    (node / "nats.log").unlink()
    describe(network_mode="host", environment={"PORT": str(port)})
    docker.docker("compose", "-f", file, "up", "--detach")
    describe(environment={"PORT": "1"})
    wait(lambda: coverage() == [["node1"]] * 2, "the greeting and the log")
    docker.docker("compose", "-f", file, "down")


def test_the_printed_commands_move_the_store_of_a_stopped_container(
    docker: Daemon, origin: Path, tmp_path: Path
) -> None:
    serve(docker, origin, tmp_path, {name: (f"{tmp_path / name}:/opt/symphony",) for name in NODES})
    access = (*(f"--node=docker://{name}/opt/symphony" for name in NODES), f"--creds={origin}/credentials/system.creds")
    assert doctor("run", "--wait=50s", *access, environment=docker.environment).status == 0
    node = tmp_path / "node2"
    streams = {each.stat().st_ino for each in node.rglob("streams/*/msgs")}
    (node / "nats.config").write_text((node / "nats.config").read_text().replace('"storage"', '"/opt/symphony/new"'))

    paste(
        docker.environment, doctor("run", "--format=json", *access, environment=docker.environment).findings("DL004")[0]
    )

    assert {each.stat().st_ino for each in (node / "new").rglob("streams/*/msgs")} == streams != set()
    docker.docker("rm", "--force", *NODES)


@pytest.mark.skipif(COMPOSE is None, reason="needs docker-compose (COMPOSE_PROGRAMS)")
def test_a_project_on_its_own_network_needs_no_published_ports(docker: Daemon, origin: Path, tmp_path: Path) -> None:
    """The doctor connects to the addresses that the daemon reports, and finds a container that was stopped."""
    configure(tmp_path, origin)
    addresses = {name: f"10.91.0.{number}" for number, name in enumerate(PODS, 2)}
    services = {
        name: {
            "image": IMAGE, "volumes": [f"./{name}:/opt/symphony"], "working_dir": "/opt/symphony",
            "command": ["sh", "-c", "httpd -p 8080 -h ui; exec nats-server -c /opt/symphony/nats.config"],
            "networks": {"default": {"ipv4_address": address}}, "extra_hosts": addresses,
        }
        for name, address in addresses.items()
    }  # fmt: skip
    file = tmp_path / "compose.yaml"
    networks = {"default": {"ipam": {"config": [{"subnet": "10.91.0.0/24"}]}}}
    file.write_text(json.dumps({"name": "bridged", "services": services, "networks": networks}))
    access = ("--docker", f"--creds={origin}/credentials/system.creds", "--format=json")

    def call(*arguments: str) -> Done:
        return doctor("run", *arguments, *access, environment=docker.environment, directory=tmp_path, within=200)

    try:
        docker.docker("compose", "-f", file, "up", "--detach")
        healthy = call("--wait=1m")
        assert (healthy.status, len(healthy.report["summary"]["coverage"]["nats"])) == (0, 3), healthy.err
        docker.docker("compose", "-f", file, "stop", PODS[1])
        assert "docker compose" in paste(docker.environment, call().findings("QU002")[0])
        assert call("--wait=1m").status == 0
    finally:
        docker.docker("compose", "-f", file, "down")
