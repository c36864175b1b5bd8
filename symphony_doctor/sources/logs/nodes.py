"""The logs of a run: those that the nodes' nats.config name, where the nodes are, and those that were given."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from typing import NamedTuple

from msgspec.structs import replace

from symphony_doctor.model.evidence import Evidence, EvidenceState, Missing, Reason, Seen
from symphony_doctor.model.identity import Located
from symphony_doctor.model.last_start import OPEN_FILES
from symphony_doctor.model.log import Log
from symphony_doctor.model.log_history import EntryKind, History
from symphony_doctor.model.lookup import items_of
from symphony_doctor.model.store_paths import is_same_path
from symphony_doctor.sources.deadline import Deadline
from symphony_doctor.sources.logs import files as log_files
from symphony_doctor.sources.logs.corrections import with_corrections
from symphony_doctor.sources.logs.limits import LogLimits, LogReadResult, SlowLog, log_limits
from symphony_doctor.sources.logs.outputs import Outputs
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.sources.node_hosts import NodeHosts
from symphony_doctor.sources.observation import GivenLog, NodeFiles
from symphony_doctor.sources.remote.container_host import ContainerHost, docker_host
from symphony_doctor.sources.request import Request

_NO_LOGS = Missing.of(Reason.NOT_GIVEN, detail="logs (--exclude logs)")
_HISTORY_SECONDS = 600.0
"""For the whole logs of all nodes, which can have gigabytes."""


class _NodeLogs(NamedTuple):
    """The ``logs`` of a node. ``outputs`` has the text of those that are not files: from journald or a container."""

    logs: Evidence[tuple[Log, ...]]
    outputs: Outputs


async def with_logs(
    request: Request,
    nodes: tuple[NodeDirectory, ...],
    files: list[NodeFiles],
    hosts: NodeHosts,
    mask: Callable[[str], str],
) -> tuple[list[NodeFiles], list[GivenLog]]:
    """Return the ``files`` of the nodes with their logs, and the logs that were given with ``--log``.

    This is a separate phase, because parsing logs during the network queries would delay those.
    """
    if not request.read_logs:
        return without_logs(files, _NO_LOGS)
    results, given_logs = await _read_all_logs(request, nodes, files, hosts, mask)
    # mark each logged failure whose cause has been removed since, such as an error in a file that was edited later
    corrected_logs = await asyncio.gather(
        *(
            with_corrections(result.logs, node, node_files, hosts, request.deadline())
            for node, node_files, result in zip(nodes, files, results, strict=True)
        )
    )

    since = request.logs_since
    files_with_logs = [
        replace(node_files, log=_only_since(logs, since))
        for node_files, logs in zip(files, corrected_logs, strict=True)
    ]
    # if the caller also wants the text of the logs (`request.keep_log`), tell it where each can be read
    for node, node_files, result in zip(nodes, files_with_logs, results, strict=True):
        _keep_logs(request, node, node_files, result.outputs, hosts)
    return files_with_logs, [replace(given, logs=_only_since(given.logs, since)) for given in given_logs]


async def _read_all_logs(
    request: Request,
    nodes: tuple[NodeDirectory, ...],
    files: list[NodeFiles],
    hosts: NodeHosts,
    mask: Callable[[str], str],
) -> tuple[list[_NodeLogs], list[GivenLog]]:
    """Read the logs of all nodes and those given with ``--log`` concurrently, and return them in that order.

    If the request asks for the history of the logs, which can have gigabytes, the reads get a longer timeout.
    """
    since = request.history_since
    if since is not None:
        request = replace(request, seconds=max(request.seconds, _HISTORY_SECONDS))
    node_reads = (
        _read_within_limits(request, node, _with_log_in_use(node, node_files, files), hosts, mask)
        for node, node_files in zip(nodes, files, strict=True)
    )
    given_reads = (log_files.collect_given(file, mask, request.deadline(), since=since) for file in request.logs)
    node_logs, given_logs = await asyncio.gather(asyncio.gather(*node_reads), asyncio.gather(*given_reads))
    return node_logs, given_logs


def _with_log_in_use(place: NodeDirectory, node: NodeFiles, all_nodes: list[NodeFiles]) -> NodeFiles:
    """Return a node whose ``logfile`` is the one that its server has open, because Symphony can set another one.

    A stopped node gets the path that the servers on the other hosts have.
    """
    if not isinstance(node.nats_config, Seen) or not isinstance(node.instance, Seen) or _container_with_output(place):
        return node
    if node.instance.value.is_running:
        paths = {_unwritten_log(node)}
    else:
        running = (peer for peer in all_nodes if isinstance(peer.instance, Seen) and peer.instance.value.is_running)
        paths = {_unwritten_log(peer) for peer in running if peer.host != node.host}
    path = paths.pop() if len(paths) == 1 else ""
    if not path:
        return node
    config = replace(node.nats_config.value, log_file=Located(path, OPEN_FILES))
    return replace(node, nats_config=replace(node.nats_config, value=config))


def _unwritten_log(node: NodeFiles) -> str:
    """Return a log that a running server has open instead of the one in nats.config, preferably one named for NATS."""
    open_logs = node.instance.get().open_files.logs
    written = node.nats_config.value.log_file if isinstance(node.nats_config, Seen) else None
    written_path = written.value if written is not None else ""
    # only the open files that end in .log are known
    may_be_open = not written_path.endswith(".log") or any(is_same_path(path, written_path) for path in open_logs)
    if written_path and may_be_open:
        return ""
    return max(open_logs, key=lambda path: "nats" in Path(path).name, default="")


def _keep_logs(request: Request, node: NodeDirectory, files: NodeFiles, outputs: Outputs, hosts: NodeHosts) -> None:
    """Pass each log of a node to the request's ``keep_log``, if it has one, with the source of the log's text.

    The text of a log from journald or from a container is in ``outputs``. Any other log is a file on the node.
    """
    if request.keep_log is None:
        return
    for log in items_of(files.log):
        source = outputs if Path(log.path) in outputs.contents else hosts.files(node)
        request.keep_log(log, source)


async def _read_within_limits(
    request: Request, node: NodeDirectory, files: NodeFiles, hosts: NodeHosts, mask: Callable[[str], str]
) -> _NodeLogs:
    """Read the logs of a node, and remember in the ``request`` whether that was slow.

    A command can diagnose many times, and should wait for a slow log only once. So the result of a costly read is used
    again while the same server runs, and a log that was recently slow gets less time.
    """
    costly_read = request.costly_logs.get(node.place)
    if request.reuses_costly_logs and costly_read is not None and costly_read.shows_start_of(files.instance):
        return _NodeLogs(costly_read.logs, Outputs({}))
    slow_read = _recent_slow_read(request, node)
    limits = log_limits(request.seconds, slow_read, extends_timeout=request.extends_timeout)

    was_connected = hosts.is_connected(node.place)
    began_at = time.monotonic()
    result = await _read_node_logs(request, node, files, hosts, mask, limits)
    read = LogReadResult(result.logs, files.instance, began_at, time.monotonic())

    request.costly_logs.pop(node.place, None)
    if read.is_costly:
        request.costly_logs[node.place] = read
    # `limits.silent` is the time for which a log may deliver nothing; a read that takes so long counts as slow
    if slow_read is None and time.monotonic() - began_at >= limits.silent:
        request.slow_logs[node.place] = SlowLog(time.monotonic(), _has_timed_out(result.logs))
    # if the read has timed out, replace the connection, so that the node's other files can still be read
    if was_connected:
        await hosts.abandon_read(node.place)  # a log that has timed out must not cost the node its connection
    return result


def _recent_slow_read(request: Request, node: NodeDirectory) -> SlowLog | None:
    """Return the slow read of a node's log for which the next read gets less time; ``None`` if it gets the full time.

    It gets the full time again if that read was long ago, or if the request asks for the history of the log.
    """
    slow_read = request.slow_logs.get(node.place)
    if slow_read is None or not slow_read.is_recent or request.history_since is not None:
        return None
    return slow_read


def _has_timed_out(logs: Evidence[tuple[Log, ...]]) -> bool:
    """Tell whether some logs are missing or incomplete because their read has timed out."""
    failure = logs if isinstance(logs, Missing) else logs.lacking
    return failure is not None and failure.state is EvidenceState.TIMED_OUT


async def _read_node_logs(
    request: Request,
    node: NodeDirectory,
    files: NodeFiles,
    hosts: NodeHosts,
    mask: Callable[[str], str],
    limits: LogLimits,
) -> _NodeLogs:
    """Read the logs of a node from where its server writes them.

    A container without a ``logfile`` has its log in its output. Any other node has the file that nats.config names.
    If the doctor has found the node's unit or process (``instance``), it is reading the real host and not a copy of
    the directory. Then journald can have further lines.
    """
    config = files.nats_config
    outputs = Outputs({})
    deadline = Deadline.when_stalled(limits.silent, request.seconds + limits.output)
    since = request.history_since
    host = _container_with_output(node)
    if host is not None and not _has_log_file(files):
        from symphony_doctor.sources.logs.containers import collect_output  # noqa: PLC0415 - rarely needed

        is_first = _is_first_container(files)
        logs = await collect_output(
            host, mask, deadline, request.environment, outputs, is_first=is_first, is_slow=limits.is_slow, since=since
        )
        return _NodeLogs(logs, outputs)

    base = Path(files.log_base or node.directory)
    # Read the file first and journald afterwards. Concurrent reads on another host are sent together, so the file would
    # have to wait for a slow journal.
    logs = await log_files.collect_node_log(base, config, mask, deadline, hosts.files(node), since=since)
    if not isinstance(files.instance, Seen):
        return _NodeLogs(logs, outputs)
    # `since` is set for a timeline, which also shows the servers that the kernel has killed
    if files.instance.value.unit or since is not None:
        read_journald = _journald_reader(request, node, hosts, mask, limits, outputs)
        wants_kernel_kills = since is not None and not isinstance(node.host, ContainerHost)
        logs = await _with_journald(logs, files, read_journald, wants_kernel_kills=wants_kernel_kills)
    # mark the logs as read on the real host: unlike in a copy, a lack of new lines is then evidence
    return _NodeLogs(_as_original(logs), outputs)


def _container_with_output(node: NodeDirectory) -> ContainerHost | None:
    """Return the container that has the output of a node's server; ``None`` if the server does not run in one.

    A Compose service can have its files on the host, but its output is in the container that ``output_of`` names.
    """
    host = docker_host(node.container.output_of) if node.container and node.container.output_of else node.host
    return host if isinstance(host, ContainerHost) else None


def _is_first_container(files: NodeFiles) -> bool:
    """Tell whether a node's pod is known to have had no earlier container, whose log could be read too."""
    return isinstance(files.pod, Seen) and files.pod.value.last_exit is None and not files.pod.value.restarts


