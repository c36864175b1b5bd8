"""The part of a rebuild that concerns the configuration and TLS files of a node, and the streams it made alone."""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping, Sequence

from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.container_files import describe_keys, origin_of
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.keys import system_account
from symphony_doctor.model.rebuild import RebuildPart
from symphony_doctor.model.shared_host import are_units_of_one_host, last_ports
from symphony_doctor.model.steps import BackupLocation, DamagedFile, DeriveConfiguration, MoveTorn
from symphony_doctor.model.words import first_few, plural
from symphony_doctor.safety.file_damage import NATS, damage_of
from symphony_doctor.safety.next_start import cannot_start
from symphony_doctor.safety.node_identity import (
    has_identity_conflict,
    known_store,
    own_name,
    route_plan,
    streams_recreated_alone,
    unknown_streams,
)
from symphony_doctor.safety.node_store import StreamKey, backup_base_path, held_streams
from symphony_doctor.safety.store_damage import GROUP_NAME
from symphony_doctor.safety.tls_nodes import tls_nodes, tls_repair_of


def file_repair(cluster: Cluster, node: Node) -> RebuildPart:
    """Return the part of a node's rebuild that derives its damaged configuration and TLS files from its peers.

    The part is empty if no file needs that. If the repair is not possible or not safe, it has only the reason, in
    ``refusal``.
    """
    damage = damage_of(cluster, node)
    # ``tls.sources`` has the settings whose TLS files can be repaired, and ``tls.instruction`` any task for a person
    tls = tls_repair_of(cluster, node)
    # a derived nats.config may name other TLS files, so the task for the present files does not apply then
    if tls.instruction and not _includes_nats_config(damage):
        return RebuildPart(refusal=tls.instruction)
    if not damage and not tls.sources:
        return RebuildPart()

    files_to_replace = [damaged.file for damaged in damage] + _tls_paths(cluster, node, tls.sources)
    if refusal := _why_files_must_stay(cluster, node, files_to_replace):
        return RebuildPart(refusal=refusal)
    return _derive_from_peers(cluster, node, damage, repairs_tls_files=bool(tls.sources))


def _includes_nats_config(damage: Sequence[DamagedFile]) -> bool:
    """Tell whether nats.config is among the damaged files, and so is derived anew."""
    return any(damaged.file == NATS for damaged in damage)


def _tls_paths(cluster: Cluster, node: Node, settings: Collection[str]) -> list[str]:
    """Return the paths of the files that some settings in the tls block of a node name."""
    if not settings:
        return []
    tls_files = tls_nodes(cluster)[node.name].files.by_setting
    return [tls_files[setting].path for setting in settings]


def _derive_from_peers(
    cluster: Cluster, node: Node, damage: tuple[DamagedFile, ...], *, repairs_tls_files: bool
) -> RebuildPart:
    """Return the part of a rebuild that writes a node's files from those of its peers, or only a refusal.

    It is refused if the peers do not show the node's server name and address. It is also refused if the node would
    still not start, because its nats.config prevents the start and neither that file nor a TLS file is repaired.
    """
    server_name = own_name(cluster, node)
    routes = route_plan(cluster, node)
    if server_name is None or routes is None:
        return RebuildPart(refusal=f"the peers of {node.name} do not show its server name and its address")
    derives_nats_config = _includes_nats_config(damage)
    would_still_not_start = not derives_nats_config and cannot_start(node) and not repairs_tls_files
    if would_still_not_start:
        return RebuildPart(refusal=f"{node.name} cannot start with its {NATS}, and its peers do not show the right one")

    derive = DeriveConfiguration(
        files=damage,
        server_name=server_name,
        address=routes.own,
        routes=routes.others,
        store=known_store(cluster, node) if derives_nats_config else "",
        tls_peers=_names_and_hosts_of_tls_peers(cluster, node),
        user=_user(node),
        # another node runs on the same host; the node then keeps the client and WebSocket ports that its log shows
        has_neighbour=any(are_units_of_one_host(node, other) for other in cluster.nodes),
        last_ports=last_ports(node),
        node=node.name,
    )
    # streams that the node has created again while it ran without routes must be moved aside before it rejoins
    return _with_diverged_streams(cluster, node, derive)


