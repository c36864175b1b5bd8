"""Summary of a log, made in one pass from the oldest line, with a few counters for each complaint.

The counters show whether a complaint is ongoing. All restart when the server starts, and after a pause. Those about
quorum and buckets also restart when a quorum is reached, and those about routes when the routes reconnect.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import lru_cache
from heapq import merge
from operator import itemgetter
from typing import Any, Final, NamedTuple

from msgspec import Struct, field
from msgspec.structs import replace

from symphony_doctor.formats.logs.complaints import Concern, Tallies, Tally, concern_of, is_of_server, read_complaint
from symphony_doctor.formats.logs.history import MAX_ENTRIES, HistoryBuilder, history_lines, read_fact
from symphony_doctor.formats.logs.lines import MAX_LINE, LogClock, LogLine, last_time, owner_of, read_line
from symphony_doctor.formats.logs.messages import (
    LineKind,
    Statement,
    finder,
    last_start,
    loading_statements,
    read_message,
    route_statements,
    stored_streams,
)
from symphony_doctor.formats.patterns import lazy_pattern
from symphony_doctor.model import timing
from symphony_doctor.model.configuration import Listen
from symphony_doctor.model.log import (
    NEW_META_GROUP,
    FatalLine,
    FatalReason,
    Log,
    LogEvent,
    LogKind,
    RepeatedLine,
    StartSettings,
)
from symphony_doctor.model.log_history import EntryKind

SILENCE: Final = 300.0
"""Seconds without a matching line after which a complaint's count restarts."""

_SILENCES: Final = {LogKind.ROUTE_LOST: 3600.0, LogKind.META_LEADER: 3600.0}
"""The same for complaints that matter though they are rare."""

_SAME_LOSS_SECONDS: Final = 5.0
"""Seconds within which all connections of a route are lost for one reason."""

MAX_TEXT: Final = 300
"""Maximum characters shown of a line."""

_MAX_MASKED_CHARACTERS: Final = 16 * 1024
_MAX_EVENTS: Final = 64
_MAX_ROUTES: Final = 256
_MAX_SERVICES: Final = 32
_MAX_STREAMS_MADE_ALONE: Final = 200
_MAX_LOADING: Final = 16
_MAX_STORES: Final = 8
_MAX_NAMES: Final = 8
_MAX_STARTS: Final = 50
_MAX_LOSSES: Final = 20
_MAX_LAST_ERRORS: Final = 16
_MAX_LONG_HISTORY_ENTRIES: Final = 10_000
_IDENTIFYING_FRAGMENTS: Final = frozenset({b"Starting nats-server", b"Name:   ", b"Initiating Shutdown"})
"""Lines that are needed to tell whose log it is, even if only the history is read."""
_MIN_REPEATS: Final = 3
"""Minimum number of lines for keeping an unknown complaint."""

_MAX_REFUSED_CONNECTIONS: Final = 50
_POOL_ROUTES: Final = 2
"""Number of route connections in a pool."""
_SETTLED_SECONDS: Final = 5.0
"""Seconds after which a route counts as established. A refused route is closed at once."""
_MAX_ROUTE_LINE_BYTES: Final = 512
_MAX_SEARCHED_BYTES: Final = 8 * 1024
"""Bytes that are searched for the first services of a log, or for the time before a line."""
_MAX_SEARCHED_LINES: Final = 50
_MAX_TIME_SEARCHES: Final = 2000

_ENDED_BY_QUORUM: Final = frozenset({LogKind.QUORUM, LogKind.BUCKET})
_CONTROL: Final = lazy_pattern(r"[\x00-\x1f\x7f-\x9f\u2028\u2029\ud800-\udfff]+")


_NO_LINE: Final = LogLine("", "", None, "")


class _EventKey(NamedTuple):
    """What lines must share to be counted as one event."""

    kind: LogKind
    about: str = ""
    peer: str = ""


class _EventCounter(Struct):
    """The lines of one event so far; see ``LogEvent``. ``order`` is the number of the last one among all statements."""

    count: int = 0
    total: int = 0
    first_at: float | None = None
    last_at: float | None = None
    text: str = ""
    where: str = ""
    order: int = 0
    times: tuple[float, ...] = ()


class _OpenRoute(Struct, gc=False):
    """The line that has opened a route, with its number among all statements. Its time is parsed only on demand."""

    order: int
    line: bytes


