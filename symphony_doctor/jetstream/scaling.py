"""The only implementation of changing a stream's replica count. It is safe under load and safe to interrupt.

    await scale(Connection(client), "ORDERS", 3)

``client`` is a user of the stream's account that may publish to ``subjects("ORDERS")``. The call returns when all
replicas are current. After an interruption, call it again to continue; with nothing to do it sends one request. Streams
can be scaled concurrently, ``AT_ONCE`` at a time. Compare them with the ledger afterwards.

Some streams need more than one STREAM.UPDATE. They carry a mark in their metadata until all is done:

- nats-server 2.15 gives an interest stream its replicas before its consumers, and these drop what arrives in between.
  The stream has limits retention for that time.
- Before 2.15, new replicas that are a majority can elect one of themselves, which is empty. From 2.12 on that concerns
  only consumers: they are pinned to their one replica and scaled afterwards, and an interest stream is held as above.
  Work queues, and all streams of older servers, get their replicas one at a time.
- A mirror or a stream with sources can stop following its origin. A change of its leader starts it again.

STREAM.UPDATE resets omitted settings, so the whole configuration is read before each change.
"""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from typing import Any, Final

from symphony_doctor.jetstream.connection import Requester, error_code, raise_if_refused
from symphony_doctor.model.action import RepairFailed, RepairRefused, RepairUncertain
from symphony_doctor.model.scaling_mark import Mark, mark_of, pinned, unpinned, with_mark, without_mark
from symphony_doctor.safety.ledger import followed, settings_changed, upstreams
from symphony_doctor.safety.scaling import is_staged, needs_hold, needs_pins, obstacle, stages

AT_ONCE: Final = 64
"""Streams that are scaled concurrently. Elections take most of the time; 128 are only a tenth faster."""

SETTLE: Final = 60.0
"""Seconds in which an empty stream must have its replicas."""

_BYTES_PER_SECOND: Final = 2_000_000
_MESSAGES_PER_SECOND: Final = 2_000
"""The slowest catch-up rate that the timeouts allow for."""

_ELECTION: Final = 30.0
_SILENT: Final = 4.0
"""Seconds without contact after which a stream has lost its origin. A heartbeat comes every second."""

_RESUME: Final = 12.0
"""Seconds within which a new leader must reconnect to its origins."""

_IDLE: Final = 2.0
"""Seconds without a new message after which the sources of a stream count as idle."""

_STEP_DOWNS: Final = 3
_NOT_READY: Final = frozenset({10004, 10008, 10009, 10118})
"""Errors of the JetStream API during an election (errors.json)."""

_NO_TIER: Final = 10120
_NO_CONSUMER: Final = frozenset({10014, 10149})
_NO_PEERS: Final = frozenset({10005, 10023, 10039})
"""Errors that also occur while a new cluster forms."""

Info = dict[str, Any]


def subjects(stream: str) -> tuple[str, ...]:
    """Return the subjects that the scaling of a stream publishes to."""
    verbs = ("STREAM.INFO", "STREAM.UPDATE", "STREAM.LEADER.STEPDOWN", "CONSUMER.LIST")
    return tuple(f"$JS.API.{verb}.{stream}" for verb in verbs) + tuple(
        f"$JS.API.CONSUMER.{verb}.{stream}.*" for verb in ("INFO", "CREATE")
    )


