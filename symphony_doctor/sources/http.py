"""The UI ports: GET of the four public endpoints of each instance, all at once."""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Callable

from symphony_doctor.formats import symphony_info
from symphony_doctor.formats.nats.health import complaints
from symphony_doctor.formats.secrets import harmless
from symphony_doctor.model.evidence import Evidence, Missing, Reason, Seen
from symphony_doctor.model.services import Ui, UiAnswer
from symphony_doctor.sources.advertised import KnownGreeting, greet_advertised
from symphony_doctor.sources.connecting import open_connection
from symphony_doctor.sources.deadline import Deadline, connection_failure, describe_connection_error
from symphony_doctor.sources.http_client import NotHttpError, get
from symphony_doctor.sources.nats.finder import brief
from symphony_doctor.sources.observation import Address

ENDPOINTS = ("/api/v1/ping", "/api/v1/health", "/api/v1/ready")
INFO = "/api/v1/symphonyinfo"

MAX_BODY_BYTES = 64 * 1024
"""Bytes of a body that are read."""

Fingerprint = Callable[[str], str]


async def ask(
    address: Address,
    fingerprint: Fingerprint,
    deadline: Deadline,
    known: KnownGreeting = lambda _: None,
    *,
    connect_seconds: float = math.inf,
) -> Evidence[Ui]:
    """Query one UI port. A refused connection is ``Seen`` evidence; an unreachable host is ``Missing``."""
    try:
        async with asyncio.timeout(min(deadline.remaining, connect_seconds)):
            _, writer = await open_connection(address.host, address.port)
        writer.transport.abort()
    except TimeoutError:
        # a firewall may drop the packets, so a timeout is not evidence about the instance
        return Missing.of(Reason.CONNECT_TIMED_OUT, address.text)
    except (OSError, UnicodeError, OverflowError) as error:
        missing = connection_failure(error, address.text)
        if missing.reason is Reason.REFUSED:
            return Seen(Ui(address.text, refused=True, answers=()), address.text)
        return missing
    asking = asyncio.ensure_future(_get(address, INFO, fingerprint, deadline))
    try:
        responses = await asyncio.gather(*(_get(address, path, fingerprint, deadline) for path in ENDPOINTS))
        answers = tuple(answer for answer, _ in responses)
        # an unhealthy instance has a finding already, and its NATS port may cost another timeout
        described, body = await asking if all(each.ok for each in answers) else (None, b"")
    finally:
        asking.cancel()
    body = body if described is not None and described.ok else b""
    version = symphony_info.version(responses[1][1]) or symphony_info.version(body)
    advertised = await asyncio.gather(
        *(greet_advertised(Address(*each), address, known, deadline) for each in symphony_info.nats_addresses(body))
    )
    issuer, _ = harmless.shown(harmless.Shape.ADDRESS, symphony_info.issuer(body), fingerprint)
    ui = Ui(address.text, refused=False, answers=answers, version=version, advertised=tuple(advertised), issuer=issuer)
    return Seen(ui, address.text, read_at=time.time())


async def ask_peer(
    address: Address, fingerprint: Fingerprint, deadline: Deadline, known: KnownGreeting
) -> Seen[Ui] | None:
    """Ask a port that is only probably a peer's UI port. Return nothing unless a healthy instance responds."""
    found = await ask(address, fingerprint, deadline, known, connect_seconds=brief(deadline.seconds))
    if isinstance(found, Seen) and found.value.version and all(each.ok for each in found.value.answers):
        return found
    return None


async def _get(address: Address, path: str, fingerprint: Fingerprint, deadline: Deadline) -> tuple[UiAnswer, bytes]:
    try:
        response = await get(address.host, address.port, path, deadline, most=MAX_BODY_BYTES)
    except TimeoutError:
        return UiAnswer(path, None, ("accepts the connection but does not respond",)), b""
    except NotHttpError:
        return UiAnswer(path, None, ("does not respond with HTTP",)), b""
    except (OSError, ValueError) as error:
        return UiAnswer(path, None, (describe_connection_error(error),)), b""
    return UiAnswer(path, response.status, complaints(response.body, fingerprint)), response.body
