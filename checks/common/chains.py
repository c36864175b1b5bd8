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
    return by_key((each.chain.signers[-1].name, each) for each in chains).values()


def nodes_of(chains: Iterable[IncompleteChain]) -> tuple[str, ...]:
    """Return the nodes of some chains."""
    return tuple(sorted({each.node for each in chains}))


def chain_finding(cluster: Cluster, chains: list[IncompleteChain], consequence: str) -> Finding:
    """Report chains that lack the same CA certificate."""
    nodes = nodes_of(chains)
    issuer = chains[0].chain.signers[-1].name
    is_certain = any(each.is_certain for each in chains)
    unloaded = [name for name in nodes if _is_file_corrected(cluster, name, chains)]
    if len(unloaded) == len(nodes):
        consequence += " The file was changed, but the server has not loaded it."
        remedies = [restart(nodes, "it then loads the changed certificate file")]
    else:
        remedies = [_append(chains, issuer)]
        if not is_certain:
            reissue = "Reissue the certificate with the CA that the cluster trusts"
            remedies.append(Remedy(reissue, (), condition=f"{issuer} is a root CA"))
    flaw = "incomplete" if is_certain else "incomplete, or from another CA"
    return node_finding(
        title=f"The certificate {verb(len(nodes), 'chain', 'chains')} of {listing(nodes)} "
        f"{verb(len(nodes), 'is', 'are')} {flaw}",
        detail=f"The {'intermediate certificate' if is_certain else 'certificate of the issuer'} {issuer} is missing. "
        + consequence,
        subject=Subject("node", nodes[0]) if len(nodes) == 1 else Subject("certificate", f"chain to {issuer}"),
        nodes=nodes,
        evidence=(
            EvidenceEntry(each.node, each.entry.where, "a chain up to a trusted CA", f"it ends at the issuer {issuer}")
            for each in chains
        ),
        remedies=remedies,
    )


def _file(chain: IncompleteChain) -> str:
    return chain.entry.file if chain.entry.live else chain.entry.where


def _is_file_corrected(cluster: Cluster, name: str, chains: list[IncompleteChain]) -> bool:
    """Tell whether only ports present the chain, and their files were read."""
    own = [each for each in chains if each.node == name]
    entries = items_of(node_of(cluster, name).certificates)
    read = {each.port for each in entries if not each.live and isinstance(each.certificate, Seen)}
    return not any(map(_file, own)) and not read.isdisjoint(each.entry.port for each in own)


def _append(chains: list[IncompleteChain], issuer: str) -> Remedy:
    nodes = nodes_of(chains)
    url = chains[0].chain.issuer_url
    source = f"Get it from {url}, usually as DER" if url else "Get it from the CA that issued the certificate"
    steps: list[AnyStep] = []
    for node in nodes:
        files = dict.fromkeys(file for each in chains if each.node == node and (file := _file(each)))
        own: list[AnyStep] = [] if files else [Inspect(("grep", "-n", "cert_file", NodePath("nats.config")))]
        own += (ByHand(heading=f"Append the intermediate certificate to {file}") for file in files or ("that file",))
        steps += (replace(each, node=node) for each in (*own, RESTART, *((WAIT,) if node != nodes[-1] else ())))
    return Remedy(
        f"Append the intermediate certificate {issuer} in PEM format to cert_file on {listing(nodes)}",
        tuple(steps),
        Risk.DISRUPTIVE,
        preconditions=(source,),
        follow_ups=(f"Restart Symphony there{', one node at a time' if len(nodes) > 1 else ''}",),
    )
