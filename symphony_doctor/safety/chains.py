"""Certificates that lack an intermediate certificate, so that others cannot link them to the CA that they trust.

A certificate does not show whether its issuer is a root CA. Its chain therefore counts as incomplete only if the
issuer is known to be an intermediate CA, or if CA certificates that are known to be in use do not contain the issuer.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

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
    incomplete = []
    for node in cluster.nodes:
        for entry, chain in _chains(route_certificates(node)):
            if evidence.may_be_incomplete(chain) and evidence.routes_refuse(node, chain):
                is_certain = evidence.is_intermediate(chain)
                incomplete.append(IncompleteChain(node.name, entry, chain, on_routes=True, is_certain=is_certain))
        for entry, chain in _chains(_non_route_certificates(node)):
            if evidence.may_be_incomplete(chain) and evidence.clients_refuse(node, entry.port, chain):
                is_certain = evidence.is_intermediate(chain)
                incomplete.append(IncompleteChain(node.name, entry, chain, on_routes=False, is_certain=is_certain))
    return tuple(incomplete)


def route_certificates(node: Node) -> tuple[PortCertificate, ...]:
    """Return the certificates of a node's routes. Symphony uses that of the client port if routes have none."""
    if not _has_route_tls(node):
        return ()
    readable = [entry for entry in items_of(node.certificates) if isinstance(entry.certificate, Seen)]
    certificates = [entry for entry in readable if entry.port is Port.ROUTE]
    if isinstance(node.nats_config, Seen):
        configured_ports = {file.port for file in node.nats_config.value.certificate_files}
        if Port.CLIENT in configured_ports and Port.ROUTE not in configured_ports:
            certificates.extend(entry for entry in readable if entry.port is Port.CLIENT)
    return tuple(certificates)


def route_trust(node: Node) -> RouteTrust | None:
    """Return the CA certificates of a node's routes; ``None`` without TLS, or if its files were not read."""
    if _has_route_tls(node) and isinstance(node.nats_config, Seen):
        return node.nats_config.value.route_trust
    return None


def _has_route_tls(node: Node) -> bool:
    return isinstance(node.route_tls, Seen) and node.route_tls.value


def _non_route_certificates(node: Node) -> list[PortCertificate]:
    return [entry for entry in items_of(node.certificates) if entry.port is not Port.ROUTE]


def _chains(entries: Iterable[PortCertificate]) -> Iterator[tuple[PortCertificate, Chain]]:
    """Yield each certificate whose chain is known, with that chain."""
    for entry in entries:
        if isinstance(entry.certificate, Seen) and entry.certificate.value.chain is not None:
            yield entry, entry.certificate.value.chain


def _any_accepts(ca_files: Iterable[RouteTrust], chain: Chain) -> bool:
    """Tell whether one of some CA files contains a signer of a chain."""
    for ca_file in ca_files:
        for ca_certificate in ca_file.accepted:
            if any(ca_certificate.matches(signer) for signer in chain.signers):
                return True
    return False


class _Evidence:
    """The chains and CA files of all nodes."""

    def __init__(self, cluster: Cluster) -> None:
        self._majority = cluster.majority
        self._ca_files: dict[str, RouteTrust] = {}
        self._route_chains: list[tuple[str, Chain]] = []
        self._port_chains: list[tuple[Port, Chain]] = []
        for node in cluster.nodes:
            ca_file = route_trust(node)
            if ca_file is not None:
                self._ca_files[node.name] = ca_file
            for _, chain in _chains(route_certificates(node)):
                self._route_chains.append((node.name, chain))
            for entry, chain in _chains(_non_route_certificates(node)):
                self._port_chains.append((entry.port, chain))
        self._signers = self._collect_signers()

    def _collect_signers(self) -> set[Signer]:
        """Return every CA that occurs in a CA file or in a chain, or through which the doctor trusts a chain."""
        signers: set[Signer] = set()
        for ca_file in self._ca_files.values():
            signers.update(ca_file.accepted)
        for _, chain in (*self._route_chains, *self._port_chains):
            signers.update(chain.signers)
            if chain.trusted is not None:
                signers.add(chain.trusted)
        return signers

    def may_be_incomplete(self, chain: Chain) -> bool:
        """Tell whether the issuer's certificate is missing, and may be that of an intermediate CA."""
        ends_at_root = any(signer.is_root and signer.matches(chain.signers[-1]) for signer in self._signers)
        if ends_at_root:
            return False
        return len(chain.signers) == 1 or self.is_intermediate(chain)

    def is_intermediate(self, chain: Chain) -> bool:
        """Tell whether a chain is known to end at an intermediate CA."""
        is_known = any(signer.is_root is False and signer.matches(chain.signers[-1]) for signer in self._signers)
        return is_known or _lacks_public_issuer(chain)

    def routes_refuse(self, node: Node, chain: Chain) -> bool:
        """Tell whether the other nodes refuse a chain, by their CA files, or else by the node's own."""
        own_ca_file = self._ca_files.get(node.name)
        ca_files = [ca_file for name, ca_file in self._ca_files.items() if name != node.name]
        if not ca_files and own_ca_file is not None:
            ca_files = [own_ca_file]
        if not ca_files:
            return _doctor_refuses(chain, [peer_chain for _, peer_chain in self._route_chains])
        if _any_accepts(ca_files, chain):
            return False
        if own_ca_file is not None:
            return True
        # if the only CA file that was read rejects most nodes, that file may be the fault
        accepted_nodes = {name for name, peer_chain in self._route_chains if _any_accepts(ca_files, peer_chain)}
        return len(accepted_nodes) >= self._majority or self.is_intermediate(chain)

    def clients_refuse(self, node: Node, port: Port, chain: Chain) -> bool:
        """Tell whether clients refuse the chain of a port, judged by the CAs that accept this port of other nodes.

        The CA files of clients are unknown, so those of the doctor and of the routes stand in for them.
        """
        peer_chains = [peer_chain for peer_port, peer_chain in self._port_chains if peer_port is port]
        if _doctor_refuses(chain, peer_chains):
            return True
        ca_files = self._ca_files.values()
        if chain.trusted is not None or _any_accepts(ca_files, chain):
            return False
        is_used_on_routes = (node.name, chain) in self._route_chains
        if is_used_on_routes and self.routes_refuse(node, chain):
            return True
        return self.is_intermediate(chain) and any(_any_accepts(ca_files, peer_chain) for peer_chain in peer_chains)


def _doctor_refuses(chain: Chain, peer_chains: list[Chain]) -> bool:
    """Tell whether the doctor distrusts a chain although it should have the CA: a public one, or that of a peer."""
    if chain.trusted is not None:
        return False
    return _lacks_public_issuer(chain) or any(peer_chain.trusted for peer_chain in peer_chains)


def _lacks_public_issuer(chain: Chain) -> bool:
    """Tell whether a certificate of a public CA came without the intermediate certificate that it always needs."""
    return chain.is_public and len(chain.signers) == 1
