"""One connection to a server, and the requests it makes."""

from __future__ import annotations

import asyncio
import math
import ssl
import time
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from typing import Any, TypeVar

import msgspec
import nats
import nats.errors
from msgspec.structs import replace
from nats.aio.msg import Msg

from symphony_doctor.formats.nats.permissions import Permissions, Subjects
from symphony_doctor.formats.position import NOT_JSON
from symphony_doctor.model.evidence import Evidence, Missing, Reason, Seen, State
from symphony_doctor.model.server import Greeting
from symphony_doctor.model.server_versions import SYSTEM_RAFTZ
from symphony_doctor.polling import now
from symphony_doctor.sources.deadline import Deadline, connection_failure
from symphony_doctor.sources.nats.client import DoctorClient, ignore_error
from symphony_doctor.sources.nats.credentials import Credentials, nkey_seed, sign_in
from symphony_doctor.sources.nats.info import Info, greeting_of
from symphony_doctor.sources.nats.monitoring import Envelope, Identified, UserInfo
from symphony_doctor.sources.nats.own_users import USER_INFO
from symphony_doctor.sources.nats.refusals import early_refusal, stated_refusal
from symphony_doctor.sources.observation import Record
from symphony_doctor.sources.tls_context import UNKNOWN_ISSUER

OWN_NAME = "symphony-doctor"
"""Name of the doctor's connections in the list of clients."""

A = TypeVar("A")
V = TypeVar("V")


MAX_RECEIVED_BYTES = 256 * 1024 * 1024
"""Most bytes that one connection may receive per diagnosis. 50,000 streams with their configuration need a quarter."""

_PING_VARZ = "$SYS.REQ.SERVER.PING.VARZ"

_SLOWER = 4
"""How many times longer than the others a server may need for the same request."""

_NO_TIMEOUT = 86_400
"""Seconds for nats-py, which requires a timeout, where the caller enforces the deadline."""

_PING_SHARE = 0.2
"""Share of the remaining time to wait for a PONG, before a reused connection is replaced."""

_BETWEEN_LOGINS = 0.05
_next_login: dict[str | None, float] = {}


class RefusedError(Exception):
    """A connection or a login failed; ``missing`` has the reason."""

    def __init__(self, missing: Missing) -> None:
        super().__init__(missing.why)
        self.missing = missing


async def wait_for_turn(user: Credentials) -> None:
    """Space the logins of a tenant's account, so that the servers can exchange their numbers of connections.

    Simultaneous logins can exceed the account's limit. Each server then closes its newest clients, also the tenant's.
    """
    while user.creds_file and not user.is_system and (left := _next_login.get(user.account, 0) - time.monotonic()) > 0:  # noqa: ASYNC110
        await asyncio.sleep(left)
    _next_login[user.account] = time.monotonic() + _BETWEEN_LOGINS


@asynccontextmanager
async def connect(
    address: str, credentials: Credentials, greeting: Greeting, deadline: Deadline
) -> AsyncIterator[Connection]:
    """Connect to one server and ask which account the user belongs to.

    Raises ``RefusedError``: denied, timed out or unreachable.
    """
    client = DoctorClient(is_for_diagnosis=True, max_received_bytes=MAX_RECEIVED_BYTES)
    try:
        yield await _open(client, address, credentials, greeting, deadline)
    finally:
        # a clean close waits for a flush that a hung server never answers
        try:
            with suppress(TimeoutError, OSError, nats.errors.Error):
                async with asyncio.timeout(0.5):
                    await client.close()
        finally:
            # also if the close was cancelled, by an interrupt or by the end of the task group
            client.abort()