async def _with_journald(
    logs: Evidence[tuple[Log, ...]],
    files: NodeFiles,
    read_journald: Callable[[str], Awaitable[Evidence[tuple[Log, ...]]]],
    *,
    wants_kernel_kills: bool,
) -> Evidence[tuple[Log, ...]]:
    """Add to the ``logs`` from a node's log file what journald has about its systemd unit, if it has a unit.

    If nats.config names no log file, the unit's log is the only one. With ``wants_kernel_kills``, also add the servers
    that the kernel has killed. ``read_journald`` takes the name of a unit, or an empty string for the kernel's log.
    """
    if unit := files.instance.get().unit:
        unit_logs = await read_journald(unit)
        logs = _join_file_and_journald(logs, unit_logs) if _has_log_file(files) else unit_logs
    if wants_kernel_kills and isinstance(logs, Seen):
        logs = _with_kernel_kills(logs, await read_journald(""))
    return logs


def _has_log_file(files: NodeFiles) -> bool:
    config = files.nats_config
    return isinstance(config, Seen) and config.value.log_file is not None and bool(config.value.log_file.value)


def _journald_reader(
    request: Request,
    node: NodeDirectory,
    hosts: NodeHosts,
    mask: Callable[[str], str],
    limits: LogLimits,
    outputs: Outputs,
) -> Callable[[str], Awaitable[Evidence[tuple[Log, ...]]]]:
    """Return a function that reads the entries of a unit from journald on the node's host, or for "" the kernel's."""
    from symphony_doctor.sources.logs.journald import collect_journald  # noqa: PLC0415 - only where there is a unit

    remote = hosts.remote(node, node.host) if node.host is not None else None
    return partial(
        collect_journald,
        remote=remote,
        mask=mask,
        limits=limits,
        seconds=request.seconds,
        environment=request.environment,
        outputs=outputs,
        since=request.history_since,
    )


