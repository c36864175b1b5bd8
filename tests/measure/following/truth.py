"""What is so in a cluster at one moment, by its processes, its clients and its disks. The doctor has no part in it."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import re
import socket
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from nats.aio.client import Client

from symphony_doctor.lab import control
from symphony_doctor.lab.layout import NodeAddress

from .hosts import Site
from .symphony import UNAVAILABLE, extension_users, sample_buckets

Stream = tuple[str, str]
"""The public key of an account, and the name of a stream."""

_NODE = re.compile(r"node\d+|symphony-\d+")
_SUSPENDED = "T"


@dataclass(frozen=True)
class Truth:
    """The state of a cluster. What was not tried, or is unknown, is missing from the mappings."""

    nodes: frozenset[str]
    running: frozenset[str]
    """the nodes whose server runs, and is not suspended"""
    aliases: Mapping[str, str] = field(default_factory=dict)
    """the node of each host name and address"""
    logins: Mapping[tuple[str, str], bool] = field(default_factory=dict)
    """whether a user can log in, by the key of the account and by node"""
    writes: Mapping[tuple[Stream, str], bool] = field(default_factory=dict)
    """whether a write is acknowledged, by stream and by node"""
    placement: Mapping[Stream, frozenset[str]] = field(default_factory=dict)
    """the nodes that had each stream before the mistakes"""
    intact: Mapping[Stream, frozenset[str]] = field(default_factory=dict)
    """those of them that still have its data, on their disk or in their memory"""
    working_replicas: Mapping[Stream, int] = field(default_factory=dict)
    """the replicas that the leader of a stream reports as current, with itself"""
    connected_pairs: int | None = None

    def node_of(self, name: str) -> str | None:
        """Return the node that the doctor means by a name; ``None`` if the name does not show that."""
        found = _NODE.search(name)
        host = found[0] if found else name.rpartition(":")[0] or name
        return self.aliases.get(host, host if host in self.nodes else None)

    def nodes_of(self, names: list[str]) -> set[str]:
        return {node for node in map(self.node_of, names) if node is not None}


class Witness:
    """Notes the streams of a healthy cluster, and then tells the truth about it."""

    def __init__(self, site: Site, more_buckets: set[tuple[str, str]]) -> None:
        self._site = site
        self._keys = {user.name: user.key for user in site.keys.users} | {"symphony": site.keys.identity.symphony.key}
        self._buckets = sample_buckets(site) | more_buckets
        self._servers = {node: site.process_of(node) for node in site.shape.nodes}
        self._copies: dict[tuple[Stream, str], int | None] = {}
        """by stream and node, the inode of the stream's directory; ``None`` for a stream in memory"""
        for node, streams in asyncio.run(self._streams_by_server(site.shape.nodes[0])).items():
            for stream in streams:
                self._copies[stream, node] = self._inode(stream, node)

    def look(self) -> Truth:
        site = self._site
        running = frozenset(node.name for node in site.nodes if self._runs(node))
        placement: dict[Stream, frozenset[str]] = {}
        intact: dict[Stream, frozenset[str]] = {}
        for (stream, node), inode in self._copies.items():
            is_intact = self._servers[node].alive if inode is None else self._inode(stream, node) == inode
            placement[stream] = placement.get(stream, frozenset()) | {node}
            intact[stream] = intact.get(stream, frozenset()) | ({node} if is_intact else set())
        aliases = {host: node for node, host in site.replacements.items()}
        hosts = [node.host for node in site.nodes]
        aliases |= {node.host: node.name for node in site.nodes if hosts.count(node.host) == 1}
        tried = asyncio.run(self._try_all(running))
        return Truth(frozenset(site.shape.nodes), running, aliases, placement=placement, intact=intact, **tried)

    def _runs(self, node: NodeAddress) -> bool:
        state = self._site.process_of(node.name).state()
        if state is not None:
            return state != _SUSPENDED
        # a server with another working directory is not found as a process
        with contextlib.suppress(OSError), socket.create_connection((node.host, node.client_port), 1) as connection:
            return connection.recv(4) == b"INFO"
        return False

    def _inode(self, stream: Stream, node: str) -> int | None:
        account, name = stream
        with contextlib.suppress(OSError):
            return os.stat(self._site.data_of(node) / "storage/jetstream" / account / "streams" / name / "msgs").st_ino  # noqa: PTH116
        return None

    async def _try_all(self, running: frozenset[str]) -> dict[str, Any]:
        tried: dict[str, Any] = {"logins": {}, "writes": {}}
        async with asyncio.TaskGroup() as group:
            group.create_task(self._ask_servers(running, tried))
            for node in self._site.shape.nodes:
                for account in ("symphony", *extension_users(self._site)):
                    group.create_task(self._try_account(account, node, tried["logins"], tried["writes"]))
        return tried

    async def _try_account(self, account: str, node: str, logins: dict, writes: dict) -> None:
        key = self._keys[account]
        names = [name for owner, name in self._buckets if owner == account]
        logins[key, node] = False
        writes |= {((key, name), node): False for name in names}

        async def write(client: Client, name: str) -> None:
            with contextlib.suppress(*UNAVAILABLE):
                response = await client.request(f"$KV.{name.removeprefix('KV_')}.judge", b"x", timeout=4)
                writes[(key, name), node] = "error" not in json.loads(response.data)

        with contextlib.suppress(*UNAVAILABLE):
            async with asyncio.timeout(8), self._site.client(account, node) as client:
                logins[key, node] = True
                await asyncio.gather(*(write(client, name) for name in names))

    async def _ask_servers(self, running: frozenset[str], tried: dict[str, Any]) -> None:
        """Add what the servers report, if all that run respond under their own names."""
        if not running:
            return
        with contextlib.suppress(*UNAVAILABLE):
            async with asyncio.timeout(8):
                by_server = await self._streams_by_server(min(running))
                async with self._site.system_client(min(running)) as client:
                    routes = await control.ping(client, "ROUTEZ", expect=len(running))
            if by_server.keys() == routes.keys() == running:
                tried["working_replicas"] = _working_replicas(by_server)
                tried["connected_pairs"] = _connected_pairs(routes)

    async def _streams_by_server(self, node: str) -> dict[str, dict[Stream, Any]]:
        async with self._site.system_client(node) as client:
            servers = await control.streams(client, expect=len(self._site.machines))
        return {
            server: {(account, name): detail for account, held in accounts.items() for name, detail in held.items()}
            for server, accounts in servers.items()
        }


def _working_replicas(by_server: Mapping[str, Mapping[Stream, Any]]) -> dict[Stream, int]:
    working = {}
    for server, streams in by_server.items():
        for stream, detail in streams.items():
            group = detail.get("cluster", {})
            if group.get("leader") == server:
                # a leader calls a follower current for some seconds after its end
                followers = [replica for replica in group.get("replicas", ()) if replica["name"] in by_server]
                working[stream] = 1 + sum(replica["current"] for replica in followers)
    return working


def _connected_pairs(routes: Mapping[str, Any]) -> int:
    ends = ((server, route.get("remote_name")) for server, answer in routes.items() for route in answer["routes"] or ())
    return len({frozenset(pair) for pair in ends})
