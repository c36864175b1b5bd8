"""Requests for a join: the state of servers and streams, and calls to the JetStream API."""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final

import nats.errors
from msgspec import Struct
from msgspec.structs import replace
from nats.aio.client import Client

from symphony_doctor.errors import DoctorError
from symphony_doctor.jetstream.connection import ask_servers
from symphony_doctor.safety.ledger import ConsumerCopy, Position, StreamCopy, is_durable, upstreams

_PAGE: Final = 256
_ALL: Final = 2**31 - 1
_POLL: Final = 0.25
_ANSWER: Final = 5.0
_LISTING: Final = 30.0

_TRANSIENT: Final = frozenset({10004, 10005, 10008, 10009, 10023, 10035, 10039, 10049, 10076, 10118})
"""Temporary errors of the JetStream API while the cluster forms (jetstream errors.json)."""

_MEMORY: Final = "memory"


class RequestFailed(DoctorError):  # noqa: N818 - named by what it is
    """A server refused a request or did not respond. The message names the stream or the server, and the response."""

    exit_code = 1

    def __init__(self, message: str, code: int | None = None) -> None:
        super().__init__(message)
        self.code = code
        """the error code of the JetStream API"""


class ConsumerRecord(Struct, frozen=True):
    """A consumer and its position. ``acknowledged`` is the stream sequence of its ack floor."""

    name: str
    config: dict[str, Any]
    acknowledged: int
    delivered: int
    leader: str = ""
    is_by_leader: bool = True
    """the consumer's leader reported it; a follower's state can be older, or from another copy"""
    copies: dict[str, int] = {}
    """the last message acknowledged by the copy of each server"""
    created: str = ""
    counts: tuple[int, int] = (0, 0)
    """``acknowledged`` and ``delivered`` by the consumer's own sequence"""

    @property
    def is_durable(self) -> bool:
        """Tell whether the consumer persists without a client."""
        return is_durable(self.config)

    @property
    def is_kept(self) -> bool:
        """Tell whether its position survives a restart of its only server, if its stream does."""
        return self.is_durable and not self.config.get("mem_storage")

    def as_copy(self) -> ConsumerCopy:
        """Convert the consumer to the ledger's type."""
        acknowledged, delivered = map(Position, (self.acknowledged, self.delivered), self.counts)
        return ConsumerCopy(self.name, self.config, self.created, delivered, acknowledged, self.leader, (*self.copies,))


class StreamRecord(Struct, frozen=True):
    """A stream as its server reports it."""

    account: str
    name: str
    config: dict[str, Any]
    messages: int
    first: int
    last: int
    consumers: tuple[ConsumerRecord, ...] = ()
    leader: str = ""
    copies: dict[str, int] = {}
    """the last sequence in the copy of each server"""
    late: tuple[str, ...] = ()
    """servers whose replicas are not current, as the same server reports them"""
    created: str = ""
    size: int = 0
    refills: bool = False
    """it is a mirror whose origin is known to have all its messages"""
    silent: dict[str, float] = {}
    """seconds since the last contact with each of its origins"""

    def as_copy(self) -> StreamCopy:
        """Convert the stream to the ledger's type."""
        consumers = tuple(each.as_copy() for each in self.consumers if each.is_durable)
        state = self.messages, self.first, self.last
        return StreamCopy(
            self.name, self.config, self.created, *state, self.leader, (*self.copies,), self.silent, consumers
        )

    @property
    def key(self) -> tuple[str, str]:
        """Return account and name."""
        return self.account, self.name

    @property
    def is_file(self) -> bool:
        """Tell whether it survives a restart of its only server."""
        return self.config.get("storage") != _MEMORY

    @property
    def is_mirror(self) -> bool:
        """Tell whether its messages are those of another stream."""
        return bool(self.config.get("mirror"))


class ServerState(Struct, frozen=True):
    """What one server reports of itself, and of the meta group."""

    name: str
    id: str
    version: str
    leader: str
    peers: tuple[str, ...]
    """the other peers that are current, as the leader reports them"""
    size: int
    is_clustered: bool
    tags: tuple[str, ...] = ()


async def read_state(system: Client, server: str) -> ServerState | None:
    """Query the state of one server by its name; ``None`` if it does not respond."""
    varz = await _ask_server(system, server, "VARZ")
    jsz = await _ask_server(system, server, "JSZ")
    if varz is None or jsz is None:
        return None
    meta = jsz.get("meta_cluster") or {}
    replicas = meta.get("replicas") or []
    return ServerState(
        name=varz["server_name"],
        id=varz["server_id"],
        version=varz.get("version", ""),
        leader=meta.get("leader", ""),
        peers=tuple(each["name"] for each in replicas if each.get("current") and not each.get("offline")),
        size=meta.get("cluster_size", 0),
        is_clustered=bool(meta),
        tags=tuple(varz.get("tags") or ()),
    )


