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
    """Return the certificate chains, on ports and in files, that peers or clients refuse for a missing intermediate."""
    evidence = _TrustEvidence(cluster)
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
    """Return the readable certificates of a node's routes, from the port and from files; none without route TLS.

    If nats.config names a certificate for the client port but not for the routes, Symphony uses it for both.
    """
    if not _has_route_tls(node):
        return ()
    readable = [entry for entry in items_of(node.certificates) if isinstance(entry.certificate, Seen)]
    certificates = [entry for entry in readable if entry.port is Port.ROUTE]
    if _uses_client_certificate_on_routes(node):
        certificates.extend(entry for entry in readable if entry.port is Port.CLIENT)
    return tuple(certificates)


def _uses_client_certificate_on_routes(node: Node) -> bool:
    """Tell whether nats.config names a certificate for the client port and none for the routes. False if unread."""
    if not isinstance(node.nats_config, Seen):
        return False
    configured_ports = {file.port for file in node.nats_config.value.certificate_files}
    return Port.CLIENT in configured_ports and Port.ROUTE not in configured_ports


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


class _TrustEvidence:
    """The chains and CA files of all nodes."""

    def __init__(self, cluster: Cluster) -> None:
        """Collect the certificate chains and CA files of all nodes, so that a chain can be compared with the others."""
        self._majority = cluster.majority
        self._ca_files: dict[str, RouteTrust] = {}
        """by node name, the CA certificates that it accepts on its routes"""
        self._route_chains: list[tuple[str, Chain]] = []
        """the chain of each route certificate, with the name of its node"""
        self._port_chains: list[tuple[Port, Chain]] = []
        """the chain of each other certificate, with the kind of its port"""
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
        """Tell whether a chain may lack an intermediate certificate. One that ends at a known root CA does not.

        Any other may if the certificate came alone, with its issuer as the only signer, or if the chain is known to end
        at an intermediate CA.
        """
        ends_at_root = any(signer.is_root and signer.matches(chain.signers[-1]) for signer in self._signers)
        if ends_at_root:
            return False
        return len(chain.signers) == 1 or self.is_intermediate(chain)

    def is_intermediate(self, chain: Chain) -> bool:
        """Tell whether a chain is known to end at an intermediate CA."""
        # is_root is None for a CA whose own certificate was not read
        ends_at_known_intermediate = any(
            signer.is_root is False and signer.matches(chain.signers[-1]) for signer in self._signers
        )
        return ends_at_known_intermediate or _lacks_public_issuer(chain)

    def routes_refuse(self, node: Node, chain: Chain) -> bool:
        """Tell whether the other nodes refuse the chain of a node's route certificate.

        Their CA files decide, and one that accepts the chain is enough. If no CA file was read at all, the CAs that the
        doctor trusts decide.
        """
        ca_files = self._ca_files_of_peers(node)
        if not ca_files:
            return _doctor_refuses(chain, [peer_chain for _, peer_chain in self._route_chains])
        if _any_accepts(ca_files, chain):
            return False
        if node.name in self._ca_files:
            return True
        # The node's own CA file is unknown, and the files that were read may themselves be wrong. So blame the chain
        # only if those files accept most nodes, or if the chain is known to end at an intermediate CA.
        return self._accept_most_nodes(ca_files) or self.is_intermediate(chain)

    def _ca_files_of_peers(self, node: Node) -> list[RouteTrust]:
        """Return the CA files of the other nodes. If none of them was read, the node's own file stands in for them."""
        ca_files = [ca_file for name, ca_file in self._ca_files.items() if name != node.name]
        if not ca_files and node.name in self._ca_files:
            return [self._ca_files[node.name]]
        return ca_files

    def _accept_most_nodes(self, ca_files: list[RouteTrust]) -> bool:
        """Tell whether a majority of the nodes has a route certificate that one of the CA files accepts."""
        accepted_nodes = {name for name, chain in self._route_chains if _any_accepts(ca_files, chain)}
        return len(accepted_nodes) >= self._majority

    def clients_refuse(self, node: Node, port: Port, chain: Chain) -> bool:
        """Tell whether clients refuse the certificate chain of a node's port.

        The CA files of clients are unknown, so those of the doctor and of the routes stand in for them. The first rule
        that applies decides:

        - Refused if the doctor should have the CA, and still distrusts the chain.
        - Accepted if the doctor or a CA file of the routes trusts it.
        - Refused if the node uses it on its routes too, and it is refused there.
        - Otherwise refused only if it ends at an intermediate CA, while a CA file accepts another chain of this port.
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
    """Tell whether the doctor distrusts a certificate chain, although it should have the root CA.

    It should if the CA is public, or if it trusts one of ``peer_chains``, which the nodes use on the same port.
    """
    if chain.trusted is not None:
        return False
    return _lacks_public_issuer(chain) or any(peer_chain.trusted for peer_chain in peer_chains)


def _lacks_public_issuer(chain: Chain) -> bool:
    """Tell whether a certificate of a public CA came without the intermediate certificate that it always needs.

    The chain of a certificate that came alone has one signer: its issuer.
    """
    return chain.is_public and len(chain.signers) == 1
