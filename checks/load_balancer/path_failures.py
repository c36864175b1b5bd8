"""Causes of a failed connection to a public address, by stage."""

from __future__ import annotations

from msgspec import Struct
from symphony_doctor.api import (
    ClientPath,
    Cluster,
    EvidenceState,
    Missing,
    PathSource,
    Protocol,
    Reason,
    Seen,
    Stage,
    UiAnswer,
)

_GATEWAY_STATUSES = frozenset({502, 503, 504})
_ACCESS_CONTROL_STATUSES = frozenset({400, 401, 403, 405, 407, 429})
_BAD_REQUEST = 400
_FORBIDDEN = 403

PORTS = {Protocol.HTTP: "UI", Protocol.WEBSOCKET: "WebSocket", Protocol.NATS: "client"}
"""The port of the nodes that each protocol must lead to."""


class PathFailure(Struct, frozen=True):
    """A fault of a load balancer: its ``symptom`` after the address, and the ``change`` as an imperative clause.

    With ``is_unforwarded``, it accepts the connection and gets no response from a node. With ``is_partial``,
    clients with a special setting can connect.
    """

    symptom: str
    change: str
    is_unforwarded: bool = False
    is_partial: bool = False


def failure_of(path: ClientPath, cluster: Cluster) -> PathFailure | Missing | None:
    """Return the fault of the load balancer that a connection to a public address shows.

    Return ``None`` if the address works, and ``Missing`` if the failure proves nothing about the load balancer.

    A ``PathFailure`` has the symptom and the change that repairs it.
    """
    forward_to_nodes = f"forward this address to the {PORTS[path.protocol]} ports of the nodes"
    if path.is_foreign and path.greeting is not None:
        name = f"{path.greeting.server_name} of cluster {path.greeting.cluster or '(none)'}"
        return PathFailure(f"leads to another cluster: {name}", forward_to_nodes)
    failure = path.failure
    if failure is None:
        return _tls_termination(path, forward_to_nodes)
    if path.is_unreachable or failure.state is EvidenceState.NOT_ASKED:
        return _without_connection(path, failure)
    if _may_be_response_of_symphony(path, cluster):
        return UiAnswer(path.url, path.status).why_unknown
    return _after_connecting(path, failure, forward_to_nodes)


def _may_be_response_of_symphony(path: ClientPath, cluster: Cluster) -> bool:
    """Tell whether an HTTP status other than 200 at the address of the UI can belong to a healthy installation.

    A success, a redirect and a demand to log in always can. Another error is the load balancer's only if it is a
    gateway error, or if the nodes are known to respond differently.
    """
    if path.protocol is not Protocol.HTTP or path.status is None:
        return False
    if path.status in _GATEWAY_STATUSES or path.is_redirect_loop or path.is_from_server:
        return False
    if path.status < _BAD_REQUEST or path.status in _ACCESS_CONTROL_STATUSES:
        return True
    return not any(isinstance(node.ui, Seen) and node.ui.value.works for node in cluster.nodes)


def _tls_termination(path: ClientPath, forward_to_nodes: str) -> PathFailure | None:
    """Return a failure if the doctor's connection worked, but only because the load balancer ends TLS itself.

    The sign is a NATS greeting that came only after a TLS handshake, and lacks tls_required. A server that demands
    the handshake itself would set that flag. ``forward_to_nodes`` is the usual repair, as an imperative clause.
    """
    is_tls_of_proxy = path.greeting is not None and path.greeting.tls_first and not path.greeting.tls_required
    if not is_tls_of_proxy:
        return None
    return PathFailure(
        "ends TLS itself, so ordinary NATS clients get no greeting",
        f"{forward_to_nodes} as plain TCP, and configure TLS in nats.config",
        # if the server offers TLS too, the finding is only a warning
        is_partial=path.offers_tls,
    )


def _without_connection(path: ClientPath, failure: Missing) -> PathFailure | Missing:
    """Judge an address to which no connection came about. Return ``failure`` itself if that proves nothing.

    It is a fault only if the user gave the address, and the connection was refused. An address from a file may have a
    port that only another load balancer uses.
    """
    if failure.reason is Reason.REFUSED and path.source is PathSource.GIVEN:
        return PathFailure("refuses connections", "start it, and let it listen on this port")
    return failure