async def scale(
    account: Requester,
    stream: str,
    replicas: int,
    *,
    patience: float = 0.0,
    only_on: str = "",
    info: Info | None = None,
    may_skip_sourced: bool = False,
) -> None:
    """Scale a stream to ``replicas``, and add configured replicas that no server stores.

    ``patience`` is the seconds for which "no suitable peers" is retried, as in a cluster that has just started.
    ``only_on`` names the leader, whose copy then replaces all others. The caller must know that it has all their
    messages, here and when scaling down. ``info`` is a fresh result of ``read_info``. ``may_skip_sourced`` allows
    scaling to one replica while messages arrive from sources, although a few can be skipped.

    Raises ``RepairRefused`` before any change if no way is safe, later ``RepairFailed`` or ``RepairUncertain``.
    """
    info = info or await read_info(account, stream)
    left = mark_of(info["config"])
    if left is not None or is_moving(info):
        # an earlier call is unfinished, so the peers are not final yet
        with suppress(RepairFailed):
            info = await settle(account, info, info["config"]["num_replicas"], SETTLE if left else _ELECTION)
    if left is not None and not only_on and replicas >= count_members(info):
        info = await _restart_sources(account, info)
    config, members = without_mark(info["config"]), count_members(info)
    if only_on and leader_of(info) != only_on:
        raise RepairRefused(f"{only_on} is not the leader of stream {stream}")
    # servers place replicas only if the number grows
    lowest = 1 if only_on else members if members < min(replicas, config["num_replicas"]) else None
    if left is None and lowest is None and config["num_replicas"] == replicas:
        await settle(account, info, replicas)
        return
    grows = replicas > (lowest or members)
    if left is None and grows and (reason := obstacle(config, info["state"], version_of(info))):
        raise RepairRefused(f"stream {stream} cannot be scaled safely: {reason}")
    if (lowest or replicas) < members and not is_staged(version_of(info)):
        await _check_single_consumers(account, info)
    if (lowest or replicas) == 1 < members and not may_skip_sourced:
        await check_sources_idle(account, info)
    mark = Mark(
        replicas,
        is_held=(left is not None and left.is_held) or (grows and needs_hold(config, version_of(info))),
        upstreams=left.upstreams if left else len(followed(info)),
    )
    await _resize(account, info, mark, lowest, patience)


async def _resize(account: Requester, info: Info, mark: Mark, lowest: int | None, patience: float) -> None:
    """Send the updates that reach the target in ``mark``. If ``lowest`` is set, scale down to that first."""
    stream, replicas = info["config"]["name"], mark.replicas
    pins = await _consumers_to_pin(account, info, mark) if (lowest or count_members(info)) == 1 < replicas else []
    # servers scale consumers down with their stream, but not up again
    lowered = [each["config"] for each in await list_consumers(account, stream)] if lowest else []
    has_origins = bool(info["config"].get("mirror") or info["config"].get("sources"))
    between = stages(info["config"], info["state"], version_of(info), lowest or count_members(info), replicas)
    is_marked = any((mark_of(info["config"]), lowest, mark.is_held, has_origins, pins, between))
    # set the mark before the pins, because a later run finds them by it
    for number in filter(None, (lowest or (1 if pins else None), *between, replicas)):
        wanted = {**without_mark(info["config"]), "num_replicas": number}
        try:
            for each in pins if number > 1 else ():
                await update_consumer(account, stream, pinned(each["config"]))
            answer = await update_stream(account, with_mark(wanted, mark) if is_marked else wanted, patience)
            # an account with tiers may have no tier for an intermediate number
            if number in between and error_code(answer) == _NO_TIER:
                continue
            raise_if_refused(answer)
        except RepairFailed:
            await _release(account, stream)
            raise
        was_single = count_members(info) == 1
        info = await settle(account, info, number, is_fresh=False)
        info = await _restart_sources(account, info) if was_single else info
        if number in between:
            await settle_consumers(account, info)
    for each in lowered:
        if (lowest or 1) < each.get("num_replicas", 0) <= replicas:
            await update_consumer(account, stream, each)
    if is_marked:
        await _release(account, stream, follows=has_origins)


async def read_info(account: Requester, stream: str, seconds: float = _ELECTION) -> Info:
    """Wait until a stream has a leader, and return its STREAM.INFO. Raises ``RepairFailed``."""
    answer: Info = {}

    async def has_answered() -> bool:
        nonlocal answer
        answer = await account.ask(f"$JS.API.STREAM.INFO.{stream}")
        code = error_code(answer)
        return code not in _NOT_READY if code else "cluster" not in answer or bool(leader_of(answer))

    if not await account.until(has_answered, seconds):
        raise RepairFailed(f"stream {stream} has no leader after {seconds:g} s")
    raise_if_refused(answer)
    if not isinstance(answer.get("config"), dict) or answer["config"].get("name") != stream:
        raise RepairFailed(f"the server did not return the configuration of stream {stream}")
    return answer


