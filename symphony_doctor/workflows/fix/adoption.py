"""Brings streams that the meta group does not know into the cluster, whose servers would otherwise delete them.

The streams are checked and put into restore points. Then their nodes start, and the streams are restored.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from contextlib import nullcontext
from itertools import chain
from typing import Final

from msgspec.structs import replace

from symphony_doctor.changes.backup.restore.capacity import fit_streams
from symphony_doctor.changes.backup.restore_points.export import Export, StreamLocation, export_streams
from symphony_doctor.changes.nodes import restore_points
from symphony_doctor.changes.session.access import missing_credentials
from symphony_doctor.changes.session.session import ChangeSession, ConfirmedChange
from symphony_doctor.changes.session.system_access import KeyPlan, adding_key, lacks_system_account, plan_key
from symphony_doctor.common.errors import DoctorError, NotDoneError
from symphony_doctor.formats.nats.jwt import untimely
from symphony_doctor.model.action import ActionIO, Refusal, RepairFailed, RepairRefused
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.command import Operation, repair_advice
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.file_times import last_start
from symphony_doctor.model.keys import newest_token, system_account
from symphony_doctor.model.lookup import account_name, meta_leader, node_of
from symphony_doctor.model.restore_points import KeptStream
from symphony_doctor.model.steps import Goal
from symphony_doctor.model.words import join_names
from symphony_doctor.safety.node_store import StreamKey, are_stored_streams_known, held_streams
from symphony_doctor.safety.prediction import Prediction
from symphony_doctor.safety.room import NodeRoom, Room
from symphony_doctor.sources.nats.credentials import Credentials
from symphony_doctor.workflows.backup.restore_point_streams import restore_from_points, snapshot_folder

_START_SECONDS: Final = 300.0
_ORPHAN_CLEANUP_SECONDS: Final = 60.0
"""Seconds after its start. A server looks for unassigned streams after 30, and a little later if it is busy."""

_Unassigned = Mapping[str, Collection[StreamKey]]
"""The streams that the meta group does not know, by the name of their node."""


async def restore_for_fix(change: ConfirmedChange, action_io: ActionIO, names: Sequence[str]) -> str:
    """Start the named nodes, if any, and restore the streams in all restore points. Return a sentence on the result.

    A server deletes the streams that its meta group does not know soon after its start, so these get a restore point
    first. Raises ``RepairRefused`` before any change, and ``RepairFailed`` after one.
    """
    session = change.session
    unassigned = Prediction(session.cluster).unassigned
    # the restore needs the system account, and a login to each account that has such streams
    key = _plan_system_key(session, names)
    accounts = {stream.account for stream in chain.from_iterable(unassigned.values())}
    _require_logins(session, accounts)
    if names:
        await _dry_run(change, unassigned)
    try:
        if names:
            await _keep_and_start(change, action_io, names, unassigned, key)
        return await restore_from_points(change)
    except (DoctorError, RepairRefused) as error:
        raise RepairFailed(str(error)) from None


def _plan_system_key(session: ChangeSession, starting: Sequence[str]) -> KeyPlan | None:
    """Return the plan by which a ``starting`` node loads a signing key for the system account; ``None`` if needless.

    The doctor needs that key only if it has no login to the system account. Raises ``RepairRefused`` if it has no
    login and cannot get one.
    """
    cluster = session.cluster
    account = system_account(cluster) or ""
    if not lacks_system_account(cluster, session.access):
        return None
    if session.options.system_key and starting:
        key = plan_key(cluster, session.access, session.shells, starting)
        if isinstance(key, Refusal):
            raise RepairRefused(key.reason)
        return key
    # the doctor is not logged in yet, but has credentials or a seed of the account, and so needs no new key
    if session.access.has_key(account, cluster):
        return None
    raise RepairRefused("no access to the system account. Use --system-key, or --creds FILE")


def _require_logins(session: ChangeSession, accounts: Collection[str]) -> None:
    """Raise ``RepairRefused`` unless the doctor can log in to these accounts, once it has the system account."""
    cluster = session.cluster
    access = session.access
    # empty credentials stand in for the future login
    access = replace(access, given={system_account(cluster) or "": Credentials(), **access.given})
    for account in sorted(accounts):
        token = newest_token(account, cluster)
        if token is None or untimely(token.expires_at, token.not_before, cluster.observed_at):
            name = account_name(cluster, account) or account
            raise RepairRefused(f"account {name} has no valid JWT, so its streams cannot be restored. Reissue it first")
        if not access.can_log_in(account, cluster):
            raise RepairRefused(missing_credentials(account, cluster))


async def _dry_run(change: ConfirmedChange, unassigned: _Unassigned) -> None:
    """Raise ``RepairRefused`` unless the unassigned streams, as they are now, could be copied and restored.

    A node that was stopped for these streams cannot start again without a restore, so this test precedes the first
    stop.
    """
    session = change.session
    nodes = [node_of(session.cluster, name) for name in unassigned]
    if all(node.is_down for node in nodes):
        return  # no stop lies ahead
    if any(_is_about_to_delete_streams(session.cluster, node) for node in nodes):
        return  # only a stop at once saves the streams
    try:
        for name in unassigned:
            await change.examine(session.shells[name], Operation.RESTART)
        await _require_restorable(session, unassigned)
    except DoctorError as error:
        raise RepairRefused(f"{error}. No node was stopped") from None


def _is_about_to_delete_streams(cluster: Cluster, node: Node) -> bool:
    """Tell whether a server has just started with a meta leader, so that only a stop at once saves its streams."""
    return node.is_up and bool(meta_leader(node)) and cluster.observed_at - last_start(node) < _ORPHAN_CLEANUP_SECONDS


async def _keep_and_start(
    change: ConfirmedChange, action_io: ActionIO, names: Sequence[str], unassigned: _Unassigned, key: KeyPlan | None
) -> None:
    """Stop the nodes with unassigned streams, give each a restore point, and then start all named nodes.

    If any stream cannot be protected, start no node and raise ``NotDoneError``. With a ``key``, the start also loads
    a signing key for the system account.
    """
    session = change.session
    shells = session.shells
    for name in unassigned:
        await action_io.node(name).control("stop")
    # observe again, because a server can create and delete streams until it stops
    unassigned = _unassigned_after_stop(unassigned, await session.observe())
    try:
        # before any store changes, test that the streams can be restored, and that each node has room for their copy
        export = await _require_restorable(session, unassigned)
        for name in unassigned:
            await change.examine(shells[name], Operation.START)
        for name in unassigned:
            await change.keep_streams(shells[name])
        _require_restore_points(await session.observe(), unassigned)
    except DoctorError as error:
        advice = f"Nothing was deleted. Do not start {join_names(unassigned)} yet; {repair_advice()}"
        raise NotDoneError(f"{error}. {advice}") from None

    # If the nodes do not all have every message of a stream, a client that creates it again could get a short replica
    # as the leader. So such a stream leaves the stores, and stays only in the restore points.
    await _remove_uneven_streams_from_stores(session, unassigned, export)
    around_start = adding_key(change, key) if key else nullcontext()
    async with around_start:
        for name in names:
            await action_io.node(name).control("start")
        for name in names:
            await action_io.until_healthy(Goal.UP.value.split(","), _START_SECONDS, name)


def _unassigned_after_stop(planned: _Unassigned, cluster: Cluster) -> _Unassigned:
    """Return the unassigned streams of the stopped nodes. Up to its stop, a server can create and delete some."""
    predicted = Prediction(cluster).unassigned
    unassigned = {}
    for name, planned_streams in planned.items():
        node = cluster.node(name)
        streams = {*planned_streams, *predicted.get(name, ())}
        if node is not None and are_stored_streams_known(node):
            streams &= held_streams(node)
        unassigned[name] = streams
    return unassigned


def _require_restore_points(cluster: Cluster, unassigned: _Unassigned) -> None:
    """Raise ``NotDoneError`` unless each unassigned stream is in a restore point of its node."""
    for name, streams in unassigned.items():
        node = cluster.node(name)
        points = node.store.value.restore_points if node and isinstance(node.store, Seen) else ()
        protected = chain.from_iterable(point.streams or () for point in points if not point.is_compared)
        if unprotected := set(streams) - {StreamKey(stream.account, stream.name) for stream in protected}:
            raise NotDoneError(f"no restore point of {name} has stream {min(unprotected).name}")


async def _remove_uneven_streams_from_stores(session: ChangeSession, unassigned: _Unassigned, export: Export) -> None:
    """Remove a stream from the stores unless every node has all its messages. It stays in the restore points.

    A client that creates the stream before the server's orphan cleanup gets the old directories as replicas. Their
    new Raft group takes them for equal, so a shorter one can lead while no file shows a loss.
    """
    for place in _places_in_stores(session, unassigned):
        uneven = [KeptStream(*key) for key in place.streams if export.complete_copies[key] < session.cluster.size]
        if uneven:
            await restore_points.discard(place.shell, place.path, uneven)


def _places_in_stores(session: ChangeSession, unassigned: _Unassigned) -> list[StreamLocation]:
    """Return each store with unassigned streams, and their keys. Raises ``NotDoneError`` for an unread store."""
    shells = session.shells
    places = []
    for node in session.cluster.nodes:
        if node.name not in unassigned:
            continue
        if not isinstance(node.store, Seen):
            raise NotDoneError(f"cannot read the store of {node.name}")
        keys = frozenset((stream.account, stream.name) for stream in unassigned[node.name])
        places.append(StreamLocation(shells[node.name], node.store.value.path, keys, is_in_use=not node.is_down))
    return places


async def _require_restorable(session: ChangeSession, unassigned: _Unassigned) -> Export:
    """Raise ``NotDoneError`` unless each stream makes a snapshot that fits the limits of its account and the nodes."""
    session.dialogue.warn("Checking that the streams can be restored ...")
    with snapshot_folder(session) as folder:
        export = await export_streams(_places_in_stores(session, unassigned), folder)
    fits = fit_streams(_room_after_start(session.cluster), list(export.streams.values()))
    refusals = export.unreadable | {key: fit.reason for key, fit in fits.items() if not fit.replicas}
    if refusals:
        (_, name), reason = min(refusals.items())
        raise NotDoneError(f"stream {name} could not be restored: {reason}")
    return export


def _room_after_start(cluster: Cluster) -> Room:
    """Return the limits that the accounts and the configured nodes set for the restored streams alone.

    The usage of other streams is unknown while servers are down. The restore checks again with it.
    """
    nodes = []
    for node in cluster.nodes:
        if isinstance(node.nats_config, Seen):
            disk = node.store.value.disk if isinstance(node.store, Seen) else None
            nodes.append(NodeRoom.configured(node.name, node.nats_config.value, free_disk=disk.free if disk else None))
    accounts = [replace(account, is_complete=True) for account in Room.of_cluster(cluster).accounts.values()]
    return Room.of(nodes=nodes, accounts=accounts, streams=())
