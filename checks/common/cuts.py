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


class ConnectionLimit(Enum):
    """The kind of limit that closes connections."""

    IDLE = auto()
    LIFETIME = auto()
    SILENT = auto()
    """an idle timeout that drops a connection without closing it"""


class ConnectionCut(Struct, frozen=True):
    """Connections that a limit of about ``seconds`` has ended."""

    limit: ConnectionLimit
    seconds: float
    connections: tuple[ClientConnection, ...]

    @property
    def last_at(self) -> float:
        """Return the end of the last connection."""
        return max(connection.ended_at for connection in self.connections)


def find_cut(connections: Iterable[ClientConnection], ping_interval: float, min_count: float) -> ConnectionCut | None:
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
) -> ConnectionCut | None:
    """Return the connections that a proxy or firewall has closed after the same silence; ``None`` if there are none.

    ``clients`` are all connections, and ``closed_remotely`` those that the server has not ended itself. A group
    needs ``min_count`` connections. It does not count if the clients' own timers explain it, or if comparable
    connections have survived a longer silence.
    """
    # the server's pings interrupt any longer silence, so a longer idle timeout never takes effect
    max_silence = ping_interval + _margin(ping_interval)
    min_silence = _MIN_IDLE_TIMEOUT_SECONDS - 1
    candidates = [connection for connection in closed_remotely if min_silence <= _silence(connection) <= max_silence]
    for group in _peaks(candidates, _silence, min_count):  # each group was closed after almost the same silence
        seconds = median(map(_silence, group))
        # the timer of a proxy restarts at the last traffic, whether that was the server's first ping or a message
        points_to_proxy = _follows_first_ping(group, min_count) or _follows_last_message(group, seconds)
        if points_to_proxy and _is_limit(group, _of_same_programs(group, clients), _silence):
            return ConnectionCut(ConnectionLimit.IDLE, seconds, tuple(group))
    return None


def _of_same_programs(group: list[ClientConnection], clients: list[ClientConnection]) -> list[ClientConnection]:
    """Return the ``clients`` that run one of the programs in ``group``.

    Only their idle times are comparable with those of the group, because another program may send its own pings.
    """
    programs = {connection.program for connection in group}
    return [connection for connection in clients if connection.program in programs]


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
    timeout, jitter = _split_into_timeout_and_jitter(median(seconds_after_ping))
    if _is_round_timeout(timeout, jitter):
        return True
    # a timeout that is not a round number counts only if the connections clearly show the jitter of the ping
    idle_times_vary = _do_idle_times_show_jitter(quiet, timeout)
    is_jitter_plausible = 0 <= jitter <= timing.FIRST_PING_JITTER + _SAME_MOMENT_SECONDS
    lifetimes_agree = max(seconds_after_ping) - min(seconds_after_ping) <= 2 * timing.FIRST_PING_JITTER
    return idle_times_vary and is_jitter_plausible and lifetimes_agree


def _split_into_timeout_and_jitter(seconds_after_ping: float) -> tuple[int, float]:
    """Split a time into a timeout of whole seconds and the jitter of the first ping: 60.2 s into 60 s and 0.2 s."""
    average_jitter = timing.FIRST_PING_JITTER / 2
    timeout = round(seconds_after_ping - average_jitter)
    return timeout, seconds_after_ping - timeout


def _is_round_timeout(timeout: int, jitter: float) -> bool:
    """Tell whether a timeout is a number that people would configure, and the rest can be the jitter of a ping.

    That is proof enough of a proxy: a lifetime of 62 s is more likely a minute after the ping than a client's choice.
    """
    return timeout % _ROUND_SECONDS == 0 and timeout > 0 and 0 <= jitter <= 2 * timing.FIRST_PING_JITTER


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
) -> ConnectionCut | None:
    """Return the connections of different clients that were closed at the same age, against the clients' will.

    They show that a proxy or firewall limits how long a connection may live. Return ``None`` if there is no such group
    of at least ``min_count`` connections.
    """
    candidates = [
        connection for connection in closed_remotely if connection.lifetime >= _MIN_LIFETIME_LIMIT_SECONDS - 1
    ]
    for group in _peaks(candidates, _age, min_count):  # each group was closed at almost the same age
        if _are_different_clients(group) and _was_end_unwanted(group, clients) and _is_limit(group, clients, _age):
            return _choose_lifetime_or_idle_limit(group)
    return None


def _are_different_clients(group: list[ClientConnection]) -> bool:
    """Tell whether connections belong to more than one user, or to more than one program."""
    users = {connection.user for connection in group}
    programs = {connection.program for connection in group}
    return len(users) > 1 or len(programs) > 1


def _was_end_unwanted(group: list[ClientConnection], clients: list[ClientConnection]) -> bool:
    """Tell whether a ``group`` of connections that ended at the same age did so against the will of their clients.

    A client that wanted to leave would not reconnect. Neither would many people close their browsers at the same age.
    """
    users = {connection.user for connection in group}
    are_many_browsers = group[0].is_websocket and len(users) >= _MANY_USERS
    return _most_reconnected(group, clients) or are_many_browsers