class _ServiceState(Struct):
    """The state collected so far from the lines of one service. A dictionary without values is an ordered set."""

    server_name: str = ""
    former_names: dict[str, None] = field(default_factory=dict)
    client_port: int | None = None
    websocket_port: int | None = None
    started_with: StartSettings | None = None
    host: str = ""
    started_at: float | None = None
    quorum_at: float | None = None
    quorum_lost_at: float | None = None
    stopped: bool = False
    new_meta_group: bool = False
    runs_alone: bool = False
    ran_alone: bool = False
    first_alone: bytes | None = None
    """the lines of its first start without a cluster, empty where they were not read"""
    made_alone: dict[str, LogEvent] = field(default_factory=dict)
    stores: dict[str, None] = field(default_factory=dict)
    events: dict[_EventKey, _EventCounter] = field(default_factory=dict)
    tallies: Tallies = field(default_factory=lambda: Tallies(SILENCE))
    routes: dict[str, _OpenRoute] = field(default_factory=dict)
    loading: dict[str, None] = field(default_factory=dict)
    interrupted: tuple[float, ...] = ()
    fatal: FatalLine | None = None
    crashes: tuple[float, ...] = ()
    starts: tuple[float, ...] = ()
    history: HistoryBuilder = field(default_factory=HistoryBuilder)
    refused_connections: tuple[str, ...] = ()
    """the last few connections whose login has failed, as a line names them"""


def _notice_refusal(service: _ServiceState, connection: str, message: str) -> None:
    if connection and message.startswith("authentication error"):
        service.refused_connections = (*service.refused_connections[-_MAX_REFUSED_CONNECTIONS:], connection)


def _is_of_refused_login(service: _ServiceState, message: str) -> bool:
    """Tell whether a slow connection has only waited for its login, as for an auth callout that does not respond."""
    return any(connection in message for connection in service.refused_connections)


