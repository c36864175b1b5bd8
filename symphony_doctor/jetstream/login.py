"""The login to the first server that accepts it."""

from __future__ import annotations

import asyncio
import contextlib
import json
import logging
import ssl
from collections.abc import AsyncIterator, Iterable, Mapping
from typing import Any

import nats.errors
from msgspec import Struct
from msgspec.structs import replace
from nats.aio.client import Client

from symphony_doctor.model.action import RepairRefused
from symphony_doctor.model.evidence import Missing
from symphony_doctor.sources.deadline import Deadline, describe_connection_error, format_address
from symphony_doctor.sources.kubernetes.port_forward import forward_ports
from symphony_doctor.sources.nats.credentials import Credentials, sign_in
from symphony_doctor.sources.remote.container_host import ContainerHost

logging.getLogger("nats").addHandler(logging.NullHandler())
logging.getLogger("nats").propagate = False
# nats-py starts TLS with a protocol that asyncio warns of at each end of a connection; it does no harm
logging.getLogger("asyncio").addFilter(lambda record: "eof_received" not in record.getMessage())


class Endpoint(Struct, frozen=True):
    """A server's ``host:port``. If it requires TLS, also the TLS context and whether the handshake comes first."""

    address: str
    tls: ssl.SSLContext | None = None
    tls_first: bool = False
    pod: ContainerHost | None = None
    """the pod whose port is forwarded for the connection"""
    environment: Mapping[str, str] = {}
    """that of kubectl"""


@contextlib.asynccontextmanager
async def connect(endpoints: Iterable[Endpoint], login: Credentials, seconds: float) -> AsyncIterator[Client]:
    """Connect to the first server that accepts the login. Raises ``RepairRefused`` if none does."""
    tried: list[str] = []
    for endpoint in endpoints:
        async with contextlib.AsyncExitStack() as stack:
            reachable = await _reachable(endpoint, seconds, stack)
            if isinstance(reachable, Missing):
                tried.append(reachable.why)
                continue
            client = Client()
            stack.push_async_callback(_close, client)
            try:
                async with asyncio.timeout(seconds):
                    await client.connect(**_options(reachable, login, seconds))
                    await _check_account(client, login)
            except (TimeoutError, OSError, ssl.SSLError, nats.errors.Error, ValueError) as error:
                tried.append(f"{endpoint.address}: {_words(error)}")
                continue
            yield client
            return
    raise RepairRefused(f"cannot log in to any server: {'; '.join(tried) or 'no known address'}")


async def _reachable(endpoint: Endpoint, seconds: float, stack: contextlib.AsyncExitStack) -> Endpoint | Missing:
    """Return the endpoint; for a pod, with the local address of a forwarded port."""
    if endpoint.pod is None:
        return endpoint
    port = int(endpoint.address.rpartition(":")[2])
    found = await forward_ports(endpoint.pod, (port,), endpoint.environment, Deadline.after(seconds), stack)
    return found if isinstance(found, Missing) else replace(endpoint, address=format_address(*found[0][1:]))


def _options(endpoint: Endpoint, login: Credentials, seconds: float) -> dict[str, Any]:
    options: dict[str, Any] = {
        "servers": [f"{'tls' if endpoint.tls else 'nats'}://{endpoint.address}"],
        "name": "symphony-doctor repair",
        "allow_reconnect": False,
        "max_reconnect_attempts": 0,
        "connect_timeout": max(1, int(seconds)),
        "inbox_prefix": (login.inbox_prefix or "_INBOX").encode(),
        "error_cb": _ignore,
    }
    if endpoint.tls is not None:
        options["tls"] = endpoint.tls
        options["tls_handshake_first"] = endpoint.tls_first
    return options | sign_in(login)


async def _check_account(client: Client, login: Credentials) -> None:
    """Verify that supplied credentials belong to the expected account. Temporary users may not send this request."""
    if login.made is not None:
        return
    reply = await client.request("$SYS.REQ.USER.INFO", b"", timeout=60)
    account = (json.loads(reply.data).get("data") or {}).get("account")
    if account != login.account:
        raise ValueError("the credentials belong to a different account")


async def _close(client: Client) -> None:
    with contextlib.suppress(TimeoutError, OSError, nats.errors.Error):
        async with asyncio.timeout(0.5):
            await client.close()


def _words(error: BaseException) -> str:
    text = str(error).lower()
    if "authorization" in text or "authentication" in text:
        return "rejected the credentials"
    if isinstance(error, OSError) and not isinstance(error, TimeoutError):
        return describe_connection_error(error)
    return "timed out" if isinstance(error, TimeoutError) else type(error).__name__


async def _ignore(_error: Exception) -> None:
    """Ignore a connection error. The request that awaits a response reports it."""
