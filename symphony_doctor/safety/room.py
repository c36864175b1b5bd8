"""The capacity of a cluster: the limits of its nodes and accounts, and the usage of its streams.

Sizes are bytes. ``None`` is unknown, and ``UNLIMITED`` means no limit. ``preflight`` explains their use.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from typing import Any, Final

from msgspec import Struct

from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.configuration import NatsConfig
from symphony_doctor.model.evidence import Missing, Seen
from symphony_doctor.model.identity import Tier, Token
from symphony_doctor.model.jetstream import Stream, reported_accounts
from symphony_doctor.model.retention import number

UNLIMITED: Final = -1
_GLOBAL_ACCOUNT: Final = "$G"


def is_about_room(path: tuple[str, ...]) -> bool:
    """Tell whether ``NodeRoom.configured`` reads the value of a setting, so that it must not be masked."""
    named = {("cluster", "name"), ("jetstream", "unique_tag"), ("jetstream", "limits", "max_ha_assets")}
    return path[:1] == ("server_tags",) or path in named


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
        """Return the room of a server that will start with a nats.config, and with the streams that it ``holds``.

        Without ``max_file`` or ``max_mem`` a server takes three quarters of the free disk or of the machine's memory.
        """
        streams = tuple(holds)
        block = config.jetstream

        def space(key: str, limit: int | None, whole: int | None, *, is_file: bool) -> Space:
            own = [each for each in streams if each.is_file == is_file]
            if limit is None or limit < 0:
                limit = None if whole is None else whole // 4 * 3
            if config.lacking(key) or any(each.size is None for each in own):
                limit = None
            return Space(limit, sum(each.size or 0 for each in own), sum(each.max_bytes for each in own))

        def values(*path: str) -> tuple[str, ...]:
            return tuple(each.shown.strip().lower() for each in config.settings if each.path[: len(path)] == path)

        most_assets = next(iter(values("jetstream", "limits", "max_ha_assets")), "")
        return cls(
            name=name,
            file=space("jetstream.max_file", block.max_file if block else None, free_disk, is_file=True),
            memory=space("jetstream.max_mem", block.max_memory if block else None, system_memory, is_file=False),
            tags=None if config.lacking("server_tags") else values("server_tags"),
            unique_tag=next(iter(values("jetstream", "unique_tag")), ""),
            free_disk=free_disk,
            cluster=next((each.shown for each in config.settings if each.key == "cluster.name"), ""),
            is_available=block is not None and block.enabled,
            max_ha_assets=int(most_assets) if most_assets.isdecimal() else 0,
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
        """Return the limits in the JWT of an account."""
        # bundles of earlier releases have no tiers
        tiers = None if token.grants_jetstream and not token.tiers else token.tiers
        return cls(token.subject, name or token.name or token.subject, tiers, is_complete)

    def tier(self, replicas: int) -> Tier | None:
        """Return the limits for streams with this number of replicas; ``None`` if no tier applies."""
        return next((each for each in self.tiers or () if each.replicas in {0, replicas}), None)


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
        """Return a stream by its configuration in the JSON of the JetStream API."""
        placement = config.get("placement") or {}
        level = str((config.get("metadata") or {}).get("_nats.req.level", ""))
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
        """Create a room from plain values."""
        return cls(
            tuple(nodes), {each.key: each for each in accounts}, {(each.account, each.name): each for each in streams}
        )

    @classmethod
    def of_cluster(cls, cluster: Cluster) -> Room:
        """Return the room that the servers of a cluster report."""
        names = {node.peer_name: node.name for node in cluster.nodes}
        reported = [
            frozenset[str]() if isinstance(node.jetstream, Missing) else reported_accounts(node.jetstream)
            for node in cluster.nodes
            if not _lacks_jetstream(node)
        ]
        listed = {each.account for each in cluster.listings if isinstance(each.streams, Seen) and not each.unanswered}

        def is_complete(key: str) -> bool:
            return key in listed or all(each is None or key in each for each in reported)

        return cls.of(
            map(_node, cluster.nodes),
            (
                AccountRoom(_GLOBAL_ACCOUNT, _GLOBAL_ACCOUNT, (Tier(0, UNLIMITED, UNLIMITED, 0, 0),)),
                *(
                    AccountRoom.of(each.token, each.name, is_complete=is_complete(each.key))
                    for each in cluster.accounts
                ),
            ),
            (_stream(each, names) for each in cluster.streams),
        )


def _lacks_jetstream(node: Node) -> bool:
    return isinstance(node.jetstream_enabled, Seen) and not node.jetstream_enabled.value


def _node(node: Node) -> NodeRoom:
    server = node.server.value if isinstance(node.server, Seen) else None
    state = node.jetstream.value if isinstance(node.jetstream, Seen) else None
    disk = node.store.value.disk if isinstance(node.store, Seen) else None
    return NodeRoom(
        name=node.name,
        file=Space(state.max_storage, state.storage, state.reserved_storage) if state else Space(None),
        memory=Space(state.max_memory, state.memory, state.reserved_memory) if state else Space(None),
        tags=server.tags if server else None,
        unique_tag=server.unique_tag if server else "",
        free_disk=disk.free if disk else None,
        cluster=server.cluster_name if server else "",
        is_available=not node.is_down and not _lacks_jetstream(node) and (state is None or state.enabled),
        api_level=state.api_level if state else None,
        ha_assets=server.ha_assets if server else 0,
        max_ha_assets=server.max_ha_assets if server else 0,
        version=server.version if server else "",
    )


def _stream(stream: Stream, names: Mapping[str, str]) -> StreamUse:
    state = stream.state
    settings = dict(stream.config.settings)
    if state is not None and stream.by_leader and state.leader:
        nodes = {names.get(each, each) for each in (state.leader, *(replica.label for replica in state.replicas))}
    else:
        nodes = set(stream.listed_by or stream.assigned or stream.directories)
    return StreamUse(
        account=stream.account,
        name=stream.name,
        size=state.stored_bytes if state else None,
        nodes=tuple(sorted(nodes)),
        replicas=max(1, stream.config.num_replicas),
        is_file=stream.config.is_file,
        max_bytes=number(stream.config, "max_bytes"),
        tags=tuple(_text(value) for path, value in settings.items() if path.startswith("placement.tags.")),
        cluster=_text(settings.get("placement.cluster", '""')),
        consumers=state.consumers if state else 0,
        api_level=state.api_level if state else 0,
    )


def _text(spelled: str) -> str:
    """Return the text of a setting, which is JSON unless a bundle has masked it."""
    try:
        return str(json.loads(spelled))
    except ValueError:
        return spelled
