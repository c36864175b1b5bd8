"""The store of a server, from the paths of its open files in /proc/PID/fd."""

from __future__ import annotations

from symphony_doctor.formats.patterns import lazy_pattern

_FILE_IN_STORE = lazy_pattern(r".*?/jetstream(?=/[^/]+/(?:streams|_js_)/)")
"""Below ``jetstream``, each account has its streams, and the system account has the Raft groups in ``_js_``."""


def store_of(open_file: str) -> str:
    """Return the JetStream directory that contains a file of a stream or a Raft group; empty for any other file."""
    match = _FILE_IN_STORE.match(open_file)
    return match[0] if match else ""
