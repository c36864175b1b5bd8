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

from symphony_doctor.common.polling import now
from symphony_doctor.formats.nats.permissions import Permissions, Subjects
from symphony_doctor.formats.position import NOT_JSON
from symphony_doctor.model.evidence import Evidence, EvidenceState, Missing, Reason, Seen
from symphony_doctor.model.server import Greeting
from symphony_doctor.model.server_versions import SYSTEM_RAFTZ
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

_MAX_SLOWDOWN = 4
"""How many times longer than the others a server may need for the same request."""

_NO_TIMEOUT = 86_400
"""Seconds for nats-py, which requires a timeout, where the caller enforces the deadline."""

_PING_SHARE = 0.2
"""Share of the remaining time to wait for a PONG, before a reused connection is replaced."""


class RefusedError(Exception):
    """A connection or a login failed; ``missing`` has the reason."""

    def __init__(self, missing: Missing) -> None:
        super().__init__(missing.why)
        self.missing = missing


@asynccontextmanager
async def connect(
    address: str, credentials: Credentials, greeting: Greeting, deadline: Deadline
) -> AsyncIterator[Connection]:
    """Connect to one server and ask which account the user belongs to.

    A user that has its one connection gets that instead. Raises ``RefusedError``: denied, timed out or unreachable.
    """
    if isinstance(credentials.connection, Connection):
        yield credentials.connection
        return
    client = DoctorClient(is_for_diagnosis=True, max_received_bytes=MAX_RECEIVED_BYTES)
    try:
        yield await _log_in(client, address, credentials, greeting, deadline)
    finally:
        # a clean close waits for a flush that a hung server never answers
        try:
            with suppress(TimeoutError, OSError, nats.errors.Error):
                async with asyncio.timeout(0.5):
                    await client.close()
        finally:
            # also if the close was cancelled, by an interrupt or by the end of the task group
            client.abort()


async def _log_in(
    client: DoctorClient, address: str, credentials: Credentials, greeting: Greeting, deadline: Deadline
) -> Connection:
    """Connect a client to the server at an address, and return the connection with the user's account and permissions.

    ``greeting`` was read earlier, and shows whether the port needs TLS. Raises ``RefusedError`` for any failure.
    """
    options = _connect_options(address, credentials, greeting)
    try:
        if credentials.nkey_file is not None:
            # nats-py reads only a bare seed, but a file may have BEGIN and END lines around it
            options["nkeys_seed_str"] = nkey_seed(credentials.nkey_file)
        async with deadline.enforced():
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
            # behind a load balancer, this can be another server than the one that greeted earlier
            actual_greeting = greeting_of(msgspec.convert(client.first_info, Info), tls_first=greeting.tls_first)
            return await _identify_user(client, address, credentials, actual_greeting)
    except TimeoutError:
        raise RefusedError(Missing.of(Reason.TIMED_OUT, address, "during the login")) from None
    except Exception as error:  # noqa: BLE001 - the client trusts INFO: any type of value in it can end in any error
        refusal = _login_failure(error, address, credentials)
        is_cause_certain = refusal.state is EvidenceState.DENIED or isinstance(error, ssl.SSLCertVerificationError)
        if not is_cause_certain:
            # a full server closes the connection so early that the client may have seen only a reset
            refusal = await early_refusal(address, deadline) or refusal
        raise RefusedError(refusal) from None


def _connect_options(address: str, credentials: Credentials, greeting: Greeting) -> dict[str, Any]:
    """Return the options of nats-py for the address, for TLS, and for all kinds of credentials except an nkey file."""
    scheme = "tls" if greeting.tls_required else "nats"
    options: dict[str, Any] = {"servers": [f"{scheme}://{address}"]}
    if credentials.inbox_prefix:
        options["inbox_prefix"] = credentials.inbox_prefix.encode()
    if greeting.tls_required:
        options["tls"] = credentials.tls.context(address)
        options["tls_handshake_first"] = greeting.tls_first
    options |= sign_in(credentials)
    options |= {"user": credentials.user, "password": credentials.password, "token": credentials.token}
    return options


