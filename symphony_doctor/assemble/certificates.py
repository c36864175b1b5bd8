"""TLS state of a node's ports, merged from probes, server reports and files.

Believed, for each port: the certificates that the port itself showed and those of the files that nats.config
names, side by side, since a file may be newer than what the server has loaded; where neither could be had,
the end of the certificate by the server's own word (VARZ); else why not. A port that is known to have no
TLS, or not to exist, is left out.
"""

from __future__ import annotations

from collections.abc import Iterable

from msgspec.structs import replace

from symphony_doctor.assemble.missing_reasons import as_unknown
from symphony_doctor.model.certificate import Certificate, Port, PortCertificate
from symphony_doctor.model.cluster import Node
from symphony_doctor.model.evidence import Evidence, Missing, Reason, Seen, State
from symphony_doctor.model.lookup import items_of
from symphony_doctor.model.server import RouteGreeting


def route_tls(node: Node, route_probes: Iterable[Evidence[RouteGreeting]]) -> Evidence[bool]:
    """Tell whether a node's routes are encrypted: by VARZ, else by its route port, else by nats.config.

    Symphony encrypts routes where the client port has TLS, whatever the cluster block says.
    """
    if isinstance(node.server, Seen):
        listener = node.server.value.listener(Port.ROUTE)
        return Seen(listener.tls, "VARZ") if listener else Missing.of(Reason.NOT_CLUSTERED, "VARZ")
    for probe in route_probes:
        if isinstance(probe, Seen):
            return Seen(probe.value.tls, probe.where)
    config = node.nats_config
    if isinstance(config, Seen):
        block = config.value.cluster
        if block is None:
            lacking = config.value.lacking("cluster")
            return lacking or Missing.of(Reason.LACKS, config.where, "cluster block", "nats.config")
        if block.has_tls or config.value.has_client_tls:
            return Seen(value=True, where=block.where)
        return config.value.lacking("cluster.tls", "tls") or Seen(value=False, where=block.where)
    tried = node.server.state is not State.NOT_ASKED and config.state is State.NOT_ASKED
    return node.server if tried else as_unknown(config)


def certificates(
    node: Node, tls_of_routes: Evidence[bool], shown: Iterable[tuple[str, Evidence[Certificate]]]
) -> Evidence[tuple[PortCertificate, ...]]:
    """Return the certificates of all ports of a node; ``shown`` are those at its route addresses."""
    entries = [*items_of(node.certificates), *(PortCertificate(Port.ROUTE, where, found) for where, found in shown)]
    greeting = node.greeting
    known = {
        Port.CLIENT: greeting.value.tls_required if isinstance(greeting, Seen) else _has_tls(node, Port.CLIENT),
        Port.ROUTE: tls_of_routes.value if isinstance(tls_of_routes, Seen) else _unless_absent(tls_of_routes),
        Port.WEBSOCKET: _has_tls(node, Port.WEBSOCKET),
        Port.UI: None,
    }
    if not entries and all(tls is None for tls in known.values()):
        return _nothing(node)
    found: list[PortCertificate] = []
    for port, tls in known.items():
        found += _of_port(node, port, [each for each in entries if each.port is port], tls=tls)
    return Seen(tuple(found), "")


def _of_port(node: Node, port: Port, entries: list[PortCertificate], *, tls: bool | None) -> list[PortCertificate]:
    seen: dict[object, PortCertificate] = {}
    for each in sorted(entries, key=lambda each: (each.live, each.where)):
        if isinstance(each.certificate, Seen):
            certificate = each.certificate.value
            key = certificate.digest, certificate.chain and certificate.chain.signers
            same = seen.get(key)
            seen[key] = each if same is None else replace(each, file=same.file if same.live else same.where)
    if seen:
        return sorted(seen.values(), key=lambda each: (not each.live, each.where))
    listener = node.server.value.listener(port) if isinstance(node.server, Seen) else None
    if listener is not None and listener.not_after is not None:
        reported = Certificate(subject="", issuer="", names=None, not_before=None, not_after=listener.not_after)
        return [PortCertificate(port, "VARZ", Seen(reported, "VARZ"))]
    missing = [(each, each.certificate) for each in entries if isinstance(each.certificate, Missing)]
    if tls is False or any(why.is_absence for _, why in missing):
        return []
    tried = [each for each, why in missing if why.state is not State.NOT_ASKED]
    if entries:
        return (tried or entries)[:1]
    return [PortCertificate(port, "", Missing.of(Reason.UNKNOWN, detail=f"the certificate of the {port} port"))]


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


def _nothing(node: Node) -> Missing:
    reasons = [each for each in (node.greeting, node.nats_config, node.server) if isinstance(each, Missing)]
    tried = [each for each in reasons if each.state is not State.NOT_ASKED]
    return as_unknown((tried or reasons)[0])
