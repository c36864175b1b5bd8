"""The HTTP monitoring port of a server: the same responses as to the system account, without credentials."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Sequence
from typing import Final, TypeVar
from urllib.parse import urlencode

import msgspec
from msgspec.structs import replace

from symphony_doctor.formats.position import NOT_JSON
from symphony_doctor.model.configuration import MonitoringListen
from symphony_doctor.model.evidence import Evidence, Missing, Reason, Seen
from symphony_doctor.model.server import Greeting
from symphony_doctor.sources.deadline import Deadline, connection_failure
from symphony_doctor.sources.discovery.container import AddressMap
from symphony_doctor.sources.http_client import NotHttpError, get
from symphony_doctor.sources.nats import monitoring
from symphony_doctor.sources.nats.connection import MAX_RECEIVED_BYTES
from symphony_doctor.sources.nats.credentials import Tls
from symphony_doctor.sources.nats.finder import ServerFinder, brief
from symphony_doctor.sources.nats.resolver import AccountStatz
from symphony_doctor.sources.nats.server import ask
from symphony_doctor.sources.nats.shortfalls import with_shortfalls
from symphony_doctor.sources.observation import Address, NodeFiles, Record, ServerAnswers
from symphony_doctor.sources.reading import Reading
from symphony_doctor.sources.task_group import TaskGroup

A = TypeVar("A")
V = TypeVar("V")

_PARAMETERS: Final = {"consumer": "consumers", "account": "acc", "subscriptions_detail": "subs"}
_VALUES: Final = {("state", 1): "closed", ("subscriptions_detail", True): "detail"}
"""Options that have another name or value in a URL than in a request of the system account (monitor.go)."""


class MonitoringPort:
    """The monitoring port of one server."""

    def __init__(self, address: Address, listen: MonitoringListen, tls: Tls, record: Record | None) -> None:
        self._address = address
        self._base = "".join(f"/{each}" for each in listen.base_path.split("/") if each)
        self._context = tls.context(address.text) if listen.has_tls else None
        self._record = record

    async def ask(
        self,
        server_id: str,
        endpoint: str,
        answer: type[A],
        understand: Callable[[A], V],
        deadline: Deadline,
        *,
        is_recorded: bool = True,
        **options: bool | int | str,
    ) -> Evidence[V]:
        """Ask for one endpoint, as ``Connection.ask`` does."""
        query = {_PARAMETERS.get(key, key): _VALUES.get((key, value), value) for key, value in options.items()}  # type: ignore[arg-type]
        path = f"{self._base}/{endpoint.lower()}?{urlencode(query)}"
        try:
            # the health check has its result in the body, whatever the status
            body = (
                await get(
                    self._address.host, self._address.port, path, deadline, most=MAX_RECEIVED_BYTES, tls=self._context
                )
            ).body
            found = msgspec.json.decode(body, type=answer)
        except TimeoutError:
            return Missing.of(Reason.REQUEST_TIMED_OUT, endpoint)
        except (*NOT_JSON, NotHttpError) as error:
            kind = error if isinstance(error, NotHttpError) else type(error).__name__
            return Missing.of(Reason.UNEXPECTED_RESPONSE, endpoint, f"an unexpected response: {kind}")
        except (OSError, ValueError) as error:
            return connection_failure(error, self._address.text)
        if self._record is not None and is_recorded:
            self._record(server_id, endpoint, body)
        return Seen(understand(found), endpoint, read_at=time.time())


async def query_monitoring_ports(
    finder: ServerFinder, files: Sequence[NodeFiles], outside: AddressMap, tls: Tls, reading: Reading, seconds: float
) -> list[ServerAnswers]:
    """Return the answers of the servers whose monitoring port responds.

    A node whose files were not read is tried at the port of another one: nats.config is copied between nodes.
    """
    listens = {
        each.directory: each.nats_config.value.monitoring for each in files if isinstance(each.nats_config, Seen)
    }
    model = next(filter(None, listens.values()), None)
    ports: dict[str, MonitoringPort] = {}

    async def query(greeted: ServerAnswers, greeting: Greeting) -> ServerAnswers | None:
        listen = listens.get(greeted.directory or "", model and replace(model, host=None))
        host = greeted.address.rpartition(":")[0].strip("[]")
        place = outside.place(greeted.directory, listen.host or host, listen.port) if listen else None
        if listen is None or place is None:
            return None
        port = MonitoringPort(Address(*place), listen, tls, reading.record)
        key = greeting.server_id
        soon = Deadline.after(brief(seconds))
        there = await port.ask(key, "VARZ", monitoring.Varz, lambda varz: varz.server_id, soon, is_recorded=False)
        if isinstance(there, Missing) or there.value != key:
            return None
        ports[key] = port
        deadline = reading.pacer.deadline(seconds)
        answers, clients = await asyncio.gather(
            ask(port, key, reading, deadline, lambda _: None, greeted.who),
            port.ask(key, "ACCSTATZ", AccountStatz, lambda statz: statz.connections, deadline, is_recorded=False),
        )
        return answers.with_clients(clients.value if isinstance(clients, Seen) else None)

    async with TaskGroup() as tasks:
        asked = {
            greeting.server_id: tasks.begin(greeting.server_id, query(greeted, greeting))
            async for greeted, greeting in finder.servers()
        }
        responses = zip(asked, await asyncio.gather(*asked.values()), strict=True)
        answers = {server_id: each for server_id, each in responses if each is not None and each.server_id}
    return list((await with_shortfalls(answers, ports, reading.pacer)).values())
