"""A node in the making, and the nodes that the directories given are."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from pathlib import PurePath
from typing import TYPE_CHECKING

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.assemble.certificates import evidence_of
from symphony_doctor.assemble.scope import Scope
from symphony_doctor.model.cluster import Node
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.listeners import LOOPBACK_HOSTS
from symphony_doctor.sources.observation import PortProbe

if TYPE_CHECKING:
    from symphony_doctor.sources.observation import NodeFiles


class NodeDraft(Struct, frozen=True):
    """A node in the making, and the server name by which it is recognised."""

    node: Node
    server_name: str | None
    server_id: str | None = None
    directory: str | None = None
    is_named_by_host: bool = False


def drafts_from_files(given: Iterable[NodeFiles], scope: Scope) -> list[NodeDraft]:
    """Return a node for each directory, by the name that was given for it, else its server's, else its host's.

    Only nodes that share a host, and copies, are named by their directories.
    """
    files = list(given)
    names = {each.directory: _configured_name(each) for each in files}
    count = Counter(name for name in names.values() if name)
    hosts = Counter(each.host for each in files)
    members: list[NodeDraft] = []
    used: set[str] = set()
    for each in files:
        configured = names[each.directory]
        own = each.given_name or (configured if configured and count[configured] == 1 else "")
        host = each.host if hosts[each.host] == 1 and each.host not in LOOPBACK_HOSTS else ""
        name = own or host or PurePath(each.directory).name or each.directory
        if name in used:
            name = each.directory
        used.add(name)
        node = with_files(replace(empty_draft(name, (), scope), ui=scope.no_ui_address), each)
        members.append(NodeDraft(node, configured, directory=each.directory, is_named_by_host=bool(host and not own)))
    return members


def with_files(node: Node, files: NodeFiles) -> Node:
    """Return a node with all that was read on its host."""
    return replace(
        node,
        known_from=("files", *node.known_from),
        directory=files.directory,
        symphony_config=files.symphony_config,
        nats_config=files.nats_config,
        account_files=files.account_files,
        stream_directories=files.stream_directories,
        log=files.log,
        certificates=Seen((*evidence_of(node), *files.certificates), files.directory),
        store=files.store,
        stored_copies=files.stored_copies,
        disk_waits=files.disk_waits,
        cpu_throttling=files.cpu_throttling,
        memory_use=files.memory_use,
        pod=files.pod,
        instance=files.instance,
    )


def _configured_name(files: NodeFiles) -> str | None:
    if isinstance(files.nats_config, Seen) and files.nats_config.value.server_name:
        return files.nats_config.value.server_name.value
    return logged_name(files)


def empty_draft(name: str, known_from: tuple[str, ...], scope: Scope) -> Node:
    """Return a node of which nothing is known but that it is there."""
    return Node(
        name=name,
        known_from=known_from,
        symphony_config=scope.no_files,
        nats_config=scope.no_files,
        account_files=scope.no_files,
        stream_directories=scope.no_files,
        pod=scope.no_files,
        instance=scope.no_files,
        disk_waits=scope.no_files,
        cpu_throttling=scope.no_files,
        memory_use=scope.no_files,
        store=scope.no_files,
        stored_copies=scope.no_files,
        ui=scope.no_ui,
        greeting=scope.no_greeting,
        server=scope.no_answers,
        routes=scope.no_answers,
        jetstream=scope.no_answers,
        meta_group=scope.no_answers,
        health=scope.no_answers,
        lost_clients=scope.no_answers,
        resolver_accounts=scope.no_answers,
        log=scope.no_log,
    )


def logged_name(node: Node | NodeFiles) -> str | None:
    """Return the server name in the log of a container whose files cannot be read, if the log has just one."""
    if isinstance(node.nats_config, Seen) or not isinstance(node.pod, Seen) or not isinstance(node.log, Seen):
        return None
    names = {log.server_name for log in node.log.value if log.server_name}
    return names.pop() if len(names) == 1 else None


def with_probes(members: Iterable[NodeDraft], probes: Iterable[PortProbe]) -> list[NodeDraft]:
    """Give each node what its WebSocket and UI ports showed."""
    every = list(probes)
    completed = []
    for member in members:
        found = (*evidence_of(member.node), *(each.found for each in every if _is_of(each, member)))
        completed.append(replace(member, node=replace(member.node, certificates=Seen(found, ""))))
    return completed


def _is_of(probe: PortProbe, member: NodeDraft) -> bool:
    if probe.directory is not None:
        return probe.directory == member.directory
    return probe.server_id is not None and probe.server_id == member.server_id
