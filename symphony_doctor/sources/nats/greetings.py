"""The greeting (INFO) of each address, read once per sample and shared by all callers."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterable
from functools import partial

from msgspec.structs import replace

from symphony_doctor.model.certificate import Port, PortCertificate
from symphony_doctor.model.evidence import Missing, Seen
from symphony_doctor.model.server import Greeting
from symphony_doctor.sources.deadline import Deadline
from symphony_doctor.sources.hedging import first_of
from symphony_doctor.sources.nats import info
from symphony_doctor.sources.nats.credentials import Tls
from symphony_doctor.sources.observation import Address, ServerAnswers
from symphony_doctor.sources.task_group import TaskGroup


def unreachable_address(address: Address, missing: Missing) -> ServerAnswers:
    """Return the observation for an address that did not respond."""
    return ServerAnswers(address.text, address.directory, missing)


class Greetings:
    """A cache of greetings by address. ``tls`` has the client certificate."""

    def __init__(self, tasks: TaskGroup, seconds: float, tls: Tls | None) -> None:
        self._tasks = tasks
        self._seconds = seconds
        self._client_certificate = (
            (tls.certificate, tls.key) if tls is not None and tls.certificate is not None else None
        )

    async def of(self, address: Address) -> ServerAnswers:
        """Return the greeting of an address."""
        reading = self._tasks.begin(("greeting", address.text), self._read(address))
        # the task is shared, so a cancelled caller must not cancel it
        return replace(await asyncio.shield(reading), directory=address.directory)

    async def in_arrival_order(self, addresses: Iterable[Address]) -> AsyncIterator[tuple[str, Greeting]]:
        """Yield each address that responds with its greeting, in the order of arrival."""
        for next_greeting in asyncio.as_completed([self.of(address) for address in addresses]):
            greeted = await next_greeting
            if isinstance(greeted.greeting, Seen):
                yield greeted.address, greeted.greeting.value

    async def _read(self, address: Address) -> ServerAnswers:
        """Read the greeting and the certificate of a client port."""
        greet = partial(info.greet, address.host, address.port, Deadline.after(self._seconds), self._client_certificate)
        if address.directory:
            port = await greet()
        else:
            # this may be a load balancer, which sends a further attempt to another server if the first is slow
            port = await first_of(greet, self._seconds)
        return ServerAnswers(
            address.text,
            greeting=port.greeting,
            certificates=(PortCertificate(Port.CLIENT, address.text, port.certificate),),
        )