def _names_and_hosts_of_tls_peers(cluster: Cluster, node: Node) -> tuple[tuple[str, str], ...]:
    """Return the name and the host of each other node whose TLS files are known."""
    return tuple((peer.name, peer.host) for peer in tls_nodes(cluster).values() if peer.name != node.name)


def _why_files_must_stay(cluster: Cluster, node: Node, paths: Sequence[str]) -> str:
    """Return why the files at ``paths`` must not be replaced by ones derived from a node's peers; empty if they may."""
    origins = [origin_of(node, path) for path in paths]
    kubernetes_objects = [origin for origin in origins if origin]
    if kubernetes_objects:
        return f"{node.name} gets its files from {describe_keys(kubernetes_objects)}"
    if has_identity_conflict(cluster, node):
        return f"{node.name} has another identity"
    if unknown_streams(cluster, node):
        return f"{node.name} has streams that the cluster does not know, and would delete them"
    return ""


def _with_diverged_streams(cluster: Cluster, node: Node, derive: DeriveConfiguration) -> RebuildPart:
    """Return the part of a rebuild with the step ``derive``, after any step for streams that the node created alone.

    A node without routes creates replicated streams again, with other messages under the same sequences. No server
    notices that after it has rejoined. So these streams are moved aside first, and the node copies them from its peers.
    """
    diverged = streams_recreated_alone(cluster, node)
    if not diverged:
        return RebuildPart(derive.names, (derive,))
    if not _can_refill(cluster, node, diverged):
        return RebuildPart(refusal=f"too few other nodes are up with the streams that {node.name} created again")
    # Symphony creates its own buckets at each start, whether or not a user writes to them, so they are not a loss
    user_streams = sorted({key.name for key in diverged if key.account != cluster.symphony_account})
    loss = ""
    if user_streams:
        names = first_few(user_streams, 3)
        loss = f"What clients wrote to {names} on {node.name} while it ran alone is only kept aside"
    # the streams go first: with the new file, an interrupted rebuild would no longer see them as made alone
    steps = (_move_aside(cluster, node, diverged), derive)
    return RebuildPart((*derive.names, plural(len(diverged), "stream")), steps, loss=loss)


def _user(node: Node) -> int | None:
    """Return the user that runs a node's server, and so must be able to read its TLS files; ``None`` if unknown."""
    if isinstance(node.nats_config, Seen) and node.nats_config.value.tls_files is not None:
        return node.nats_config.value.tls_files.user
    return node.instance.value.user if isinstance(node.instance, Seen) else None


def _can_refill(cluster: Cluster, node: Node, groups: Mapping[StreamKey, str]) -> bool:
    """Tell whether a node can copy some streams again: a majority of the nodes are running peers that have them all.

    ``groups`` has the name of each stream's Raft group. It must be valid, because it becomes part of a path.
    """
    running_peers = [other for other in cluster.nodes if other is not node and other.is_up]
    replica_nodes = [peer for peer in running_peers if held_streams(peer).issuperset(groups)]
    has_majority = len(replica_nodes) >= cluster.majority
    return has_majority and all(re.fullmatch(GROUP_NAME, group) for group in groups.values())


def _move_aside(cluster: Cluster, node: Node, groups: Mapping[StreamKey, str]) -> MoveTorn:
    """Return the step that takes streams and their Raft logs out of a store."""
    store = node.store.get().path
    logs = (f"{system_account(cluster)}/_js_/{group}" for group in groups.values())
    streams = (f"{key.account}/streams/{key.name}" for key in groups)
    return MoveTorn(
        store,
        (*logs, *streams),
        BackupLocation(backup_base_path(node, store)),
        node=node.name,
        heading=f"Move aside the streams that {node.name} created while it ran alone. Their messages stay there",
    )
