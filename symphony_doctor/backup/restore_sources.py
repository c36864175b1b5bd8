"""Start sequences that keep a stream from copying the messages of a restored source twice.

From NATS 2.15 on, each copied message names its origin by the origin's creation time. A restored origin has a new one,
so the server takes it for another stream, and copies it from ``opt_start_seq``, or else from its start (stream.go,
``trySetupSourceConsumer``). The option is needed until the first message of the restored origin has arrived.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any, Final

from symphony_doctor.jetstream.client import JetStream
from symphony_doctor.jetstream.concurrency import for_each
from symphony_doctor.jetstream.responses import Config
from symphony_doctor.model.raft import peer_id
from symphony_doctor.polling import poll

_HEADER: Final = re.compile(rb"(?m)^Nats-Stream-Source: ?([^ ]+) (\d+) ([^ ]+) ([^ \r]+)(?: [^ \r]+( [^ \r]+)?)?\r$")
_AT_ONCE: Final = 256
_CONTACT: Final = 10.0
_POLL: Final = 0.2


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


async def last_copied(client: JetStream, stream: str, sources: Sequence[Mapping[str, Any]]) -> list[int]:
    """Return the origin's sequence of the last message of each source; 0 if the server needs no start sequence.

    Reads the stream backwards until it has seen every source. Raises ``RequestFailed``.
    """
    state = (await client.stream(stream)).state
    names = [_index_name(each) for each in sources]
    found: dict[tuple[str, ...], int] = {}
    last, first, count = state.last_seq, max(1, state.first_seq), 4
    while last >= first and not found.keys() >= set(names):
        for message in await for_each(partial(client.message, stream), range(last, max(first - 1, last - count), -1)):
            if message and (match := _HEADER.search(message.hdrs)):
                name = tuple(match[group].decode("utf-8", "replace") for group in (1, 3, 4))
                # a message of an older server does not name the creation time
                found.setdefault(name, int(match[2]) if match[5] else 0)
        last, count = last - count, min(_AT_ONCE, 2 * count)
    return [found.get(each, 0) for each in names]


def with_starts(config: Mapping[str, Any], starts: Mapping[int, int]) -> Config:
    """Return a configuration in which sources, by their position, start at these sequences."""
    sources = [
        {**{key: value for key, value in each.items() if key != "opt_start_time"}, "opt_start_seq": starts[at]}
        if at in starts
        else each
        for at, each in enumerate(config.get("sources") or ())
    ]
    return {**config, "sources": sources} if starts else dict(config)


async def release_starts(client: JetStream, config: Mapping[str, Any], starts: Mapping[int, int]) -> list[str]:
    """Remove each start sequence that is not needed any more. Return the names of the sources that keep theirs."""
    name, sources = config["name"], config["sources"]
    left, was_idle = dict(starts), False
    async for _ in poll(_CONTACT, _POLL):
        states = {_index_name(each): each for each in (await client.stream(name)).sources}
        left = {
            at: start for at, start in starts.items() if states.get(_index_name(sources[at]), {}).get("seq", 0) < start
        }
        waiting = [states.get(_index_name(sources[at]), {}) for at in left]
        is_idle = all(each.get("active", -1) >= 0 and not each.get("lag") for each in waiting)
        if not left or (is_idle and was_idle):
            break
        was_idle = is_idle
    if left != starts:
        await client.update_stream(with_starts(config, left))
    return [sources[at]["name"] for at in left]
