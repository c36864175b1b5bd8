"""The periods in which writes failed, from the absences of nodes and the elections that followed.

No server logs a failed write. A replicated stream accepts writes while it has a leader and a majority of its replicas.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from itertools import pairwise
from operator import attrgetter
from typing import Final

from msgspec.structs import replace

from symphony_doctor.model import timing
from symphony_doctor.model.log_history import EntryKind
from symphony_doctor.model.timeline import Absence, EventKind, Outage, Scope
from symphony_doctor.timeline.absences import Witnesses
from symphony_doctor.timeline.log_clocks import NodeHistory

SHORTEST: Final = timing.ELECTION_TIMEOUT_MIN
"""Seconds from which on a pause of writes is an outage. A handover takes less, an election at least that."""


def outages_of(histories: Sequence[NodeHistory], absences: Sequence[Absence], witnesses: Witnesses) -> list[Outage]:
    """Return the outages by time. They do not overlap."""
    lost = list(without_majority(absences, len(histories)))
    certain = without_majority([each for each in absences if each.is_whole], len(histories))
    found = [
        *(replace(each, until=_first_election(each.until, witnesses), scope=Scope.ALL) for each in certain),
        *_unwitnessed(histories, absences),
        *(replace(each, until=_last_election(each.until, witnesses)) for each in lost),
        *(Outage(each.at, _replaced_at(each, witnesses), Scope.STREAMS) for each in absences),
    ]
    for entry in (entry for each in histories for entry in each.of(EntryKind.DEPOSED)):
        elected = witnesses.elections_in(entry.at, entry.at + timing.ELECTION_ROUND)
        found += [Outage(entry.at, at, Scope.STREAMS) for at, _, _ in elected[-1:]]
    return [each for run in _runs(_flattened(found)) if run[-1].until - run[0].at >= SHORTEST for each in run]


def without_majority(absences: Iterable[Absence], size: int) -> Iterator[Outage]:
    """Yield the periods in which at least half of the nodes were absent. An unknown node counts as present."""
    changes = [(at, step, each) for each in absences for at, step in ((each.at, 1), (each.until, -1))]
    absent: Counter[str] = Counter()
    began = None
    for at, step, absence in sorted(changes, key=lambda each: (each[0], -each[1])):
        absent[absence.node] += step
        is_lost = 2 * len(+absent) >= size
        if is_lost and began is None:
            began = at
        elif not is_lost and began is not None:
            yield Outage(began, at, Scope.STREAMS, is_open=absence.is_open)
            began = None


def _unwitnessed(histories: Sequence[NodeHistory], absences: Iterable[Absence]) -> Iterator[Outage]:
    """Yield the periods in which a node had no quorum, and too few logs tell whether the others had one."""
    for each in absences:
        if each.cause.kind is EventKind.NO_QUORUM and not has_witnesses(histories, each):
            yield Outage(each.at, each.until, Scope.NODE if each.is_whole else Scope.STREAMS, each.node, each.is_open)


def has_witnesses(histories: Sequence[NodeHistory], absence: Absence) -> bool:
    """Tell whether the logs of a majority cover the begin of an absence."""
    return 2 * sum(each.covers(absence.at) for each in histories) > len(histories)


def _first_election(after: float, witnesses: Witnesses) -> float:
    # the election that ends a node's absence is at its very end
    elections = witnesses.elections_in(after - 0.001, after + timing.ELECTION)
    return next((at for at, _, _ in elections), after)


def _last_election(after: float, witnesses: Witnesses) -> float:
    """Return the end of the elections that follow a return of the quorum."""
    last = _first_election(after, witnesses)
    for at, _, former in witnesses.elections_in(last, after + timing.ELECTION):
        # a stream without a known leader can be a new one
        if at - (last if former else after) <= timing.ELECTION_ROUND:
            last = at
    return last


def _replaced_at(absence: Absence, witnesses: Witnesses) -> float:
    """Return when the streams that a node led had other leaders."""
    is_sudden = absence.cause.kind is not EventKind.STOPPED
    return max(
        (
            at
            for at, winner, former in witnesses.elections_in(absence.at, absence.at + 2 * timing.ELECTION_ROUND)
            if (
                former == absence.node
                and at < absence.until + timing.ELECTION_ROUND
                and (winner != former or is_sudden)
            )
            or (not former and is_sudden and winner != absence.node and at - absence.at <= timing.ELECTION_ROUND)
        ),
        default=absence.at,
    )


def _flattened(outages: Sequence[Outage]) -> Iterator[Outage]:
    """Cut outages into parts that do not overlap. Where they did, the widest scope remains."""
    waiting = sorted(outages, key=attrgetter("at"), reverse=True)
    active: list[Outage] = []
    for begin, end in pairwise(sorted({at for each in outages for at in (each.at, each.until)})):
        while waiting and waiting[-1].at <= begin:
            active.append(waiting.pop())
        if active := [each for each in active if each.until >= end]:
            widest = min(active, key=lambda each: (Scope.ALL, Scope.NODE, Scope.STREAMS).index(each.scope))
            yield replace(widest, at=begin, until=end, is_open=widest.is_open and widest.until == end)


def _runs(parts: Iterable[Outage]) -> Iterator[list[Outage]]:
    """Group parts that touch, and join those of one scope."""
    run: list[Outage] = []
    for each in parts:
        if run and each.at > run[-1].until:
            yield run
            run = []
        if run and (run[-1].scope, run[-1].node) == (each.scope, each.node):
            run[-1] = replace(each, at=run[-1].at)
        else:
            run.append(each)
    if run:
        yield run
