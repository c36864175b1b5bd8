"""Servers that end without a shutdown and start again."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import pairwise

from symphony_doctor.api import (
    Cluster,
    EvidenceEntry,
    FatalLine,
    FatalReason,
    Finding,
    Gap,
    Inspect,
    Iterator,
    Kind,
    Log,
    Node,
    Remedy,
    RequestEffect,
    Severity,
    Unit,
    check,
)
from symphony_doctor.internal_api import EntryKind, node_finding, require

from ..common.causes import on_same_node
from ..common.failure_causes import fatal_line
from ..common.wording import minute_text
from ..remedies.commands import read_log
from ..remedies.starting import list_loading


@check(
    "SV008",
    name="server-crashing",
    severity=Severity.ERROR,
    needs=(Kind.LOG,),
    explained_by=on_same_node("K8001", "SV012", "JS037"),
    affects_requests=RequestEffect.LIKELY,
)
def server_crashing(
    cluster: Cluster, *, most_restarts: int = 3, recent_seconds: float = 3600
) -> Iterator[Finding | Gap]:
    """A server crashes or is killed repeatedly, and its service starts it again.

    What it means: the node looks healthy between two crashes. After each one its replicas catch up again, and leaders
    move. The usual causes are too little memory and a watchdog or probe that kills the server.

    How it is seen: within recent_seconds, the log contains at least most_restarts starts without a preceding shutdown.
    A clean restart clears the finding. So does an uptime of three times the longest run between the crashes.
    Failed starts do not count after a successful one. If the server runs, and the log ends with 'address already in
    use', a second process of the node fails to start. This happens when a former process still runs, or when both a
    container and a service use one nats.config. If the server was stopped at least twice while it was loading streams,
    it does not get enough time to start.

    What else it could be: a test of failures that kills the server on purpose.

    By hand: read the log before each start, and look for 'Out of memory' in the kernel's log. The service manager also
    logs why the process ended.

    Verify: `nats server list` shows an uptime that grows.
    """
    logs = yield from require(cluster, lambda node: node.log)
    for node in cluster.nodes:
        fatal = fatal_line(node)
        # a server that cannot start at all is not crashing: its log ends with a fatal line that gives the reason
        cannot_start = fatal is not None and not _is_from_second_process(fatal, node)
        if node.name not in logs or cannot_start:
            continue
        for log in logs[node.name].value:
            # here, a fatal line can only be that of a second process
            if finding := _judge_log(node, log, fatal, cluster.observed_at, most_restarts, recent_seconds):
                yield finding
                break


def _is_from_second_process(fatal: FatalLine, node: Node) -> bool:
    """Tell whether a fatal line comes from a second process, which found its port taken by the running server."""
    return fatal.reason is FatalReason.ADDRESS_IN_USE and node.is_up


def _judge_log(
    node: Node, log: Log, second_process_line: FatalLine | None, now: float, most_restarts: int, recent_seconds: float
) -> Finding | None:
    """Return the finding for the recent interrupted starts or crashes in one log; ``None`` if they are few or over.

    A start is interrupted if the server ended while it loaded its streams. A crash is a start that follows a run
    without an orderly stop; ``most_restarts`` of them within ``recent_seconds`` are a finding.

    ``second_process_line`` is given if the server runs while a second process of the node fails to open its ports. The
    crashes in the log are then the failed starts of that process.
    """
    interrupted_starts = _recent(log.interrupted, now, recent_seconds)
    if len(interrupted_starts) >= _MIN_INTERRUPTED_STARTS and not node.is_up:
        return _interrupted_starts_finding(node, log, len(interrupted_starts))
    if _mixes_several_servers(log):
        return None  # the start of one server follows that of another without a shutdown, which looks like a crash

    if second_process_line is not None:
        failed_starts = _recent(log.crashes, now, recent_seconds)
        if len(failed_starts) >= most_restarts and _may_crash_again(log, failed_starts, now, is_running=False):
            return _second_process_finding(node.name, second_process_line, len(failed_starts))
        return None

    if log.fatal is not None:
        # The last run ended with a fatal line. The caller has excluded a cause that still exists, so it was corrected
        # since. Only the next start can show whether the server still crashes.
        return None
    crashes = _recent(_without_failed_starts(log), now, recent_seconds)
    if len(crashes) >= most_restarts and _may_crash_again(log, crashes, now, is_running=node.is_up):
        return _crashes_finding(node.name, log, crashes, now)
    return None


def _recent(times: Iterable[float], now: float, seconds: float) -> list[float]:
    """Return the ``times`` that are at most ``seconds`` ago."""
    return [time for time in times if now - time <= seconds]


def _mixes_several_servers(log: Log) -> bool:
    """Tell whether servers with different names have written to this log."""
    return bool({*log.former_names} - {log.server_name})


_MIN_INTERRUPTED_STARTS = 2
"""Interrupted starts from which on there is a finding. A single one can be a canceled upgrade."""

_MIN_RUN_SECONDS = 60.0
_MIN_FATAL_RUN_SECONDS = 3.0
"""Seconds that a run counts at least. A kill can come at any time; a server that fails at its start does so again."""


def _interrupted_starts_finding(node: Node, log: Log, times: int) -> Finding:
    """Return the finding for a server that was stopped several times while it was still loading its streams."""
    streams = f" It is loading {list_loading(log.loading)}." if log.loading else ""
    return node_finding(
        title=f"{node.name} was stopped {times} times before it had loaded its streams",
        detail="Its ports open when all streams are loaded. A liveness probe, a start timeout or a user stops it "
        f"before that, and the next start begins again.{streams}",
        evidence=EvidenceEntry(
            node.name, log.path, "'Server is ready' after each start", f"{times} starts that ended before that"
        ),
        remedies=Remedy(
            f"Give the server of {node.name} more time to start, and wait: TimeoutStartSec of a service, "
            "startupProbe of a pod, or start_period of a container",
            (
                *read_log((node.name,), 200),
                Inspect(("systemctl", "show", Unit(), "--property=TimeoutStartUSec,WatchdogUSec"), node=node.name),
            ),
        ),
    )


def _times(log: Log, kind: EntryKind) -> list[float]:
    entries = log.history.entries if log.history is not None else ()
    return [entry.at for entry in entries if entry.kind is kind]


def _start_before(log: Log, restart: float) -> float:
    """Return when the run began that ended before a start; 0 if the log does not contain it."""
    return max((start for start in log.starts if start < restart), default=0.0)


def _without_failed_starts(log: Log) -> list[float]:
    """Return the starts after crashes, but not those after a run that never got ready, if a later run did."""
    ready = _times(log, EntryKind.READY)
    crashes = []
    for restart in log.crashes:
        began = _start_before(log, restart)
        next_ready = min((time for time in ready if time >= began), default=None)
        if next_ready is None or next_ready < restart:
            crashes.append(restart)
    return crashes


def _may_crash_again(log: Log, crashes: list[float], now: float, *, is_running: bool) -> bool:
    """Return whether the crashes may continue. A clean stop ends them, and so does a much longer run."""
    if log.stopped or (log.starts and log.starts[-1] not in log.crashes):
        return False
    longest = max([_MIN_RUN_SECONDS, *(later - earlier for earlier, later in pairwise(crashes))])
    if is_running and (lasted := _longest_fatal_run(log, crashes)) is not None:
        longest = max(lasted, _MIN_FATAL_RUN_SECONDS)
    return now - log.crashes[-1] <= 3 * longest


def _longest_fatal_run(log: Log, crashes: list[float]) -> float | None:
    """Return the most seconds from a start to its fatal line; ``None`` if a run has ended without such a line."""
    fatal = _times(log, EntryKind.FATAL)
    lengths = []
    # the first crash can be what did the damage, such as a power failure
    for restart in crashes[1:]:
        began = _start_before(log, restart)
        ended = max((time for time in fatal if began <= time < restart), default=None)
        if ended is None:
            return None
        lengths.append(ended - began)
    return max(lengths, default=None)


def _crashes_finding(node: str, log: Log, crashes: list[float], now: float) -> Finding:
    """Return the finding for a server that has crashed repeatedly. ``crashes`` are the times of the next starts."""
    return node_finding(
        title=f"{node} crashed or was killed {len(crashes)} times in {minute_text(now - crashes[0])}",
        detail="Its log contains no shutdown before these starts. The node was missing after each crash.",
        evidence=EvidenceEntry(node, log.path, "a shutdown before each start", f"{len(crashes)} starts without one"),
        remedies=Remedy(
            f"Find out what ends the server of {node}",
            (
                *read_log((node,), 200),
                Inspect(
                    ("journalctl", "-k", "--no-pager", "--all"),
                    as_root=True,
                    pipe=("grep", "-i", "-A3", "out of memory"),
                    node=node,
                ),
            ),
        ),
    )


def _second_process_finding(node: str, fatal: FatalLine, starts: int) -> Finding:
    """Return the finding for a second process of a node, which fails at each start because its ports are in use."""
    port_filter = ("sport", "=", f":{fatal.port}") if fatal.port else ()
    sockets = Inspect(("ss", "-ltnp", *port_filter), as_root=True, node=node)
    return node_finding(
        title=f"A second process of {node} is started repeatedly, but its ports are in use",
        detail="Each start also opens the store of the running server, which can damage it.",
        evidence=EvidenceEntry(node, fatal.where, "one process", f"{starts} starts, the last one: {fatal.text}"),
        remedies=Remedy(
            f"Find both processes of {node}, and stop the one that its service manager does not start",
            (
                sockets,
                Inspect(("systemctl", "status", Unit(), "--no-pager", "--all"), node=node),
                Inspect(("docker", "ps"), node=node),
            ),
        ),
    )
