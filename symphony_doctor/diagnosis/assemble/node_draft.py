"""Nodes whose evidence is still being collected, and the first of them, which come from the given directories."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from pathlib import PurePath

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.diagnosis.assemble.scope import RunScope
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


def drafts_from_files(given: Iterable[NodeFiles], scope: RunScope) -> list[NodeDraft]:
    """Return a node for each directory, with a unique name.

    The name is the one that the operator gave, else its server name, else its host, else the name of its directory. A
    server name or a host is passed over if several directories have it.
    """
    all_files = list(given)
    server_names = {files.directory: logged_name(files) or files.server_name for files in all_files}
    uses_of_server_name = Counter(server_names.values())
    uses_of_host = Counter(files.host for files in all_files)
    no_ui = scope.why(Reason.UNKNOWN, "the host of its UI port")
    drafts: list[NodeDraft] = []
    used_names: set[str] = set()
    for files in all_files:
        server_name = server_names[files.directory]
        unique_host = _unique_host(files, uses_of_host)
        # the name that the operator gave, or else a unique server name
        proper_name = _proper_name(files, server_name, uses_of_server_name)
        name = _free_name(proper_name or unique_host, files.directory, used_names)
        used_names.add(name)
        draft = NodeDraft(
            node=with_files(replace(empty_draft(name, (), scope), ui=no_ui), files),
            server_name=server_name,
            directory=files.directory,
            is_named_by_host=bool(unique_host and not proper_name),
            host="" if files.given_name else unique_host,
        )
        drafts.append(draft)
    return drafts


def _unique_host(files: NodeFiles, uses_of_host: Counter[str]) -> str:
    """Return the host of a directory; an empty string if it is a loopback host, or has further directories."""
    return files.host if uses_of_host[files.host] == 1 and files.host not in LOOPBACK_HOSTS else ""


def _proper_name(files: NodeFiles, server_name: str | None, uses_of_server_name: Counter[str | None]) -> str:
    """Return the name that the operator gave a node, else its server name if no other has it, else an empty string."""
    if files.given_name:
        return files.given_name
    return server_name if server_name and uses_of_server_name[server_name] == 1 else ""


def _free_name(preferred_name: str, directory: str, used_names: set[str]) -> str:
    """Return the preferred name, or without one the directory's name. If that is taken, return the whole path."""
    name = preferred_name or PurePath(directory).name or directory
    return directory if name in used_names else name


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


def empty_draft(name: str, known_from: tuple[str, ...], scope: RunScope) -> Node:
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
    """Record for each node whose pod does not exist that this is why its files are missing.

    The usual reason would advise an option for reading them, and no option can help here.
    """
    stateful_set = shared_stateful_set(member.node for member in members)
    if stateful_set is None:
        return members
    completed = []
    for member in members:
        name = member.node.name
        is_absent = stateful_set.ordinal_of(name) is not None and name not in stateful_set.pods
        was_nothing_read = member.directory is None and member.server_id is None
        if is_absent and was_nothing_read:
            no_pod = Missing.of(Reason.NO_POD, f"pod {stateful_set.namespace}/{name}")
            fields_that_need_pod = (*_OF_HOST, "log", "ui")  # all that is read from the host, the log and the UI
            node = replace(member.node, **dict.fromkeys(fields_that_need_pod, no_pod))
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
    """Add to each node the certificates that its WebSocket and UI ports have presented."""
    all_probes = list(probes)
    completed = []
    for member in members:
        presented = (probe.found for probe in all_probes if _is_of(probe, member))
        certificates = (*items_of(member.node.certificates), *presented)
        completed.append(replace(member, node=replace(member.node, certificates=Seen(certificates, ""))))
    return completed


def _is_of(probe: PortProbe, member: NodeDraft) -> bool:
    if probe.directory is not None:
        return probe.directory == member.directory
    return probe.server_id is not None and probe.server_id == member.server_id
