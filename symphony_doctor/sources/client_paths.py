"""Connects to each address as a client does, and records how far it got. Nothing is published."""

from __future__ import annotations

import asyncio
import base64
import contextlib
import json
import os
import ssl
from collections.abc import Sequence
from functools import cached_property
from typing import Final
from urllib.parse import urljoin

from msgspec.structs import replace

from symphony_doctor.formats.endpoints import parse_endpoint
from symphony_doctor.model.client_path import ClientEndpoint, ClientPath, PathSource, Protocol, Stage
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.evidence import Missing, Reason, Seen
from symphony_doctor.model.listeners import LOOPBACK_HOSTS
from symphony_doctor.model.server import Greeting
from symphony_doctor.sources.channel import Channel, PathError, wants_certificate
from symphony_doctor.sources.connecting import as_client, current_tunnels
from symphony_doctor.sources.deadline import Deadline
from symphony_doctor.sources.http_client import MAX_REDIRECTS, REDIRECTS
from symphony_doctor.sources.nats import tls as presented
from symphony_doctor.sources.nats.credentials import Credentials, Tls, sign_in
from symphony_doctor.sources.nats.finder import timeout_for_guess
from symphony_doctor.sources.nats.info import greeting_of
from symphony_doctor.sources.path_targets import ClientTarget
from symphony_doctor.sources.tls_context import client_context

ATTEMPTS: Final = 3
"""Connections to each public address: a round-robin load balancer sends them to three nodes."""

_GUESSED_PORT_SECONDS: Final = 0.2
"""Connect timeout in seconds for a port that the user did not specify. A firewall may block it on purpose."""

_USUAL_TIMEOUT: Final = 5.0
"""The default timeout in seconds. A longer one indicates a slow network, where guessed ports get more time too."""

_OK: Final = 200


