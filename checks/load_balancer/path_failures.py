"""Causes of a failed connection to a public address, by stage."""

from __future__ import annotations

from msgspec import Struct
from symphony_doctor.api import ClientPath, Missing, PathSource, Protocol, Reason, Stage, State

_OF_GATEWAY = frozenset({502, 503, 504})
_OF_GATEKEEPER = frozenset({400, 401, 403, 405, 407, 429})
_REDIRECTS = range(300, 400)
_BAD_REQUEST = 400
_FORBIDDEN = 403

PORTS = {Protocol.HTTP: "UI", Protocol.WEBSOCKET: "WebSocket", Protocol.NATS: "client"}
"""The port of the nodes that each protocol must lead to."""


class Failure(Struct, frozen=True):
    """A fault of a load balancer: its ``symptom`` after the address, and the ``change`` as an imperative clause.

    With ``is_unforwarded``, it accepts the connection and gets no response from a node. With ``is_partial``,
    clients with a special setting can connect.
    """

    symptom: str
    change: str
    is_unforwarded: bool = False
    is_partial: bool = False


def failure_of(path: ClientPath) -> Failure | Missing | None:
    """Return the fault that a path shows; ``Missing`` if it proves nothing, and ``None`` if it works."""
    forward = f"forward this address to the {PORTS[path.protocol]} ports of the nodes"
    if path.is_foreign and path.greeting is not None:
        name = f"{path.greeting.server_name} of cluster {path.greeting.cluster or '(none)'}"
        return Failure(f"leads to another cluster: {name}", forward)
    failure = path.failure
    if failure is None:
        # a server with handshake_first reports tls_required
        if path.greeting is not None and path.greeting.tls_first and not path.greeting.tls_required:
            symptom = "ends TLS itself, so ordinary NATS clients get no greeting"
            return Failure(
                symptom, f"{forward} as plain TCP, and configure TLS in nats.config", is_partial=path.offers_tls
            )
        return None
    if path.is_unreachable or failure.state is State.NOT_ASKED:
        # a file may name a port that only another load balancer uses
        if failure.reason is Reason.REFUSED and path.source is PathSource.GIVEN:
            return Failure("refuses connections", "start it, and let it listen on this port")
        return failure
    return _after_connecting(path, failure, forward)


def _after_connecting(path: ClientPath, failure: Missing, forward: str) -> Failure | Missing:
    said = Missing(failure.state, failure.detail, "", failure.reason).why
    if path.stage is Stage.LOGIN:
        return Failure(f"greets, but the login fails: it {said}", f"{forward}, without changing the traffic")
    if path.stage is Stage.TLS:
        return _in_tls(path, failure, said)
    if path.status is not None and path.status not in _OF_GATEWAY and path.stage is not Stage.GREETING:
        return _by_status(path, path.status, forward)
    if failure.reason is Reason.UNEXPECTED_RESPONSE and path.status not in _OF_GATEWAY:
        return Failure(said, forward)
    if path.protocol is Protocol.NATS:
        said = "sends no NATS greeting" if failure.reason is Reason.NO_RESPONSE else "closes without a NATS greeting"
        forward += " as plain TCP"
    return Failure(said, forward, is_unforwarded=True)


def _in_tls(path: ClientPath, failure: Missing, said: str) -> Failure | Missing:
    if path.protocol is Protocol.NATS and path.greeting is not None and not path.greeting.tls_required:
        return Missing(State.UNREADABLE, f"{path.url} does not require TLS; use nats:// in the URL", path.url)
    if path.greeting is not None:
        return Failure(f"greets, but the TLS handshake fails: it {said}", "pass TLS through to the nodes")
    change = f"enable TLS on this port, with a certificate for {path.host}"
    return Failure(f"fails the TLS handshake: it {said}", change, is_unforwarded=failure.reason is Reason.NO_RESPONSE)


def _by_status(path: ClientPath, status: int, forward: str) -> Failure | Missing:
    """Judge a response that is not an error of a gateway. Only a NATS server sends Sec-WebSocket-Version."""
    if path.is_redirect_loop:
        return Failure("redirects to itself", "remove the redirect for requests that already came with https")
    if path.is_from_server and status == _FORBIDDEN:
        return Failure(f"refuses pages of {path.origin}", "pass the Host and Origin headers on unchanged")
    if path.is_from_server and path.protocol is Protocol.HTTP:
        return Failure("leads to a WebSocket port", forward)
    if path.is_from_server and status == _BAD_REQUEST:
        return Failure(
            "does not forward the WebSocket upgrade: the node returns HTTP 400",
            "forward with HTTP/1.1, and pass on the headers Upgrade and Connection",
        )
    if status in _OF_GATEKEEPER or (status in _REDIRECTS and path.protocol is Protocol.HTTP):
        return Missing(State.UNREADABLE, f"{path.url} returned HTTP {status}; it may require a login or TLS", path.url)
    if path.source is PathSource.USUAL:
        why = f"{path.url} is not a WebSocket (HTTP {status}); use --url with the address of the WebSocket"
        return Missing(State.NOT_ASKED, why, path.url)
    instead = " instead of a WebSocket" if path.protocol is Protocol.WEBSOCKET else ""
    return Failure(f"returns HTTP {status}{instead}", forward)
