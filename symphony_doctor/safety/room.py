"""The capacity of a cluster: the limits of its nodes and accounts, and the usage of its streams.

Sizes are bytes. ``None`` is unknown, and ``UNLIMITED`` means no limit. ``preflight`` explains their use.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.configuration import NatsConfig
from symphony_doctor.model.evidence import Missing, Seen
from symphony_doctor.model.identity import Tier, Token
from symphony_doctor.model.jetstream import JetStream, Stream, reported_accounts
from symphony_doctor.model.lookup import by_key
from symphony_doctor.model.retention import number
from symphony_doctor.model.server import Server
from symphony_doctor.model.server_versions import COUNTS_OWN_STORE

UNLIMITED: Final = -1
_GLOBAL_ACCOUNT: Final = "$G"


def default_file_limit(free_bytes: int, store_bytes: int, version: str) -> int:
    """Return the limit that a server without max_file takes at its start. An unknown version counts as an old one."""
    capacity = free_bytes + store_bytes if version in COUNTS_OWN_STORE else free_bytes
    return capacity // 4 * 3


def is_about_room(path: tuple[str, ...]) -> bool:
    """Tell whether a setting of nats.config affects the placement of replicas.

    ``NodeRoom.configured`` reads these values, so they must not be masked as possible secrets.
    """
    placement_paths = {("cluster", "name"), ("jetstream", "unique_tag"), ("jetstream", "limits", "max_ha_assets")}
    return path[:1] == ("server_tags",) or path in placement_paths


class Space(Struct, frozen=True):
    """One kind of storage of a server: its limit, its usage, and the sum of ``max_bytes`` of its streams."""

    limit: int | None
    used: int = 0
    reserved: int = 0


class NodeRoom(Struct, frozen=True, kw_only=True):
    """A server that may get replicas.

    ``is_available`` is false for a server that is down or has no JetStream. ``tags`` are in lower case. ``free_disk``,
    ``cluster``, ``api_level`` and ``version`` are ignored unless set. ``max_ha_assets`` is 0 without a limit.
    """

    name: str
    file: Space
    memory: Space
    tags: tuple[str, ...] | None = ()
    unique_tag: str = ""
    free_disk: int | None = None
    cluster: str = ""
    is_available: bool = True
    api_level: int | None = None
    ha_assets: int = 0
    max_ha_assets: int = 0
    version: str = ""

    @classmethod
    def configured(
        cls,
        name: str,
        config: NatsConfig,
        *,
        free_disk: int | None,
        system_memory: int | None = None,
        version: str = "",
        holds: Iterable[StreamUse] = (),
    ) -> NodeRoom:
        """Return the limits and usage of a server that will start with a nats.config and the streams in ``holds``.

        Without ``max_file`` or ``max_mem``, a server derives its limit from ``free_disk`` or from ``system_memory``,
        both in bytes. A limit or tags that the doctor could not resolve (``config.lacking``) become ``None``, for
        unknown.
        """
        streams = tuple(holds)
        block = config.jetstream
        file_space = _configured_file_space(config, streams, free_disk, version)
        memory_space = _configured_memory_space(config, streams, system_memory)
        max_ha_assets = _first_value(config, "jetstream", "limits", "max_ha_assets")
        cluster_names = [setting.shown for setting in config.settings if setting.key == "cluster.name"]
        return cls(
            name=name,
            file=file_space,
            memory=memory_space,
            tags=None if config.lacking("server_tags") else _values(config, "server_tags"),
            unique_tag=_first_value(config, "jetstream", "unique_tag"),
            free_disk=free_disk,
            cluster=cluster_names[0] if cluster_names else "",
            is_available=block is not None and block.enabled,
            max_ha_assets=int(max_ha_assets) if max_ha_assets.isdecimal() else 0,
            version=version,
        )


class AccountRoom(Struct, frozen=True):
    """The JetStream limits of an account: no ``tiers`` if it has no JetStream, ``None`` if its JWT is unknown.

    ``is_complete`` is false if the account may have streams that are not in the room.
    """

    key: str
    name: str
    tiers: tuple[Tier, ...] | None
    is_complete: bool = True

    @classmethod
    def of(cls, token: Token, name: str = "", *, is_complete: bool = True) -> AccountRoom:
        """Return the JetStream limits in the JWT of an account.

        ``name`` overrides the name in the JWT. ``is_complete`` is false if the account may have unknown streams.
        """
        # a support bundle from an earlier release of the doctor does not record the limits, so they are unknown
        tiers = None if token.grants_jetstream and not token.tiers else token.tiers
        return cls(key=token.subject, name=name or token.name or token.subject, tiers=tiers, is_complete=is_complete)

    def tier(self, replicas: int) -> Tier | None:
        """Return the limits for streams with this number of replicas; ``None`` if no tier applies."""
        for tier in self.tiers or ():
            # 0 marks the limits of an account without tiers, which apply to all streams
            if tier.replicas in {0, replicas}:
                return tier
        return None


class StreamUse(Struct, frozen=True, kw_only=True):
    """A stream as it is now. ``size`` is that of one replica, and ``nodes`` are those that have one.

    ``max_bytes`` is 0 without a limit. ``tags`` and ``cluster`` are its placement.
    """

    account: str
    name: str
    size: int | None
    nodes: tuple[str, ...]
    replicas: int = 1
    is_file: bool = True
    max_bytes: int = 0
    tags: tuple[str, ...] = ()
    cluster: str = ""
    consumers: int = 0
    api_level: int = 0

    @classmethod
    def from_api(
        cls, account: str, config: Mapping[str, Any], *, size: int | None, nodes: Iterable[str], consumers: int = 0
    ) -> StreamUse:
        """Return the usage and placement of a stream, by its configuration in the JSON of the JetStream API.

        ``size`` is the bytes of one replica, or ``None`` if unknown. ``nodes`` are the names of those with a replica.
        """
        placement = config.get("placement") or {}
        metadata = config.get("metadata") or {}
        level = str(metadata.get("_nats.req.level", ""))
        return cls(
            account=account,
            name=config["name"],
            size=size,
            nodes=tuple(nodes),
            replicas=max(1, config.get("num_replicas") or 1),
            is_file=config.get("storage") != "memory",
            max_bytes=max(0, config.get("max_bytes") or 0),
            tags=tuple(placement.get("tags") or ()),
            cluster=placement.get("cluster") or "",
            consumers=consumers,
            api_level=int(level) if level.isdecimal() else 0,
        )


class Room(Struct, frozen=True):
    """Nodes, accounts by public key, and all streams by account and name. The nodes' usage includes the streams."""

    nodes: tuple[NodeRoom, ...]
    accounts: Mapping[str, AccountRoom]
    streams: Mapping[tuple[str, str], StreamUse]

    @classmethod
    def of(cls, nodes: Iterable[NodeRoom], accounts: Iterable[AccountRoom], streams: Iterable[StreamUse]) -> Room:
        """Combine the limits of nodes and accounts with the usage of streams, and index the accounts and streams."""
        return cls(
            nodes=tuple(nodes),
            accounts={account.key: account for account in accounts},
            streams={(stream.account, stream.name): stream for stream in streams},
        )

    @classmethod
    def of_cluster(cls, cluster: Cluster) -> Room:
        """Return the limits of a cluster's nodes and accounts, and the usage of its streams."""
        node_by_server = {node.peer_name: node.name for node in cluster.nodes}
        return cls.of(
            nodes=[_node_room(node) for node in cluster.nodes],
            accounts=_account_rooms(cluster),
            streams=[_stream_use(stream, node_by_server) for stream in cluster.streams],
        )

    def by_account(self) -> dict[str, Room]:
        """Return for each account a room without the others. It judges a change in that account as the whole does."""
        streams_by_account = by_key((stream.account, stream) for stream in self.streams.values())
        rooms = {}
        for key in self.accounts.keys() | streams_by_account.keys():
            account = [self.accounts[key]] if key in self.accounts else []
            rooms[key] = Room.of(self.nodes, account, streams_by_account.get(key, ()))
        return rooms


