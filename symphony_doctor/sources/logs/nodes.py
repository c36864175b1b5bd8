"""The logs of a run: those that the nodes' nats.config name, where the nodes are, and those that were given."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from msgspec.structs import replace

from symphony_doctor.model.evidence import Evidence, Missing, Reason, Seen
from symphony_doctor.model.log import Log
from symphony_doctor.sources.deadline import Deadline
from symphony_doctor.sources.files.file_system import LogFiles
from symphony_doctor.sources.logs import files as log_files
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.sources.node_hosts import NodeHosts
from symphony_doctor.sources.observation import GivenLog, NodeFiles
from symphony_doctor.sources.remote.container_host import ContainerHost, docker_host
from symphony_doctor.sources.request import Request

_NO_LOGS = Missing.of(Reason.NOT_GIVEN, detail="logs (--exclude logs)")


async def with_logs(
    request: Request,
    nodes: tuple[NodeDirectory, ...],
    files: list[NodeFiles],
    hosts: NodeHosts,
    mask: Callable[[str], str],
) -> tuple[list[NodeFiles], list[GivenLog]]:
    """Read the logs that the nodes' nats.config name, and those given: it would delay the network beside it."""
    if not request.read_logs:
        return [replace(each, log=_NO_LOGS) for each in files], []
    deadline = Deadline.after(request.seconds)
    own, given = await asyncio.gather(
        asyncio.gather(
            *(_own_log(request, node, each, hosts, mask, deadline) for node, each in zip(nodes, files, strict=True))
        ),
        asyncio.gather(*(log_files.collect_given(each, mask, deadline) for each in request.logs)),
    )
    since = request.logs_since
    read = [replace(each, log=_recent(log, since)) for each, (log, _) in zip(files, own, strict=True)]
    if request.keep_log is not None:
        for (_, source), each in zip(own, read, strict=True):
            for log in each.log.value if isinstance(each.log, Seen) else ():
                request.keep_log(log, source)
    return read, [replace(each, logs=_recent(each.logs, since)) for each in given]


async def _own_log(
    request: Request,
    node: NodeDirectory,
    files: NodeFiles,
    hosts: NodeHosts,
    mask: Callable[[str], str],
    deadline: Deadline,
) -> tuple[Evidence[tuple[Log, ...]], LogFiles]:
    """Return the log that a node's nats.config names, else that of its container, and where its text is."""
    config = files.nats_config
    has_file = isinstance(config, Seen) and config.value.log_file is not None and config.value.log_file.value
    host = docker_host(node.container.output_of) if node.container and node.container.output_of else node.host
    if isinstance(host, ContainerHost) and not has_file:
        from symphony_doctor.sources.logs.containers import Outputs, collect_output  # noqa: PLC0415 - rarely needed

        is_first = isinstance(files.pod, Seen) and files.pod.value.last_exit is None and not files.pod.value.restarts
        outputs = Outputs({})
        return await collect_output(host, mask, deadline, request.environment, outputs, is_first=is_first), outputs
    return await log_files.collect_own(node.directory, config, mask, deadline, hosts.files(node)), hosts.files(node)


def without_logs(files: list[NodeFiles], missing: Missing) -> tuple[list[NodeFiles], list[GivenLog]]:
    """Return the nodes with the reason why no log of theirs was read."""
    return [replace(each, log=missing) for each in files], []


def _recent(logs: Evidence[tuple[Log, ...]], since: float | None) -> Evidence[tuple[Log, ...]]:
    if since is None or isinstance(logs, Missing):
        return logs
    return replace(logs, value=tuple(log.since(since) for log in logs.value))
