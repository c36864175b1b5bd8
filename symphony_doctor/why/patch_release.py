"""Tells whether a server runs an old patch release of nats-server."""

from __future__ import annotations

import re
from typing import Final

from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import Seen

NEWEST_PATCHES: Final = {(2, 10): 29, (2, 11): 17, (2, 12): 15, (2, 14): 11, (2, 15): 4}
"""The last patch release of each series that is known to exist. An outdated entry only hides the hint."""

_RELEASE: Final = re.compile(r"v?([0-9]{1,6})\.([0-9]{1,6})\.([0-9]{1,6})")


def old_patch_release(cluster: Cluster) -> str:
    """Return a sentence on the oldest server that lacks patches; empty if there is none."""
    texts = (node.version.value for node in cluster.nodes if isinstance(node.version, Seen))
    matches = filter(None, map(_RELEASE.match, texts))
    for major, minor, patch in sorted(tuple(map(int, match.groups())) for match in matches):
        newest = NEWEST_PATCHES.get((major, minor), 0)
        if patch < newest:
            series = f"{major}.{minor}"
            return f"nats-server {series}.{patch} is an old patch release; {series}.{newest} corrects defects."
    return ""
