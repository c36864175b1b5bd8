"""Changes of the leader of a stream, of one of its consumers, or of the meta group if no stream is named."""

from __future__ import annotations

from typing import Final

from symphony_doctor.formats.nats.api_responses import Jsz
from symphony_doctor.jetstream.client import PATIENCE, JetStream, until
from symphony_doctor.jetstream.errors import TEMPORARY, Code, ignoring
from symphony_doctor.model import timing
from symphony_doctor.polling import now

META_SUBJECTS: Final = (_META_STEP_DOWN := "$JS.API.META.LEADER.STEPDOWN", _JSZ := "$SYS.REQ.SERVER.PING.JSZ")

_STALE_SECONDS: Final = timing.REPLICATION
"""Seconds for which a server may still name a leader that has stepped down."""


async def move_leader(
    client: JetStream, stream: str, consumer: str = "", *, to: str = "", away_from: str = "", seconds: float = PATIENCE
) -> bool:
    """Make ``to`` the leader, and return true on success. With ``away_from``, any other server is a success."""
    asked = ""
    asked_at = 0.0

    async def has_moved() -> bool:
        nonlocal asked, asked_at
        if not (leader := await _leader(client, stream, consumer)):
            return False
        if leader != away_from if away_from else leader == to:
            return True
        if leader != asked or now() > asked_at + _STALE_SECONDS:
            await step_down(client, stream, consumer, to)
            asked = leader
            asked_at = now()
        return False

    return bool(await until(has_moved, seconds))


async def renew_meta_leader(system: JetStream) -> bool:
    """Let any other server lead the meta group, and return true on success."""
    leader = await _leader(system, "", "")
    return bool(leader) and await move_leader(system, "", away_from=leader)


async def step_down(client: JetStream, stream: str, consumer: str = "", preferred: str = "") -> None:
    """Ask a leader once to step down. The caller must check the effect."""
    kind, name = ("CONSUMER", f"{stream}.{consumer}") if consumer else ("STREAM", stream)
    subject = f"$JS.API.{kind}.LEADER.STEPDOWN.{name}" if stream else _META_STEP_DOWN
    with ignoring(*TEMPORARY):
        if preferred:
            # nats-server 2.10 rejects a preferred leader
            with ignoring(Code.BAD_REQUEST if stream else Code.NO_PEERS):
                await client.change(subject, object, {"placement": {"preferred": preferred}}, patience=0)
                return
        await client.change(subject, object, patience=0)


async def _leader(client: JetStream, stream: str, consumer: str) -> str:
    if stream:
        info = await client.find_consumer(stream, consumer, 0) if consumer else await client.stream(stream, 0)
        return info.cluster.leader if info else ""
    views = (await client.servers(_JSZ, Jsz, enough=bool)).values()
    return next((view.meta_cluster.leader for view in views if view and view.meta_cluster), "")
