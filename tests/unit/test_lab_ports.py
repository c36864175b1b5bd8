"""Ports of labs: those of a given range, held until they are released."""

from __future__ import annotations

import socket
from pathlib import Path
from unittest.mock import Mock

import pytest

from symphony_doctor.lab import ports, preparation
from symphony_doctor.lab.errors import LabError
from symphony_doctor.lab.ports import HOST, RANGE_VARIABLE, Reservation


def test_ports_are_of_the_given_range(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(RANGE_VARIABLE, "21000-21099")
    with Reservation(20) as held:
        assert len({*held.ports}) == 20
        assert all(21000 <= port <= 21099 for port in held.ports)
        with pytest.raises(OSError, match="in use"), socket.create_server((HOST, held.ports[0])):
            pass
    with socket.create_server((HOST, held.ports[0])):
        pass


def test_a_port_is_reserved_again_only_when_no_other_is_left(monkeypatch: pytest.MonkeyPatch) -> None:
    """The doctor would take the server of another lab, at the port of a stopped node, for a node of this one."""
    monkeypatch.setattr(ports, "_used", set())
    monkeypatch.setattr(ports, "_try_bind", lambda port: Mock(getsockname=lambda: (HOST, port)))
    monkeypatch.setenv(RANGE_VARIABLE, "21000-21019")
    first, second, third = (set(Reservation(10).ports) for _ in range(3))
    assert first | second == set(range(21000, 21020))
    assert third <= first | second


@pytest.mark.parametrize(("given", "highest"), [("21000-23400", 21300), ("21000-21099", 21099)])
def test_a_single_instance_leaves_room_for_the_route_ports_of_join(
    given: str, highest: int, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setattr(ports, "_try_bind", lambda port: Mock(getsockname=lambda: (HOST, port)))
    monkeypatch.setenv(RANGE_VARIABLE, given)
    for number in range(5):
        state, _ = preparation.write(preparation.prepare(tmp_path / str(number)), 1, (), "", detached=False, tls=False)
        assert 21000 <= state.nodes[0].address.client_port <= highest


@pytest.mark.parametrize("given", ["20000", "20000-", "30000-20000", "0-100", "20000-70000", "a-b"])
def test_what_is_no_range_is_refused(given: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(RANGE_VARIABLE, given)
    with pytest.raises(LabError, match="expected two ports, such as 20000-24999"):
        Reservation(1)
