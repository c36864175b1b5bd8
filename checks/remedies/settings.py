"""Remedies that restore a setting before the next start of a node loses data."""

from __future__ import annotations

from symphony_doctor.api import (
    AnyStep,
    ByHand,
    Cluster,
    Mapping,
    Node,
    Remedy,
    Risk,
    Seen,
    SettingChange,
    on_each,
)
from symphony_doctor.internal_api import node_of

from ..common.former_names import former_name
from ..common.wording import listing, size_setting, verb
from .commands import (
    edit,
    edit_file,
    with_action,
)
from .paths import storage_of
from .procedures import step, while_stopped


def restore_named_storage(cluster: Cluster, former_names: Mapping[str, str]) -> Remedy:
    """Return the remedy for renamed servers that deleted their streams: restore their names and their storage.

    ``former_names`` has the former server_name by node.
    """
    changes: list[AnyStep] = []
    for name in sorted(former_names):
        node = node_of(cluster, name)
        change = SettingChange("server_name", "set", former_names[name])
        changes += step("2. Restore the former server_name", edit_file("nats.config", change=change), node=name)
        changes.append(ByHand(heading=f"Restore {storage_of(node)} on {name} from a backup of its files"))
    return Remedy(
        f"Restore the former server_name and a backup of the storage while {listing(sorted(former_names))} "
        f"{verb(len(former_names), 'is', 'are')} stopped",
        while_stopped(sorted(former_names), *changes),
        Risk.DISRUPTIVE,
    )


def keep_name(cluster: Cluster, name: str) -> Remedy:
    """Return the remedy that restores server_name: to that of the running server, else to the node's former one."""
    node = node_of(cluster, name)
    server = node.server if isinstance(node.server, Seen) else node.greeting
    former = server.value.server_name if isinstance(server, Seen) else former_name(cluster, name)
    return restore_setting(node, "server_name", former)


def restore_setting(node: Node, key: str, value: str | None) -> Remedy:
    """Return the remedy that sets a key of nats.config back to the value in use, without a restart.

    ``value`` is ``None`` if it is unknown.
    """
    change = SettingChange(key, "set", value) if value else None
    return restore_in_file(node, key, value or "its former value", change)


def restore_in_file(node: Node, keys: str, former: str, change: SettingChange | None = None) -> Remedy:
    """Return the remedy that reverts keys of nats.config without a restart.

    ``keys`` and ``former`` are texts for the title. ``former`` is the previous value, or describes where to find it.
    With an exact ``change``, `fix` can make the edit.
    """
    title = f"Set {keys} back to {former} in nats.config on {node.name} before the next start"
    return with_action(Remedy(title, on_each((node.name,), edit_file("nats.config", change=change))))


def raise_limit(cluster: Cluster, name: str, limit: str, used_bytes: int, advice: str) -> Remedy:
    """Return the remedy that raises ``limit``, max_mem or max_file, on a node to the highest value of any node.

    That value must exceed both the present limit of node ``name`` and its ``used_bytes``. Otherwise the operator must
    choose one, and ``advice`` describes it in the title, such as "above 2 GiB".
    """
    limit_by_node = _configured_limits(cluster, limit)
    key = f"jetstream.{limit}"
    largest = max(limit_by_node.values(), default=0)
    is_increase = name in limit_by_node and largest > limit_by_node[name]
    if is_increase and largest > used_bytes:
        change = f"set {limit} in the jetstream block to {size_setting(largest)}"
        return edit("nats.config", (name,), change, setting=SettingChange(key, "set", size_setting(largest)))
    change = f"raise {limit} in the jetstream block {advice}"
    return edit("nats.config", (name,), change, setting=SettingChange(key))


def _configured_limits(cluster: Cluster, limit: str) -> dict[str, int]:
    """Return max_mem or max_file in bytes for each node with a known jetstream block; 0 if it is not set."""
    sizes = {}
    for node in cluster.nodes:
        block = node.nats_config.value.jetstream if isinstance(node.nats_config, Seen) else None
        if block is not None:
            size = block.max_file if limit == "max_file" else block.max_memory
            sizes[node.name] = size or 0
    return sizes


def rejoin(node: Node) -> Remedy:
    """Return the remedy that restores the cluster block of a node that runs alone.

    It has no restart: only the next report can show which streams a start would delete.
    """
    return Remedy(
        f"Restore the cluster block in nats.config on {node.name}, but do not restart it yet",
        on_each((node.name,), edit_file("nats.config")),
        follow_ups=("Run symphony-doctor again with the directories of all nodes: it names the streams to save first",),
    )