async def list_all(account: Requester, subject: str, key: str) -> list[Info]:
    """Return all pages of STREAM.LIST or CONSUMER.LIST. Raises ``RepairFailed`` while a leader does not respond."""
    found: list[Info] = []
    reason = "no response"

    async def is_complete() -> bool:
        nonlocal reason
        found.clear()
        while True:
            page = await account.ask(subject, {"offset": len(found)})
            if error_code(page) not in _NOT_READY:
                raise_if_refused(page)
            absent = [*(page.get("missing") or ()), *(page.get("offline") or ())]
            if absent or error_code(page):
                reason = f"no response for {', '.join(dict.fromkeys(absent))}" if absent else "JetStream is not ready"
                return False
            found.extend(page.get(key) or ())
            if not page.get(key) or len(found) >= page.get("total", 0):
                return True

    if not await account.until(is_complete, _ELECTION):
        raise RepairFailed(f"cannot list the {key}: {reason}")
    return found


async def lead(account: Requester, server: str, stream: str, consumer: str = "") -> bool:
    """Make a server the leader of a stream or of one of its consumers. Return true on success."""
    kind, name = ("CONSUMER", f"{stream}.{consumer}") if consumer else ("STREAM", stream)
    subject = f"$JS.API.{kind}.LEADER.STEPDOWN.{name}"

    async def leads() -> bool:
        leader = leader_of(await account.ask(f"$JS.API.{kind}.INFO.{name}"))
        if (
            leader
            and leader != server
            and error_code(await account.change(subject, {"placement": {"preferred": server}}))
        ):
            await account.change(subject, None)  # nats-server 2.10 rejects a preferred leader
        return leader == server

    return await account.until(leads, _ELECTION)


async def step_down(account: Requester, stream: str) -> None:
    """Request that the leader of a stream steps down. The caller must check the effect."""
    with suppress(RepairUncertain):
        await account.change(f"$JS.API.STREAM.LEADER.STEPDOWN.{stream}", None)


def count_members(info: Mapping[str, Any]) -> int:
    """Return how many servers store a stream, by the response to STREAM.INFO."""
    return 1 + len((info.get("cluster") or {}).get("replicas") or ())


def is_moving(info: Mapping[str, Any]) -> bool:
    """Tell whether a server from 2.15 on still changes the peers of a stream or of its consumers."""
    return bool((info.get("cluster") or {}).get("desired"))


def is_settled(info: Mapping[str, Any], replicas: int) -> bool:
    """Tell whether the leader reports exactly ``replicas`` replicas, all of them current."""
    others = (info.get("cluster") or {}).get("replicas") or ()
    are_current = all(each.get("current") and not each.get("offline") for each in others)
    is_led = "config" in info and bool(leader_of(info) or "cluster" not in info)
    return is_led and count_members(info) == replicas and are_current and not is_moving(info)


def leader_of(info: Mapping[str, Any]) -> str:
    """Return the leader of a stream or a consumer; empty if it has none."""
    return str((info.get("cluster") or {}).get("leader") or "")


def version_of(info: Info) -> str:
    """Return the version of the server that reported a stream; empty before 2.11."""
    return str((info["config"].get("metadata") or {}).get("_nats.ver", ""))


async def _check_single_consumers(account: Requester, info: Info) -> None:
    """Refuse to remove the only copy of a consumer: before 2.15 it moves without its unacknowledged messages."""
    stream = info["config"]["name"]
    for each in await list_all(account, f"$JS.API.CONSUMER.LIST.{stream}", "consumers"):
        is_away = count_members(each) == 1 and leader_of(each) != leader_of(info)
        if is_away and each["config"].get("durable_name") and each.get("num_ack_pending"):
            raise RepairRefused(
                f"only {leader_of(each)} knows which messages consumer {each['name']} has not acknowledged. Make it "
                f"the leader of stream {stream} first"
            )