async def _identify_user(
    client: DoctorClient, address: str, credentials: Credentials, greeting: Greeting
) -> Connection:
    """Ask the server for the user's account and permissions (USER.INFO), and return a connection that knows them.

    If the user's JWT forbids that request, the JWT's own claims are used. If the server denies it, the user is taken
    for a monitoring user that may only broadcast to the servers. Raises ``RefusedError`` if the request has no
    responder, or the response is not valid.
    """
    as_claimed = Connection(client, address, greeting, credentials.account, credentials)
    if not as_claimed.permits(USER_INFO):
        return as_claimed
    # a forbidden request gets no reply, only an error on the connection
    request = asyncio.ensure_future(client.request(USER_INFO, b"", timeout=_NO_TIMEOUT))
    denial = asyncio.ensure_future(client.was_denied.wait())
    try:
        await asyncio.wait({request, denial}, return_when=asyncio.FIRST_COMPLETED)
        if not request.done():
            # many operators allow monitoring tools $SYS.REQ.SERVER.PING.> alone
            only_ping = Permissions(Subjects(("$SYS.REQ.SERVER.PING.>",)))
            # the request was denied, so assume only that permission; the account stays unknown
            return Connection(client, address, greeting, "", replace(credentials, permissions=only_ping))
        envelope = msgspec.json.decode(request.result().data, type=Envelope[UserInfo])
    except nats.errors.NoRespondersError:
        raise RefusedError(Missing.of(Reason.NOT_SYSTEM_ACCOUNT, address, "an account", credentials.label)) from None
    except NOT_JSON:
        raise RefusedError(
            Missing.of(Reason.UNEXPECTED_RESPONSE, address, "an unexpected response to USER.INFO")
        ) from None
    finally:
        request.cancel()
        denial.cancel()
    user = envelope.data or UserInfo()
    with_permissions = replace(credentials, permissions=user.permissions or credentials.permissions)
    # identify the server by its INFO: another server of the cluster may respond to USER.INFO (seen on 2.10)
    return Connection(client, address, greeting, user.account, with_permissions)


def _login_failure(error: BaseException, address: str, credentials: Credentials) -> Missing:
    """Translate an error of a login into its reason: a refusal by the server, the credentials, TLS or the network."""
    server_refusal = stated_refusal(str(error), address)
    if server_refusal is not None:
        return server_refusal
    rejection = _why_credentials_rejected(error, credentials)
    if rejection is not None:
        return Missing.of(rejection, address, name=credentials.label)
    if isinstance(error, ssl.SSLCertVerificationError):
        return Missing.of(Reason.NO_CONNECTION, address, _why_untrusted(error, credentials))
    if isinstance(error, ssl.SSLError):
        return Missing.of(Reason.NO_CONNECTION, address, f"TLS failed: {error.reason or 'handshake'}")
    if isinstance(error, OSError):
        return connection_failure(error, address)
    return Missing.of(Reason.CONNECTION_FAILED, address, type(error).__name__)


def _why_credentials_rejected(error: BaseException, credentials: Credentials) -> Reason | None:
    """Return the reason why a server has rejected some credentials; ``None`` if the error is not such a rejection."""
    message = str(error).lower()
    if _have_expired(credentials) and "auth" in message:
        return Reason.CREDENTIALS_EXPIRED
    is_rejected = (
        isinstance(error, nats.errors.AuthorizationError) or "authorization" in message or "authentication" in message
    )
    if not is_rejected:
        return None
    # a user that the doctor has made is signed by the cluster's own seed, so its rejection concerns the identity
    return Reason.CREDENTIALS_REFUSED if credentials.made is None else Reason.IDENTITY_REFUSED


def _have_expired(credentials: Credentials) -> bool:
    expires_at = credentials.claims.expires_at if credentials.claims is not None else None
    return expires_at is not None and expires_at <= time.time()


def _why_untrusted(error: ssl.SSLCertVerificationError, credentials: Credentials) -> str:
    """Describe why a server's certificate failed verification, with advice if its issuer is unknown."""
    openssl_message = error.verify_message.lower().rstrip(".")
    why = f"the certificate is not trusted: {openssl_message}"
    if error.verify_code not in UNKNOWN_ISSUER:
        return why
    ca_file = credentials.tls.authority
    if ca_file:
        return f"{why}; {ca_file} did not sign it, or its intermediate certificate is missing"
    return f"{why}; use --tlsca FILE for its CA certificate"


class _ReplyWithSender(msgspec.Struct):
    server: Identified


def _sender(reply: bytes) -> str:
    """Return the id of the server that a reply is from."""
    return msgspec.json.decode(reply, type=_ReplyWithSender).server.id


def _is_no_responders(message: Msg) -> bool:
    """Tell whether a message is the server's notice that nobody subscribes to the subject of the request."""
    return (message.headers or {}).get("Status") == "503"


