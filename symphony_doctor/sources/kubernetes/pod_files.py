"""Files of a pod: inside its container; without a running shell there, those mounted from ConfigMaps and Secrets."""

from __future__ import annotations

import asyncio
import errno
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path, PurePosixPath
from typing import TypeVar

from symphony_doctor.model.evidence import Evidence, Missing, Reason, Seen
from symphony_doctor.model.jetstream import Disk
from symphony_doctor.sources.deadline import Deadline, run_in_thread
from symphony_doctor.sources.files.delegating_files import DelegatingFiles
from symphony_doctor.sources.files.file_system import FileSystem, Kind, OpenLog, UnreachedError
from symphony_doctor.sources.files.links import Entry
from symphony_doctor.sources.files.reading import too_large
from symphony_doctor.sources.kubernetes.discovery import Kubectl, container_of, get_pod, mounted_contents
from symphony_doctor.sources.remote.container_host import ContainerHost
from symphony_doctor.sources.remote.files import RemoteFiles

T = TypeVar("T")


class PodFiles(DelegatingFiles):
    """Reads inside the container or its ``debug`` pod, and from the API server once that is impossible."""

    def __init__(
        self, remote: RemoteFiles, host: ContainerHost, kubectl: Kubectl, debug: RemoteFiles | Missing | None = None
    ) -> None:
        self.remote = debug if isinstance(debug, RemoteFiles) else remote
        super().__init__(self.remote)
        self._debug_failure = debug if isinstance(debug, Missing) else None
        self._host = host
        self._kubectl = kubectl
        self._falling_back = asyncio.Lock()

    async def settle(self, work: Callable[[], T], deadline: Deadline) -> T:
        """Run ``work``; if exec fails, on the mounted files. Raises ``UnreachedError`` or ``TimeoutError``."""
        if self.files is self.remote:
            try:
                return await self.remote.settle(work, deadline)
            except UnreachedError as error:
                async with self._falling_back:
                    if self.files is self.remote:
                        missing = self._debug_failure or error.missing
                        has_shell = error.missing.reason is not Reason.NO_SHELL
                        reading = partial(contents_without_exec, self._host, self._kubectl, has_shell=has_shell)
                        contents = await run_in_thread(reading, deadline)
                        if not contents:
                            raise UnreachedError(missing) from None
                        self.files = MountedFiles(contents, missing)
        return await run_in_thread(work, deadline)


def contents_without_exec(host: ContainerHost, kubectl: Kubectl, *, has_shell: bool) -> dict[str, bytes]:
    """Return the files from ConfigMaps and Secrets by path, if the pod does not run or has no shell."""
    pod = get_pod(host, kubectl)
    if pod is None:
        return {}
    container = container_of(pod, host.container)
    status = pod.status_of(container.name)
    # a container that ends at once may run for a moment, or still be reported as running
    if has_shell and status.state.running is not None and status.last_state.terminated is None:
        return {}
    return dict(mounted_contents(pod, container, kubectl))


class MountedFiles(FileSystem):
    """Some files in memory. Everything else may exist, and is unknown for the reason ``missing``."""

    def __init__(self, contents: Mapping[str, bytes], missing: Missing) -> None:
        self.contents = contents
        self.missing = missing

    def read_file(self, path: Path | str, limit: int) -> Evidence[bytes]:
        """Read a file of at most ``limit`` bytes."""
        content = self.contents.get(str(path))
        if content is None:
            return self.missing
        return Seen(content, str(path)) if len(content) <= limit else too_large(len(content), limit, str(path))

    def list_directory(self, path: Path | str, limit: int) -> Evidence[tuple[str, ...]]:  # noqa: ARG002 - as all file systems
        """Return that the names are unknown: other volumes may be mounted there."""
        return self.missing

    def kind(self, path: Path | str) -> Kind | None:
        """Return the file type at a path; ``None`` if it is unknown."""
        if str(path) in self.contents:
            return "file"
        return "directory" if any(PurePosixPath(each).is_relative_to(path) for each in self.contents) else None

    def exists(self, path: Path | str) -> bool:  # noqa: ARG002 - as all file systems
        """Return true: nothing is known to be absent."""
        return True

    def resolve(self, path: Path) -> Path:
        """Return the path as it is."""
        return path

    def written_at(self, path: Path) -> float | None:  # noqa: ARG002 - as all file systems
        """Return ``None``: the API server reports no modification time."""
        return None

    def entry(self, path: Path) -> Entry | None:  # noqa: ARG002 - as all file systems
        """Return ``None``: the mode and the owner are unknown."""
        return None

    def disk(self, path: Path) -> Disk | None:  # noqa: ARG002 - as all file systems
        """Return ``None``: it is unknown."""
        return None

    def open_log(self, path: Path) -> OpenLog:
        """Raise ``OSError``, because mounted files contain no logs."""
        raise OSError(errno.EHOSTUNREACH, "the container is not running", str(path))