def _after_connecting(path: ClientPath, failure: Missing, forward_to_nodes: str) -> PathFailure | Missing:
    """Judge a connection that was accepted and then failed, by its stage: login, TLS, HTTP response or greeting.

    ``forward_to_nodes`` is the usual change, as an imperative clause. Return ``Missing`` if the failure proves
    nothing.
    """
    # the sentence on the failure without its address, which the finding names itself
    symptom = Missing(failure.state, failure.detail, "", failure.reason).why
    if path.stage is Stage.LOGIN:
        return PathFailure(
            f"greets, but the login fails: it {symptom}", f"{forward_to_nodes}, without changing the traffic"
        )
    if path.stage is Stage.TLS:
        return _in_tls(path, failure, symptom)
    # a gateway error, such as HTTP 502, means that the load balancer has got no response from a node
    is_gateway_error = path.status in _GATEWAY_STATUSES
    if path.status is not None and not is_gateway_error and path.stage is not Stage.GREETING:
        return _by_status(path, path.status, forward_to_nodes)
    if failure.reason is Reason.UNEXPECTED_RESPONSE and not is_gateway_error:
        return PathFailure(symptom, forward_to_nodes)
    return _not_forwarded(path, failure, symptom, forward_to_nodes)


def _not_forwarded(path: ClientPath, failure: Missing, symptom: str, forward_to_nodes: str) -> PathFailure:
    """Return the failure of a load balancer that accepts a connection, but through which no node responds."""
    if path.protocol is not Protocol.NATS:
        return PathFailure(symptom, forward_to_nodes, is_unforwarded=True)
    no_greeting = "sends no NATS greeting" if failure.reason is Reason.NO_RESPONSE else "closes without a NATS greeting"
    return PathFailure(no_greeting, f"{forward_to_nodes} as plain TCP", is_unforwarded=True)


def _in_tls(path: ClientPath, failure: Missing, symptom: str) -> PathFailure | Missing:
    """Judge a failed TLS handshake. It proves nothing if the NATS server behind the address does not require TLS."""
    if path.protocol is Protocol.NATS and path.greeting is not None and not path.greeting.tls_required:
        return Missing(EvidenceState.UNREADABLE, f"{path.url} does not require TLS; use nats:// in the URL", path.url)
    if path.greeting is not None:
        return PathFailure(f"greets, but the TLS handshake fails: it {symptom}", "pass TLS through to the nodes")
    change = f"enable TLS on this port, with a certificate for {path.host}"
    return PathFailure(
        f"fails the TLS handshake: it {symptom}", change, is_unforwarded=failure.reason is Reason.NO_RESPONSE
    )


def _by_status(path: ClientPath, status: int, forward_to_nodes: str) -> PathFailure | Missing:
    """Return the fault of a load balancer that an HTTP ``status`` shows, other than a gateway error such as 502.

    Return ``Missing`` if the response proves no fault: it may be intended, or the doctor has only guessed the address.
    A ``PathFailure`` has the symptom and the change that repairs it. ``forward_to_nodes`` is the usual change.
    """
    if path.is_redirect_loop:
        return PathFailure("redirects to itself", "remove the redirect for requests that already came with https")
    if path.is_from_server and (failure := _by_status_of_node(path, status, forward_to_nodes)):
        return failure
    if status in _ACCESS_CONTROL_STATUSES:
        return Missing(
            EvidenceState.UNREADABLE, f"{path.url} returned HTTP {status}; it may require a login or TLS", path.url
        )
    if path.source is PathSource.USUAL:  # the doctor has only guessed this address
        why = f"{path.url} is not a WebSocket (HTTP {status}); use --url with the address of the WebSocket"
        return Missing(EvidenceState.NOT_ASKED, why, path.url)
    instead = " instead of a WebSocket" if path.protocol is Protocol.WEBSOCKET else ""
    return PathFailure(f"returns HTTP {status}{instead}", forward_to_nodes)


def _by_status_of_node(path: ClientPath, status: int, forward_to_nodes: str) -> PathFailure | None:
    """Return the fault of a load balancer if a node's WebSocket port has refused the request that it forwarded.

    Such a response has the header Sec-WebSocket-Version, which only a NATS server sends. Return ``None`` if the
    ``status`` shows no known fault. ``forward_to_nodes`` is the advice to forward the address to the right ports.
    """
    if status == _FORBIDDEN:
        return PathFailure(f"refuses pages of {path.origin}", "pass the Host and Origin headers on unchanged")
    if path.protocol is Protocol.HTTP:  # the address is meant for the web UI
        return PathFailure("leads to a WebSocket port", forward_to_nodes)
    if status == _BAD_REQUEST:
        return PathFailure(
            "does not forward the WebSocket upgrade: the node returns HTTP 400",
            "forward with HTTP/1.1, and pass on the headers Upgrade and Connection",
        )
    return None
