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
from symphony_doctor.model.rebuild import RebuildPart
from symphony_doctor.model.shared_host import machine_of
from symphony_doctor.model.steps import AnyStep, BackupLocation, ChangeOwner, CopyFiles, MakeDirectory, MoveTorn, Pause
from symphony_doctor.model.units import unit_start
from symphony_doctor.safety.node_store import backup_base_path, denied_data
from symphony_doctor.safety.store_damage import META_GROUP, StoreDamage, StoreDamages

_START_TOLERANCE_SECONDS: Final = 2.0
"""Seconds by which the reported start of a process can be too early."""


def data_repair(cluster: Cluster, node: Node) -> RebuildPart:
    """Return the part of a node's rebuild that repairs its data: file owners, account JWTs, and a torn store.

    A store is torn if it lacks messages or Raft logs in a way that a plain start does not repair. The torn parts are
    moved aside, and the other nodes refill them. If they cannot do that now, the result has only the reason, in
    ``refusal``. A node without a store needs no step for it: it starts empty, and gets its streams once it has the
    JWTs.

    ``needs_start`` asks for a restart even without steps, if the server may have given up on files of another owner.
    """
    damage = StoreDamages(cluster).of(node)
    if damage.refusal:
        return RebuildPart(refusal=damage.refusal)
    account_steps = tuple(_copy_accounts(cluster, node))
    # the names are for the title of the remedy
    names = []
    if account_steps:
        names.append("the account JWTs")
    if damage.exists or (account_steps and _has_no_store(node)):
        names.append("the store")
    return RebuildPart(
        names=tuple(names),
        steps=(*account_steps, *_move_torn_parts(cluster, node, damage)),
        owners=_owner_changes(node),
        needs_start=bool(denied_data(node)) and _needs_start_for_owner_change(node),
        refills=damage.exists,
    )


def owner_repair(node: Node) -> Remedy:
    """Return the repair of the owners alone. The node neither stops nor starts."""
    return Remedy(f"Give the data of {node.name} to the user that runs Symphony", _owner_changes(node))


def owners_after_stop(node: Node) -> tuple[ChangeOwner, ...]:
    """Return the steps that give a stopped node's data to the user that is to run its server.

    If the server has run as another user, they cover its whole store, because it has created files until it stopped.
    """
    start = unit_start(node)
    user = _user(node)
    steps = list(_owner_changes(node))
    if start is None or user is None or not start.changes_user:
        return tuple(steps)
    if isinstance(node.store, Seen):
        steps.append(ChangeOwner(node.store.value.real_path or node.store.value.path, user, node=node.name))
    return tuple(dict.fromkeys(steps))


def _owner_changes(node: Node) -> tuple[ChangeOwner, ...]:
    """Return the steps that give the server's user the data that it cannot use; none if that user is unknown."""
    user = _user(node)
    if user is None:
        return ()
    return tuple(ChangeOwner(data.directory, user, data.is_tree, node=node.name) for data in denied_data(node))


def _user(node: Node) -> int | None:
    return node.instance.value.user if isinstance(node.instance, Seen) else None


def _needs_start_for_owner_change(node: Node) -> bool:
    """Tell whether a server may have given up on data that another user owns, and so uses it only after a new start.

    That is ruled out only if the server runs and is healthy, the data got its wrong owner after the server's start,
    and the server's log shows no permission error of the store.
    """
    is_unhealthy = isinstance(node.health, Seen) and not node.health.value.ok
    if not node.is_up or is_unhealthy:
        return True
    return _may_have_been_denied_at_start(node) or _may_have_logged_permission_error(node)


def _may_have_been_denied_at_start(node: Node) -> bool:
    """Tell whether some data may have had its wrong owner when the server started. An unknown time counts as yes."""
    started_at = node.instance.get().started_at
    if started_at is None:
        return True
    latest_start = started_at + _START_TOLERANCE_SECONDS
    return any((data.changed_at or 0.0) < latest_start for data in denied_data(node))


def _may_have_logged_permission_error(node: Node) -> bool:
    """Tell whether a server's log has a permission error of the store. A log that was not read counts as yes."""
    logs = items_of(node.log)
    if not logs:
        return True
    events = chain.from_iterable(log.events for log in logs)
    return any(event.kind is LogKind.STORE and event.about == FatalReason.PERMISSION for event in events)


def _has_no_store(node: Node) -> bool:
    """Tell whether a node's store is known to be absent, or has no account."""
    return node.store.is_absence if isinstance(node.store, Missing) else not node.store.value.accounts


