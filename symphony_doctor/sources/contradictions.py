"""Evidence that contradicts itself, as a cluster that moves gives it: what was seen is true of no single moment.

A server that restarts between two requests is two servers; during an election two servers name different leaders, or
none; an account that is just being added is in a server's list and was not yet in its directory. What is the same when
it is looked at once more is a fault for the checks to judge; what is another contradiction by then is no evidence.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import combinations
from typing import Final, TypeAlias

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.model.evidence import Missing, Reason, Seen, State
from symphony_doctor.model.lookup import by_key
from symphony_doctor.sources.observation import NodeFiles, Observation, RouteProbe, ServerAnswers

_GONE: Final = frozenset(
    {Reason.CONNECTION_LOST, Reason.CONNECTION_FAILED, Reason.NO_RESPONDER, Reason.REFUSED, Reason.RESET}
)
"""Why a server that greets is not there to answer afterwards."""

_Subject: TypeAlias = tuple[str, ...]
_Value: TypeAlias = frozenset[tuple[str, str]]


class Contradictions(Struct, frozen=True):
    """What contradicts itself: by subject, who says what. ``restarted`` are the servers' names that had two ids.

    ``unlinked`` are pairs of servers that answer and have no route to each other: one may have just started. ``ids``
    are those of all servers that answer, by name.
    ``worth_waiting`` is false where all there is to it is that somebody says nothing yet, and a server was silent:
    looking again would take as long once more.
    """

    leaders: Mapping[_Subject, _Value]
    restarted: Mapping[str, frozenset[str]]
    accounts: Mapping[str, frozenset[str]]
    unlinked: frozenset[tuple[str, str]]
    ids: Mapping[str, str]
    worth_waiting: bool = True

    def __bool__(self) -> bool:
        return self.worth_waiting and bool(self.leaders or self.restarted or self.accounts or self.unlinked)


def contradictions(observations: Iterable[Observation]) -> Contradictions:
    """Find what cannot be true of one moment. Pure."""
    every = tuple(observations)
    answers = [each for each in every if isinstance(each, ServerAnswers)]
    leaders = _leaders(answers)
    files = [each for each in every if isinstance(each, NodeFiles)]
    restarted = _restarted(answers) | _half_up(answers, files, (each for each in every if isinstance(each, RouteProbe)))
    accounts = _accounts(answers, files)
    differ = any(len({leader for _, leader in said if leader}) > 1 for said in leaders.values())
    silent = any(isinstance(each.server, Missing) and each.server.state is State.TIMED_OUT for each in answers)
    return Contradictions(
        leaders,
        restarted,
        accounts,
        _unlinked(answers),
        {each.server_name or "": each.server.value.server_id for each in answers if isinstance(each.server, Seen)},
        bool(differ or restarted or accounts or not silent),
    )


def drop_contradictions(first: Contradictions, again: Iterable[Observation]) -> tuple[Observation, ...]:
    """Return the second look, without what contradicts itself in another way than the ``first`` time. Pure.

    A server that reports no leader is not a contradiction; the checks handle that case.
    """
    every = tuple(again)
    now = contradictions(every)
    # two servers of one name have the same ids both times
    started = {name for name, ids in now.restarted.items() if not ids <= {"", *first.restarted.get(name, ())}}
    moving = {
        server: subject
        for subject, said in now.leaders.items()
        if len({leader for _, leader in said if leader}) > 1 and first.leaders.get(subject) != said
        for server, _ in said
    }
    restarting = {name for name, ids in now.restarted.items() if first.restarted.get(name) != ids}
    # of a server that runs since the first look its routes are missing, of another one they are being made
    restarting |= {name for pair in now.unlinked for name in pair if first.ids.get(name) != now.ids[name]}
    return tuple(
        _without(each, moving, restarting)
        if isinstance(each, ServerAnswers) and each.server_name
        else _unproven(each, restarting)
        if isinstance(each, RouteProbe)
        else each
        for each in _of_one_start(every, started)
    )


def _of_one_start(every: Sequence[Observation], names: set[str]) -> Iterator[Observation]:
    """Leave out answers that would make a second node of a server that restarted. Those of a directory stay."""
    answers = [each for each in every if isinstance(each, ServerAnswers) and each.server_name in names]
    answers.sort(key=lambda each: (each.directory is not None, each.address, each.server_id or ""))
    kept = {each.server_name: each.server_id for each in answers}
    return (
        each
        for each in every
        if not isinstance(each, ServerAnswers)
        or each.directory is not None
        or kept.get(each.server_name, each.server_id) == each.server_id
    )


def _unproven(probe: RouteProbe, restarting: set[str]) -> RouteProbe:
    if not isinstance(probe.answer, Seen) or probe.answer.value.server_name not in restarting:
        return probe
    return replace(probe, answer=Missing.of(Reason.RESTARTED, probe.address, name=probe.answer.value.server_name))


def _without(answers: ServerAnswers, moving: Mapping[str, _Subject], restarting: set[str]) -> ServerAnswers:
    name = answers.server_name or ""
    if name in restarting:
        why = Missing.of(Reason.RESTARTED, name=name)
        return replace(
            answers, server=why, routes=why, jetstream=why, meta_group=why, health=why, resolver_accounts=why
        )
    if name in moving and isinstance(answers.jetstream, Seen):
        if len(moving[name]) == 1:
            return replace(answers, jetstream=Missing.of(Reason.META_LEADER_CHANGED, "JSZ"))
        return replace(answers, jetstream=Missing.of(Reason.STREAM_LEADER_CHANGED, "JSZ", name=moving[name][-1]))
    return answers


def _leaders(answers: Iterable[ServerAnswers]) -> dict[_Subject, _Value]:
    """Return who names which leader, of every group on which not all name the same one."""
    every = tuple(answers)
    first: dict[_Subject, str] = {}
    # of a large cluster only a few streams are kept with all that is said of them
    disputed = {
        subject for subject, _, leader in _named(every) if not leader or first.setdefault(subject, leader) != leader
    }
    named = _named(every) if disputed else ()
    said = by_key((subject, (name, leader)) for subject, name, leader in named if subject in disputed)
    return {subject: frozenset(pairs) for subject, pairs in said.items()}


def _named(answers: Iterable[ServerAnswers]) -> Iterator[tuple[_Subject, str, str]]:
    """Yield each replicated group, with the server that reports it and the leader that this one names."""
    for each in answers:
        name = each.server_name
        if name is None or not isinstance(each.jetstream, Seen):
            continue
        if each.jetstream.value.meta is not None:
            yield ("meta",), name, each.jetstream.value.meta.leader
        for stream in each.jetstream.value.streams:
            if stream.config.num_replicas > 1:
                yield ("stream", stream.account, stream.config.name), name, stream.leader


def _restarted(answers: Iterable[ServerAnswers]) -> dict[str, frozenset[str]]:
    """Return the names under which two servers answered, and the servers of which only a part was answered."""
    ids: dict[str, set[str]] = {}
    for each in answers:
        if each.server_name is None:
            continue
        found = ids.setdefault(each.server_name, set())
        if isinstance(each.server, Seen):
            found.add(each.server.value.server_id)
            if any(_is_gone(part) for part in (each.routes, each.jetstream, each.health)):
                found.add("")
        if isinstance(each.greeting, Seen):
            found.add(each.greeting.value.server_id)
            if _is_gone(each.server):
                found.add("")
        if isinstance(each.ping, Seen):
            found.add(each.ping.value.server_id)
    return {name: frozenset(found) for name, found in ids.items() if len(found) > 1}


def _unlinked(answers: Iterable[ServerAnswers]) -> frozenset[tuple[str, str]]:
    remotes = {
        each.server_name or "": {route.remote_name for route in each.routes.value}
        for each in answers
        if isinstance(each.routes, Seen) and isinstance(each.server, Seen)
    }
    return frozenset(
        (one, other)
        for one, other in combinations(sorted(remotes), 2)
        if other not in remotes[one] and one not in remotes[other]
    )


def _half_up(
    answers: Iterable[ServerAnswers], files: Iterable[NodeFiles], probes: Iterable[RouteProbe]
) -> dict[str, frozenset[str]]:
    """Return the servers whose route port greets while their client port refuses: no server runs like that for long."""
    names = {each.directory: each.server_name for each in files}
    refused = {
        names[each.directory]
        for each in answers
        if each.directory in names and isinstance(each.greeting, Missing) and each.greeting.reason is Reason.REFUSED
    }
    return {
        probe.answer.value.server_name: frozenset({"", probe.answer.value.server_id})
        for probe in probes
        if isinstance(probe.answer, Seen) and probe.answer.value.server_name in refused
    }


def _is_gone(part: object) -> bool:
    part = part.lacking if isinstance(part, Seen) else part
    return isinstance(part, Missing) and part.reason in _GONE


def _accounts(answers: Iterable[ServerAnswers], files: Iterable[NodeFiles]) -> dict[str, frozenset[str]]:
    """Return the accounts in a resolver's list that were not in its directory, by directory."""
    listed = {
        each.directory: each.resolver_accounts.value
        for each in answers
        if each.directory is not None and isinstance(each.resolver_accounts, Seen)
    }
    found = {
        each.directory: listed[each.directory] - {file.account for file in each.account_files.value}
        for each in files
        if each.directory in listed and isinstance(each.account_files, Seen)
    }
    return {directory: accounts for directory, accounts in found.items() if accounts}
