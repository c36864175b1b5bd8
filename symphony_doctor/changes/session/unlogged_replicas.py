"""Keeps a replica from starting with its messages but without its Raft log.

Such a replica applies the log of its leader from the beginning. It skips the messages that it has, but repeats each
purge. A purge with ``keep`` then removes the later messages too (jetstream_cluster.go, ``purgeStreamOp``).
"""

from __future__ import annotations

import posixpath
import re
import secrets
from collections.abc import Collection, Mapping
from typing import Final

from msgspec import Struct

from symphony_doctor.changes.nodes import files
from symphony_doctor.changes.nodes.raft_logs import groups_with_purge
from symphony_doctor.changes.nodes.restore_points import list_streams
from symphony_doctor.changes.nodes.shell import NodeFailed, NodeShell
from symphony_doctor.changes.session.server_resources import node_at, store_of
from symphony_doctor.changes.session.start_protection import StartRisks, lack_of_room_for_copy
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.steps import BackupLocation
from symphony_doctor.safety.node_store import StreamKey, backup_base_path, will_be_clustered
from symphony_doctor.safety.store_damage import GROUP_NAME, StoreDamages, TornStream

_ANY_GROUP: Final = "S-*"


class UnloggedReplicas(Struct, frozen=True):
    """The replicas in a ``store`` that have messages, but not their Raft log.

    The other nodes can send the ``replaceable`` ones again. The ``endangered`` ones must start as they are, although
    the log of another node may have a purge to repeat. The remaining ones have none to repeat, and are omitted.
    """

    store: str = ""
    backup: str = ""
    replaceable: tuple[StreamKey, ...] = ()
    endangered: tuple[StreamKey, ...] = ()

    async def move_aside(self, shell: NodeShell) -> None:
        """Move the messages of the ``replaceable`` replicas of a stopped node to ``backup``. Their consumers stay."""
        parts = [f"{key.account}/streams/{key.name}/msgs" for key in self.replaceable]
        await files.move_existing(shell, self.store, self.backup, parts)


async def find_unlogged_replicas(
    shell: NodeShell, cluster: Cluster, risks: StartRisks, shells: Mapping[str, NodeShell]
) -> UnloggedReplicas:
    """Examine the store with which a node will start. ``shells`` are those of all nodes. Raises ``NodeFailed``."""
    node = node_at(cluster, shell)
    store = await risks.find_store(shell, cluster)
    if node is None or not store or not will_be_clustered(node, cluster):
        return UnloggedReplicas()
    damages = StoreDamages(cluster)
    unlogged = damages.without_log(node, set(await shell.names(risks.raft_folder(node, store))))
    if not unlogged:
        return UnloggedReplicas()

    stored = await list_streams(shell, store, is_in_use=not node.is_down)
    unlogged = [torn for torn in unlogged if torn.key in stored and stored[torn.key].has_messages]
    replaceable = {torn.key: stored[torn.key] for torn in unlogged if damages.can_replace(node, torn)}
    version = risks.state.last_runs[node.directory].version
    if replaceable and await lack_of_room_for_copy(shell, node, store, replaceable, stored=stored, version=version):
        replaceable = {}
    staying = [torn for torn in unlogged if torn.key not in replaceable]

    endangered: set[StreamKey] = set()
    for other in cluster.nodes:
        if staying and other is not node:
            endangered.update(await _with_purge_on(other, shells.get(other.name), staying))
    base = posixpath.join(posixpath.dirname(shell.path(backup_base_path(node, store))), "without-raft-log")
    backup = BackupLocation(base).marked(secrets.token_hex(3))
    return UnloggedReplicas(store, backup, tuple(sorted(replaceable)), tuple(sorted(endangered)))


async def _with_purge_on(node: Node, shell: NodeShell | None, streams: Collection[TornStream]) -> set[StreamKey]:
    """Return the ``streams`` whose Raft log on a node has a purge with ``keep``, or cannot be read."""
    group_by_stream = {torn.key: torn.group if re.fullmatch(GROUP_NAME, torn.group) else _ANY_GROUP for torn in streams}
    store = store_of(shell, node) if shell is not None else ""
    if shell is None or not store:
        return set(group_by_stream)
    try:
        found = await groups_with_purge(shell, store, set(group_by_stream.values()))
    except NodeFailed:
        return set(group_by_stream)
    return {key for key, group in group_by_stream.items() if group in found}
