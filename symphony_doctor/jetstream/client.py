"""The typed client. A read is repeated. A change is repeated only if it is known not to have happened.

    async with connect(endpoints, login, seconds) as client:
        info = await client.stream("ORDERS")
        await client.update_stream({**info.config, "max_msgs": 1000})

Every method raises ``RequestFailed``. That is a ``RequestUncertain`` if a server may have acted.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Container, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, Final, TypeVar

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.formats.nats.api_responses import (
    Config,
    ConsumerInfo,
    ErrorResponse,
    Message,
    Page,
    Replicated,
    StreamInfo,
)
from symphony_doctor.jetstream.connection import WINDOW, Connection
from symphony_doctor.jetstream.errors import TEMPORARY, Code, RequestFailed, RequestUncertain, ignoring
from symphony_doctor.model import timing
from symphony_doctor.polling import poll
from symphony_doctor.safety.ledger import settings_changed
from symphony_doctor.sources.nats.monitoring import Envelope

T = TypeVar("T")

PATIENCE: Final = timing.ELECTION
"""Seconds for which temporary errors are retried."""

_FIRST_WAIT: Final = PATIENCE / 3
"""Seconds for the first response to a read, however long the timeout is. Later attempts wait longer."""

STREAM_NAMES: Final = "$JS.API.STREAM.NAMES"
_FROM_LEADERS: Final = ("$JS.API.STREAM.INFO.", "$JS.API.CONSUMER.INFO.")


class _Stored(Struct):
    message: Message


def encode(body: object) -> bytes:
    """Return the payload of a request: bytes as they are, nothing for ``None``, and otherwise JSON."""
    if isinstance(body, bytes):
        return body
    return b"" if body is None else msgspec.json.encode(body)


def decode(raw: bytes, kind: type[T], subject: str = "") -> T:
    """Return a response as ``kind``. Raises ``RequestFailed`` with the server's reason if it is an error."""
    try:
        if error := msgspec.json.decode(raw or b"{}", type=ErrorResponse).error:
            code = error.err_code or error.code
            description = error.description or "unknown reason"
            raise RequestFailed(f"{description} ({code})", code, subject)
        return msgspec.json.decode(raw or b"{}", type=kind)
    except (msgspec.DecodeError, ValueError, RecursionError) as flaw:
        raise RequestUncertain(f"the response is not valid: {flaw}", None, subject) from None


async def retry(request: Callable[[], Awaitable[T]], attempts: poll, codes: Container[int | None] = TEMPORARY) -> T:
    """Repeat a request while it fails with one of the ``codes``. The last failure is raised."""
    failure = RequestFailed("no time for a request")
    async for _ in attempts:
        try:
            return await request()
        except RequestFailed as error:
            if error.code not in codes:
                raise
            failure = error
    raise failure


async def until(condition: Callable[[], Awaitable[T]], seconds: float, every: float = 0.25) -> T | None:
    """Poll through temporary errors until a result is true, and return it; ``None`` after ``seconds``."""
    async for _ in poll(seconds, every):
        with ignoring(*TEMPORARY):
            if result := await condition():
                return result
    return None


def _attempts(patience: float, wait: float) -> poll:
    # one lost request must not take all the time
    return poll(patience and max(patience, wait + 1), every=min(0.25, wait / 4))