def _configured_file_space(
    config: NatsConfig, streams: Iterable[StreamUse], free_disk: int | None, version: str
) -> Space:
    """Return the file storage of a server that will start with a nats.config and these streams.

    Without ``max_file``, the server derives its limit from the bytes of ``free_disk``, depending on its version.
    """
    file_streams = [stream for stream in streams if stream.is_file]
    store_bytes = sum(stream.size or 0 for stream in file_streams)
    return _configured_space(
        file_streams,
        limit=config.jetstream.max_file if config.jetstream else None,
        default=None if free_disk is None else default_file_limit(free_disk, store_bytes, version),
        is_limit_unknown=config.lacking("jetstream.max_file") is not None,
    )


def _configured_memory_space(config: NatsConfig, streams: Iterable[StreamUse], system_memory: int | None) -> Space:
    """Return the memory storage of a server that will start with a nats.config and these streams.

    Without ``max_mem``, the server takes three quarters of the bytes of ``system_memory`` as its limit.
    """
    return _configured_space(
        [stream for stream in streams if not stream.is_file],
        limit=config.jetstream.max_memory if config.jetstream else None,
        default=None if system_memory is None else system_memory // 4 * 3,
        is_limit_unknown=config.lacking("jetstream.max_mem") is not None,
    )


def _configured_space(
    streams: list[StreamUse], *, limit: int | None, default: int | None, is_limit_unknown: bool
) -> Space:
    """Return the file or memory storage of a server that will start with these streams.

    If ``limit`` is not set or negative, the server takes its ``default``. The resulting limit is
    ``None``, for unknown, if the setting could not be resolved (``is_limit_unknown``) or a stream's size is unknown.
    """
    if is_limit_unknown or any(stream.size is None for stream in streams):
        limit = None
    elif limit is None or limit < 0:
        limit = default
    return Space(
        limit=limit,
        used=sum(stream.size or 0 for stream in streams),
        reserved=sum(stream.max_bytes for stream in streams),
    )


