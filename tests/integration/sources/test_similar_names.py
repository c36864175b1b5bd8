"""Servers before 2.12 respond to a request for every name that their own contains."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import pytest

from symphony_doctor.changes.jetstream.client import JetStreamClient
from symphony_doctor.changes.repairs.actions import meta
from symphony_doctor.changes.repairs.step_io import StepIO
from symphony_doctor.changes.session.session import ConfirmedChange
from symphony_doctor.lab.cluster import Lab
from symphony_doctor.model.server import Greeting
from symphony_doctor.sources.deadline import Deadline
from symphony_doctor.sources.nats.connection import connect
from symphony_doctor.sources.nats.credentials import creds_file
from symphony_doctor.sources.nats.info import greet
from symphony_doctor.sources.nats.monitoring import Varz
from tests.support.servers import OLDEST, server_of
from tests.support.sessions import FakeSession

pytestmark = pytest.mark.cluster


def test_only_the_server_that_was_meant_counts(start: Callable[..., Lab]) -> None:
    """The name ``node`` is part of the names of all three servers."""
    lab = start(3, server_of(OLDEST))

    async def greeting(port: int) -> Greeting:
        return (await greet("127.0.0.1", port, Deadline.after(10))).greeting.get()

    async def run() -> None:
        greetings = [await greeting(node.client_port) for node in lab.nodes]
        address = f"127.0.0.1:{lab.nodes[0].client_port}"
        user = creds_file(lab.system_credentials)
        async with connect(address, user, greetings[0], Deadline.after(10)) as connection:
            connection.names = {each.server_id: "node" for each in greetings}
            for each in greetings:
                name = await connection.ask(
                    each.server_id, "VARZ", Varz, lambda varz: varz.server_name, Deadline.after(10)
                )
                assert name.get() == each.server_name
        async with lab.system_client() as system:
            session = FakeSession(lab.root)
            action_io = StepIO(
                JetStreamClient(system), ConfirmedChange(session), session.access, session.journal.step("", "", "")
            )
            assert list(await asyncio.gather(*(meta._responds(action_io, each) for each in ("node", "node1")))) == [
                False,
                True,
            ]

    asyncio.run(run())