async def _restart_sources(account: Requester, info: Info) -> Info:
    """Change the leader of a stream with sources after it was scaled up from one replica, if the version needs it.

    The server of the single replica has lost the index names of its sources. It treats them as new at the next update,
    and then reads each twice (stream.go, updateWithAdvisory).
    """
    stream, members = info["config"]["name"], count_members(info)
    if not info["config"].get("sources") or is_staged(version_of(info)) or members == 1:
        return info

    async def has_stepped_down() -> bool:
        return not error_code(await account.change(f"$JS.API.STREAM.LEADER.STEPDOWN.{stream}", None))

    if not await account.until(has_stepped_down, _ELECTION):
        raise RepairFailed(f"the leader of stream {stream} does not step down")
    return await settle(account, info, members, is_fresh=False)


async def check_sources_idle(account: Requester, info: Info) -> None:
    """Refuse to scale a stream to one replica while its sources send: uncommitted messages would be skipped."""
    stream = info["config"]["name"]

    async def has_grown() -> bool:
        return bool((await read_info(account, stream))["state"]["last_seq"] != info["state"]["last_seq"])

    if info["config"].get("sources") and await account.until(has_grown, _IDLE):
        raise RepairRefused(
            f"stream {stream} can skip messages of its sources on its way to one replica. Stop the publishers first"
        )


async def list_consumers(account: Requester, stream: str) -> list[Info]:
    """Return the consumers of clients, without the internal ones that servers create for mirrors."""
    every = await list_all(account, f"$JS.API.CONSUMER.LIST.{stream}", "consumers")
    return [each for each in every if not each["config"].get("direct")]


async def _consumers_to_pin(account: Requester, info: Info, mark: Mark) -> list[Info]:
    """Return the consumers that must keep one replica while their stream is scaled up."""
    stream = info["config"]["name"]
    if not needs_pins(version_of(info)) or info["config"].get("retention") == "workqueue":
        return []
    every = await list_consumers(account, stream) if info["state"].get("consumer_count") else []
    named = [each for each in every if each["config"].get("durable_name") or each["config"].get("name")]
    if mark.is_held and len(named) < len(every):
        raise RepairRefused(
            f"stream {stream} cannot be scaled safely while it has a consumer without a name. Stop its client first"
        )
    return [each for each in named if not each["config"].get("num_replicas")]


async def update_consumer(account: Requester, stream: str, config: Info) -> None:
    """Change a consumer, unless its client has deleted it. Raises ``RepairFailed``."""
    name = config.get("durable_name") or config["name"]
    body = {"stream_name": stream, "config": config, "action": "update"}
    answer: Info = {}

    async def is_decided() -> bool:
        nonlocal answer
        answer = await account.change(f"$JS.API.CONSUMER.CREATE.{stream}.{name}", body)
        return error_code(answer) not in _NOT_READY

    if not await account.until(is_decided, _ELECTION):
        raise RepairFailed(f"no server confirmed the update of consumer {name} of stream {stream}")
    if error_code(answer) not in _NO_CONSUMER:
        raise_if_refused(answer)


async def _scale_consumers(account: Requester, info: Info, mark: Mark) -> None:
    """Scale the pinned consumers up. On a held stream, give every consumer the stream's replica count."""
    stream, replicas = info["config"]["name"], info["config"]["num_replicas"]
    for each in await list_consumers(account, stream):
        config = unpinned(each["config"])
        if mark.is_held and config.get("num_replicas"):
            config["num_replicas"] = replicas
        if config != each["config"]:
            await update_consumer(account, stream, config)
    await settle_consumers(account, info)


async def settle_consumers(account: Requester, info: Info) -> None:
    """Wait until each consumer of a stream has a leader, and all its replicas are current."""
    stream, replicas = info["config"]["name"], info["config"]["num_replicas"]

    def expected(consumer: Info) -> int:
        config = consumer["config"]
        # a consumer without a durable name may have one replica, regardless of its stream
        return int(config.get("num_replicas") or (replicas if config.get("durable_name") else count_members(consumer)))

    async def have_settled() -> bool:
        return all(is_settled(each, expected(each)) for each in await list_consumers(account, stream))

    if not await account.until(have_settled, SETTLE):
        raise RepairFailed(f"not all replicas of the consumers of stream {stream} are current after {SETTLE:g} s")


