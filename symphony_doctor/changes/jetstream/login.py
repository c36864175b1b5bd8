"""The login to the first server that accepts it."""

from __future__ import annotations

import asyncio
import contextlib
import ssl
from collections.abc import AsyncIterator, Iterable, Mapping
from typing import Any

import nats.errors
from msgspec import Struct
from msgspec.structs import replace
from nats.aio.client import Client

from symphony_doctor.changes.jetstream.client import JetStreamClient
from symphony_doctor.changes.jetstream.connection import RESPONSE_TIMEOUT_SECONDS, server_reason
from symphony_doctor.changes.jetstream.errors import RequestFailed
from symphony_doctor.model.action import RepairRefused
from symphony_doctor.model.evidence import Missing
from symphony_doctor.model.names import format_address
from symphony_doctor.sources.deadline import Deadline, describe_connection_error
from symphony_doctor.sources.kubernetes.port_forward import forward_ports
from symphony_doctor.sources.nats.client import DoctorClient, ignore_error
from symphony_doctor.sources.nats.credentials import Credentials, sign_in
from symphony_doctor.sources.nats.key_owners import connection_name, process_id
from symphony_doctor.sources.nats.monitoring import Envelope, UserInfo
from symphony_doctor.sources.remote.container_host import ContainerHost


class LoginEndpoint(Struct, frozen=True):
    """A server's ``host:port``. If it requires TLS, also the TLS context and whether the handshake comes first."""

    address: str
    tls: ssl.SSLContext | None = None
    tls_first: bool = False
    pod: ContainerHost | None = None
    """the pod whose port is forwarded for the connection"""
    environment: Mapping[str, str] = {}
    """that of kubectl"""


class LoginRejected(RepairRefused):
    """No server has accepted a login, and at least one has rejected its credentials."""


@contextlib.asynccontextmanager
async def connect(
    endpoints: Iterable[LoginEndpoint], login: Credentials, seconds: float, *, echoes: bool = True, **own_user: str
) -> AsyncIterator[JetStreamClient]:
    """Try the endpoints in order, each for ``seconds``, and yield a client of the first that accepts the login.

    ``own_user`` has ``user`` and ``password`` for a server that the doctor has started. No other gets a password.
    Without ``echoes``, the client does not receive its own messages.
    If no login succeeds, raise ``RepairRefused``, or its subclass ``LoginRejected`` if a server has rejected the user.
    """
    # each reason is reported once, with the first server that gave it
    failures_by_reason: dict[str, str] = {}
    is_rejected = False
    for endpoint in endpoints:
        async with contextlib.AsyncExitStack() as stack:
            # a pod is reached through a forwarded port, which closes with ``stack``
            reachable_endpoint = await _forward_if_pod(endpoint, seconds, stack)
            if isinstance(reachable_endpoint, Missing):
                failures_by_reason[reachable_endpoint.why] = reachable_endpoint.why
                continue
            client = DoctorClient()
            stack.push_async_callback(_close, client)
            try:
                await _log_in(client, reachable_endpoint, login, seconds, {**own_user, "no_echo": not echoes})
            except (TimeoutError, OSError, ssl.SSLError, nats.errors.Error, ValueError, RequestFailed) as error:
                cause = client.server_error or error
                reason = _describe_failure(cause)
                failures_by_reason.setdefault(reason, f"{endpoint.address}: {reason}")
                is_rejected = is_rejected or is_rejection(cause)
                continue
            # a short login timeout must not shorten the wait for later responses
            yield JetStreamClient(client, max(seconds, RESPONSE_TIMEOUT_SECONDS))
            return
    error_type = LoginRejected if is_rejected else RepairRefused
    failures = "; ".join(failures_by_reason.values()) or "no known address"
    raise error_type(f"cannot log in to any server: {failures}")


async def _log_in(
    client: DoctorClient, endpoint: LoginEndpoint, login: Credentials, seconds: float, more_options: dict[str, Any]
) -> None:
    """Connect a client to one server within ``seconds``, and raise the error if that fails.

    If the operator has supplied the credentials, also raise if their user belongs to another account than expected.
    """
    async with asyncio.timeout(seconds):
        await client.connect(**_connect_options(endpoint, login, seconds) | more_options)
        # the server sends the INFO with the user's limit only after the first PONG, so wait for one more round trip
        await client.flush(int(seconds) + 1)
        is_supplied_by_operator = login.made is None  # not made by the doctor from a seed
        if is_supplied_by_operator and login.account is not None:
            await _check_account(JetStreamClient(client, seconds), login)


def is_rejection(error: BaseException) -> bool:
    """Tell whether a server has refused or ended a connection because of its user."""
    text = server_reason(error).lower()
    return "authorization" in text or "authentication" in text


async def _forward_if_pod(
    endpoint: LoginEndpoint, seconds: float, stack: contextlib.AsyncExitStack
) -> LoginEndpoint | Missing:
    """Return the endpoint; for a pod, with the local address of a port that is forwarded until ``stack`` ends."""
    if endpoint.pod is None:
        return endpoint
    _, _, pod_port = endpoint.address.rpartition(":")
    forwarded = await forward_ports(
        endpoint.pod, (int(pod_port),), endpoint.environment, Deadline.after(seconds), stack
    )
    if isinstance(forwarded, Missing):
        return forwarded
    _, local_host, local_port = forwarded[0]
    return replace(endpoint, address=format_address(local_host, local_port))


def _connect_options(endpoint: LoginEndpoint, login: Credentials, seconds: float) -> dict[str, Any]:
    """Return the options of nats-py for one attempt without reconnects. The name identifies this doctor to others."""
    scheme = "tls" if endpoint.tls else "nats"
    options: dict[str, Any] = {
        "servers": [f"{scheme}://{endpoint.address}"],
        "name": connection_name(process_id()),
        "allow_reconnect": False,
        "max_reconnect_attempts": 0,
        "connect_timeout": max(1, int(seconds)),
        "inbox_prefix": (login.inbox_prefix or "_INBOX").encode(),
        "error_cb": ignore_error,
    }
    if endpoint.tls is not None:
        options["tls"] = endpoint.tls
        options["tls_handshake_first"] = endpoint.tls_first
    return options | sign_in(login)


async def _check_account(client: JetStreamClient, login: Credentials) -> None:
    """Verify that supplied credentials belong to the expected account. Temporary users may not send this request."""
    user = (await client.read("$SYS.REQ.USER.INFO", Envelope[UserInfo], patience=0)).data
    if user is None or user.account != login.account:
        raise RequestFailed("the credentials belong to a different account")


async def _close(client: Client) -> None:
    with contextlib.suppress(TimeoutError, OSError, nats.errors.Error):
        async with asyncio.timeout(0.5):
            await client.close()


def _describe_failure(error: BaseException) -> str:
    """Return why a login has failed, in a text that contains no secret."""
    text = server_reason(error)
    if is_rejection(error):
        return f"rejected the credentials ({text})"
    if isinstance(error, OSError) and not isinstance(error, TimeoutError):
        return describe_connection_error(error)
    if isinstance(error, TimeoutError):
        return "timed out"
    # the message of another error can quote the credentials
    return text if isinstance(error, nats.errors.Error | RequestFailed) else type(error).__name__
