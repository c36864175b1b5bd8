"""No test resolves a name of a fixture, or connects to a default port. The guard stops both before any packet."""

from __future__ import annotations

import socket
import subprocess
import sys

import pytest


def audit(event: str, *arguments: object) -> None:
    """Ask the guard without calling the system, so that nothing is sent even if the guard is broken."""
    sys.audit(event, *arguments)


def test_a_name_is_not_resolved() -> None:
    audit("socket.getaddrinfo", "localhost", 80, 0, 0, 0)
    with pytest.raises(socket.gaierror, match="tests resolve no names"):
        audit("socket.getaddrinfo", "symphony.example.com", 443, 0, 0, 0)


@pytest.mark.parametrize(
    ("address", "why"), [(("127.0.0.1", 4222), "default port"), (("203.0.113.7", 443), "do not leave the machine")]
)
def test_an_address_is_not_connected_to(address: tuple[str, int], why: str) -> None:
    with pytest.raises(OSError, match=why):
        audit("socket.connect", None, address)


def test_a_server_of_the_test_is_reached() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()) as client:
        assert client.getpeername() == server.getsockname()


def test_a_doctor_in_another_process_is_guarded() -> None:
    code = "import sys, symphony_doctor; sys.audit('socket.getaddrinfo', 'symphony.example.com', 443, 0, 0, 0)"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=False)
    assert "tests resolve no names" in done.stderr
