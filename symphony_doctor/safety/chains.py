"""Certificates that lack an intermediate certificate, so that others cannot link them to the CA that they trust.

A certificate does not show whether its issuer is a root CA. Its chain therefore counts as incomplete only if the
issuer is known to be an intermediate CA, or if CA certificates that are known to be in use do not contain the issuer.
"""

from __future__ import annotations

from collections.abc import Iterator

from msgspec import Struct

from symphony_doctor.model.certificate import Chain, Port, PortCertificate, RouteTrust, Signer
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.lookup import items_of


class IncompleteChain(Struct, frozen=True):
    """A certificate of a node whose chain ends before it reaches a trusted CA.

    With ``on_routes``, the other nodes refuse it; otherwise clients do. Without ``is_certain``, the issuer may also be
    an untrusted root CA.
    """

    node: str
    entry: PortCertificate
    chain: Chain
    on_routes: bool
    is_certain: bool


def incomplete_chains(cluster: Cluster) -> tuple[IncompleteChain, ...]:
    """Return the incomplete chains that the ports of the nodes present, and those in their files."""
    evidence = _Evidence(cluster)
    return tuple(
        IncompleteChain(node.name, entry, chain, on_routes, evidence.is_intermediate(chain))
        for node in cluster.nodes
        for on_routes in (True, False)
        for entry, chain in _chains(node, on_routes=on_routes)
        if evidence.may_be_incomplete(chain)
        and (evidence.routes_refuse(node, chain) if on_routes else evidence.clients_refuse(node, entry.port, chain))
    )


def route_certificates(node: Node) -> tuple[PortCertificate, ...]:
    """Return the certificates of a node's routes. Symphony uses that of the client port if routes have none."""
    if not (isinstance(node.route_tls, Seen) and node.route_tls.value and isinstance(node.certificates, Seen)):
        return ()
    seen = [each for each in node.certificates.value if isinstance(each.certificate, Seen)]
    own = [each for each in seen if each.port is Port.ROUTE]
    named = node.nats_config.value.certificate_files if isinstance(node.nats_config, Seen) else ()
    if {each.port for each in named} & {Port.CLIENT, Port.ROUTE} == {Port.CLIENT}:
        own += (each for each in seen if each.port is Port.CLIENT)
    return tuple(own)


def route_trust(node: Node) -> RouteTrust | None:
    """Return the CA certificates of a node's routes; ``None`` without TLS, or if its files were not read."""
    has_tls = isinstance(node.route_tls, Seen) and node.route_tls.value
    return node.nats_config.value.route_trust if has_tls and isinstance(node.nats_config, Seen) else None


def _chains(node: Node, *, on_routes: bool) -> Iterator[tuple[PortCertificate, Chain]]:
    every = items_of(node.certificates)
    for entry in route_certificates(node) if on_routes else (each for each in every if each.port is not Port.ROUTE):
        if isinstance(entry.certificate, Seen) and entry.certificate.value.chain is not None:
            yield entry, entry.certificate.value.chain


def _accepts(trust: RouteTrust, chain: Chain) -> bool:
    return any(each.matches(signer) for each in trust.accepted for signer in chain.signers)


class _Evidence:
    """The chains and CA files of all nodes."""

    def __init__(self, cluster: Cluster) -> None:
        self._majority = cluster.majority
        self._files = {node.name: trust for node in cluster.nodes if (trust := route_trust(node)) is not None}
        self._routes = [(node.name, chain) for node in cluster.nodes for _, chain in _chains(node, on_routes=True)]
        self._ports = [(entry.port, chain) for node in cluster.nodes for entry, chain in _chains(node, on_routes=False)]
        chains = [chain for _, chain in (*self._routes, *self._ports)]
        self._signers: set[Signer] = {each for trust in self._files.values() for each in trust.accepted}
        self._signers.update(each for chain in chains for each in (*chain.signers, chain.trusted) if each)

    def may_be_incomplete(self, chain: Chain) -> bool:
        """Tell whether the issuer's certificate is missing, and may be that of an intermediate CA."""
        if any(each.is_root and each.matches(chain.signers[-1]) for each in self._signers):
            return False
        return len(chain.signers) == 1 or self.is_intermediate(chain)

    def is_intermediate(self, chain: Chain) -> bool:
        """Tell whether a chain is known to end at an intermediate CA."""
        is_known = any(each.is_root is False and each.matches(chain.signers[-1]) for each in self._signers)
        return is_known or _lacks_public_issuer(chain)

    def routes_refuse(self, node: Node, chain: Chain) -> bool:
        """Tell whether the other nodes refuse a chain, by their CA files, or else by the node's own."""
        own = self._files.get(node.name)
        files = [trust for name, trust in self._files.items() if name != node.name] or ([own] if own else [])
        if not files:
            return _doctor_refuses(chain, [each for _, each in self._routes])
        if any(_accepts(trust, chain) for trust in files):
            return False
        # if the only CA file that was read rejects most nodes, that file may be the fault
        accepted = {name for name, each in self._routes if any(_accepts(trust, each) for trust in files)}
        return own is not None or len(accepted) >= self._majority or self.is_intermediate(chain)

    def clients_refuse(self, node: Node, port: Port, chain: Chain) -> bool:
        """Tell whether CA certificates that accept this port of other nodes refuse a chain."""
        peers = [each for kind, each in self._ports if kind is port]
        if _doctor_refuses(chain, peers):
            return True
        files = self._files.values()
        if chain.trusted is not None or any(_accepts(trust, chain) for trust in files):
            return False
        if (node.name, chain) in self._routes and self.routes_refuse(node, chain):
            return True
        return self.is_intermediate(chain) and any(_accepts(trust, each) for trust in files for each in peers)


def _doctor_refuses(chain: Chain, peers: list[Chain]) -> bool:
    return chain.trusted is None and (_lacks_public_issuer(chain) or any(each.trusted for each in peers))


def _lacks_public_issuer(chain: Chain) -> bool:
    return chain.is_public and len(chain.signers) == 1
