"""Changes of the leader of a stream, of one of its consumers, or of the meta group if no stream is named."""

from __future__ import annotations

from typing import Final

from symphony_doctor.changes.jetstream.client import PATIENCE, JetStreamClient, until
from symphony_doctor.changes.jetstream.errors import TEMPORARY, Code, ignoring
from symphony_doctor.common.polling import now
from symphony_doctor.formats.nats.api_responses import JszReport
from symphony_doctor.model import timing

_META_STEP_DOWN: Final = "$JS.API.META.LEADER.STEPDOWN"
_JSZ: Final = "$SYS.REQ.SERVER.PING.JSZ"
META_SUBJECTS: Final = (_META_STEP_DOWN, _JSZ)

_STALE_SECONDS: Final = timing.REPLICATION
"""Seconds for which a server may still name a leader that has stepped down."""


async def move_leader(
    client: JetStreamClient,
    stream: str,
    consumer: str = "",
    *,
    to: str = "",
    away_from: str = "",
    seconds: float = PATIENCE,
) -> bool:
    """Ask leaders to step down until the server ``to`` leads. Return false if that does not happen in ``seconds``.

    With ``away_from``, any leader but that server is a success. The group is that of the ``consumer`` if one is named,
    else that of the ``stream``, else the meta group.
    """
    last_asked_leader = ""
    last_asked_at = 0.0

    async def check_or_step_down() -> bool:
        """Return true if the wanted server leads. Otherwise ask the leader to step down, unless it just was asked."""
        nonlocal last_asked_leader, last_asked_at
        leader = await _current_leader(client, stream, consumer)
        if not leader:
            return False  # an election is under way
        is_wanted = leader != away_from if away_from else leader == to
        if is_wanted:
            return True
        # for a moment, servers still name a leader that has stepped down
        was_just_asked = leader == last_asked_leader and now() <= last_asked_at + _STALE_SECONDS
        if not was_just_asked:
            await step_down(client, stream, consumer, to)
            last_asked_leader = leader
            last_asked_at = now()
        return False

    return bool(await until(check_or_step_down, seconds))


async def renew_meta_leader(system: JetStreamClient) -> bool:
    """Let any other server lead the meta group, and return true on success."""
    leader = await _current_leader(system, stream="", consumer="")
    return bool(leader) and await move_leader(system, "", away_from=leader)


async def step_down(client: JetStreamClient, stream: str, consumer: str = "", preferred: str = "") -> None:
    """Ask the leader of a Raft group to step down, in favour of the server ``preferred`` if one is named.

    The group is that of the ``consumer`` if one is named, else that of the ``stream``, else the meta group. Temporary
    errors, as during an election, are ignored and not retried (``patience=0``), so the caller must check the effect.
    """
    if not stream:
        subject = _META_STEP_DOWN
    elif consumer:
        subject = f"$JS.API.CONSUMER.LEADER.STEPDOWN.{stream}.{consumer}"
    else:
        subject = f"$JS.API.STREAM.LEADER.STEPDOWN.{stream}"
    # the content of the response is not needed, so any ``object`` is accepted
    with ignoring(*TEMPORARY):
        if preferred:
            # nats-server 2.10 rejects a preferred leader with this code. The error then skips the return, and the
            # request is repeated without a preference
            rejection = Code.BAD_REQUEST if stream else Code.NO_PEERS
            with ignoring(rejection):
                await client.change(subject, object, {"placement": {"preferred": preferred}}, patience=0)
                return
        await client.change(subject, object, patience=0)


async def _current_leader(client: JetStreamClient, stream: str, consumer: str) -> str:
    """Return the leader of a consumer, of a stream, or else of the meta group; empty if none is reported."""
    if not stream:
        # the first response is enough
        reports = await client.servers(_JSZ, JszReport, enough=bool)
        return next((jsz.meta_cluster.leader for jsz in reports.values() if jsz and jsz.meta_cluster), "")
    if consumer:
        info = await client.find_consumer(stream, consumer, patience=0)
        return info.cluster.leader if info else ""
    return (await client.stream(stream, patience=0)).cluster.leader