def _values(config: NatsConfig, *path: str) -> tuple[str, ...]:
    """Return the values of the settings at or below a path, in lower case."""
    return tuple(setting.shown.strip().lower() for setting in config.settings if setting.path[: len(path)] == path)


def _first_value(config: NatsConfig, *path: str) -> str:
    """Return the first value at or below a path, in lower case; empty if it is not set."""
    values = _values(config, *path)
    return values[0] if values else ""


def _account_rooms(cluster: Cluster) -> list[AccountRoom]:
    """Return the limits of the global account, which is unlimited, and of each account with a JWT.

    All streams of an account are known if they were listed in full, or if every server has reported on the account.
    """
    # one set of accounts for each server that did not report on all of them
    partial_reports = list(_partial_reports(cluster))
    fully_listed = {
        listing.account for listing in cluster.listings if isinstance(listing.streams, Seen) and not listing.unanswered
    }
    no_limits = Tier(replicas=0, max_memory=UNLIMITED, max_file=UNLIMITED, max_streams=0, max_consumers=0)
    rooms = [AccountRoom(key=_GLOBAL_ACCOUNT, name=_GLOBAL_ACCOUNT, tiers=(no_limits,))]
    for account in cluster.accounts:
        is_complete = account.key in fully_listed or all(account.key in report for report in partial_reports)
        rooms.append(AccountRoom.of(account.token, account.name, is_complete=is_complete))
    return rooms


def _partial_reports(cluster: Cluster) -> Iterator[frozenset[str]]:
    """For each JetStream server whose report is incomplete or missing, yield the accounts that it did report."""
    for node in cluster.nodes:
        if _lacks_jetstream(node):
            continue
        if isinstance(node.jetstream, Missing):
            yield frozenset()
            continue
        accounts = reported_accounts(node.jetstream)
        if accounts is not None:  # None stands for a complete report
            yield accounts


def _lacks_jetstream(node: Node) -> bool:
    return isinstance(node.jetstream_enabled, Seen) and not node.jetstream_enabled.value


def _node_room(node: Node) -> NodeRoom:
    """Return the limits and the usage of a node, as far as its server and its disk show them.

    Without a report of the server, its storage limits and its tags are ``None``, for unknown.
    """
    disk = node.store.value.disk if isinstance(node.store, Seen) else None
    room = NodeRoom(
        name=node.name,
        file=Space(None),
        memory=Space(None),
        tags=None,
        free_disk=disk.free if disk else None,
        is_available=not node.is_down and not _lacks_jetstream(node),
    )
    if isinstance(node.server, Seen):
        room = _with_server_report(room, node.server.value)
    if isinstance(node.jetstream, Seen):
        room = _with_jetstream_report(room, node.jetstream.value)
    return room


def _with_server_report(room: NodeRoom, server: Server) -> NodeRoom:
    """Add what a server reports about its placement, its Raft groups and its version."""
    return replace(
        room,
        tags=server.tags,
        unique_tag=server.unique_tag,
        cluster=server.cluster_name,
        ha_assets=server.ha_assets,
        max_ha_assets=server.max_ha_assets,
        version=server.version,
    )


def _with_jetstream_report(room: NodeRoom, state: JetStream) -> NodeRoom:
    """Add what a server reports about JetStream: its storage, its API level, and whether it is enabled."""
    return replace(
        room,
        file=Space(state.max_storage, state.storage, state.reserved_storage),
        memory=Space(state.max_memory, state.memory, state.reserved_memory),
        is_available=room.is_available and state.enabled,
        api_level=state.api_level,
    )


def _stream_use(stream: Stream, node_by_server: Mapping[str, str]) -> StreamUse:
    """Return the usage and placement of a stream. ``node_by_server`` maps server names to node names."""
    state = stream.state
    settings = dict(stream.config.settings)
    nodes = _replica_nodes(stream, node_by_server)
    return StreamUse(
        account=stream.account,
        name=stream.name,
        size=state.stored_bytes if state else None,
        nodes=tuple(sorted(nodes)),
        replicas=max(1, stream.config.num_replicas),
        is_file=stream.config.is_file,
        max_bytes=number(stream.config, "max_bytes"),
        tags=tuple(_decode_setting(value) for path, value in settings.items() if path.startswith("placement.tags.")),
        cluster=_decode_setting(settings.get("placement.cluster", '""')),
        consumers=state.consumers if state else 0,
        api_level=state.api_level if state else 0,
    )


def _replica_nodes(stream: Stream, node_by_server: Mapping[str, str]) -> frozenset[str]:
    """Return the names of the nodes that have a replica of a stream, from the best evidence that exists.

    That is the report of its leader, else the nodes that list it, else those that the meta log assigns it to, else
    those that have its directory. ``node_by_server`` maps server names to node names.
    """
    state = stream.state
    if state is not None and stream.by_leader and state.leader:
        followers = [replica.label for replica in state.replicas]
        return frozenset(node_by_server.get(server, server) for server in (state.leader, *followers))
    return stream.listed_by or stream.assigned or stream.directories


def _decode_setting(value: str) -> str:
    """Return the text of a setting, which is JSON unless a bundle has masked it."""
    try:
        return str(json.loads(value))
    except ValueError:
        return value
