"""The users' memory-backed views of the Symphony buckets, and how they get their origin back."""

from __future__ import annotations

import asyncio
from typing import Any

from nats.aio.client import Client

from symphony_doctor.lab import buckets, control
from symphony_doctor.lab.errors import LabError
from symphony_doctor.lab.servers import LabServers

_GRACE_SECONDS = 1.0
_SECONDS_AFTER_RENEWAL = 12.0
_ATTEMPTS = 3
_RECONNECTED_WITHIN = 60.0


async def wait_connected(lab: LabServers, *names: str, within: float) -> None:
    """Wait until every mirror is connected to its origin and has its messages. Query through the nodes ``names``."""

    async def complaint() -> str | None:
        idle = await _idle_mirrors(lab, system)
        return f"mirrors without their origin: {idle}" if idle else None

    async with lab.system_client(*names) as system:
        await control.until(complaint, within=within)


async def reconnect(lab: LabServers, *names: str, grace: float = _GRACE_SECONDS) -> None:
    """Wait for the mirrors to connect, and recreate those that are still idle after ``grace`` seconds.

    Symphony does the same on a cold start: left alone, they take up to 40 s. It is tried several times, because a
    new mirror may be placed on another server. Raises ``LabError`` if mirrors stay idle.
    """
    within = grace
    for _ in range(_ATTEMPTS):
        try:
            await wait_connected(lab, *names, within=within)
        except LabError:
            await _recreate_idle_mirrors(lab, *names)
            within = _SECONDS_AFTER_RENEWAL
        else:
            return
    await wait_connected(lab, *names, within=_RECONNECTED_WITHIN)


async def _recreate_idle_mirrors(lab: LabServers, *names: str) -> None:
    """Delete each idle mirror of a user account, and create it again."""
    async with lab.system_client(*names) as system:
        idle = await _idle_mirrors(lab, system)
    for account in lab.keys.users:
        if streams := [stream for key, stream in idle if key == account.key]:
            async with lab.client(account.name, *names) as client:
                await asyncio.gather(*(_recreate(client, stream) for stream in streams))


async def _recreate(client: Client, stream: str) -> None:
    answer = await buckets.request(client, f"STREAM.INFO.{stream}")
    await buckets.request(client, f"STREAM.DELETE.{stream}", attempt=5)
    await buckets.create_streams(client, [answer["config"]])


async def _idle_mirrors(lab: LabServers, system: Client) -> list[tuple[str, str]]:
    """Return the account and the name of each idle mirror, according to its leader, or to any server if it has none."""
    streams = await control.streams(system, expect=len(lab.urls()))
    return sorted(
        (replica.account, replica.stream)
        for replica in control.replicas_in(streams)
        if replica.detail["cluster"].get("leader") in (None, replica.server) and _is_idle(replica.detail)
    )


def _is_idle(detail: dict[str, Any]) -> bool:
    """Tell whether a stream is a mirror that has no contact with its origin, lags behind it, or is empty."""
    if "mirror" not in detail["config"]:
        return False
    mirror = detail.get("mirror") or {}
    was_never_active = mirror.get("active", -1) < 0
    return bool(was_never_active or mirror.get("error") or mirror.get("lag")) or not detail["state"]["messages"]
