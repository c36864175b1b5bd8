"""Every stream on one screen: replicas wanted and had, leader and peers, lag, bytes, and where it is on disk."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from fnmatch import fnmatchcase
from typing import Any, Final

from msgspec import Struct

from symphony_doctor.formats.printable import one_line
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import EvidenceState, Missing, Reason, Seen
from symphony_doctor.model.jetstream import Consumer, Stream
from symphony_doctor.model.lookup import by_key, describe_consumer_count, reported_consumers
from symphony_doctor.model.overview import FAULTY, CopyState, PlacedReplica, Placement
from symphony_doctor.model.policy import replicas_wanted
from symphony_doctor.model.sizes import format_size
from symphony_doctor.model.words import wrap
from symphony_doctor.output.reports._words import ascii_only, plural, shorten
from symphony_doctor.output.reports.json_parts import json_parts

SCHEMA: Final = "symphony-doctor/streams/v1"


class StreamListFilter(Struct, frozen=True):
    """The streams to show: patterns such as ``KV_*`` for accounts and names, and whether to show only faulty ones."""

    accounts: tuple[str, ...] = ()
    names: tuple[str, ...] = ()
    faulty: bool = False


class StreamRow(Struct, frozen=True):
    """A stream with its placement. ``wanted`` is the number of replicas that the size of the cluster calls for.

    ``wanted`` is ``None`` for a stream in memory, which is filled again from its source.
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


def stream_rows(cluster: Cluster, placements: Iterable[Placement], chosen: StreamListFilter) -> tuple[StreamRow, ...]:
    """Return a row for each stream that passes the filter, sorted by account and name."""
    placement_by_stream = {(placement.account, placement.stream): placement for placement in placements}
    wanted_replicas = replicas_wanted(cluster.size)
    rows = []
    for stream in cluster.streams:
        has_consumers = stream.state and stream.state.consumers
        row = StreamRow(
            stream=stream,
            placement=placement_by_stream[stream.account, stream.name],
            wanted=wanted_replicas if stream.config.is_file else None,
            consumers=describe_consumer_count(cluster, stream) if has_consumers else "",
        )
        if _is_chosen(row, chosen):
            rows.append(row)
    return tuple(sorted(rows, key=lambda row: (row.stream.account_name, row.stream.account, row.stream.name)))


def _is_chosen(row: StreamRow, chosen: StreamListFilter) -> bool:
    stream = row.stream
    return (
        (_matches(stream.account, chosen.accounts) or _matches(stream.account_name, chosen.accounts))
        and _matches(stream.name, chosen.names)
        and (row.is_faulty or not chosen.faulty)
    )


def _matches(name: str, patterns: tuple[str, ...]) -> bool:
    """Tell whether a name matches one of the patterns. Without patterns, every name matches."""
    return not patterns or any(fnmatchcase(name, pattern) for pattern in patterns)


def list_streams(
    cluster: Cluster, rows: tuple[StreamRow, ...], *, problems: Iterable[str] = (), width: int = 80
) -> str:
    """Return a table of streams for each account. Their count follows, and then the ``problems`` of reading them."""
    nodes = [node.name for node in cluster.nodes]
    rows_by_account = by_key((row.stream.account, row) for row in rows)
    lines: list[str] = []
    for account, account_rows in rows_by_account.items():
        name = account_rows[0].stream.account_name
        heading = f"{name} ({shorten(account)})" if name else account
        lines += [one_line(heading), *_table(account_rows, nodes, width), ""]
    faulty_count = sum(row.is_faulty for row in rows)
    lines.append(f"{plural(len(rows), 'stream')}, {faulty_count} with a problem (!)" if rows else "no streams")
    for problem in problems:
        lines += wrap(one_line(problem), width)
    return ascii_only("\n".join(lines)) + "\n"


_COLUMNS: Final = {
    "": "left", "stream": "left", "replicas": "left", "leader": "left", "others": "left", "faulty": "left",
    "messages": "right", "size": "right", "consumers": "right", "on disk": "left",
}  # fmt: skip

_DISPENSABLE: Final = ("on disk", "others", "consumers", "size", "messages")
"""The columns that give way in a narrow terminal, in this order. ``faulty`` then takes the place of ``others``."""


def _table(rows: list[StreamRow], nodes: list[str], width: int) -> list[str]:
    """Return the lines of a table of streams, with as many columns as fit into ``width``."""
    from tabulate import tabulate  # noqa: PLC0415 - it is imported only where a table is drawn

    records = [dict(zip(_COLUMNS, map(ascii_only, _cells(row, nodes)), strict=True)) for row in rows]
    columns = _fitting_columns(records, width)
    shown_cells = [list(map(record.get, columns)) for record in records]
    alignments = [_COLUMNS[column] for column in columns]
    table = tabulate(shown_cells, columns, tablefmt="simple", disable_numparse=True, colalign=alignments)
    return [line.rstrip() for line in table.split("\n")]


def _fitting_columns(records: list[dict[str, str]], width: int) -> list[str]:
    """Return the columns to show, after hiding the least important ones until the table fits into ``width``.

    If the column of the other replicas is hidden, a narrower one with only the faulty replicas takes its place.
    """
    # tabulate pads each header with two spaces, and puts two between columns
    padding = 2
    widths = {column: _column_width(records, column, padding) for column in _COLUMNS}
    hidden = {"faulty"}
    for dispensable in _DISPENSABLE:
        table_width = sum(widths[column] for column in _columns_without(hidden)) - padding
        if table_width > width:
            hidden.add(dispensable)
            if dispensable == "others" and _has_faulty_replicas(records):
                hidden.remove("faulty")
    return _columns_without(hidden)