async def _open(
    client: DoctorClient, address: str, credentials: Credentials, greeting: Greeting, deadline: Deadline
) -> Connection:
    options: dict[str, Any] = {"servers": [f"{'tls' if greeting.tls_required else 'nats'}://{address}"]}
    if credentials.inbox_prefix:
        options["inbox_prefix"] = credentials.inbox_prefix.encode()
    if greeting.tls_required:
        options["tls"] = credentials.tls.context(address)
        options["tls_handshake_first"] = greeting.tls_first
    options |= sign_in(credentials)
    options |= {"user": credentials.user, "password": credentials.password, "token": credentials.token}
    try:
        if credentials.nkey_file is not None:
            # nats-py reads only a bare seed, but a file may have BEGIN and END lines around it
            options["nkeys_seed_str"] = nkey_seed(credentials.nkey_file)
        async with deadline.enforced():
            await wait_for_turn(credentials)
            await client.connect(
                **options,
                name=OWN_NAME,
                allow_reconnect=False,
                max_reconnect_attempts=0,
                connect_timeout=max(1, int(deadline.remaining + 1)),
                error_cb=ignore_error,
            )
            client.forget_seed()
            deadline.note_progress()
            actual_greeting = greeting_of(msgspec.convert(client.first_info, Info), tls_first=greeting.tls_first)
            return await _introduce(client, address, credentials, actual_greeting)
    except TimeoutError:
        raise RefusedError(Missing.of(Reason.TIMED_OUT, address, "during the login")) from None
    except Exception as error:  # noqa: BLE001 - the client trusts INFO: any type of value in it can end in any error
        refusal = _refusal(error, address, credentials)
        if refusal.state is not State.DENIED and not isinstance(error, ssl.SSLCertVerificationError):
            refusal = await early_refusal(address, deadline) or refusal
        raise RefusedError(refusal) from None


async def _introduce(client: DoctorClient, address: str, credentials: Credentials, greeting: Greeting) -> Connection:
    known = Connection(client, address, greeting, credentials.account, credentials)
    if not known.permits(USER_INFO):
        return known
    asking = asyncio.ensure_future(client.request(USER_INFO, b"", timeout=_NO_TIMEOUT))
    denied = asyncio.ensure_future(client.was_denied.wait())
    try:
        await asyncio.wait({asking, denied}, return_when=asyncio.FIRST_COMPLETED)
        if not asking.done():
            # many operators allow monitoring tools $SYS.REQ.SERVER.PING.> alone
            only_ping = Permissions(Subjects(("$SYS.REQ.SERVER.PING.>",)))
            return Connection(client, address, greeting, "", replace(credentials, permissions=only_ping))
        reply = asking.result()
        envelope = msgspec.json.decode(reply.data, type=Envelope[UserInfo])
    except nats.errors.NoRespondersError:
        raise RefusedError(Missing.of(Reason.NOT_SYSTEM_ACCOUNT, address, "an account", credentials.label)) from None
    except NOT_JSON:
        raise RefusedError(
            Missing.of(Reason.UNEXPECTED_RESPONSE, address, "an unexpected response to USER.INFO")
        ) from None
    finally:
        asking.cancel()
        denied.cancel()
    user = envelope.data or UserInfo()
    # identify the server by its INFO: another server of the cluster may respond to USER.INFO (seen on 2.10)
    permitted = replace(credentials, permissions=user.permissions or credentials.permissions)
    return Connection(client, address, greeting, user.account, permitted)


def _refusal(error: BaseException, address: str, credentials: Credentials) -> Missing:
    if (stated := stated_refusal(str(error), address)) is not None:
        return stated
    text = str(error).lower()
    claims = credentials.claims
    if "auth" in text and claims is not None and claims.expires_at is not None and claims.expires_at <= time.time():
        return Missing.of(Reason.CREDENTIALS_EXPIRED, address, name=credentials.label)
    if isinstance(error, nats.errors.AuthorizationError) or "authorization" in text or "authentication" in text:
        reason = Reason.CREDENTIALS_REFUSED if credentials.made is None else Reason.IDENTITY_REFUSED
        return Missing.of(reason, address, name=credentials.label)
    if isinstance(error, ssl.SSLCertVerificationError):
        return Missing.of(Reason.NO_CONNECTION, address, _unverified(error, credentials))
    if isinstance(error, ssl.SSLError):
        return Missing.of(Reason.NO_CONNECTION, address, f"TLS failed: {error.reason or 'handshake'}")
    if isinstance(error, OSError):
        return connection_failure(error, address)
    return Missing.of(Reason.CONNECTION_FAILED, address, type(error).__name__)


def _unverified(error: ssl.SSLCertVerificationError, credentials: Credentials) -> str:
    text = error.verify_message.lower().rstrip(".")
    why = f"the certificate is not trusted: {text}"
    if error.verify_code in UNKNOWN_ISSUER:
        authority = credentials.tls.authority
        cause = f"{authority} did not sign it, or its intermediate certificate is missing"
        return f"{why}; " + (cause if authority else "use --tlsca FILE for its CA certificate")
    return why


class _Sent(msgspec.Struct):
    server: Identified


