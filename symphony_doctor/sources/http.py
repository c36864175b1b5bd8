"""The UI ports: GET of the four public endpoints of each instance, all at once."""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Callable
from http import HTTPStatus
from typing import NamedTuple

from msgspec.structs import replace

from symphony_doctor.formats import symphony_info
from symphony_doctor.formats.nats.health import complaints
from symphony_doctor.formats.secrets import harmless
from symphony_doctor.model.evidence import Evidence, Missing, Reason, Seen
from symphony_doctor.model.services import Ui, UiAnswer
from symphony_doctor.sources.advertised import KnownGreeting, greet_advertised
from symphony_doctor.sources.connecting import open_connection
from symphony_doctor.sources.deadline import Deadline, connection_failure
from symphony_doctor.sources.http_client import get
from symphony_doctor.sources.nats.finder import timeout_for_guess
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
    """Query one UI port for the health, the version and the advertised NATS addresses of its instance.

    A refused connection is ``Seen``, because it shows that nothing listens. An unreachable host is ``Missing``.
    ``known`` returns the greetings that the run reads anyway, which saves connections to advertised addresses.
    """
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
    ui = await _query_endpoints(address, fingerprint, deadline, known)
    return Seen(ui, address.text, read_at=time.time())


async def _query_endpoints(
    address: Address, fingerprint: Fingerprint, deadline: Deadline, known_greeting: KnownGreeting
) -> Ui:
    """Request ping, health, ready and symphonyinfo of a UI port at once, then greet the advertised NATS addresses.

    symphonyinfo has these addresses and the OIDC issuer. Its response is used only if none of the other three
    endpoints has failed.
    """
    info_body = b""
    info_request = asyncio.ensure_future(_get(address, INFO, fingerprint, deadline))
    try:
        ping, health, ready = await asyncio.gather(*(_get(address, path, fingerprint, deadline) for path in ENDPOINTS))
        answers = (ping.answer, health.answer, ready.answer)
        # an unhealthy instance has a finding already, and its NATS port may cost another timeout
        if not any(answer.has_failed for answer in answers):
            info = await info_request
            info_body = info.body if info.answer.ok else b""
    finally:
        info_request.cancel()
    version = symphony_info.version(health.body) or symphony_info.version(info_body)
    nats_addresses = [Address(host, port) for host, port in symphony_info.nats_addresses(info_body)]
    advertised = await asyncio.gather(
        *(greet_advertised(nats_address, address, known_greeting, deadline) for nats_address in nats_addresses)
    )
    # the address of the OIDC issuer is kept only with its secrets masked
    issuer, _ = harmless.shown(harmless.Shape.ADDRESS, symphony_info.issuer(info_body), fingerprint)
    return Ui(
        address.text, refused=False, answers=answers, version=version, advertised=tuple(advertised), issuer=issuer
    )


async def ask_peer(
    address: Address, fingerprint: Fingerprint, deadline: Deadline, known: KnownGreeting
) -> Seen[Ui] | None:
    """Ask a port that is only probably a peer's UI port. Return nothing without a version, or after a failure."""
    ui = await ask(address, fingerprint, deadline, known, connect_seconds=timeout_for_guess(deadline.seconds))
    if isinstance(ui, Seen) and ui.value.version and ui.value.works is not False:
        return ui
    return None


class _UiResponse(NamedTuple):
    answer: UiAnswer
    body: bytes = b""


async def _get(address: Address, path: str, fingerprint: Fingerprint, deadline: Deadline) -> _UiResponse:
    """Request one path of a UI port. The body of a response that Symphony does not document is dropped."""
    try:
        response = await get(address.host, address.port, path, deadline, most=MAX_BODY_BYTES)
    except TimeoutError:
        return _UiResponse(UiAnswer(path, None, ("accepts the connection but does not respond",)))
    except (OSError, ValueError):
        # a port with TLS sends an alert, or closes or resets the connection
        return _UiResponse(UiAnswer(path, None, is_other_format=True))
    # a login, the setup wizard and a single-page application send their page for every path
    is_web_page = response.status == HTTPStatus.OK and response.body.lstrip().startswith(b"<")
    answer = UiAnswer(path, response.status, is_other_format=is_web_page)
    if answer.why_unknown is not None:
        return _UiResponse(answer)
    return _UiResponse(replace(answer, words=complaints(response.body, fingerprint)), response.body)