class LogDigest:
    """Incremental reader of one log, which may span several files. ``result`` returns the digests.

    ``mask`` takes the secrets out of a text. ``mixed`` says that lines can be of several services, each named
    before its lines. With ``only_history``, it keeps a longer history and no complaints, which is much faster. Memory
    is bounded whatever the log holds.
    """

    def __init__(
        self, path: str, mask: Callable[[str], str], *, mixed: bool = True, only_history: bool = False
    ) -> None:
        """Start an empty digest. Then call ``begin`` for each file, ``feed`` for its bytes, and at last ``result``.

        ``mask`` removes the secrets from a text. ``mixed`` means that the log can have lines of several services.
        With ``only_history``, only a longer timeline is collected, and no warnings or errors, which is much faster.
        """
        self._only_history = only_history
        self._path = path
        self._mask = mask
        self._mixed = mixed
        # the state of the whole log
        self._services: dict[str, _ServiceState] = {}
        self._first_at: float | None = None
        self._last_at: float | None = None
        self._statement_number = 0  # counts the recognised lines, to give them an order
        self._time_searches = 0  # how often the time of a line without one was searched for, which is limited
        # the position in the current file
        self._file = ""
        self._clock = LogClock()
        self._line_number = 0
        self._offset = 0
        self._partial_line = b""
        self._is_skipping_line = False  # within a line that is too long, or whose beginning was not read
        self._knows_line_numbers = True
        self._reversed_lines = 0  # the number of lines of a file whose order was reversed, or 0

    def begin(self, file: str, offset: int, clock: LogClock, *, reversed_lines: int = 0) -> None:
        """Start the next file at ``offset``, and skip a partial first line.

        ``reversed_lines`` is the file's number of lines if they arrive in reverse order.
        """
        self.end()
        self._reversed_lines = reversed_lines
        self._file = file
        self._clock = clock
        self._offset = offset
        self._line_number = 1
        self._knows_line_numbers = offset == 0
        self._is_skipping_line = offset > 0

    def feed(self, block: bytes) -> None:
        """Read the next bytes of the file. An unfinished last line waits for the next call, unless it is too long."""
        if self._is_skipping_line:
            skipped, line_break, block = block.partition(b"\n")
            self._advance(skipped + line_break)
            if not line_break:
                return
            self._is_skipping_line = False
        data = self._partial_line + block
        end_of_lines = data.rfind(b"\n") + 1
        self._partial_line = data[end_of_lines:]
        self._read_lines(data[:end_of_lines])
        if len(self._partial_line) > MAX_LINE:
            # read the start of the line, and skip its rest
            start_of_line = self._partial_line
            self._partial_line = b""
            self._is_skipping_line = True
            self._read_lines(start_of_line)

    def end(self) -> None:
        """Read the last line of a file, which may lack a newline."""
        if self._partial_line:
            rest = self._partial_line
            self._partial_line = b""
            self._read_lines(rest)

    def result(self, *, truncated: bool) -> tuple[Log, ...]:
        """Return the digest of each service in the log. Only a mixed log has several."""
        self.end()
        # headings and empty lines of a merged log belong to no service
        real_services = {
            name: service for name, service in self._services.items() if name or service.events or service.server_name
        }
        services = real_services or self._services
        return tuple(self._build_log(name, service, truncated=truncated) for name, service in services.items())

    def _advance(self, data: bytes) -> None:
        self._line_number += 0 if self._only_history else data.count(b"\n")
        self._offset += len(data)

    def _read_lines(self, data: bytes) -> None:
        if not data:
            return
        self._notice_services(data)
        self._read_history(data)
        if not self._only_history:
            self._read_state(data)
        self._last_at = last_time(data, self._clock) or self._last_at
        self._advance(data)

    def _read_history(self, data: bytes) -> None:
        """Add the lines that matter for the timeline to the histories of their services."""
        for line_start, raw, fragment in history_lines(data):
            line = read_line(raw, self._clock)
            # With `only_history`, no other pass reads the lines that say which server wrote the log, so apply them
            # here.
            if self._only_history and fragment in _IDENTIFYING_FRAGMENTS:
                self._read_matching_line(data, line_start, raw, self._file)
            # Skip a line without a time, such as a panic. The time of the line before it is no substitute: it can be
            # hours old.
            if line.at is None:
                continue
            fact = read_fact(line.message)
            if fact is not None:
                # journald reports suppressed lines afterwards, so they are missing since the line before
                since = self._time_before(data, line_start) if fact.kind is EntryKind.SUPPRESSED else None
                self._service(line).history.add(fact, line.at, since)

    def _time_before(self, data: bytes, offset: int) -> float | None:
        """Return the last timestamp in the lines shortly before an offset; ``None`` if they have none."""
        return last_time(data[max(0, offset - _MAX_SEARCHED_BYTES) : offset], self._clock)

    def _read_state(self, data: bytes) -> None:
        """Update the services from the lines that have a known text, a warning or an error.

        Lines on routes and on the loading of streams can flood a log, so separate, faster searches find these
        frequent statements. The loop merges both kinds of lines by their offsets, so that all are applied in the
        order of the file.
        """
        frequent_statements = merge(
            route_statements(data), loading_statements(data, mixed=self._mixed), key=itemgetter(0)
        )
        no_more_statements = len(data), None
        offset, statement = next(frequent_statements, no_more_statements)
        for fragment_offset, line_start, raw, where in self._matching_lines(data):
            while statement is not None and offset < fragment_offset:
                self._track_route_or_loading(data, offset, statement)
                offset, statement = next(frequent_statements, no_more_statements)
            self._read_matching_line(data, line_start, raw, where)
        while statement is not None:  # the frequent statements after the last other line
            self._track_route_or_loading(data, offset, statement)
            offset, statement = next(frequent_statements, no_more_statements)

    def _matching_lines(self, data: bytes) -> Iterator[tuple[int, int, bytes, str]]:
        """Yield each line that contains a fragment: a piece of text by which an interesting line is recognised.

        Each item has the offset of the fragment, the offset of the line, the line, and its location for the report.
        """
        fragments = finder(data)  # a regular expression for the fragments; None if the data has none
        if fragments is None:
            return
        line_number = self._line_number
        line_start = line_end = 0
        while fragment := fragments.search(data, line_end):
            previous_start = line_start
            line_start = data.rfind(b"\n", 0, fragment.start()) + 1
            line_end = data.find(b"\n", fragment.end())
            if line_end < 0:
                line_end = len(data)
            line_number += data.count(b"\n", previous_start, line_start)
            yield fragment.start(), line_start, data[line_start:line_end], self._where(line_number, line_start)

    def _where(self, line_number: int, line_start: int) -> str:
        """Return the place of a line for display: its number, or its offset if the start of the file was not read."""
        if not self._knows_line_numbers:
            return f"{self._file}, byte {self._offset + line_start}"
        if self._reversed_lines:
            line_number = self._reversed_lines - line_number + 1
        return f"{self._file}:{line_number}"

    def _notice_services(self, data: bytes) -> None:
        """Find the services and the first timestamp in the first lines, even if these lines state nothing else."""
        if self._first_at is not None and self._services:
            return
        for raw in _first_lines(data):
            line = read_line(raw, self._clock)
            if self._first_at is None:
                self._first_at = line.at
            self._service(line)  # this registers a new service
            if line.at is not None and not self._mixed:
                return  # this log has only one service, and its first time is known

    def _service(self, line: LogLine) -> _ServiceState:
        """Return the state of a line's service, and register a new one. Beyond the limit, it is a throwaway."""
        name = owner_of(line) if self._mixed else ""
        service = self._services.get(name)
        if service is None:
            if len(self._services) >= _MAX_SERVICES:
                return _ServiceState()
            max_entries = _MAX_LONG_HISTORY_ENTRIES if self._only_history else MAX_ENTRIES
            service = self._services[name] = _ServiceState(history=HistoryBuilder(max_entries))
        service.host = line.host or service.host
        return service

    def _read_matching_line(self, data: bytes, line_start: int, raw: bytes, where: str) -> None:
        """Apply the line ``raw``, which begins at ``line_start`` in ``data``, to the state of its service.

        A known line is either a change of the server's state (``LineKind``), such as a start or a fatal error, or a
        complaint (``LogKind``), which is counted. ``where`` is its location for the report.
        """
        line = read_line(raw, self._clock)
        statement = read_message(line.message)
        if statement is None:
            self._count_unknown_complaint(line, where)
            return
        service = self._service(line)
        kind = statement.kind
        if kind is LogKind.STALLED and _is_of_refused_login(service, line.message):
            return  # the connection has waited for its login, so the server was not stalled
        self._statement_number += 1
        logged_at = self._update_time(line, data, line_start)
        if kind is LineKind.FATAL:
            reason = FatalReason(statement.peer)  # a fatal line has its reason in the field of the peer
            service.fatal = FatalLine(reason, self._shown_text(statement.about), where, logged_at)
        elif isinstance(kind, LineKind):
            _apply_state_change(service, statement, logged_at)
            if kind is LineKind.READY:
                self._track_streams_made_alone(service, data, line_start, logged_at, where)
            if kind is LineKind.META_LEADER:  # also counted, because frequent elections are a fault
                self._count_event(service, _EventKey(LogKind.META_LEADER), logged_at, line.message, where)
        else:
            key = _EventKey(kind, statement.about, statement.peer)
            self._count_known_complaint(service, key, logged_at, line.message, where)

    def _update_time(self, line: LogLine, data: bytes, line_start: int) -> float | None:
        """Advance the log's time to that of a line, and return it. A line without a time borrows an earlier one."""
        logged_at = line.at
        if logged_at is None and self._time_searches < _MAX_TIME_SEARCHES:
            self._time_searches += 1
            logged_at = self._time_before(data, line_start)
        if logged_at is not None:
            self._last_at = logged_at
        return self._last_at

    def _count_unknown_complaint(self, line: LogLine, where: str) -> None:
        """Count a line that is not in the table of messages, if it is a warning or an error."""
        complaint = read_complaint(line.message)
        if complaint is None:
            return
        connection, message = complaint
        service = self._service(line)
        # use only this line's timestamp: a borrowed one would make old lines look recent
        service.tallies.add(connection, message, line.at, where, is_of_server=is_of_server(line))
        _notice_refusal(service, connection, message)

    def _count_known_complaint(
        self, service: _ServiceState, key: _EventKey, logged_at: float | None, text: str, where: str
    ) -> None:
        """Count a complaint from the table of messages. A refused reload and a deleted stream need extra care."""
        if key.kind is LogKind.RELOAD:
            _forget_reloads(service)
            # keep only the reason: the rest of the line can contain passwords
            text = f"Failed to reload server configuration: {key.about}"
        elif key.kind is LogKind.STREAM_DELETED and (service.new_meta_group or service.ran_alone):
            # note the cause: the meta group cannot know the stream
            key = key._replace(peer=NEW_META_GROUP)
        self._count_event(service, key, logged_at, text, where)

    def _track_streams_made_alone(
        self, service: _ServiceState, data: bytes, ready_offset: int, logged_at: float | None, where: str
    ) -> None:
        """Record the streams that were created while a server ran without its cluster. Call this when it is ready.

        Back in the cluster, the server deletes these streams, sometimes without a log line. But each start logs the
        streams that it loads. So the lines of the first start without the cluster are remembered, and compared with
        those of the next start in the cluster. ``ready_offset`` is that of the line "Server is ready" in ``data``.
        """
        # None while the server has not left its cluster; empty if it has, but the lines of that start are unknown
        first_start_alone = service.first_alone
        if service.runs_alone:
            if first_start_alone is None:
                service.first_alone = self._lines_of_start(data, ready_offset) or b""
            return
        service.first_alone = None  # the server is in its cluster
        if not first_start_alone:
            return
        this_start = self._lines_of_start(data, ready_offset)
        # A new meta group knows none of the streams, so it deletes them all, and not only those created outside the
        # cluster.
        if this_start is None or service.new_meta_group:
            return
        new_streams = sorted(stored_streams(this_start) - stored_streams(first_start_alone))
        self._record_streams_made_alone(service, new_streams, logged_at, where)

    def _lines_of_start(self, data: bytes, ready_offset: int) -> bytes | None:
        """Return the lines from a server's start to its line "Server is ready"; ``None`` if they are unknown.

        In a log that mixes several servers, the lines of one start cannot be identified.
        """
        return last_start(data, ready_offset) if len(self._services) == 1 else None

    def _record_streams_made_alone(
        self, service: _ServiceState, new_streams: list[str], logged_at: float | None, where: str
    ) -> None:
        """Record a deletion for each stream that a server created without its cluster, up to a maximum number."""
        for stream in new_streams[: _MAX_STREAMS_MADE_ALONE - len(service.made_alone)]:
            name = self._shown_text(stream)
            text = f"'{name}' was created while the server ran without its cluster"
            service.made_alone[name] = LogEvent(
                LogKind.STREAM_DELETED,
                about=name,
                peer=NEW_META_GROUP,  # for a deletion, this field has the cause: a meta group that lacks the stream
                count=1,
                total=1,
                first_at=logged_at,
                last_at=logged_at,
                text=text,
                where=where,
            )

    def _track_route_or_loading(self, data: bytes, offset: int, statement: Statement) -> None:
        """Update a service's open routes, or the streams that it is loading, from the line at an offset.

        Both collections are bounded, and drop their oldest entry when they are full.
        """
        line_start = data.rfind(b"\n", 0, offset) + 1
        line_end = data.find(b"\n", offset)
        raw = data[line_start:line_end] if line_end >= 0 else data[line_start:]
        # parsing is slow, and only a mixed log needs it to find the service
        line = read_line(raw, self._clock) if self._mixed else _NO_LINE
        service = self._service(line)
        stream_or_route = statement.about
        if statement.kind is LineKind.LOADING:
            service.loading[stream_or_route] = None
            if len(service.loading) > _MAX_LOADING:
                _drop_oldest(service.loading)
        elif statement.kind is LineKind.LOADED:
            service.loading.pop(stream_or_route, None)
        elif statement.kind is LineKind.ROUTE_CLOSED:
            self._statement_number += 1
            service.routes.pop(stream_or_route, None)
        else:  # a route was opened, so the server runs
            self._statement_number += 1
            if len(service.routes) >= _MAX_ROUTES:
                _drop_oldest(service.routes)
            service.routes[stream_or_route] = _OpenRoute(self._statement_number, raw[:_MAX_ROUTE_LINE_BYTES])
            service.stopped = False

    def _count_event(
        self, service: _ServiceState, key: _EventKey, logged_at: float | None, text: str, where: str
    ) -> None:
        """Count a line for its event, and remember it as the event's last line. An event sums up equal lines.

        ``total`` counts all its lines, and ``count`` those of the present episode, which is a series of lines
        without a long pause. For a route error, a new episode also begins when the routes have reconnected since its
        last line.

        The lines about one lost route count only once. The times of the latest such losses are kept.
        """
        event = _counter_for(service, key)
        pause = logged_at - event.last_at if logged_at is not None and event.last_at is not None else 0.0
        max_pause = _SILENCES.get(key.kind, SILENCE)
        is_long_pause = pause > max_pause
        if is_long_pause or (key.kind is LogKind.ROUTE and self._have_routes_recovered(service, event, logged_at)):
            event.count = 0
        _extend_episode(event, logged_at)
        # a route has several connections, and each logs the same loss
        is_same_loss = key.kind is LogKind.ROUTE_LOST and event.count > 0 and pause <= _SAME_LOSS_SECONDS
        if not is_same_loss:
            event.count += 1
            event.total += 1
            if key.kind is LogKind.ROUTE_LOST and logged_at is not None:
                event.times = (*event.times, logged_at)[-_MAX_LOSSES:]
        event.text = text
        event.where = where
        event.order = self._statement_number

    def _have_routes_recovered(self, service: _ServiceState, event: _EventCounter, now: float | None) -> bool:
        """Tell whether a pool of routes was opened after an event's last line, and has stayed open for some seconds."""
        if now is None:
            return False
        later_routes = [route for route in service.routes.values() if route.order > event.order]
        opening_times = [_opened_at(route.line, self._clock) for route in later_routes]
        settled_count = sum(
            opened_at is not None and now - opened_at >= _SETTLED_SECONDS for opened_at in opening_times
        )
        return settled_count >= _POOL_ROUTES

    def _build_log(self, name: str, service: _ServiceState, *, truncated: bool) -> Log:
        """Return the collected state of one service as a ``Log``, with the texts from the log masked and truncated."""
        written_at = self._clock.written_at // 1 or None  # in whole seconds
        return Log(
            path=self._path,
            service=name,
            server_name=self._shown_text(service.server_name),
            former_names=tuple(map(self._shown_text, service.former_names)),
            host=self._shown_text(service.host),
            first_at=self._first_at,
            last_at=self._last_at,
            started_at=service.started_at,
            quorum_at=service.quorum_at,
            quorum_lost_at=service.quorum_lost_at,
            stopped=service.stopped,
            truncated=truncated,
            events=tuple(self._events_since_start(service)),
            store_directories=tuple(service.stores),
            client_port=service.client_port,
            websocket_port=service.websocket_port,
            started_with=service.started_with,
            fatal=service.fatal,
            crashes=service.crashes,
            starts=service.starts,
            made_alone=tuple(service.made_alone.values()),
            loading=tuple(map(self._shown_text, service.loading)),
            interrupted=service.interrupted,
            repeated=tuple(
                self._repeated_line(concern, tally)
                for concern, tally in service.tallies.by_concern.items()
                if tally.count >= _MIN_REPEATS
            ),
            last_errors=self._last_errors(service.tallies),
            routed_at=self._routed_at(service),
            history=replace(service.history.result(self._shown_text), written_at=written_at),
        )

    def _events_since_start(self, service: _ServiceState) -> Iterator[LogEvent]:
        """Yield the counted events of a service, sorted by kind and subject, with their texts masked."""
        for key, event in sorted(service.events.items()):
            if not event.text:
                continue  # a restart has reset the event, and no line has come since
            yield LogEvent(
                kind=key.kind,
                about=self._shown_text(key.about),
                peer=self._shown_text(key.peer),
                count=event.count,
                total=event.total,
                first_at=event.first_at,
                last_at=event.last_at,
                text=self._shown_text(event.text),
                where=event.where,
                # the open routes that were opened after the event's last line
                routes_since=sum(route.order > event.order for route in service.routes.values()),
                times=event.times,
            )

    def _last_errors(self, tallies: Tallies) -> tuple[RepeatedLine, ...]:
        rare = [concern for concern, tally in tallies.by_concern.items() if tally.count < _MIN_REPEATS]
        latest = [concern for concern in rare if not concern.is_routine][-_MAX_LAST_ERRORS:]
        return tuple(self._repeated_line(concern, tallies.by_concern[concern]) for concern in latest)

    def _repeated_line(self, concern: Concern, tally: Tally) -> RepeatedLine:
        """Return the count of an unknown warning or error as a ``RepeatedLine``, with its texts masked and truncated.

        ``concern`` has what the lines have in common: their words without names and numbers, and the objects that
        they name. ``tally`` has their count, their times and an example.
        """
        message = self._shown_text(tally.message)
        return RepeatedLine(
            # made again from the masked message: in `concern.pattern`, a secret lacks the context that reveals it
            pattern=concern_of(self._masked_text(tally.message)).pattern,
            account=self._shown_text(concern.account),
            stream=self._shown_text(concern.stream),
            raft_group=concern.raft_group,
            count=tally.count,
            first_at=tally.first_at,
            times=tally.times,
            text=f"{self._shown_text(tally.connection)} {message}".lstrip(),
            message=message,
            where=tally.where,
            is_routine=concern.is_routine,
            is_refusal=concern.is_refusal,
            is_of_server=tally.is_of_server,
        )

    def _routed_at(self, service: _ServiceState) -> float | None:
        """Return when the last pool of routes was opened. One connection alone can be a health check."""
        lines = [route.line for route in service.routes.values()]
        return read_line(lines[-_POOL_ROUTES], self._clock).at if len(lines) >= _POOL_ROUTES else None

    def _shown_text(self, text: str) -> str:
        """Mask a text, then truncate it. A truncated secret would not be recognised."""
        masked = self._masked_text(text)
        return masked if len(masked) <= MAX_TEXT else f"{masked[: MAX_TEXT - 1]}…"

    def _masked_text(self, text: str) -> str:
        if len(text) > _MAX_MASKED_CHARACTERS:
            text = text[:_MAX_MASKED_CHARACTERS].rpartition(" ")[0]
        masked = self._mask(text)
        return (masked if masked.isprintable() else _CONTROL.sub(" ", masked)).strip()


