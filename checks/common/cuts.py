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

_SHORTEST_IDLE = 3.0
_SHORTEST_LIFETIME = 10.0
_RECONNECT_SECONDS = 5.0
_MIN_SHARE = 0.8
"""The share of comparable connections that must agree."""
_SAME_MOMENT = 0.1
_MANY_USERS = 3
_ABOVE_CHANCE = 6
_ROUND = 5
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
        return max(each.ended_at for each in self.connections)


def find_cut(connections: Iterable[ClientConnection], ping_interval: float, least: float) -> Cut | None:
    """Return the limit that ends at least ``least`` of the connections of one address and port, if one does."""
    every = [each for each in connections if each.program and not each.is_doctor]
    left = [each for each in every if each.ending is Ending.LEFT]
    return _idle(every, left, ping_interval, least) or _lifetime(every, left, least) or _silent(every, least)


def _idle(
    every: list[ClientConnection], left: list[ClientConnection], ping_interval: float, least: float
) -> Cut | None:
    # a longer silence contains a ping
    possible = [each for each in left if _SHORTEST_IDLE - 1 <= _silence(each) <= ping_interval + _margin(ping_interval)]
    for group in _peaks(possible, _silence, least):
        seconds = median(map(_silence, group))
        # another program may send its own pings
        programs = {each.program for each in group}
        comparable = [each for each in every if each.program in programs]
        is_proven = _follows_first_ping(group, least) or _follows_last_message(group, seconds)
        if is_proven and _is_limit(group, comparable, _silence):
            return Cut(Limit.IDLE, seconds, tuple(group))
    return None


def _follows_first_ping(group: list[ClientConnection], least: float) -> bool:
    """Tell whether the ends have the random delay of the server's first ping, which no timer of a client has."""
    quiet = [each for each in group if each.lifetime - each.idle < timing.FIRST_PING]
    if len(quiet) < least:
        return False
    times = [each.lifetime - timing.FIRST_PING for each in quiet]
    timeout = round(median(times) - timing.FIRST_PING_JITTER / 2)
    late = median(times) - timeout
    # 62 s is more likely a minute after the ping than the choice of a client
    if timeout % _ROUND == 0 and timeout > 0 and 0 <= late <= 2 * timing.FIRST_PING_JITTER:
        return True
    # a client's own timer starts at its last request
    after_request = sorted(each.idle - timing.FIRST_PING - timeout for each in quiet)
    is_scattered = after_request[-2] - after_request[0] >= _SAME_MOMENT and median(after_request) >= _SAME_MOMENT / 2
    return (
        is_scattered
        and 0 <= late <= timing.FIRST_PING_JITTER + _SAME_MOMENT
        and max(times) - min(times) <= 2 * timing.FIRST_PING_JITTER
    )


def _follows_last_message(group: list[ClientConnection], seconds: float) -> bool:
    """Tell whether connections of different lengths end after the same silence, for more than one program."""
    lifetimes = [each.lifetime for each in group]
    differ = max(lifetimes) - min(lifetimes) > 4 * _margin(seconds)
    return differ and (group[0].is_websocket or len({each.program for each in group}) > 1)


def _lifetime(every: list[ClientConnection], left: list[ClientConnection], least: float) -> Cut | None:
    for group in _peaks([each for each in left if each.lifetime >= _SHORTEST_LIFETIME - 1], _age, least):
        users = {each.user for each in group}
        are_different = len(users) > 1 or len({each.program for each in group}) > 1
        is_unwanted = _reconnect(group, every) or (group[0].is_websocket and len(users) >= _MANY_USERS)
        if are_different and is_unwanted and _is_limit(group, every, _age):
            age = median(map(_age, group))
            silence = median(map(_silence, group))
            # if the connections were mostly idle, both limits fit
            is_idle = 2 * silence > age and abs(remainder(silence, _ROUND)) < abs(remainder(age, _ROUND))
            return Cut(Limit.IDLE, silence, tuple(group)) if is_idle else Cut(Limit.LIFETIME, age, tuple(group))
    return None


def _silent(every: list[ClientConnection], least: float) -> Cut | None:
    for group in _peaks([each for each in every if each.ending is Ending.STALE], _silence, least):
        # one program that hangs, or laptops that sleep, lose their connections in the same way
        if len({(each.program, each.user) for each in group}) > 1 and _is_limit(group, every, _silence):
            return Cut(Limit.SILENT, median(map(_silence, group)), tuple(group))
    return None


def _reconnect(group: list[ClientConnection], every: list[ClientConnection]) -> bool:
    """Tell whether most clients came back at once. Open connections have no known user."""
    starts = by_key(sorted(((each.program, each.user), each.started_at) for each in every))

    def came_back(gone: ClientConnection, user: int) -> bool:
        times = starts.get((gone.program, user), [])
        # the clocks of the nodes differ a little
        return bisect_left(times, gone.ended_at - 1) < bisect_right(times, gone.ended_at + _RECONNECT_SECONDS)

    return 2 * sum(came_back(each, each.user) or came_back(each, 0) for each in group) > len(group)


_Measure = Callable[[ClientConnection], float]


def _peaks(connections: list[ClientConnection], measure: _Measure, least: float) -> list[list[ClientConnection]]:
    """Return groups with almost the same measure that outnumber slightly shorter connections, the largest first."""
    ordered = sorted(connections, key=measure)
    values = [measure(each) for each in ordered]
    ends = [bisect_right(values, value + 2 * _margin(value)) for value in values]
    groups = []
    taken = [False] * len(values)
    for start in sorted(range(len(values)), key=lambda at: at - ends[at]):
        end = ends[start]
        if end - start < max(least, 2) or taken[start] or taken[end - 1]:
            continue
        taken[start:end] = [True] * (end - start)
        width = 2 * _margin(values[start])
        below = max(4 * width, values[start] / 4)
        by_chance = (start - bisect_left(values, values[start] - below)) * width / below
        if end - start >= least + _ABOVE_CHANCE * by_chance:
            groups.append(ordered[start:end])
    return groups


def _is_limit(group: Sequence[ClientConnection], comparable: list[ClientConnection], measure: _Measure) -> bool:
    """Tell whether hardly any connection got further, none did so lately, and the group did not end in one event."""
    ends = [each.ended_at for each in group]
    longest = max(map(measure, group))
    bound = longest + 2 * _margin(longest)
    # the time at which each survivor reached the limit; older ones are from before the limit existed
    passed = [each.ended_at - measure(each) + bound for each in comparable if measure(each) > bound]
    meanwhile = [at for at in passed if at >= min(ends)]
    is_over = any(at > max(ends) + _margin(longest) for at in meanwhile)
    still_open = sum(each.ending is Ending.OPEN and measure(each) > bound for each in comparable)
    survivors = max(len(meanwhile), still_open)
    return max(ends) - min(ends) >= _SAME_MOMENT and not is_over and len(group) >= _MIN_SHARE * (len(group) + survivors)


def _margin(seconds: float) -> float:
    """Return how far a timer may be off."""
    return max(0.4, 0.01 * seconds)


def _age(connection: ClientConnection) -> float:
    return connection.lifetime


def _silence(connection: ClientConnection) -> float:
    """Return the seconds since the last message, or since the first ping if that came later."""
    return min(connection.idle, connection.lifetime - timing.FIRST_PING - timing.FIRST_PING_JITTER / 2)
