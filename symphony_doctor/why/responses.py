"""The responses of servers about one request, with the field names of nats-server."""

from __future__ import annotations

import re
from contextlib import suppress
from typing import Any, Final, TypeVar

from msgspec import Struct, ValidationError, convert, json

from symphony_doctor.formats.nats.jwt import Jwt
from symphony_doctor.formats.nats.permissions import Permissions
from symphony_doctor.formats.position import NOT_JSON
from symphony_doctor.formats.secrets.find import mask
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import Evidence, Missing
from symphony_doctor.model.probe import ProbeStep
from symphony_doctor.sources.nats.connection import OWN_NAME
from symphony_doctor.sources.nats.monitoring import Time
from symphony_doctor.why.stored import BucketEntry, Contents

T = TypeVar("T")

ROUTE: Final = 1
"""The ``kind`` of a route in a message trace; that of a client is 0."""


class Share(Struct, frozen=True):
    """An import, an export, or the destination of a subject mapping."""

    subject: str = ""
    account: str = ""
    type: str = ""
    local_subject: str = ""
    to: str = ""
    invalid: bool = False
    response_threshold: int = 0

    @property
    def local(self) -> str:
        """Return the subjects of an import in the importing account. Old JWTs have a prefix in ``to``."""
        old = f"{self.to}.{self.subject}" if self.to and self.type == "stream" else self.subject
        return re.sub(r"\$\d+", "*", self.local_subject or old)


class AccountState(Struct, frozen=True):
    """An account as a server has it in effect (ACCOUNTZ), or as its JWT declares it."""

    expired: bool = False
    jetstream_enabled: bool = False
    client_connections: int = 0
    leafnode_connections: int = 0
    imports: tuple[Share, ...] = ()
    exports: tuple[Share, ...] = ()
    mappings: dict[str, tuple[Share, ...]] = {}
    jwt: str = ""


class Subscription(Struct, frozen=True):
    """A subscription of a client or of the server itself (SUBSZ)."""

    subject: str
    account: str = ""
    qgroup: str = ""
    cid: int = 0
    sid: str = ""
    msgs: int = 0


class Peer(Struct, frozen=True):
    """A client, in CONNZ or in an advisory."""

    cid: int = 0
    name: str = ""
    ip: str = ""
    host: str = ""
    jwt: str = ""
    in_msgs: int = 0
    subscriptions: int = 0
    reason: str = ""
    stop: Time | None = None

    @property
    def label(self) -> str:
        """Return the name and the address. A program can write a secret into its name."""
        return f"{mask(self.name, lambda _: '***') or 'a client'} at {self.ip or self.host or 'an unknown address'}"


class ConsumerState(Struct, frozen=True):
    """A consumer with its configuration."""

    name: str
    config: dict[str, Any] = {}
    cluster: dict[str, Any] = {}
    delivered: dict[str, Any] = {}
    num_pending: int = 0
    num_ack_pending: int = 0
    num_redelivered: int = 0
    num_waiting: int = 0
    push_bound: bool = False
    paused: bool = False
    is_of_follower: bool = False
    """the consumer's leader did not respond, so the counts are unknown"""


class AccountLimits(Struct, frozen=True):
    """The bytes, streams and consumers that an account may have; -1 without a limit."""

    max_memory: int = -1
    max_storage: int = -1
    max_streams: int = -1
    max_consumers: int = -1


class AccountUsage(Struct, frozen=True):
    """The bytes that an account stores with all replicas ($JS.API.INFO). ``tiers`` have the same form."""

    limits: AccountLimits = AccountLimits()
    memory: int = 0
    storage: int = 0
    tiers: dict[str, AccountUsage] = {}
    error: dict[str, Any] = {}


class Event(Struct, frozen=True):
    """A step of a message trace, or an advisory of JetStream."""

    type: str = ""
    error: str = ""
    stream: str = ""
    consumer: str = ""
    action: str = ""
    subject: str = ""
    request: str = ""
    response: str = ""
    name: str = ""
    kind: int = 0
    client: Peer = Peer()


class Response(Struct, frozen=True):
    """The fields that are read of any response. ``data`` and the lists of details have the same form."""

    data: Response | None = None
    error: dict[str, Any] = {}
    name: str = ""
    total: int = 0
    hops: int = 0
    events: tuple[Event, ...] = ()
    account_detail: AccountState = AccountState()
    subscriptions_list: tuple[Subscription, ...] = ()
    connections: tuple[Peer, ...] | None = None
    account_details: tuple[Response, ...] = ()
    stream_detail: tuple[Response, ...] = ()
    consumer_detail: tuple[ConsumerState, ...] = ()
    consumers: tuple[ConsumerState, ...] | int = 0
    missing: tuple[str, ...] | None = None


