"""The responses of servers about one request, with the field names of nats-server."""

from __future__ import annotations

import re
from contextlib import suppress
from typing import Any, Final, TypeVar

from msgspec import Struct, ValidationError, convert, json

from symphony_doctor.diagnosis.why.stored import BucketEntry, Contents
from symphony_doctor.formats.nats.api_responses import AccountUsage, ApiError, RaftGroupInfo, Sequences, Time
from symphony_doctor.formats.nats.jwt import Jwt
from symphony_doctor.formats.nats.permissions import Permissions
from symphony_doctor.formats.position import NOT_JSON
from symphony_doctor.formats.secrets.find import mask
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import Evidence, Missing
from symphony_doctor.model.probe import ProbeStep
from symphony_doctor.sources.nats.connection import OWN_NAME

T = TypeVar("T")

CLIENT: Final = 0
ROUTE: Final = 1
"""The ``kind`` of a connection in a message trace."""

_REFUSED_LOGINS: Final = frozenset({"Authentication Failure", "Proxy Required", "Proxy Not Trusted"})
"""Values of the ``reason`` of a closed connection."""


class ImportOrExport(Struct, frozen=True):
    """An import, an export, or the destination of a subject mapping."""

    subject: str = ""
    account: str = ""
    type: str = ""
    local_subject: str = ""
    to: str = ""
    invalid: bool = False
    token: str = ""
    token_req: bool = False
    revocations: dict[str, int] | None = None
    account_token_position: int = 0
    response_type: str = ""
    response_threshold: int = 0
    weight: int = 0
    cluster: str = ""

    @property
    def remote(self) -> str:
        """Return the subject pattern of an import in the exporting account."""
        # old JWTs have the exporter's subject of a service in ``to``
        is_old_form = self.to and self.type == "service" and not self.local_subject
        return self.to if is_old_form else self.subject

    @property
    def local(self) -> str:
        """Return the subject pattern of an import in the importing account. A reference such as $1 becomes ``*``."""
        if self.local_subject:
            subject = self.local_subject
        elif self.to and self.type == "stream":
            subject = f"{self.to}.{self.subject}"  # old JWTs have a prefix in ``to``
        else:
            subject = self.subject
        return re.sub(r"\$\d+", "*", subject)


class AccountState(Struct, frozen=True):
    """An account as a server has it in effect (ACCOUNTZ), or as its JWT declares it."""

    expired: bool = False
    jetstream_enabled: bool = False
    client_connections: int = 0
    leafnode_connections: int = 0
    imports: tuple[ImportOrExport, ...] = ()
    exports: tuple[ImportOrExport, ...] = ()
    mappings: dict[str, tuple[ImportOrExport, ...]] = {}
    jwt: str = ""


class Subscription(Struct, frozen=True):
    """A subscription of a client or of the server itself (SUBSZ)."""

    subject: str
    account: str = ""
    qgroup: str = ""
    cid: int = 0
    sid: str = ""
    msgs: int = 0


class ConnectedClient(Struct, frozen=True):
    """A client, in CONNZ or in an advisory."""

    cid: int = 0
    name: str = ""
    ip: str = ""
    host: str = ""
    jwt: str = ""
    in_msgs: int = 0
    out_msgs: int = 0
    subscriptions: int = 0
    reason: str = ""
    start: Time | None = None
    stop: Time | None = None

    @property
    def is_refused(self) -> bool:
        """Tell whether a server has closed the connection, because it has refused the login."""
        return self.reason in _REFUSED_LOGINS

    @property
    def label(self) -> str:
        """Return the name and the address. The name is masked, because a program can write a secret into it."""
        name = mask(self.name, lambda _: "***")
        address = self.ip or self.host
        return f"{name or 'a client'} at {address or 'an unknown address'}"


