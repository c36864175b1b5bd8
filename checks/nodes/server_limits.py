"""Limits of a server: client connections, open files, its disk and its processor time."""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from msgspec.structs import replace
from symphony_doctor.api import (
    AnyStep,
    Cluster,
    EvidenceEntry,
    EvidenceState,
    Finding,
    Gap,
    Inspect,
    Iterator,
    Kind,
    LogEvent,
    LogKind,
    Missing,
    Node,
    Reason,
    Remedy,
    RequestEffect,
    Risk,
    Run,
    Seen,
    Server,
    Severity,
    Subject,
    Unit,
    check,
    format_size,
)
from symphony_doctor.internal_api import namespace_of, node_finding, node_of, one_sample, require

from ..common.causes import FULL_DISK, on_same_node
from ..common.ongoing_complaints import recent_events
from ..common.stalls import delays, logged_stalls
from ..common.wording import time_text
from ..remedies.charts import open_files_of_pod
from ..remedies.commands import RESTART, describe_container, edit, report


@one_sample("a server is below its limit again after each refusal")
@check(
    "SV006",
    name="server-limit",
    severity=Severity.ERROR,
    needs=(Kind.SERVER, Kind.LOG),
    # streams that failed for want of a file descriptor
    explained_by=on_same_node("JS017", kind="setting"),
    affects_requests=RequestEffect.LIKELY,
)
def server_limit(
    cluster: Cluster, *, most_percent: float = 95.0, recent_seconds: float = 3600
) -> Iterator[Finding | Gap]:
    """A server is at its limit of client connections, open files, JetStream requests, or replicated streams.

    What it means: at max_connections the server refuses every further client, with 'maximum connections exceeded'.
    Without a free file descriptor it accepts no connection, and JetStream cannot open its files: streams on this node
    fail one after the other. At jetstream.limits.max_ha_assets it gets no further replicas: new buckets fail with 'no
    suitable peers for placement'. If too many requests to the JetStream API wait, the server drops them, and clients
    time out: they cannot create or read streams and consumers.

    How it is seen: the server reports its client connections and max_connections (VARZ), and its replicated streams and
    consumers (ha_assets) and their limit. From most_percent on it is a warning. The log contains 'too many open files'
    or 'JetStream API queue limit reached' since the last start, within recent_seconds.

    What else it could be: clients that reconnect without closing their connection, or that ask for the state of a
    stream or consumer before each message.

    By hand: find the clients that hold the connections or send the requests. Raise max_connections in nats.config, or
    LimitNOFILE of the service, and restart the node. A higher request_queue_limit only lets more requests wait.

    Verify: `nats server list` shows the connections of each server.
    """
    servers = yield from require(cluster, lambda node: node.server)
    logs = yield from require(cluster, lambda node: node.log)

    def is_nearly_reached(used: int, limit: int) -> bool:
        return limit > 0 and 100 * used >= most_percent * limit

    for node, seen in sorted(servers.items()):
        if is_nearly_reached(seen.value.connections, seen.value.max_connections):
            yield _connections_finding(node, seen)
        if is_nearly_reached(seen.value.ha_assets, seen.value.max_ha_assets):
            yield _ha_assets_finding(node, seen)
    out_of_files = recent_events(cluster, logs, LogKind.FILES, recent_seconds)
    for node, event in _last_of_running_nodes(cluster, out_of_files):
        yield _open_files_finding(cluster, node, event)
    dropped_requests = recent_events(cluster, logs, LogKind.REQUESTS, recent_seconds)
    for node, event in _last_of_running_nodes(cluster, dropped_requests):
        yield _dropped_requests_finding(node, event)


def _last_of_running_nodes(cluster: Cluster, events: Iterable[tuple[str, LogEvent]]) -> Iterator[tuple[str, LogEvent]]:
    """Yield each node that is not down, with the last of its ``events``."""
    for node, event in dict(events).items():
        if not node_of(cluster, node).is_down:
            yield node, event


