"""The server versions whose stores the doctor may change. The layout of a store is not a public interface."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.server_versions import TESTED_SERIES
from symphony_doctor.model.words import join_names

ONLY_TESTED: Final = f"The doctor changes a server's files only for NATS {join_names(TESTED_SERIES)}"


def versions_in(cluster: Cluster) -> dict[str, str]:
    """Return the known versions by node. Only a running server reports its version."""
    return {node.name: node.version.value for node in cluster.nodes if isinstance(node.version, Seen)}


def untested_version_refusal(versions: Mapping[str, str]) -> str:
    """Return the refusal for the first node that does not run a tested release, or an empty string.

    ``versions`` are the NATS versions by node name. A prerelease, such as ``2.12.0-beta``, is not tested.
    """
    for node, version in versions.items():
        series, _, patch = version.rpartition(".")
        if series not in TESTED_SERIES or not patch.isdigit():
            return (
                f"{node} runs NATS {version or 'of an unknown version'}, which is not tested. {ONLY_TESTED}. "
                "Use one of these, or a newer symphony-doctor"
            )
    return ""
