"""Decides whether a node can start and rejoin with its TLS files, and which files its peers can give it."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from msgspec import Struct

from symphony_doctor.model.certificate import RouteTrust
from symphony_doctor.model.listeners import LOOPBACK_HOSTS
from symphony_doctor.model.names import is_address
from symphony_doctor.model.tls_files import AUTHORITY, CERTIFICATE, KEY, Condition, TlsFile, TlsNode
from symphony_doctor.model.words import join_names

_ADDRESSES_OF_ONE_HOST: Final = 2


class TlsRepair(Struct, frozen=True):
    """The copies that repair the TLS files of a node, or else the ``tasks`` for a person.

    ``sources`` has a node for each setting whose file changes. It is the node itself if only the owner is wrong.
    """

    sources: dict[str, str]
    tasks: tuple[str, ...] = ()

    @property
    def instruction(self) -> str:
        """Return the tasks as the text of an error."""
        return ". ".join(self.tasks)


def tls_repair(node: TlsNode, peers: Sequence[TlsNode], now: float) -> TlsRepair:
    """Return the repair of a node's TLS files. It is empty if they have no known flaw."""
    files = node.files
    sources = {setting: node.name for setting, file in files.by_setting.items() if file.is_denied}
    if flaw := _pair_flaw(node, peers, now):
        source = _sharing_peer(node, peers, now)
        if source is None:
            return TlsRepair({}, _certificate_tasks(node, peers, flaw))
        sources |= {CERTIFICATE: source.name, KEY: source.name}
    if files.authority is not None and (files.authority.is_lost or _rejects_peers(node, peers)):
        holders = _consistent(peers) or [peer for peer in peers if peer.files.trust.accepts(files.trust)]
        if not holders:
            return TlsRepair({}, (f"Install the certificate of your CA on {node.name} as {files.authority.path}",))
        # during a change of the CA, only the longest file accepts all nodes
        sources[AUTHORITY] = max(holders, key=lambda peer: len(peer.files.trust.accepted)).name
    return TlsRepair(sources)


def has_wrong_name(node: TlsNode, peers: Sequence[TlsNode]) -> bool:
    """Tell whether the certificate file of a node lacks the host of its route, while that of a peer has its own."""
    if not node.files.is_for_routes or not node.host or node.files.content is None:
        return False
    # for a route by IP address, a server also accepts the first host name of its other routes
    if is_address(node.host) and any(not is_address(peer.host) and _covers(node, peer.host) for peer in peers):
        return False
    return not _covers(node, node.host) and any(_covers(peer, peer.host) for peer in peers)


def _covers(node: TlsNode, host: str) -> bool:
    return bool(host) and node.files.content is not None and node.files.content.is_valid_for(host)


def _pair_flaw(node: TlsNode, peers: Sequence[TlsNode], now: float) -> str:
    """Return why the certificate and the key of a node must be replaced, as a clause; else an empty string."""
    files = node.files
    if flaw := _loss(files.certificate, "certificate") or _loss(files.key, "key"):
        return flaw
    if files.is_mismatched:
        return "its key belongs to another certificate"
    if not files.is_for_routes or files.content is None:
        return ""
    if not _is_current(node, now):
        return "it has expired or is not valid yet"
    if has_wrong_name(node, peers):
        return "it is for another host"
    if _is_rejected(node, peers):
        return "it is from another CA, or lacks its intermediate certificate"
    return ""


def _loss(file: TlsFile, noun: str) -> str:
    if not file.is_lost:
        return ""
    return f"its {noun} file is {'missing' if file.condition is Condition.ABSENT else 'damaged'}"


def _is_current(node: TlsNode, now: float) -> bool:
    content = node.files.content
    return content is not None and (content.not_before or 0.0) <= now < content.not_after


def _consistent(nodes: Sequence[TlsNode]) -> list[TlsNode]:
    """Return the nodes whose CA file accepts their own certificate."""
    return [node for node in nodes if node.files.trust.accepts(node.files.trust)]


