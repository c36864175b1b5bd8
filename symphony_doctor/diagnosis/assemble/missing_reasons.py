"""Reasons for values that neither the server nor the files of a node have."""

from __future__ import annotations

from msgspec.structs import replace

from symphony_doctor.model.cluster import Node
from symphony_doctor.model.evidence import Evidence, EvidenceState, Missing, Reason, Seen


def missing_from_config(node: Node, key: str) -> Missing:
    """Return why nats.config gives no value for ``key``: it is absent or unresolved, or the file could not be read."""
    config = node.nats_config
    if isinstance(config, Seen):
        return config.value.lacking(key) or Missing.of(Reason.LACKS, config.where, key, "nats.config")
    return as_unknown(config)


def as_unknown(missing: Missing) -> Missing:
    """Treat an absent file as unreadable, because the node's settings are then unknown."""
    return replace(missing, state=EvidenceState.UNREADABLE) if missing.is_absence else missing


def better_reason(live: Evidence[object], files: Missing) -> Missing:
    """Return the more helpful reason why neither the server (``live``) nor the ``files`` gave a value.

    A read that failed says more than one that was not asked for. If neither was asked for, both reasons are joined.
    """
    if not isinstance(live, Missing) or files.state is not EvidenceState.NOT_ASKED:
        return files
    if live.state is not EvidenceState.NOT_ASKED:
        return live
    return Missing(EvidenceState.NOT_ASKED, ", and ".join(dict.fromkeys((files.why, live.why))))
