"""The logs of a run: those that the nodes' nats.config name, where the nodes are, and those that were given."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

from msgspec.structs import replace

from symphony_doctor.model.evidence import Evidence, Missing, Reason, Seen, State
from symphony_doctor.model.log import Log
from symphony_doctor.model.log_history import EntryKind, History
from symphony_doctor.sources.deadline import Deadline
from symphony_doctor.sources.logs import files as log_files
from symphony_doctor.sources.logs.corrections import with_corrections
from symphony_doctor.sources.logs.limits import LogLimits, ReadLog, SlowLog, log_limits
from symphony_doctor.sources.logs.outputs import Outputs
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.sources.node_hosts import NodeHosts
from symphony_doctor.sources.observation import GivenLog, NodeFiles
from symphony_doctor.sources.remote.container_host import ContainerHost, docker_host
from symphony_doctor.sources.request import Request

_NO_LOGS = Missing.of(Reason.NOT_GIVEN, detail="logs (--exclude logs)")
_HISTORY_SECONDS = 600.0
"""For the whole logs of all nodes, which can have gigabytes."""


async def with_logs(
    request: Request,
    nodes: tuple[NodeDirectory, ...],
    files: list[NodeFiles],
    hosts: NodeHosts,
    mask: Callable[[str], str],
) -> tuple[list[NodeFiles], list[GivenLog]]:
    """Read the nodes' logs and the ``--log`` files. Parsing them during the network queries would delay those."""
    if not request.read_logs:
        return [replace(each, log=_NO_LOGS) for each in files], []
    past = request.history_since
    reading = request if past is None else replace(request, seconds=max(request.seconds, _HISTORY_SECONDS))
    own, given = await asyncio.gather(
        asyncio.gather(
            *(_timed_log(reading, node, each, hosts, mask) for node, each in zip(nodes, files, strict=True))
        ),
        asyncio.gather(*(log_files.collect_given(each, mask, reading.deadline(), since=past) for each in request.logs)),
    )
    marked = await asyncio.gather(
        *(
            with_corrections(log, node, node_files, hosts, request.deadline())
            for node, node_files, (log, _) in zip(nodes, files, own, strict=True)
        )
    )
    since = request.logs_since
    read = [replace(each, log=_recent(log, since)) for each, log in zip(files, marked, strict=True)]
    if request.keep_log is not None:
        for (_, outputs), node, each in zip(own, nodes, read, strict=True):
            for log in each.log.value if isinstance(each.log, Seen) else ():
                request.keep_log(log, outputs if Path(log.path) in outputs.contents else hosts.files(node))
    return read, [replace(each, logs=_recent(each.logs, since)) for each in given]


async def _timed_log(
    request: Request, node: NodeDirectory, files: NodeFiles, hosts: NodeHosts, mask: Callable[[str], str]
) -> tuple[Evidence[tuple[Log, ...]], Outputs]:
    """Read the logs of a node so that slow ones cost neither its connection, nor the time of later diagnoses."""
    costly = request.costly_logs.get(node.place)
    if request.reuses_costly_logs and costly is not None and costly.shows_start_of(files.instance):
        return costly.logs, Outputs({})
    earlier = request.slow_logs.get(node.place)
    if earlier is not None and (not earlier.is_recent or request.history_since is not None):
        earlier = None
    limits = log_limits(request.seconds, earlier, extends_timeout=request.extends_timeout)
    was_connected = hosts.is_connected(node.place)
    began = time.monotonic()
    logs, outputs = await _own_log(request, node, files, hosts, mask, limits)
    read = ReadLog(logs, files.instance, began, time.monotonic())
    request.costly_logs.pop(node.place, None)
    if read.is_costly:
        request.costly_logs[node.place] = read
    if earlier is None and time.monotonic() - began >= limits.silent:
        failure = logs if isinstance(logs, Missing) else logs.lacking
        has_timed_out = failure is not None and failure.state is State.TIMED_OUT
        request.slow_logs[node.place] = SlowLog(time.monotonic(), has_timed_out)
    if was_connected:
        await hosts.abandon_read(node.place)
    return logs, outputs


