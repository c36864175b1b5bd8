"""All nodes as the pods of one StatefulSet, in a Kubernetes of their own."""

from __future__ import annotations

import base64
import contextlib
import json
import re
import shutil
import signal
import tempfile
import time
from collections.abc import AsyncIterator, Callable, Sequence
from pathlib import Path
from typing import Any

import nats
import pytest
from msgspec.structs import replace
from nats.aio.client import Client

from symphony_doctor.lab import certificates, layout
from symphony_doctor.lab.errors import LabError
from symphony_doctor.lab.layout import NodeAddress
from symphony_doctor.lab.node import LabNode
from symphony_doctor.lab.processes import LabProcess
from symphony_doctor.sources.tls_context import client_context
from tests.hosts.lab import NO_PROCESS
from tests.support import kubernetes
from tests.support.namespaces import JUMP_HOST, OPERATOR

from . import manifests, pod_image, workstation
from .hosts import Site, server_working_in
from .manifests import CLIENT_HOST, CONFIG_SECRET, NAMESPACE, POD_DOMAIN, TLS_SECRET, Object
from .shapes import STATEFUL_SET

_INSTALLED_WITHIN = 150.0
_STARTS_WITHIN = 20.0
_OWN_ADDRESS = re.compile(r"(?!127\.)\b(\d+\.\d+\.\d+\.\d+)\n +/32 host LOCAL")
"""In the file ``net/fib_trie`` of a process."""