ByNode = dict[str, Evidence[Response]]


class Hop(Struct, frozen=True):
    """A subject that the request has in an account, with the subscriptions to it and their clients."""

    account: str
    subject: str
    subscriptions: ByNode
    clients: ByNode


class PullRefusal(Struct, frozen=True):
    """The reason why a consumer refuses a pull. ``rule`` is the same for all pulls that are refused for it."""

    rule: str
    reason: str
    fix: str


class WatchedConsumer(Struct):
    """The pulls for one consumer during `--listen`. ``lacking`` is the reason why some may have been missed."""

    state: ConsumerState | None = None
    lacking: Missing | None = None
    pulls: int = 0
    refusals: dict[str, PullRefusal] = {}
    refused: dict[str, int] = {}
    """the number of refused pulls for each rule"""
    refused_reply: str = ""
    """the reply subject of the last refused pull"""
    receivers: ByNode = {}
    """the clients that subscribe to that subject"""
    was_full: bool = False
    """as many pulls have waited as max_waiting allows"""


class Listened(Struct):
    """The evidence of `--listen` besides the advisories."""

    seconds: float
    before: Cluster
    consumers: dict[str, WatchedConsumer] = {}
    pulls_lacking: Missing | None = None
    """the reason why further consumers of the stream were not watched"""
    counted_pulls: dict[str, int] = {}
    """the number of pulls that the server of each consumer has counted"""
    unreceived: int = 0
    """the least number of pulls and direct gets in the account that no consumer or stream has received"""
    has_own_errors: bool = False
    """a request of the doctor may be among the API errors of the account"""


class LiveEvidence(Struct):
    """The evidence that a diagnosis lacks. ``lacking`` is the reason for everything that was not requested."""

    lacking: Missing
    accounts: dict[str, ByNode] = {}
    claims: dict[str, dict[str, Any]] = {}
    """the ``nats`` section of the JWT of each account on the way"""
    user: Jwt | None = None
    permissions: Permissions | None = None
    logins: dict[str, ProbeStep] = {}
    hops: list[Hop] = []
    elsewhere: ByNode = {}
    """the subscriptions to the subject in all accounts"""
    nearby: ByNode = {}
    """subscriptions to any subject in the last account of the way"""
    clients: ByNode = {}
    closed: ByNode = {}
    readers: ByNode = {}
    """the clients of the push consumer"""
    consumers: Evidence[list[ConsumerState]] | None = None
    usage: Evidence[AccountUsage] | None = None
    traces: dict[str, Evidence[list[Event]]] = {}
    advisories: Evidence[list[Event]] | None = None
    listened: Listened | None = None
    entry: BucketEntry | Missing | None = None
    contents: Contents | Missing | None = None
    log_lines: dict[str, list[str]] | None = None

    def declared(self, account: str) -> AccountState | None:
        """Return the imports, exports and mappings in the JWT of an account; ``None`` if they are unknown."""
        with suppress(KeyError, ValidationError):
            return convert(self.claims[account], AccountState)
        return None

    def in_effect(self, account: str) -> dict[str, AccountState]:
        """Return an account as each node has it. A server loads an account only when it is used."""
        return {
            node: each.account_detail
            for node, each in answered(self.accounts.get(account, {}))
            if each.account_detail.jwt
        }


def answered(responses: ByNode) -> list[tuple[str, Response]]:
    """Return the nodes that responded, with their responses."""
    return [(node, each.value) for node, each in responses.items() if not isinstance(each, Missing)]


def subscriptions_in(responses: ByNode) -> list[tuple[str, Subscription]]:
    """Return each subscription with its node."""
    return [(node, it) for node, each in answered(responses) for it in each.subscriptions_list]


def clients_in(responses: ByNode) -> list[tuple[str, Peer]]:
    """Return each client with its node, except the doctor's own connections."""
    found = ((node, it) for node, each in answered(responses) for it in each.connections or ())
    return [(node, each) for node, each in found if not each.name.startswith(OWN_NAME)]


def parsed(text: str | bytes, kind: type[T]) -> T | None:
    """Decode JSON; ``None`` if it has another form."""
    with suppress(*NOT_JSON):
        return json.decode(text, type=kind)
    return None
