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
from typing import Any, Final, NamedTuple

from symphony_doctor.changes.jetstream.client import JetStreamClient
from symphony_doctor.changes.jetstream.concurrency import for_each
from symphony_doctor.changes.jetstream.errors import RequestFailed
from symphony_doctor.common.polling import poll
from symphony_doctor.formats.nats.api_responses import Config, StreamInfo
from symphony_doctor.model import timing
from symphony_doctor.model.raft import peer_id

_SOURCE_HEADER: Final = re.compile(
    rb"(?m)^Nats-Stream-Source: ?([^ ]+) (\d+) ([^ ]+) ([^ \r]+)(?: [^ \r]+( [^ \r]+)?)?\r$"
)
"""Its groups are the origin's name, its sequence, the filters, their destinations, and the origin's creation time."""

_MAX_BATCH_MESSAGES: Final = 256
_CONTACT_SECONDS: Final = 10.0
_POLL_SECONDS: Final = 0.1
_QUIET_SECONDS: Final = 2.0
"""Seconds without a message after which a mirror or a source has caught up. Heartbeats come every second."""


class LastCopied(NamedTuple):
    """The last stored message from a source: its sequence in the origin, or 0 if the stream has no such message."""

    origin_seq: int
    has_creation_time: bool
    """its header names the time at which the origin was created, as from NATS 2.15 on"""


def index_name(source: Mapping[str, Any]) -> tuple[str, str, str]:
    """Return the fields by which the header of a message names a source (stream.go, ``composeIName``).

    An API prefix and a consumer's name appear as the same short hash that ``peer_id`` computes for servers.
    """
    name = source["name"]
    if source.get("external"):
        name += f":{peer_id(source['external'].get('api', ''))}"
    if source.get("consumer"):
        name += f":C={peer_id(source['consumer'].get('name', ''))}"
    transforms = source.get("subject_transforms") or [{"src": source.get("filter_subject")}]
    filters = "\f".join(transform.get("src") or ">" for transform in transforms)
    destinations = "\f".join(transform.get("dest") or ">" for transform in transforms)
    return name, filters, destinations


def _source_states(info: StreamInfo) -> list[Config]:
    """Return the reported state of each source, in the order of the configuration; empty for an unreported one."""
    states = {index_name(state): state for state in info.sources}
    return [states.get(index_name(source), {}) for source in info.config.get("sources") or ()]


def _is_idle(state: Mapping[str, Any]) -> bool:
    """Tell whether a mirror or a source is in contact with its origin, and has no messages left to copy."""
    # "active" is the time since the last contact in nanoseconds, or -1 if there was none
    has_recent_contact = 0 <= state.get("active", -1) < _QUIET_SECONDS * timing.NANOSECONDS
    return has_recent_contact and not state.get("lag")


def may_lag(info: StreamInfo, index: int) -> bool:
    """Tell whether the source with this index may have messages left to copy."""
    if _source_states(info)[index].get("lag"):
        return True
    # A full stream with `discard: new` can report no lag while up to two messages still wait. To be safe, assume that
    # any such stream with messages is full.
    return info.config.get("discard") == "new" and bool(info.state.messages)


async def positions(client: JetStreamClient, info: StreamInfo) -> tuple[int, ...]:
    """Return the position of each source of a stream: the origin's sequence up to which it has copied; 0 if unknown.

    Only NATS 2.15 and later report it. On an older server, a source that has caught up with an origin in the same
    account is at that origin's last sequence.
    """
    sequences = []
    for index, state in enumerate(_source_states(info)):
        sequence = state.get("seq", 0)
        can_ask_origin = not sequence and not state.get("external")
        if can_ask_origin and _is_idle(state) and not may_lag(info, index):
            with suppress(RequestFailed):
                sequence = await _position_from_origin(client, info, state["name"])
        sequences.append(sequence)
    return tuple(sequences)


