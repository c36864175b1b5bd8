"""A stopped peer and the five main faults. Each lasts for a block, which gets the root cause to expect."""

from __future__ import annotations

import contextlib
import shutil
from collections.abc import AsyncIterator
from random import Random

from symphony_doctor.lab import buckets, control, layout, leadership, sample_data
from symphony_doctor.lab.identity import create_identity
from tests.hosts.symphonies.lab import SymphonyLab

from .judge import Cause

NODES = ("node1", "node2", "node3")
_SETTLES_WITHIN = 60.0


@contextlib.asynccontextmanager
async def _stopped(lab: SymphonyLab, node: str) -> AsyncIterator[None]:
    """Stop a node as its operator does, and start it after the block."""
    lab[node].sh(f"systemctl stop {lab.unit}")
    lab.follow_services()
    yield
    await lab.start_node(node)


async def _settle_without(lab: SymphonyLab, node: str) -> None:
    others = [name for name in NODES if name != node]
    servers = frozenset(map(lab.server_name_of, others))
    async with lab.system_client(*others) as system:
        await control.until(lambda: sample_data.why_unsettled(system, servers), within=_SETTLES_WITHIN, every=0.2)


@contextlib.asynccontextmanager
async def stopped_peer(lab: SymphonyLab, node: str) -> AsyncIterator[Cause]:
    async with _stopped(lab, node):
        await _settle_without(lab, node)
        yield Cause(f"{node} is stopped", {"QU002", "QU004"}, {node})


@contextlib.asynccontextmanager
async def identity(lab: SymphonyLab, random: Random) -> AsyncIterator[Cause]:
    """Run the setup wizard on one node, which then has its own keys and no data."""
    node = random.choice(NODES)
    folders = {lab.data_of(node) / name: lab.root / f"former-{name}" for name in (layout.ACCOUNTS, layout.STORAGE)}
    async with _stopped(lab, node):
        for folder, aside in folders.items():
            folder.rename(aside)
        lab.write_configuration(node, create_identity())
    await _settle_without(lab, node)
    yield Cause(f"the setup wizard ran on {node}", {"ID001", "ID004"}, {node})
    async with _stopped(lab, node):
        for folder, aside in folders.items():
            shutil.rmtree(folder)
            aside.rename(folder)
        lab.write_configuration(node, lab.keys.identity)


def route(lab: SymphonyLab, random: Random) -> contextlib.AbstractAsyncContextManager[Cause]:
    node, peer, third = random.sample(NODES, 3)
    return random.choice((_wrong_route, _blocked_route))(lab, node, peer, third)


@contextlib.asynccontextmanager
async def _wrong_route(lab: SymphonyLab, node: str, peer: str, _third: str) -> AsyncIterator[Cause]:
    path = lab.configuration_of(node) / layout.NATS_CONFIG
    text = path.read_text()
    address = lab.node(peer)
    host = address.domain_name if f"//{address.domain_name}:" in text else address.host
    mistaken = text.replace(f"//{host}:{address.route_port}", f"//{host}:6322")
    assert mistaken != text
    async with _stopped(lab, node):
        path.write_text(mistaken)
    await lab.wait_healthy()
    yield Cause(f"the route of {node} to {peer} has a wrong port", {"RT002", "RT003", "RT005"}, {node}, peer)
    async with _stopped(lab, node):
        path.write_text(text)


@contextlib.asynccontextmanager
async def _blocked_route(lab: SymphonyLab, node: str, peer: str, third: str) -> AsyncIterator[Cause]:
    def set_firewall(*, is_blocked: bool) -> None:
        for source, target in ((node, lab.node(peer)), (peer, lab.node(node))):
            lab.block(source, f"to {target.host} dport {target.route_port}", is_blocked=is_blocked)

    # with a leader at either end of the route, the elections would never end
    await leadership.move_leaders(lab, lab.server_name_of(third))
    async with _stopped(lab, node):
        set_firewall(is_blocked=True)
    await lab.wait_ready()
    async with lab.system_client(third) as system:
        routes = (await control.ping(system, "ROUTEZ", expect=len(NODES)))[lab.server_name_of(node)]["routes"]
    assert {route["remote_name"] for route in routes} == {lab.server_name_of(third)}
    yield Cause(f"a firewall blocks the route between {node} and {peer}", {"RT003", "RT006"}, {node, peer})
    set_firewall(is_blocked=False)


@contextlib.asynccontextmanager
async def jwt(lab: SymphonyLab, random: Random) -> AsyncIterator[Cause]:
    node = random.choice(NODES)
    user = random.choice(lab.keys.users)
    path = lab.data_of(node) / layout.ACCOUNTS / f"{user.key}.jwt"
    aside = path.rename(lab.root / "former.jwt")
    yield Cause(f"the JWT of {user.name} is missing on {node}", {"AC001"}, {node})
    aside.rename(path)


@contextlib.asynccontextmanager
async def directory(lab: SymphonyLab, random: Random) -> AsyncIterator[Cause]:
    node = random.choice(NODES)
    owners = [(lab.keys.identity.symphony, lab.symphony.buckets[0])]
    owners += [(lab.keys.users[0], bucket) for bucket in lab.symphony.user_buckets]
    account, bucket = random.choice(owners)
    path = lab.data_of(node) / layout.STORAGE / "jetstream" / account.key / "streams" / f"KV_{bucket}"
    copy = shutil.copytree(path, lab.root / "former-stream")
    shutil.rmtree(path)
    yield Cause(f"the directory of {bucket} of {account.name} is absent on {node}", {"JS002"}, {node})
    async with _stopped(lab, node):
        shutil.rmtree(path, ignore_errors=True)
        copy.rename(path)


async def make_single_replica(lab: SymphonyLab, account: str, bucket: str) -> Cause:
    """Scale a bucket of Symphony down, or create one of a user with one replica. This fault stays, for `fix`."""
    async with lab.client(account) as client:
        if account == "symphony":
            info = await buckets.request(client, f"STREAM.INFO.KV_{bucket}")
            await buckets.request(client, f"STREAM.UPDATE.KV_{bucket}", info["config"] | {"num_replicas": 1})
        else:
            await buckets.create_buckets(client, [f"KV_{bucket}"], 1)
    await lab.wait_healthy()
    (node,) = await messages_by_node(lab, account, bucket)
    return Cause(f"{bucket} of {account} has one replica, on {node}", {"JS001"}, {node})


async def messages_by_node(lab: SymphonyLab, account: str, bucket: str) -> dict[str, int]:
    """Return how many messages each replica of a bucket has, as its own server reports."""
    key = next(owner.key for owner in (lab.keys.identity.symphony, *lab.keys.users) if owner.name == account)
    async with lab.system_client() as system:
        streams = await control.streams(system, expect=len(NODES))
    replicas = {node: streams.get(lab.server_name_of(node), {}).get(key, {}).get(f"KV_{bucket}") for node in NODES}
    return {node: replica["state"]["messages"] for node, replica in replicas.items() if replica}


REPLICAS = "replicas"
UNDONE = {"identity": identity, "route": route, "JWT": jwt, "directory": directory}
MAIN_FAULTS = (*UNDONE, REPLICAS)
