"""Finds out whether a server runs an old patch release of nats-server."""

from __future__ import annotations

import re
from typing import Final

from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.server_versions import NEWEST_PATCHES

_RELEASE: Final = re.compile(r"v?([0-9]{1,6})\.([0-9]{1,6})\.([0-9]{1,6})")


def old_patch_release(cluster: Cluster) -> str:
    """Return a sentence on the oldest server that lacks patches; empty if no server does."""
    releases = []
    for node in cluster.nodes:
        if not isinstance(node.version, Seen):
            continue
        if match := _RELEASE.match(node.version.value):
            releases.append([int(number) for number in match.groups()])
    for major, minor, patch in sorted(releases):
        newest = NEWEST_PATCHES.get((major, minor), 0)
        if patch < newest:
            series = f"{major}.{minor}"
            return f"nats-server {series}.{patch} is an old patch release; {series}.{newest} corrects defects."
    return ""
