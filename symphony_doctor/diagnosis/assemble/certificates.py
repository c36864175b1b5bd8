"""The TLS state of a node's ports, merged from probes, server reports and files.

For each port, the certificates that it presented and those in the files that nats.config names are both kept,
because a file may be newer than what the server has loaded. Without either, the expiry that the server reports
(VARZ) is used, or else the reason why it is unknown. A port that is known to have no TLS, or not to exist, is left
out.
"""

from __future__ import annotations

from collections.abc import Iterable

from msgspec.structs import replace

from symphony_doctor.diagnosis.assemble.missing_reasons import as_unknown
from symphony_doctor.model.certificate import Certificate, Port, PortCertificate
from symphony_doctor.model.cluster import Node
from symphony_doctor.model.configuration import NatsConfig
from symphony_doctor.model.evidence import Evidence, EvidenceState, Missing, Reason, Seen
from symphony_doctor.model.lookup import items_of
from symphony_doctor.model.server import RouteGreeting


def route_tls(node: Node, route_probes: Iterable[Evidence[RouteGreeting]]) -> Evidence[bool]:
    """Return whether a node's routes are encrypted: by VARZ, else by its route port, else by nats.config."""
    if isinstance(node.server, Seen):
        listener = node.server.value.listener(Port.ROUTE)
        return Seen(listener.tls, "VARZ") if listener else Missing.of(Reason.NOT_CLUSTERED, "VARZ")
    for probe in route_probes:
        if isinstance(probe, Seen):
            return Seen(probe.value.tls, probe.where)
    config = node.nats_config
    if isinstance(config, Missing):
        # nothing is known, so return the more useful reason. An absent file does not show that TLS is off
        was_only_server_asked = (
            node.server.state is not EvidenceState.NOT_ASKED and config.state is EvidenceState.NOT_ASKED
        )
        return node.server if was_only_server_asked else as_unknown(config)
    return _route_tls_in_file(config)


def _route_tls_in_file(config: Seen[NatsConfig]) -> Evidence[bool]:
    """Return whether a nats.config turns on TLS for routes, or the reason why the file does not show it."""
    block = config.value.cluster
    if block is None:
        # `lacking` returns a reason if these settings could not be resolved, and None if they are known
        return config.value.lacking("cluster") or Missing.of(Reason.LACKS, config.where, "cluster block", "nats.config")
    # Symphony encrypts routes if the client port has TLS, whatever the cluster block says
    if block.has_tls or config.value.has_client_tls:
        return Seen(value=True, where=block.where)
    return config.value.lacking("cluster.tls", "tls") or Seen(value=False, where=block.where)


def certificates(
    node: Node, tls_of_routes: Evidence[bool], shown: Iterable[tuple[str, Evidence[Certificate]]]
) -> Evidence[tuple[PortCertificate, ...]]:
    """Return the certificates of all ports of a node, or the reason why nothing is known about its TLS.

    ``shown`` pairs each route address of the node with the certificate that was presented there.
    """
    route_entries = (PortCertificate(Port.ROUTE, address, certificate) for address, certificate in shown)
    entries = [*items_of(node.certificates), *route_entries]
    has_tls_by_port = _tls_by_port(node, tls_of_routes)
    if not entries and all(has_tls is None for has_tls in has_tls_by_port.values()):
        return _why_nothing_is_known(node)
    merged: list[PortCertificate] = []
    for port, has_tls in has_tls_by_port.items():
        entries_of_port = [entry for entry in entries if entry.port is port]
        merged += _certificates_of_port(node, port, entries_of_port, has_tls=has_tls)
    return Seen(tuple(merged), "")


def _tls_by_port(node: Node, tls_of_routes: Evidence[bool]) -> dict[Port, bool | None]:
    """Return for each port of a node whether it uses TLS, or ``None`` if that is unknown.

    A route port that is known not to exist counts as a port without TLS.
    """
    greeting = node.greeting
    return {
        Port.CLIENT: greeting.value.tls_required if isinstance(greeting, Seen) else _has_tls(node, Port.CLIENT),
        Port.ROUTE: tls_of_routes.value if isinstance(tls_of_routes, Seen) else _unless_absent(tls_of_routes),
        Port.WEBSOCKET: _has_tls(node, Port.WEBSOCKET),
        Port.UI: None,
    }