def _evidence_in(envelope: Envelope[A], endpoint: str, understand: Callable[[A], V]) -> Evidence[V]:
    """Convert the data of a monitoring response with ``understand``. A response without data becomes ``Missing``."""
    if envelope.data is None:
        detail = f"an error: {envelope.error.description}" if envelope.error else "no data"
        return Missing.of(Reason.UNEXPECTED_RESPONSE, endpoint, detail)
    return Seen(understand(envelope.data), endpoint, read_at=time.time())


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
        """Wrap a client that has logged in. ``account`` is the user's, or ``None`` if that is unknown."""
        self._client = client
        self._credentials = credentials
        self.address = address
        self.greeting = greeting
        self.server_id = greeting.server_id
        self.account = account or ""
        may_address_by_id = self.permits(f"$SYS.REQ.SERVER.{self.server_id}.VARZ")
        # A user who may not address a server by its ID must broadcast each request, with the server's name as a filter.
        # For such a user, ``names`` has the server names by ID. For any other, it is None.
        self.names = None if may_address_by_id else {self.server_id: greeting.server_name}
        self.record: Record | None = None  # a caller can set this function to receive each raw response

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

        The response is decoded as the type ``answer``, and ``understand`` converts that to the result. Any failure
        is returned as ``Missing``. Pass ``is_recorded=False`` if the response contains client JWTs: a bearer JWT
        alone is enough to log in.
        """
        subject, body = self._monitoring_request(server_id, endpoint, options)
        if not self.permits(subject):
            return self._why_not_permitted(endpoint)
        try:
            reply = await self._request_from(server_id, subject, body, deadline)
            if self.record is not None and is_recorded:
                self.record(server_id, endpoint, reply)
            envelope_type: type[Envelope[A]] = Envelope[answer]  # type: ignore[valid-type]
            envelope = msgspec.json.decode(reply, type=envelope_type)
        except (TimeoutError, nats.errors.TimeoutError):
            return Missing.of(Reason.REQUEST_TIMED_OUT, endpoint)
        except nats.errors.NoRespondersError:
            return self._why_no_responder(server_id, endpoint)
        except NOT_JSON as error:
            return Missing.of(Reason.UNEXPECTED_RESPONSE, endpoint, f"an unexpected response: {error}")
        except (OSError, nats.errors.Error) as error:
            return Missing.of(Reason.CONNECTION_LOST, endpoint, type(error).__name__)
        return _evidence_in(envelope, endpoint, understand)

    def _monitoring_request(
        self, server_id: str, endpoint: str, options: dict[str, bool | int | str]
    ) -> tuple[str, bytes]:
        """Return the subject and the body of a request for a monitoring endpoint of one server.

        ``self.names`` is set if the user may not address a server by its ID. The request is then broadcast to all
        servers (``PING``), with the name of the wanted server as a filter.
        """
        recipient = server_id if self.names is None else "PING"
        all_options = options | self._name_filter(server_id)
        body = msgspec.json.encode(all_options) if all_options else b""
        return f"$SYS.REQ.SERVER.{recipient}.{endpoint}", body

    async def _request_from(self, server_id: str, subject: str, body: bytes, deadline: Deadline) -> bytes:
        """Send a monitoring request, and return the reply of the server ``server_id``.

        If the request is a broadcast with a name as a filter, a server with a similar name can respond first. The
        request is then sent again, to wait for the right server.
        """
        is_broadcast = self.names is not None
        reply = await self._request(subject, body, deadline)
        if is_broadcast and _sender(reply) != server_id:
            return await self._reply_of(server_id, subject, body, deadline)
        return reply

    def _why_not_permitted(self, endpoint: str) -> Missing:
        """Return the reason why this user may not ask for an endpoint.

        Every monitoring user may ask for VARZ. So a user who may not even do that is taken for one of an ordinary
        account.
        """
        is_monitoring_user = self.permits(_PING_VARZ)
        return Missing.of(Reason.NOT_ALLOWED, endpoint) if is_monitoring_user else self._not_system_account()

    async def _request(self, subject: str, body: bytes, deadline: Deadline) -> bytes:
        """Send a request, and return the body of its reply. Raises ``TimeoutError`` at the deadline.

        A reply counts as progress for all requests with that deadline, because they queue behind this one on the
        server.
        """
        if not deadline.remaining:
            # a fast server could otherwise deliver pages forever
            raise TimeoutError
        async with deadline.enforced():
            reply = await self._client.request(subject, body, timeout=_NO_TIMEOUT)
        deadline.note_progress()
        return reply.data

    def _why_no_responder(self, server_id: str, endpoint: str) -> Missing:
        """Return the reason for a request without responders.

        The connected server itself lacks a responder only if it is old, or if the user is not of the system account.
        """
        if server_id != self.server_id:
            return Missing.of(Reason.NO_RESPONDER, endpoint)
        if endpoint == "RAFTZ" and self.greeting.version not in SYSTEM_RAFTZ:
            return Missing.of(Reason.NOT_READ, endpoint, "needs nats-server 2.10.26 or later")
        return self._not_system_account()

    def _not_system_account(self) -> Missing:
        account = f"account {self.account}" if self.account else "an account"
        return Missing.of(Reason.NOT_SYSTEM_ACCOUNT, self.address, account, self._credentials.label)

    def _name_filter(self, server_id: str) -> dict[str, bool | int | str]:
        """Return the options by which only one of all servers responds to a request."""
        if self.names is None:
            return {}
        return {"server_name": self.names.get(server_id, ""), "exact_match": True}

    async def _reply_of(self, server_id: str, subject: str, body: bytes, deadline: Deadline) -> bytes:
        """Return the reply of one server to a request that others respond to as well. Raises ``TimeoutError``.

        Servers before 2.12 lack ``exact_match``: node10 responds to a request for node1.
        """

        def ends_with_wanted_reply(replies: list[bytes]) -> bool:
            return bool(replies) and _sender(replies[-1]) == server_id

        replies = await self.gather(subject, ends_with_wanted_reply, deadline, body)
        if not ends_with_wanted_reply(replies):
            raise TimeoutError
        return replies[-1]

    async def call(self, subject: str, deadline: Deadline, body: bytes = b"") -> Evidence[bytes]:
        """Send a request to a service, and return the body of its reply.

        A failure, or an error that the service reports in a header, is returned as ``Missing``.
        """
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
        """Publish a request that several servers can respond to, and return the replies in the order of their arrival.

        ``enough`` is called with the replies so far: once before the first, and then after each. Collecting ends at
        the deadline, or ``linger`` seconds after there are enough. After the first reply, it also ends if the next
        one takes longer than both ``grace`` seconds and a multiple of the time so far.

        Nothing is raised. The result is empty if the user may not send the request, and partial after an error.
        """
        if not self.permits(subject):
            return []
        inbox = self._client.new_inbox()
        began = now()
        replies: list[bytes] = []
        with suppress(OSError, nats.errors.Error):
            subscription = await self._client.subscribe(inbox)
            await self._client.publish(subject, body, reply=inbox)
            with suppress(TimeoutError):
                while True:
                    if enough(replies):
                        if not linger:
                            break
                        # Wait only ``linger`` seconds more. At the next reply, less than that remains, so the
                        # deadline is not set again
                        if deadline.remaining > linger:
                            deadline = Deadline.after(linger)
                    seconds_for_next_reply = max(grace, _MAX_SLOWDOWN * (now() - began)) if replies else math.inf
                    message = await subscription.next_msg(
                        timeout=max(0.001, min(seconds_for_next_reply, deadline.remaining))
                    )
                    # the server reports that nobody subscribes to the subject
                    if _is_no_responders(message):
                        break
                    replies.append(message.data)
                    deadline.note_progress()
            await subscription.unsubscribe()
        return replies

    async def gather_each(self, subjects: Sequence[str], count: int, deadline: Deadline) -> list[list[bytes]]:
        """Publish an empty request to each subject, and return a list of replies for each, in the same order.

        Collecting ends when every request has ``count`` replies, one has no responders, the deadline passes, or the
        connection fails. Nothing is sent unless the user may use all subjects.
        """
        inbox = self._client.new_inbox()
        replies_by_inbox: dict[str, list[bytes]] = {f"{inbox}.{number}": [] for number in range(len(subjects))}
        incomplete_inboxes = set(replies_by_inbox)
        is_finished = asyncio.Event()

        async def receive(message: Msg) -> None:
            """Add a reply to those of its request, and signal when no further reply is expected."""
            if _is_no_responders(message):
                is_finished.set()
            elif message.subject in replies_by_inbox:
                deadline.note_progress()
                replies = replies_by_inbox[message.subject]
                replies.append(message.data)
                if len(replies) == count:
                    incomplete_inboxes.remove(message.subject)
                if not incomplete_inboxes:
                    is_finished.set()

        if all(map(self.permits, subjects)):
            with suppress(OSError, nats.errors.Error):
                subscription = await self._client.subscribe(f"{inbox}.*", cb=receive)
                for subject, reply_subject in zip(subjects, replies_by_inbox, strict=True):
                    await self._client.publish(subject, reply=reply_subject)
                with suppress(TimeoutError):
                    async with deadline.enforced():
                        await is_finished.wait()
                await subscription.unsubscribe()
        return list(replies_by_inbox.values())
