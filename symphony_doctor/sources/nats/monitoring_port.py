"""The HTTP monitoring port of a server: the same responses as to the system account, without credentials."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Iterable, Sequence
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
from symphony_doctor.sources.nats.finder import ServerFinder, timeout_for_guess
from symphony_doctor.sources.nats.resolver import AccountStatz
from symphony_doctor.sources.nats.server import ask
from symphony_doctor.sources.nats.shortfalls import with_shortfalls
from symphony_doctor.sources.observation import Address, NodeFiles, Record, ServerAnswers
from symphony_doctor.sources.reading import QueryContext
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
        self._base_path = "".join(f"/{segment}" for segment in listen.base_path.split("/") if segment)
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
        """Request one monitoring endpoint over HTTP. This is the counterpart of ``Connection.ask``.

        ``options`` have the names that the system account uses, and are translated for the URL. The body is decoded as
        the type ``answer``, and ``understand`` converts that to the result. Any failure is returned as ``Missing``.

        With ``is_recorded``, the raw body is also passed to the recorder, if there is one.
        """
        query = {_PARAMETERS.get(key, key): _VALUES.get((key, value), value) for key, value in options.items()}  # type: ignore[arg-type]
        path = f"{self._base_path}/{endpoint.lower()}?{urlencode(query)}"
        try:
            response = await get(
                self._address.host, self._address.port, path, deadline, most=MAX_RECEIVED_BYTES, tls=self._context
            )
            # the status is ignored, because a failed health check has its result in the body too
            decoded = msgspec.json.decode(response.body, type=answer)
        except TimeoutError:
            return Missing.of(Reason.REQUEST_TIMED_OUT, endpoint)
        except (*NOT_JSON, NotHttpError) as error:
            cause = error if isinstance(error, NotHttpError) else type(error).__name__
            return Missing.of(Reason.UNEXPECTED_RESPONSE, endpoint, f"an unexpected response: {cause}")
        except (OSError, ValueError) as error:
            return connection_failure(error, self._address.text)
        if self._record is not None and is_recorded:
            self._record(server_id, endpoint, response.body)
        return Seen(understand(decoded), endpoint, read_at=time.time())


async def query_monitoring_ports(
    finder: ServerFinder,
    files: Sequence[NodeFiles],
    outside: AddressMap,
    tls: Tls,
    reading: QueryContext,
    seconds: float,
) -> list[ServerAnswers]:
    """Query the monitoring port of each server that has greeted, and return the answers of those that respond.

    A node whose files were not read is tried at the port number of another one: nats.config is copied between nodes.
    """
    listen_by_directory = _configured_listens(files)
    guessed_listen = _guess_listen(listen_by_directory.values())
    ports: dict[str, MonitoringPort] = {}

    async def query(greeted: ServerAnswers, greeting: Greeting) -> ServerAnswers | None:
        """Query one server; ``None`` if it has no monitoring port, or the port cannot be reached from here."""
        listen = listen_by_directory.get(greeted.directory or "", guessed_listen)
        if listen is None:
            return None
        address = _monitoring_address(greeted, listen, outside)
        if address is None:
            return None
        port = MonitoringPort(address, listen, tls, reading.record)
        if not await _leads_to_server(port, greeting.server_id, seconds):
            return None
        # kept for the second round of requests below
        ports[greeting.server_id] = port
        return await _query_port(port, greeting.server_id, reading, seconds, greeted.who)

    async with TaskGroup() as tasks:
        queries = {
            greeting.server_id: tasks.begin(greeting.server_id, query(greeted, greeting))
            async for greeted, greeting in finder.servers()
        }
        results = zip(queries, await asyncio.gather(*queries.values()), strict=True)
        answers_by_id = _identified_answers(results)
    # ask again where a replica may lack unacknowledged messages, and add that to the answers
    answers_by_id = await with_shortfalls(answers_by_id, ports, reading.pacer)
    return list(answers_by_id.values())


def _configured_listens(files: Sequence[NodeFiles]) -> dict[str, MonitoringListen | None]:
    """Return the monitoring listener of each node whose nats.config was read, by directory; ``None`` if it has none."""
    return {node.directory: node.nats_config.value.monitoring for node in files if isinstance(node.nats_config, Seen)}


def _guess_listen(configured: Iterable[MonitoringListen | None]) -> MonitoringListen | None:
    """Guess the monitoring listener of a node whose files were not read: that of another node, without its host."""
    any_listen = next(filter(None, configured), None)
    return replace(any_listen, host=None) if any_listen else None


def _monitoring_address(greeted: ServerAnswers, listen: MonitoringListen, outside: AddressMap) -> Address | None:
    """Return the address at which this machine reaches a server's monitoring port; ``None`` if there is none.

    A listener without a host is tried on the host of the client port. A container can publish the port under another
    number, which ``outside`` knows.
    """
    client_host, _, _ = greeted.address.rpartition(":")
    host_and_port = outside.place(greeted.directory, listen.host or client_host.strip("[]"), listen.port)
    return None if host_and_port is None else Address(*host_and_port)


def _identified_answers(results: Iterable[tuple[str, ServerAnswers | None]]) -> dict[str, ServerAnswers]:
    """Return the answers by server ID, without the servers that were not queried or did not report their ID."""
    return {server_id: answers for server_id, answers in results if answers is not None and answers.server_id}


async def _leads_to_server(port: MonitoringPort, server_id: str, seconds: float) -> bool:
    """Tell whether a port responds quickly, and belongs to the expected server. Its address may be a guess."""
    deadline = Deadline.after(timeout_for_guess(seconds))
    actual_id = await port.ask(
        server_id, "VARZ", monitoring.Varz, lambda varz: varz.server_id, deadline, is_recorded=False
    )
    return isinstance(actual_id, Seen) and actual_id.value == server_id


async def _query_port(
    port: MonitoringPort, server_id: str, reading: QueryContext, seconds: float, label: str
) -> ServerAnswers:
    """Query all endpoints of a server, and the number of clients of each account. ``label`` names it in the display."""
    deadline = reading.pacer.deadline(seconds)
    answers, clients = await asyncio.gather(
        ask(port, server_id, reading, deadline, lambda _: None, label),
        port.ask(server_id, "ACCSTATZ", AccountStatz, lambda statz: statz.connections, deadline, is_recorded=False),
    )
    return answers.with_clients(clients.value if isinstance(clients, Seen) else None)
