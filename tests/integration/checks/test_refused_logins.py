"""Real servers that refuse the doctor's own login."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from contextlib import ExitStack

import pytest

from symphony_doctor.lab.cluster import Lab
from symphony_doctor.lab.faults import common
from symphony_doctor.lab.ports import HOST
from tests.support.diagnosing import Doctor, above_info
from tests.support.limited_accounts import limit_account

pytestmark = pytest.mark.cluster

LIMIT = 8


def test_sv019_fault_the_server_is_at_max_connections(start: Callable[..., Lab]) -> None:
    """Connections that never log in use up the limit, so that no check can ask for the numbers."""
    lab = start(nodes=1)
    settings = f"max_connections: {LIMIT}\nauthorization {{ timeout: 100 }}\njetstream {{"
    common.edit_nats_config(lab, "node1", "jetstream {", settings)
    asyncio.run(lab.restart_node("node1"))
    with ExitStack() as held:
        for _ in range(LIMIT):
            held.enter_context(socket.create_connection((HOST, lab.nodes[0].client_port))).recv(1)
        status, report = Doctor(lab).run("both")
    assert [(found["code"], found["title"]) for found in above_info(report)] == [
        ("SV019", "node1 refuses new clients: maximum connections exceeded")
    ]
    assert status == 1
    assert "SV019" not in {found["code"] for found in Doctor(lab).run("both")[1]["findings"]}


def test_an_account_at_its_limit_is_named_without_the_system_account(start: Callable[..., Lab]) -> None:
    lab = start(nodes=1)
    server = f"nats://{HOST}:{lab.nodes[0].client_port}"
    arguments = ("--server", server, "--creds", str(lab.credentials_of("alice")))

    async def titles_while_full() -> list[str]:
        await limit_account(lab, conn=2)
        async with lab.client("alice"), lab.client("alice"):
            _, report = await asyncio.to_thread(Doctor(lab).run_with, *arguments)
        return [found["title"] for found in above_info(report)]

    (title,) = asyncio.run(titles_while_full())
    assert title.startswith("node1 refuses new clients of account")