@lru_cache(maxsize=4 * _MAX_ROUTES)
def _opened_at(line: bytes, clock: LogClock) -> float | None:
    """Return the time of the line on a new route. While routes are refused, each complaint asks for many of them."""
    return read_line(line, clock).at


def _counter_for(service: _ServiceState, key: _EventKey) -> _EventCounter:
    """Return the counter of an event, and add a new one if necessary.

    The events of one kind, or of one named message, form a group with a limit. Beyond it, they share one counter.
    """
    if key not in service.events:
        is_named_message = key.kind is LogKind.OTHER
        group = [other for other in service.events if other.kind is key.kind]
        if is_named_message:
            group = [other for other in group if other.about == key.about]
        if len(group) >= _MAX_EVENTS:
            key = _EventKey(key.kind, key.about if is_named_message else "")
    return service.events.setdefault(key, _EventCounter())


def _extend_episode(event: _EventCounter, logged_at: float | None) -> None:
    """Extend an event's span of time to a line. If its count is 0, a new span begins."""
    if event.count == 0:
        event.first_at = logged_at
        event.last_at = logged_at
        event.times = ()
    elif logged_at is not None:
        # mixed sources are not quite in the order of their times
        event.first_at = logged_at if event.first_at is None else min(event.first_at, logged_at)
        event.last_at = logged_at if event.last_at is None else max(event.last_at, logged_at)


