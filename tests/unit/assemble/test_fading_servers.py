"""A server whose routes are still listed, while its host drops all packets."""

from __future__ import annotations

from msgspec.structs import replace

from symphony_doctor.api import Node, Seen
from symphony_doctor.diagnosis.assemble.server_state import fading_servers
from symphony_doctor.testing import healthy

SILENT_SECONDS = 60.0


def peer_of_node3(name: str, *, connections: int, silent_for: float = 0.1) -> Node:
    """Return a node that has so many of its four connections to node3. The meta leader is node1."""
    node = healthy(3).node(name)
    routes = [replace(it, connections=connections) if it.remote_name == "node3" else it for it in node.routes.get()]
    jetstream = node.jetstream.get()
    replicas = [replace(it, active=silent_for) if it.name == "node3" else it for it in jetstream.meta.replicas]
    jetstream = replace(jetstream, meta=replace(jetstream.meta, replicas=tuple(replicas)))
    return replace(node, routes=Seen(tuple(routes), "ROUTEZ"), jetstream=Seen(jetstream, "JSZ"))


def test_a_server_that_the_leader_does_not_hear_and_whose_routes_lack_connections() -> None:
    leader = peer_of_node3("node1", connections=1, silent_for=SILENT_SECONDS)
    assert fading_servers([leader, peer_of_node3("node2", connections=2)]) == {"node3"}


def test_not_while_the_leader_hears_it() -> None:
    assert not fading_servers([peer_of_node3("node1", connections=1), peer_of_node3("node2", connections=2)])


def test_not_if_it_is_cut_off_from_the_leader_alone() -> None:
    leader = peer_of_node3("node1", connections=1, silent_for=SILENT_SECONDS)
    assert not fading_servers([leader, peer_of_node3("node2", connections=4)])


def test_not_by_the_word_of_a_follower_which_hears_only_the_leader() -> None:
    follower = peer_of_node3("node2", connections=2, silent_for=SILENT_SECONDS)
    assert not fading_servers([peer_of_node3("node1", connections=1), follower])
