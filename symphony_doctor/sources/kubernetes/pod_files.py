"""Files of a pod: inside its container; without a running shell there, those mounted from ConfigMaps and Secrets.

A file from such an object is always read from the object. The kubelet updates its copy in a pod a minute later, or
never, while the next pod starts with the present content.
"""

from __future__ import annotations

import asyncio
import errno
import threading
import time
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path, PurePosixPath
from typing import TypeVar

from msgspec import field
from msgspec.structs import replace

from symphony_doctor.formats.services.kubernetes_objects import PodObject
from symphony_doctor.model.container_files import object_key
from symphony_doctor.model.evidence import NOT_ASKED, Evidence, Missing, Reason, Seen
from symphony_doctor.model.jetstream import Disk
from symphony_doctor.model.kubernetes import Pod
from symphony_doctor.sources.deadline import Deadline, run_in_thread
from symphony_doctor.sources.files.delegating_files import DelegatingFiles
from symphony_doctor.sources.files.entries import PathEntry
from symphony_doctor.sources.files.file_system import FileSystem, Kind, OpenLog, UnreachedError
from symphony_doctor.sources.files.reading import too_large
from symphony_doctor.sources.kubernetes.discovery import Kubectl, container_of, get_pod, mounted_contents
from symphony_doctor.sources.remote.container_host import ContainerHost
from symphony_doctor.sources.remote.files import RemoteFiles

T = TypeVar("T")

_OF_KUBERNETES = "/var/run/secrets/kubernetes.io/"
"""The place of the service account, which each pod gets."""


class RememberingKubectl(Kubectl, frozen=True):
    """A kubectl for one sample of a cluster, which runs each command once: the pods share their objects."""

    outputs: dict[tuple[str, ...], bytes | Missing] = field(default_factory=dict)
    lock: threading.Lock = field(default_factory=threading.Lock)

    def run(self, *arguments: str) -> bytes | Missing:
        """Return what kubectl has printed for these arguments, or why it failed."""
        with self.lock:
            if arguments not in self.outputs:
                self.outputs[arguments] = Kubectl.run(self, *arguments)
            return self.outputs[arguments]


class PodFiles(DelegatingFiles):
    """Reads inside the container or its ``debug`` pod, and from the API server once that is impossible."""

    def __init__(
        self, remote: RemoteFiles, host: ContainerHost, kubectl: Kubectl, debug: RemoteFiles | Missing | None = None
    ) -> None:
        """Start with the files of the ``debug`` pod if there is one, else with those in the container."""
        self.remote = debug if isinstance(debug, RemoteFiles) else remote
        super().__init__(self.remote)
        self._debug_failure = debug if isinstance(debug, Missing) else None
        self._host = host
        self._kubectl = kubectl
        self._falling_back = asyncio.Lock()
        self._desired: MountedFiles | None = None
        """the files that the next pod gets from ConfigMaps and Secrets"""

    def _source_of(self, path: Path | str) -> FileSystem:
        """Return the objects if they have a path, or are known to lack it; otherwise the files of the pod."""
        if self._desired is None:
            return self.files
        is_known = str(path) in self._desired.contents or not self._desired.exists(path)
        return self._desired if is_known else self.files

    def read_file(self, path: Path | str, limit: int) -> Evidence[bytes]:
        """Read a file of at most ``limit`` bytes."""
        return self._source_of(path).read_file(path, limit)

    def read_key(self, path: Path, limit: int) -> bytes | None:
        """Read a private key from its Secret, or only its public key from the pod."""
        return self._source_of(path).read_key(path, limit)

    def exists(self, path: Path | str) -> bool:
        """Tell whether a path exists."""
        return self._source_of(path).exists(path)

    def written_at(self, path: Path) -> float | None:
        """Return when a file was last written. One whose content has not reached the pod yet counts as written now."""
        content = self._desired.contents.get(str(path)) if self._desired is not None else None
        written_at = self.files.written_at(path)
        if content is None or self.files is not self.remote:
            return written_at
        mounted = self.files.read_file(path, len(content))
        return written_at if isinstance(mounted, Seen) and mounted.value == content else time.time()

    async def settle(self, work: Callable[[], T], deadline: Deadline) -> T:
        """Run ``work`` on the files in the container, or, once exec has failed, on those from ConfigMaps and Secrets.

        Raises ``UnreachedError`` or ``TimeoutError``.
        """
        if self._desired is None:
            self._desired = await run_in_thread(partial(desired_files, self._host, self._kubectl), deadline)
        if self.files is self.remote:
            try:
                return await self.remote.settle(work, deadline)
            except UnreachedError as error:
                await self._fall_back_to_objects(error.missing, deadline)
        return await run_in_thread(work, deadline)

    async def _fall_back_to_objects(self, exec_failure: Missing, deadline: Deadline) -> None:
        """Read from ConfigMaps and Secrets from now on. Raises ``UnreachedError`` if they cannot replace exec."""
        async with self._falling_back:
            if self.files is not self.remote:
                return  # a concurrent read has done so
            missing = self._debug_failure or exec_failure
            has_shell = exec_failure.reason is not Reason.NO_SHELL
            read_objects = partial(files_without_exec, self._host, self._kubectl, missing, has_shell=has_shell)
            mounted = await run_in_thread(read_objects, deadline)
            if mounted is None:
                raise UnreachedError(missing) from None
            self.files = mounted