def _apply_state_change(service: _ServiceState, statement: Statement, logged_at: float | None) -> None:
    """Update a service from a line on the life of its server: start, readiness, quorum, reload or stop."""
    match statement.kind:
        case LineKind.STARTED:
            _begin_run(service, logged_at)
        case LineKind.NAMED:
            _note_name(service, statement.about)
        case LineKind.STOPPED:
            service.stopped = True
        case LineKind.READY:  # the start has succeeded, so earlier failures to start are over
            service.fatal = None
            service.loading.clear()
            service.interrupted = ()
        case LineKind.QUORUM | LineKind.META_LEADER:
            _note_quorum(service, logged_at)
        case LineKind.RELOADED:
            _forget_reloads(service)
            _note_start_settings(service, reloaded_at=logged_at, reloaded_digest=statement.peer)
        case LineKind.LEADERLESS:
            service.quorum_lost_at = logged_at
        case _:
            _note_setup(service, statement)


def _note_quorum(service: _ServiceState, reached_at: float | None) -> None:
    """Record that a server runs and has a quorum, and restart the counts of the complaints that this ends."""
    service.fatal = None
    service.quorum_at = reached_at
    service.quorum_lost_at = None
    service.stopped = False
    for key, event in service.events.items():
        if key.kind in _ENDED_BY_QUORUM:
            event.count = 0
            event.first_at = None