class JetStream(Connection, frozen=True):
    """The JetStream API of one account. With the system account, also the monitoring of all servers."""

    before_change: Callable[[], None] = lambda: None
    """called before each change, which it can prevent by raising"""
    first_wait: float = _FIRST_WAIT
    server_versions: frozenset[str] = frozenset()
    """the known versions in the cluster; a response has only that of the leader"""

    def for_new_streams(self) -> JetStream:
        """Return a client that soon asks again for a stream or a consumer: none responds before its first election."""
        return replace(self, first_wait=0.2)

    async def read(self, subject: str, kind: type[T], body: object = None, *, patience: float = PATIENCE) -> T:
        """Send a request that changes nothing, until it succeeds or ``patience`` seconds have passed."""
        first = min(self.seconds, self.first_wait if patience and subject.startswith(_FROM_LEADERS) else _FIRST_WAIT)
        attempts = _attempts(patience, first)

        async def once() -> T:
            wait = min(first * attempts.count**2, self.seconds)
            response = decode(await self.request(subject, encode(body), seconds=wait), kind, subject)
            if isinstance(response, Replicated) and not response.is_led:
                raise RequestFailed("it has no leader", Code.NO_LEADER, subject)
            return response

        return await retry(once, attempts)

    async def change(
        self,
        subject: str,
        kind: type[T],
        body: object = None,
        *,
        outcome: Callable[[], Awaitable[T | None]] | None = None,
        patience: float = PATIENCE,
    ) -> T:
        """Send a change, and repeat it for ``patience`` seconds while servers refuse it with a temporary error.

        Without a response the change is uncertain, unless ``outcome`` reads what became of it. That returns the result,
        or ``None`` if the change did not happen and may be sent again.
        """

        async def once() -> T:
            try:
                return await self._send(subject, kind, encode(body))
            except RequestUncertain as error:
                try:
                    if outcome and (result := await outcome()):
                        return result
                except RequestFailed:
                    error.code = None  # still unknown, so it is not repeated
                raise error from None

        codes = TEMPORARY if outcome else TEMPORARY - {Code.NO_RESPONSE}
        return await retry(once, _attempts(patience, self.seconds), codes)

    async def deliver(self, subject: str, kind: type[T], data: bytes, headers: bytes = b"") -> T:
        """Send data to a stream or an upload, at most once. Its subscription may still be on its way to this server."""
        send = partial(self._send, subject, kind, data, headers)
        return await retry(send, poll(timing.LOST_QUORUM, every=0.1), {Code.NO_RESPONDERS})

    async def _send(self, subject: str, kind: type[T], data: bytes, headers: bytes = b"") -> T:
        self.before_change()
        return decode(await self.request(subject, data, headers), kind, subject)

    async def pages(self, subject: str, kind: type[Page[T]], patience: float = PATIENCE) -> tuple[list[T], list[str]]:
        """Return all items of a list, and the names of those that did not respond."""
        found = list[T]()
        absent = list[str]()
        offset = 0
        while True:
            page = await self.read(subject, kind, {"offset": offset}, patience=patience)
            items = page.streams or page.consumers or []
            missing = {*(page.missing or ()), *(page.offline or ())}
            found += items
            absent += sorted(missing)
            offset += page.limit
            if offset >= page.total or not page.limit:
                return found, absent

    async def read_all(
        self, subject: str, body: object, enough: Callable[[list[bytes]], bool], seconds: float = WINDOW
    ) -> list[bytes]:
        """Ask all servers. Return the responses when there are ``enough``, or after ``seconds``."""
        with ignoring(Code.NO_RESPONDERS):
            responses = await self.broadcast(subject, encode(body), enough, seconds, repeats=True)
            self.require_open(subject)
            return responses
        return []

    async def change_all(self, subject: str, body: object, count: int) -> tuple[int, list[str]]:
        """Send a change to ``count`` servers, once. Return how many confirm it, and the reason of each refusal."""
        self.before_change()
        responses = await self.broadcast(subject, encode(body), lambda got: len(got) >= count, WINDOW, repeats=False)
        refusals = []
        for response in responses:
            try:
                decode(response, object)
            except RequestFailed as error:
                refusals.append(error.reason)
        return len(responses) - len(refusals), refusals

    async def servers(
        self,
        subject: str,
        kind: type[T],
        options: Mapping[str, Any] | None = None,
        enough: Callable[[dict[str, T | None]], bool] = lambda _: False,
        seconds: float = WINDOW,
    ) -> dict[str, T | None]:
        """Query a monitoring endpoint of all servers. Return the data by server name; ``None`` for an error."""
        found: dict[str, T | None] = {}

        def add(responses: list[bytes]) -> bool:
            for raw in responses[-1:]:
                with suppress(msgspec.DecodeError):
                    response = msgspec.json.decode(raw, type=Envelope[kind])  # type: ignore[valid-type]
                    found[response.server.name] = response.data
            return enough(found)

        await self.read_all(subject, options, add, seconds)
        return found

    async def server(self, name: str, endpoint: str, kind: type[T], seconds: float = 2.0, **more: object) -> T | None:
        """Query a monitoring endpoint of one server; ``None`` if it does not respond."""
        subject = f"$SYS.REQ.SERVER.PING.{endpoint}"
        options = {"server_name": name, "exact_match": True, **more}
        # before 2.12, each server responds whose name contains this one
        return (await self.servers(subject, kind, options, lambda found: name in found, seconds)).get(name)

    async def stream_names(self, patience: float = PATIENCE) -> list[str]:
        """Return the streams that the meta leader knows."""
        return (await self.pages(STREAM_NAMES, Page[str], patience))[0]

    async def stream(self, name: str, patience: float = PATIENCE) -> StreamInfo:
        """Return a stream when it has a leader."""
        info = await self.read(f"$JS.API.STREAM.INFO.{name}", StreamInfo, patience=patience)
        if info.config.get("name") != name:
            raise RequestFailed(f"the server did not return the configuration of stream {name}")
        return info

    async def find_stream(self, name: str, patience: float = PATIENCE) -> StreamInfo | None:
        """Return a stream when it has a leader; ``None`` if it does not exist, or its server has not loaded it."""
        with ignoring(Code.NO_STREAM):
            return await self.stream(name, patience)
        return None

    async def stream_unless_deleted(self, name: str, patience: float = PATIENCE) -> StreamInfo | None:
        """Return a stream when it has a leader; ``None`` only if the meta leader does not know it either.

        A server also responds with "stream not found" for an assigned stream that it has not loaded.
        """
        async for _ in poll(patience):
            info = await self.find_stream(name, patience)
            if info is not None or name not in await self.stream_names(patience):
                return info
        raise RequestFailed(f"stream {name} exists, but its server has not loaded it", Code.STREAM_OFFLINE)

    async def create_stream(self, config: Config) -> StreamInfo:
        """Create a stream, unless it exists with this configuration."""
        return await self._put_stream("CREATE", config)

    async def update_stream(self, config: Config) -> StreamInfo:
        """Replace the whole configuration of a stream. Derive it from the one that was read."""
        return await self._put_stream("UPDATE", config)

    async def _put_stream(self, verb: str, config: Config) -> StreamInfo:
        async def outcome() -> StreamInfo | None:
            info = await self.find_stream(config["name"])
            return info if info and not settings_changed(config, info.config) else None

        return await self.change(f"$JS.API.STREAM.{verb}.{config['name']}", StreamInfo, config, outcome=outcome)

    async def delete_stream(self, name: str, seen: StreamInfo | None = None) -> None:
        """Delete a stream, if it exists. A lost request is repeated only while the stream is as it was ``seen``."""

        async def outcome() -> bool:
            now = await self.find_stream(name)
            if now and not (seen and (now.created, now.config, now.state) == (seen.created, seen.config, seen.state)):
                raise RequestFailed("a client may have created it again, or written to it")
            return now is None

        with ignoring(Code.NO_STREAM):
            await self.change(f"$JS.API.STREAM.DELETE.{name}", object, outcome=outcome)

    async def message(self, stream: str, which: int | str, *, next_of: str = "") -> Message | None:
        """Return a message by its sequence, or the last one of a subject; ``None`` if it does not exist.

        With the subject ``next_of``, return its first message from that sequence on.
        """
        body = {"seq" if isinstance(which, int) else "last_by_subj": which}
        if next_of:
            body["next_by_subj"] = next_of
        with ignoring(Code.NO_MESSAGE):
            return (await self.read(f"$JS.API.STREAM.MSG.GET.{stream}", _Stored, body)).message
        return None

    async def consumers(self, stream: str) -> tuple[ConsumerInfo, ...]:
        """Return all consumers of a stream, without the internal ones that servers create for mirrors."""
        absent: list[str] = []
        async for _ in poll(PATIENCE):
            found, absent = await self.pages(f"$JS.API.CONSUMER.LIST.{stream}", Page[ConsumerInfo])
            if not absent:
                return tuple(consumer for consumer in found if not consumer.config.get("direct"))
        raise RequestFailed(f"cannot list the consumers: no response for {', '.join(absent)}")

    async def find_consumer(self, stream: str, name: str, patience: float = PATIENCE) -> ConsumerInfo | None:
        """Return a consumer when it has a leader; ``None`` if it does not exist."""
        with ignoring(Code.NO_CONSUMER):
            return await self.read(f"$JS.API.CONSUMER.INFO.{stream}.{name}", ConsumerInfo, patience=patience)
        return None

    async def create_consumer(self, stream: str, config: Config) -> ConsumerInfo:
        """Create a durable consumer, or replace its whole configuration."""
        return await self._put_consumer(stream, config)

    async def update_consumer(self, stream: str, config: Config) -> None:
        """Replace the whole configuration of a consumer, unless its client has deleted it."""
        with ignoring(Code.NO_CONSUMER, Code.NO_CONSUMER_TO_UPDATE):
            await self._put_consumer(stream, config, action="update")

    async def delete_consumer(self, stream: str, name: str) -> None:
        """Delete a consumer, if it exists."""

        async def outcome() -> bool:
            return await self.find_consumer(stream, name) is None

        with ignoring(Code.NO_CONSUMER):
            await self.change(f"$JS.API.CONSUMER.DELETE.{stream}.{name}", object, outcome=outcome)

    async def pause_consumer(self, stream: str, name: str, end: str | None) -> None:
        """Pause a consumer until a time, or resume it with ``None``, unless its client has deleted it."""

        async def outcome() -> bool:
            info = await self.find_consumer(stream, name)
            return info is None or info.config.get("pause_until") == end

        with ignoring(Code.NO_CONSUMER):
            await self.change(f"$JS.API.CONSUMER.PAUSE.{stream}.{name}", object, {"pause_until": end}, outcome=outcome)

    async def _put_consumer(self, stream: str, config: Config, **more: str) -> ConsumerInfo:
        # the newer subject adds ``name`` to the configuration
        verb = "CREATE" if config.get("name") else "DURABLE.CREATE"
        name = config.get("durable_name") or config["name"]
        body = {"stream_name": stream, "config": config, **more}

        async def outcome() -> ConsumerInfo | None:
            info = await self.find_consumer(stream, name)
            # an unchanged configuration is sent to add the replicas that it names
            is_placed = info and info.members >= config.get("num_replicas", 0)
            return info if info and is_placed and not settings_changed(config, info.config) else None

        return await self.change(f"$JS.API.CONSUMER.{verb}.{stream}.{name}", ConsumerInfo, body, outcome=outcome)
