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
from symphony_doctor.model.client_path import ClientPath, PathSource, Protocol, Stage
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import Missing, Reason, Seen
from symphony_doctor.model.listeners import LOOPBACK_HOSTS
from symphony_doctor.model.server import Greeting
from symphony_doctor.sources.channel import Channel, PathError, wants_certificate
from symphony_doctor.sources.connecting import as_client, current_tunnels
from symphony_doctor.sources.deadline import Deadline
from symphony_doctor.sources.http_client import MAX_REDIRECTS, REDIRECTS
from symphony_doctor.sources.nats import tls as presented
from symphony_doctor.sources.nats.credentials import Credentials, Tls, sign_in
from symphony_doctor.sources.nats.finder import brief
from symphony_doctor.sources.nats.info import greeting_of
from symphony_doctor.sources.path_targets import Target
from symphony_doctor.sources.tls_context import client_context

ATTEMPTS: Final = 3
"""Connections to each public address: a round-robin load balancer sends them to three nodes."""

_INCIDENTAL: Final = 0.2
"""Connect timeout in seconds for a port that the user did not specify. A firewall may block it on purpose."""

_USUAL_TIMEOUT: Final = 5.0
"""The default timeout in seconds. A longer one indicates a slow network, so ``_INCIDENTAL`` does not apply then."""

_OK: Final = 200


class Walker:
    """A tester of the client paths of a cluster. ``user`` has just logged in to a node; ``seconds`` is per path."""

    def __init__(self, cluster: Cluster, tls: Tls, user: Credentials | None, seconds: float) -> None:
        self._cluster = cluster
        self._tls = tls
        self._user = user if user is not None and is_valid_everywhere(user) else None
        self._seconds = seconds
        self._greetings = {
            node.client_url: node.greeting.value for node in cluster.nodes if isinstance(node.greeting, Seen)
        }
        own = ((node.server, node.greeting, node.ping) for node in cluster.nodes)
        self._ids = [{each.value.server_id for each in every if isinstance(each, Seen)} for every in own]

    async def walk_all(self, targets: Sequence[Target]) -> tuple[ClientPath, ...]:
        """Test all paths concurrently."""
        with as_client():
            return tuple(await asyncio.gather(*map(self._walk, targets)))

    async def _walk(self, target: Target) -> ClientPath:
        path = _begin(target)
        if target.obstacle is not None:
            return replace(path, failure=target.obstacle)
        known = self._greetings.get(target.endpoint.authority)
        if target.source is PathSource.ADVERTISED and known and not _is_blocked(target):
            return replace(path, stage=Stage.GREETING, greeting=known)
        deadline = Deadline.after(self._seconds)
        if not path.is_public:
            return await self._attempt(target, deadline)
        tried = list(await asyncio.gather(*(self._attempt(target, deadline) for _ in range(ATTEMPTS))))
        if not any(map(_has_failed, tried)):
            tried[0] = await self._complete(target, tried[0])
        failed = [each for each in tried if _has_failed(each)]
        # a failure after connecting is more informative than an unreachable address
        shown = min(failed, key=lambda each: each.is_unreachable, default=tried[0])
        return replace(
            shown, attempts=ATTEMPTS, failures=ATTEMPTS if shown.stage is Stage.LOGIN and failed else len(failed)
        )

    async def _attempt(self, target: Target, deadline: Deadline) -> ClientPath:
        """Connect without verifying the certificate: a server logs each handshake that a client rejects."""
        seen = {target.endpoint}
        # a browser has no client certificate
        context = presented.unverified_context(None) if target.source is PathSource.NODE else self._unverified
        while True:
            channel = self._channel(target, context)
            path = await self._open(target, channel, deadline)
            channel.close()
            # browsers follow no redirect of a WebSocket
            if path.protocol is not Protocol.HTTP or channel.response is None or path.status not in REDIRECTS:
                return path
            following = None
            with contextlib.suppress(ValueError):
                location = channel.response.headers.get("location")
                following = parse_endpoint(urljoin(path.url, location)) if location else None
            if following in seen:
                return replace(path, is_redirect_loop=True)
            is_same = following is not None and (following.host, following.protocol) == (path.host, path.protocol)
            # a redirect to another path leads to a login page
            if following is None or not is_same or following.path != target.endpoint.path or len(seen) > MAX_REDIRECTS:
                return path
            seen.add(following)
            target = replace(target, endpoint=following)

    async def _complete(self, target: Target, path: ClientPath) -> ClientPath:
        """Connect again, verify the certificate, and log in if a node greets."""
        certificate = path.certificate.value if isinstance(path.certificate, Seen) else None
        user = self._user if path.greeting is not None else None
        is_verified = certificate is not None
        if certificate is not None and not certificate.is_valid_for(path.host):
            return path
        # on the NATS port it is the server that would log a rejected handshake
        if user is None and (not is_verified or path.protocol is Protocol.NATS):
            return path
        target = replace(target, endpoint=parse_endpoint(path.url) or target.endpoint)
        deadline = Deadline.after(self._seconds)
        channel = self._channel(target, self._verifying if is_verified else self._unverified)
        try:
            await channel.open(deadline)
            is_node = channel.info is not None and any(channel.info.server_id in each for each in self._ids)
            if user is None or not is_node or (channel.tls is not None) != is_verified:
                return path
            await channel.log_in(user, deadline)
        except PathError as error:
            if isinstance(error.__cause__, ssl.SSLCertVerificationError):
                return replace(path, distrust=error.missing, has_given_ca=self._tls.authority is not None)
            # the other attempts have passed the earlier stages
            return replace(path, stage=error.stage, failure=error.missing) if error.stage is Stage.LOGIN else path
        finally:
            channel.close()
        return replace(path, stage=Stage.LOGIN)

    def _channel(self, target: Target, context: ssl.SSLContext) -> Channel:
        channel = Channel(target.endpoint, context, target.page.origin if target.page else None, target.address)
        if target.source is PathSource.NODE and target.page is not None:
            # send the Host header that a proxy would forward: same_origin compares it with Origin
            channel.authority = target.page.authority
        channel.expects_tls_first = any(each.tls_first for each in self._greetings.values())
        return channel

    async def _open(self, target: Target, channel: Channel, deadline: Deadline) -> ClientPath:
        path = _begin(target)
        failure = None
        try:
            await channel.open(deadline, self._connect_within(target))
        except PathError as error:
            path = replace(path, wants_certificate=wants_certificate(error.__cause__))
            failure = error.missing
        response = channel.response
        if failure is None and response is not None and path.protocol is Protocol.HTTP and response.status != _OK:
            failure = Missing.of(Reason.UNEXPECTED_RESPONSE, path.url, f"HTTP {response.status}")
        if channel.chain:
            path = replace(path, certificate=presented.parse_certificate(channel.chain, target.endpoint.authority))
        greeting = greeting_of(channel.info, tls_first=channel.is_tls_first) if channel.info else None
        return replace(
            path,
            stage=channel.stage,
            failure=failure,
            failures=int(failure is not None),
            status=response.status if response else None,
            is_from_server=response is not None and "sec-websocket-version" in response.headers,
            greeting=greeting,
            offers_tls=channel.info is not None and channel.info.tls_available,
            is_foreign=greeting is not None and self._is_foreign(greeting),
        )

    def _connect_within(self, target: Target) -> float | None:
        if (
            target.source in {PathSource.GIVEN, PathSource.USUAL}
            or (target.address or target.endpoint.host) in LOOPBACK_HOSTS
        ):
            return None
        is_patient = target.source is PathSource.PROXY_FILE or self._seconds > _USUAL_TIMEOUT
        return brief(self._seconds) if is_patient else _INCIDENTAL

    def _is_foreign(self, greeting: Greeting) -> bool:
        """Tell whether a server is certainly not a node. Clusters may have equal names, and nodes may be unknown."""
        if any(greeting.server_id in each for each in self._ids) or not any(self._ids):
            return False
        nodes = self._cluster.nodes
        if all(self._ids) and any(isinstance(node.routes, Seen) for node in nodes):
            return True
        return bool(self._cluster.name) and greeting.cluster != self._cluster.name and len(nodes) > 1

    @cached_property
    def _unverified(self) -> ssl.SSLContext:
        return presented.unverified_context((self._tls.certificate, self._tls.key) if self._tls.certificate else None)

    @cached_property
    def _verifying(self) -> ssl.SSLContext:
        return public_context(self._tls)


