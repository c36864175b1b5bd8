"""Queries to the servers of a lab, over a connection of the system account."""

from __future__ import annotations

import contextlib
import json
import logging
import math
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from pathlib import Path
from typing import Any, NamedTuple

import nats
import nats.errors
from nats.aio.client import Client

from symphony_doctor.common.polling import poll
from symphony_doctor.lab.errors import LabError
from symphony_doctor.lab.ports import HOST
from symphony_doctor.sources.deadline import Deadline
from symphony_doctor.sources.http_client import get
from symphony_doctor.sources.tls_context import client_context

# nats-py starts TLS with a protocol that asyncio warns of at each end of a connection; it does no harm
logging.getLogger("asyncio").addFilter(lambda record: "eof_received" not in record.getMessage())

_POLL = 0.05
Replies = dict[str, Any]


@contextlib.asynccontextmanager
async def connected(
    urls: Sequence[str] | str, credentials: Path, authority: Path | None = None
) -> AsyncIterator[Client]:
    """Connect to the first of the ``urls`` that accepts the credentials, and close the connection after the block.

    ``authority`` is the CA certificate of a lab with TLS. Failures on the way are not logged.
    """
    client = await nats.connect(
        servers=urls if isinstance(urls, str) else list(urls),
        user_credentials=str(credentials),
        tls=client_context(authority) if authority is not None else None,
        allow_reconnect=False,
        dont_randomize=True,
        connect_timeout=2,
        error_cb=_ignore,
        inbox_prefix="_INBOX",
    )
    try:
        yield client
    finally:
        with contextlib.suppress(nats.errors.Error, OSError):
            await client.close()


async def ask_servers(
    client: Client, subject: str, payload: bytes = b"", *, expect: int, window: float = 2.0
) -> Replies:
    """Send a request to every server, and return the data or the error of each response by the server's name.

    Stop waiting when ``expect`` servers have responded, or after ``window`` seconds.
    """
    inbox = client.new_inbox()
    subscription = await client.subscribe(inbox)
    replies: Replies = {}
    deadline = time.monotonic() + window
    try:
        await client.publish(subject, payload, reply=inbox)
        while len(replies) < expect and (seconds_left := deadline - time.monotonic()) > 0:
            try:
                message = await subscription.next_msg(timeout=seconds_left)
            except nats.errors.TimeoutError:
                break
            if message.headers:
                break  # a status message, such as "no responders", and not a response
            answer = json.loads(message.data)
            replies[answer["server"]["name"]] = answer.get("data", answer.get("error"))
    finally:
        with contextlib.suppress(nats.errors.Error):
            await subscription.unsubscribe()
    return replies


async def ping(
    client: Client,
    endpoint: str,
    options: dict[str, Any] | None = None,
    *,
    expect: int,
    window: float = 2.0,
) -> Replies:
    """Query a monitoring endpoint, such as JSZ, on all servers. Return the responses by the server's name."""
    payload = json.dumps(options or {}).encode()
    return await ask_servers(client, f"$SYS.REQ.SERVER.PING.{endpoint}", payload, expect=expect, window=window)


async def streams(client: Client, *, expect: int, window: float = 2.0) -> Replies:
    """Return all streams as each server reports them: ``{server: {account: {stream: detail}}}``."""
    options = {"accounts": True, "streams": True, "config": True, "limit": 1024}
    answers = await ping(client, "JSZ", options, expect=expect, window=window)
    by_server: Replies = {}
    for server, answer in answers.items():
        by_server[server] = {}
        for account in answer.get("account_details") or ():
            details = account.get("stream_detail") or ()
            by_server[server][account["id"]] = {detail["name"]: detail for detail in details}
    return by_server


class ReportedReplica(NamedTuple):
    """A stream as one server reports it. ``detail`` is its entry in JSZ."""

    server: str
    account: str
    stream: str
    detail: dict[str, Any]


def replicas_in(streams_by_server: Replies) -> Iterator[ReportedReplica]:
    """Yield each stream of each server in a result of ``streams``."""
    for server, accounts in streams_by_server.items():
        for account, details in accounts.items():
            for stream, detail in details.items():
                yield ReportedReplica(server, account, stream, detail)


async def push_account(client: Client, jwt: str, *, expect: int) -> None:
    """Give an account JWT to every resolver, and make sure that each took it."""
    answers = await ask_servers(client, "$SYS.REQ.CLAIMS.UPDATE", jwt.encode(), expect=expect)
    refused = {name: answer for name, answer in answers.items() if answer.get("code") != 200}  # noqa: PLR2004
    if refused or len(answers) < expect:
        raise LabError(f"{len(answers)} of {expect} servers accepted the account JWT; refused: {refused}")


async def http_status(port: int, path: str, host: str = HOST) -> int | None:
    """Return the HTTP status of a path on a UI port of the lab; ``None`` if nothing responds."""
    try:
        return (await get(host, port, path, Deadline.after(2))).status
    except OSError:
        return None


async def until(
    condition: Callable[[], Awaitable[str | None]], *, within: float, every: float = _POLL, stuck: float = math.inf
) -> None:
    """Poll until ``condition`` returns ``None``. Any other result is a complaint: a text on what is still wrong.

    Raises ``LabError`` with the last complaint after ``within`` seconds, or if it is the same for ``stuck`` seconds.
    """
    last_complaint = None
    unchanged_since = 0.0
    attempts = poll(within, every)
    async for attempt in attempts:
        if (complaint := await condition()) is None:
            return
        if complaint != last_complaint:
            last_complaint = complaint
            unchanged_since = attempt.waited
        if attempt.waited - unchanged_since > stuck:
            break
    raise LabError(f"not within {attempts.waited:.0f} s: {last_complaint}")


async def _ignore(_: Exception) -> None:
    """Ignore an error: nats-py would log it, and the caller sees it as an exception anyway."""
