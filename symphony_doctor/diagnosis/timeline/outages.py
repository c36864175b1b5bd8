"""The periods in which writes failed, from the absences of nodes and the elections that followed.

No server logs a failed write. A replicated stream accepts writes while it has a leader and a majority of its replicas.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain, pairwise
from operator import attrgetter
from typing import Final, NamedTuple

from msgspec.structs import replace

from symphony_doctor.diagnosis.timeline.absences import PeerLogs, StreamElection
from symphony_doctor.diagnosis.timeline.log_clocks import NodeHistory
from symphony_doctor.model import timing
from symphony_doctor.model.log_history import EntryKind
from symphony_doctor.model.timeline import Absence, EventKind, Outage, OutageScope

SHORTEST: Final = timing.ELECTION_TIMEOUT_MIN
"""Seconds from which on a pause of writes is an outage. A handover takes less, an election at least that."""

_WIDEST_SCOPE_FIRST: Final = (OutageScope.ALL, OutageScope.NODE, OutageScope.STREAMS)


class _PresenceChange(NamedTuple):
    """The begin or the end of an absence."""

    at: float
    is_return: bool
    absence: Absence


def outages_of(histories: Sequence[NodeHistory], absences: Sequence[Absence], peer_logs: PeerLogs) -> list[Outage]:
    """Return the periods in which writes failed, sorted by time and without overlaps. Very short pauses are left out.

    An absence is a period in which a node was missing from the cluster. An outage has the scope ALL if every write
    failed, or STREAMS if only some streams did. ``peer_logs`` has the elections that the nodes have logged.
    """
    node_count = len(histories)
    # all writes fail while a majority is wholly absent, and until the first election after that
    whole_absences = [absence for absence in absences if absence.is_whole]
    outages = [
        replace(outage, until=_first_election(outage.until, peer_logs), scope=OutageScope.ALL)
        for outage in without_majority(whole_absences, node_count)
    ]
    # a node had no quorum, and too few logs show whether the others had one
    outages += _unconfirmed_outages(histories, absences)
    # after any lack of a majority, some streams fail until the last of the elections
    outages += [
        replace(outage, until=_last_election(outage.until, peer_logs))
        for outage in without_majority(absences, node_count)
    ]
    # the streams that an absent node has led fail until they have a new leader
    outages += (Outage(absence.at, _replaced_at(absence, peer_logs), OutageScope.STREAMS) for absence in absences)
    # so do those of a leader that was deposed while it ran
    outages += _outages_after_depositions(histories, peer_logs)
    # a run is a series of outages without a break, and its whole length decides whether it is too short
    long_runs = (run for run in _contiguous_runs(_without_overlaps(outages)) if run[-1].until - run[0].at >= SHORTEST)
    return list(chain.from_iterable(long_runs))


def _outages_after_depositions(histories: Sequence[NodeHistory], peer_logs: PeerLogs) -> Iterator[Outage]:
    """Yield the period from each deposition of a running leader to the last election that followed it."""
    for history in histories:
        for entry in history.of(EntryKind.DEPOSED):
            if elections := peer_logs.elections_in(entry.at, entry.at + timing.ELECTION_ROUND):
                yield Outage(entry.at, elections[-1].at, OutageScope.STREAMS)


def without_majority(absences: Iterable[Absence], size: int) -> Iterator[Outage]:
    """Yield the periods in which at least half of ``size`` nodes were absent. An unknown node counts as present."""
    changes: list[_PresenceChange] = []
    for absence in absences:
        changes.append(_PresenceChange(absence.at, is_return=False, absence=absence))
        changes.append(_PresenceChange(absence.until, is_return=True, absence=absence))
    # at equal times a loss comes before a return, so that absences which touch leave no gap
    changes.sort(key=attrgetter("at", "is_return"))
    open_absences_by_node: Counter[str] = Counter()  # those of one node can overlap
    began_at = None
    for change in changes:
        open_absences_by_node[change.absence.node] += -1 if change.is_return else 1
        absent_count = sum(count > 0 for count in open_absences_by_node.values())
        lacks_majority = 2 * absent_count >= size
        if lacks_majority and began_at is None:
            began_at = change.at
        elif not lacks_majority and began_at is not None:
            # without a majority the streams are unavailable. An outage is open if the absence that ends it still lasts
            yield Outage(began_at, change.at, OutageScope.STREAMS, is_open=change.absence.is_open)
            began_at = None


def _unconfirmed_outages(histories: Sequence[NodeHistory], absences: Iterable[Absence]) -> Iterator[Outage]:
    """Yield the periods in which a node had no quorum, and too few logs tell whether the others had one."""
    for absence in absences:
        if absence.cause.kind is EventKind.NO_QUORUM and not is_logged_by_majority(histories, absence):
            yield Outage(
                absence.at,
                absence.until,
                OutageScope.NODE if absence.is_whole else OutageScope.STREAMS,
                absence.node,
                absence.is_open,
            )


def is_logged_by_majority(histories: Sequence[NodeHistory], absence: Absence) -> bool:
    """Tell whether the logs of a majority cover the begin of an absence."""
    return 2 * sum(history.covers(absence.at) for history in histories) > len(histories)


def _first_election(after: float, peer_logs: PeerLogs) -> float:
    """Return the time of the first election soon after a return of the quorum, or that moment itself without one."""
    # the election that ends a node's absence is at its very end
    elections = peer_logs.elections_in(after - 0.001, after + timing.ELECTION)
    return elections[0].at if elections else after


def _last_election(after: float, peer_logs: PeerLogs) -> float:
    """Return the end of the elections that follow a return of the quorum."""
    last_at = _first_election(after, peer_logs)
    for election in peer_logs.elections_in(last_at, after + timing.ELECTION):
        # a stream without a known leader can be a new one, so it counts only within the first round
        round_began_at = last_at if election.former_leader else after
        if election.at - round_began_at <= timing.ELECTION_ROUND:
            last_at = election.at
    return last_at


def _replaced_at(absence: Absence, peer_logs: PeerLogs) -> float:
    """Return when the streams that an absent node had led got their last new leader; the absence's start if none did.

    An election counts if it took place within two election rounds of that start, and the absence has caused it.
    """
    elections = peer_logs.elections_in(absence.at, absence.at + 2 * timing.ELECTION_ROUND)
    return max((election.at for election in elections if _is_caused_by(election, absence)), default=absence.at)


def _is_caused_by(election: StreamElection, absence: Absence) -> bool:
    """Tell whether a stream has elected a leader because a node was absent.

    If that node was the former leader, the election must be during the absence or the round after it. If the former
    leader is unknown, the node must have ended suddenly, and another node must have won in the first round.
    """
    # a server that is stopped hands its streams over, so only a sudden end leaves streams without a leader
    is_sudden = absence.cause.kind is not EventKind.STOPPED
    has_other_winner = election.winner != absence.node
    if election.former_leader == absence.node:
        is_during_absence = election.at < absence.until + timing.ELECTION_ROUND
        # if the node has won again after an orderly stop, the stream was never left without a leader
        return is_during_absence and (has_other_winner or is_sudden)
    if election.former_leader:
        return False  # another node has led the stream
    is_in_first_round = election.at - absence.at <= timing.ELECTION_ROUND
    return is_sudden and has_other_winner and is_in_first_round


def _without_overlaps(outages: Sequence[Outage]) -> Iterator[Outage]:
    """Cut outages into parts that do not overlap. Where they did, the widest scope remains."""
    boundaries = set(chain.from_iterable((outage.at, outage.until) for outage in outages))
    not_begun = sorted(outages, key=attrgetter("at"), reverse=True)
    ongoing: list[Outage] = []
    for begin, end in pairwise(sorted(boundaries)):
        while not_begun and not_begun[-1].at <= begin:
            ongoing.append(not_begun.pop())
        ongoing = [outage for outage in ongoing if outage.until >= end]
        if ongoing:
            widest = min(ongoing, key=lambda outage: _WIDEST_SCOPE_FIRST.index(outage.scope))
            yield replace(widest, at=begin, until=end, is_open=widest.is_open and widest.until == end)


def _contiguous_runs(parts: Iterable[Outage]) -> Iterator[list[Outage]]:
    """Yield the sorted ``parts`` in groups without a gap. Neighbours with the same scope and node become one outage."""
    run: list[Outage] = []
    for part in parts:
        if run and part.at > run[-1].until:
            yield run
            run = []
        if run and (run[-1].scope, run[-1].node) == (part.scope, part.node):
            run[-1] = replace(part, at=run[-1].at)
        else:
            run.append(part)
    if run:
        yield run