def _sender(reply: bytes) -> str:
    """Return the id of the server that a reply is from."""
    return msgspec.json.decode(reply, type=_Sent).server.id


class Connection:
    """A connection to one server. ``greeting`` is that server's: behind a load balancer, it differs each time.

    ``names`` maps the ids of known servers to their names. It is set only if the user may not address a server by id,
    and must broadcast with a name filter. ``record`` receives the raw responses.
    """

    def __init__(
        self,
        client: DoctorClient,
        address: str,
        greeting: Greeting,
        account: str | None,
        credentials: Credentials,
    ) -> None:
        self._client = client
        self._credentials = credentials
        self.address = address
        self.greeting = greeting
        self.server_id = greeting.server_id
        self.account = account or ""
        is_restricted = not self.permits(f"$SYS.REQ.SERVER.{self.server_id}.VARZ")
        self.names = {self.server_id: greeting.server_name} if is_restricted else None
        self.record: Record | None = None

    def permits(self, subject: str) -> bool:
        """Tell whether the user may send a request to a subject, and receive the reply."""
        rights = self._credentials.permissions
        inbox = self._credentials.inbox_prefix or "_INBOX"
        return rights.publish.permits(subject) and rights.subscribe.permits(f"{inbox}.x.*")

    async def resume(self, deadline: Deadline) -> bool:
        """Tell whether another diagnosis can use the connection: a firewall may have dropped it without notice."""
        self._client.reset_received_bytes()
        try:
            async with asyncio.timeout(deadline.remaining * _PING_SHARE):
                await self._client.flush()
        except (TimeoutError, OSError, nats.errors.Error):
            return False
        return self._client.is_connected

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
        """Ask one server for one of its monitoring endpoints (``$SYS.REQ.SERVER.<id>.<endpoint>``).

        Pass ``is_recorded=False`` if the response contains client JWTs: a bearer JWT alone is enough to log in.
        """
        subject = f"$SYS.REQ.SERVER.{'PING' if self.names is not None else server_id}.{endpoint}"
        options |= self._filter(server_id)
        body = msgspec.json.encode(options) if options else b""
        if not self.permits(subject):
            # every monitoring user may ask for VARZ
            return Missing.of(Reason.NOT_ALLOWED, endpoint) if self.permits(_PING_VARZ) else self._not_system()
        try:
            reply = await self._request(subject, body, deadline)
            if self.names is not None and _sender(reply) != server_id:
                reply = await self._reply_of(server_id, subject, body, deadline)
            if self.record is not None and is_recorded:
                self.record(server_id, endpoint, reply)
            kind: type[Envelope[A]] = Envelope[answer]  # type: ignore[valid-type]
            envelope = msgspec.json.decode(reply, type=kind)
        except (TimeoutError, nats.errors.TimeoutError):
            return Missing.of(Reason.REQUEST_TIMED_OUT, endpoint)
        except nats.errors.NoRespondersError:
            return self._without_responder(server_id, endpoint)
        except NOT_JSON as error:
            return Missing.of(Reason.UNEXPECTED_RESPONSE, endpoint, f"an unexpected response: {error}")
        except (OSError, nats.errors.Error) as error:
            return Missing.of(Reason.CONNECTION_LOST, endpoint, type(error).__name__)
        else:
            if envelope.data is not None:
                return Seen(understand(envelope.data), endpoint, read_at=time.time())
            text = f"an error: {envelope.error.description}" if envelope.error else "no data"
            return Missing.of(Reason.UNEXPECTED_RESPONSE, endpoint, text)

    async def _request(self, subject: str, body: bytes, deadline: Deadline) -> bytes:
        """Return the reply to a request. It is progress for all requests with that deadline, which queue behind it."""
        if not deadline.remaining:
            # a fast server could otherwise deliver pages forever
            raise TimeoutError
        async with deadline.enforced():
            reply = await self._client.request(subject, body, timeout=_NO_TIMEOUT)
        deadline.note_progress()
        return reply.data

    def _without_responder(self, server_id: str, endpoint: str) -> Missing:
        if server_id != self.server_id:
            return Missing.of(Reason.NO_RESPONDER, endpoint)
        if endpoint == "RAFTZ" and self.greeting.version not in SYSTEM_RAFTZ:
            return Missing.of(Reason.NOT_READ, endpoint, "needs nats-server 2.10.26 or later")
        return self._not_system()

    def _not_system(self) -> Missing:
        account = f"account {self.account}" if self.account else "an account"
        return Missing.of(Reason.NOT_SYSTEM_ACCOUNT, self.address, account, self._credentials.label)

    def _filter(self, server_id: str) -> dict[str, bool | int | str]:
        """Return the options by which only one of all servers responds to a request."""
        if self.names is None:
            return {}
        return {"server_name": self.names.get(server_id, ""), "exact_match": True}

    async def _reply_of(self, server_id: str, subject: str, body: bytes, deadline: Deadline) -> bytes:
        """Return the reply of one server to a request that others respond to as well. Raises ``TimeoutError``.

        Servers before 2.12 lack ``exact_match``: node10 responds to a request for node1.
        """

        def is_there(replies: list[bytes]) -> bool:
            return bool(replies) and _sender(replies[-1]) == server_id

        replies = await self.gather(subject, is_there, deadline, body)
        if not is_there(replies):
            raise TimeoutError
        return replies[-1]

    async def call(self, subject: str, deadline: Deadline, body: bytes = b"") -> Evidence[bytes]:
        """Send a request to a service, and return the body of its reply."""
        if not self.permits(subject):
            return Missing.of(Reason.NOT_ALLOWED, subject)
        try:
            reply = await self._client.request(subject, body, timeout=max(0.001, deadline.remaining))
        except (TimeoutError, nats.errors.TimeoutError):
            return Missing.of(Reason.REQUEST_TIMED_OUT, subject)
        except nats.errors.NoRespondersError:
            return Missing.of(Reason.NO_SERVICE, subject, name=self.account)
        except (OSError, nats.errors.Error) as error:
            return Missing.of(Reason.CONNECTION_LOST, subject, type(error).__name__)
        else:
            if reply.headers and reply.headers.get("Nats-Service-Error-Code"):
                return Missing.of(Reason.UNEXPECTED_RESPONSE, subject, "an error")
            return Seen(reply.data, subject, read_at=time.time())

    async def gather(
        self,
        subject: str,
        enough: Callable[[list[bytes]], bool],
        deadline: Deadline,
        body: bytes = b"",
        linger: float = 0.0,
        grace: float = math.inf,
    ) -> list[bytes]:
        """Publish a request. Collect replies until time is over, or ``linger`` seconds after there are ``enough``.

        After a reply, the next one gets ``grace`` seconds, or a multiple of the time so far if that is longer.
        """
        if not self.permits(subject):
            return []
        inbox = self._client.new_inbox()
        began = now()
        replies: list[bytes] = []
        # after an error, return the replies received so far
        with suppress(OSError, nats.errors.Error):
            subscription = await self._client.subscribe(inbox)
            await self._client.publish(subject, body, reply=inbox)
            with suppress(TimeoutError):
                while not (is_enough := enough(replies)) or linger:
                    if is_enough and deadline.remaining > linger:
                        deadline = Deadline.after(linger)
                    wait = max(grace, _SLOWER * (now() - began)) if replies else math.inf
                    message = await subscription.next_msg(timeout=max(0.001, min(wait, deadline.remaining)))
                    if message.headers and message.headers.get("Status") == "503":
                        break
                    replies.append(message.data)
                    deadline.note_progress()
            await subscription.unsubscribe()
        return replies

    async def gather_each(self, subjects: Sequence[str], count: int, deadline: Deadline) -> list[list[bytes]]:
        """Publish a request to each subject. Return the replies to each, when all have ``count`` or time is over."""
        inbox = self._client.new_inbox()
        replies: dict[str, list[bytes]] = {f"{inbox}.{number}": [] for number in range(len(subjects))}
        incomplete = set(replies)
        is_over = asyncio.Event()

        async def receive(message: Msg) -> None:
            if message.headers and message.headers.get("Status") == "503":
                is_over.set()
            elif (received := replies.get(message.subject)) is not None:
                deadline.note_progress()
                received.append(message.data)
                if len(received) == count:
                    incomplete.remove(message.subject)
                if not incomplete:
                    is_over.set()

        if all(map(self.permits, subjects)):
            with suppress(OSError, nats.errors.Error):
                subscription = await self._client.subscribe(f"{inbox}.*", cb=receive)
                for subject, reply in zip(subjects, replies, strict=True):
                    await self._client.publish(subject, reply=reply)
                with suppress(TimeoutError):
                    async with deadline.enforced():
                        await is_over.wait()
                await subscription.unsubscribe()
        return list(replies.values())
