"""Clients that real servers refuse or disconnect."""

from __future__ import annotations

import asyncio
import socket
import ssl
import time
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from nats.aio.client import Client
from nats.errors import Error

from symphony_doctor.formats.nats import jwt_make
from symphony_doctor.formats.nats.nkey import NkeyKind, create_seed, public_of_seed
from symphony_doctor.lab import control, layout
from symphony_doctor.lab.cluster import Lab
from tests.support.clients import ignore, until_closed
from tests.support.diagnosing import Doctor

pytestmark = pytest.mark.cluster


def credentials(account_seed: str, name: str, folder: Path, deny: Iterable[str] = (), **claims: int) -> str:
    """Write the credentials of a new user, and return where."""
    seed = create_seed(NkeyKind.USER)
    user = {**jwt_make.user_claims(public_of_seed(seed), name, deny_publish=deny), **claims}
    file = folder / f"{name}.creds"
    file.write_text(jwt_make.credentials_file(jwt_make.encode(user, account_seed, issued_at=1), seed))
    return str(file)


@asynccontextmanager
async def connected(lab: Lab, file: str) -> AsyncIterator[Client]:
    """Connect to one node, and leave no socket behind where it refuses."""
    client = Client()
    try:
        await client.connect(lab.urls("node2"), user_credentials=file, allow_reconnect=False, error_cb=ignore)
        yield client
    finally:
        await client.close()


def test_sv010_fault_refused_clients(start: Callable[..., Lab], tmp_path: Path) -> None:
    """Servers tell all of them the same, 'Authorization Violation', and the doctor why."""
    lab = start(nodes=3)
    alice = lab.keys.users[0].seed
    files = (
        credentials(alice, "late", tmp_path, exp=int(time.time()) - 60),
        credentials(create_seed(NkeyKind.ACCOUNT), "stranger", tmp_path),
    )

    async def lose() -> None:
        for file in files * 3:
            with pytest.raises(Error, match="Authorization Violation"):
                async with connected(lab, file):
                    pass
        for _ in range(3):
            async with connected(lab, str(lab.credentials_of("alice"))) as client:
                client._max_payload = 2**30
                await client.publish("large", bytes(2**21))
                await control.until(lambda: until_closed(client), within=10)

    asyncio.run(lose())
    _, report = Doctor(lab).run("nats")
    assert {(each["code"], each["title"]) for each in report["findings"]} == {
        ("SV010", "The credentials of late have expired"),
        ("SV010", "The credentials of stranger are of an account that this cluster does not have"),
        ("SV010", "The messages of alice exceed their limit"),
    }


def test_sv011_fault_another_ca(start: Callable[..., Lab]) -> None:
    """Clients know another CA than the one that signed the certificate of the server."""
    lab = start(nodes=1, tls=True)
    context = ssl.create_default_context()
    context.check_hostname = False
    # with TLS 1.3 this client leaves without a word
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    for _ in range(3):
        with socket.create_connection(("127.0.0.1", lab.node("node1").client_port), timeout=10) as connection:
            connection.recv(4096)
            with pytest.raises(ssl.SSLCertVerificationError):
                context.wrap_socket(connection)

    async def complaint() -> str | None:
        log = (lab.node("node1").directory / layout.NATS_LOG).read_text()
        return None if log.count("unknown certificate authority") == 3 else "the server writes to its log"

    asyncio.run(control.until(complaint, within=10))
    (finding,) = Doctor(lab).run("files")[1]["findings"]
    assert finding["code"] == "SV011"
    assert "do not trust" in finding["title"]
    assert finding["title"].endswith("certificate of node1")


def test_sv013_fault_a_subject_is_not_permitted(start: Callable[..., Lab], tmp_path: Path) -> None:
    """The client stays connected, and its messages are discarded."""
    lab = start(nodes=3)
    file = credentials(lab.keys.users[0].seed, "prices", tmp_path, deny=("orders.>",))

    async def publish() -> None:
        async with connected(lab, file) as client:
            for _ in range(3):
                await client.publish("orders.new", b"1")
            await client.flush()

    asyncio.run(publish())
    (finding,) = Doctor(lab).run("files")[1]["findings"]
    assert (finding["code"], finding["nodes"]) == ("SV013", ["node2"])
    assert finding["title"].endswith("lacks the permission to publish to orders.new")