def public_context(tls: Tls) -> ssl.SSLContext:
    """Trust the CAs of the system as well as those of the nodes: a public address may have either."""
    context = client_context()
    folder = ssl.get_default_verify_paths().capath
    # OpenSSL reads from a folder only the CA that it needs; the file with all of them takes a tenth of a second
    is_usual = os.environ.get("SSL_CERT_FILE") in {None, f"{folder}/ca-certificates.crt"}
    if folder and is_usual and _has_hashed_names(folder):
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
    with contextlib.suppress(OSError), os.scandir(folder) as entries:
        return any(each.name.endswith(".0") for each in entries)
    return False


def _begin(target: Target) -> ClientPath:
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


def _is_blocked(target: Target) -> bool:
    """Tell whether the doctor has the greeting of an address only through SSH, which clients cannot use."""
    tunnels = current_tunnels()
    return tunnels is not None and tunnels.is_blocked(target.endpoint.host, target.endpoint.port)


def _has_failed(path: ClientPath) -> bool:
    return path.failure is not None or path.is_foreign


def is_valid_everywhere(user: Credentials) -> bool:
    """Tell whether a user has a JWT that no server refuses for its address or its kind of connection."""
    if not (signer := sign_in(user)):
        return False
    try:
        claims = json.loads(base64.urlsafe_b64decode(signer["user_jwt_cb"]().split(b".")[1] + b"=="))["nats"]
    except (OSError, ValueError, LookupError):
        return False
    # a signing key can impose the same limits
    limits = ("src", "allowed_connection_types", "proxy_required", *(() if user.made else ("issuer_account",)))
    return isinstance(claims, dict) and not any(map(claims.get, limits))