class ConsumerState(Struct, frozen=True):
    """A consumer with its configuration, as far as it is known.

    Unlike a ``ConsumerInfo``, it can lack its positions: `why` also builds it from a bundle, or from a name alone.
    """

    name: str
    created: Time | None = None
    config: dict[str, Any] = {}
    cluster: RaftGroupInfo | None = None
    delivered: Sequences | None = None
    num_pending: int = 0
    num_ack_pending: int = 0
    num_redelivered: int = 0
    num_waiting: int = 0
    push_bound: bool = False
    paused: bool = False
    is_of_follower: bool = False
    """the consumer's leader did not respond, so the counts are unknown"""

    @property
    def leader(self) -> str:
        """Return the server that leads the consumer; empty if it has no leader, or is not replicated."""
        return self.cluster.leader if self.cluster else ""

    @property
    def deliveries(self) -> int | None:
        """Return how many deliveries the consumer has made, with redeliveries; ``None`` if that is unknown."""
        return self.delivered.consumer_seq if self.delivered else None

    @property
    def filters(self) -> list[str]:
        """Return the subject filters; ``>`` for a consumer without one."""
        if subject := self.config.get("filter_subject"):
            return [subject]
        return self.config.get("filter_subjects") or [">"]

    @property
    def has_given_up(self) -> bool:
        """Tell whether messages have reached max_deliver. They count as redelivered, but not as unacknowledged."""
        return self.num_redelivered > self.num_ack_pending


class Event(Struct, frozen=True):
    """A step of a message trace, or an advisory of JetStream.

    In a trace, ``type`` is ``in`` (ingress), ``sm`` (subject mapping), ``se`` (stream export), ``si`` (service import),
    ``js`` (a stream) or ``eg`` (egress).
    """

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
    client: ConnectedClient = ConnectedClient()


class Response(Struct, frozen=True):
    """The fields that `why` reads of any response: of the monitoring endpoints, of traces, and of lists of consumers.

    ``data`` and the lists of details have the same form.
    """

    data: Response | None = None
    error: ApiError | None = None
    name: str = ""
    total: int = 0
    hops: int = 0
    config: dict[str, Any] = {}
    events: tuple[Event, ...] = ()
    account_detail: AccountState = AccountState()
    subscriptions_list: tuple[Subscription, ...] = ()
    connections: tuple[ConnectedClient, ...] | None = None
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
    """the first refusal for each rule"""
    refused: dict[str, int] = {}
    """the number of refused pulls for each rule"""
    refused_reply: str = ""
    """the reply subject of the last refused pull"""
    receivers: ByNode = {}
    """the clients that subscribe to that subject"""
    was_full: bool = False
    """as many pulls have waited as max_waiting allows"""


class Write(Struct):
    """A message that a client has sent to the stream during `--listen`, without its payload."""

    subject: str
    headers: dict[str, str]
    """those that a server obeys"""
    response: str = ""
    """``STORED``, ``DUPLICATE`` or an error; empty if the response was not seen"""


STORED: Final = "stored"
DUPLICATE: Final = "duplicate"


class Read(Struct, frozen=True):
    """A read that the doctor has sent as a client library does, with a description of the server's response."""

    subject: str
    response: str | Missing
    is_refused: bool = False
    is_not_found: bool = False
    is_consumer_offline: bool = False

    @property
    def has_succeeded(self) -> bool:
        """Tell whether the server has returned a result."""
        return isinstance(self.response, str) and not (self.is_refused or self.is_not_found)


class Listened(Struct):
    """The evidence of `--listen` besides the advisories."""

    seconds: float
    before: Cluster
    """the cluster as it was observed before listening"""
    consumers: dict[str, WatchedConsumer] = {}
    pulls_lacking: Missing | None = None
    """the reason why further consumers of the stream were not watched"""
    counted_pulls: dict[str, int] = {}
    """the number of pulls that the server of each consumer has counted"""
    unreceived: int = 0
    """the least number of pulls and direct gets in the account that no consumer or stream has received"""
    has_own_errors: bool = False
    """a request of the doctor may be among the API errors of the account"""
    declarations: list[Event] = []
    """the requests for the stream or for its consumers that the system account has seen, without their responses"""
    writes: list[Write] = []
    writes_lacking: Missing | None = None
    """the reason why writes, or the responses to them, were not watched"""

    def header_names(self) -> list[str]:
        """Return the names of the headers of all writes, sorted."""
        names: set[str] = set()
        for write in self.writes:
            names.update(write.headers)
        return sorted(names)