def _move_torn_parts(cluster: Cluster, node: Node, damage: StoreDamage) -> Iterator[AnyStep]:
    """Yield the steps that move the torn parts of a stopped node's store aside, so that it copies them from its peers.

    These are the Raft logs of the damaged groups, and the message directories of the streams that have lost their
    messages. A store without damage needs no step.
    """
    if not damage.exists:
        return
    # the logs go first: an interrupted move must not leave a log without its messages
    parts = (*_torn_raft_logs(cluster, node, damage), *_torn_message_directories(node, damage))
    backup_path = BackupLocation(backup_base_path(node, damage.store))
    heading = "Move the torn parts of the store aside"
    yield MoveTorn(damage.store, parts, backup_path, node=node.name, heading=heading)
    if damage.streams or node.is_up:
        yield Pause(int(timing.ELECTION), heading="Wait until the other nodes have elected their leaders")


def _torn_raft_logs(cluster: Cluster, node: Node, damage: StoreDamage) -> list[str]:
    """Return the paths in a store of the damaged Raft logs; of all logs if a running node has lost its store."""
    raft_directory = f"{system_account(cluster)}/_js_"
    if node.is_up and _has_no_store(node):
        return [raft_directory]
    groups = [META_GROUP] if damage.is_meta_torn else []
    groups += [torn.group for torn in damage.streams if torn.group]
    return [f"{raft_directory}/{group}" for group in groups]


def _torn_message_directories(node: Node, damage: StoreDamage) -> list[str]:
    """Return the paths in a store of the ``msgs`` directories of the streams that have lost their messages.

    The rest of a stream's directory is not included, so that the positions of its consumers stay.
    """
    stored_streams = {(directory.account, directory.name) for directory in items_of(node.stream_directories)}
    without_messages = [torn.key for torn in damage.streams if not torn.has_messages]
    return [
        f"{key.account}/streams/{key.name}/msgs"
        for key in without_messages
        if (key.account, key.name) in stored_streams
    ]


def _copy_accounts(cluster: Cluster, node: Node) -> Iterator[AnyStep]:
    """Yield the steps that copy the account JWTs from a peer to a node that has lost them; none if no peer has any.

    A server looks up the accounts of its streams when it starts, before it has routes, and does not try again. So the
    JWTs must be in its resolver directory before that start.
    """
    has_lost_jwts = _has_lost_jwts(cluster, node)
    peers = [peer for peer in cluster.nodes if peer is not node and _valid_jwt_count(cluster, peer)]
    if not has_lost_jwts or not peers:
        return
    # prefer a running peer, and then the one with the most JWTs
    source = max(peers, key=lambda peer: (peer.is_up, _valid_jwt_count(cluster, peer)))
    target = _resolver_directory(node, source)
    heading = f"Copy the account JWTs of {source.name}"
    yield MakeDirectory(target, node=node.name, heading=heading)
    yield CopyFiles(source.account_files.where, node.name, target, members=(".",), node=source.name, heading=heading)
    if user := _user(node):
        yield ChangeOwner(target, user, node=node.name, heading=heading)


def _has_lost_jwts(cluster: Cluster, node: Node) -> bool:
    """Tell whether a node's resolver directory is absent or empty.

    If the cluster has further accounts, a directory with only the JWTs that nats.config preloads counts as empty too.
    """
    files = node.account_files
    if isinstance(files, Missing):
        return files.is_absence
    preloaded = {entry.account for entry in items_of(node.preload)}
    has_further_accounts = any(account.key not in preloaded for account in cluster.accounts)
    ignored_accounts = preloaded if has_further_accounts else set()
    return all(file.account in ignored_accounts for file in files.value)


def _valid_jwt_count(cluster: Cluster, peer: Node) -> int:
    """Return the number of valid account JWTs in a node's files; 0 unless it has the cluster's system account."""
    is_member = isinstance(peer.system_account, Seen) and peer.system_account.value == system_account(cluster)
    return sum(isinstance(file.token, Token) for file in items_of(peer.account_files)) if is_member else 0


def _resolver_directory(node: Node, source: Node) -> str:
    """Return the directory on a node that gets the account JWTs of the peer ``source``.

    It is the one that the node's nats.config names. Without that, it is the one that a nats.config derived from the
    peer will name.
    """
    resolver = node.nats_config.value.resolver if isinstance(node.nats_config, Seen) else None
    if resolver is not None and resolver.directory is not None:
        return node.account_files.where
    source_resolver = source.account_files.where
    source_directory = source.host_directory or ""
    if source_resolver.startswith(f"{source_directory}/"):
        # the same place within the node's own directory
        return posixpath.relpath(source_resolver, source_directory)
    # two nodes on one machine cannot share that path
    shares_machine = machine_of(node) == machine_of(source)
    return node.account_files.where if shares_machine else source_resolver
