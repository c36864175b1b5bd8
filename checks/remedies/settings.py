"""Remedies that restore a setting before the next start of a node loses data."""

from __future__ import annotations

from symphony_doctor.api import (
    AnyStep,
    Aside,
    Cluster,
    Inspect,
    Mapping,
    Move,
    MoveAside,
    Node,
    NodePath,
    Remedy,
    Risk,
    Seen,
    SettingChange,
    configured_system_account,
    former_system_account,
    is_account_key,
    on_each,
)
from symphony_doctor.internal_api import node_of

from ..common.former_names import former_name
from ..common.wording import listing, size_setting, verb
from .commands import (
    edit,
    open_file,
    with_action,
)
from .paths import storage_of
from .procedures import step, them, while_stopped


def restore_named_storage(cluster: Cluster, former: Mapping[str, str]) -> Remedy:
    """Restore the names of servers and what they deleted under new ones; ``former`` are the names by node."""
    changes: list[AnyStep] = []
    for name in sorted(former):
        node = node_of(cluster, name)
        change = SettingChange("server_name", "set", former[name])
        changes += step(
            "2. Restore the former server_name, and the storage from a backup",
            open_file("nats.config", change=change),
            Inspect(("ls", "-ld", NodePath(storage_of(node)))),
            node=name,
        )
    return Remedy(
        f"Restore the former server_name and a backup of the storage while {listing(sorted(former))} "
        f"{verb(len(former), 'is', 'are')} stopped",
        while_stopped(sorted(former), *changes),
        Risk.DISRUPTIVE,
    )


def keep_system_account(cluster: Cluster, names: tuple[str, ...]) -> tuple[Remedy, ...]:
    """Give the state of the meta group to the new system account, or let the nodes start with the former one.

    The state is in the directory of the system account. Return nothing where that is not the reason.
    """
    former = {name: account for name in names if (account := former_system_account(node_of(cluster, name))) is not None}
    if not former or len({*former.values()}) > 1:
        return ()
    account = next(iter(former.values()))
    back = Remedy(
        f"Or restore the former nats.config of {listing(former)} before the next start, with system_account {account} "
        "and its operator and resolver_preload",
        (),
    )
    new = {configured_system_account(node_of(cluster, name).nats_config.get()) for name in former}
    target = next(iter(new))
    if len(new) > 1 or target is None or not is_account_key(target) or not is_account_key(account):
        return (back,)
    commands: list[AnyStep] = []
    for name in former:
        node = node_of(cluster, name)
        folder = f"{storage_of(node)}/jetstream"
        is_there = isinstance(node.store, Seen) and target in node.store.value.accounts
        commands += step(
            "2. Rename the directory of the system account",
            *((MoveAside(f"{folder}/{target}", Aside(f"{folder}.{target}")),) if is_there else ()),
            Move(f"{folder}/{account}", f"{folder}/{target}"),
            node=name,
        )
    login = ", with credentials of the new system account"
    return (
        Remedy(
            f"Stop {them(tuple(former))}, and rename the directory of the former system_account before the next "
            "start. It contains the state of the meta group",
            while_stopped(former, *commands, stop="these nodes", start="all nodes", wait=login),
            Risk.DISRUPTIVE,
        ),
        back,
    )


def keep_name(cluster: Cluster, name: str) -> Remedy:
    """Put the former server name back."""
    node = node_of(cluster, name)
    former = node.server.value.server_name if isinstance(node.server, Seen) else former_name(cluster, name)
    return restore_setting(node, "server_name", former)


def restore_setting(node: Node, key: str, value: str | None) -> Remedy:
    """Set a key of nats.config back to the value that the server still runs with, which needs no restart."""
    change = SettingChange(key, "set", value) if value else None
    return restore_in_file(node, key, value or "its former value", change)


def restore_in_file(node: Node, keys: str, former: str, change: SettingChange | None = None) -> Remedy:
    """Edit nats.config without a restart; ``former`` is a value, or describes where to find it."""
    title = f"Set {keys} back to {former} in nats.config on {node.name} before the next start"
    return with_action(Remedy(title, on_each((node.name,), open_file("nats.config", change=change))))


def raise_limit(cluster: Cluster, name: str, limit: str, used: int, how: str) -> Remedy:
    """Raise max_mem or max_file to another node's value. If none is high enough, ``how`` describes the edit."""
    sizes = {
        node.name: (block.max_file if limit == "max_file" else block.max_memory) or 0
        for node in cluster.nodes
        if isinstance(node.nats_config, Seen) and (block := node.nats_config.value.jetstream) is not None
    }
    key = f"jetstream.{limit}"
    largest = max(sizes.values(), default=0)
    if largest <= max(used, sizes.get(name, largest)):
        change = f"raise {limit} in the jetstream block {how}"
        return edit("nats.config", (name,), change, setting=SettingChange(key))
    change = f"set {limit} in the jetstream block to {size_setting(largest)}"
    return edit("nats.config", (name,), change, setting=SettingChange(key, "set", size_setting(largest)))


def rejoin(node: Node) -> Remedy:
    """Prepare the return of a node that runs alone. The next report knows which streams its start would delete."""
    return Remedy(
        f"Restore the cluster block in nats.config on {node.name}. Do not restart it yet. Run symphony-doctor again "
        "with the directories of all nodes: it names the streams that you must save first",
        on_each((node.name,), open_file("nats.config")),
    )