def _columns_without(hidden: set[str]) -> list[str]:
    return [column for column in _COLUMNS if column not in hidden]


def _has_faulty_replicas(records: list[dict[str, str]]) -> bool:
    return any(record["faulty"] for record in records)


def _column_width(records: list[dict[str, str]], column: str, padding: int) -> int:
    """Return the width of a column: its padded header or its widest cell, and the space before the next column."""
    widest_cell = max(len(record[column]) for record in records)
    return max(len(column) + padding, widest_cell) + padding


def _cells(row: StreamRow, nodes: list[str]) -> list[str]:
    """Return the cells of one stream, in the order of ``_COLUMNS``. ``nodes`` are the names of all nodes."""
    state = row.stream.state
    placement = row.placement

    replica_by_node = dict(zip(nodes, placement.copies, strict=True))
    followers = [
        _replica_text(node, copy) for node, copy in replica_by_node.items() if copy.state not in _UNLISTED_STATES
    ]
    faulty = [_replica_text(node, copy) for node, copy in replica_by_node.items() if copy.state in FAULTY]
    outside_cluster = [f"{name} (not a node)" for name in placement.elsewhere]

    return [
        "!" if row.is_faulty else "",
        one_line(row.stream.name),
        _replica_count_text(row),
        one_line(_leader_text(row)),
        one_line(", ".join((*followers, *outside_cluster))),
        one_line(", ".join((*faulty, *outside_cluster))),
        f"{state.messages:,}" if state is not None else "",
        format_size(state.stored_bytes, is_short=True) if state is not None else "",
        row.consumers,
        one_line(_on_disk_text(row, node_count=len(nodes))),
    ]


def _leader_text(row: StreamRow) -> str:
    if leaders := ", ".join(row.stream.leaders):
        return leaders
    return "NONE" if row.placement.has_leader is False else "unknown"


def _on_disk_text(row: StreamRow, node_count: int) -> str:
    """Name the nodes that have a directory of the stream, or return "all" if every node has one."""
    nodes_with_directory = sorted(row.stream.directories)
    is_on_all_disks = nodes_with_directory and len(nodes_with_directory) == node_count
    return "all" if is_on_all_disks else ", ".join(nodes_with_directory)


def _replica_count_text(row: StreamRow) -> str:
    """Return how many replicas of a stream are available: ``2 of 3``, or ``2, memory`` if no number is expected."""
    placement = row.placement
    lost_count = sum(copy.state in {CopyState.OFFLINE, CopyState.ABSENT} for copy in placement.copies)
    available = max(0, placement.num_replicas - placement.unplaced - lost_count - len(placement.elsewhere))
    return f"{available} of {row.wanted}" if row.wanted is not None else f"{available}, memory"


_UNLISTED_STATES: Final = frozenset({CopyState.LEADER, CopyState.NONE, CopyState.UNKNOWN})


def _replica_text(name: str, copy: PlacedReplica) -> str:
    if copy.state is CopyState.LAGGING:
        return f"{name} ({copy.lag:,} behind)"
    return f"{name} ({copy.state.value.upper()})" if copy.state in FAULTY else name


def streams_json(cluster: Cluster, rows: tuple[StreamRow, ...]) -> Iterator[str]:
    """Yield the streams as JSON, in parts. Sizes are in bytes, lag is in operations, and unknown values are null.

    Only the consumers that were read are listed. A server with more than ten thousand contributes none.
    """
    nodes = [node.name for node in cluster.nodes]
    consumers_by_stream = by_key(
        ((consumer.account, consumer.stream), _consumer(consumer)) for consumer in reported_consumers(*cluster.nodes)
    )

    def with_consumers(row: StreamRow) -> dict[str, Any]:
        consumers = consumers_by_stream.get((row.stream.account, row.stream.name), [])
        return _stream_document(row, nodes) | {"consumers": consumers}

    return json_parts({"schema": SCHEMA, "nodes": nodes, "streams": []}, "streams", rows, with_consumers)


def _consumer(consumer: Consumer) -> dict[str, Any]:
    return {
        "name": consumer.name,
        "leader": consumer.leader,
        "waiting": consumer.waiting,
        "unacknowledged": consumer.unacknowledged,
        "has_client": consumer.has_client,
    }


def _stream_document(row: StreamRow, nodes: list[str]) -> dict[str, Any]:
    """Return one stream for `streams --json`, with the state of its replica on each of the ``nodes``."""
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
    """Yield a reason for each node whose streams are unknown or encrypted, and for each source that failed.

    With ``asked``, omit the nodes whose streams the user did not ask to read.
    """
    for node in cluster.nodes:
        streams = node.streams
        if isinstance(streams, Missing) and not (asked and streams.state is EvidenceState.NOT_ASKED):
            yield f"{node.name}: {streams.why}"
        elif isinstance(streams, Seen) and streams.lacking is not None and streams.lacking.reason is Reason.ENCRYPTED:
            yield f"{node.name}: {streams.lacking.why}"
    yield from cluster.unseen
