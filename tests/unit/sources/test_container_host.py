"""URLs of containers, the programs that open a shell in them, and what these print when they cannot."""

from __future__ import annotations

import asyncio
import os
from pathlib import Path

import pytest

from symphony_doctor.changes.nodes.services import control
from symphony_doctor.changes.nodes.shell import NodeShell
from symphony_doctor.cli.paths import new_node, node_directories
from symphony_doctor.common.errors import UsageError
from symphony_doctor.model.cluster import Node
from symphony_doctor.model.evidence import EvidenceState
from symphony_doctor.sources.deadline import Deadline
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.sources.remote.container_host import (
    ContainerHost,
    ContainerUrlError,
    container_failure,
    docker_host,
    parse_container,
    pod_host,
)
from symphony_doctor.sources.remote.host import split_location
from symphony_doctor.sources.remote.script import Query, request
from symphony_doctor.sources.remote.session import RemoteSession


@pytest.mark.parametrize(
    ("text", "words", "directory"),
    [
        ("docker://n1/opt/symphony", "docker exec -i n1", "/opt/symphony"),
        ("docker://proj_node-1.2//opt/./a%20b/", "docker exec -i proj_node-1.2", "/opt/a b"),
        ("k8s://prod/symphony-0/opt/symphony", "kubectl exec -i -n prod symphony-0 --", "/opt/symphony"),
        ("k8s://prod/symphony-0:server/opt", "kubectl exec -i -n prod symphony-0 -c server --", "/opt"),
    ],
)
def test_a_url_names_container_and_directory(text: str, words: str, directory: str) -> None:
    host, path = parse_container(text)

    assert " ".join(host.words) == words
    assert path == Path(directory)
    assert split_location(f"{host.url}{directory}/nats.config") == (host.url, f"{directory}/nats.config")
    (node,) = node_directories((f"one={text}",))
    assert (node.name, node.host, node.place) == ("one", host, f"{host.url}{directory}")
    assert Node(name="one", known_from=(), directory=node.place).host_directory == directory


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("docker://--privileged/d", "is not a valid container name"),
        ("docker://a b/d", "is not a valid container name"),
        ("docker:///d", "is not a valid container name"),
        ("docker://n1", "has no directory"),
        ("docker://n1/a%0Ab", "control character"),
        ("k8s://prod/symphony-0", "has no directory"),
        ("k8s://-n/symphony-0/d", "is not a valid namespace"),
        ("k8s://prod/--token=x/d", "is not a valid pod name"),
        ("k8s://prod/symphony-0:/d", "is not a valid pod name"),
    ],
)
def test_other_urls_are_refused(text: str, words: str) -> None:
    with pytest.raises(ContainerUrlError, match=words):
        parse_container(text)
    with pytest.raises(UsageError, match="--node"):
        node_directories((text,))


def test_only_hosts_can_be_joined_and_read_with_sudo() -> None:
    with pytest.raises(UsageError, match="cannot join a node in a container"):
        new_node("docker://n1/opt/symphony", sudo=False)
    with pytest.raises(UsageError, match="--sudo is only for nodes on this machine and for ssh:// nodes"):
        node_directories(("docker://n1/opt/symphony",), sudo=True)


@pytest.mark.parametrize("host", [docker_host("n1"), pod_host("prod", "symphony-0", "server")])
def test_sources_and_repairs_use_the_same_words(host: ContainerHost, tmp_path: Path) -> None:
    """A program in the place of docker or kubectl runs here what stands behind the words."""
    count = len(host.words) - 1
    program = tmp_path / host.program
    record = f'echo "$@" | head -n 1 | cut -d" " -f1-{count} >> {tmp_path}/asked'
    program.write_text(f'#!/bin/sh\n{record}\nshift {count}\nexec "$@"\n')
    program.chmod(0o755)
    environment = {**os.environ, "PATH": f"{tmp_path}:{os.environ['PATH']}"}

    async def work() -> bytes:
        session = RemoteSession(host, host.url, environment)
        try:
            return await session.ask(request((Query("P", "/"),)), Deadline.after(30))
        finally:
            await session.close()

    assert asyncio.run(work()) == b"dr-\n"
    shell = NodeShell("n1", NodeDirectory(tmp_path, host=host), environment, f"touch {tmp_path}/{{action}}")
    (tmp_path / "file").write_text("content")
    assert asyncio.run(shell.read(str(tmp_path / "file"))) == b"content"
    # a container is stopped from outside
    asyncio.run(control(shell, "stop"))
    assert (tmp_path / "stop").exists()
    assert (tmp_path / "asked").read_text().splitlines() == [" ".join(host.words[1:])] * 2


@pytest.mark.parametrize(
    ("host", "printed", "status", "words"),
    [
        (docker_host("n1"), "Error response from daemon: No such container: n1", 1, "`docker ps --all` lists all"),
        (docker_host("n1"), "Error response from daemon: Container 12 is not running", 1, "is not running"),
        (docker_host("n1"), "Cannot connect to the Docker daemon at unix:///x.", 1, "daemon does not respond"),
        (docker_host("n1"), 'exec: "sh": executable file not found in $PATH: unknown', 126, "the image has no shell"),
        (docker_host("n1"), "", 137, "the connection was lost (docker exit status 137). Try `docker exec n1 true`"),
        (pod_host("prod", "p"), 'Error from server (NotFound): pods "p" not found', 1, "`kubectl get pods"),
        (pod_host("prod", "p"), "The connection to the server 1.2.3.4:6443 was refused", 1, "API server does not"),
        (
            pod_host("prod", "p"),
            'User "v" cannot create resource "pods/exec" in API group "" in the namespace "prod"',
            1,
            "cannot create pods/exec -n prod. Check it with `kubectl auth can-i create pods/exec -n prod`",
        ),
    ],
)
def test_failures_say_what_to_do(host: ContainerHost, printed: str, status: int, words: str) -> None:
    found = container_failure(host, host.url, printed, status)

    assert found.state in {EvidenceState.UNREACHABLE, EvidenceState.DENIED}
    assert found.why.startswith(f"{host.url}: ")
    assert words in found.why