def desired_files(host: ContainerHost, kubectl: Kubectl) -> MountedFiles:
    """Return the files that a pod gets from those of its ConfigMaps and Secrets that can be read."""
    pods = kubectl.get("pods", PodObject, "--namespace", host.namespace)
    pod = None if isinstance(pods, Missing) else next((pod for pod in pods if pod.metadata.name == host.host), None)
    if pod is None or not pod.spec.containers:
        return MountedFiles({}, NOT_ASKED)
    container = container_of(pod, host.container)
    mounts = tuple(mount for mount in container.volume_mounts if not mount.mount_path.startswith(_OF_KUBERNETES))
    contents = dict(mounted_contents(pod, replace(container, volume_mounts=mounts), kubectl))
    return MountedFiles(contents, NOT_ASKED, pod.described(container))


def files_without_exec(
    host: ContainerHost, kubectl: Kubectl, missing: Missing, *, has_shell: bool
) -> MountedFiles | None:
    """Return the files from ConfigMaps and Secrets for a pod in which exec has failed for the reason ``missing``.

    Return ``None`` if the pod has no such files, or if it runs steadily and has a shell, so that exec should work.
    """
    pod = get_pod(host, kubectl)
    if pod is None:
        return None
    container = container_of(pod, host.container)
    status = pod.status_of(container.name)
    # a container that ends at once may run for a moment, or still be reported as running
    runs_steadily = status.state.running is not None and status.last_state.terminated is None
    if has_shell and runs_steadily:
        return None
    contents = dict(mounted_contents(pod, container, kubectl))
    return MountedFiles(contents, missing, pod.described(container)) if contents else None


class MountedFiles(FileSystem):
    """Some files of a ``pod`` in memory. Paths outside of their objects are unknown for the reason ``missing``."""

    def __init__(self, contents: Mapping[str, bytes], missing: Missing, pod: Pod | None = None) -> None:
        self.contents = contents
        self.missing = missing
        self._pod = pod

    def _is_absent(self, path: Path | str) -> bool:
        """Tell whether a path is in a ConfigMap or a Secret that was read, and that has no such file."""
        if self._pod is None or object_key(self._pod, str(path)) is None or self.kind(path) is not None:
            return False
        is_above_mount = any(PurePosixPath(mount.path).is_relative_to(path) for mount in self._pod.mounts)
        return not is_above_mount and self._pod.mount(str(path)) in map(self._pod.mount, self.contents)

    def read_file(self, path: Path | str, limit: int) -> Evidence[bytes]:
        """Read a file of at most ``limit`` bytes."""
        content = self.contents.get(str(path))
        if content is None:
            return Missing.of(Reason.NOT_FOUND, str(path)) if self._is_absent(path) else self.missing
        return Seen(content, str(path)) if len(content) <= limit else too_large(len(content), limit, str(path))

    def list_directory(self, path: Path | str, limit: int) -> Evidence[tuple[str, ...]]:  # noqa: ARG002 - as all file systems
        """Return the names in the directory of an object that was read; any other directory is unknown."""
        names = sorted(file.name for file in map(PurePosixPath, self.contents) if file.parent == PurePosixPath(path))
        is_of_object = self._pod is not None and object_key(self._pod, str(path)) is not None
        return Seen(tuple(names), str(path)) if names and is_of_object else self.missing

    def kind(self, path: Path | str) -> Kind | None:
        """Return the file type at a path; ``None`` if it is unknown."""
        if str(path) in self.contents:
            return "file"
        return "directory" if any(PurePosixPath(file).is_relative_to(path) for file in self.contents) else None

    def exists(self, path: Path | str) -> bool:
        """Return true unless a path is known to be absent."""
        return not self._is_absent(path)

    def resolve(self, path: Path) -> Path:
        """Return the path as it is."""
        return path

    def written_at(self, path: Path) -> float | None:  # noqa: ARG002 - as all file systems
        """Return ``None``: the API server reports no modification time."""
        return None

    def entry(self, path: Path) -> PathEntry | None:  # noqa: ARG002 - as all file systems
        """Return ``None``: the mode and the owner are unknown."""
        return None

    def disk(self, path: Path) -> Disk | None:  # noqa: ARG002 - as all file systems
        """Return ``None``: it is unknown."""
        return None

    def open_log(self, path: Path) -> OpenLog:
        """Raise ``OSError``, because mounted files contain no logs."""
        raise OSError(errno.EHOSTUNREACH, "the container is not running", str(path))