class ClientPathTester:
    """A tester that connects to a cluster as its clients do.

    ``user`` has just logged in to a node, so its credentials are valid. ``seconds`` is the timeout of each path.
    """

    def __init__(self, cluster: Cluster, tls: Tls, user: Credentials | None, seconds: float) -> None:
        self._cluster = cluster
        self._tls = tls
        self._user = user if user is not None and is_valid_everywhere(user) else None
        self._seconds = seconds
        self._greetings = {
            node.client_url: node.greeting.value for node in cluster.nodes if isinstance(node.greeting, Seen)
        }
        self._server_ids_by_node = [_server_ids(node) for node in cluster.nodes]

    async def walk_all(self, targets: Sequence[ClientTarget]) -> tuple[ClientPath, ...]:
        """Test all paths concurrently."""
        with as_client():
            return tuple(await asyncio.gather(*map(self._walk, targets)))

    async def _walk(self, target: ClientTarget) -> ClientPath:
        """Test one address in the way that a client would connect to it, and return how far the client gets."""
        path = _new_path(target)
        # it is known beforehand why the address cannot be tested
        if target.blocker is not None:
            return replace(path, failure=target.blocker)
        earlier_greeting = self._greetings.get(target.endpoint.authority)
        # if this run has already connected to an address that a server advertises, it needs no second test. A
        # connection through SSH does not count, because clients cannot use that way
        if target.source is PathSource.ADVERTISED and earlier_greeting and not _is_blocked(target):
            return replace(path, stage=Stage.GREETING, greeting=earlier_greeting)
        deadline = Deadline.after(self._seconds)
        if path.is_public:
            return await self._attempt_repeatedly(target, deadline)
        return await self._attempt(target, deadline)

    async def _attempt_repeatedly(self, target: ClientTarget, deadline: Deadline) -> ClientPath:
        """Try a public address several times, and return the most informative attempt, with the number of failures.

        One attempt is not enough, because a load balancer may send only some connections to a broken node.
        """
        attempts = list(await asyncio.gather(*(self._attempt(target, deadline) for _ in range(ATTEMPTS))))
        if not any(map(_has_failed, attempts)):
            # the attempts do not verify the certificate or log in; that is done once, if all have succeeded
            attempts[0] = await self._verify_and_log_in(target, attempts[0])
        failed = [attempt for attempt in attempts if _has_failed(attempt)]
        # a failure after connecting is more informative than an unreachable address
        reported = min(failed, key=lambda attempt: attempt.is_unreachable, default=attempts[0])
        # the login is tried only once, so its failure counts for all attempts
        has_login_failed = bool(failed) and reported.stage is Stage.LOGIN
        failure_count = ATTEMPTS if has_login_failed else len(failed)
        return replace(reported, attempts=ATTEMPTS, failures=failure_count)

    async def _attempt(self, target: ClientTarget, deadline: Deadline) -> ClientPath:
        """Connect once, and follow HTTP redirects that keep the host and the path. Return the last connection's result.

        The certificate is not verified here, because a server logs each handshake that a client rejects.
        """
        visited = {target.endpoint}
        # a node's own WebSocket port is tried without a client certificate, because browsers do not have one either
        context = presented.unverified_context(None) if target.source is PathSource.NODE else self._unverified
        while True:
            channel = self._channel(target, context)
            path = await self._open(target, channel, deadline)
            channel.close()
            destination = _redirected_to(path, channel)
            if destination is None:
                return path
            if destination in visited:
                return replace(path, is_redirect_loop=True)
            if not _is_same_page(destination, path, target) or len(visited) > MAX_REDIRECTS:
                return path
            visited.add(destination)
            target = replace(target, endpoint=destination)

    async def _verify_and_log_in(self, target: ClientTarget, path: ClientPath) -> ClientPath:
        """Connect again to a ``path`` that works, this time verifying the certificate, and log in if a node greets.

        Return the path with the result: an untrusted certificate, a failed login, or a successful one. Return it
        unchanged if there is nothing more to test.

        A path is one way on which clients reach the cluster. The first connection did not verify the certificate.
        """
        # a login is possible only if a NATS server has greeted on this path
        user = self._user if path.greeting is not None else None
        if not _is_worth_second_connection(path, can_log_in=user is not None):
            return path

        has_tls = isinstance(path.certificate, Seen)

        endpoint_after_redirects = parse_endpoint(path.url) or target.endpoint
        context = self._verifying if has_tls else self._unverified
        deadline = Deadline.after(self._seconds)
        channel = self._channel(replace(target, endpoint=endpoint_after_redirects), context)
        try:
            await channel.open(deadline)
            # send credentials only to a node of this cluster, and only if TLS is used just as on the first connection
            if not self._may_send_credentials(channel, had_tls=has_tls) or user is None:
                return path
            await channel.log_in(user, deadline)
        except PathError as error:
            return self._with_failure_of_second_connection(path, error)
        finally:
            channel.close()
        # the last stage without a failure: the login has succeeded
        return replace(path, stage=Stage.LOGIN)

    def _may_send_credentials(self, channel: Channel, *, had_tls: bool) -> bool:
        """Tell whether an open channel leads to a node of this cluster, and uses TLS just as the first one did."""
        is_node = channel.info is not None and self._is_node(channel.info.server_id)
        has_tls = channel.tls is not None
        return is_node and has_tls == had_tls

    def _with_failure_of_second_connection(self, path: ClientPath, error: PathError) -> ClientPath:
        """Record in a path that its certificate is not trusted, or that the login has failed.

        Any other error is ignored, because the first connections have already passed those stages.
        """
        if isinstance(error.__cause__, ssl.SSLCertVerificationError):
            return replace(path, distrust=error.missing, has_given_ca=self._tls.authority is not None)
        if error.stage is Stage.LOGIN:
            return replace(path, stage=error.stage, failure=error.missing)
        return path

    def _channel(self, target: ClientTarget, context: ssl.SSLContext) -> Channel:
        """Return an unopened connection to a target, with the headers that a browser on its page would send."""
        origin = target.page.origin if target.page else None
        channel = Channel(target.endpoint, context, origin, target.address)
        if target.source is PathSource.NODE and target.page is not None:
            # send the Host header that a proxy would forward: same_origin compares it with Origin
            channel.authority = target.page.authority
        channel.expects_tls_first = any(greeting.tls_first for greeting in self._greetings.values())
        return channel

    async def _open(self, target: ClientTarget, channel: Channel, deadline: Deadline) -> ClientPath:
        """Open a channel, and return the stage that it reached, with its certificate, HTTP status and greeting.

        A failure is recorded in the result, and not raised. For HTTP, any status other than 200 is a failure.
        """
        path = _new_path(target)
        try:
            await channel.open(deadline, self._connect_within(target))
        except PathError as error:
            path = replace(path, wants_certificate=wants_certificate(error.__cause__))
            failure: Missing | None = error.missing
        else:
            failure = _http_failure(path, channel)
        if channel.chain:
            path = replace(path, certificate=presented.parse_certificate(channel.chain, target.endpoint.authority))
        path = self._with_greeting(path, channel)
        response = channel.response
        return replace(
            path,
            stage=channel.stage,
            failure=failure,
            failures=int(failure is not None),
            status=response.status if response else None,
            # a NATS server sets this header; a proxy's own response lacks it
            is_from_server=response is not None and "sec-websocket-version" in response.headers,
        )

    def _with_greeting(self, path: ClientPath, channel: Channel) -> ClientPath:
        """Return the path with the INFO that a NATS server has sent on the channel, if one has.

        The INFO also shows whether the server offers TLS, and whether it is foreign: not a node of this cluster.
        """
        greeting = greeting_of(channel.info, tls_first=channel.is_tls_first) if channel.info else None
        return replace(
            path,
            greeting=greeting,
            offers_tls=channel.info is not None and channel.info.tls_available,
            is_foreign=greeting is not None and self._is_foreign(greeting),
        )

    def _connect_within(self, target: ClientTarget) -> float | None:
        """Return a short connect timeout for a port that a firewall may block on purpose; ``None`` for other ports."""
        is_from_user = target.source in {PathSource.GIVEN, PathSource.USUAL}
        is_loopback = (target.address or target.endpoint.host) in LOOPBACK_HOSTS
        if is_from_user or is_loopback:
            return None
        is_slow_network = self._seconds > _USUAL_TIMEOUT
        if target.source is PathSource.PROXY_FILE or is_slow_network:
            return timeout_for_guess(self._seconds)
        return _GUESSED_PORT_SECONDS

    def _is_node(self, server_id: str) -> bool:
        return any(server_id in ids for ids in self._server_ids_by_node)

    def _is_foreign(self, greeting: Greeting) -> bool:
        """Tell whether a server is certainly not a node. Clusters may have equal names, and nodes may be unknown."""
        if self._is_node(greeting.server_id) or not any(self._server_ids_by_node):
            return False
        nodes = self._cluster.nodes
        knows_all_servers = all(self._server_ids_by_node) and any(isinstance(node.routes, Seen) for node in nodes)
        if knows_all_servers:
            return True
        has_other_cluster_name = bool(self._cluster.name) and greeting.cluster != self._cluster.name
        return has_other_cluster_name and len(nodes) > 1

    @cached_property
    def _unverified(self) -> ssl.SSLContext:
        return presented.unverified_context((self._tls.certificate, self._tls.key) if self._tls.certificate else None)

    @cached_property
    def _verifying(self) -> ssl.SSLContext:
        return public_context(self._tls)


