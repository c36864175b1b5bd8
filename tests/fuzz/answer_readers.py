"""The readers of what servers say, each given bytes where the network would give them."""

from __future__ import annotations

import asyncio
import base64
import io
import json
import tarfile
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import cache, partial
from ipaddress import IPv4Address
from typing import Any, Final, cast
from unittest import mock

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding
from cryptography.x509.oid import NameOID

from symphony_doctor.formats import symphony_info
from symphony_doctor.formats.certificates import parse_der, parse_pem, parse_signers
from symphony_doctor.formats.nats.cluster_info import replica_count
from symphony_doctor.formats.nats.health import complaints
from symphony_doctor.formats.position import FormatError
from symphony_doctor.model.server import Greeting
from symphony_doctor.sources.deadline import Deadline
from symphony_doctor.sources.nats import info
from symphony_doctor.sources.nats import resolver as resolver_claims
from symphony_doctor.sources.nats import server as server_questions
from symphony_doctor.sources.nats.connection import Connection
from symphony_doctor.sources.nats.credentials import Credentials
from symphony_doctor.sources.node.stream_configs import StreamConfigReader
from symphony_doctor.sources.node.tokens import TokenReader
from symphony_doctor.sources.observation import ServerAnswers
from symphony_doctor.sources.reading import QueryContext
from symphony_doctor.sources.remote.script import AnswerError, HostFacts, Query, add_answers

from . import samples
from .reader import Reader, secrets

SERVER: Final = "NONE"


@dataclass(frozen=True, slots=True)
class _Message:
    data: bytes
    headers: None = None


class _Said:
    """A connection on which one server answers with given bytes."""

    def __init__(self, answers: Mapping[str, bytes], replies: tuple[bytes, ...] = ()) -> None:
        self._answers = answers
        self._replies = list(replies)

    async def request(self, subject: str, _body: bytes, timeout: float) -> _Message:  # noqa: ASYNC109 - as the client has it
        if timeout <= 0:
            raise TimeoutError
        return _Message(self._answers[subject.rpartition(".")[2]])

    def new_inbox(self) -> str:
        return "_INBOX"

    async def subscribe(self, _inbox: str) -> _Said:
        return self

    async def publish(self, _subject: str, _body: bytes, reply: str) -> None:
        pass

    async def unsubscribe(self) -> None:
        pass

    async def next_msg(self, timeout: float) -> _Message:  # noqa: ARG002, ASYNC109
        if not self._replies:
            raise TimeoutError
        return _Message(self._replies.pop(0))


def _connection(answers: Mapping[str, bytes], *replies: bytes) -> Connection:
    greeting = Greeting("n", SERVER, "", "", jetstream=True, auth_required=True, tls_required=False, connect_urls=())
    return Connection(cast("Any", _Said(answers, replies)), "h:4222", greeting, "A", Credentials(label="x"))


@cache
def recorded() -> Mapping[str, bytes]:
    """Return what a real server answered, by endpoint."""
    endpoints = ("VARZ", "ROUTEZ", "JSZ", "RAFTZ", "HEALTHZ")
    return {"CONNZ": _closed_connections(), **{name: samples.bundled(f"node2/{name}.json")[0] for name in endpoints}}


def _open_connections() -> bytes:
    """Return what a server says of a client that is a service."""
    subscriptions = [{"subject": "$SRV.PING", "msgs": 0}, {"subject": "shop.prices.*", "qgroup": "q", "msgs": 3}]
    client = {"name": "a", "account": "A", "in_msgs": 3, "subscriptions": 2, "subscriptions_list_detail": subscriptions}
    data = {"total": 2, "connections": [client]}
    return json.dumps({"server": {"name": "node2", "id": SERVER}, "data": data}).encode()


def _closed_connections() -> bytes:
    """Return what a server says of clients that it refused: bundles do not hold it."""
    client = {"cid": 7, "ip": "10.0.0.7", "name": "a", "stop": "2026-12-24T05:57:53.757115493Z"}
    reasons = ("Authentication Failure", "Maximum Message Payload Exceeded", "Client Closed")
    closed = [{**client, "reason": each, "jwt": samples.identity().symphony.jwt} for each in reasons]
    return json.dumps({"server": {"name": "node2", "id": SERVER}, "data": {"connections": closed}}).encode()


def asked(endpoint: str, data: bytes) -> ServerAnswers:
    """Ask a server all of itself, which answers one question with these bytes."""
    way = _connection({**recorded(), endpoint: data})
    reading = QueryContext(TokenReader(), StreamConfigReader(secrets().fingerprint), secrets().fingerprint)
    return asyncio.run(server_questions.ask(way, SERVER, reading, Deadline.after(5), lambda _: None))


def _held(data: bytes) -> None:
    """Read who holds which accounts, and the accounts themselves."""
    reading = QueryContext(TokenReader(), StreamConfigReader(secrets().fingerprint), secrets().fingerprint)
    heard = {SERVER: sound()}

    async def ask() -> None:
        await resolver_claims.resolver_accounts([_connection({}, data)], heard, 5)
        await resolver_claims.fetch_pack(_connection({}, *data.split(b"\n"), b""), reading, Deadline.after(5))

    asyncio.run(ask())


