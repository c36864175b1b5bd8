"""HEALTHZ: a server that had no time to look at itself is asked again."""

from __future__ import annotations

import asyncio
from typing import Any

import msgspec
import pytest

from symphony_doctor.model.evidence import Evidence, EvidenceState, Missing, Seen
from symphony_doctor.model.server import Health
from symphony_doctor.sources.deadline import Deadline
from symphony_doctor.sources.nats import server as server_questions
from symphony_doctor.sources.pacing import Pacer

BUSY = "failed to be ready for connections after 1ms: "
STARTING = "failed to be ready for connections after 1ms: leafnode, websocket, server"


def ask(*errors: str) -> tuple[Evidence[Health], int]:
    """Return what is found where a server gives these answers, one after the other, and how many it was asked for."""
    asked: list[str] = []

    class Server:
        async def ask(self, *request: Any, **_: Any) -> Evidence[Any]:
            _, _, answer, understand, _ = request
            error = errors[len(asked)]
            asked.append(error)
            reported = (
                {"status": "error", "errors": [{"type": "CONNECTION", "error": error}]} if error else {"status": "ok"}
            )
            return Seen(understand(msgspec.convert(reported, answer)), "HEALTHZ")

    way: Any = Server()
    found = asyncio.run(server_questions._health(way, "N1", Pacer(), Deadline.after(5)))
    return found, len(asked)


@pytest.mark.parametrize("times", [0, 1, 2])
def test_a_busy_server_is_asked_until_it_has_looked(times: int) -> None:
    """Seen on nats-server 2.15 on a machine with all cores in use: it lists no port, as it did not get to them."""
    assert ask(*[BUSY] * times, "") == (Seen(Health(ok=True, problems=()), "HEALTHZ"), times + 1)


def test_a_server_that_never_gets_to_it_is_unknown() -> None:
    found, _ = ask(*[BUSY] * 3)
    assert isinstance(found, Missing)
    assert found.state is EvidenceState.TIMED_OUT


def test_ports_that_are_not_open_are_a_problem() -> None:
    assert ask(STARTING) == (Seen(Health(ok=False, problems=(STARTING,)), "HEALTHZ"), 1)
