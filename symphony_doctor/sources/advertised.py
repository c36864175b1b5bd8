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
from symphony_doctor.sources.nats.finder import timeout_for_guess
from symphony_doctor.sources.observation import Address, ServerAnswers

KnownGreeting = Callable[[Address], Awaitable[ServerAnswers] | None]
"""Returns the greeting of an address that the run connects to anyway; ``None`` for any other address."""

_DEBIAN_HOST_ADDRESS = "127.0.1.1"
"""The address that Debian resolves the local host name to. Other machines resolve that name differently."""


async def greet_advertised(
    address: Address, ui: Address, known: KnownGreeting, deadline: Deadline
) -> AdvertisedAddress:
    """Read the greeting of a NATS address that the instance at ``ui`` advertises to its extensions.

    A loopback address is tested only if the instance runs on this machine. ``known`` returns the greetings that the
    run reads anyway, which saves a second connection.
    """
    # a directory with a scheme, such as ssh://, is on another host or in a container
    is_instance_elsewhere = not _is_local(ui.host) or "://" in (ui.directory or "")
    if _is_local(address.host) and is_instance_elsewhere:
        greeting: Evidence[Greeting] = _not_testable_from_here(address)
    elif (pending_answers := known(address)) is not None:
        greeting = (await pending_answers).greeting
    else:
        greeting = await _read_greeting(address, deadline)
    return AdvertisedAddress(address.host, address.port, greeting)


async def _read_greeting(address: Address, deadline: Deadline) -> Evidence[Greeting]:
    """Connect to an advertised address, and return its greeting or the reason why there is none.

    The first attempt is short, because a firewall may drop the packets in a healthy cluster. Only a port that accepts
    the connection but sends nothing gets a second attempt, with all the remaining time.
    """
    short_deadline = Deadline.after(min(deadline.remaining, timeout_for_guess(deadline.seconds)))
    response = await info.greet(address.host, address.port, short_deadline)
    if _reason(response.greeting) is Reason.NO_RESPONSE:
        has_time_for_retry = deadline.remaining >= deadline.seconds / 2
        if not has_time_for_retry:
            return Missing.of(Reason.TIMED_OUT, address.text, "before the greeting")
        response = await info.greet(address.host, address.port, deadline)

    failure = _reason(response.greeting)
    if failure is Reason.REFUSED and await _is_name_of_this_machine(address.host, deadline):
        # here the name leads to loopback, so the refusal is not evidence about what extensions reach
        return _not_testable_from_here(address)
    # the port sent something other than a client greeting, and showed no TLS certificate
    if failure is Reason.UNREADABLE and not isinstance(response.certificate, Seen):
        # with TLS, it could instead be a server that greets only clients with a certificate
        return Missing.of(Reason.WRONG_KIND, address.text, "a NATS port that is not for clients")
    return response.greeting


def _reason(greeting: Evidence[Greeting]) -> Reason | None:
    return greeting.reason if isinstance(greeting, Missing) else None


def _not_testable_from_here(address: Address) -> Missing:
    return Missing.of(Reason.NOT_READ, address.text, "leads to another machine from here than for extensions")


def _is_local(host: str) -> bool:
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        return host.rpartition(".")[2] == "localhost"
    return address.is_loopback or address.is_unspecified


async def _is_name_of_this_machine(host: str, deadline: Deadline) -> bool:
    """Tell whether a host name resolves to 127.0.1.1, which Debian uses for the name of the local machine."""
    if _is_local(host):
        return False
    try:
        async with asyncio.timeout(deadline.remaining):
            records = await asyncio.get_running_loop().getaddrinfo(host, None, type=socket.SOCK_STREAM)
    except OSError:
        return False
    return any(socket_address[0] == _DEBIAN_HOST_ADDRESS for *_, socket_address in records)
