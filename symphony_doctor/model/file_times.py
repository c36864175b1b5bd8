"""When the configuration files of a node were written, compared with its start and with the files of other nodes."""

from __future__ import annotations

from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.lookup import items_of

_ROUNDING_SECONDS = 2.0
"""Seconds by which a start can appear too early: the boot time and the times of files are whole seconds."""

_MAX_UNMEASURED_SKEW_SECONDS = 60.0
"""Seconds by which a clock may be ahead of the doctor's if no server has reported it."""


def written_at(node: Node, file: str) -> float | None:
    """Return when symphony.config or nats.config was last written, by the clock of its host; ``None`` if unknown."""
    config = node.symphony_config if file == "symphony.config" else node.nats_config
    return config.value.written_at if isinstance(config, Seen) else None


def clock_offset(node: Node) -> float:
    """Return the seconds by which the clock of a node is ahead of the doctor's; 0 if unknown."""
    for response in (node.server, node.ping):
        if not isinstance(response, Seen):
            continue
        # a slow response is not a wrong clock
        measurement_error = response.value.round_trip + _ROUNDING_SECONDS
        if abs(response.value.clock_offset) > measurement_error:
            return response.value.clock_offset
    return 0.0


def written_by_doctor_clock(node: Node, file: str) -> float | None:
    """Return when a file was last written, by the doctor's clock; ``None`` if unknown."""
    written = written_at(node, file)
    return None if written is None else written - clock_offset(node)


def last_start(node: Node) -> float:
    """Return when the server of a node was last started, by the server or its log, in Unix seconds; 0 if unknown."""
    reported = node.server.value.started_at if isinstance(node.server, Seen) else 0.0
    return max((reported, *(log.started_at or 0.0 for log in items_of(node.log))))


def started_at(node: Node) -> float | None:
    """Return when the instance that uses the files of a node started, by the clock of its host.

    Return ``None`` for a copy of a directory: its times are those of the copying.
    """
    process_started_at = node.instance.value.started_at if isinstance(node.instance, Seen) else None
    if process_started_at is None and not isinstance(node.pod, Seen):
        return None  # neither a process nor a container uses these files
    # the setup wizard writes the files, and then starts the server in the same process
    return max(process_started_at or 0.0, last_start(node)) or None


def is_written_since_start(cluster: Cluster, node: Node, file: str) -> bool | None:
    """Tell whether a file is newer than the running instance; ``None`` if the two times cannot be compared."""
    written = written_at(node, file)
    # a time in the future comes from another clock, such as that of a file server
    if written is not None and written > cluster.observed_at + clock_offset(node) + _MAX_UNMEASURED_SKEW_SECONDS:
        return None
    return has_later_time_than_start(node, file)


def has_later_time_than_start(node: Node, file: str) -> bool | None:
    """Tell whether the time of a file is after the start of the running instance; ``None`` if either is unknown."""
    written = written_at(node, file)
    started = started_at(node)
    if written is None or started is None:
        return None
    return written > started + _ROUNDING_SECONDS
