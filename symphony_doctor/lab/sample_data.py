"""Sample data of a lab, like that of a Symphony in use, and waiting until it is healthy."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Sequence
from typing import Any

from nats.aio.client import Client

from symphony_doctor.lab import buckets, control, layout, mirrors, startup
from symphony_doctor.lab.servers import LabServers

HEALTHY_WITHIN = 45.0
_LEADER_WITHIN = 45.0
_STREAMS_WITHIN = 60.0
_REPLICA_WITHIN = 12.0
"""Seconds after which a replica that a server has not created will not come: about one new cluster in 150 has one."""
_MIRRORS_WITHIN = 10.0


async def fill(lab: LabServers, users: Sequence[str], mirror_replicas: int) -> None:
    """Push accounts, create buckets and mirrors, and wait until every replica is current."""
    count = len(lab.state.nodes)
    async with lab.system_client() as system:
        await control.until(lambda: _start_complaint(lab, system), within=_LEADER_WITHIN)
        for name in users:
            lab.add_account(name)
        await asyncio.gather(*(control.push_account(system, account.jwt, expect=count) for account in lab.keys.users))
        # each server must load an account before its first stream is created, or it can omit a replica
        for name in ("symphony", *users):
            await load_account(lab, name)
        async with lab.client("symphony") as symphony:
            names = [buckets.system_stream(bucket) for bucket in buckets.SYSTEM_BUCKETS]
            await buckets.create_buckets(symphony, names, lab.replicas)
        await asyncio.gather(*(fill_user(lab, name, mirror_replicas) for name in users))
    await wait_current(lab, within=_STREAMS_WITHIN, stuck=_REPLICA_WITHIN)
    # On a busy machine, a mirror's first request to its origin can be lost, and it would wait long before the next. So
    # wait for the mirrors to connect, and create those again that stay idle
    await mirrors.reconnect(lab, grace=_MIRRORS_WITHIN)
    # a healthy server may not have written the files of its streams yet
    await _require_files(lab)


async def load_account(lab: LabServers, account: str) -> None:
    """Log in on every node, so that each server has a new account before its first streams.

    A server that loads an account while it creates these can omit a replica, or delete its files (nats-server 2.15.1).
    """

    async def log_in(node: str) -> None:
        async with lab.client(account, node) as client:
            await client.flush()

    await asyncio.gather(*(log_in(node.name) for node in lab.nodes))


async def _require_files(lab: LabServers) -> None:
    """Wait until each server has written the meta.inf of its file streams. Its health check does not show that."""

    async def complaint() -> str | None:
        for server, account, stream, detail in control.replicas_in(streams):
            store = lab.root / server / layout.STORAGE / "jetstream"
            meta_file = store / account / "streams" / stream / "meta.inf"
            if detail["config"]["storage"] == "file" and store.is_dir() and not meta_file.exists():
                return f"{account} > {stream}: no files on {server}"
        return None

    async with lab.system_client() as system:
        streams = await control.streams(system, expect=len(lab.state.nodes))
    await control.until(complaint, within=_REPLICA_WITHIN)


async def fill_user(lab: LabServers, name: str, mirror_replicas: int) -> None:
    """Create what Symphony and extensions keep in a user's account."""
    key = next(account.key for account in lab.keys.users if account.name == name)
    async with lab.client(name) as client:
        views = [
            buckets.mirror_config(buckets.system_stream(bucket), key, mirror_replicas)
            for bucket in buckets.SYSTEM_BUCKETS
        ]
        await buckets.create_streams(client, views)
        extensions = [f"KV_{bucket}" for bucket in buckets.EXTENSION_BUCKETS]
        await buckets.create_buckets(client, extensions, lab.replicas)


async def wait_healthy(lab: LabServers, *, within: float = HEALTHY_WITHIN) -> None:
    """Wait until every node answers, one meta leader is agreed on and all is current, mirrors included."""
    await wait_current(lab, within=within)
    await mirrors.reconnect(lab)


async def wait_current(lab: LabServers, *names: str, within: float = 60.0, stuck: float = math.inf) -> None:
    """Wait until all servers agree on a meta leader, have current replicas, and are healthy.

    The queries go through the nodes ``names``, or any node. Raises ``LabError`` after ``within`` seconds, or if
    nothing changes for ``stuck`` seconds.
    """
    count = len(lab.state.nodes)

    async def complaint() -> str | None:
        return (
            await _meta_complaint(system, count)
            or await _stream_complaint(system, count)
            or await health_complaint(system, count)
        )

    async with lab.system_client(*names) as system:
        await control.until(complaint, within=within, stuck=stuck)


async def wait_settled(lab: LabServers, names: Sequence[str], *, within: float = 60.0) -> None:
    """Wait until these nodes agree on a meta leader of theirs, and on one for each stream they hold."""
    async with lab.system_client(*names) as system:
        await control.until(lambda: why_unsettled(system, frozenset(names)), within=within, every=0.2)


