"""Every stream on one screen: replicas wanted and had, leader and peers, lag, bytes, and where it is on disk."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from fnmatch import fnmatchcase
from typing import Any, Final

from msgspec import Struct

from symphony_doctor.formats.printable import one_line
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import Missing, Reason, Seen, State
from symphony_doctor.model.jetstream import Consumer, Stream
from symphony_doctor.model.lookup import by_key, consumer_count_words, reported_consumers
from symphony_doctor.model.overview import FAULTY, Copy, CopyState, Placement
from symphony_doctor.model.policy import replicas_wanted
from symphony_doctor.model.sizes import size_words
from symphony_doctor.model.words import wrap
from symphony_doctor.reports._words import ascii_only, plural, shorten
from symphony_doctor.reports.json_parts import json_parts

SCHEMA: Final = "symphony-doctor/streams/v1"


class Filter(Struct, frozen=True):
    """Which streams are shown: of accounts and of names by patterns such as ``KV_*``, or those with a fault alone."""

    accounts: tuple[str, ...] = ()
    names: tuple[str, ...] = ()
    faulty: bool = False


class StreamRow(Struct, frozen=True):
    """A stream with where it is. ``wanted`` is the number of replicas that the size of the cluster asks for.

    It is ``None`` for a stream in memory, which is filled again from its source.
    """

    stream: Stream
    placement: Placement
    wanted: int | None
    consumers: str = ""
    """their number as it is shown; empty for none"""

    @property
    def is_faulty(self) -> bool:
        """Tell whether it has fewer replicas than it should, no leader, or a copy that does not work."""
        return self.placement.is_faulty or (self.wanted is not None and self.placement.num_replicas < self.wanted)


def stream_rows(cluster: Cluster, placements: Iterable[Placement], chosen: Filter) -> tuple[StreamRow, ...]:
    """Return the streams chosen, by account and name."""
    placed = {(each.account, each.stream): each for each in placements}
    wanted = replicas_wanted(cluster.size)
    rows = (
        StreamRow(
            stream,
            placed[stream.account, stream.name],
            wanted if stream.config.is_file else None,
            consumer_count_words(cluster, stream) if stream.state and stream.state.consumers else "",
        )
        for stream in cluster.streams
    )
    kept = (row for row in rows if _is_chosen(row, chosen))
    return tuple(sorted(kept, key=lambda row: (row.stream.account_name, row.stream.account, row.stream.name)))


def _is_chosen(row: StreamRow, chosen: Filter) -> bool:
    stream = row.stream
    account = (stream.account, stream.account_name)
    return (
        (not chosen.accounts or any(fnmatchcase(name, each) for each in chosen.accounts for name in account))
        and (not chosen.names or any(fnmatchcase(stream.name, each) for each in chosen.names))
        and (row.is_faulty or not chosen.faulty)
    )


def list_streams(
    cluster: Cluster, rows: tuple[StreamRow, ...], *, problems: Iterable[str] = (), width: int = 80
) -> str:
    """Return the streams as a table for each account; ``problems`` are said below: what could not be looked at."""
    nodes = [node.name for node in cluster.nodes]
    lines: list[str] = []
    for account, streams in by_key((row.stream.account, row) for row in rows).items():
        name = streams[0].stream.account_name
        lines.append(one_line(f"{name} ({shorten(account)})" if name else account))
        lines += [*_table(streams, nodes, width), ""]
    faulty = sum(row.is_faulty for row in rows)
    lines.append(f"{plural(len(rows), 'stream')}, {faulty} with a problem (!)" if rows else "no streams")
    lines += (line for each in problems for line in wrap(one_line(each), width))
    return ascii_only("\n".join(lines)) + "\n"


_COLUMNS: Final = {
    "": "left", "stream": "left", "replicas": "left", "leader": "left", "others": "left", "faulty": "left",
    "messages": "right", "size": "right", "consumers": "right", "on disk": "left",
}  # fmt: skip

_DISPENSABLE: Final = ("on disk", "others", "consumers", "size", "messages")
"""The columns that give way in a narrow terminal, in this order. ``faulty`` then takes the place of ``others``."""


def _table(rows: list[StreamRow], nodes: list[str], width: int) -> list[str]:
    """Return a table with as many columns as fit."""
    from tabulate import tabulate  # noqa: PLC0415 - it is imported only where a table is drawn

    cells = [dict(zip(_COLUMNS, map(ascii_only, _cells(row, nodes)), strict=True)) for row in rows]
    # tabulate adds two columns to each header, and two between columns
    widths = {name: max(len(name) + 2, *(len(each[name]) for each in cells)) + 2 for name in _COLUMNS}
    hidden = {"faulty"}
    for name in _DISPENSABLE:
        if sum(size for each, size in widths.items() if each not in hidden) - 2 > width:
            hidden.add(name)
            hidden -= {"faulty"} if name == "others" and any(each["faulty"] for each in cells) else set()
    names = [name for name in _COLUMNS if name not in hidden]
    shown = [[each[name] for name in names] for each in cells]
    table = tabulate(
        shown, names, tablefmt="simple", disable_numparse=True, colalign=[_COLUMNS[name] for name in names]
    )
    return [line.rstrip() for line in table.split("\n")]


def _cells(row: StreamRow, nodes: list[str]) -> list[str]:
    state = row.stream.state
    placement = row.placement
    lost = sum(copy.state in {CopyState.OFFLINE, CopyState.ABSENT} for copy in placement.copies) + len(
        placement.elsewhere
    )
    replicas = max(0, placement.num_replicas - placement.unplaced - lost)
    had = f"{replicas} of {row.wanted}" if row.wanted is not None else f"{replicas}, memory"
    copies = dict(zip(nodes, placement.copies, strict=True))
    leader = ", ".join(row.stream.leaders) or ("NONE" if placement.has_leader is False else "unknown")
    others = [_other(name, copy) for name, copy in copies.items() if copy.state not in _SILENT]
    strangers = [f"{name} (not a node)" for name in placement.elsewhere]
    faulty = [_other(name, copy) for name, copy in copies.items() if copy.state in FAULTY]
    directories = sorted(row.stream.directories)
    on_disk = "all" if directories and len(directories) == len(nodes) else ", ".join(directories)
    return [
        "!" if row.is_faulty else "",
        *map(one_line, (row.stream.name, had, leader)),
        *(one_line(", ".join((*each, *strangers))) for each in (others, faulty)),
        f"{state.messages:,}" if state is not None else "",
        size_words(state.stored_bytes, is_short=True) if state is not None else "",
        row.consumers,
        one_line(on_disk),
    ]


_SILENT: Final = frozenset({CopyState.LEADER, CopyState.NONE, CopyState.UNKNOWN})


def _other(name: str, copy: Copy) -> str:
    if copy.state is CopyState.LAGGING:
        return f"{name} ({copy.lag:,} behind)"
    return f"{name} ({copy.state.value.upper()})" if copy.state in FAULTY else name


def streams_json(cluster: Cluster, rows: tuple[StreamRow, ...]) -> Iterator[str]:
    """Yield the streams as JSON, in parts: sizes in bytes, lag in operations, ``None`` for what is not known.

    ``consumers`` are those that were read: of a server with more than ten thousand there are none.
    """
    nodes = [node.name for node in cluster.nodes]
    consumers = by_key(((each.account, each.stream), _consumer(each)) for each in reported_consumers(*cluster.nodes))

    def stream(row: StreamRow) -> dict[str, Any]:
        return _document(row, nodes) | {"consumers": consumers.get((row.stream.account, row.stream.name), [])}

    return json_parts({"schema": SCHEMA, "nodes": nodes, "streams": []}, "streams", rows, stream)


def _consumer(consumer: Consumer) -> dict[str, Any]:
    return {
        "name": consumer.name,
        "leader": consumer.leader,
        "waiting": consumer.waiting,
        "unacknowledged": consumer.unacknowledged,
        "has_client": consumer.has_client,
    }


def _document(row: StreamRow, nodes: list[str]) -> dict[str, Any]:
    stream = row.stream
    state = row.stream.state
    return {
        "account": stream.account,
        "account_name": stream.account_name,
        "name": stream.name,
        "storage": stream.config.storage,
        "replicas_wanted": row.wanted,
        "replicas": row.placement.num_replicas - row.placement.unplaced,
        "leaders": list(stream.leaders),
        "copies": {
            name: {"state": copy.state.value, "lag": copy.lag}
            for name, copy in zip(nodes, row.placement.copies, strict=True)
        },
        "no_nodes": list(row.placement.elsewhere),
        "messages": state.messages if state is not None else None,
        "bytes": state.stored_bytes if state is not None else None,
        "directories": sorted(stream.directories),
        "faulty": row.is_faulty,
    }


def unknown_stream_lines(cluster: Cluster, *, asked: bool = False) -> Iterator[str]:
    """Say of each node whose streams are not known why; with ``asked`` only where somebody asked for them."""
    for node in cluster.nodes:
        found = node.streams
        if isinstance(found, Missing) and not (asked and found.state is State.NOT_ASKED):
            yield f"{node.name}: {found.why}"
        elif isinstance(found, Seen) and found.lacking is not None and found.lacking.reason is Reason.ENCRYPTED:
            yield f"{node.name}: {found.lacking.why}"
    yield from cluster.unseen
