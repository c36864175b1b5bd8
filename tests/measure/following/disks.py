"""The disks of a node, as file systems in memory."""

from __future__ import annotations

import contextlib
import os
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

from tests.hosts.machine import SERVICE_USER
from tests.support.disks import mount_tmpfs, resize_tmpfs

from .shapes import HALF_FULL, LINK, MOUNT_POINT

SMALL_MAX_FILE = 150 * 2**20
"""The limit of a store on the half full disk."""

_SIZE = 4 * 2**30
_SMALL_SIZE = 400 * 2**20


def link_target(host: str) -> str:
    """Return where the linked store of a host lies. The path is relative, so that it also holds outside the host."""
    return f"../disks/{host}"


def mount_disks(data: Path, store: str, mounts: contextlib.ExitStack) -> Path:
    """Put a data directory on a disk of its own, and lay out its store. Return the disk that has the store."""
    former = data.rename(data.with_suffix(".former"))
    _mount(data, mounts)
    disk = data
    if store == LINK:
        disk = (data / link_target(data.name)).resolve()
        _mount(disk, mounts)
        (data / "storage").symlink_to(link_target(data.name))
    elif store == MOUNT_POINT:
        disk = data / "storage"
        _mount(disk, mounts)
    elif store == HALF_FULL:
        resize_tmpfs(data, _SMALL_SIZE)
        _occupy(data, _SMALL_SIZE // 2, mounts)
    shutil.copytree(former, data, dirs_exist_ok=True)
    shutil.rmtree(former)
    return disk


def _mount(path: Path, mounts: contextlib.ExitStack) -> None:
    path.mkdir(parents=True)
    mount_tmpfs(path, mounts)
    resize_tmpfs(path, _SIZE)
    path.chmod(0o750)
    os.chown(path, SERVICE_USER, SERVICE_USER)


def _occupy(disk: Path, size_bytes: int, mounts: contextlib.ExitStack) -> None:
    """Take space with a file that has no name, as if it lay in another directory of the disk."""
    descriptor = os.open(disk, os.O_TMPFILE | os.O_WRONLY, 0o600)
    mounts.callback(os.close, descriptor)
    os.posix_fallocate(descriptor, 0, size_bytes)


@contextlib.contextmanager
def full(disk: Path) -> Iterator[None]:
    """Shrink a disk to the space that is in use."""
    size = shutil.disk_usage(disk).total
    # the kernel refuses if the server has written more in the meantime
    while subprocess.run(["mount", "-o", f"remount,size={shutil.disk_usage(disk).used}", disk], check=False).returncode:
        assert disk.is_mount()
    try:
        yield
    finally:
        resize_tmpfs(disk, size)