async def wait_leaderless(lab: LabServers, name: str, *, within: float = 60.0) -> None:
    """Wait until a node knows of no meta leader."""

    async def complaint() -> str | None:
        answers = await control.ping(system, "JSZ", {"server_name": name, "exact_match": True}, expect=1)
        if name not in answers:
            return f"{name} does not respond"
        leader = (answers[name].get("meta_cluster") or {}).get("leader")
        return f"{name} still follows {leader}" if leader else None

    async with lab.system_client(name) as system:
        await control.until(complaint, within=within, every=0.2)


async def why_unsettled(system: Client, names: frozenset[str]) -> str | None:
    """Return why the servers ``names`` have not settled; ``None`` if they have.

    They have settled if all respond, agree on a meta leader among them, and know a leader among them for each stream.
    """
    count = len(names)
    answers = await control.ping(system, "JSZ", expect=count)
    unresponsive = names - answers.keys()
    if unresponsive:
        return f"silent: {sorted(unresponsive)}"
    meta_leaders = {(answers[name].get("meta_cluster") or {}).get("leader") for name in names}
    if len(meta_leaders) != 1 or not meta_leaders <= names:
        return f"meta leaders: {sorted(str(leader) for leader in meta_leaders)}"
    return await _stream_without_leader(system, names)


async def _stream_without_leader(system: Client, names: frozenset[str]) -> str | None:
    """Describe a stream for which one of the servers ``names`` knows no leader among them; ``None`` if none exists."""
    streams = await control.streams(system, expect=len(names))
    streams_of_servers = {name: streams[name] for name in names & streams.keys()}
    for server, account, stream, detail in control.replicas_in(streams_of_servers):
        leader = (detail.get("cluster") or {}).get("leader")
        if leader not in names:
            return f"{account} > {stream}: leader {leader!r} by {server}"
    return None


async def _start_complaint(lab: LabServers, system: Client) -> str | None:
    for state in lab.state.nodes:
        startup.raise_if_stopped(lab.root, state)
    return await _meta_complaint(system, len(lab.state.nodes))


async def _meta_complaint(system: Client, count: int) -> str | None:
    """Return why ``count`` servers do not form a complete and current meta group; ``None`` if they do."""
    answers = await control.ping(system, "JSZ", expect=count, window=1.0)
    if len(answers) < count:
        return f"{len(answers)} of {count} servers respond"
    if count == 1:
        return None  # a single server has no meta group
    metas = {name: answer.get("meta_cluster") or {} for name, answer in answers.items()}
    leaders = {meta.get("leader") for meta in metas.values()}
    leader = next(iter(leaders))
    if len(leaders) != 1 or not leader:
        return f"no agreement on a meta leader: {sorted(str(name) for name in leaders)}"
    if metas[leader].get("cluster_size") != count:
        return f"the meta group has {metas[leader].get('cluster_size')} of {count} members"
    return _follower_complaint(f"meta group of {leader}", metas[leader], count - 1)


async def _stream_complaint(system: Client, count: int) -> str | None:
    """Return what the first incomplete stream lacks; ``None`` if all have a leader and current replicas."""
    streams = await control.streams(system, expect=count)
    for replica in control.replicas_in(streams):
        complaint = _replica_complaint(replica, streams)
        if complaint is not None:
            return complaint
    return None


def _replica_complaint(replica: control.ReportedReplica, streams: control.Replies) -> str | None:
    """Return what a stream lacks according to one server: a leader, or current replicas; ``None`` if nothing.

    ``streams`` are the reports of all servers.
    """
    server, account, stream, detail = replica
    label = f"{account} > {stream}"
    cluster = detail.get("cluster") or {}
    leader = cluster.get("leader")
    if not leader:
        is_clustered = len(streams) > 1
        return f"{label}: no leader by {server}" if is_clustered else None
    if leader != server:
        return None  # only the leader's list of replicas is reliable
    actual_count = sum(stream in accounts.get(account, {}) for accounts in streams.values())
    configured_count = detail["config"]["num_replicas"]
    if actual_count != configured_count:
        return f"{label}: {actual_count} of {configured_count} servers have it"
    return _follower_complaint(label, cluster, configured_count - 1)


def _follower_complaint(label: str, cluster: dict[str, Any], expected_count: int) -> str | None:
    """Return a complaint unless the leader of a Raft group reports the expected number of current followers."""
    replicas = cluster.get("replicas") or []
    lagging = [replica["name"] for replica in replicas if not replica.get("current") or replica.get("offline")]
    if lagging or len(replicas) != expected_count:
        return f"{label}: {len(replicas)} of {expected_count} replicas, not current: {lagging}"
    return None


async def health_complaint(system: Client, count: int) -> str | None:
    """Return what keeps ``count`` servers from being healthy, or ``None``."""
    answers = await control.ping(system, "HEALTHZ", expect=count)
    unhealthy = {name: answer for name, answer in answers.items() if answer.get("status") != "ok"}
    return f"HEALTHZ: {unhealthy}" if unhealthy or len(answers) < count else None
