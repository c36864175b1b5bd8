"""Load balancers that the doctor knows only by the connections that real servers remember."""

from __future__ import annotations

import asyncio
import contextlib
import socket
import ssl
from collections.abc import AsyncIterator, Callable
from typing import Any

import pytest
from nats.aio.client import Client

from symphony_doctor.lab import control
from symphony_doctor.lab.cluster import Lab
from symphony_doctor.lab.faults import common
from tests.support.bundling import anonymous_codes
from tests.support.clients import ignore, until_closed
from tests.support.diagnosing import Doctor

pytestmark = pytest.mark.cluster

IDLE = 5
WITHIN = 120


@contextlib.asynccontextmanager
async def balancer(lab: Lab, source: str, *, idle: float | None = None, age: float | None = None) -> AsyncIterator[str]:
    """Forward to the first node from the address ``source``, with an idle timeout or a maximum age. Yield the URL."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        back = await asyncio.open_connection("127.0.0.1", lab.nodes[0].client_port, local_addr=(source, 0))

        async def copy(origin: asyncio.StreamReader, target: asyncio.StreamWriter) -> None:
            while data := await origin.read(65536):
                target.write(data)
                silence.reschedule(idle and asyncio.get_running_loop().time() + idle)
            raise ConnectionError

        with contextlib.closing(writer), contextlib.closing(back[1]), contextlib.suppress(Exception):
            async with asyncio.timeout(age), asyncio.timeout(idle) as silence, asyncio.TaskGroup() as copies:
                copies.create_task(copy(reader, back[1]))
                copies.create_task(copy(back[0], writer))

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        yield f"nats://127.0.0.1:{server.sockets[0].getsockname()[1]}"


async def connect(lab: Lab, url: str, name: str = "application", **options: Any) -> Client:
    client = Client()
    credentials = str(lab.credentials_of("alice"))
    await client.connect(
        url,
        user_credentials=credentials,
        name=name,
        allow_reconnect=False,
        error_cb=ignore,
        connect_timeout=WITHIN,
        **options,
    )
    return client


async def stay_until_cut(lab: Lab, url: str, name: str = "application") -> None:
    client = await connect(lab, url, name)
    await control.until(lambda: until_closed(client), within=WITHIN)


def findings(lab: Lab, codes: str = "LB012,LB013,SV010,SV017") -> list[dict[str, Any]]:
    found: list[dict[str, Any]] = Doctor(lab).run("nats", "--select", codes)[1]["findings"]
    return found


def first_found(lab: Lab, make: Callable[[str], Any]) -> dict[str, Any]:
    """Repeat a fault from new addresses until it is found: on a busy machine, the timers of a round can be late."""
    for number in range(10, 16):
        asyncio.run(make(f"127.0.0.{number}"))
        if found := findings(lab):
            return found[0]
    pytest.fail("no finding")


def test_lb012_fault_idle_timeout(start: Callable[..., Lab]) -> None:
    """Idle clients are cut. With the ping_interval of the remedy, a client outlasts one that nobody pings."""
    lab = start(nodes=1)

    async def lose(source: str) -> None:
        async with balancer(lab, source, idle=IDLE) as url:
            await asyncio.gather(*(stay_until_cut(lab, url) for _ in range(8)))

    found = first_found(lab, lose)
    assert found["code"] == "LB012"
    assert found["title"].startswith("NATS connections from 127.0.0.1")
    assert found["title"].endswith(" s of idle time")
    assert "LB012" in anonymous_codes(lab, "LB012")
    setting = found["remedies"][1]["title"].partition(" set ")[2].partition(", ")[0]
    common.edit_nats_config(lab, "node1", "jetstream {", f"{setting}\nping_max: 100\njetstream {{")
    asyncio.run(lab.restart_node("node1"))

    async def outlast() -> bool:
        async with balancer(lab, "127.0.0.9", idle=IDLE) as url:
            client = await connect(lab, url)
            await asyncio.sleep(IDLE + 3)  # a cut that does not come gives no sign
            is_connected = client.is_connected
            await client.close()
            return is_connected

    assert any(asyncio.run(outlast()) for _ in range(3))
    assert findings(lab) == []


def test_lb012_fault_maximum_lifetime(start: Callable[..., Lab]) -> None:
    """Three programs are cut at the same age, and reconnect."""
    lab = start(nodes=1)

    async def lose(source: str) -> None:
        async def work(number: int) -> None:
            await asyncio.sleep(0.3 * number)
            for _ in range(2):
                client = await connect(lab, url, f"worker{number % 3}")
                while not client.is_closed:
                    await client.publish("hello")
                    await asyncio.sleep(0.1)
            await (await connect(lab, url, f"worker{number % 3}")).close()

        async with balancer(lab, source, age=10) as url:
            await asyncio.gather(*map(work, range(4)))

    assert first_found(lab, lose)["title"].endswith("lifetime of 10 s")


@pytest.mark.parametrize(
    ("tls", "first_bytes", "title"),
    [
        (False, b"PROXY TCP4 10.0.0.1 10.0.0.2 1 2\r\n", "send data that is not NATS"),
        (True, b"PROXY TCP4 10.0.0.1 10.0.0.2 1 2\r\n", "fail the TLS handshake"),
        (False, b"\x16\x03\x01\x00\x05hello", "send data that is not NATS"),
    ],
    ids=["PROXY", "PROXY before TLS", "TLS toward a plain port"],
)
def test_lb013_fault_other_bytes_first(start: Callable[..., Lab], *, tls: bool, first_bytes: bytes, title: str) -> None:
    """The clients are not blamed for their credentials, and a login from that address ends the finding."""
    lab = start(nodes=1, tls=tls)
    sources: list[str] = []

    async def fail(source: str) -> None:
        sources.append(source)
        address = ("127.0.0.1", lab.nodes[0].client_port)
        for each in [socket.create_connection(address, WITHIN, (source, 0)) for _ in range(12)]:
            with each, contextlib.suppress(OSError):
                each.sendall(first_bytes)
                while each.recv(4096):
                    pass

    found = first_found(lab, fail)
    assert (found["code"], found["severity"]) == ("LB013", "warning")
    assert found["title"] == f"All connections from {sources[-1]} to node1 {title}"

    async def log_in() -> None:
        async with balancer(lab, sources[-1]) as url:
            await (await connect(lab, url)).close()

    if not tls:
        asyncio.run(log_in())
        assert findings(lab) == []


def test_a_login_that_a_stopped_node_has_lost_is_no_alarm(start: Callable[..., Lab]) -> None:
    """A script tests the port of each node, and then uses node1. Only that server remembers the login."""
    lab = start(nodes=3, tls=True)
    source = "127.0.0.10"
    for node in lab.nodes:
        for _ in range(12):
            with socket.create_connection(("127.0.0.1", node.client_port), WITHIN, (source, 0)) as connection:
                connection.recv(4096)
    assert [each["code"] for each in findings(lab)] == ["LB013"]

    async def use_node1() -> None:
        async with balancer(lab, source) as url:
            client = await connect(lab, url, tls=ssl.create_default_context(cafile=lab.authority))
            await asyncio.sleep(1)  # a login counts if it outlasts the first failure by a second
            await client.close()

    asyncio.run(use_node1())
    assert findings(lab) == []
    asyncio.run(lab.stop_node("node1"))
    assert findings(lab) == []
    asyncio.run(lab.start_node("node1"))
    asyncio.run(lab.wait_healthy())
    assert [each for each in findings(lab) if source in each["title"]] == []


def test_sv017_fault_slow_logins(start: Callable[..., Lab]) -> None:
    """Some clients of an address are too slow. With the timeout of the remedy, the server waits for them."""
    lab = start(nodes=1)
    address = ("127.0.0.1", lab.nodes[0].client_port)

    async def be_late(source: str) -> None:
        for each in [socket.create_connection(address, WITHIN, (source, 0)) for _ in range(5)]:
            with each, contextlib.suppress(OSError):
                while each.recv(4096):
                    pass
        async with balancer(lab, source) as url:
            await (await connect(lab, url)).close()

    found = first_found(lab, be_late)
    assert found["code"] == "SV017"
    setting = found["remedies"][0]["title"].partition(" set ")[2].partition(" in ")[0]
    common.edit_nats_config(lab, "node1", "jetstream {", f"authorization {{ {setting} }}\njetstream {{")
    asyncio.run(lab.restart_node("node1"))
    with socket.create_connection(address, WITHIN) as late, late.makefile("rb") as lines:
        assert lines.readline().startswith(b"INFO ")
        late.settimeout(3)  # longer than the former timeout
        with pytest.raises(TimeoutError):
            lines.readline()
    assert findings(lab) == []
