"""Purged messages that a server has brought back after a crash.

Before 2.10.28 and 2.11.2, a purge of the first messages of a stream writes no tombstones (``Compact`` and ``PurgeEx``
in filestore.go). Only the stream's index records it, and a server that was killed rebuilds that from the blocks.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.copy_comparison import Copy
from symphony_doctor.model.copy_samples import server_with
from symphony_doctor.model.version_defaults import release_numbers

_CORRECTED_IN: Final = {(2, 10): (2, 10, 28), (2, 11): (2, 11, 2)}

_MIN_OTHER_COPIES: Final = 2
"""One damaged disk explains one short copy at least as well."""


def may_have_forgotten_purge(cluster: Cluster, copy: Copy, other_copies: Iterable[Copy]) -> bool:
    """Tell whether a copy alone begins earlier than the other copies, and such a crash can explain that.

    That is not a proof: the others can have lost their first messages. But such a loss shows and spreads when a server
    starts, so the server of the fuller copy must be the last one that has started.
    """
    others = [each for each in other_copies if each.messages is not None]
    if not copy.messages or len(others) < _MIN_OTHER_COPIES or any(each.first <= copy.first for each in others):
        return False
    server = server_with(cluster, copy)
    if server is None or not _forgets_purges(server.version):
        return False
    other_servers = (server_with(cluster, each) for each in others)
    return all(each is not None and each.started_at < server.started_at for each in other_servers)


def _forgets_purges(version: str) -> bool:
    release = release_numbers(version)
    return any(release[:2] == series and release < corrected for series, corrected in _CORRECTED_IN.items())
