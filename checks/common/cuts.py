"""Connections from one address that end after the same time, and whether the clients themselves can be the cause."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Sequence
from enum import Enum, auto
from math import remainder
from statistics import median

from msgspec import Struct
from symphony_doctor.api import ClientConnection, Ending
from symphony_doctor.internal_api import by_key, timing

_MIN_IDLE_TIMEOUT_SECONDS = 3.0
_MIN_LIFETIME_LIMIT_SECONDS = 10.0
_RECONNECT_SECONDS = 5.0
_MIN_SHARE = 0.8
"""The share of comparable connections that must agree."""
_SAME_MOMENT_SECONDS = 0.1
_MANY_USERS = 3
_ABOVE_CHANCE = 6
_ROUND_SECONDS = 5
"""People set timeouts to multiples of so many seconds."""


class Limit(Enum):
    """The kind of limit that closes connections."""

    IDLE = auto()
    LIFETIME = auto()
    SILENT = auto()
    """an idle timeout that drops a connection without closing it"""


class Cut(Struct, frozen=True):
    """Connections that a limit of about ``seconds`` has ended."""

    limit: Limit
    seconds: float
    connections: tuple[ClientConnection, ...]

    @property
    def last_at(self) -> float:
        """Return the end of the last connection."""
        return max(connection.ended_at for connection in self.connections)


def find_cut(connections: Iterable[ClientConnection], ping_interval: float, min_count: float) -> Cut | None:
    """Return the limit that has ended at least ``min_count`` connections of one address and port, or ``None``.

    Only clients that logged in count, and the doctor's own connections do not.
    """
    clients = [connection for connection in connections if connection.program and not connection.is_doctor]
    closed_remotely = [connection for connection in clients if connection.ending is Ending.LEFT]
    return (
        _find_idle_timeout(clients, closed_remotely, ping_interval, min_count)
        or _find_lifetime_limit(clients, closed_remotely, min_count)
        or _find_silent_timeout(clients, min_count)
    )


def _find_idle_timeout(
    clients: list[ClientConnection], closed_remotely: list[ClientConnection], ping_interval: float, min_count: float
) -> Cut | None:
    """Return the connections that a proxy or firewall has closed after the same silence; ``None`` if there are none.

    ``clients`` are all connections, and ``closed_remotely`` those that the server has not ended itself. A group
    needs ``min_count`` connections. It does not count if the clients' own timers explain it, or if comparable
    connections have survived a longer silence.
    """
    # the server's pings interrupt any longer silence, so a longer idle timeout never takes effect
    max_silence = ping_interval + _margin(ping_interval)
    min_silence = _MIN_IDLE_TIMEOUT_SECONDS - 1
    candidates = [connection for connection in closed_remotely if min_silence <= _silence(connection) <= max_silence]
    for group in _peaks(candidates, _silence, min_count):
        seconds = median(map(_silence, group))
        # only connections of the same programs are comparable, because another one may send its own pings
        programs = {connection.program for connection in group}
        comparable = [connection for connection in clients if connection.program in programs]
        is_not_client_timer = _follows_first_ping(group, min_count) or _follows_last_message(group, seconds)
        if is_not_client_timer and _is_limit(group, comparable, _silence):
            return Cut(Limit.IDLE, seconds, tuple(group))
    return None


def _follows_first_ping(group: list[ClientConnection], min_count: float) -> bool:
    """Tell whether connections were closed a fixed time after the server's first ping, which points to a proxy.

    A server sends its first ping 2 s after the login, plus a random jitter of up to 0.4 s. The idle timer of a proxy
    restarts at that ping, so each lifetime is 2 s + jitter + timeout. No timer of a client has this jitter.
    """
    # on these connections, the first ping was the last traffic
    quiet = [connection for connection in group if connection.lifetime - connection.idle < timing.FIRST_PING]
    if len(quiet) < min_count:
        return False
    seconds_after_ping = [connection.lifetime - timing.FIRST_PING for connection in quiet]
    # divide the typical time into a timeout of whole seconds, and the jitter, which averages half of its maximum
    timeout = round(median(seconds_after_ping) - timing.FIRST_PING_JITTER / 2)
    jitter = median(seconds_after_ping) - timeout
    # a round timeout is enough: 62 s is more likely a minute after the ping than the choice of a client
    is_round_timeout = timeout % _ROUND_SECONDS == 0 and timeout > 0
    if is_round_timeout and 0 <= jitter <= 2 * timing.FIRST_PING_JITTER:
        return True
    # otherwise the jitter itself must be visible
    idle_times_vary = _do_idle_times_show_jitter(quiet, timeout)
    is_jitter_plausible = 0 <= jitter <= timing.FIRST_PING_JITTER + _SAME_MOMENT_SECONDS
    lifetimes_agree = max(seconds_after_ping) - min(seconds_after_ping) <= 2 * timing.FIRST_PING_JITTER
    return idle_times_vary and is_jitter_plausible and lifetimes_agree


def _do_idle_times_show_jitter(connections: list[ClientConnection], timeout: int) -> bool:
    """Tell whether the idle times exceed the delay of the first ping plus ``timeout``, and by varying amounts.

    A client's own timer starts at its last request, so it would end all connections after exactly the same idle time.
    """
    excess_idle = sorted(connection.idle - timing.FIRST_PING - timeout for connection in connections)
    spread_without_largest = excess_idle[-2] - excess_idle[0]  # the largest may be an outlier
    return spread_without_largest >= _SAME_MOMENT_SECONDS and median(excess_idle) >= _SAME_MOMENT_SECONDS / 2


def _follows_last_message(group: list[ClientConnection], seconds: float) -> bool:
    """Tell whether connections of different lengths end after the same silence, for more than one program."""
    lifetimes = [connection.lifetime for connection in group]
    lifetimes_differ = max(lifetimes) - min(lifetimes) > 4 * _margin(seconds)
    return lifetimes_differ and (group[0].is_websocket or len({connection.program for connection in group}) > 1)


def _find_lifetime_limit(
    clients: list[ClientConnection], closed_remotely: list[ClientConnection], min_count: float
) -> Cut | None:
    """Return the connections of different clients that were closed at the same age, against the clients' will.

    That shows a lifetime limit in the network path; ``None`` if there is no such group of at least ``min_count``. If
    the connections were mostly idle, an idle timeout fits as well. People configure round numbers, so the limit with
    the rounder number of seconds is chosen.
    """
    candidates = [
        connection for connection in closed_remotely if connection.lifetime >= _MIN_LIFETIME_LIMIT_SECONDS - 1
    ]
    for group in _peaks(candidates, _age, min_count):  # each group was closed at almost the same age
        users = {connection.user for connection in group}
        programs = {connection.program for connection in group}
        are_different_clients = len(users) > 1 or len(programs) > 1
        are_many_browsers = group[0].is_websocket and len(users) >= _MANY_USERS
        # clients that wanted to end would not reconnect, and many users would not leave at the same age
        is_unwanted = _most_reconnected(group, clients) or are_many_browsers
        if are_different_clients and is_unwanted and _is_limit(group, clients, _age):
            age = median(map(_age, group))
            silence = median(map(_silence, group))
            were_mostly_idle = 2 * silence > age
            is_silence_rounder = abs(remainder(silence, _ROUND_SECONDS)) < abs(remainder(age, _ROUND_SECONDS))
            if were_mostly_idle and is_silence_rounder:
                return Cut(Limit.IDLE, silence, tuple(group))
            return Cut(Limit.LIFETIME, age, tuple(group))
    return None


def _find_silent_timeout(clients: list[ClientConnection], min_count: float) -> Cut | None:
    """Return the connections of different clients that stopped responding to pings after the same idle time."""
    stale = [connection for connection in clients if connection.ending is Ending.STALE]
    for group in _peaks(stale, _silence, min_count):
        # one program that hangs, or laptops that sleep, lose their connections in the same way
        are_different_clients = len({(connection.program, connection.user) for connection in group}) > 1
        if are_different_clients and _is_limit(group, clients, _silence):
            return Cut(Limit.SILENT, median(map(_silence, group)), tuple(group))
    return None


def _most_reconnected(group: list[ClientConnection], clients: list[ClientConnection]) -> bool:
    """Tell whether most clients of a group connected again right after their connection had ended."""
    starts_by_client = by_key(sorted(((client.program, client.user), client.started_at) for client in clients))
    unknown_user = 0  # as for a connection that is still open

    def came_back(closed: ClientConnection, user: int) -> bool:
        starts = starts_by_client.get((closed.program, user), [])
        # the clocks of the nodes differ a little
        return bisect_left(starts, closed.ended_at - 1) < bisect_right(starts, closed.ended_at + _RECONNECT_SECONDS)

    reconnected_count = sum(came_back(closed, closed.user) or came_back(closed, unknown_user) for closed in group)
    return 2 * reconnected_count > len(group)


_Measure = Callable[[ClientConnection], float]


def _peaks(connections: list[ClientConnection], measure: _Measure, min_count: float) -> list[list[ClientConnection]]:
    """Return the groups of connections for which ``measure`` gives almost the same seconds, the largest first.

    A timeout shows as such a peak in the histogram. A group must have ``min_count`` connections more than chance
    explains, judging by the number of slightly shorter connections. No connection is in two groups.
    """
    ordered = sorted(connections, key=measure)
    seconds = [measure(connection) for connection in ordered]
    # A window is a range of indexes. One begins at each connection, and is as wide as a timer may be off both ways.
    window_ends = [bisect_right(seconds, value + 2 * _margin(value)) for value in seconds]
    window_sizes = [end - start for start, end in enumerate(window_ends)]
    starts_by_falling_size = sorted(range(len(seconds)), key=lambda start: -window_sizes[start])
    groups = []
    is_taken = [False] * len(seconds)
    for start in starts_by_falling_size:
        end = window_ends[start]
        size = window_sizes[start]
        overlaps_fuller_window = is_taken[start] or is_taken[end - 1]
        if size < max(min_count, 2) or overlaps_fuller_window:
            continue
        # a window is taken even if it is not a peak, so that no smaller part of it becomes one
        is_taken[start:end] = [True] * size
        if size >= min_count + _ABOVE_CHANCE * _size_by_chance(seconds, start):
            groups.append(ordered[start:end])
    return groups


def _size_by_chance(seconds: list[float], start: int) -> float:
    """Estimate how many of the sorted values fall into the window at ``start`` by chance, from the range below it."""
    window_width = 2 * _margin(seconds[start])
    range_width = max(4 * window_width, seconds[start] / 4)
    count_in_range = start - bisect_left(seconds, seconds[start] - range_width)
    return count_in_range * window_width / range_width


def _is_limit(group: Sequence[ClientConnection], comparable: list[ClientConnection], measure: _Measure) -> bool:
    """Tell whether a timeout that still applies has ended a ``group`` of connections, all after a similar time.

    ``measure`` returns that time in seconds: the lifetime of a connection, or how long it was idle. A survivor is a
    ``comparable`` connection that clearly exceeded the time of the group. A timeout leaves few survivors, and none
    after the group's last end. Connections that all ended at one moment show a single event, and not a timeout.
    """
    first_end = min(connection.ended_at for connection in group)
    last_end = max(connection.ended_at for connection in group)
    longest = max(map(measure, group))
    timer_tolerance = _margin(longest)
    limit_seconds = longest + 2 * timer_tolerance
    survivors = [connection for connection in comparable if measure(connection) > limit_seconds]
    # the moment at which the timeout would have ended each survivor
    passed_limit_at = [survivor.ended_at - measure(survivor) + limit_seconds for survivor in survivors]
    # a survivor that passed the limit before the group's first end may be older than the timeout, unless still open
    passed_since_first_end = [time for time in passed_limit_at if time >= first_end]
    open_count = sum(survivor.ending is Ending.OPEN for survivor in survivors)
    survivor_count = max(len(passed_since_first_end), open_count)

    is_single_event = last_end - first_end < _SAME_MOMENT_SECONDS
    is_lifted = any(time > last_end + timer_tolerance for time in passed_since_first_end)
    affects_most = len(group) >= _MIN_SHARE * (len(group) + survivor_count)
    return affects_most and not is_single_event and not is_lifted


def _margin(seconds: float) -> float:
    """Return how far a timer may be off."""
    return max(0.4, 0.01 * seconds)


def _age(connection: ClientConnection) -> float:
    return connection.lifetime


def _silence(connection: ClientConnection) -> float:
    """Return the seconds since the last message, or since the first ping if that came later."""
    return min(connection.idle, connection.lifetime - timing.FIRST_PING - timing.FIRST_PING_JITTER / 2)