def _with_kernel_kills(logs: Seen[tuple[Log, ...]], kernel: Evidence[tuple[Log, ...]]) -> Seen[tuple[Log, ...]]:
    """Add the servers that the kernel has killed to the logs of a node, if the kernel's log was read."""
    if isinstance(kernel, Missing):
        return logs
    return replace(logs, value=(*logs.value, *map(_only_kills, kernel.value)))


def _only_kills(kernel: Log) -> Log:
    """Keep only the killed servers of the kernel's log: its other errors are not those of a node."""
    entries = kernel.history.entries if kernel.history else ()
    return replace(kernel, history=History(tuple(entry for entry in entries if entry.kind is EntryKind.KERNEL_KILL)))


def _join_file_and_journald(
    file: Evidence[tuple[Log, ...]], journald: Evidence[tuple[Log, ...]]
) -> Evidence[tuple[Log, ...]]:
    """Return the ``logfile`` and the log in journald, which has the lines of Symphony itself and those of systemd."""
    if isinstance(journald, Missing):
        is_late = journald.state is EvidenceState.TIMED_OUT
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
    return [replace(node, log=missing) for node in files], []


def _only_since(logs: Evidence[tuple[Log, ...]], since: float | None) -> Evidence[tuple[Log, ...]]:
    if since is None or isinstance(logs, Missing):
        return logs
    return replace(logs, value=tuple(log.since(since) for log in logs.value))
