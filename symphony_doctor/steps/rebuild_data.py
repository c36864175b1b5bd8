"""The part of a rebuild that concerns the data of a node: its owner, its account JWTs, and its store."""

from __future__ import annotations

import posixpath
from collections.abc import Iterator
from itertools import chain
from typing import Final

from symphony_doctor.model import timing
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.evidence import Missing, Seen
from symphony_doctor.model.finding import Remedy
from symphony_doctor.model.identity import Token
from symphony_doctor.model.keys import system_account
from symphony_doctor.model.log import FatalReason, LogKind
from symphony_doctor.model.lookup import items_of
from symphony_doctor.model.rebuild import Part
from symphony_doctor.model.shared_host import machine_of
from symphony_doctor.model.steps import AnyStep, Aside, ChangeOwner, CopyFiles, MakeDirectory, MoveTorn, Pause
from symphony_doctor.model.units import unit_start
from symphony_doctor.safety.node_store import aside_base, denied_data
from symphony_doctor.safety.store_damage import META_GROUP, StoreDamage, StoreDamages

_START_ERROR: Final = 2.0
"""Seconds by which the start of a process can be too early."""


def data_repair(cluster: Cluster, node: Node) -> Part:
    """Return the changes to the data of a node. A node without a store needs none: it starts empty."""
    damage = StoreDamages(cluster).of(node)
    if damage.obstacle:
        return Part(obstacle=damage.obstacle)
    accounts = tuple(_copy_accounts(cluster, node))
    names = ["the account JWTs"] if accounts else []
    names += ["the store"] if damage.exists or (accounts and _has_no_store(node)) else []
    return Part(
        tuple(names),
        (*accounts, *_refill(cluster, node, damage)),
        owners=_give_back(node),
        needs_start=bool(denied_data(node)) and _has_failed(node),
        refills=damage.exists,
    )


def owner_repair(node: Node) -> Remedy:
    """Return the repair of the owners alone. The node neither stops nor starts."""
    return Remedy(f"Give the data of {node.name} to the user that runs Symphony", _give_back(node))


def owners_after_stop(node: Node) -> tuple[ChangeOwner, ...]:
    """Return the repair of the owners for a server that runs as another user: it creates files until it ends."""
    start = unit_start(node)
    user = _user(node)
    steps = list(_give_back(node))
    if start is None or user is None or not start.changes_user:
        return tuple(steps)
    if isinstance(node.store, Seen):
        steps.append(ChangeOwner(node.store.value.real_path or node.store.value.path, user, node=node.name))
    return tuple(dict.fromkeys(steps))


def _give_back(node: Node) -> tuple[ChangeOwner, ...]:
    user = _user(node)
    if user is None:
        return ()
    return tuple(ChangeOwner(data.directory, user, data.is_tree, node=node.name) for data in denied_data(node))


def _user(node: Node) -> int | None:
    return node.instance.value.user if isinstance(node.instance, Seen) else None


def _has_failed(node: Node) -> bool:
    """Tell whether a server may have given up data that another user owns. It uses that only after its next start."""
    if not node.is_up or (isinstance(node.health, Seen) and not node.health.value.ok):
        return True
    started_at = node.instance.get().started_at
    if started_at is None or any((data.changed_at or 0.0) < started_at + _START_ERROR for data in denied_data(node)):
        return True
    logs = items_of(node.log)
    all_events = chain.from_iterable(log.events for log in logs)
    events = (event for event in all_events if event.kind is LogKind.STORE)
    return not logs or any(event.about == FatalReason.PERMISSION for event in events)


def _has_no_store(node: Node) -> bool:
    return node.store.is_absence if isinstance(node.store, Missing) else not node.store.value.accounts


def _refill(cluster: Cluster, node: Node, damage: StoreDamage) -> Iterator[AnyStep]:
    if not damage.exists:
        return
    logs = f"{system_account(cluster)}/_js_"
    groups = [META_GROUP] if damage.is_meta_torn else []
    groups += (torn.group for torn in damage.streams if torn.group)
    # the logs go first: an interrupted move must not leave a log without its messages
    parts = [f"{logs}/{group}" for group in groups]
    if node.is_up and _has_no_store(node):
        parts = [logs]
    present = {(directory.account, directory.name) for directory in items_of(node.stream_directories)}
    keys = (torn.key for torn in damage.streams if not torn.has_messages)
    # the positions of consumers stay
    parts += (f"{key.account}/streams/{key.name}/msgs" for key in keys if (key.account, key.name) in present)
    heading = "Move the torn parts of the store aside"
    yield MoveTorn(damage.store, tuple(parts), Aside(aside_base(node, damage.store)), node=node.name, heading=heading)
    if damage.streams or node.is_up:
        yield Pause(int(timing.ELECTION), heading="Wait until the other nodes have elected their leaders")


def _copy_accounts(cluster: Cluster, node: Node) -> Iterator[AnyStep]:
    """Yield the steps that fill a resolver directory that is absent, or has only the JWTs from nats.config.

    A server looks up the accounts of its streams when it starts, before it has routes, and does not try again.
    """
    own = node.account_files
    preloaded = {entry.account for entry in items_of(node.preload)}
    has_users = any(account.key not in preloaded for account in cluster.accounts)
    usual = preloaded if has_users else set()
    is_empty = own.is_absence if isinstance(own, Missing) else all(file.account in usual for file in own.value)
    peers = [peer for peer in cluster.nodes if peer is not node and _whole_jwts(cluster, peer)]
    if not is_empty or not peers:
        return
    source = max(peers, key=lambda peer: (peer.is_up, _whole_jwts(cluster, peer)))
    target = _resolver_directory(node, source)
    heading = f"Copy the account JWTs of {source.name}"
    yield MakeDirectory(target, node=node.name, heading=heading)
    yield CopyFiles(source.account_files.where, node.name, target, (".",), node=source.name, heading=heading)
    if user := _user(node):
        yield ChangeOwner(target, user, node=node.name, heading=heading)


def _whole_jwts(cluster: Cluster, peer: Node) -> int:
    """Return the number of valid JWTs of a node with the identity of the cluster."""
    is_member = isinstance(peer.system_account, Seen) and peer.system_account.value == system_account(cluster)
    return sum(isinstance(file.token, Token) for file in items_of(peer.account_files)) if is_member else 0


def _resolver_directory(node: Node, source: Node) -> str:
    """Return the resolver directory in the nats.config of a node, else the one in a derived nats.config."""
    resolver = node.nats_config.value.resolver if isinstance(node.nats_config, Seen) else None
    if resolver is not None and resolver.directory is not None:
        return node.account_files.where
    theirs = source.account_files.where
    home = source.host_directory or ""
    if theirs.startswith(f"{home}/"):
        return posixpath.relpath(theirs, home)
    # on one machine, that path is the peer's own directory
    return node.account_files.where if machine_of(node) == machine_of(source) else theirs
