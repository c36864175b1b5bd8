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

from symphony_doctor.changes.jetstream.connection import BROADCAST_TIMEOUT_SECONDS, AccountConnection
from symphony_doctor.changes.jetstream.errors import TEMPORARY, Code, RequestFailed, RequestUncertain, ignoring
from symphony_doctor.common.polling import poll
from symphony_doctor.formats.nats.api_responses import (
    Config,
    ConsumerInfo,
    ErrorResponse,
    ListPage,
    Replicated,
    StoredStreamMessage,
    StreamInfo,
)
from symphony_doctor.model import timing
from symphony_doctor.safety.ledger import settings_changed
from symphony_doctor.sources.nats.monitoring import Envelope

T = TypeVar("T")

PATIENCE: Final = timing.ELECTION
"""Seconds for which temporary errors are retried."""

_FIRST_WAIT: Final = PATIENCE / 3
"""Seconds for the first response to a read, however long the timeout is. Later attempts wait longer."""

STREAM_NAMES: Final = "$JS.API.STREAM.NAMES"
_ANSWERED_BY_LEADER: Final = ("$JS.API.STREAM.INFO.", "$JS.API.CONSUMER.INFO.")


class _StoredMessageResponse(Struct):
    message: StoredStreamMessage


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


def _attempts(patience: float, response_seconds: float) -> poll:
    """Return the attempts of a request: only one if ``patience`` is 0, else enough to outlast one lost response."""
    seconds = max(patience, response_seconds + 1) if patience else 0
    return poll(seconds, every=min(0.25, response_seconds / 4))