def _connections_finding(node: str, seen: Seen[Server]) -> Finding:
    """Return the finding for a server near max_connections: a warning below the limit, and an error at it."""
    used = seen.value.connections
    limit = seen.value.max_connections
    is_full = used >= limit
    return node_finding(
        title=f"{node} has {used} of {limit} allowed client connections",
        detail="At max_connections, the server will refuse new clients with 'maximum connections exceeded'.",
        subject=Subject("setting", f"max_connections of {node}"),
        from_settings=("max_connections",),
        evidence=EvidenceEntry(node, seen.where, f"fewer than max_connections {limit}", str(used)),
        remedies=(
            Remedy(
                "Find out which clients hold the connections, with system-account credentials",
                (report("connections", "--sort", "uptime"),),
            ),
            replace(edit("nats.config", (node,), "raise max_connections"), condition="all of these clients are needed"),
        ),
        severity=None if is_full else Severity.WARNING,
    )


def _ha_assets_finding(node: str, seen: Seen[Server]) -> Finding:
    """Return the finding for a server near max_ha_assets: a warning below the limit, and an error at it."""
    used = seen.value.ha_assets
    limit = seen.value.max_ha_assets
    return node_finding(
        title=f"{node} has {used} of {limit} allowed replicated streams and consumers",
        detail=("New" if used >= limit else "At the limit, new")
        + " streams will get no replica on this node, and may be refused.",
        subject=Subject("setting", f"jetstream.limits.max_ha_assets of {node}"),
        from_settings=("jetstream.limits.max_ha_assets",),
        evidence=EvidenceEntry(node, seen.where, f"fewer than max_ha_assets {limit}", str(used)),
        remedies=edit("nats.config", (node,), "raise max_ha_assets in the limits block of jetstream"),
        severity=None if used >= limit else Severity.WARNING,
    )


def _open_files_finding(cluster: Cluster, node: str, event: LogEvent) -> Finding:
    """Return the finding for a server without free file descriptors. The remedy differs for a service and a pod."""
    remedy = Remedy(
        f"On {node}, set LimitNOFILE=65536 in section [Service] of the Symphony service, and restart it",
        (
            Inspect(("systemctl", "show", Unit(), "--property=LimitNOFILE"), node=node),
            Run(("systemctl", "edit", Unit()), as_root=True, node=node),
            replace(RESTART, node=node),
        ),
        Risk.DISRUPTIVE,
    )
    # only a node in Kubernetes has a namespace
    if namespace_of(cluster, node):
        remedy = Remedy(f"{open_files_of_pod(node)}, and restart the pod", (), restarts_by_hand=(node,))
    return node_finding(
        title=f"{node} has too many open files",
        detail="The server may fail to open stream files or to accept connections.",
        evidence=EvidenceEntry(node, event.where, "a free file descriptor", event.text),
        remedies=remedy,
    )


def _dropped_requests_finding(node: str, event: LogEvent) -> Finding:
    """Return the finding for a server whose queue of JetStream API requests has overflowed."""
    return node_finding(
        title=f"{node} drops requests to the JetStream API",
        detail="Clients send more requests than the server can answer. Requests that are dropped time out.",
        subject=Subject("setting", f"jetstream.request_queue_limit of {node}"),
        evidence=EvidenceEntry(node, event.where, "an answer to each request", event.text),
        remedies=Remedy(
            "Find out which clients send the most messages, with system-account credentials",
            (report("connections", "--sort", "in-msgs"),),
        ),
    )


_MIN_STALLED_THREADS = 3
"""Threads that wait for a disk: a single one may be a large file that is being written."""

_NOT_HERE = Missing(EvidenceState.ABSENT, "no server of the cluster runs where the doctor reads files")


