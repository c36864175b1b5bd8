"""The host of a new node is written like those in the routes of its cluster."""

from __future__ import annotations

import pytest

from symphony_doctor.changes.derivation.route_hosts import RouteMachine, choose_host

_MACHINE = RouteMachine(("node4",), ("192.168.1.4", "10.0.0.4"))
_KNOWN = {name: frozenset({"10.0.0.4"}) for name in ("node4", "node4.example.com", "alias.example.com")}


@pytest.mark.parametrize(
    ("written", "expected"),
    [
        (["node2.example.com"], "node4.example.com"),
        (["node2"], "node4"),
        (["node2.elsewhere.example"], "node4"),
        (["10.0.0.2"], "10.0.0.4"),
        (["node2.example.com", "alias.example.com"], "alias.example.com"),
    ],
)
def test_names_stay_names_and_addresses_stay_in_their_network(written: list[str], expected: str) -> None:
    assert choose_host(_MACHINE, written, [_KNOWN, _KNOWN]) == expected


def test_a_name_that_one_node_cannot_resolve_is_not_used() -> None:
    assert not choose_host(_MACHINE, ["node2.example.com"], [_KNOWN, {}])
