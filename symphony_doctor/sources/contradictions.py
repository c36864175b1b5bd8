"""Detection of evidence that is inconsistent because the cluster changed while it was read.

A server that restarts between two requests appears as two servers. During an election, servers report different
leaders, or none. A new account can be in a server's list, but not yet in its directory. A contradiction that is the
same in a second sample is a fault, and the checks judge it. One that has changed is dropped from the evidence.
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
"""Reasons that show that a server stopped after it sent its greeting."""

_Subject: TypeAlias = tuple[str, ...]
_Value: TypeAlias = frozenset[tuple[str, str]]


class Contradictions(Struct, frozen=True):
    """The contradictions in one sample.

    ``leaders`` has the (server, reported leader) pairs of each disputed Raft group. ``restarted`` has the ids of each
    server name with more than one. ``unlinked`` are pairs of responding servers without a route between them; one may
    have just started. ``ids`` has the id of each responding server by name.

    ``worth_waiting`` is false if only leaders or routes are missing and a server timed out. A second sample would then
    cost another timeout.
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
    """Return the contradictions among the observations of one sample."""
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
    """Return the second sample, without the evidence whose contradiction differs from that in the ``first``.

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
    # a server with a new id is still connecting its routes; one with the same id really lacks them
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
    """Drop responses that would make a restarted server appear as two nodes. Keep those tied to a directory."""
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
    """Return the (server, reported leader) pairs of each group whose leader is disputed or missing."""
    every = tuple(answers)
    first: dict[_Subject, str] = {}
    # two passes save memory on a large cluster: only the few disputed groups keep all their reports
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
    """Return the ids of each server name that has several. An empty id marks a server that stopped midway."""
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
    """Return the servers whose route port responds while their client port refuses. That state is transient."""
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
