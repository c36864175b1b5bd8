"""Paths of a node's data, as its server and its nats.config spell them."""

from __future__ import annotations

import posixpath


def is_default_store(path: str) -> bool:
    """Tell whether a jetstream directory may be the one that a server takes without store_dir, in its TMPDIR."""
    is_temporary = path.startswith(("/tmp/", "/var/tmp/", "/run/", "/dev/shm/"))  # noqa: S108 - compared, not used
    return is_temporary and not path.endswith("/storage/jetstream")


def is_same_path(path: str, other_path: str) -> bool:
    """Tell whether two paths can name the same directory.

    A relative path must be a suffix of the other one, because the server's working directory is unknown.
    """
    if not other_path.startswith("/"):
        return normalized(path).endswith(normalized(other_path).rstrip("/"))
    if not path.startswith("/"):
        return normalized(other_path).endswith(normalized(path).rstrip("/"))
    return normalized(path) == normalized(other_path)


def normalized(path: str) -> str:
    """Return a path as an absolute one, with ``.`` and ``..`` resolved and without repeated slashes."""
    return posixpath.normpath(f"/{path.lstrip('/')}")