def _redirected_to(path: ClientPath, channel: Channel) -> ClientEndpoint | None:
    """Return where an HTTP response redirects to; else ``None``. Browsers do not follow the redirect of a WebSocket."""
    is_redirect = path.protocol is Protocol.HTTP and path.status in REDIRECTS
    if not is_redirect or channel.response is None:
        return None
    return _redirect_destination(path.url, channel.response.headers.get("location"))


def _is_same_page(destination: ClientEndpoint, path: ClientPath, target: ClientTarget) -> bool:
    """Tell whether a redirect keeps the host, the protocol and the URL path. One to a login page does not."""
    is_same_service = destination.host == path.host and destination.protocol == path.protocol
    return is_same_service and destination.path == target.endpoint.path


def _is_worth_second_connection(path: ClientPath, *, can_log_in: bool) -> bool:
    """Tell whether a second connection, which verifies the certificate and logs in, could show anything new.

    A failed verification on the NATS port puts an error in the server's log, so it is risked there only for a login.
    """
    if not isinstance(path.certificate, Seen):
        return can_log_in  # there is no certificate to verify
    if not path.certificate.value.is_valid_for(path.host):
        return False  # the verification would fail for a reason that is already known
    return can_log_in or path.protocol is not Protocol.NATS


def _server_ids(node: Node) -> set[str]:
    """Return the ids that the server of a node has reported; none if it has not responded."""
    responses = (node.server, node.greeting, node.ping)
    return {response.value.server_id for response in responses if isinstance(response, Seen)}