async def _position_from_origin(client: JetStreamClient, info: StreamInfo, origin_name: str) -> int:
    """Return the last sequence of an origin that the stream ``info`` seems to have copied completely.

    Return 0 if the origin has a newer message than that stream, because this message may not be copied yet.
    """
    origin = await client.stream(origin_name, 0)
    has_newer_message = (origin.state.last_ts or "") > (info.state.last_ts or "")
    return 0 if has_newer_message else origin.state.last_seq


async def last_copied(client: JetStreamClient, stream: str, sources: Sequence[Config]) -> list[LastCopied]:
    """Find the last message that a stream stores from each of its ``sources``, and return them in the same order.

    A header of each copied message names its source and its sequence in the origin. The stream is read backwards, in
    growing batches, until every source was seen. A source without a message gets the sequence 0. Raises
    ``RequestFailed``.
    """
    info = await client.stream(stream)
    source_ids = [index_name(source) for source in sources]
    last_by_source: dict[tuple[str, ...], LastCopied] = {}
    first_seq = max(1, info.state.first_seq)
    next_seq = info.state.last_seq
    batch_size = 4
    while next_seq >= first_seq and any(source_id not in last_by_source for source_id in source_ids):
        sequences = range(next_seq, max(first_seq - 1, next_seq - batch_size), -1)
        for source_id, copied in await _read_source_headers(client, stream, sequences):
            # the first message that is seen from a source is its last one
            last_by_source.setdefault(source_id, copied)
        next_seq -= batch_size
        batch_size = min(_MAX_BATCH_MESSAGES, 2 * batch_size)
    return [last_by_source.get(source_id, LastCopied(0, has_creation_time=False)) for source_id in source_ids]


async def _read_source_headers(
    client: JetStreamClient, stream: str, sequences: range
) -> list[tuple[tuple[str, ...], LastCopied]]:
    """Read some messages of a stream. Return the source of each, with the message's sequence in the origin.

    A source is identified by its origin, its filters and its destinations. Messages that are deleted, or that were not
    copied from a source, are omitted.
    """
    messages = await for_each(partial(client.message, stream), sequences)
    return [copied for message in messages if message and (copied := copied_from(message.hdrs))]


def copied_from(headers: bytes) -> tuple[tuple[str, ...], LastCopied] | None:
    """Return the ``index_name`` of the source that the headers of a message name, and its sequence in the origin."""
    header = _SOURCE_HEADER.search(headers)
    if header is None:
        return None
    origin, origin_seq, filters, destinations, creation_time = header.groups()
    source_id = tuple(part.decode("utf-8", "replace") for part in (origin, filters, destinations))
    return source_id, LastCopied(int(origin_seq), bool(creation_time))


def with_equivalent_filters(source: Config, start_time: str) -> Config:
    """Return a source that copies the same subjects through differently written filters, and begins at ``start_time``.

    A server identifies a source by its filters. So it takes the result for a new source, and does not resume after the
    messages that the stream already stores from the old one.
    """
    all_transforms = source.get("subject_transforms") or [{"src": source.get("filter_subject")}]
    # it suffices to rewrite the last filter
    *transforms, last_transform = all_transforms
    subject = last_transform.get("src") or ">"
    if subject.endswith(">"):
        transforms += _split_full_wildcard(subject, last_transform.get("dest", ""))
    else:
        # this filter cannot be split, so add one that matches no message
        unused_filter = {"src": f"_symphony_doctor.{len(transforms)}.{subject}", "dest": ""}
        transforms += [last_transform, unused_filter]
    settings = {key: value for key, value in source.items() if key not in {"filter_subject", "opt_start_seq"}}
    return {**settings, "subject_transforms": transforms, "opt_start_time": start_time}