def _choose_lifetime_or_idle_limit(group: list[ClientConnection]) -> ConnectionCut:
    """Return the limit that best explains why a ``group`` of connections ended at the same age.

    If the connections were idle for most of their life, an idle timeout fits as well as a lifetime limit. People
    configure round numbers, so the rounder one wins: an age of 62 s after 60 s of silence is an idle timeout.
    """
    age = median(map(_age, group))
    silence = median(map(_silence, group))
    were_mostly_idle = 2 * silence > age
    is_silence_rounder = abs(remainder(silence, _ROUND_SECONDS)) < abs(remainder(age, _ROUND_SECONDS))
    if were_mostly_idle and is_silence_rounder:
        return ConnectionCut(ConnectionLimit.IDLE, silence, tuple(group))
    return ConnectionCut(ConnectionLimit.LIFETIME, age, tuple(group))


def _find_silent_timeout(clients: list[ClientConnection], min_count: float) -> ConnectionCut | None:
    """Return the connections of different clients that stopped responding to pings after the same idle time."""
    stale = [connection for connection in clients if connection.ending is Ending.STALE]
    for group in _peaks(stale, _silence, min_count):
        # one program that hangs, or laptops that sleep, lose their connections in the same way
        are_different_clients = len({(connection.program, connection.user) for connection in group}) > 1
        if are_different_clients and _is_limit(group, clients, _silence):
            return ConnectionCut(ConnectionLimit.SILENT, median(map(_silence, group)), tuple(group))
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
    groups = []
    is_taken = [False] * len(seconds)
    for start, end in _windows_by_falling_size(seconds):
        size = end - start
        overlaps_fuller_window = is_taken[start] or is_taken[end - 1]
        if size < max(min_count, 2) or overlaps_fuller_window:
            continue
        # a window is taken even if it is not a peak, so that no smaller part of it becomes one
        is_taken[start:end] = [True] * size
        if size >= min_count + _ABOVE_CHANCE * _size_by_chance(seconds, start):
            groups.append(ordered[start:end])
    return groups


def _windows_by_falling_size(seconds: list[float]) -> list[tuple[int, int]]:
    """Return the start and end indexes of the runs of almost equal values in sorted ``seconds``, the longest first.

    One such window begins at each value. It is twice the margin of a timer wide, because a timer can be early or late.
    """
    windows = [(start, bisect_right(seconds, value + 2 * _margin(value))) for start, value in enumerate(seconds)]
    return sorted(windows, key=lambda window: window[1] - window[0], reverse=True)


def _size_by_chance(seconds: list[float], start: int) -> float:
    """Estimate how many of the sorted values fall into the window at ``start`` by chance, from the range below it."""
    window_width = 2 * _margin(seconds[start])
    range_width = max(4 * window_width, seconds[start] / 4)
    count_in_range = start - bisect_left(seconds, seconds[start] - range_width)
    return count_in_range * window_width / range_width


def _is_limit(group: Sequence[ClientConnection], comparable: list[ClientConnection], measure: _Measure) -> bool:
    """Tell whether a timeout that still applies has ended a ``group`` of connections, all after a similar time.

    ``measure`` returns that time in seconds: the lifetime of a connection, or how long it was idle. A survivor is a
    ``comparable`` connection that clearly exceeded the time of the group. A real timeout leaves few survivors.
    """
    first_end = min(connection.ended_at for connection in group)
    last_end = max(connection.ended_at for connection in group)
    if last_end - first_end < _SAME_MOMENT_SECONDS:
        return False  # connections that all ended at one moment show a single event, and not a timeout

    longest = max(map(measure, group))
    timer_tolerance = _margin(longest)
    survivors = _find_survivors(comparable, measure, longest + 2 * timer_tolerance)
    if any(survivor.passed_limit_at > last_end + timer_tolerance for survivor in survivors):
        return False  # a connection survived after the group's last end, so the timeout no longer applies
    return len(group) >= _MIN_SHARE * (len(group) + _count_survivors_since(survivors, first_end))


class _Survivor(Struct, frozen=True):
    """A connection that a suspected timeout has not ended, with the moment at which it should have."""

    passed_limit_at: float
    is_open: bool


def _find_survivors(connections: list[ClientConnection], measure: _Measure, limit_seconds: float) -> list[_Survivor]:
    """Return the connections whose lifetime or idle time, as ``measure`` returns it, exceeded ``limit_seconds``."""
    return [
        _Survivor(connection.ended_at - measure(connection) + limit_seconds, connection.ending is Ending.OPEN)
        for connection in connections
        if measure(connection) > limit_seconds
    ]


def _count_survivors_since(survivors: list[_Survivor], first_end: float) -> int:
    """Return how many survivors speak against a timeout that first ended a connection at ``first_end``.

    A connection that passed the limit earlier proves nothing, because the timeout may not have existed yet. But if the
    connection is still open, the timeout should have ended it by now.
    """
    recent_count = sum(survivor.passed_limit_at >= first_end for survivor in survivors)
    open_count = sum(survivor.is_open for survivor in survivors)
    return max(recent_count, open_count)


def _margin(seconds: float) -> float:
    """Return how far a timer may be off."""
    return max(0.4, 0.01 * seconds)


def _age(connection: ClientConnection) -> float:
    return connection.lifetime


def _silence(connection: ClientConnection) -> float:
    """Return the seconds since the last message, or since the first ping if that came later."""
    return min(connection.idle, connection.lifetime - timing.FIRST_PING - timing.FIRST_PING_JITTER / 2)
