"""The finding for incomplete certificate chains, on routes and on the ports of clients."""

from __future__ import annotations

from collections.abc import Iterable

from msgspec.structs import replace
from symphony_doctor.api import (
    AnyStep,
    ByHand,
    Cluster,
    EvidenceEntry,
    Finding,
    IncompleteChain,
    Inspect,
    NodePath,
    Port,
    Remedy,
    Risk,
    Seen,
    Subject,
)
from symphony_doctor.internal_api import by_key, items_of, node_finding, node_of

from ..remedies.commands import RESTART, WAIT, restart
from .wording import listing, verb

PORT_NAMES = {Port.CLIENT: "client", Port.ROUTE: "route", Port.WEBSOCKET: "WebSocket", Port.UI: "UI"}


def by_issuer(chains: Iterable[IncompleteChain]) -> Iterable[list[IncompleteChain]]:
    """Group chains by the CA certificate that they lack."""
    return by_key((incomplete.chain.signers[-1].name, incomplete) for incomplete in chains).values()


def nodes_of(chains: Iterable[IncompleteChain]) -> tuple[str, ...]:
    """Return the nodes of some chains."""
    return tuple(sorted({incomplete.node for incomplete in chains}))


def chain_finding(cluster: Cluster, chains: list[IncompleteChain], consequence: str) -> Finding:
    """Return the finding for chains that lack the same CA certificate. ``consequence`` ends its detail.

    Unless one of the chains is certainly incomplete, the missing issuer may also be the root of another CA.
    """
    nodes = nodes_of(chains)
    issuer = chains[0].chain.signers[-1].name
    is_certain = any(incomplete.is_certain for incomplete in chains)
    if all(_is_file_corrected(cluster, node, chains) for node in nodes):
        consequence += " The file was changed, but the server has not loaded it."
        remedies = [restart(nodes, "it then loads the changed certificate file")]
    else:
        remedies = [_append_intermediate(chains, issuer)]
        if not is_certain:
            reissue = "Reissue the certificate with the CA that the cluster trusts"
            remedies.append(Remedy(reissue, (), condition=f"{issuer} is a root CA"))
    flaw = "incomplete" if is_certain else "incomplete, or from another CA"
    missing_certificate = "intermediate certificate" if is_certain else "certificate of the issuer"
    return node_finding(
        title=f"The certificate {verb(len(nodes), 'chain', 'chains')} of {listing(nodes)} "
        f"{verb(len(nodes), 'is', 'are')} {flaw}",
        detail=f"The {missing_certificate} {issuer} is missing. {consequence}",
        subject=Subject("node", nodes[0]) if len(nodes) == 1 else Subject("certificate", f"chain to {issuer}"),
        nodes=nodes,
        evidence=(
            EvidenceEntry(
                chain.node, chain.entry.where, "a chain up to a trusted CA", f"it ends at the issuer {issuer}"
            )
            for chain in chains
        ),
        remedies=remedies,
    )


def _certificate_file(chain: IncompleteChain) -> str:
    """Return the file that contains a chain; empty if a port presents the chain and no file is known to have it."""
    return chain.entry.file if chain.entry.live else chain.entry.where


def _is_file_corrected(cluster: Cluster, node: str, chains: list[IncompleteChain]) -> bool:
    """Tell whether a node's port still presents an incomplete chain that its certificate file no longer contains."""
    chains_of_node = [chain for chain in chains if chain.node == node]
    entries = items_of(node_of(cluster, node).certificates)
    ports_with_read_file = {entry.port for entry in entries if not entry.live and isinstance(entry.certificate, Seen)}
    is_in_a_file = any(map(_certificate_file, chains_of_node))
    return not is_in_a_file and any(chain.entry.port in ports_with_read_file for chain in chains_of_node)


def _append_intermediate(chains: list[IncompleteChain], issuer: str) -> Remedy:
    """Return the remedy that appends the missing certificate to the files, and restarts one node at a time."""
    nodes = nodes_of(chains)
    url = chains[0].chain.issuer_url
    source = f"Get it from {url}, usually as DER" if url else "Get it from the CA that issued the certificate"
    steps: list[AnyStep] = []
    for node in nodes:
        node_steps = [*_steps_to_append(chain for chain in chains if chain.node == node), RESTART]
        if node != nodes[-1]:
            node_steps.append(WAIT)
        steps += (replace(step, node=node) for step in node_steps)
    order = ", one node at a time" if len(nodes) > 1 else ""
    return Remedy(
        f"Append the intermediate certificate {issuer} in PEM format to cert_file on {listing(nodes)}",
        tuple(steps),
        Risk.DISRUPTIVE,
        preconditions=(source,),
        follow_ups=(f"Restart Symphony there{order}",),
    )


def _steps_to_append(chains: Iterable[IncompleteChain]) -> list[AnyStep]:
    """Return the steps that complete the chains of one node. If no file is known, the first step looks it up."""
    files = dict.fromkeys(filter(None, map(_certificate_file, chains)))
    if not files:
        find_file = Inspect(("grep", "-n", "cert_file", NodePath("nats.config")))
        return [find_file, ByHand(heading="Append the intermediate certificate to that file")]
    return [ByHand(heading=f"Append the intermediate certificate to {file}") for file in files]