@one_sample("the source has watched the server for seconds")
@check(
    "SV007",
    name="disk-stalled",
    severity=Severity.ERROR,
    needs=(Kind.DISK_WAITS,),
    explained_by=(FULL_DISK,),
    affects_requests=RequestEffect.LIKELY,
)
def disk_stalled(cluster: Cluster, *, least_percent: float = 30.0) -> Iterator[Finding | Gap]:
    """A server waits for its disk: for seconds at a time, or for a large part of the time.

    What it means: replicas on this node fall behind and become unhealthy, and clients time out, although the server is
    up. It can last for hours. A restart does not help: a process that waits for a disk cannot even be killed.

    How it is seen: threads of the server are in the state of uninterruptible sleep (D) and have not been awake for 2
    seconds (/proc), or the server has waited for its disk for at least least_percent of the last minute (io.pressure of
    its cgroup). The doctor looks on its own machine, on the hosts of ssh:// nodes and in containers.

    What else it could be: a backup or another program that uses all of the disk's throughput.

    By hand: look for errors of the disk in the kernel's log. The server of a network volume (NFS, iSCSI) may be gone,
    and a cloud volume may have used up its quota. With sync_interval: always in nats.config, the server waits for its
    disk at each message.

    Verify: `symphony-doctor run` on the node.
    """
    disk_waits = yield from require(cluster, lambda node: node.disk_waits)
    if not disk_waits:
        # no server runs on a host that the doctor can read, so the check is skipped
        yield Gap(None, _NOT_HERE)
    for name, seen in sorted(disk_waits.items()):
        waits = seen.value
        has_blocked_threads = bool(waits.waiting)
        has_high_pressure = _has_high_disk_pressure(cluster.node(name), waits.percent, least_percent)
        if not has_blocked_threads and not has_high_pressure:
            continue
        evidence = []
        if has_blocked_threads:
            expected = f"no thread that waits longer than {waits.seconds:g} s"
            evidence.append(EvidenceEntry(name, seen.where, expected, f"{waits.waiting} of {waits.threads} threads"))
            detail = "Single reads or writes take seconds. A restart does not help."
        else:
            detail = f"It waited {waits.percent:.0f} % of the last minute. A restart does not help."
        if has_high_pressure:
            expected = f"less than {least_percent:g} %"
            evidence.append(EvidenceEntry(name, "io.pressure of its cgroup", expected, f"{waits.percent:.0f} %"))
        yield node_finding(
            title=f"The server of {name} waits for its disk",
            detail=detail,
            evidence=evidence,
            remedies=Remedy(
                f"Check the disk of {name} for errors, a lost network volume or a used-up quota",
                (Inspect(("journalctl", "-k", "-n", "50", "--no-pager", "--all"), as_root=True, node=name),),
            ),
            # a few waiting threads may only be writing a large file; None keeps the default severity, an error
            severity=None if waits.waiting >= _MIN_STALLED_THREADS else Severity.WARNING,
        )


def _has_high_disk_pressure(node: Node | None, percent: float, least_percent: float) -> bool:
    """Tell whether a server has waited for its disk for too large a share of the last minute, given in ``percent``.

    The share does not count while the server still loads its streams after a start.
    """
    return percent >= least_percent and node is not None and not node.loading


@check(
    "SV009",
    name="server-stalled",
    severity=Severity.ERROR,
    needs=(Kind.LOG,),
    explained_by=(FULL_DISK, *on_same_node("SV007")),
    affects_requests=RequestEffect.LIKELY,
)
def server_stalled(
    cluster: Cluster,
    *,
    least_stalls: float = 3,
    least_seconds: float = 10,
    recent_seconds: float = 600,
    throttled_percent: float = 10.0,
) -> Iterator[Finding | Gap]:
    """A server stalls for seconds at a time, because it lacks processor time or its disk is slow.

    What it means: streams get new leaders again and again, replicas fall behind, and clients time out. If only single
    requests take seconds, clients that create or look up streams and consumers may time out. A restart does not help.

    How it is seen: the log contains 'Readloop processing time', or 'Internal subscription on ... took too long' for
    single requests, at least least_stalls times over least_seconds or longer, and the last time within recent_seconds.
    Or it stalled twice since its start: after a silence, it lost and won streams at once, or it responds late now.
    One stall of 10 s or more is a warning, a shorter one at most information. A CPU limit is the cause if Linux stopped
    the server for it in throttled_percent of the periods (cpu.stat of its cgroup).

    What else it could be: other programs on the same machine, a virtual machine that is moved or gets too little time
    from its host, swapping, a slow disk, or a network that pauses. Single requests also take long if they need many
    messages of a large stream, such as a list of all its subjects, or a new consumer with a filter.

    By hand: raise the CPU limit, which is resources.limits.cpu in Kubernetes, cpus in a Compose file and CPUQuota in a
    systemd unit. Without a limit, compare the files cpu and io in /proc/pressure: they show in how many percent of
    the time programs waited.

    Verify: the finding ends recent_seconds after the last stall.
    """
    logs = yield from require(cluster, lambda node: node.log)
    # for each node, a complaint about slowness that its log repeats often and long enough
    slow_lines: dict[str, LogEvent] = {}
    for name, event in recent_events(cluster, logs, LogKind.STALLED, recent_seconds):
        if not _is_repeated_for_long(event, least_stalls, least_seconds):
            continue
        # a server that stalls as a whole is also slow for each request, so the line about the whole server wins
        is_about_whole_server = not event.about
        if is_about_whole_server or name not in slow_lines:
            slow_lines[name] = event
    for node in cluster.nodes:
        # a server that hangs counts as down, but is in a stall right now
        if not node.is_down or node.running.get().hangs:
            yield from _judge_stalls(cluster, node, slow_lines.get(node.name), recent_seconds, throttled_percent)