class LiveEvidence(Struct):
    """The evidence that a diagnosis lacks. ``lacking`` is the reason for everything that was not requested."""

    lacking: Missing
    accounts: dict[str, ByNode] = {}
    """the ACCOUNTZ responses, by account key"""
    claims: dict[str, dict[str, Any]] = {}
    """the ``nats`` section of the JWT of each account that the request passes, with its ``exp`` and ``nbf``"""
    user: Jwt | None = None
    """the user of ``--as``"""
    permissions: Permissions | None = None
    logins: dict[str, ProbeStep] = {}
    """the result of the doctor's login to the account, by node"""
    hops: list[Hop] = []
    elsewhere: ByNode = {}
    """the subscriptions to the subject in all accounts"""
    nearby: ByNode = {}
    """subscriptions to any subject in the last account that the request reaches"""
    clients: ByNode = {}
    """the open connections of the account"""
    exporter_clients: ByNode = {}
    """the open connections of the last account that the request reaches, if it has no subscriber there"""
    closed: ByNode = {}
    """the last closed connections of all accounts"""
    readers: ByNode = {}
    """the clients of the push consumer"""
    consumers: Evidence[list[ConsumerState]] | None = None
    stream_config: dict[str, Any] | None = None
    """the whole configuration of the stream, which a declaration is compared with"""
    reads: list[Read] = []
    usage: Evidence[AccountUsage] | None = None
    traces: dict[str, Evidence[list[Event]]] = {}
    """the steps of a traced message, by the node through which it was sent"""
    advisories: Evidence[list[Event]] | None = None
    listened: Listened | None = None
    entry: BucketEntry | Missing | None = None
    contents: Contents | Missing | None = None
    log_lines: dict[str, list[str]] | None = None
    """the lines with the error, by node; ``None`` if the logs were not searched"""
    warnings: dict[str, list[str]] = {}
    """the recent warnings and errors in the log of each node, masked"""

    @property
    def has_logged_in(self) -> bool:
        """Tell whether the doctor has logged in to the account on any node."""
        return any(login.is_passed for login in self.logins.values())

    def declared(self, account: str) -> AccountState | None:
        """Return the imports, exports and mappings in the JWT of an account; ``None`` if they are unknown."""
        with suppress(KeyError, ValidationError):
            return convert(self.claims[account], AccountState)
        return None

    def in_effect(self, account: str) -> dict[str, AccountState]:
        """Return the state of an account on each node that has loaded it. A server loads it only when it is used."""
        responses = answered(self.accounts.get(account, {}))
        return {node: response.account_detail for node, response in responses if response.account_detail.jwt}

    def account_states(self, account: str) -> list[AccountState]:
        """Return an account as the servers have it in effect, else as its JWT declares it; empty if it is unknown."""
        if states := self.in_effect(account):
            return list(states.values())
        declared = self.declared(account)
        return [declared] if declared else []

    def connection_count(self, account: str) -> int:
        """Return the number of client connections of an account on all servers that responded."""
        return sum(state.client_connections for state in self.in_effect(account).values())


def answered(responses: ByNode) -> list[tuple[str, Response]]:
    """Return the nodes that responded, with their responses."""
    return [(node, response.value) for node, response in responses.items() if not isinstance(response, Missing)]


def subscriptions_in(responses: ByNode) -> list[tuple[str, Subscription]]:
    """Return each subscription with its node."""
    subscriptions = []
    for node, response in answered(responses):
        subscriptions += [(node, subscription) for subscription in response.subscriptions_list]
    return subscriptions


def clients_in(responses: ByNode) -> list[tuple[str, ConnectedClient]]:
    """Return each client with its node, except the doctor's own connections."""
    clients = []
    for node, response in answered(responses):
        peers = response.connections or ()
        clients += [(node, peer) for peer in peers if not peer.name.startswith(OWN_NAME)]
    return clients


def decode_or_none(text: str | bytes, kind: type[T]) -> T | None:
    """Decode JSON; ``None`` if it has another form."""
    with suppress(*NOT_JSON):
        return json.decode(text, type=kind)
    return None