def _drop_oldest(entries: dict[str, Any]) -> None:
    oldest_key = next(iter(entries))
    del entries[oldest_key]


def _begin_run(service: _ServiceState, started_at: float | None) -> None:
    """Record a start of the server, and forget the state of its previous run."""
    if started_at is not None:
        _note_start_time(service, started_at)
    # `runs_alone`: the present run has no cluster. `ran_alone`: an earlier run had none, and the streams that it
    # created still exist. They remain until the server's orphan cleanup has deleted them.
    service.ran_alone = service.runs_alone or (service.ran_alone and not _has_cleaned_up(service))
    service.runs_alone = False
    # a restart resets the complaints, but does not undo the deletion of a stream
    service.events = {
        key: event if key.kind is LogKind.STREAM_DELETED else _EventCounter(total=event.total)
        for key, event in service.events.items()
    }
    earlier_settings = service.started_with or StartSettings()
    # the new run logs its settings again; the directories of the resolver stay, to show a change
    service.started_with = StartSettings(
        resolver_directory=earlier_settings.resolver_directory,
        former_resolver_directory=earlier_settings.former_resolver_directory,
        config_file="",
    )
    service.routes.clear()
    service.tallies.by_concern.clear()
    service.loading.clear()
    service.started_at = started_at
    service.quorum_at = None
    service.quorum_lost_at = None
    service.stopped = False
    # a fatal error counts until the server is ready
    if service.fatal is not None:
        service.fatal = replace(service.fatal, is_starting=True)


