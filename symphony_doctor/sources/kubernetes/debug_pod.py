"""``--debug-pods``: a temporary pod that mounts, read-only, the volumes of a pod that does not run or has no shell.

An ephemeral container of ``kubectl debug`` cannot mount a ``subPath``, and stays in the specification of its pod.
"""

from __future__ import annotations

import asyncio
import secrets
from pathlib import Path, PurePosixPath
from typing import Final

from symphony_doctor.common.polling import poll
from symphony_doctor.formats.services.kubernetes_objects import PodObject
from symphony_doctor.model.evidence import Missing, Reason
from symphony_doctor.model.kubernetes import READABLE_VOLUMES, Pod
from symphony_doctor.sources.deadline import Deadline, run_in_thread
from symphony_doctor.sources.kubernetes.discovery import Kubectl, container_of, get_pod
from symphony_doctor.sources.remote.container_host import ContainerHost, pod_host
from symphony_doctor.sources.remote.files import RemoteFiles
from symphony_doctor.sources.remote.script import PathStatus
from symphony_doctor.sources.remote.session import RemoteSession

_POLL_SECONDS: Final = 0.5
_ELSEWHERE: Final = PathStatus("x", readable=False)


class DebugPod:
    """The temporary pod for one node. ``files`` are ``None`` if the node needs none, or why it did not start."""

    def __init__(self, host: ContainerHost, directory: Path, kubectl: Kubectl) -> None:
        self.files: VolumeFiles | Missing | None = None
        self._host = host
        self._directory = directory
        self._kubectl = kubectl
        self._place = f"{host.url}{directory}"
        self._debug_host = pod_host(host.namespace, f"{host.host[:48].rstrip('.-')}-debug-{secrets.token_hex(3)}")
        self._creation: asyncio.Task[bytes | Missing] | None = None

    async def update(self, image: str, deadline: Deadline) -> None:
        """Start the pod if the node needs it now, and delete it if not. An empty ``image`` is that of the node."""
        try:
            pod = await run_in_thread(self._unreadable_pod, deadline)
            if pod is not None and isinstance(self.files, VolumeFiles) and self.files.lost is None:
                self.files.forget()  # the running debug pod still works; only what it has read is outdated
                return
            await self.close()
            if pod is not None:
                self.files = await self._start(pod, image, deadline)
        except TimeoutError:
            await self.close()
            self.files = self._failure(f"it did not start within {deadline.seconds:g} s. Check `kubectl get events`")

    async def close(self) -> None:
        """Delete the pod, also if its creation was interrupted."""
        files = self.files
        creation = self._creation
        self.files = None
        self._creation = None
        if isinstance(files, VolumeFiles):
            await files.close()
        if creation is not None:
            await creation
            # it writes nothing, so nothing needs to wait for its end
            await self._run("delete", "pod", self._debug_host.host, "--force", "--ignore-not-found", "--wait=false")

    def _unreadable_pod(self) -> PodObject | None:
        """Return the node's pod if no shell can be run in it; ``None`` if one can, or if the pod does not exist."""
        pod = get_pod(self._host, self._kubectl)
        if pod is None:
            return None
        shell_result = self._kubectl.run(*self._host.words[1:], "sh", "-c", ":")
        return pod if isinstance(shell_result, Missing) else None

    async def _start(self, pod: PodObject, image: str, deadline: Deadline) -> VolumeFiles | Missing:
        """Create a debug pod with the volumes of ``pod``, and return its files, or why it did not start.

        Raises ``TimeoutError``.
        """
        container = container_of(pod, self._host.container)
        node_pod = pod.described(container)
        image = image or node_pod.image
        manifest = pod.debug_manifest(container, image)
        if not manifest or not node_pod.machine:
            return self._failure("the pod is not scheduled, or has no volume that a second pod can mount")
        create = self._run("run", self._debug_host.host, f"--image={image}", f"--overrides={manifest}")
        self._creation = asyncio.create_task(create)
        # shielded, so that ``close`` can wait for an interrupted creation, and then delete the pod
        result = await asyncio.shield(self._creation)
        if isinstance(result, Missing):
            return result if result.reason is Reason.KUBERNETES_PERMISSION else self._failure(result.detail)
        return await self._wait_until_running(node_pod, deadline)

    async def _wait_until_running(self, node_pod: Pod, deadline: Deadline) -> VolumeFiles | Missing:
        """Return the files of the debug pod once it runs, or why it cannot start. Raises ``TimeoutError``."""
        async for _ in poll(deadline.remaining, _POLL_SECONDS):
            debug_pod = await run_in_thread(lambda: get_pod(self._debug_host, self._kubectl), deadline)
            if debug_pod is None:
                continue
            why_waiting = debug_pod.described(debug_pod.spec.containers[0]).waiting
            if why_waiting:
                advice = "Use --debug-pods IMAGE with an image that has a shell, such as busybox"
                return self._failure(f"{why_waiting}. {advice}")
            if debug_pod.status.phase == "Running":
                session = RemoteSession(self._debug_host, self._place, self._kubectl.environment)
                return VolumeFiles(session, self._directory, self._place, node_pod)
        raise TimeoutError

    async def _run(self, *arguments: str) -> bytes | Missing:
        return await asyncio.to_thread(self._kubectl.run, *arguments, "--namespace", self._host.namespace)

    def _failure(self, why: str) -> Missing:
        return Missing.of(Reason.NO_CONNECTION, self._place, f"cannot start a debug pod: {why}")


class VolumeFiles(RemoteFiles):
    """The files in a debug pod. Outside the shared volumes they are unknown, because the node has other ones there."""

    def __init__(self, session: RemoteSession, directory: Path, where: str, pod: Pod) -> None:
        super().__init__(session, directory, where)
        self._pod = pod

    def exists(self, path: Path | str) -> bool:
        """Return false only for a path that is known to be absent."""
        return self._status_of(path) is _ELSEWHERE or super().exists(path)

    def _status(self, verb: str, key: str, *, as_service: bool = False) -> PathStatus | None:
        """Return the status of the path ``key``, or ``None`` if it was not fetched yet.

        The debug pod shows the node's files only in the shared volumes, and in the directories above a mount. Any other
        path gets the status ``_ELSEWHERE``.
        """
        status = super()._status(verb, key, as_service=as_service)
        if status is None:
            return None
        # a link can lead out of its volume
        may_be_link = status.link or status.kind in "nl"
        path = (self._real(key) or key) if may_be_link else key
        # the verb "P" asks only for the status of a path, and not for its content
        is_status_of_directory = verb == "P" and status.kind == "d"
        if self._is_in_shared_volume(path) or (is_status_of_directory and self._is_above_mount(path)):
            return status
        return _ELSEWHERE

    def _is_in_shared_volume(self, path: str) -> bool:
        """Tell whether a path of the node's container is in a volume that the debug pod can mount too."""
        mount = self._pod.mount(path)
        return mount is not None and mount.kind in READABLE_VOLUMES

    def _is_above_mount(self, path: str) -> bool:
        """Tell whether a path is a mount point of the node's container, or a parent of one."""
        return any(PurePosixPath(mount.path).is_relative_to(path) for mount in self._pod.mounts)

    def _refuse_no_directory(self) -> None:
        """Accept any directory: it can be in the image of the node."""

    def _failure(self, status: PathStatus, where: str, expected: str) -> Missing:
        if status is not _ELSEWHERE:
            return super()._failure(status, where, expected)
        why = "is not on a volume that a debug pod can mount. Use --node with a sidecar (POD:CONTAINER)"
        return Missing.of(Reason.NOT_READ, where, why)
