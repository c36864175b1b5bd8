"""The errors with which a server refuses a login."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Iterator, Sequence
from typing import Final

from symphony_doctor.formats.host_port import host_port
from symphony_doctor.model.access import RefusedLogin
from symphony_doctor.model.evidence import Missing, Reason, Seen
from symphony_doctor.sources.connecting import open_connection
from symphony_doctor.sources.deadline import Deadline
from symphony_doctor.sources.nats.credentials import Credentials
from symphony_doctor.sources.observation import ServerAnswers

_ERROR: Final = re.compile(r"(?:nats:|-ERR) '(.{1,200})'\s*")
"""An error of the protocol, as nats-py or the server writes it."""

_MAX_WAIT_SECONDS: Final = 0.5
"""Seconds to wait for an error after the greeting. A full server sends it at once."""

_REPORTED: Final = frozenset({Reason.TOO_MANY_CLIENTS, Reason.LOGIN_REFUSED, Reason.IDENTITY_REFUSED})
"""The reasons that can be faults of the cluster. Invalid credentials in an option are not."""


def stated_refusal(line: str, address: str) -> Missing | None:
    """Return the refusal that a line states. ``None`` if it is not a server's error, or rejects the credentials."""
    match = _ERROR.fullmatch(line)
    if match is None:
        return None
    error = match[1].lower()
    if "connections exceeded" in error:
        return Missing.of(Reason.TOO_MANY_CLIENTS, address, error)
    if re.search(r"authorization|authentication (?!timeout)", error):
        return None
    return Missing.of(Reason.LOGIN_REFUSED, address, error)


async def early_refusal(address: str, deadline: Deadline) -> Missing | None:
    """Connect without a login, and return the refusal that follows the greeting; ``None`` if none arrives in time.

    A full server sends its error and closes the connection. A client that has begun its login or its TLS handshake
    by then may see only a reset.
    """
    host, port = host_port(address) or ("", None)
    if port is None:
        return None
    try:
        async with asyncio.timeout(min(_MAX_WAIT_SECONDS, deadline.remaining)):
            reader, writer = await open_connection(host, port)
            try:
                await reader.readline()  # the greeting (INFO)
                line = await reader.readline()
            finally:
                writer.transport.abort()
    except (OSError, ValueError):
        return None
    return stated_refusal(line.decode(errors="replace"), address)


def refused_logins(user: Credentials, answers: Sequence[ServerAnswers]) -> Iterator[RefusedLogin]:
    """Yield the refusals among the answers of the servers to one user."""
    is_accepted = any(map(_has_accepted, answers))
    for answer in answers:
        server_name = answer.greeting.value.server_name if isinstance(answer.greeting, Seen) else ""
        for result in (answer.server, answer.ping):
            if isinstance(result, Missing) and result.reason in _REPORTED:
                yield RefusedLogin(server_name, user.account or "", result, is_accepted)


def _has_accepted(answer: ServerAnswers) -> bool:
    if isinstance(answer.server, Seen) or isinstance(answer.ping, Seen):
        return True
    return answer.server.reason is Reason.NOT_SYSTEM_ACCOUNT