def _note_start_time(service: _ServiceState, started_at: float) -> None:
    """Add a start to the latest starts, and note if the previous run has crashed, or ended while it loaded streams."""
    # copies of a log repeat the same start, so only a later time is a new one
    follows_earlier_run = service.started_at is not None and started_at > service.started_at
    if follows_earlier_run and not service.stopped:
        service.crashes = (*service.crashes, started_at)[-_MAX_STARTS:]
    if service.loading:
        service.interrupted = (*service.interrupted, started_at)[-_MAX_STARTS:]
    if started_at > max(service.starts, default=0.0):
        service.starts = (*service.starts, started_at)[-_MAX_STARTS:]


def _has_cleaned_up(service: _ServiceState) -> bool:
    """Tell whether the last run had a meta leader within 30 s, in time for its deletion of orphaned streams."""
    return (
        service.started_at is not None
        and service.quorum_at is not None
        and service.quorum_at - service.started_at < timing.ORPHAN_CLEANUP
    )


def _forget_reloads(service: _ServiceState) -> None:
    """Drop earlier refused reloads: only the last reload shows which configuration is loaded."""
    for key in [key for key in service.events if key.kind is LogKind.RELOAD]:
        del service.events[key]


def _note_name(service: _ServiceState, name: str) -> None:
    if service.server_name and len(service.former_names) < _MAX_NAMES:
        service.former_names[service.server_name] = None
    service.server_name = name