def _is_repeated_for_long(event: LogEvent, min_count: float, min_seconds: float) -> bool:
    """Tell whether a log repeats a line at least ``min_count`` times, over at least ``min_seconds``."""
    return event.count >= min_count and event.lasted is not None and event.lasted >= min_seconds


class _StallSigns(NamedTuple):
    """The signs that a server stalls, which means that its process pauses for seconds."""

    slow_line: LogEvent | None
    """A complaint about slowness that the server's own log repeats."""
    stall_times: list[float]
    """The times at which the stalls ended that elections in the logs reveal."""
    has_long_stall: bool
    """Whether one of these stalls lasted 10 seconds or more."""
    first_delay: float
    """The seconds by which the server responded later than the others in the first sample; 0 if less than one."""
    second_delay: float
    """The delay in the second sample, even if it is less than a second; 0 if there is only one sample."""
    hangs_now: bool

    def is_repeated(self) -> bool:
        """Tell whether the server has stalled more than once, or was late in both samples."""
        stall_count = len(self.stall_times) + (1 if self.hangs_now else 0)
        return stall_count > 1 or bool(self.first_delay and self.second_delay)

    def is_only_first_delay(self) -> bool:
        """Tell whether the server was late in the first sample, without a long stall or a hang to confirm it."""
        return bool(self.first_delay) and not self.has_long_stall and not self.hangs_now

    def shows_a_stall(self) -> bool:
        """Tell whether the logs show a long stall, or the server was a second late in one of the samples."""
        return self.has_long_stall or bool(self.first_delay) or self.second_delay >= 1

    def evidence(self) -> list[tuple[str, str]]:
        """Return the place and the text of each sign. Of the stalls in the logs, only the last three are listed."""
        entries = [(self.slow_line.where, self.slow_line.text)] if self.slow_line else []
        entries += [("log", f"a stall until {time_text(time)}") for time in self.stall_times[-3:]]
        for delay in (self.first_delay, self.second_delay):
            if delay:
                entries.append(("INFO, ROUTEZ", f"a response after {delay:.1f} s"))
        return entries


def _judge_stalls(
    cluster: Cluster, node: Node, slow_line: LogEvent | None, recent_seconds: float, throttled_percent: float
) -> Iterator[Finding | Gap]:
    """Report the stalls of one server that is up or hangs. ``slow_line`` is a complaint of slowness in its own log.

    Repeated stalls get the full finding, and a single stall a milder one. If the only sign is one late response, and
    there is no second sample to confirm it, the check is skipped for this node.
    """
    stall_times, has_long_stall = logged_stalls(cluster, node, recent_seconds)
    first_delay, second_delay = delays(cluster, node)
    # a server that hangs counts as down
    signs = _StallSigns(slow_line, stall_times, has_long_stall, first_delay, second_delay, hangs_now=node.is_down)
    has_only_one_sample = isinstance(cluster.earlier, Missing)
    if signs.is_repeated():
        yield _stalls_finding(node, signs.evidence(), throttled_percent, is_whole=True)
    elif slow_line:
        # a log line that is about one slow request does not show that the whole server pauses
        yield _stalls_finding(node, signs.evidence(), throttled_percent, is_whole=not slow_line.about)
    elif has_only_one_sample and signs.is_only_first_delay():
        yield Gap(node.name, Missing.of(Reason.UNCONFIRMED, detail=f"{node.name} responds late"))
    elif signs.shows_a_stall():
        yield _single_stall_finding(node, signs, throttled_percent)


def _single_stall_finding(node: Node, signs: _StallSigns, throttled_percent: float) -> Finding:
    """Return the finding for one stall: a warning if it lasted 10 seconds or more, and otherwise information."""
    how_long = "for 10 s or more" if signs.has_long_stall else "briefly"
    return replace(
        _stalls_finding(node, signs.evidence(), throttled_percent, is_whole=True),
        title=f"{node.name} stalled {how_long} in the last minutes",
        detail="Writes through it may have timed out. Use --watch to see whether it happens again.",
        # the subject is not the node, because one stall must not be taken as the cause of the node's later problems
        subject=Subject("cluster", f"stall of {node.name}"),
        severity=Severity.WARNING if signs.has_long_stall else Severity.INFO,
    )