def _witnesses(node: TlsNode, peers: Sequence[TlsNode]) -> list[RouteTrust]:
    """Return the trust of the peers that show the CA of the cluster. One does not overrule a consistent node."""
    witnesses = [peer.files.trust for peer in _consistent(peers)]
    return [] if len(witnesses) == 1 and _consistent([node]) else witnesses


def _is_rejected(node: TlsNode, peers: Sequence[TlsNode]) -> bool:
    witnesses = _witnesses(node, peers)
    return bool(witnesses) and not any(witness.accepts(node.files.trust) for witness in witnesses)


def _rejects_peers(node: TlsNode, peers: Sequence[TlsNode]) -> bool:
    trust = node.files.trust
    witnesses = _witnesses(node, peers)
    return node.files.is_for_routes and bool(trust.accepted and witnesses) and not any(map(trust.accepts, witnesses))


def _sharing_peer(node: TlsNode, peers: Sequence[TlsNode], now: float) -> TlsNode | None:
    """Return a peer with a working certificate that is valid for the node, and that is not this peer's own."""
    working = []
    for peer in peers:
        others = [other for other in (node, *peers) if other is not peer]
        if _is_current(peer, now) and not _pair_flaw(peer, others, now):
            working.append(peer)
    for peer in working:
        if not _covers(peer, node.host):
            continue
        if sum(_have_one_certificate(peer, other) for other in working) > 1:
            return peer
        if len(working) == 1 and _was_shared(peer, node, peers):
            return peer
    return None


def _was_shared(last: TlsNode, node: TlsNode, peers: Sequence[TlsNode]) -> bool:
    """Tell whether the last working certificate is also on another node, or was issued for several machines."""
    if any(other is not last and _have_one_certificate(last, other) for other in (node, *peers)):
        return True
    names = set(last.files.content.names or ()) if last.files.content else set()
    if last.host in names:
        return node.host != last.host and node.host in names
    # a wildcard alone proves nothing, because each host can have its own certificate for it
    return sum(map(is_address, names - LOOPBACK_HOSTS)) > _ADDRESSES_OF_ONE_HOST


def _have_one_certificate(first: TlsNode, second: TlsNode) -> bool:
    """Tell whether two nodes use the same certificate. One beside another key was only copied by mistake."""
    if first.files.content is None or second.files.content is None or second.files.is_mismatched:
        return False
    return first.files.content.digest == second.files.content.digest


def _certificate_tasks(node: TlsNode, peers: Sequence[TlsNode], flaw: str) -> tuple[str, ...]:
    files = node.files
    for peer in _consistent(peers):
        # a new key at that path would replace the key of the peer, if they share a host
        if peer.files.key.path == files.key.path and peer.files.certificate.path != files.certificate.path:
            return (f"Set key_file in nats.config on {node.name} to its own key: this path is that of {peer.name}",)
    is_new = files.certificate.condition is files.key.condition is Condition.ABSENT
    task = f"Issue a certificate for {node.name}" if is_new else f"Reissue the certificate of {node.name}: {flaw}"
    names = join_names(needed_names(node, peers)) or "the host of its route"
    issuers = [peer.files.content.issuer for peer in _consistent(peers) if peer.files.content]
    issuer = f", and have it signed by {issuers[0]}" if issuers else ""
    return (
        task,
        f"Make it valid for {names} as server and client{issuer}",
        f"Install it on {node.name} as {files.certificate.path}, and its key as {files.key.path}",
    )


def needed_names(node: TlsNode, peers: Sequence[TlsNode]) -> list[str]:
    """Return the host of a node's route, with its former names or else the names that all its peers have in common."""
    names = [node.host] if node.host else []
    of_peers = [set(peer.files.content.names or ()) for peer in peers if peer.files.content]
    if node.files.content is not None and (not node.host or _covers(node, node.host)):
        names += node.files.content.names or ()
    elif len(of_peers) > 1:
        names += sorted(set.intersection(*of_peers))
    return list(dict.fromkeys(names))