def _note_listener(service: _ServiceState, name: str, address: str) -> int:
    """Record the ``host:port`` of a listener under its name in ``StartSettings``, and return the port."""
    host, _, port = address.rpartition(":")
    _note_start_settings(service, **{name: Listen(host.strip("[]"), int(port), "the log")})
    return int(port)


def _note_start_settings(service: _ServiceState, **settings: object) -> None:
    if service.started_with is not None:
        service.started_with = replace(service.started_with, **settings)


def _note_resolver(service: _ServiceState, directory: str) -> None:
    started = service.started_with
    if started is not None and started.resolver_directory != directory:
        service.started_with = replace(
            started, resolver_directory=directory, former_resolver_directory=started.resolver_directory
        )


def _note_setup(service: _ServiceState, statement: Statement) -> None:
    """Record the ports and the store of a starting server, and whether the server is in a meta group."""
    match statement.kind:
        case LineKind.CLIENT_PORT:
            service.client_port = _note_listener(service, "client", statement.about)
        case LineKind.WEBSOCKET_PORT:
            service.websocket_port = _note_listener(service, "websocket", statement.about)
        case LineKind.ROUTE_PORT:
            _note_listener(service, "route", statement.about)
        case LineKind.RESOLVER:
            _note_resolver(service, statement.about)
        case LineKind.STORE:
            # JetStream starts. The server counts as alone until a line about its meta group follows.
            service.runs_alone = True
            _note_store(service, statement.about)
            _note_start_settings(service, store=statement.about)
        case LineKind.CONFIG_FILE:
            _note_start_settings(service, config_file=statement.about, digest=statement.peer)
        case LineKind.NEW_META_GROUP:
            service.new_meta_group = True
            service.runs_alone = False
        case LineKind.KNOWN_META_GROUP:
            service.new_meta_group = False
            service.runs_alone = False
        case _:
            pass


def _note_store(service: _ServiceState, directory: str) -> None:
    """Record a store directory as the latest one of a service, and forget the oldest if there are too many."""
    service.stores.pop(directory, None)
    service.stores[directory] = None
    if len(service.stores) > _MAX_STORES:
        _drop_oldest(service.stores)


def _first_lines(data: bytes) -> list[bytes]:
    """Return the first whole lines of a log. A truncated JSON line would have no readable service name.

    For data without any line, return one empty line, so that an empty log still has a service.
    """
    beginning, _, _ = data[:_MAX_SEARCHED_BYTES].rpartition(b"\n")
    if not beginning:
        beginning, _, _ = data[:MAX_LINE].partition(b"\n")
    return beginning.splitlines()[:_MAX_SEARCHED_LINES] or [b""]