@check(
    "SV012",
    name="memory-limit",
    severity=Severity.WARNING,
    needs=(Kind.MEMORY_USE,),
    explained_by=on_same_node("K8001"),
)
def memory_limit(cluster: Cluster, *, most_percent: float = 95.0) -> Iterator[Finding | Gap]:
    """A server uses nearly all the memory that it may use: Linux kills it at the limit.

    What it means: the node is missing after each kill, and its replicas catch up again. If all nodes have the same
    limit and load, they are killed one after the other.

    How it is seen: the cgroup of the server has a memory limit, and the server uses at least most_percent of it. Cached
    files do not count, because Linux drops them first. The server's host must be readable.

    What else it could be: streams and buckets in memory that are meant to be so large, or clients that read too slowly,
    whose messages wait in the memory of the server.

    By hand: raise the memory limit, which is resources.limits.memory in Kubernetes, mem_limit in a Compose file and
    MemoryMax in a systemd unit. Set the environment variable GOMEMLIMIT of the server to 90 % of the limit: the Go
    runtime does not know the limit by itself.

    Verify: `nats server list` shows less memory, and an uptime that grows.
    """
    uses = yield from require(cluster, lambda node: node.memory_use)
    if not uses:
        # no server runs on a host that the doctor can read, so the check is skipped
        yield Gap(None, _NOT_HERE)
    for name, seen in sorted(uses.items()):
        node = cluster.node(name)
        use = seen.value
        if node is None or use.percent < most_percent:
            continue
        yield node_finding(
            title=f"{name} uses {use.percent:.0f} % of its memory limit",
            detail="At the limit, Linux will kill the server.",
            evidence=EvidenceEntry(
                name,
                seen.where,
                f"less than {most_percent:g} %",
                f"{format_size(use.used)} of {format_size(use.limit)}",
            ),
            remedies=Remedy(
                f"Raise the memory limit of {name}, and set GOMEMLIMIT to 90 % of it",
                (_show_limit(node, "MemoryMax"),),
            ),
        )


def _show_limit(node: Node, setting: str) -> AnyStep:
    """Return the command that shows a limit of a node: of its pod, else the setting of its unit."""
    if isinstance(node.pod, Seen):
        return describe_container(node.pod.value)
    return Inspect(("systemctl", "show", Unit(), f"--property={setting}"), node=node.name)


def _stalls_finding(node: Node, signs: list[tuple[str, str]], throttled_percent: float, *, is_whole: bool) -> Finding:
    """Return the finding for a server that stalls. Each of the ``signs`` is a source and what that source shows.

    With ``is_whole``, the whole server stops, which is an error. Otherwise only single requests are slow. The CPU
    limit is named as the cause if it throttles the server in at least ``throttled_percent`` of the periods.
    """
    name = node.name
    throttling = node.cpu_throttling
    evidence = [EvidenceEntry(name, where, "messages that are processed at once", text) for where, text in signs]
    if not is_whole:
        title = f"{name} takes seconds for single requests"
        detail = "Clients that create or look up streams and consumers may time out. A restart does not help."
    else:
        title = f"{name} stalls for seconds at a time"
        detail = "Streams may change their leaders, and clients may time out. A restart does not help."
    if isinstance(throttling, Seen) and throttling.value.percent >= throttled_percent:
        title += ", because of its CPU limit"
        stopped = f"the server is stopped in {throttling.value.percent:.0f} % of the time periods"
        evidence.insert(0, EvidenceEntry(name, throttling.where, "a sufficient CPU limit", stopped))
        show_limit = _show_limit(node, "CPUQuotaPerSecUSec")
        remedy = Remedy(f"Raise or remove the CPU limit of {name}", (show_limit,))
    else:
        remedy = Remedy(
            f"Find out whether {name} lacks processor time (cpu), or swaps or has a slow disk (io)",
            (Inspect(("grep", "avg", "/proc/pressure/cpu", "/proc/pressure/io"), is_inside=True, node=name),),
        )
    # None keeps the default severity of the check, an error
    severity = None if is_whole else Severity.WARNING
    return node_finding(title=title, detail=detail, evidence=evidence, remedies=remedy, severity=severity)
