"""What the servers hold: the state of every replica, and the messages of any of them."""

from __future__ import annotations

import asyncio
import base64
import contextlib
import time
from collections.abc import Awaitable, Callable

from nats.aio.client import Client

from symphony_doctor.lab import buckets, control
from symphony_doctor.lab.cluster import Lab
from symphony_doctor.lab.errors import LabError
from tests.untidy.clients import FAILURES
from tests.untidy.data import Json, Name
from tests.untidy.record import Message

Replicas = dict[Name, dict[str, Json]]
"""The details of each stream, by the server that reports them about its own replica."""

_BATCH = 50
_NOT_FOUND = "10037"


async def eventually(probe: Callable[[], Awaitable[list[str]]], within: float, what: str) -> list[str]:
    """Look until there is no complaint, and return the last complaints after ``within`` seconds."""
    deadline = time.monotonic() + within
    pause = 0.1
    while True:
        try:
            complaints = await probe()
        except FAILURES as error:
            complaints = [f"{what}: {error!r}"]
        if not complaints or time.monotonic() > deadline:
            return complaints
        await asyncio.sleep(pause)
        pause = min(2 * pause, 1)


async def replicas(lab: Lab) -> Replicas:
    """Ask every running server for its own replicas. Raises ``LabError`` if one does not respond."""
    names = {each.key: each.name for each in (lab.keys.identity.symphony, *lab.keys.users)}
    options = {"accounts": True, "streams": True, "consumer": True, "config": True, "raft": True}
    count = len(lab.urls())
    async with lab.system_client() as system:
        answers = await control.ping(system, "JSZ", options, expect=count, window=15)
    if len(answers) < count:
        raise LabError(f"only {sorted(answers)} respond")
    found: Replicas = {}
    for server, answer in sorted(answers.items()):
        for account in answer.get("account_details") or ():
            for detail in account.get("stream_detail") or ():
                found.setdefault((names.get(account["id"], account["id"]), detail["name"]), {})[server] = detail
    return found


async def info(client: Client, stream: str) -> Json:
    return await buckets.request(client, f"STREAM.INFO.{stream}", within=30, attempt=3)


async def message(client: Client, stream: str, wanted: Json) -> Message | None:
    """Return a message of the leader's replica, ``None`` if there is no such message."""
    try:
        found = (await buckets.request(client, f"STREAM.MSG.GET.{stream}", wanted, within=30, attempt=5))["message"]
    except LabError as error:
        if _NOT_FOUND in str(error):
            return None
        raise
    return Message(found["subject"], base64.b64decode(found.get("data", "")), found["seq"])


async def messages(client: Client, stream: str) -> list[Message]:
    """Return all messages of the leader's replica."""
    state = (await info(client, stream))["state"]
    sequences = range(max(1, state["first_seq"]), state["last_seq"] + 1)
    found: list[Message | None] = []
    for start in range(0, len(sequences), _BATCH):
        found += await asyncio.gather(*(message(client, stream, {"seq": n}) for n in sequences[start : start + _BATCH]))
    return [each for each in found if each is not None]


async def messages_on(client: Client, stream: str, server: str) -> list[Message]:
    """Make a server the leader, since only leaders respond, and return the messages of its replica."""
    minor_version = client.connected_server_version.minor
    pause = 1.5 if minor_version == 10 else 0.0
    if minor_version <= 12 and (await info(client, stream))["config"].get("sources"):
        # A new leader takes up to 0.6 s to find its position in its sources, and must not be replaced meanwhile. A
        # former leader checks its sources once more within 10 s: if it has just been elected again, it copies all anew.
        pause = 11
    deadline = time.monotonic() + max(90, 20 * pause)
    while time.monotonic() < deadline:
        leader = await _leader(client, stream)
        if leader == server:
            found = await messages(client, stream)
            if await _leader(client, stream) == server:
                return found
        elif leader:
            await asyncio.sleep(pause)
            await _step_down(client, stream, server)
        await asyncio.sleep(0.3)
    raise LabError(f"{server} does not become the leader")


async def _leader(client: Client, stream: str) -> str | None:
    leader: str | None = (await info(client, stream))["cluster"].get("leader")
    return leader


async def _step_down(client: Client, stream: str, successor: str) -> None:
    # 2.10 cannot be told the successor
    body = None if client.connected_server_version.minor == 10 else {"placement": {"preferred": successor}}
    with contextlib.suppress(LabError):
        await buckets.request(client, f"STREAM.LEADER.STEPDOWN.{stream}", body, within=2, attempt=2)
