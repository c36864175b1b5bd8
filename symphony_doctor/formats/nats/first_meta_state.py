"""The files of a meta group that has never run, and that assigns all streams and consumers to one server.

A clustered server deletes each stream that its meta group does not know. With these files on all nodes, the meta group
knows the streams before any server starts, so the order and the moments of the starts do not matter.

The format is that of nats-server 2.10, which later versions must read for upgrades. Sources: raft.go (encodeSnapshot,
encodePeerState, writeTermVote) and jetstream_cluster.go (metaSnapshot). Snapshots are not encrypted in any store.
"""

from __future__ import annotations

import hashlib
import struct
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

import msgspec
from msgspec import Struct

from symphony_doctor.formats.nats import highway_hash, s2
from symphony_doctor.model.jetstream import Assignment
from symphony_doctor.model.raft import peer_id

GROUP: Final = "_meta_"
_TERM = _INDEX = 1


class Asset(Struct, frozen=True):
    """A stream or a consumer. ``created`` is the server's own text: its nanoseconds identify a stream to sources."""

    name: str
    created: str
    config: Mapping[str, Any]


class StreamAssets(Struct, frozen=True):
    """A stream with its consumers."""

    account: str
    stream: Asset
    consumers: tuple[Asset, ...] = ()


def first_meta_state(
    cluster: str, servers: Sequence[str], server_with_streams: str, streams: Iterable[StreamAssets]
) -> dict[str, bytes]:
    """Return the files of a new meta group that assigns all streams to one server, by their paths in its directory."""
    cluster_size_and_peer_count = struct.pack("<II", len(servers), len(servers))
    peers = cluster_size_and_peer_count + "".join(map(peer_id, servers)).encode() + bytes(2)
    assignments = [_assignment(assets, cluster, peer_id(server_with_streams)) for assets in streams]
    data = s2.encode(msgspec.json.encode(assignments)) if assignments else b""
    snapshot = struct.pack("<QQI", _TERM, _INDEX, len(peers)) + peers + data
    snapshot += highway_hash.checksum(hashlib.sha256(GROUP.encode()).digest(), snapshot)
    return {"peers.idx": peers, "tav.idx": struct.pack("<Q", _TERM), f"snapshots/snap.{_TERM}.{_INDEX}": snapshot}


def is_adopted(assignment: Assignment) -> bool:
    """Tell whether a stream still has the Raft group that ``first_meta_state`` gave it."""
    return assignment.raft_group.endswith(f"-{_unique_token(assignment.account, assignment.stream)}")


def _assignment(assets: StreamAssets, cluster: str, peer: str) -> dict[str, Any]:
    """Return the JSON object by which a meta group assigns a stream and its consumers to the single server ``peer``.

    The stream and each consumer get a Raft group of one replica, named as a server names them, such as
    ``S-R1F-...``.
    """
    stream = assets.stream
    storage = str(stream.config.get("storage", "file"))
    client = {"acc": assets.account, "cluster": cluster}

    def group(kind: str, *names: str) -> dict[str, Any]:
        name = f"{kind}-R1{storage[0].upper()}-{_unique_token(assets.account, *names)}"
        return {"name": name, "peers": [peer], "store": storage, "cluster": cluster, "preferred": peer}

    consumers = [
        {
            "client": client,
            "created": consumer.created,
            "name": consumer.name,
            "stream": stream.name,
            "consumer": consumer.config,
            "group": group("C", stream.name, consumer.name),
        }
        for consumer in assets.consumers
    ]
    return {
        "client": client,
        "created": stream.created,
        "stream": stream.config,
        "group": group("S", stream.name),
        "sync": f"$JSC.SYNC.{_unique_token(assets.account, stream.name)}",
        "Consumers": consumers,
    }


def _unique_token(*names: str) -> str:
    """Return eight characters for a name that must be unique in the cluster."""
    return peer_id("\0".join(names))