async def read_streams(system: Client, server: str) -> tuple[StreamRecord, ...]:
    """Return all streams of all accounts that a server has, with their consumers."""

    async def accounts(**options: object) -> dict[str, list[Any]]:
        answer = await _ask_server(system, server, "JSZ", {"accounts": True, **options}, seconds=_LISTING)
        if answer is None:
            raise RequestFailed(f"{server} does not list its streams")
        return {each["id"]: each.get("stream_detail") or [] for each in answer.get("account_details") or ()}

    details = {"streams": True, "consumer": True, "config": True}
    found = await accounts(**details, limit=_PAGE)
    if len(found) == _PAGE:
        every = await accounts(limit=_ALL)
        for offset in range(_PAGE, len(every), _PAGE):
            found |= await accounts(**details, limit=_PAGE, offset=offset)
        # the first page is not sorted before 2.11.2, and accounts come and go between pages
        for account in every.keys() - found.keys():
            found |= await accounts(**details, account=account)
    return tuple(_record(server, account, detail) for account, streams in found.items() for detail in streams)


async def read_all_streams(system: Client, servers: Iterable[str]) -> tuple[StreamRecord, ...]:
    """Return the streams of several servers, each once: with the state of its leader, and the consumers of all."""
    found: dict[tuple[str, str], StreamRecord] = {}
    for server in servers:
        for each in await read_streams(system, server):
            found[each.key] = _joined(found[each.key], each) if each.key in found else each
    return tuple(found.values())


def _record(server: str, account: str, detail: Mapping[str, Any]) -> StreamRecord:
    state, cluster = detail["state"], detail.get("cluster") or {}
    replicas = cluster.get("replicas") or []
    late = tuple(each["name"] for each in replicas if not each.get("current") or each.get("offline"))
    return StreamRecord(
        account=account,
        name=detail["name"],
        config=detail["config"],
        messages=state["messages"],
        first=state["first_seq"],
        last=state["last_seq"],
        consumers=tuple(_consumers(server, detail.get("consumer_detail") or ())),
        leader=cluster.get("leader") or ("" if replicas else server),
        copies={server: state["last_seq"]},
        created=detail.get("created", ""),
        size=state["bytes"],
        silent=upstreams(detail),
        late=late,
    )


def _consumers(server: str, details: Iterable[Mapping[str, Any]]) -> Iterator[ConsumerRecord]:
    for each in details:
        config = each.get("config") or {}
        # skip the internal consumers that servers create for mirrors and sources
        if config and not config.get("direct"):
            leader, acknowledged = (each.get("cluster") or {}).get("leader") or "", each["ack_floor"]["stream_seq"]
            yield ConsumerRecord(
                name=each["name"],
                config=config,
                acknowledged=acknowledged,
                delivered=each["delivered"]["stream_seq"],
                leader=leader,
                is_by_leader=leader in {"", server},
                copies={server: acknowledged},
                created=each.get("created", ""),
                counts=(each["ack_floor"]["consumer_seq"], each["delivered"]["consumer_seq"]),
            )


async def ask_jetstream(
    client: Client, subject: str, body: Mapping[str, Any], *, seconds: float = 30.0
) -> dict[str, Any]:
    """Send a JetStream API request, and retry temporary errors for ``seconds``. Raises ``RequestFailed``."""
    until = time.monotonic() + seconds
    payload = json.dumps(body).encode() if body else b""
    while True:
        try:
            reply = await client.request(f"$JS.API.{subject}", payload, timeout=_ANSWER)
            answer: dict[str, Any] = json.loads(reply.data)
        except nats.errors.NoRespondersError:
            text = "no server responds"
        except (TimeoutError, nats.errors.Error, OSError) as error:
            if not client.is_connected:
                raise RequestFailed(f"{subject}: the connection was lost") from None
            text = "no response" if isinstance(error, TimeoutError) else type(error).__name__
        else:
            error_ = answer.get("error")
            if error_ is None:
                return answer
            text = f"{error_.get('description', 'refused')} ({error_.get('err_code')})"
            if error_.get("err_code") not in _TRANSIENT:
                raise RequestFailed(f"{subject}: {text}", error_.get("err_code"))
        if time.monotonic() > until:
            raise RequestFailed(f"{subject}: {text}")
        await asyncio.sleep(_POLL)


async def _ask_server(
    system: Client, server: str, endpoint: str, options: Mapping[str, Any] | None = None, *, seconds: float = 2.0
) -> dict[str, Any] | None:
    """Query a monitoring endpoint of one server by its name; ``None`` if it does not respond."""
    body = json.dumps({"server_name": server, "exact_match": True, **(options or {})}).encode()

    def is_there(answers: list[Any]) -> bool:
        # before 2.12, each server responds whose name contains this one
        return bool(answers) and answers[-1]["server"]["name"] == server

    # a request is lost while the routes to a new server are still being made
    subject, silence = f"$SYS.REQ.SERVER.PING.{endpoint}", min(seconds / 2, _ANSWER)
    answers = await ask_servers(system, subject, body, json.loads, is_there, seconds, repeat_after=silence) or []
    data = answers[-1].get("data") if is_there(answers) else None
    return data if isinstance(data, dict) else None


def _joined(one: StreamRecord, other: StreamRecord) -> StreamRecord:
    """Merge two servers' reports of a stream. Each server lists only the consumers that it hosts."""
    newest = max(one, other, key=lambda each: (each.leader in each.copies, each.last, each.messages))
    consumers: dict[str, ConsumerRecord] = {}
    for each in (*one.consumers, *other.consumers):
        known = consumers.get(each.name)
        best = each if known is None or (each.is_by_leader and not known.is_by_leader) else known
        consumers[each.name] = replace(best, copies={**(known.copies if known else {}), **each.copies})
    return replace(newest, consumers=tuple(consumers.values()), copies={**one.copies, **other.copies})