def _certificates_of_port(
    node: Node, port: Port, entries: list[PortCertificate], *, has_tls: bool | None
) -> list[PortCertificate]:
    """Return the best evidence about the certificate of one port. ``entries`` are the attempts to read it.

    That is the certificates that were read, or else the expiry in VARZ, or else one entry with the reason why it is
    unknown. The list is empty if the port has no TLS, or does not exist.
    """
    if read_entries := _distinct_certificates(entries):
        return read_entries
    if reported := _certificate_in_varz(node, port):
        return [reported]
    if has_tls is False:  # None means that it is unknown whether the port has TLS
        return []
    return _why_certificate_is_unknown(port, entries)


def _certificate_in_varz(node: Node, port: Port) -> PortCertificate | None:
    """Return what a server reports about the certificate of a port, which is only its expiry; else ``None``."""
    listener = node.server.value.listener(port) if isinstance(node.server, Seen) else None
    if listener is None or listener.not_after is None:
        return None
    reported = Certificate(subject="", issuer="", names=None, not_before=None, not_after=listener.not_after)
    return PortCertificate(port, "VARZ", Seen(reported, "VARZ"))


def _why_certificate_is_unknown(port: Port, entries: list[PortCertificate]) -> list[PortCertificate]:
    """Return the one entry that best explains why no attempt in ``entries`` has read the certificate of a port.

    The list is empty if an attempt has shown that the port has no certificate.
    """
    failures = [(entry, entry.certificate) for entry in entries if isinstance(entry.certificate, Missing)]
    if any(reason.is_absence for _, reason in failures):
        return []
    if not entries:
        return [PortCertificate(port, "", Missing.of(Reason.UNKNOWN, detail=f"the certificate of the {port} port"))]
    # a read that failed says more than one that was not asked for
    tried_entries = [entry for entry, reason in failures if reason.state is not EvidenceState.NOT_ASKED]
    return (tried_entries or entries)[:1]


def _distinct_certificates(entries: list[PortCertificate]) -> list[PortCertificate]:
    """Return one entry for each certificate that was read. Those that a port has presented (``live``) come first.

    A certificate that is both presented and in a file gets the entry of the port, with the path of that file.
    """
    by_content: dict[object, PortCertificate] = {}
    # a later entry replaces an earlier one with the same content, so that of a port wins over that of a file
    files_first = sorted(entries, key=lambda entry: (entry.live, entry.where))
    for entry in files_first:
        if not isinstance(entry.certificate, Seen):
            continue
        certificate = entry.certificate.value
        # the certificate and, if known, the signers of its chain
        content = certificate.digest, certificate.chain and certificate.chain.signers
        earlier = by_content.get(content)
        if earlier is None:
            by_content[content] = entry
        else:
            # the place (`where`) of a file's entry is its path; a port's entry may have taken that path over already
            file = earlier.file if earlier.live else earlier.where
            by_content[content] = replace(entry, file=file)
    return sorted(by_content.values(), key=lambda entry: (not entry.live, entry.where))


def _has_tls(node: Node, port: Port) -> bool | None:
    """Return whether the client or the WebSocket port has TLS; ``None`` where that is unknown."""
    if isinstance(node.server, Seen):
        listener = node.server.value.listener(port)
        return listener is not None and listener.tls
    if isinstance(node.nats_config, Missing):
        return None
    config = node.nats_config.value
    key, tls = ("tls", config.has_client_tls) if port is Port.CLIENT else ("websocket.tls", config.has_websocket_tls)
    return tls or (False if config.lacking(key) is None else None)


def _unless_absent(missing: Missing) -> bool | None:
    return False if missing.is_absence else None


def _why_nothing_is_known(node: Node) -> Missing:
    reasons = [reason for reason in (node.greeting, node.nats_config, node.server) if isinstance(reason, Missing)]
    tried = [reason for reason in reasons if reason.state is not EvidenceState.NOT_ASKED]
    return as_unknown((tried or reasons)[0])
