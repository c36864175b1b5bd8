"""Certificates of WebSocket and UI ports. A handshake is tried only if the port appears to use TLS."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from http import HTTPStatus

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.model.certificate import Certificate, Port, PortCertificate
from symphony_doctor.model.evidence import Evidence, EvidenceState, Missing, Reason, Seen
from symphony_doctor.model.names import format_address
from symphony_doctor.sources.deadline import Deadline, connection_failure
from symphony_doctor.sources.discovery.container import AddressMap
from symphony_doctor.sources.http_client import NotHttpError, get
from symphony_doctor.sources.nats.tls import certificate_at
from symphony_doctor.sources.observation import NodeFiles, PortProbe, ServerAnswers


class CertificatePort(Struct, frozen=True):
    """A port whose certificate is needed. ``directory`` or ``server_id`` identifies the node."""

    host: str
    port: int
    kind: Port
    directory: str | None = None
    server_id: str | None = None


async def certificate_of(asked: CertificatePort, deadline: Deadline) -> PortProbe:
    """Read the certificate of a port."""
    where = format_address(asked.host, asked.port)
    certificate: Evidence[Certificate]
    why_no_tls = await _rule_out_tls(asked.host, asked.port, deadline) if asked.kind is Port.UI else None
    certificate = why_no_tls or await certificate_at(asked.host, asked.port, deadline)
    return PortProbe(PortCertificate(asked.kind, where, certificate), asked.directory, asked.server_id)


def websockets_of_files(
    files: Iterable[NodeFiles], hosts: Mapping[str, str], outside: AddressMap
) -> Iterator[CertificatePort]:
    """Yield the WebSocket ports with TLS in each nats.config. ``hosts`` has the client host by node directory."""
    for node in files:
        config = node.nats_config.value if isinstance(node.nats_config, Seen) else None
        if config is None or config.websocket is None or not config.has_websocket_tls:
            continue
        host = config.websocket.host or hosts.get(node.directory)
        reachable_at = outside.place(node.directory, host, config.websocket.port)
        if reachable_at is not None:
            yield CertificatePort(*reachable_at, Port.WEBSOCKET, node.directory)


def websocket_of_server(answers: ServerAnswers, outside: AddressMap) -> CertificatePort | None:
    """Return the WebSocket port of a server, if its VARZ reports TLS there."""
    server = answers.server.value if isinstance(answers.server, Seen) else None
    listener = server.listener(Port.WEBSOCKET) if server else None
    if server is None or listener is None or not listener.tls:
        return None
    is_on_all_interfaces = listener.host in {"", "0.0.0.0", "::"}  # noqa: S104 - what a server reports
    host = answers.address.rpartition(":")[0].strip("[]") if is_on_all_interfaces else listener.host
    reachable_at = outside.place(answers.directory, host or None, listener.number)
    return (
        CertificatePort(*reachable_at, Port.WEBSOCKET, server_id=server.server_id) if reachable_at is not None else None
    )


def ui_ports_of_files(
    files: Iterable[NodeFiles], hosts: Mapping[str, str], outside: AddressMap
) -> Iterator[CertificatePort]:
    """Yield the UI ports, which are on the same hosts as the client ports."""
    for node in files:
        config = node.symphony_config.value if isinstance(node.symphony_config, Seen) else None
        if config is not None and config.ui_port and node.directory in hosts:
            reachable_at = outside.place(node.directory, hosts[node.directory], config.ui_port)
            if reachable_at is not None:
                yield CertificatePort(*reachable_at, Port.UI, node.directory)


async def _rule_out_tls(host: str, port: int, deadline: Deadline) -> Missing | None:
    """Send a plain HTTP request to a UI port. Return why it has no certificate, or ``None`` if it may use TLS."""
    where = format_address(host, port)
    try:
        response = await get(host, port, "/api/v1/ping", deadline)
    except TimeoutError:
        return Missing.of(Reason.REQUEST_TIMED_OUT, where)
    # a reset, or a reply that is not HTTP, is how a port with TLS may react
    except (ConnectionResetError, NotHttpError):
        return None
    except ConnectionRefusedError:
        # a UI that is down is not a certificate problem
        return replace(Missing.of(Reason.REFUSED, where), state=EvidenceState.ABSENT)
    except (OSError, UnicodeError, OverflowError) as error:
        return connection_failure(error, where)
    # a port with TLS answers plain HTTP with 400, with an alert, or not at all
    return None if response.status == HTTPStatus.BAD_REQUEST else Missing.of(Reason.NO_TLS, where)