def _redirect_destination(url: str, location: str | None) -> ClientEndpoint | None:
    """Return the endpoint in the Location header of a response from ``url``; ``None`` if it is absent or invalid."""
    try:
        return parse_endpoint(urljoin(url, location)) if location else None
    except ValueError:
        return None


def public_context(tls: Tls) -> ssl.SSLContext:
    """Return a TLS context for a public address, with the client certificate if there is one.

    It trusts the CAs of the system, of ``--tlsca`` and of the nodes, because a public address may have any of them.
    Files that cannot be loaded are skipped.
    """
    context = client_context()
    folder = ssl.get_default_verify_paths().capath
    # OpenSSL reads from a folder only the CA that it needs; the file with all of them takes a tenth of a second
    has_default_ca_file = os.environ.get("SSL_CERT_FILE") in {None, f"{folder}/ca-certificates.crt"}
    if folder and has_default_ca_file and _has_hashed_names(folder):
        context.load_verify_locations(capath=folder)
    else:
        context.load_default_certs()
    for file in filter(None, (tls.authority, *tls.of_nodes)):
        with contextlib.suppress(OSError, ValueError):
            context.load_verify_locations(file)
    for certificates in tls.of_remote_nodes:
        with contextlib.suppress(OSError, ValueError):
            context.load_verify_locations(cadata=certificates.decode("ascii", "ignore"))
    if tls.certificate is not None:
        with contextlib.suppress(OSError, ValueError):
            context.load_cert_chain(tls.certificate, tls.key, password="")
    return context


def _has_hashed_names(folder: str) -> bool:
    """Tell whether a folder has certificates under their hashes, by which OpenSSL looks them up."""
    with contextlib.suppress(OSError), os.scandir(folder) as entries:
        return any(entry.name.endswith(".0") for entry in entries)
    return False


def _new_path(target: ClientTarget) -> ClientPath:
    """Return the result for a target before anything was tried."""
    endpoint = target.endpoint
    return ClientPath(
        target.source,
        endpoint.protocol,
        endpoint.url,
        endpoint.host,
        Stage.NAME,
        node=target.node,
        file=target.file,
        origin=target.page.origin if target.page else "",
    )


def _http_failure(path: ClientPath, channel: Channel) -> Missing | None:
    """Return the failure of an HTTP path whose open channel got another status than 200; otherwise ``None``."""
    response = channel.response
    if path.protocol is Protocol.HTTP and response is not None and response.status != _OK:
        return Missing.of(Reason.UNEXPECTED_RESPONSE, path.url, f"HTTP {response.status}")
    return None


def _is_blocked(target: ClientTarget) -> bool:
    """Tell whether the doctor has the greeting of an address only through SSH, which clients cannot use."""
    tunnels = current_tunnels()
    return tunnels is not None and tunnels.is_blocked(target.endpoint.host, target.endpoint.port)


def _has_failed(path: ClientPath) -> bool:
    return path.failure is not None or path.is_foreign


def is_valid_everywhere(user: Credentials) -> bool:
    """Tell whether a user has a JWT that no server refuses for its address or its kind of connection."""
    # the callbacks with which nats-py logs in; none without a JWT
    signer = sign_in(user)
    if not signer:
        return False
    try:
        # the claims are the second of the three parts of a JWT, in base64 without padding
        payload = signer["user_jwt_cb"]().split(b".")[1]
        claims = json.loads(base64.urlsafe_b64decode(payload + b"=="))["nats"]
    except (OSError, ValueError, LookupError):
        return False
    restricting_claims = ["src", "allowed_connection_types", "proxy_required"]
    if not user.made:
        # `issuer_account` means that a signing key has signed the user, and such a key can impose the same limits. That
        # does not apply to a user that the doctor has made from a seed
        restricting_claims.append("issuer_account")
    return isinstance(claims, dict) and not any(map(claims.get, restricting_claims))
