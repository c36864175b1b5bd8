"""A node in the making, and the nodes that the directories given are."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from pathlib import PurePath
from typing import TYPE_CHECKING

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.assemble.scope import Scope
from symphony_doctor.model.cluster import Node
from symphony_doctor.model.evidence import Seen

if TYPE_CHECKING:
    from symphony_doctor.sources.observation import NodeFiles


class NodeDraft(Struct, frozen=True):
    """A node in the making, and the server name by which it is recognised."""

    node: Node
    server_name: str | None
    server_id: str | None = None
    directory: str | None = None


def drafts_from_files(given: Iterable[NodeFiles], scope: Scope) -> list[NodeDraft]:
    """Return a node for each directory, by the name that was given for it, else its server's, else its own."""
    files = list(given)
    names = {each.directory: _configured_name(each) for each in files}
    count = Counter(name for name in names.values() if name)
    members: list[NodeDraft] = []
    used: set[str] = set()
    for each in files:
        configured = names[each.directory]
        base = PurePath(each.directory).name or each.directory
        name = each.given_name or (configured if configured and count[configured] == 1 else base)
        if name in used:
            name = each.directory
        used.add(name)
        node = replace(
            empty_draft(name, ("files",), scope),
            directory=each.directory,
            symphony_config=each.symphony_config,
            nats_config=each.nats_config,
            account_files=each.account_files,
            stream_directories=each.stream_directories,
            log=each.log,
            certificates=Seen(each.certificates, each.directory),
            store=each.store,
            disk_waits=each.disk_waits,
            cpu_throttling=each.cpu_throttling,
            memory_use=each.memory_use,
            pod=each.pod,
            instance=each.instance,
            ui=scope.no_ui_address,
        )
        members.append(NodeDraft(node, configured, directory=each.directory))
    return members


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
        store=scope.no_files,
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
