"""Evidence of two moments: what contradicts itself, and what is left of it after a second look."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from symphony_doctor.diagnosis.assemble import RunScope, assemble
from symphony_doctor.model.evidence import NOT_ASKED, Evidence, EvidenceState, Missing, Reason, Seen
from symphony_doctor.model.jetstream import JetStream
from symphony_doctor.model.server import Ping, RouteGreeting
from symphony_doctor.sources.contradictions import contradictions, drop_contradictions
from symphony_doctor.sources.observation import NodeFiles, Observation, RouteProbe, ServerAnswers
from symphony_doctor.testing import healthy, judge

LOST = Missing.of(Reason.CONNECTION_LOST, "JSZ", "ConnectionClosedError")
GONE = Missing.of(Reason.NO_RESPONDER, "JSZ")


def answers(name: str, **evidence: Evidence[object]) -> ServerAnswers:
    node = healthy(3).node(name)
    assert node is not None
    found = ServerAnswers(
        f"{name}:4222",
        f"/{name}",
        node.greeting,
        node.server,
        node.routes,
        node.jetstream,
        node.meta_group,
        node.health,
        node.resolver_accounts,
    )
    return replace(found, **evidence)


def following(name: str, leader: str) -> ServerAnswers:
    """Answers of a server that names this meta leader."""
    own = answers(name)
    jetstream: JetStream = own.jetstream.get()
    assert jetstream.meta is not None
    return replace(own, jetstream=Seen(replace(jetstream, meta=replace(jetstream.meta, leader=leader)), "JSZ"))


def three(*leaders: str) -> list[Observation]:
    return [following(f"node{at}", leader) for at, leader in enumerate(leaders, 1)]


def seen_by(observations: object) -> list[bool]:
    assert isinstance(observations, tuple)
    return [isinstance(each.jetstream, Seen) for each in observations if isinstance(each, ServerAnswers)]


def test_a_healthy_cluster_does_not_contradict_itself() -> None:
    assert not contradictions([answers("node1"), answers("node2"), answers("node3")])


def test_two_leaders_and_then_one() -> None:
    first = contradictions(three("node1", "node2", "node2"))
    assert first
    again = three("node2", "node2", "node2")
    assert drop_contradictions(first, again) == tuple(again)


def test_two_leaders_twice_the_same_is_for_the_checks_to_judge() -> None:
    split = three("node1", "node2", "node2")
    assert drop_contradictions(contradictions(split), split) == tuple(split)


def test_two_leaders_and_then_two_others_is_no_evidence() -> None:
    found = drop_contradictions(contradictions(three("node1", "node2", "node2")), three("node2", "node3", "node3"))
    assert seen_by(found) == [False, False, False]
    lost = [each.jetstream for each in found if isinstance(each, ServerAnswers)]
    assert all(isinstance(each, Missing) and each.state is EvidenceState.CONTRADICTORY for each in lost)
    assert "the meta group" in repr(lost)


def test_no_leader_is_looked_at_once_more_and_then_believed() -> None:
    nobody = three("", "", "")
    first = contradictions(nobody)
    assert first
    assert drop_contradictions(first, nobody) == tuple(nobody)


def test_no_leader_beside_a_silent_server_is_not_worth_another_deadline() -> None:
    silent = answers("node3", server=Missing(EvidenceState.TIMED_OUT, "VARZ was not answered in time"))
    assert not contradictions([*three("", ""), silent])
    assert contradictions([*three("node1", "node2"), silent])


def test_a_server_that_restarts_between_two_requests() -> None:
    """Its greeting is of one start, and what it answered of another; or it was gone before it had answered all."""
    other = answers("node2")
    greeting = other.greeting.get()
    before = replace(other, greeting=Seen(replace(greeting, server_id="NBEFORE"), other.greeting.where))
    healthy_two: list[Observation] = [answers("node1"), answers("node3")]
    for restarted in (before, answers("node2", jetstream=LOST), answers("node2", health=GONE)):
        first = contradictions([*healthy_two, restarted])
        assert first.restarted.keys() == {"node2"}
        whole = [*healthy_two, answers("node2")]
        assert drop_contradictions(first, whole) == tuple(whole)


def test_a_server_that_restarts_again_tells_nothing_but_that() -> None:
    def with_id(server_id: str) -> list[Observation]:
        own = answers("node2")
        return [
            answers("node1"),
            replace(own, greeting=Seen(replace(own.greeting.get(), server_id=server_id), own.greeting.where)),
        ]

    found = drop_contradictions(contradictions(with_id("NFIRST")), with_id("NSECOND"))
    (node2,) = (each for each in found if isinstance(each, ServerAnswers) and each.directory == "/node2")
    assert isinstance(node2.server, Missing)
    assert node2.server.state is EvidenceState.CONTRADICTORY
    assert isinstance(node2.greeting, Seen), "that it is up is known all the same"
    assert seen_by(found) == [True, False]


def other_start(way: str) -> ServerAnswers:
    """A server that calls itself node1 and has another id: at a second address, or in a response to a ping."""
    greeting = replace(answers("node1").greeting.get(), server_id="NOTHER")
    if way == "address":
        return ServerAnswers("10.0.0.1:4222", greeting=Seen(greeting, "10.0.0.1:4222"))
    return ServerAnswers("", ping=Seen(Ping("NOTHER", "node1", greeting.version, "c", 0.0, 0.0), "STATZ"))


def duplicates(first: list[Observation], again: list[Observation]) -> int:
    cluster = assemble(drop_contradictions(contradictions(first), again), 0.0, RunScope(credentials=True))
    return len(judge("RT004", cluster).findings)


@pytest.mark.parametrize("way", ["address", "ping"])
def test_a_server_that_restarts_during_the_second_look_is_one_node(way: str) -> None:
    """Its stop causes an election, which is the reason to look again."""
    both = [*three("node2", "node2", "node2"), other_start(way)]
    assert contradictions(both).restarted.keys() == {"node1"}
    assert duplicates(three("node1", "node2", "node2"), both) == 0


@pytest.mark.parametrize("way", ["address", "ping"])
def test_two_servers_of_one_name_in_both_looks_are_two_nodes(way: str) -> None:
    both = [*three("node2", "node2", "node2"), other_start(way)]
    assert duplicates(both, both) == 1
    assert duplicates(both, [answers("node1", health=GONE), *both[1:]]) == 1


def test_a_server_that_is_half_up() -> None:
    """Its client port refuses, and then its route port greets; once more the same, of another start."""

    def half_up(server_id: str) -> list[Observation]:
        node = healthy(3).nodes[1]
        files = NodeFiles(
            None, "/node2", node.symphony_config, node.nats_config, node.account_files, node.stream_directories
        )
        refused = Missing.of(Reason.REFUSED, "node2:4222")
        greets = RouteProbe("node2:6222", Seen(RouteGreeting("node2", server_id, "c"), "node2:6222"))
        return [files, ServerAnswers("node2:4222", "/node2", refused), greets]

    first = contradictions(half_up("NFIRST"))
    assert first
    probe = drop_contradictions(first, half_up("NSECOND"))[2]
    assert isinstance(probe, RouteProbe)
    assert isinstance(probe.answer, Missing)
    assert probe.answer.state is EvidenceState.CONTRADICTORY
    assert drop_contradictions(first, half_up("NFIRST")) == tuple(half_up("NFIRST")), (
        "twice the same is for the rules to judge"
    )


def without_route(name: str, other: str, server_id: str | None = None) -> ServerAnswers:
    own = answers(name)
    routes = tuple(route for route in own.routes.get() if route.remote_name != other)
    server = own.server.get()
    started = replace(server, server_id=server_id or server.server_id)
    return replace(own, greeting=NOT_ASKED, routes=Seen(routes, "ROUTEZ"), server=Seen(started, "VARZ"))


def test_a_server_whose_routes_are_being_made() -> None:
    """Two servers without a route: the same two starts twice is for the checks, a new start is no evidence."""

    def pair(server_id: str) -> list[Observation]:
        return [without_route("node1", "node2"), without_route("node2", "node1", server_id), answers("node3")]

    first = contradictions(pair("NFIRST"))
    assert first
    assert drop_contradictions(first, pair("NFIRST")) == tuple(pair("NFIRST"))
    again = drop_contradictions(first, pair("NSECOND"))
    routes = [each.routes for each in again if isinstance(each, ServerAnswers)]
    assert [isinstance(each, Seen) for each in routes] == [True, False, True]


def test_an_account_that_is_just_being_added() -> None:
    """The server's list has it, and its directory had not yet when it was read."""
    node = healthy(3).nodes[0]
    files = NodeFiles(
        None, "/node1", node.symphony_config, node.nats_config, node.account_files, node.stream_directories
    )
    more = Seen(frozenset({*(file.account for file in node.account_files.get()), "ANEW"}), "CLAIMS.LIST")
    first = contradictions([files, answers("node1", resolver_accounts=more)])
    assert first.accounts == {"/node1": frozenset({"ANEW"})}
    assert first
    assert not contradictions([files, answers("node1")])
