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

from symphony_doctor.model.evidence import EvidenceState, Missing, Reason, Seen
from symphony_doctor.model.lookup import by_key
from symphony_doctor.sources.observation import NodeFiles, Observation, RouteProbe, ServerAnswers

_GONE: Final = frozenset(
    {Reason.CONNECTION_LOST, Reason.CONNECTION_FAILED, Reason.NO_RESPONDER, Reason.REFUSED, Reason.RESET}
)
"""Reasons that show that a server stopped after it sent its greeting."""

_RaftGroup: TypeAlias = tuple[str, ...]
"""``("meta",)``, or ``("stream", account, name)``."""
_LeaderReports: TypeAlias = frozenset[tuple[str, str]]
"""Pairs of a server and the leader that it reports. The leader is empty if the server has none."""


class Contradictions(Struct, frozen=True):
    """The contradictions in one sample.

    ``leaders`` has the (server, reported leader) pairs of each disputed Raft group. ``restarted`` has the ids of each
    server name with more than one. ``unlinked`` are pairs of responding servers without a route between them; one may
    have just started. ``ids`` has the id of each responding server by name.

    ``worth_waiting`` is false if only leaders or routes are missing and a server timed out. A second sample would then
    cost another timeout.
    """

    leaders: Mapping[_RaftGroup, _LeaderReports]
    restarted: Mapping[str, frozenset[str]]
    accounts: Mapping[str, frozenset[str]]
    unlinked: frozenset[tuple[str, str]]
    ids: Mapping[str, str]
    worth_waiting: bool = True

    def __bool__(self) -> bool:
        return self.worth_waiting and bool(self.leaders or self.restarted or self.accounts or self.unlinked)


def contradictions(observations: Iterable[Observation]) -> Contradictions:
    """Return the contradictions among the observations of one sample: signs that the cluster changed meanwhile.

    These are disputed leaders, restarted servers, accounts that are not on disk yet, and servers without a route
    between them. The result also tells whether a second sample is worth waiting for.
    """
    observations = tuple(observations)
    servers = [observation for observation in observations if isinstance(observation, ServerAnswers)]
    files = [observation for observation in observations if isinstance(observation, NodeFiles)]
    probes = [observation for observation in observations if isinstance(observation, RouteProbe)]

    leaders = _disputed_leaders(servers)
    restarted = _restarted_servers(servers) | _half_started_servers(servers, files, probes)
    accounts = _accounts_missing_on_disk(servers, files)
    has_changed = any(map(_names_several_leaders, leaders.values())) or bool(restarted or accounts)
    # If a server has timed out, a second sample costs another timeout. Only a sure change is worth that.
    worth_waiting = has_changed or not any(map(_has_timed_out, servers))
    return Contradictions(leaders, restarted, accounts, _unlinked_pairs(servers), _ids_by_name(servers), worth_waiting)


def _has_timed_out(answers: ServerAnswers) -> bool:
    """Tell whether the request for a server's general state has timed out."""
    return isinstance(answers.server, Missing) and answers.server.state is EvidenceState.TIMED_OUT


def _ids_by_name(servers: Iterable[ServerAnswers]) -> dict[str, str]:
    """Return the id of each server that has reported its state, by the server's name."""
    return {
        answers.server_name or "": answers.server.value.server_id
        for answers in servers
        if isinstance(answers.server, Seen)
    }


def drop_contradictions(first: Contradictions, again: Iterable[Observation]) -> tuple[Observation, ...]:
    """Return the second sample, ``again``, without the evidence that an election or a restart has distorted.

    A contradiction that is the same as in the ``first`` sample is a fault, so its evidence stays for the checks.
    One that has changed shows that the cluster was changing, so its evidence becomes ``Missing``.
    """
    observations = tuple(again)
    second = contradictions(observations)
    electing = _servers_in_elections(first, second)
    restarting = _restarting_servers(first, second)
    # Only a name with an id that the first sample lacks has restarted: two servers that really share a name have the
    # same ids in both samples. The empty id is not a real one; it marks a server that was gone at some request.
    with_new_id = {name for name, ids in second.restarted.items() if not ids <= {"", *first.restarted.get(name, ())}}

    stable: list[Observation] = []
    for observation in _without_duplicate_servers(observations, with_new_id):
        if isinstance(observation, ServerAnswers) and observation.server_name:
            stable.append(_without_unstable_answers(observation, electing, restarting))
        elif isinstance(observation, RouteProbe):
            stable.append(_without_unstable_probe(observation, restarting))
        else:
            stable.append(observation)
    return tuple(stable)