async def update_stream(account: Requester, config: Info, patience: float) -> Info:
    """Send a stream update until a server accepts or refuses it, and return the response. It is idempotent."""
    stream, patient_until = config["name"], time.monotonic() + patience
    answer: Info = {}

    async def is_decided() -> bool:
        nonlocal answer
        try:
            answer = await account.change(f"$JS.API.STREAM.UPDATE.{stream}", config)
        except RepairUncertain:
            # the response gets lost if the leader changes
            answer = await account.ask(f"$JS.API.STREAM.INFO.{stream}")
            return "config" in answer and not settings_changed(config, answer["config"])
        code = error_code(answer)
        return code not in _NOT_READY and not (code in _NO_PEERS and time.monotonic() < patient_until)

    if not await account.until(is_decided, _ELECTION + patience):
        raise RepairUncertain(f"no server confirmed the update of stream {stream}")
    return answer


async def settle(account: Requester, info: Info, replicas: int, seconds: float = 0.0, *, is_fresh: bool = True) -> Info:
    """Wait until a stream has ``replicas`` current replicas. The default timeout grows with the stream's size."""
    if is_fresh and is_settled(info, replicas):
        return info
    stream, state = info["config"]["name"], info["state"]
    seconds = seconds or SETTLE + state["bytes"] / _BYTES_PER_SECOND + state["messages"] / _MESSAGES_PER_SECOND

    async def has_settled() -> bool:
        nonlocal info
        info = await account.ask(f"$JS.API.STREAM.INFO.{stream}")
        if error_code(info) not in _NOT_READY:
            raise_if_refused(info)
        return is_settled(info, replicas) and info["config"]["num_replicas"] == replicas

    if not await account.until(has_settled, seconds):
        status = ((info.get("cluster") or {}).get("desired") or {}).get("status") or {}
        raise RepairFailed(
            f"not all replicas of stream {stream} are current after {seconds:.0f} s"
            + (f": {status['description']}" if status.get("description") else "")
        )
    return info


async def _follow(account: Requester, stream: str, expected: int) -> None:
    """Change the leader until the stream has contact with all its origins, or at least ``expected`` of them."""
    heard = 0

    def hears_all(since: float) -> Callable[[], Awaitable[bool]]:
        async def condition() -> bool:
            nonlocal heard
            waited = time.monotonic() - since
            info = await account.ask(f"$JS.API.STREAM.INFO.{stream}")
            if "config" not in info:
                return False
            heard = sum(0 <= seconds <= min(waited, _SILENT) for seconds in upstreams(info).values())
            return heard >= (len(info["config"].get("sources") or ()) or 1)

        return condition

    for attempt in range(_STEP_DOWNS + 1):
        if attempt:
            await step_down(account, stream)
        if await account.until(hears_all(time.monotonic()), _RESUME if attempt else _SILENT):
            return
        # an origin that was unreachable before stays so
        if attempt and heard >= expected:
            return
    raise RepairFailed(f"stream {stream} does not follow its origin, also after {_STEP_DOWNS} changes of its leader")


async def _release(account: Requester, stream: str, *, follows: bool = False) -> None:
    """Remove the mark and restore the retention. With ``follows``, first wait for contact with the origins."""
    info = await read_info(account, stream)
    mark = mark_of(info["config"])
    # later server versions scale all consumers automatically, before the retention takes effect
    if mark is not None and needs_pins(version_of(info)):
        await _scale_consumers(account, info, mark)
    if follows:
        await _follow(account, stream, mark.upstreams if mark else 0)
    if mark is not None:
        info = await read_info(account, stream)
        raise_if_refused(await update_stream(account, without_mark(info["config"]), 0.0))
        if mark.is_held:
            await settle(account, info, count_members(info), is_fresh=False)