class Pods(Site):
    """A node has the name of its pod, and the address that its latest server had. Its machine is the workstation.

    With a shared Secret, ``configuration_of`` is one directory with a copy of its keys.
    """

    name_variable = manifests.NAME_VARIABLE
    domain = POD_DOMAIN
    cluster: kubernetes.Kubernetes

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._servers: dict[str, LabProcess] = {}
        self._pod_addresses: dict[str, str] = {}

    @classmethod
    def addresses(cls) -> list[NodeAddress]:
        return [NodeAddress(pod, 4222, 9222, 6222, 8080, domain_name=f"{pod}.{POD_DOMAIN}") for pod in cls.shape.nodes]

    @property
    def nodes(self) -> tuple[LabNode, ...]:
        return tuple(map(self.node, self.shape.nodes))

    def node(self, name: str) -> LabNode:
        node = super().node(name)
        server = self.process_of(name)
        return replace(node, host=self._pod_addresses.get(name, node.host), pid=server.pid if server.alive else None)

    def names_of(self, host: str) -> tuple[str, ...]:
        return host, f"{host}.{self.domain}"

    def configuration_of(self, node: str) -> Path:
        return self.root / "secret" if self.shape.has_shared_files else self.data_of(node)

    def process_of(self, name: str) -> LabProcess:
        if (known := self._servers.get(name, NO_PROCESS)).alive:
            return known
        server = server_working_in(self.data_of(name))
        with contextlib.suppress(OSError, IndexError):
            self._pod_addresses[name] = _OWN_ADDRESS.findall(Path(f"/proc/{server.pid}/net/fib_trie").read_text())[0]
        self._servers[name] = server
        return server

    def system_client(self, *names: str) -> contextlib.AbstractAsyncContextManager[Client]:
        return self.client("system", *names)

    @contextlib.asynccontextmanager
    async def client(self, account: str, *names: str) -> AsyncIterator[Client]:
        """Connect to the address of a pod, and expect the name of the client Service in its certificate."""
        client = await nats.connect(
            servers=self.urls(*names),
            user_credentials=str(self.credentials_of(account)),
            tls=client_context(self.authority) if self.authority else None,
            tls_hostname=CLIENT_HOST,
            allow_reconnect=False,
            dont_randomize=True,
            connect_timeout=2,
            error_cb=_ignore,
        )
        try:
            yield client
        finally:
            with contextlib.suppress(nats.errors.Error, OSError):
                await client.close()

    def kubectl(self, *arguments: str, check: bool = True) -> str:
        return self.cluster.kubectl("--namespace", NAMESPACE, *arguments, check=check)

    def stateful_set(self) -> Object:
        """Return the StatefulSet as it is installed."""
        return manifests.stateful_set(self.shape, *self.directories_on_host(self.shape.nodes[0]))

    def systemctl(self, node: str, arguments: str) -> None:
        """Restart a node by deleting its pod, or send a signal to its server."""
        if arguments == "restart":
            self.delete_pods(node)
            _wait(lambda: self.process_of(node).alive, _STARTS_WITHIN)
        else:
            self.process_of(node).send(signal.Signals[arguments.replace("kill --signal=", "SIG")])

    def delete_pods(self, *pods: str) -> None:
        """Delete some pods, and wait until their servers have ended."""
        servers = [self.process_of(pod) for pod in pods]
        self.kubectl("delete", "pods", "--ignore-not-found", *pods)
        _wait(lambda: not any(server.alive for server in servers), _STARTS_WITHIN)

    def wipe(self, nodes: Sequence[str]) -> None:
        """Delete the claims of some pods, and the pods. The new claims get empty volumes."""
        self.lost |= {*nodes}
        self.kubectl("delete", "persistentvolumeclaims", "--wait=false", *map(manifests.claim_of, nodes))
        self.delete_pods(*nodes)
        self.kubectl("delete", "persistentvolumes", *nodes)
        for node in nodes:
            for path in self.data_of(node).iterdir():
                _remove(path)
        self.cluster.apply(*(manifests.volume(node, self.data_of(node)) for node in nodes))
        # a pod that was created beside the old claim waits for it in vain
        self.delete_pods(*nodes)
        _wait(lambda: not self.kubectl("get", "pods", "--field-selector=status.phase=Pending"), _STARTS_WITHIN)

    def deploy_files(self) -> None:
        """Write the Secrets. The kubelet takes up to a minute and a half to change the files in running pods."""
        secrets = [manifests.secret(name, _files_in(folder)) for name, folder in self._secret_folders().items()]
        if secrets:
            self.cluster.apply(*secrets)

    def refresh_mounts(self) -> None:
        """Save that time: the kubelet updates the volumes of a pod that has changed."""
        self.kubectl("annotate", "pods", "--all", "--overwrite", f"refreshed={time.time()}", check=False)
        _wait(lambda: all(map(self._has_current_secrets, self.shape.nodes)), _STARTS_WITHIN)

    def _has_current_secrets(self, node: str) -> bool:
        configuration, _ = self.directories_on_host(node)
        mounted = Path(f"/proc/{self.process_of(node).pid}/root{configuration}")
        try:
            return all(
                _files_in(mounted / folder.relative_to(self.configuration_of(node))) == _files_in(folder)
                for folder in self._secret_folders().values()
            )
        except OSError:
            return False

    def fetch_files(self) -> None:
        for name, folder in self._secret_folders().items():
            encoded = json.loads(self.kubectl("get", "secret", name, "--output=json")).get("data", {})
            files = {key: base64.b64decode(value) for key, value in encoded.items()}
            former = _files_in(folder)
            for key in former.keys() - files.keys():
                (folder / key).unlink()
            for key, content in files.items() - former.items():
                layout.write_private(folder / key, content.decode())

    def unfinished_rollout(self) -> str:
        found = json.loads(self.kubectl("get", "statefulset", STATEFUL_SET, "--output=json"))
        counts = {"spec.replicas": found["spec"]["replicas"]}
        counts |= {f"status.{name}": found["status"].get(name, 0) for name in ("readyReplicas", "updatedReplicas")}
        wrong = [f"{name} is {count}" for name, count in counts.items() if count != len(self.shape.nodes)]
        return f"in the StatefulSet, {' and '.join(wrong)}" if wrong else ""

    def log_of(self, name: str) -> str:
        return self.kubectl("logs", name, check=False)

    def save_journals(self) -> None:
        for name in self.machines:
            description = self.kubectl("describe", "pod", name, check=False)
            (self.root / f"{name}-journal.log").write_text(f"{description}\n{self.log_of(name)}")

    def _certified_names(self, node: str) -> list[str]:  # noqa: ARG002 - all pods have one certificate
        return [f"*.{self.domain}", CLIENT_HOST]

    def _secret_folders(self) -> dict[str, Path]:
        if not self.shape.has_shared_files:
            return {}
        folder = self.configuration_of(self.shape.nodes[0])
        return {CONFIG_SECRET: folder} | ({TLS_SECRET: folder / certificates.FOLDER} if self.shape.has_tls else {})

    def _shaped(self, node: str, text: str) -> str:
        assert self.shape.chart is not None
        text = super()._shaped(node, text)
        if self.shape.chart.has_monitoring:
            text = text.replace("\nport: 4222\n", f"\nport: 4222\nhttp_port: {manifests.MONITORING_PORT}\n")
        if self.shape.has_shared_files:
            text = re.sub(r"(?<=routes: \[\n)[^]]*", f"    {layout.routes(self.addresses())}\n  ", text)
            _, data = self.directories_on_host(node)
            for name in (layout.STORAGE, layout.ACCOUNTS):
                text = text.replace(f'"{name}"', f'"{data}/{name}"')
        # clients outside the cluster cannot use the addresses of pods
        return text.replace("  routes: [", "  no_advertise: true\n  routes: [")

    def _move_to_configuration(self, node: str, path: Path) -> None:
        if node == self.shape.nodes[0]:
            super()._move_to_configuration(node, path)
        else:
            _remove(path)

    async def _start_processes(self) -> None:
        if not kubernetes.CAN_RUN:
            pytest.skip(kubernetes.WHY)
        self._install_programs()
        # the kubelet sees only the disks that are mounted before it starts
        for node in self.shape.nodes:
            self._make_directories(node)
            self._configure(node)
        if self.shape.has_tls:
            self.renew_certificates(self.shape.nodes)
        for node in self.shape.nodes:
            self.give_to_service(node)
            # with other permissions, the kubelet would make all files readable for the group
            self.data_of(node).chmod(0o2770)
        self._start_cluster()
        self._install_chart()
        for state in self.state.nodes:
            state.process = self.process_of(state.address.name)
        self.save()

    def _start_cluster(self) -> None:
        # the path of a socket must be short
        folder = Path(self._booted.enter_context(tempfile.TemporaryDirectory(ignore_cleanup_errors=True)))
        self.cluster = self._booted.enter_context(kubernetes.cluster(folder, self.network.address(OPERATOR)))
        first = self.shape.nodes[0]
        mounts = self._mounts_of(first)
        programs = {target: source for source, target in mounts.items() if source.parent == self.root.parent}
        kubernetes.import_image(folder, pod_image.save(folder / "pods.tar", programs))
        machine = self._power_on(JUMP_HOST, *workstation.installed(self.cluster))
        self.machines = dict.fromkeys(self.shape.nodes, workstation.Workstation.set_up(machine))

    def _install_chart(self) -> None:
        volumes = [manifests.volume(node, self.data_of(node)) for node in self.shape.nodes]
        self.cluster.apply(manifests.namespace(), *volumes)
        self.deploy_files()
        services = (manifests.headless_service(), manifests.client_service())
        self.cluster.apply(*services, manifests.disruption_budget(), self.stateful_set())
        _wait(lambda: all(node.pid for node in self.nodes) and not self.unfinished_rollout(), _INSTALLED_WITHIN)
        if unfinished := self.unfinished_rollout():
            raise LabError(f"{unfinished}: {self.kubectl('get', 'pods')}{self.log_of(self.shape.nodes[0])[-500:]}")


def _files_in(folder: Path) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in folder.iterdir() if path.is_file()}


def _remove(path: Path) -> None:
    if path.is_dir():
        shutil.rmtree(path)
    else:
        path.unlink()


def _wait(is_so: Callable[[], bool], within: float) -> None:
    """Wait until something is so, or the time is over: after a mistake, a pod may never start."""
    deadline = time.monotonic() + within
    while not is_so() and time.monotonic() < deadline:
        time.sleep(0.5)


async def _ignore(_: Exception) -> None:
    """Keep nats-py from logging an error that the caller gets too."""