def _names_several_leaders(reports: _LeaderReports) -> bool:
    """Tell whether servers report different leaders. A server without a leader is left to the checks."""
    return len({leader for _, leader in reports if leader}) > 1


def _servers_in_elections(first: Contradictions, second: Contradictions) -> dict[str, _RaftGroup]:
    """Return, by server name, a Raft group whose dispute about the leader has changed between two samples."""
    group_by_server = {}
    for group, reports in second.leaders.items():
        if _names_several_leaders(reports) and first.leaders.get(group) != reports:
            for server, _ in reports:
                group_by_server[server] = group
    return group_by_server


def _restarting_servers(first: Contradictions, second: Contradictions) -> set[str]:
    """Return the names of the servers that were restarting during the second sample."""
    names = {name for name, ids in second.restarted.items() if first.restarted.get(name) != ids}
    for pair in second.unlinked:
        # a server with a new id is still connecting its routes; one with the same id really lacks them
        names.update(name for name in pair if first.ids.get(name) != second.ids[name])
    return names


def _without_duplicate_servers(observations: Sequence[Observation], restarted: set[str]) -> Iterator[Observation]:
    """Yield the observations, except responses that would make a ``restarted`` server appear as two nodes.

    Such a server has responded with two ids, and one of them is chosen. Responses with the other id are dropped,
    unless they belong to a node directory.
    """
    chosen_ids = _choose_ids(observations, restarted)
    for observation in observations:
        if isinstance(observation, ServerAnswers) and observation.directory is None:
            chosen_id = chosen_ids.get(observation.server_name, observation.server_id)
            if observation.server_id != chosen_id:
                continue
        yield observation


def _choose_ids(observations: Iterable[Observation], names: set[str]) -> dict[str | None, str | None]:
    """Choose one id for each of the servers ``names``, preferably from a response that belongs to a node directory."""
    servers = [seen for seen in observations if isinstance(seen, ServerAnswers) and seen.server_name in names]
    servers.sort(key=lambda answers: (answers.directory is not None, answers.address, answers.server_id or ""))
    # the last response of each name wins
    return {answers.server_name: answers.server_id for answers in servers}


def _without_unstable_probe(probe: RouteProbe, restarting: set[str]) -> RouteProbe:
    if not isinstance(probe.answer, Seen) or probe.answer.value.server_name not in restarting:
        return probe
    return replace(probe, answer=Missing.of(Reason.RESTARTED, probe.address, name=probe.answer.value.server_name))


def _without_unstable_answers(
    answers: ServerAnswers, electing: Mapping[str, _RaftGroup], restarting: set[str]
) -> ServerAnswers:
    """Replace those responses of a server by ``Missing`` that a restart or an election has made unreliable.

    For a server in ``restarting``, that is most of them. For a server in ``electing``, it is only JSZ. ``electing``
    has, by server name, the Raft group whose leader has changed: ``("meta",)`` or ``("stream", account, name)``.
    """
    name = answers.server_name or ""
    if name in restarting:
        why = Missing.of(Reason.RESTARTED, name=name)
        return replace(
            answers, server=why, routes=why, jetstream=why, meta_group=why, health=why, resolver_accounts=why
        )
    if name in electing and isinstance(answers.jetstream, Seen):
        group = electing[name]
        if group == ("meta",):
            return replace(answers, jetstream=Missing.of(Reason.META_LEADER_CHANGED, "JSZ"))
        stream_name = group[-1]
        return replace(answers, jetstream=Missing.of(Reason.STREAM_LEADER_CHANGED, "JSZ", name=stream_name))
    return answers


def _disputed_leaders(answers: Iterable[ServerAnswers]) -> dict[_RaftGroup, _LeaderReports]:
    """Return the (server, reported leader) pairs of each group whose leader is disputed or missing."""
    servers = tuple(answers)
    # two passes save memory on a large cluster: only the few disputed groups keep all their reports
    first_leaders: dict[_RaftGroup, str] = {}
    disputed = set()
    for group, _, leader in _leader_reports(servers):
        if not leader or first_leaders.setdefault(group, leader) != leader:
            disputed.add(group)
    if not disputed:
        return {}
    reports = by_key((group, (name, leader)) for group, name, leader in _leader_reports(servers) if group in disputed)
    return {group: frozenset(pairs) for group, pairs in reports.items()}


def _leader_reports(answers: Iterable[ServerAnswers]) -> Iterator[tuple[_RaftGroup, str, str]]:
    """Yield the group, the reporting server and the reported leader, for the meta group and each replicated stream."""
    for server in answers:
        name = server.server_name
        if name is None or not isinstance(server.jetstream, Seen):
            continue
        if server.jetstream.value.meta is not None:
            yield ("meta",), name, server.jetstream.value.meta.leader
        for stream in server.jetstream.value.streams:
            if stream.config.num_replicas > 1:
                yield ("stream", stream.account, stream.config.name), name, stream.leader


