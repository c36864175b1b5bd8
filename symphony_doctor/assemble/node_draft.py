"""A node in the making, and the nodes that the directories given are."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from pathlib import PurePath

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.assemble.scope import Scope
from symphony_doctor.model.cluster import Node
from symphony_doctor.model.evidence import Missing, Reason, Seen
from symphony_doctor.model.listeners import LOOPBACK_HOSTS
from symphony_doctor.model.lookup import items_of
from symphony_doctor.model.offers import node_options
from symphony_doctor.model.stateful_sets import shared_stateful_set
from symphony_doctor.sources.observation import SYSTEM_ANSWERS, NodeFiles, PortProbe

_OF_FILES = ("symphony_config", "nats_config", "account_files", "stream_directories", "store", "stored_copies")
_OF_HOST = (*_OF_FILES, "disk_waits", "cpu_throttling", "memory_use", "pod", "instance")
"""The evidence that a node takes over from its ``NodeFiles``, and that it lacks without a directory."""


class NodeDraft(Struct, frozen=True):
    """A node in the making, and the server name by which it is recognised.

    ``host`` is the machine of its directory; it is empty if the user has named the node.
    """

    node: Node
    server_name: str | None
    server_id: str | None = None
    directory: str | None = None
    is_named_by_host: bool = False
    host: str = ""


def drafts_from_files(given: Iterable[NodeFiles], scope: Scope) -> list[NodeDraft]:
    """Return a node for each directory, by the name that was given for it, else its server's, else its host's.

    Only nodes that share a host, and copies, are named by their directories.
    """
    files = list(given)
    names = {each.directory: logged_name(each) or each.server_name for each in files}
    count = Counter(name for name in names.values() if name)
    hosts = Counter(each.host for each in files)
    no_ui = scope.why(Reason.UNKNOWN, "the host of its UI port")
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
        node = with_files(replace(empty_draft(name, (), scope), ui=no_ui), each)
        draft = NodeDraft(node, configured, directory=each.directory, is_named_by_host=bool(host and not own))
        members.append(draft if each.given_name else replace(draft, host=host))
    return members


def with_files(node: Node, files: NodeFiles) -> Node:
    """Return a node with all that was read on its host."""
    return replace(
        node,
        known_from=("files", *node.known_from),
        directory=files.directory,
        log=files.log,
        certificates=Seen((*items_of(node.certificates), *files.certificates), files.directory),
        **{kind: getattr(files, kind) for kind in _OF_HOST},
    )


def empty_draft(name: str, known_from: tuple[str, ...], scope: Scope) -> Node:
    """Return a node of which nothing is known but that it is there."""
    return replace(
        Node(name, known_from),
        ui=scope.why(Reason.NO_DIRECTORY),
        greeting=scope.no_greeting,
        log=Missing.of(Reason.NOT_GIVEN, detail=f"log ({node_options('--ssh, --node')}, --log)"),
        **dict.fromkeys(_OF_HOST, Missing.of(Reason.NO_DIRECTORY)),
        **dict.fromkeys(SYSTEM_ANSWERS, scope.no_answers),
    )


def with_absent_pods(members: list[NodeDraft]) -> list[NodeDraft]:
    """Give the nodes whose pod does not exist that reason for their missing files. No option could read those."""
    stateful_set = shared_stateful_set(member.node for member in members)
    if stateful_set is None:
        return members
    completed = []
    for member in members:
        name = member.node.name
        is_absent = stateful_set.ordinal_of(name) is not None and name not in stateful_set.pods
        if is_absent and member.directory is None and member.server_id is None:
            no_pod = Missing.of(Reason.NO_POD, f"pod {stateful_set.namespace}/{name}")
            node = replace(member.node, **dict.fromkeys((*_OF_HOST, "log", "ui"), no_pod))
            completed.append(replace(member, node=node))
        else:
            completed.append(member)
    return completed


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
        found = (*items_of(member.node.certificates), *(each.found for each in every if _is_of(each, member)))
        completed.append(replace(member, node=replace(member.node, certificates=Seen(found, ""))))
    return completed


def _is_of(probe: PortProbe, member: NodeDraft) -> bool:
    if probe.directory is not None:
        return probe.directory == member.directory
    return probe.server_id is not None and probe.server_id == member.server_id
