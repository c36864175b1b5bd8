"""File systems in memory, as separate disks of a node."""

import subprocess

import pytest


def mount_tmpfs(path, mounts):
    """Mount an empty disk until the exit stack ``mounts`` ends."""
    if subprocess.call(["/bin/mount", "-t", "tmpfs", "-o", "size=20g", "tmpfs", path]):
        pytest.skip("needs the permission to mount")
    mounts.callback(subprocess.check_call, ["/bin/umount", "--lazy", path])


def mount_again(path, mounts):
    """Make a directory a bind mount of itself, with the same device, until the exit stack ``mounts`` ends."""
    subprocess.check_call(["/bin/mount", "--bind", path, path])
    # its parent can be unmounted first
    mounts.callback(subprocess.call, ["/bin/umount", "--lazy", "--quiet", path])


def resize_tmpfs(path, size_bytes):
    subprocess.check_call(["/bin/mount", "-o", f"remount,size={size_bytes}", path])
