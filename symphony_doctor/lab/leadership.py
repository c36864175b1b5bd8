"""Leader changes: moving leadership to the node that a fault needs."""

from __future__ import annotations

import asyncio

from symphony_doctor.lab import buckets, control
from symphony_doctor.lab.errors import LabError
from symphony_doctor.lab.servers import LabServers
from symphony_doctor.model import timing


async def move_meta_leader(lab: LabServers, name: str) -> None:
    """Make a node the meta leader."""
    server_count = len(lab.urls())

    async def request_until_leader() -> str | None:
        """Return ``None`` if the node leads. Otherwise, ask an agreed leader to step down, and return a complaint."""
        answers = await control.ping(system, "JSZ", expect=server_count)
        leaders = {(answer.get("meta_cluster") or {}).get("leader") for answer in answers.values()}
        if leaders == {name}:
            return None
        is_leader_agreed = len(leaders) == 1 and None not in leaders
        if is_leader_agreed:
            await buckets.request(system, "META.LEADER.STEPDOWN", {"placement": {"preferred": name}})
        return f"the meta leader is {leaders}"

    async with lab.system_client() as system:
        await control.until(request_until_leader, within=timing.ELECTION, every=0.1)


async def move_leaders(lab: LabServers, name: str) -> None:
    """Make a node the leader of the meta group and of every replicated stream it holds."""
    await move_meta_leader(lab, name)
    identity = lab.keys.identity
    accounts = {account.key: account.name for account in (identity.symphony, *lab.keys.users)}
    await asyncio.gather(*(_move_stream_leaders(lab, name, *account) for account in accounts.items()))


async def _move_stream_leaders(lab: LabServers, name: str, account_key: str, account_name: str) -> None:
    """Make the node ``name`` the leader of each replicated stream of one account of which it has a replica."""

    async def request_until_leader() -> str | None:
        """Ask the leaders on other nodes to step down, and return a complaint if there were any."""
        streams_by_server = await control.streams(system, expect=len(lab.urls()))
        led_elsewhere = [
            stream
            for stream, detail in streams_by_server.get(name, {}).get(account_key, {}).items()
            if detail["config"]["num_replicas"] > 1 and detail["cluster"].get("leader") != name
        ]
        await asyncio.gather(*(step_down(stream) for stream in led_elsewhere))
        return f"{name} does not lead {led_elsewhere}" if led_elsewhere else None

    async def step_down(stream: str) -> None:
        try:
            body = {"placement": {"preferred": name}}
            await buckets.request(client, f"STREAM.LEADER.STEPDOWN.{stream}", body, within=3)
        except LabError:
            return  # the next round asks again

    async with lab.system_client() as system, lab.client(account_name) as client:
        await control.until(request_until_leader, within=timing.ELECTION, every=0.2)
