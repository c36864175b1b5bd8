"""Hosts of the node files: this machine, or remote hosts with a connection for the run."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Collection, Iterable, Mapping
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING

from symphony_doctor.model.evidence import Evidence, Missing, Reason, Seen
from symphony_doctor.model.instance import Instance
from symphony_doctor.sources.deadline import Deadline
from symphony_doctor.sources.files.file_system import FileSystem, LocalFiles
from symphony_doctor.sources.files.read_ahead import FilesAhead
from symphony_doctor.sources.files.reader_queue import QueuedFiles, ReaderQueue
from symphony_doctor.sources.files.service_files import local_files
from symphony_doctor.sources.host.instance import environment_of, instance_of, servers_of, service_user_of
from symphony_doctor.sources.host.machine import LocalMachine, RemoteMachine
from symphony_doctor.sources.host.reported_processes import container_instance
from symphony_doctor.sources.node.decoders import Decoders
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.sources.remote.container_host import ContainerHost, is_container
from symphony_doctor.sources.remote.host import RemoteHost

if TYPE_CHECKING:
    from symphony_doctor.sources.kubernetes.debug_pod import DebugPod
    from symphony_doctor.sources.kubernetes.pod_files import PodFiles, RememberingKubectl
    from symphony_doctor.sources.remote.files import RemoteFiles
    from symphony_doctor.sources.remote.session import RemoteSession


class NodeHosts:
    """The file system of each node, and the addresses of the hosts that were connected to."""

    def __init__(self, environment: Mapping[str, str]) -> None:
        """Start without connections. Each is opened when a node first needs it; all are kept by the node's place."""
        self.environment = environment
        # local nodes are read one after another; a node's position in that order sets the priority of its reader
        self._reader_queue = ReaderQueue()
        self._positions: dict[str, int] = {}
        self._local: dict[str, LocalFiles] = {}
        self._this_machine = LocalMachine()
        self._remote: dict[str, RemoteFiles] = {}
        self._sessions: dict[str, RemoteSession] = {}
        self._pods: dict[str, PodFiles] = {}
        self._kubectl: RememberingKubectl | None = None
        self._debug_pods: dict[str, DebugPod] = {}
        # connections that the restart of a container has ended, and that must still be closed
        self._lost_connections: list[RemoteFiles] = []
        self.server_ids: dict[str, list[int]] = {}
        """the PIDs that ``instance`` has found behind SSH, by the place of the node"""
        self.decoders = Decoders()  # caches decoded JWTs and stream configurations from one sample to the next

    def files(self, node: NodeDirectory) -> FileSystem:
        """Return the file system that a node's directory is in: that of this machine, of a remote host, or of a pod."""
        if node.host is None:
            position = self._positions.setdefault(node.place, len(self._positions))
            return QueuedFiles(FilesAhead(self._local_files(node), position), self._reader_queue)
        remote = self.remote(node, node.host)
        if isinstance(node.host, ContainerHost) and node.host.is_pod:
            return self._pod_files(node.place, node.host, remote)
        return remote

    def _local_files(self, node: NodeDirectory) -> LocalFiles:
        if node.place not in self._local:
            self._local[node.place] = local_files(
                node.directory, lambda: node.service_user or service_user_of(node, self._this_machine)
            )
        return self._local[node.place]

    def _pod_files(self, place: str, pod: ContainerHost, remote: RemoteFiles) -> PodFiles:
        """Return the files of a pod, with those of its debug pod if it has one. They are cached until ``forget``."""
        if place not in self._pods:
            from symphony_doctor.sources.kubernetes.discovery import kubectl_of  # noqa: PLC0415 - only of pods
            from symphony_doctor.sources.kubernetes.pod_files import PodFiles, RememberingKubectl  # noqa: PLC0415

            if self._kubectl is None:
                self._kubectl = RememberingKubectl(kubectl_of(self.environment).program, self.environment)
            debug_files = self._debug_pods[place].files if place in self._debug_pods else None
            self._pods[place] = PodFiles(remote, pod, self._kubectl, debug_files)
        return self._pods[place]

    async def update_debug_pods(self, nodes: Iterable[NodeDirectory], image: str, deadline: Deadline) -> None:
        """Keep a debug pod for each pod that does not run or has no shell. Call it after ``forget``."""
        from symphony_doctor.sources.kubernetes.debug_pod import DebugPod  # noqa: PLC0415
        from symphony_doctor.sources.kubernetes.discovery import kubectl_of  # noqa: PLC0415 - only of pods

        for node in nodes:
            if isinstance(node.host, ContainerHost) and node.host.is_pod and node.place not in self._debug_pods:
                self._debug_pods[node.place] = DebugPod(node.host, node.directory, kubectl_of(self.environment))
        await asyncio.gather(*(pod.update(image, deadline) for pod in self._debug_pods.values()))

    def remote(self, node: NodeDirectory, host: RemoteHost) -> RemoteFiles:
        """Return the files of a node on another host. The first call creates its session, which connects on demand."""
        if node.place in self._remote:
            return self._remote[node.place]
        from symphony_doctor.sources.remote.files import RemoteFiles  # noqa: PLC0415 - only where there is a host
        from symphony_doctor.sources.remote.session import RemoteSession  # noqa: PLC0415

        session = RemoteSession(host, node.place, self.environment)
        self._sessions[node.place] = session
        if host.program == "docker":
            from symphony_doctor.sources.remote.docker_files import DockerFiles  # noqa: PLC0415

            user = node.container.likely_user if node.container else None
            files: RemoteFiles = DockerFiles(session, node.directory, node.place, user)
        else:
            files = RemoteFiles(session, node.directory, node.place)
        # the shell in a container has the rights that the container gives its service
        if not isinstance(host, ContainerHost) and not node.is_only_host:
            files.find_user = lambda: node.service_user or service_user_of(node, RemoteMachine(files))
        if time.monotonic() < node.failed_until:
            # the search for nodes has just failed on this host, which must not cost a second timeout
            files.lost = node.failure
        self._remote[node.place] = files
        return files

    def instance(self, node: NodeDirectory, here: LocalMachine) -> Instance | None:
        """Return the unit and the process of a node. Call it in ``settle`` of the node's files."""
        if node.host is None:
            self._this_machine = here  # its processes and units are read only once
            here.node_files[node.place] = self._local_files(node)
            return instance_of(node, here) if node.container is None else None
        files = self.remote(node, node.host)
        if isinstance(node.host, ContainerHost):
            return container_instance(node, files.processes())
        machine = RemoteMachine(files)
        machine.node_files[node.place] = files
        self.server_ids[node.place] = [int(process.folder.name) for process in servers_of(node, machine)]
        return instance_of(node, machine)

    def server_environment(self, node: NodeDirectory, here: LocalMachine, files: FileSystem) -> Mapping[str, str]:
        """Return the variables of a node's server. Call it in ``settle`` of ``files``, which are those of its host."""
        if node.host is None:
            return environment_of(node, here)
        if isinstance(node.host, ContainerHost):
            return node.container.environment if node.container is not None else {}
        connection = next((remote for remote in self._remote.values() if remote is files), None)
        # the files can also be a view of the node's own connection, such as those that `join` plans
        return environment_of(node, RemoteMachine(connection or self.remote(node, node.host)))

    async def server_processes(self, node: NodeDirectory, deadline: Deadline) -> Evidence[bytes]:
        """Return what the host of a node reports of its server processes, also while its files cannot be read."""
        if node.place not in self._sessions:
            return Missing.of(Reason.NOT_GIVEN, node.place, "connection to its host")
        if not self.is_connected(node.place):
            deadline = Deadline.after(0)  # the host has had its time
        report = await self._sessions[node.place].processes(deadline)
        if report is not None:
            return Seen(report, node.place)
        timeout = Missing.of(Reason.TIMED_OUT, node.place, "while reading the processes of the host")
        return self._remote[node.place].lost or self._remote[node.place].without_shell or timeout

    def forget(self) -> None:
        """Clear the cached files, but keep the connections, so that a hung host costs only one timeout in total."""
        self._local.clear()
        self._this_machine = LocalMachine()
        self._pods.clear()
        self._kubectl = None
        for place, files in tuple(self._remote.items()):
            files.forget()
            if files.lost is not None and is_container(place):
                # a restart of a container ends its connection, so connect again
                self._lost_connections.append(self._remote.pop(place))

    async def reconnect(self, places: Collection[str] = ()) -> None:
        """Close the lost connections and those to some ``places``, so that the next sample connects again."""
        lost = {place: files for place, files in self._remote.items() if files.lost is not None or place in places}
        for place in lost:
            del self._remote[place]
        await asyncio.gather(*(connection.close() for connection in (*lost.values(), *self._lost_connections)))
        self._lost_connections.clear()

    async def abandon_read(self, place: str) -> None:
        """Replace a connection on which a read has timed out, so that other files of the node can still be read."""
        files = self._remote[place]
        if files.lost is not None and files.lost.reason is Reason.TIMED_OUT:
            await self._sessions[place].reset()
            files.resume()

    def is_connected(self, place: str) -> bool:
        """Tell whether the connection to the host of a node still works."""
        return place in self._remote and self._remote[place].lost is None

    @property
    def addresses(self) -> dict[str, str]:
        """Return the addresses of the hosts, as they see themselves, by the place of the node."""
        return {place: files.session.seen_as for place, files in self._remote.items() if files.session.seen_as}

    async def close(self) -> None:
        """End all connections, and delete the debug pods. Drop the cached files, which can have megabytes."""
        for files in self._remote.values():
            files.forget()
        await asyncio.gather(
            *(files.close() for files in (*self._remote.values(), *self._lost_connections)),
            *(pod.close() for pod in self._debug_pods.values()),
        )


@asynccontextmanager
async def node_hosts(nodes: Iterable[NodeDirectory], environment: Mapping[str, str]) -> AsyncIterator[NodeHosts]:
    """Provide the file systems of the nodes, and close all connections on exit."""
    hosts = NodeHosts(environment)
    for node in nodes:
        hosts.files(node)
    try:
        yield hosts
    finally:
        await hosts.close()