async def _own_log(
    request: Request,
    node: NodeDirectory,
    files: NodeFiles,
    hosts: NodeHosts,
    mask: Callable[[str], str],
    limits: LogLimits,
) -> tuple[Evidence[tuple[Log, ...]], Outputs]:
    """Return the logs of a node, and the text of those that are not files: from journald, or a container's output."""
    config = files.nats_config
    outputs = Outputs({})
    deadline = Deadline.when_stalled(limits.silent, request.seconds + limits.output)
    since = request.history_since
    has_file = isinstance(config, Seen) and config.value.log_file is not None and config.value.log_file.value
    host = docker_host(node.container.output_of) if node.container and node.container.output_of else node.host
    if isinstance(host, ContainerHost) and not has_file:
        from symphony_doctor.sources.logs.containers import collect_output  # noqa: PLC0415 - rarely needed

        is_first = isinstance(files.pod, Seen) and files.pod.value.last_exit is None and not files.pod.value.restarts
        output = collect_output(
            host, mask, deadline, request.environment, outputs, is_first=is_first, is_slow=limits.is_slow, since=since
        )
        return await output, outputs
    base = Path(files.log_base or node.directory)
    reading = log_files.collect_own(base, config, mask, deadline, hosts.files(node), since=since)
    if not isinstance(files.instance, Seen):
        return await reading, outputs
    if not (unit := files.instance.value.unit) and since is None:
        return _as_original(await reading), outputs
    from symphony_doctor.sources.logs.journald import collect_journald  # noqa: PLC0415 - only where there is a unit

    remote = hosts.remote(node, node.host) if node.host is not None else None
    journald = partial(
        collect_journald,
        remote=remote,
        mask=mask,
        limits=limits,
        seconds=request.seconds,
        environment=request.environment,
        since=since,
    )
    if unit:
        # one after the other: in a common round on another host, the file would wait for a slow journal
        file = await reading
        entries = await journald(unit, outputs=outputs)
        logs = _joined(file, entries) if has_file else entries
    else:
        logs = await reading
    has_kernel = since is not None and not isinstance(node.host, ContainerHost)
    if has_kernel and isinstance(logs, Seen) and isinstance(kernel := await journald("", outputs=outputs), Seen):
        logs = replace(logs, value=(*logs.value, *map(_kills_of, kernel.value)))
    return _as_original(logs), outputs


def _kills_of(kernel: Log) -> Log:
    """Keep only the killed servers of the kernel's log: its other errors are not those of a node."""
    entries = kernel.history.entries if kernel.history else ()
    return replace(kernel, history=History(tuple(each for each in entries if each.kind is EntryKind.KERNEL_KILL)))


def _joined(file: Evidence[tuple[Log, ...]], journald: Evidence[tuple[Log, ...]]) -> Evidence[tuple[Log, ...]]:
    """Return the ``logfile`` and the log in journald, which has the lines of Symphony itself and those of systemd."""
    if isinstance(journald, Missing):
        is_late = journald.state is State.TIMED_OUT
        return replace(file, lacking=journald) if is_late and isinstance(file, Seen) else file
    if isinstance(file, Missing):
        return replace(journald, lacking=file)
    # the start and the stop of the server are in its own file
    stopped = all(log.stopped for log in file.value)
    entries = (log if log.started_at is not None else replace(log, stopped=stopped) for log in journald.value)
    return Seen((*file.value, *entries), f"{file.where}, {journald.where}", read_at=file.read_at)


def _as_original(logs: Evidence[tuple[Log, ...]]) -> Evidence[tuple[Log, ...]]:
    """Mark logs as read on the server's host. Unlike in a copy, a lack of new lines is then evidence."""
    if isinstance(logs, Missing):
        return logs
    return replace(logs, value=tuple(replace(log, is_original=True) for log in logs.value))


def without_logs(files: list[NodeFiles], missing: Missing) -> tuple[list[NodeFiles], list[GivenLog]]:
    """Return the nodes with the reason why no log of theirs was read."""
    return [replace(each, log=missing) for each in files], []


def _recent(logs: Evidence[tuple[Log, ...]], since: float | None) -> Evidence[tuple[Log, ...]]:
    if since is None or isinstance(logs, Missing):
        return logs
    return replace(logs, value=tuple(log.since(since) for log in logs.value))
