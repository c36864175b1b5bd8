"""Reasons for values that neither the server nor the files of a node have."""

from __future__ import annotations

from msgspec.structs import replace

from symphony_doctor.model.cluster import Node
from symphony_doctor.model.evidence import Evidence, Missing, Reason, Seen, State


def missing_from_config(node: Node, key: str) -> Missing:
    """Say why nats.config does not tell: the keys are absent or unknown, or the file could not be read."""
    config = node.nats_config
    if isinstance(config, Seen):
        return config.value.lacking(key) or Missing.of(Reason.LACKS, config.where, key, "nats.config")
    return as_unknown(config)


def as_unknown(missing: Missing) -> Missing:
    """Treat an absent file as unreadable, because the node's settings are then unknown."""
    return replace(missing, state=State.UNREADABLE) if missing.is_absence else missing


def better_reason(live: Evidence[object], files: Missing) -> Missing:
    """Choose the reason that helps most: what was tried and failed before what was not asked for."""
    if not isinstance(live, Missing) or files.state is not State.NOT_ASKED:
        return files
    if live.state is not State.NOT_ASKED:
        return live
    return Missing(State.NOT_ASKED, ", and ".join(dict.fromkeys((files.why, live.why))))
