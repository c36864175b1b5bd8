"""The positions of sources, and the configurations that make a source continue at one.

A server continues after the last stored message that names the source. Only without one does it use ``opt_start_seq``,
or else the time of the stream's last message (stream.go, ``trySetupSourceConsumer``). From NATS 2.15 on, a message also
names its origin's creation time, so it does not count for a restored origin.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final

from symphony_doctor.jetstream.client import JetStream
from symphony_doctor.jetstream.concurrency import for_each
from symphony_doctor.jetstream.errors import RequestFailed
from symphony_doctor.jetstream.responses import Config, StreamInfo
from symphony_doctor.model import timing
from symphony_doctor.model.raft import peer_id
from symphony_doctor.polling import poll

_HEADER: Final = re.compile(rb"(?m)^Nats-Stream-Source: ?([^ ]+) (\d+) ([^ ]+) ([^ \r]+)(?: [^ \r]+( [^ \r]+)?)?\r$")
_AT_ONCE: Final = 256
_CONTACT: Final = 10.0
_POLL: Final = 0.1
_QUIET: Final = 2.0
"""Seconds without a message after which a mirror or a source has all. Its origin sends a heartbeat every second."""


def _index_name(source: Mapping[str, Any]) -> tuple[str, str, str]:
    """Return the fields by which the header of a message names a source (stream.go, ``composeIName``)."""
    name = source["name"]
    if source.get("external"):
        name += f":{peer_id(source['external'].get('api', ''))}"
    if source.get("consumer"):
        name += f":C={peer_id(source['consumer'].get('name', ''))}"
    transforms = source.get("subject_transforms") or [{"src": source.get("filter_subject")}]
    filters, targets = ("\f".join(each.get(key) or ">" for each in transforms) for key in ("src", "dest"))
    return name, filters, targets


def _states(info: StreamInfo) -> list[Config]:
    states = {_index_name(each): each for each in info.sources}
    return [states.get(_index_name(each), {}) for each in info.config.get("sources") or ()]


def _is_idle(state: Mapping[str, Any]) -> bool:
    return 0 <= state.get("active", -1) < _QUIET * timing.NANOSECONDS and not state.get("lag")


def may_lag(info: StreamInfo, at: int) -> bool:
    """Tell whether messages can wait for a source. A full stream does not report the last two as lag."""
    return bool(_states(info)[at].get("lag") or (info.config.get("discard") == "new" and info.state.messages))


async def positions(client: JetStream, info: StreamInfo) -> tuple[int, ...]:
    """Return the origin's sequence that each source has reached; 0 if unknown. Only NATS 2.15 reports it."""
    found = [each.get("seq", 0) for each in _states(info)]
    for at, state in enumerate(_states(info)):
        if not found[at] and _is_idle(state) and not state.get("external") and not may_lag(info, at):
            with suppress(RequestFailed):
                origin = (await client.stream(state["name"], 0)).state
                found[at] = origin.last_seq if (origin.last_ts or "") <= (info.state.last_ts or "") else 0
    return tuple(found)


async def last_copied(client: JetStream, stream: str, sources: Sequence[Config]) -> list[tuple[int, bool]]:
    """Return the origin's sequence of the last stored message of each source, and whether it names a creation time.

    Reads the stream backwards until it has seen every source. Raises ``RequestFailed``.
    """
    state = (await client.stream(stream)).state
    names = [_index_name(each) for each in sources]
    found: dict[tuple[str, ...], tuple[int, bool]] = {}
    last = state.last_seq
    first = max(1, state.first_seq)
    count = 4
    while last >= first and not found.keys() >= set(names):
        for message in await for_each(partial(client.message, stream), range(last, max(first - 1, last - count), -1)):
            if message and (match := _HEADER.search(message.hdrs)):
                name = tuple(match[group].decode("utf-8", "replace") for group in (1, 3, 4))
                found.setdefault(name, (int(match[2]), bool(match[5])))
        last = last - count
        count = min(_AT_ONCE, 2 * count)
    return [found.get(each, (0, False)) for each in names]


def renamed(source: Config, now: str) -> Config:
    """Return a source with other filters for the same subjects, so that no stored message names it, from ``now`` on."""
    *filters, last = source.get("subject_transforms") or [{"src": source.get("filter_subject")}]
    subject = last.get("src") or ">"
    target = last.get("dest", "")
    if subject.endswith(">"):
        token = f"{target[:-1]}{{{{wildcard({subject.split('.').count('*') + 1})}}}}"
        filters += [{"src": f"{subject[:-1]}*{end}", "dest": target and token + end} for end in ("", ".>")]
    else:
        filters += [last, {"src": f"_symphony_doctor.{len(filters)}.{subject}", "dest": ""}]
    kept = {key: value for key, value in source.items() if key not in {"filter_subject", "opt_start_seq"}}
    return {**kept, "subject_transforms": filters, "opt_start_time": now}


def with_starts(config: Config, starts: Mapping[int, int]) -> Config:
    """Return a configuration in which sources, by their position, start at these sequences."""
    sources = list(config.get("sources") or ())
    for at, start in starts.items():
        sources[at] = {**sources[at], "opt_start_seq": start}
        sources[at].pop("opt_start_time", None)
    return {**config, "sources": sources} if starts else config


async def release(client: JetStream, config: Config, starts: Mapping[int, int], *, is_new: bool) -> Config:
    """Remove each start sequence that is not needed any more, and return the configuration.

    NATS 2.15 needs it until a message arrives. An older server would go back to it whenever the stream is empty.
    """
    left = dict(starts)
    was_idle = False
    async for _ in poll(_CONTACT, 2 * _POLL):
        states = _states(await client.stream(config["name"]))
        left = {at: starts[at] for at, each in enumerate(states) if each.get("seq", 0) < starts.get(at, 0)}
        is_idle = all(_is_idle(states[at]) for at in left)
        if not left or (is_idle and was_idle):
            break
        was_idle = is_idle
    await client.update_stream(config := with_starts(config, left if is_new else {}))
    return config


async def fill(client: JetStream, mirror: str, last: int, least: int = 0) -> None:
    """Wait until a new mirror has a sequence, or gets no more and has ``least`` messages. Raises ``RequestFailed``."""
    had = -1
    since = 0.0
    async for attempt in poll(0, _POLL):
        info = await client.stream(mirror)
        if info.state.last_seq > had:
            # a server repeats a lost request to the origin after 35 s
            attempt.extend(5 * _CONTACT)
        if info.state.last_seq > had or not _is_idle(info.mirror or {}):
            had = info.state.last_seq
            since = attempt.waited
        if had >= last or (attempt.waited - since > _QUIET and info.state.messages >= least):
            return
    raise RequestFailed(f"it has copied its origin only up to sequence {had:,} of {last:,}")
