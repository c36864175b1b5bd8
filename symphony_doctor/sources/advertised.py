"""The NATS address that an instance gives to extensions. Only its greeting is read; no credentials are sent."""

from __future__ import annotations

import asyncio
import ipaddress
import socket
from collections.abc import Awaitable, Callable

from symphony_doctor.model.evidence import Evidence, Missing, Reason, Seen
from symphony_doctor.model.server import Greeting
from symphony_doctor.model.services import AdvertisedAddress
from symphony_doctor.sources.deadline import Deadline
from symphony_doctor.sources.nats import info
from symphony_doctor.sources.nats.finder import brief
from symphony_doctor.sources.observation import Address, ServerAnswers

KnownGreeting = Callable[[Address], Awaitable[ServerAnswers] | None]
"""Returns the greeting of an address that the run connects to anyway; ``None`` for any other address."""

_OWN_NAME = "127.0.1.1"
"""The address that Debian resolves the local host name to. Other machines resolve that name differently."""


async def greet_advertised(
    address: Address, ui: Address, known: KnownGreeting, deadline: Deadline
) -> AdvertisedAddress:
    """Read the greeting of an address that the instance at ``ui`` advertises."""
    if _is_local(address.host) and (not _is_local(ui.host) or "://" in (ui.directory or "")):
        greeting: Evidence[Greeting] = _only_there(address)
    elif (shared := known(address)) is not None:
        greeting = (await shared).greeting
    else:
        greeting = await _greeting(address, deadline)
    return AdvertisedAddress(address.host, address.port, greeting)


async def _greeting(address: Address, deadline: Deadline) -> Evidence[Greeting]:
    # a firewall may drop the packets in a healthy cluster: only a port that accepts gets the whole time
    found = await info.greet(
        address.host, address.port, Deadline.after(min(deadline.remaining, brief(deadline.seconds)))
    )
    if _reason(found.greeting) is Reason.NO_RESPONSE:
        if deadline.remaining < deadline.seconds / 2:
            return Missing.of(Reason.TIMED_OUT, address.text, "before the greeting")
        found = await info.greet(address.host, address.port, deadline)
    if _reason(found.greeting) is Reason.REFUSED and await _is_own_name(address.host, deadline):
        return _only_there(address)
    if _reason(found.greeting) is Reason.UNREADABLE and not isinstance(found.certificate, Seen):
        # with TLS, it is a server that greets only clients with a certificate
        return Missing.of(Reason.WRONG_KIND, address.text, "a NATS port that is not for clients")
    return found.greeting


def _reason(greeting: Evidence[Greeting]) -> Reason | None:
    return greeting.reason if isinstance(greeting, Missing) else None


def _only_there(address: Address) -> Missing:
    return Missing.of(Reason.NOT_READ, address.text, "leads to another machine from here than for extensions")


def _is_local(host: str) -> bool:
    try:
        found = ipaddress.ip_address(host)
    except ValueError:
        return host.rpartition(".")[2] == "localhost"
    return found.is_loopback or found.is_unspecified


async def _is_own_name(host: str, deadline: Deadline) -> bool:
    if _is_local(host):
        return False
    try:
        async with asyncio.timeout(deadline.remaining):
            found = await asyncio.get_running_loop().getaddrinfo(host, None, type=socket.SOCK_STREAM)
    except OSError:
        return False
    return any(each[4][0] == _OWN_NAME for each in found)