class JetStreamClient(AccountConnection, frozen=True):
    """The JetStream API of one account. With the system account, also the monitoring of all servers."""

    before_change: Callable[[], None] = lambda: None
    """called before each change, which it can prevent by raising"""
    first_wait: float = _FIRST_WAIT
    server_versions: frozenset[str] = frozenset()
    """the known versions in the cluster; a response has only that of the leader"""

    def for_new_streams(self) -> JetStreamClient:
        """Return a client that soon asks again for a stream or a consumer: none responds before its first election."""
        return replace(self, first_wait=0.2)

    async def read(self, subject: str, kind: type[T], body: object = None, *, patience: float = PATIENCE) -> T:
        """Send a request that changes nothing, and return its response as ``kind``. Raises ``RequestFailed``.

        Temporary errors and lost responses are retried for ``patience`` seconds. A stream or a consumer without a
        leader counts as such an error. The first attempt has a short timeout, and each further one a longer one.
        """
        # only a leader responds to these subjects, so there is no response during an election
        may_await_election = bool(patience) and subject.startswith(_ANSWERED_BY_LEADER)
        preferred_timeout = self.first_wait if may_await_election else _FIRST_WAIT
        first_timeout = min(self.seconds, preferred_timeout)
        attempts = _attempts(patience, first_timeout)

        async def read_once() -> T:
            # grows with the square of the attempt's number, up to the timeout of the connection
            timeout = min(first_timeout * attempts.count**2, self.seconds)
            raw_response = await self.request(subject, encode(body), seconds=timeout)
            response = decode(raw_response, kind, subject)
            if isinstance(response, Replicated) and not response.is_led:
                raise RequestFailed("it has no leader", Code.NO_LEADER, subject)
            return response

        return await retry(read_once, attempts)

    async def change(
        self,
        subject: str,
        kind: type[T],
        body: object = None,
        *,
        outcome: Callable[[], Awaitable[T | None]] | None = None,
        patience: float = PATIENCE,
    ) -> T:
        """Send a change, and return its response as ``kind``. Retry temporary refusals for ``patience`` seconds.

        If the response is lost, a server may have acted, so the change is not simply repeated. Without ``outcome``,
        ``RequestUncertain`` is raised. Otherwise ``outcome`` reads the cluster's state: it returns the result if the
        change has happened, and ``None`` if it has not and may be sent again.
        """

        async def send_once() -> T:
            """Send the change. If the response is lost, return its outcome if that shows a success, and else raise."""
            try:
                return await self._send(subject, kind, encode(body))
            except RequestUncertain as error:
                try:
                    result = await outcome() if outcome else None
                except RequestFailed:
                    error.code = None  # the outcome is still unknown, and an error without a code is not retried
                    result = None
                if result:
                    return result
                # `retry` below decides by the error's code whether the change is sent again
                raise error from None

        # a lost response is retried only if `outcome` can show that the change has not happened
        retried_codes = TEMPORARY if outcome else TEMPORARY - {Code.NO_RESPONSE}
        return await retry(send_once, _attempts(patience, self.seconds), retried_codes)

    async def deliver(self, subject: str, kind: type[T], data: bytes, headers: bytes = b"") -> T:
        """Send data to a stream or an upload, at most once, and return the response as ``kind``.

        Only "no responders" is retried, because the receiver's subscription may still be on its way to this server.
        """
        send = partial(self._send, subject, kind, data, headers)
        return await retry(send, poll(timing.LOST_QUORUM, every=0.1), {Code.NO_RESPONDERS})

    async def _send(self, subject: str, kind: type[T], data: bytes, headers: bytes = b"") -> T:
        self.before_change()
        return decode(await self.request(subject, data, headers), kind, subject)

    async def pages(
        self, subject: str, kind: type[ListPage[T]], patience: float = PATIENCE
    ) -> tuple[list[T], list[str]]:
        """Read all pages of a list. Return its streams or consumers, and the names of those that did not respond."""
        items = list[T]()
        unanswered_names = list[str]()
        offset = 0
        while True:
            page = await self.read(subject, kind, {"offset": offset}, patience=patience)
            items += page.streams or page.consumers or []
            unanswered_names += sorted({*(page.missing or ()), *(page.offline or ())})
            offset += page.limit
            if offset >= page.total or not page.limit:
                return items, unanswered_names

    async def read_all(
        self,
        subject: str,
        body: object,
        enough: Callable[[list[bytes]], bool],
        seconds: float = BROADCAST_TIMEOUT_SECONDS,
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
        responses = await self.broadcast(
            subject, encode(body), lambda got: len(got) >= count, BROADCAST_TIMEOUT_SECONDS, repeats=False
        )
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
        seconds: float = BROADCAST_TIMEOUT_SECONDS,
    ) -> dict[str, T | None]:
        """Query a monitoring endpoint of all servers. Return the data by server name, with ``None`` for an error.

        Responses are collected for ``seconds``, or until ``enough`` accepts those so far. An invalid one is ignored.
        """
        data_by_server: dict[str, T | None] = {}

        def add_newest_response(responses: list[bytes]) -> bool:
            if responses:
                with suppress(msgspec.DecodeError):
                    envelope = msgspec.json.decode(responses[-1], type=Envelope[kind])  # type: ignore[valid-type]
                    data_by_server[envelope.server.name] = envelope.data
            return enough(data_by_server)

        await self.read_all(subject, options, add_newest_response, seconds)
        return data_by_server

    async def server(self, name: str, endpoint: str, kind: type[T], seconds: float = 2.0, **more: object) -> T | None:
        """Query a monitoring endpoint of one server; ``None`` if it does not respond."""
        subject = f"$SYS.REQ.SERVER.PING.{endpoint}"
        options = {"server_name": name, "exact_match": True, **more}
        # before 2.12, each server responds whose name contains this one
        data_by_server = await self.servers(subject, kind, options, lambda responses: name in responses, seconds)
        return data_by_server.get(name)

    async def stream_names(self, patience: float = PATIENCE) -> list[str]:
        """Return the streams that the meta leader knows."""
        names, _ = await self.pages(STREAM_NAMES, ListPage[str], patience)
        return names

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
        """Send STREAM.CREATE or STREAM.UPDATE. After a lost response, repeat it unless it has taken effect."""

        async def outcome() -> StreamInfo | None:
            info = await self.find_stream(config["name"])
            return info if info and not settings_changed(config, info.config) else None

        return await self.change(f"$JS.API.STREAM.{verb}.{config['name']}", StreamInfo, config, outcome=outcome)

    async def delete_stream(self, name: str, seen: StreamInfo | None = None) -> None:
        """Delete a stream, if it exists.

        If the response is lost and the stream still exists, the request is repeated only if the stream is exactly as in
        ``seen``, which the caller read before. Otherwise the deletion could destroy a client's new data.
        """

        async def is_deleted() -> bool:
            """Tell whether the stream is gone. Raise if it exists, but may not be the one that was to be deleted."""
            current = await self.find_stream(name)
            if current is None:
                return True
            is_as_seen = seen is not None and (current.created, current.config, current.state) == (
                seen.created,
                seen.config,
                seen.state,
            )
            if not is_as_seen:
                raise RequestFailed("a client may have created it again, or written to it")
            return False

        with ignoring(Code.NO_STREAM):
            await self.change(f"$JS.API.STREAM.DELETE.{name}", object, outcome=is_deleted)

    async def message(self, stream: str, which: int | str, *, next_of: str = "") -> StoredStreamMessage | None:
        """Return a message by its sequence, or the last one of a subject; ``None`` if it does not exist.

        With the subject ``next_of``, return its first message from that sequence on.
        """
        body = {"seq" if isinstance(which, int) else "last_by_subj": which}
        if next_of:
            body["next_by_subj"] = next_of
        with ignoring(Code.NO_MESSAGE):
            return (await self.read(f"$JS.API.STREAM.MSG.GET.{stream}", _StoredMessageResponse, body)).message
        return None

    async def consumers(self, stream: str) -> tuple[ConsumerInfo, ...]:
        """Return all consumers of a stream, without the internal ones that servers create for mirrors."""
        unanswered_names: list[str] = []
        async for _ in poll(PATIENCE):
            consumers, unanswered_names = await self.pages(f"$JS.API.CONSUMER.LIST.{stream}", ListPage[ConsumerInfo])
            if not unanswered_names:
                return tuple(consumer for consumer in consumers if not consumer.config.get("direct"))
        raise RequestFailed(f"cannot list the consumers: no response for {', '.join(unanswered_names)}")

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

    async def _put_consumer(self, stream: str, config: Config, **options: str) -> ConsumerInfo:
        """Create or update a consumer, and return it. ``options`` are further fields of the request.

        After a lost response, the request is repeated unless the consumer has this configuration and its replicas.
        """
        # CREATE would add `name` to a configuration that has only `durable_name`; the older DURABLE.CREATE does not
        verb = "CREATE" if config.get("name") else "DURABLE.CREATE"
        name = config.get("durable_name") or config["name"]
        body = {"stream_name": stream, "config": config, **options}

        async def consumer_if_applied() -> ConsumerInfo | None:
            info = await self.find_consumer(stream, name)
            if info is None:
                return None
            # the settings alone prove nothing: an unchanged configuration is sent to add the replicas that it names
            has_replicas = info.members >= config.get("num_replicas", 0)
            return info if has_replicas and not settings_changed(config, info.config) else None

        subject = f"$JS.API.CONSUMER.{verb}.{stream}.{name}"
        return await self.change(subject, ConsumerInfo, body, outcome=consumer_if_applied)