def _restarted_servers(servers: Iterable[ServerAnswers]) -> dict[str, frozenset[str]]:
    """Return the servers that restarted during the sample, by name, each with the ids that it has reported.

    A server gets a new id at each start, so several ids under one name show a restart.
    """
    ids_by_name: dict[str, set[str]] = {}
    for answers in servers:
        if answers.server_name is not None:
            ids_by_name.setdefault(answers.server_name, set()).update(_reported_ids(answers))
    return {name: frozenset(ids) for name, ids in ids_by_name.items() if len(ids) > 1}


def _reported_ids(answers: ServerAnswers) -> Iterator[str]:
    """Yield the server id in each response of a server. The caller takes two different ids for a restart.

    A server that answered one request and was gone at a later one should count as restarted too. So it also gets an
    empty id, which differs from its real one.
    """
    if isinstance(answers.server, Seen):
        yield answers.server.value.server_id
        if any(_is_gone(response) for response in (answers.routes, answers.jetstream, answers.health)):
            yield ""
    if isinstance(answers.greeting, Seen):
        yield answers.greeting.value.server_id
        if _is_gone(answers.server):
            yield ""
    if isinstance(answers.ping, Seen):
        yield answers.ping.value.server_id


def _unlinked_pairs(servers: Iterable[ServerAnswers]) -> frozenset[tuple[str, str]]:
    """Return the pairs of responding servers of which neither reports a route to the other."""
    peers_by_name = {}
    for answers in servers:
        if isinstance(answers.routes, Seen) and isinstance(answers.server, Seen):
            peers_by_name[answers.server_name or ""] = {route.remote_name for route in answers.routes.value}
    return frozenset(
        (first, second)
        for first, second in combinations(sorted(peers_by_name), 2)
        if second not in peers_by_name[first] and first not in peers_by_name[second]
    )


def _half_started_servers(
    answers: Iterable[ServerAnswers], files: Iterable[NodeFiles], probes: Iterable[RouteProbe]
) -> dict[str, frozenset[str]]:
    """Return the servers whose route port responds while their client port refuses. That state is transient.

    The result maps each server name to two ids: the real one, and an empty one. The caller takes any name with more
    than one id for a restarted server, so the empty id makes it treat these servers in the same way.
    """
    # the server names of the nodes whose client port has refused the connection
    refusing_names = _servers_refusing_clients(answers, files)
    greetings = [probe.answer.value for probe in probes if isinstance(probe.answer, Seen)]
    return {
        greeting.server_name: frozenset({"", greeting.server_id})
        for greeting in greetings
        if greeting.server_name in refusing_names
    }


def _servers_refusing_clients(answers: Iterable[ServerAnswers], files: Iterable[NodeFiles]) -> set[str | None]:
    """Return the names of the servers whose client port refused the connection. The names come from their files."""
    name_by_directory = {node.directory: node.server_name for node in files}
    names = set()
    for server in answers:
        is_refused = isinstance(server.greeting, Missing) and server.greeting.reason is Reason.REFUSED
        if is_refused and server.directory in name_by_directory:
            names.add(name_by_directory[server.directory])
    return names


def _is_gone(response: object) -> bool:
    """Tell whether a response, or a part of it, is missing because the server has stopped."""
    failure = response.lacking if isinstance(response, Seen) else response
    return isinstance(failure, Missing) and failure.reason in _GONE


def _accounts_missing_on_disk(
    answers: Iterable[ServerAnswers], files: Iterable[NodeFiles]
) -> dict[str, frozenset[str]]:
    """Return, by node directory, the accounts that the server's resolver lists and that have no JWT file there."""
    listed_by_directory = _resolver_accounts_by_directory(answers)
    missing_by_directory = {}
    for node in files:
        if node.directory in listed_by_directory and isinstance(node.account_files, Seen):
            on_disk = {file.account for file in node.account_files.value}
            missing_by_directory[node.directory] = listed_by_directory[node.directory] - on_disk
    return {directory: accounts for directory, accounts in missing_by_directory.items() if accounts}


def _resolver_accounts_by_directory(answers: Iterable[ServerAnswers]) -> dict[str, frozenset[str]]:
    """Return the accounts that each server's resolver lists, for the servers whose node directory is known."""
    return {
        server.directory: server.resolver_accounts.value
        for server in answers
        if server.directory is not None and isinstance(server.resolver_accounts, Seen)
    }
