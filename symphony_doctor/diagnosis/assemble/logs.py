"""Matches the logs that the operator has given to nodes.

The name with which a log was given decides. Else it belongs to the node whose server, host or service it names. Else
it belongs to the only node, if there is just one.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from itertools import chain

from msgspec.structs import replace

from symphony_doctor.common.errors import UsageError
from symphony_doctor.formats.patterns import lazy_pattern
from symphony_doctor.model.cluster import Node
from symphony_doctor.model.evidence import Evidence, Missing, Reason, Seen
from symphony_doctor.model.log import Log
from symphony_doctor.model.log_history import EntryKind
from symphony_doctor.model.lookup import items_of
from symphony_doctor.model.words import join_names
from symphony_doctor.sources.observation import GivenLog

_RECENT_SECONDS = 600.0
_REPLICA_NUMBER = lazy_pattern(r"[-_.]\d+$")


def with_logs(nodes: tuple[Node, ...], given: Iterable[GivenLog]) -> tuple[Node, ...]:
    """Return the nodes with the logs that were given for them. Raise ``UsageError`` for a log that fits no node."""
    node_by_name = {node.name: node for node in nodes}
    nodes_with_unread_log: set[str] = set()
    for given_log in given:
        for name, log in _logs_by_node(nodes, given_log).items():
            if isinstance(log, Missing):
                nodes_with_unread_log.add(name)
            elif name in nodes_with_unread_log:
                continue  # a readable log must not hide that another given log cannot be read
            node = node_by_name[name]
            node_by_name[name] = replace(node, log=_combine_logs(node.log, log))
    return tuple(_with_gap(node_by_name[node.name]) for node in nodes)


def _with_gap(node: Node) -> Node:
    """Mark a log as incomplete if journald has dropped lines lately."""
    entries = chain.from_iterable(log.history.entries for log in items_of(node.log) if log.history)
    last_drop_at = max((entry.until for entry in entries if entry.kind is EntryKind.SUPPRESSED), default=None)
    if last_drop_at is None or not isinstance(node.log, Seen):
        return node
    if (node.log.read_at or 0.0) - last_drop_at < _RECENT_SECONDS:
        return replace(node, log=replace(node.log, lacking=Missing.of(Reason.SUPPRESSED, node.log.where)))
    return node


def unread_logs(given: Iterable[GivenLog]) -> tuple[str, ...]:
    """Return why logs that were given could not be read, in a sentence each."""
    return tuple(f"--log: {given_log.logs.why}" for given_log in given if isinstance(given_log.logs, Missing))


def _combine_logs(existing: Evidence[tuple[Log, ...]], given: Evidence[tuple[Log, ...]]) -> Evidence[tuple[Log, ...]]:
    """Append a given log to the existing logs of a node. If either is missing, the given one alone counts."""
    if isinstance(given, Seen) and isinstance(existing, Seen):
        return Seen((*existing.value, *given.value), f"{existing.where}, {given.where}", read_at=existing.read_at)
    return given


def _logs_by_node(nodes: tuple[Node, ...], given: GivenLog) -> dict[str, Evidence[tuple[Log, ...]]]:
    """Split the file of a ``--log [NAME=]FILE`` option among the nodes, and return the part of each by node name.

    A file can mix the logs of several servers. Without NAME, each log goes to the one node that its content identifies.
    With NAME, or if no log identifies a node, the default node gets the log that fits it. The default node is NAME, or
    else the only node. Raise ``UsageError`` if it is needed and there is none.
    """
    default_node = _default_node(nodes, given)
    # the file could not be read, and the default node gets the reason
    if isinstance(given.logs, Missing):
        if default_node is None:
            names = ", ".join(node.name for node in nodes)
            raise UsageError(f"--log: {given.logs.why}. Use --log NAME=FILE, where NAME is one of {names}")
        return {default_node.name: replace(given.logs, where=f"--log {given.path}")}
    logs = given.logs.value
    log_by_node = _match_logs_by_content(logs, nodes) if given.given_name is None else {}
    if not log_by_node:
        if default_node is None:
            raise UsageError(f"--log: {_why_unplaced(nodes, given.path, logs)}")
        log_by_node[default_node.name] = _service_log_of_node(logs, default_node, given.path)
    return {name: Seen((log,), given.path, read_at=given.logs.read_at) for name, log in log_by_node.items()}


def _match_logs_by_content(logs: tuple[Log, ...], nodes: tuple[Node, ...]) -> dict[str, Log]:
    """Return for each node the first log whose content identifies that node, and no other node."""
    log_by_node: dict[str, Log] = {}
    for log in logs:
        named_nodes = [node for node in nodes if _names_node(log, node)]
        if len(named_nodes) == 1:
            log_by_node.setdefault(named_nodes[0].name, log)
    return log_by_node


def _default_node(nodes: tuple[Node, ...], given: GivenLog) -> Node | None:
    """Return the node that ``--log NAME=FILE`` names, or without a name the only node; else ``None``.

    Raise ``UsageError`` if no node has that name.
    """
    if given.given_name is None:
        return nodes[0] if len(nodes) == 1 else None
    for node in nodes:
        if given.given_name in _names_of_node(node):
            return node
    names = ", ".join(node.name for node in nodes)
    raise UsageError(f"--log: {given.given_name} is not a node of this cluster. Expected one of {names}")


def _names_node(log: Log, node: Node) -> bool:
    return bool(_names_of_node(node) & _names_in_log(log))


def _why_unplaced(nodes: tuple[Node, ...], path: str, logs: tuple[Log, ...]) -> str:
    """Return the error message for a log file that names several nodes at once, or none."""
    names_in_file = set(chain.from_iterable(map(_names_in_log, logs)))
    named_nodes = [node.name for node in nodes if _names_of_node(node) & names_in_file]
    if named_nodes:
        return (
            f"{path} contains lines of {join_names(named_nodes)}, but not which node wrote each line. "
            "Save the log of each node to a separate file, and use --log NAME=FILE"
        )
    names = ", ".join(node.name for node in nodes)
    return f"the node of {path} is unknown. Use --log NAME={path}, where NAME is one of {names}"


def _service_log_of_node(logs: tuple[Log, ...], node: Node, path: str) -> Log:
    """Choose the node's log among those of the services that the file at ``path`` mixes.

    Raise ``UsageError`` if no log stands out, unless the choice does not matter because all are useless.
    """
    for candidates in _candidate_logs(logs, node):
        if len(candidates) == 1:
            return candidates[0]
    if not any(map(_has_useful_lines, logs)):
        return logs[0]
    services = ", ".join(log.service or "lines without a service" for log in logs)
    raise UsageError(
        f"--log: {path} contains several services ({services}), and it is unknown which one is {node.name}"
    )


def _candidate_logs(logs: tuple[Log, ...], node: Node) -> list[list[Log]]:
    """Return all logs, and then the logs that each sign points to as the node's, the most reliable sign first."""
    naming_node = [log for log in logs if _names_node(log, node)]
    of_symphony = [log for log in logs if "symphony" in log.service.lower()]
    of_nats_server = list(filter(_is_of_nats_server, logs))
    with_events = [log for log in logs if log.events]
    return [list(logs), naming_node, of_symphony, of_nats_server, with_events]


def _is_of_nats_server(log: Log) -> bool:
    """Tell whether a log contains a server's name, its start, or a line about its quorum."""
    return bool(log.server_name) or log.started_at is not None or log.quorum_at is not None


def _has_useful_lines(log: Log) -> bool:
    """Tell whether a log contains an event, a start, or a line about the quorum."""
    return bool(log.events or log.quorum_at or log.started_at)


def _names_of_node(node: Node) -> set[str]:
    return {node.name, node.peer_name}


def _names_in_log(log: Log) -> set[str]:
    """Return every name by which a log may refer to its node: those of its server, its host and its service."""
    short_host, _, _ = log.host.partition(".")
    service = _REPLICA_NUMBER.sub("", log.service)
    # the name of a stack or a project can stand before that of the service
    _, _, service_without_project = service.rpartition("_")
    # a file is named after its node, or its directory is
    path_parts = [part.removesuffix(".log") for part in re.split(r"[/:\[\]]", log.service)]
    names = {log.server_name, log.host, short_host, log.service, service, service_without_project, *path_parts}
    if not log.service and not log.host:
        names.update(log.former_names)  # lines without a label can be of several servers
    return names - {""}