@cache
def sound() -> ServerAnswers:
    """Return what a server that is well answers."""
    return asked("VARZ", recorded()["VARZ"])


class _Writer:
    """The other half of a connection: nobody reads it."""

    transport = mock.Mock()

    def write(self, data: bytes) -> None:
        pass

    async def drain(self) -> None:
        pass


def _greeting(data: bytes) -> None:
    """Greet a client port and a route port that say this."""

    async def open_connection(*_address: object, limit: int = 2**16) -> tuple[asyncio.StreamReader, _Writer]:
        reader = asyncio.StreamReader(limit=limit)
        reader.feed_data(data)
        reader.feed_eof()
        return reader, _Writer()

    async def greet() -> None:
        await info.greet("h", 4222, Deadline.after(5))
        await info.greet_route("h", 6222, Deadline.after(5))

    with mock.patch.object(asyncio, "open_connection", open_connection):
        asyncio.run(greet())


def _certificate(data: bytes) -> None:
    try:
        parse_der(data, "h:443")
    except FormatError:
        parse_pem(data, "server.pem")


def _signers(data: bytes) -> None:
    parse_signers(data, "ca.pem")


def _remote_files(data: bytes) -> None:
    add_answers(HostFacts(), _ASKS, data)


_ASKS: Final = (
    Query("P", "/n"), Query("R", "/n/nats.config"), Query("L", "/n"), Query("C", "/n"), Query("S", "/n/x"),
    Query("D", "/n"), Query("G", paths=("/n/nats.log",), budget=100),
)  # fmt: skip


def _remote_answer() -> tuple[bytes, ...]:
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w") as archive:
        member = tarfile.TarInfo("n/nats.config")
        member.size = 4
        archive.addfile(member, io.BytesIO(b"a: 1"))
    disk = b"/dev/a 1000 400 600 40% / 900 100 ext2/ext3\n"
    lines = b"dr-\nfr-\ndr-\nfnats.config\ndstorage\n\n/n\n123\n" + disk + b"fr- 7 5 1790000000 5\nabcd\n"
    return (lines + packed.getvalue(),)


def _certificates() -> tuple[bytes, ...]:
    """Return a certificate in DER and in PEM, the same in every run."""
    key = Ed25519PrivateKey.from_private_bytes(bytes(32))
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "a")])
    names = x509.SubjectAlternativeName([x509.DNSName("a.b"), x509.IPAddress(IPv4Address("127.0.0.1"))])
    made = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(7)
        .not_valid_before(datetime(2026, 1, 1, tzinfo=UTC))
        .not_valid_after(datetime(2036, 1, 1, tzinfo=UTC))
        .add_extension(names, critical=False)
        .sign(key, None)
    )
    return made.public_bytes(Encoding.DER), made.public_bytes(Encoding.PEM)


def _info(**fields: object) -> bytes:
    said = {"server_id": SERVER, "server_name": "node1", "version": "2.15.1", "connect_urls": ["h:1"], "cluster": "c"}
    return b"INFO " + json.dumps({**said, **fields}).encode() + b"\r\n"


def _health(data: bytes) -> None:
    complaints(data, secrets().fingerprint)


def _symphony_info(data: bytes) -> None:
    symphony_info.version(data)
    symphony_info.nats_addresses(data)
    symphony_info.host_names(f"eyJ.{base64.urlsafe_b64encode(data).decode()}.")


def _resolver() -> tuple[bytes, ...]:
    account = samples.identity().symphony
    listed = json.dumps({"server": {"name": "node1", "id": SERVER}, "data": [account.key]}).encode()
    return listed, f"{account.key}|{account.jwt}".encode()


READERS: Final = {
    **{
        endpoint: Reader(partial(asked, endpoint), (), partial(samples.bundled, f"{endpoint}.json"))
        for endpoint in ("VARZ", "ROUTEZ", "JSZ", "RAFTZ", "HEALTHZ")
    },
    "CONNZ": Reader(partial(asked, "CONNZ"), (), lambda: (_closed_connections(), _open_connections())),
    "INFO": Reader(_greeting, (), lambda: (_info(client_id=7, tls_required=True), _info(client_id=7), _info())),
    "resolver": Reader(_held, (), _resolver),
    "cluster-info": Reader(replica_count, (), lambda: (b'{"a":{"Replicas":3,"b":[{"replicaCount":1}]}}',)),
    "health": Reader(_health, (), lambda: (b'{"status":"DOWN","parts":[{"db":"no","ok":false,"token":"abcdefgh1"}]}',)),
    "symphonyinfo": Reader(_symphony_info, (), lambda: (b'{"version":"v1.4.9","a":{"nats":["tls://u:p@[::1]:4"]}}',)),
    "certificate": Reader(_certificate, (FormatError,), _certificates),
    "signers": Reader(_signers, (FormatError,), lambda: _certificates()[1:]),
    "remote-files": Reader(_remote_files, (AnswerError,), _remote_answer),
}
"""By what says it."""
