"""Docker Compose and Kubernetes as places in which the servers of a lab run.

Containers use the network of this machine and mount the lab at its own path, so every fault can be made as usual.
"""

from __future__ import annotations

import contextlib
import json
import shlex
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Protocol
from unittest import mock

from symphony_doctor.lab import processes, startup
from symphony_doctor.lab.cluster import Lab
from symphony_doctor.lab.processes import LabProcess
from symphony_doctor.lab.state import LabNodeState, LabState
from tests.support.containers import Daemon
from tests.support.images import IMAGE
from tests.support.kubernetes import Kubernetes

_STARTS_WITHIN = 120.0


class Runtime(Protocol):
    """A place for the servers of one lab at a time."""

    @property
    def environment(self) -> dict[str, str]: ...

    def start(self, directory: Path, command: list[str]) -> None:
        """Replace the container of a node by one that runs a command."""

    def remove(self, directory: Path) -> None:
        """Remove the container of a node."""

    def accesses(self, lab: Lab) -> dict[str, list[str]]:
        """Return the options of each way in which the doctor reaches these nodes."""


@dataclass(frozen=True)
class Compose:
    """A project with a service for each node."""

    daemon: Daemon

    @property
    def environment(self) -> dict[str, str]:
        return self.daemon.environment

    def start(self, directory: Path, command: list[str]) -> None:
        root = directory.parent
        name = directory.name
        service = {
            "image": IMAGE, "container_name": f"lab-{name}", "network_mode": "host", "working_dir": str(directory),
            "volumes": [f"{root}:{root}"], "command": command,
        }  # fmt: skip
        with self._services(root) as services:
            services[name] = service
        self.daemon.docker("compose", "-f", root / "compose.yaml", "up", "--detach", "--force-recreate", name)

    def remove(self, directory: Path) -> None:
        with self._services(directory.parent) as services:
            services.pop(directory.name, None)
        self.daemon.docker("rm", "--force", f"lab-{directory.name}", check=False)

    def accesses(self, lab: Lab) -> dict[str, list[str]]:
        urls = (f"--node={each.name}=docker://lab-{each.name}{each.directory}" for each in lab.nodes)
        return {"--docker": ["--docker", str(lab.root)], "docker://": [*urls]}

    @contextlib.contextmanager
    def _services(self, root: Path) -> Iterator[dict[str, Any]]:
        file = root / "compose.yaml"
        services = json.loads(file.read_text())["services"] if file.exists() else {}
        yield services
        file.write_text(json.dumps({"name": "lab", "services": services}))


@dataclass(frozen=True)
class Pods:
    """A pod for each node, in the default namespace."""

    kubernetes: Kubernetes

    @property
    def environment(self) -> dict[str, str]:
        return self.kubernetes.environment

    def start(self, directory: Path, command: list[str]) -> None:
        self.remove(directory)
        root = directory.parent
        # a server that the lab stops must stay down
        once = root / "run" / f"{directory.name}.start"
        once.touch()
        container = {
            "name": "symphony", "image": f"docker.io/library/{IMAGE}", "imagePullPolicy": "Never",
            "command": ["sh", "-c", f"rm {once} 2>/dev/null && exec {shlex.join(command)}"],
            "workingDir": str(directory), "volumeMounts": [{"name": "lab", "mountPath": str(root)}],
        }  # fmt: skip
        volume = {"name": "lab", "hostPath": {"path": str(root)}}
        pod = {"hostNetwork": True, "containers": [container], "volumes": [volume]}
        self.kubernetes.apply({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": directory.name}, "spec": pod})

    def remove(self, directory: Path) -> None:
        self.kubernetes.kubectl("delete", "pod", directory.name, "--now", "--ignore-not-found")

    def accesses(self, lab: Lab) -> dict[str, list[str]]:
        for each in lab.nodes:
            # the kubelet reports a change a moment later
            state = "Ready" if each.pid is not None else "Ready=false"
            self.kubernetes.kubectl("wait", f"--for=condition={state}", f"pod/{each.name}")
        return {"--kubernetes": ["--kubernetes", "default", "--debug-pods"]}


@contextlib.contextmanager
def servers_in(runtime: Runtime) -> Iterator[set[Path]]:
    """Let labs start their servers in containers until the block ends; yield the directories that have one."""
    started: set[Path] = set()

    def start_server(root: Path, _lab: LabState, node: LabNodeState) -> LabProcess:
        directory = root / node.address.name
        command = ["nats-server", "-c", str(directory / "nats.config"), *node.arguments]
        started.add(directory)
        log = directory / "nats.log"
        size = log.stat().st_size if log.exists() else 0
        runtime.start(directory, command)
        end = time.monotonic() + _STARTS_WITHIN
        while not log.exists() or log.stat().st_size == size:
            assert time.monotonic() < end, f"{directory} did not start"
            time.sleep(0.05)
        return _process_of(tuple(command))

    try:
        with mock.patch.object(startup, "start_server", start_server):
            yield started
    finally:
        for each in started:
            runtime.remove(each)


def _process_of(command: tuple[str, ...]) -> LabProcess:
    """Return the process of a container as this machine numbers it; one that does not exist if it has ended."""
    for number in (int(each.name) for each in Path("/proc").glob("[0-9]*")):
        if processes._command(number) == command and (fields := processes._stat(number)) is not None:
            return LabProcess(number, int(fields[processes._START_FIELD]), command)
    return LabProcess(1, -1, command)