def _split_full_wildcard(subject: str, destination: str) -> list[dict[str, str]]:
    """Return two subject transforms that together equal one whose ``subject`` ends with ``>``.

    ``a.>`` becomes ``a.*`` and ``a.*.>``. The ``destination`` ends with ``>`` too, or is empty for a plain filter.
    """
    new_subject = subject.removesuffix(">") + "*"
    # a destination refers to each ``*`` of the subject by its number
    wildcard_number = subject.split(".").count("*") + 1
    new_destination = destination[:-1] + "{{wildcard(" + str(wildcard_number) + ")}}"
    transforms = []
    for suffix in ("", ".>"):
        transform = {"src": new_subject + suffix, "dest": ""}
        if destination:
            transform["dest"] = new_destination + suffix
        transforms.append(transform)
    return transforms


def with_starts(config: Config, starts: Mapping[int, int]) -> Config:
    """Return a configuration in which sources start at given sequences. ``starts`` is by the index of a source."""
    if not starts:
        return config
    sources = list(config.get("sources") or ())
    for index, start in starts.items():
        sources[index] = {**sources[index], "opt_start_seq": start}
        sources[index].pop("opt_start_time", None)
    return {**config, "sources": sources}


async def remove_starts(
    client: JetStreamClient, config: Config, starts: Mapping[int, int], *, is_new_server: bool
) -> Config:
    """Wait until the sources of a stream have reached their temporary start sequences, and then remove those.

    ``starts`` has the sequences by the index of a source, and ``config`` is the stream's configuration without them.
    Return the configuration that was set.

    The wait can end before every source has reached its start sequence. NATS 2.15 (``is_new_server``) knows a source's
    position only once a message has arrived from it, so there such a source keeps its start sequence. An older server
    would copy from the start sequence again whenever the stream is empty, so there all start sequences are removed.
    """
    unreached = await _wait_for_starts(client, config["name"], starts)
    if is_new_server:
        config = with_starts(config, unreached)
    await client.update_stream(config)
    return config


async def _wait_for_starts(client: JetStreamClient, stream: str, starts: Mapping[int, int]) -> dict[int, int]:
    """Wait until the sources of a stream have copied up to their start sequences. Return the ``starts`` not reached.

    ``starts`` has the sequences by the index of a source. The wait also ends at a timeout, or if the remaining sources
    have nothing to copy in two polls in a row.
    """
    unreached = dict(starts)
    was_idle = False
    async for _ in poll(_CONTACT_SECONDS, 2 * _POLL_SECONDS):
        states = _source_states(await client.stream(stream))
        unreached = {}
        for index, state in enumerate(states):
            if state.get("seq", 0) < starts.get(index, 0):
                unreached[index] = starts[index]
        if not unreached:
            break
        is_idle = all(_is_idle(states[index]) for index in unreached)
        if is_idle and was_idle:
            break
        was_idle = is_idle
    return unreached


async def wait_until_filled(client: JetStreamClient, mirror: str, last_seq: int, min_messages: int = 0) -> None:
    """Wait until a newly created mirror has copied its origin up to the sequence ``last_seq``.

    The wait also ends if the mirror has had nothing to copy for a while, and has at least ``min_messages``. Raises
    ``RequestFailed`` if it makes no progress for too long.
    """
    copied_seq = -1
    last_busy_at = 0.0
    # the loop starts without any time, and each progress extends it; the first pass always counts as progress
    async for attempt in poll(0, _POLL_SECONDS):
        info = await client.stream(mirror)
        has_progressed = info.state.last_seq > copied_seq
        if has_progressed:
            # If a server's request to the origin is lost, it repeats that only after 35 s, so allow more time than
            # that.
            attempt.extend(5 * _CONTACT_SECONDS)
        if has_progressed or not _is_idle(info.mirror or {}):
            copied_seq = info.state.last_seq
            last_busy_at = attempt.waited
        if copied_seq >= last_seq:
            return
        has_caught_up = attempt.waited - last_busy_at > _QUIET_SECONDS
        if has_caught_up and info.state.messages >= min_messages:
            return
    raise RequestFailed(f"it has copied its origin only up to sequence {copied_seq:,} of {last_seq:,}")
