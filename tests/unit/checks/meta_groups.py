"""The state of a meta group as a server writes it to disk, made without one."""

from __future__ import annotations

import json
import struct
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any

from symphony_doctor.model.raft import peer_id


def assignment(account: str, name: str, *nodes: str, consumers: Iterable[str] = (), **config: object) -> dict[str, Any]:
    """Return a stream as a snapshot of the meta group has it, with its replicas on these nodes."""
    return {
        "client": {"acc": account},
        "stream": {"name": name, "storage": "file", "num_replicas": len(nodes), **config},
        "group": {"name": f"S-{name}", "peers": [peer_id(node) for node in nodes], "store": 22},
        "Consumers": [
            {"client": {"acc": account}, "name": each, "stream": name, "consumer": {"durable_name": each}}
            for each in consumers
        ],
    }


def s2(data: bytes) -> bytes:
    """Return valid S2 without any compression: the length, then literals."""
    size = len(data)
    head = bytearray()
    while size >= 0x80:
        head.append(size & 0x7F | 0x80)
        size >>= 7
    head.append(size)
    parts = [data[at : at + 65536] for at in range(0, len(data), 65536)]
    return bytes(head) + b"".join(b"\xf4" + struct.pack("<H", len(part) - 1) + part for part in parts)


def record(sequence: int, content: bytes, *, at: float = 1_800_000_000.0, subject: bytes = b"x") -> bytes:
    """Return one message of a block, as filestore.go writes it."""
    length = 22 + len(subject) + len(content) + 8
    return struct.pack("<IQqH", length, sequence, int(at * 1e9), len(subject)) + subject + content + bytes(8)


def entry(*operations: bytes) -> bytes:
    """Return an entry of a Raft log with operations of the meta group."""
    head = b"LEADERID" + bytes(32) + struct.pack("<H", len(operations))
    return head + b"".join(struct.pack("<I", len(each) + 1) + b"\0" + each for each in operations)


def write_meta_group(
    store: Path,
    system: str,
    nodes: Iterable[str],
    streams: Iterable[Mapping[str, Any]] = (),
    *,
    index: int = 40,
    log: bytes = b"",
) -> None:
    """Write the state of a meta group into ``<store_dir>/jetstream``."""
    folder = store / system / "_js_" / "_meta_"
    (folder / "snapshots").mkdir(parents=True)
    (folder / "msgs").mkdir()
    peers = [peer_id(node).encode() for node in nodes]
    (folder / "peers.idx").write_bytes(struct.pack("<II", len(peers), len(peers)) + b"".join(peers) + bytes(2))
    if index:
        data = s2(json.dumps([*streams]).encode())
        head = struct.pack("<QQI", 1, index, 0)
        (folder / "snapshots" / f"snap.1.{index}").write_bytes(head + data + bytes(8))
    (folder / "msgs" / "1.blk").write_bytes(log)


def write_stream(store: Path, account: str, name: str, *, replicas: int = 3, last: int = 0, at: float = 1.8e9) -> None:
    """Write the directory of a stream with one message, its last."""
    folder = store / account / "streams" / name
    (folder / "msgs").mkdir(parents=True)
    config = {"name": name, "storage": "file", "num_replicas": replicas, "subjects": [f"{name}.>"]}
    (folder / "meta.inf").write_text(json.dumps(config), encoding="utf-8")
    (folder / "msgs" / "1.blk").write_bytes(record(last, b"message", at=at) if last else b"")
