"""Summary of a log, made in one pass from the oldest line, with a few counters for each complaint.

The counters show whether a complaint is ongoing. All restart when the server starts, and after a pause. Those about
quorum and buckets also restart when a quorum is reached, and those about routes when the routes reconnect.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import lru_cache
from heapq import merge
from operator import itemgetter
from typing import Final

from msgspec import Struct, field
from msgspec.structs import replace

from symphony_doctor.formats.logs.complaints import Concern, Tallies, Tally, concern_of, read_complaint
from symphony_doctor.formats.logs.history import MAX_ENTRIES, HistoryBuilder, history_lines, read_fact
from symphony_doctor.formats.logs.lines import MAX_LINE, Clock, LogLine, last_time, owner_of, read_line
from symphony_doctor.formats.logs.messages import (
    LineKind,
    Statement,
    finder,
    last_start,
    loading_marks,
    read_message,
    route_marks,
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

_AT_ONCE: Final = 5.0
"""Seconds within which all connections of a route are lost for one reason."""

MAX_TEXT: Final = 300
"""Maximum characters shown of a line."""

_MAX_MASKED: Final = 16 * 1024
_MAX_EVENTS: Final = 64
_MAX_ROUTES: Final = 256
_MAX_SERVICES: Final = 32
_MAX_ALONE: Final = 200
_MAX_LOADING: Final = 16
_MAX_STORES: Final = 8
_MAX_NAMES: Final = 8
_MAX_STARTS: Final = 50
_MAX_LOSSES: Final = 20
_MAX_LAST_ERRORS: Final = 16
_LONG_HISTORY: Final = 10_000
_IDENTIFYING: Final = frozenset({b"Starting nats-server", b"Name:   ", b"Initiating Shutdown"})
_REPEATS: Final = 3
"""Minimum number of lines for keeping an unknown complaint."""

_MAX_REFUSED_CONNECTIONS: Final = 50
_POOL: Final = 2
"""Number of route connections in a pool."""
_SETTLED: Final = 5.0
"""Seconds after which a route counts as established. A refused route is closed at once."""
_START: Final = 512
_END: Final = 8 * 1024
_END_LINES: Final = 50
_LOOKS_BACK: Final = 2000

_ENDED_BY_QUORUM: Final = frozenset({LogKind.QUORUM, LogKind.BUCKET})
_CONTROL: Final = lazy_pattern(r"[\x00-\x1f\x7f-\x9f\u2028\u2029\ud800-\udfff]+")


_NO_LINE: Final = LogLine("", "", None, "")


class _Event(Struct):
    count: int = 0
    total: int = 0
    first_at: float | None = None
    last_at: float | None = None
    text: str = ""
    where: str = ""
    order: int = 0
    times: tuple[float, ...] = ()


class _Service(Struct):
    """The state collected so far from the lines of one service."""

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
    events: dict[tuple[LogKind, str, str], _Event] = field(default_factory=dict)
    tallies: Tallies = field(default_factory=lambda: Tallies(SILENCE))
    routes: dict[str, tuple[int, bytes]] = field(default_factory=dict)
    loading: dict[str, None] = field(default_factory=dict)
    interrupted: tuple[float, ...] = ()
    fatal: FatalLine | None = None
    crashes: tuple[float, ...] = ()
    starts: tuple[float, ...] = ()
    history: HistoryBuilder = field(default_factory=HistoryBuilder)
    refused_connections: tuple[str, ...] = ()
    """the last few connections whose login has failed, as a line names them"""


def _notice_refusal(service: _Service, connection: str, message: str) -> None:
    if connection and message.startswith("authentication error"):
        service.refused_connections = (*service.refused_connections[-_MAX_REFUSED_CONNECTIONS:], connection)


def _is_of_refused_login(service: _Service, message: str) -> bool:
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
        self._only_history = only_history
        self._path = path
        self._mask = mask
        self._mixed = mixed
        self._services: dict[str, _Service] = {}
        self._first_at: float | None = None
        self._at: float | None = None
        self._order = 0
        self._looks_back = 0
        self._file = ""
        self._clock = Clock()
        self._line = 0
        self._offset = 0
        self._carry = b""
        self._skipping = False
        self._from_start = True
        self._reversed_lines = 0

    def begin(self, file: str, offset: int, clock: Clock, *, reversed_lines: int = 0) -> None:
        """Start the next file at ``offset``, and skip a partial first line.

        ``reversed_lines`` is the file's number of lines if they arrive in reverse order.
        """
        self.end()
        self._reversed_lines = reversed_lines
        self._file = file
        self._clock = clock
        self._offset = offset
        self._line = 1
        self._from_start = offset == 0
        self._skipping = offset > 0

    def feed(self, block: bytes) -> None:
        """Read the next bytes."""
        if self._skipping:
            end = block.find(b"\n") + 1
            self._advance(block[:end] if end else block)
            if not end:
                return
            self._skipping = False
            block = block[end:]
        data = self._carry + block
        cut = data.rfind(b"\n") + 1
        self._carry = data[cut:]
        self._read(data[:cut])
        if len(self._carry) > MAX_LINE:
            long = self._carry
            self._carry = b""
            self._skipping = True
            self._read(long)

    def end(self) -> None:
        """Read the last line of a file, which may lack a newline."""
        if self._carry:
            rest = self._carry
            self._carry = b""
            self._read(rest)

    def result(self, *, truncated: bool) -> tuple[Log, ...]:
        """Return the digest of each service in the log. Only a mixed log has several."""
        self.end()
        # headings and empty lines of a merged log belong to no service
        services = {name: each for name, each in self._services.items() if name or each.events or each.server_name}
        return tuple(
            self._log(name, service, truncated=truncated) for name, service in (services or self._services).items()
        )

    def _advance(self, data: bytes) -> None:
        self._line += 0 if self._only_history else data.count(b"\n")
        self._offset += len(data)

    def _read(self, data: bytes) -> None:
        if not data:
            return
        self._notice_services(data)
        self._read_history(data)
        if not self._only_history:
            self._read_state(data)
        self._at = last_time(data, self._clock) or self._at
        self._advance(data)

    def _read_history(self, data: bytes) -> None:
        for begin, raw, fragment in history_lines(data):
            line = read_line(raw, self._clock)
            if self._only_history and fragment in _IDENTIFYING:
                self._hit(data, begin, raw, self._file)
            # a panic has no time of its own, and that of the line before it can be hours old
            if line.at is not None and (fact := read_fact(line.message)) is not None:
                before = data[max(0, begin - _END) : begin] if fact.kind is EntryKind.SUPPRESSED else b""
                self._service(line).history.add(fact, line.at, last_time(before, self._clock))

    def _read_state(self, data: bytes) -> None:
        at = counted = 0
        line = self._line
        find = finder(data)
        marks = merge(route_marks(data), loading_marks(data, mixed=self._mixed), key=itemgetter(0))
        mark = next(marks, None)
        while find is not None and (hit := find.search(data, at)) is not None:
            while mark is not None and mark[0] < hit.start():
                self._mark_line(data, *mark)
                mark = next(marks, None)
            begin = data.rfind(b"\n", 0, hit.start()) + 1
            end = data.find(b"\n", hit.end())
            end = len(data) if end < 0 else end
            line += data.count(b"\n", counted, begin)
            counted = begin
            shown = self._reversed_lines - line + 1 if self._reversed_lines else line
            where = f"{self._file}:{shown}" if self._from_start else f"{self._file}, byte {self._offset + begin}"
            self._hit(data, begin, data[begin:end], where)
            at = end
        while mark is not None:
            self._mark_line(data, *mark)
            mark = next(marks, None)

    def _notice_services(self, data: bytes) -> None:
        """Find the services and the first timestamp in the first lines."""
        if self._first_at is not None and self._services:
            return
        # a truncated JSON line has no readable service name
        whole = data[:_END].rpartition(b"\n")[0] or data[:MAX_LINE].partition(b"\n")[0]
        for line in whole.splitlines()[:_END_LINES] or [b""]:
            read = read_line(line, self._clock)
            if self._first_at is None:
                self._first_at = read.at
            self._service(read)
            if read.at is not None and not self._mixed:
                return

    def _service(self, line: LogLine) -> _Service:
        name = owner_of(line) if self._mixed else ""
        service = self._services.get(name)
        if service is None:
            if len(self._services) >= _MAX_SERVICES:
                return _Service()
            most = _LONG_HISTORY if self._only_history else MAX_ENTRIES
            service = self._services[name] = _Service(history=HistoryBuilder(most))
        service.host = line.host or service.host
        return service

    def _hit(self, data: bytes, begin: int, raw: bytes, where: str) -> None:
        line = read_line(raw, self._clock)
        statement = read_message(line.message)
        if statement is None:
            if complaint := read_complaint(line.message):
                # use only this line's timestamp: a borrowed one would make old lines look recent
                self._service(line).tallies.add(*complaint, line.at, where)
                _notice_refusal(self._service(line), *complaint)
            return
        if statement.kind is LogKind.STALLED and _is_of_refused_login(self._service(line), line.message):
            return
        self._order += 1
        at = line.at
        if at is None and self._looks_back < _LOOKS_BACK:
            self._looks_back += 1
            at = last_time(data[max(0, begin - _END) : begin], self._clock)
        self._at = at = at if at is not None else self._at
        service = self._service(line)
        kind = statement.kind
        if statement.kind is LineKind.FATAL:
            service.fatal = FatalLine(FatalReason(statement.peer), self._shown(statement.about), where, at)
        elif isinstance(kind, LineKind):
            self._mark(service, statement, at)
            if statement.kind is LineKind.READY and (service.runs_alone or service.first_alone is not None):
                # among the lines of several servers, those of one start cannot be identified
                self._mark_alone(service, last_start(data, begin) if len(self._services) == 1 else None, at, where)
            if statement.kind is LineKind.META_LEADER:
                self._complain(service, (LogKind.META_LEADER, "", ""), at, line.message, where)
        else:
            text = line.message
            if kind is LogKind.RELOAD:
                _forget_reloads(service)
                text = f"Failed to reload server configuration: {statement.about}"
            is_new = kind is LogKind.STREAM_DELETED and (service.new_meta_group or service.ran_alone)
            peer = NEW_META_GROUP if is_new else statement.peer
            self._complain(service, (kind, statement.about, peer), at, text, where)

    def _mark(self, service: _Service, statement: Statement, at: float | None) -> None:
        match statement.kind:
            case LineKind.STARTED:
                _begin_run(service, at)
            case LineKind.NAMED:
                _name(service, statement.about)
            case LineKind.STOPPED:
                service.stopped = True
            case LineKind.READY:
                service.fatal = None
                service.loading.clear()
                service.interrupted = ()
            case LineKind.QUORUM | LineKind.META_LEADER:
                service.fatal = None
                service.quorum_at = at
                service.quorum_lost_at = None
                service.stopped = False
                for key, event in service.events.items():
                    if key[0] in _ENDED_BY_QUORUM:
                        event.count = 0
                        event.first_at = None
            case LineKind.RELOADED:
                _forget_reloads(service)
            case LineKind.LEADERLESS:
                service.quorum_lost_at = at
            case _:
                _mark_setup(service, statement)

    def _mark_alone(self, service: _Service, start: bytes | None, at: float | None, where: str) -> None:
        """Compare the streams that a server had when it left its cluster with those that it has when it returns."""
        if service.runs_alone:
            service.first_alone = (start or b"") if service.first_alone is None else service.first_alone
            return
        before = service.first_alone
        service.first_alone = None
        if not before or start is None or service.new_meta_group:
            return
        for stream in sorted(stored_streams(start) - stored_streams(before))[: _MAX_ALONE - len(service.made_alone)]:
            about = self._shown(stream)
            text = f"'{about}' was created while the server ran without its cluster"
            service.made_alone[about] = LogEvent(
                LogKind.STREAM_DELETED, about, NEW_META_GROUP, 1, 1, at, at, text, where
            )

    def _mark_line(self, data: bytes, at: int, statement: Statement) -> None:
        begin = data.rfind(b"\n", 0, at) + 1
        end = data.find(b"\n", at)
        line = data[begin : end if end >= 0 else len(data)]
        service = self._service(read_line(line, self._clock) if self._mixed else _NO_LINE)
        if statement.kind is LineKind.LOADED:
            service.loading.pop(statement.about, None)
            return
        if statement.kind is LineKind.LOADING:
            service.loading[statement.about] = None
            if len(service.loading) > _MAX_LOADING:
                del service.loading[next(iter(service.loading))]
            return
        self._order += 1
        if statement.kind is LineKind.ROUTE_CLOSED:
            service.routes.pop(statement.about, None)
            return
        if len(service.routes) >= _MAX_ROUTES:
            service.routes.pop(next(iter(service.routes)))
        service.routes[statement.about] = self._order, line[:_START]
        service.stopped = False

    def _complain(
        self, service: _Service, key: tuple[LogKind, str, str], at: float | None, text: str, where: str
    ) -> None:
        if key not in service.events:
            group = _group_of(key)
            if sum(_group_of(known) == group for known in service.events) >= _MAX_EVENTS:
                key = group
        event = service.events.setdefault(key, _Event())
        since = at - event.last_at if at is not None and event.last_at is not None else 0.0
        quiet = since > _SILENCES.get(key[0], SILENCE)
        if quiet or (key[0] is LogKind.ROUTE and self._stood(service, event, at) >= _POOL):
            event.count = 0
        # mixed sources are not quite in the order of their times
        if event.count == 0:
            event.first_at = at
            event.last_at = at
            event.times = ()
        elif at is not None:
            event.first_at = at if event.first_at is None else min(event.first_at, at)
            event.last_at = at if event.last_at is None else max(event.last_at, at)
        if key[0] is not LogKind.ROUTE_LOST or event.count == 0 or since > _AT_ONCE:
            event.count += 1
            event.total += 1
            if key[0] is LogKind.ROUTE_LOST and at is not None:
                event.times = (*event.times, at)[-_MAX_LOSSES:]
        event.text = text
        event.where = where
        event.order = self._order

    def _stood(self, service: _Service, event: _Event, at: float | None) -> int:
        """Count the routes that were opened after a complaint, and at least ``_SETTLED`` seconds before ``at``."""
        if at is None:
            return 0
        made = [_opened_at(line, self._clock) for order, line in service.routes.values() if order > event.order]
        return sum(each is not None and at - each >= _SETTLED for each in made)

    def _log(self, name: str, service: _Service, *, truncated: bool) -> Log:
        return Log(
            path=self._path,
            service=name,
            server_name=self._shown(service.server_name),
            former_names=tuple(map(self._shown, service.former_names)),
            host=self._shown(service.host),
            first_at=self._first_at,
            last_at=self._at,
            started_at=service.started_at,
            quorum_at=service.quorum_at,
            quorum_lost_at=service.quorum_lost_at,
            stopped=service.stopped,
            truncated=truncated,
            events=tuple(
                LogEvent(
                    kind=key[0],
                    about=self._shown(key[1]),
                    peer=self._shown(key[2]),
                    count=event.count,
                    total=event.total,
                    first_at=event.first_at,
                    last_at=event.last_at,
                    text=self._shown(event.text),
                    where=event.where,
                    routes_since=sum(order > event.order for order, _ in service.routes.values()),
                    times=event.times,
                )
                for key, event in sorted(service.events.items())
                if event.text
            ),
            store_directories=tuple(service.stores),
            client_port=service.client_port,
            websocket_port=service.websocket_port,
            started_with=service.started_with,
            fatal=service.fatal,
            crashes=service.crashes,
            starts=service.starts,
            made_alone=tuple(service.made_alone.values()),
            loading=tuple(map(self._shown, service.loading)),
            interrupted=service.interrupted,
            repeated=tuple(
                self._repeated(concern, tally)
                for concern, tally in service.tallies.by_concern.items()
                if tally.count >= _REPEATS
            ),
            last_errors=self._last_errors(service.tallies),
            routed_at=self._routed_at(service),
            history=replace(service.history.result(self._shown), written_at=self._clock.written_at // 1 or None),
        )

    def _last_errors(self, tallies: Tallies) -> tuple[RepeatedLine, ...]:
        rare = [concern for concern, tally in tallies.by_concern.items() if tally.count < _REPEATS]
        latest = [concern for concern in rare if not concern.is_routine][-_MAX_LAST_ERRORS:]
        return tuple(self._repeated(concern, tallies.by_concern[concern]) for concern in latest)

    def _repeated(self, concern: Concern, tally: Tally) -> RepeatedLine:
        message = self._shown(tally.message)
        return RepeatedLine(
            # mask first: without the rest of the line, a secret would not be recognised
            pattern=concern_of(self._masked(tally.message)).pattern,
            account=self._shown(concern.account),
            stream=self._shown(concern.stream),
            raft_group=concern.raft_group,
            count=tally.count,
            first_at=tally.first_at,
            times=tally.times,
            text=f"{self._shown(tally.connection)} {message}".lstrip(),
            message=message,
            where=tally.where,
            is_routine=concern.is_routine,
            is_refusal=concern.is_refusal,
        )

    def _routed_at(self, service: _Service) -> float | None:
        """Return when the last pool of routes was opened. One connection alone can be a health check."""
        lines = [line for _, line in service.routes.values()]
        return read_line(lines[-_POOL], self._clock).at if len(lines) >= _POOL else None

    def _shown(self, text: str) -> str:
        """Mask a text, then truncate it. A truncated secret would not be recognised."""
        masked = self._masked(text)
        return masked if len(masked) <= MAX_TEXT else f"{masked[: MAX_TEXT - 1]}…"

    def _masked(self, text: str) -> str:
        if len(text) > _MAX_MASKED:
            text = text[:_MAX_MASKED].rpartition(" ")[0]
        masked = self._mask(text)
        return (masked if masked.isprintable() else _CONTROL.sub(" ", masked)).strip()


@lru_cache(maxsize=4 * _MAX_ROUTES)
def _opened_at(line: bytes, clock: Clock) -> float | None:
    """Return the time of the line on a new route. While routes are refused, each complaint asks for many of them."""
    return read_line(line, clock).at


def _group_of(key: tuple[LogKind, str, str]) -> tuple[LogKind, str, str]:
    """Return the key of all events that share one limit: those of a kind, or those of one named message."""
    kind, about, _ = key
    return kind, about if kind is LogKind.OTHER else "", ""


def _begin_run(service: _Service, at: float | None) -> None:
    # a restart resets the complaints, but does not undo the deletion of a stream
    service.events = {
        key: event if key[0] is LogKind.STREAM_DELETED else _Event(total=event.total)
        for key, event in service.events.items()
    }
    service.ran_alone = service.runs_alone or (service.ran_alone and not _has_cleaned_up(service))
    service.runs_alone = False
    earlier = service.started_with or StartSettings()
    service.started_with = replace(earlier, client=None, websocket=None, route=None)
    service.routes.clear()
    service.tallies.by_concern.clear()
    # copies of a log repeat the same start
    if service.started_at is not None and at is not None and at > service.started_at and not service.stopped:
        service.crashes = (*service.crashes, at)[-_MAX_STARTS:]
    if service.loading and at is not None:
        service.interrupted = (*service.interrupted, at)[-_MAX_STARTS:]
    service.loading.clear()
    if at is not None and at > max(service.starts, default=0.0):
        service.starts = (*service.starts, at)[-_MAX_STARTS:]
    service.started_at = at
    service.quorum_at = None
    service.quorum_lost_at = None
    service.stopped = False
    service.fatal = replace(service.fatal, is_starting=True) if service.fatal is not None else None


def _has_cleaned_up(service: _Service) -> bool:
    """Tell whether the last run had a meta leader within 30 s, in time for its deletion of orphaned streams."""
    return (
        service.started_at is not None
        and service.quorum_at is not None
        and service.quorum_at - service.started_at < timing.ORPHAN_SWEEP
    )


def _forget_reloads(service: _Service) -> None:
    """Drop earlier refused reloads: only the last reload shows which configuration is loaded."""
    for key in [key for key in service.events if key[0] is LogKind.RELOAD]:
        del service.events[key]


def _name(service: _Service, name: str) -> None:
    if service.server_name and len(service.former_names) < _MAX_NAMES:
        service.former_names[service.server_name] = None
    service.server_name = name


def _note_listener(service: _Service, name: str, address: str) -> int:
    """Record the ``host:port`` of a listener under its name in ``StartSettings``, and return the port."""
    host, _, port = address.rpartition(":")
    if service.started_with is not None:
        listen = Listen(host.strip("[]"), int(port), "the log")
        service.started_with = replace(service.started_with, **{name: listen})
    return int(port)


def _note_resolver(service: _Service, directory: str) -> None:
    started = service.started_with
    if started is not None and started.resolver_directory != directory:
        service.started_with = replace(
            started, resolver_directory=directory, former_resolver_directory=started.resolver_directory
        )


def _mark_setup(service: _Service, statement: Statement) -> None:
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
            service.runs_alone = True
            service.stores.pop(statement.about, None)
            service.stores[statement.about] = None
            if len(service.stores) > _MAX_STORES:
                del service.stores[next(iter(service.stores))]
        case LineKind.NEW_META_GROUP:
            service.new_meta_group = True
            service.runs_alone = False
        case LineKind.KNOWN_META_GROUP:
            service.new_meta_group = False
            service.runs_alone = False
        case _:
            pass
