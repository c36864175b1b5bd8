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

_MAX_ADDRESSES_OF_ONE_HOST: Final = 2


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
    """Return how to repair a node's TLS files: the node to copy each file from, or else the tasks for a person.

    A bad certificate and its key come from a peer that shares them with this node. A lost or wrong CA file comes from
    a peer too. The repair is empty if the files have no known flaw.
    """
    files = node.files
    # a file that only has the wrong owner is copied from the node itself
    source_by_setting = {setting: node.name for setting, file in files.by_setting.items() if file.is_denied}
    if flaw := _certificate_or_key_flaw(node, peers, now):
        source = _peer_with_shared_certificate(node, peers, now)
        if source is None:
            return TlsRepair({}, _certificate_tasks(node, peers, flaw))
        source_by_setting |= {CERTIFICATE: source.name, KEY: source.name}
    if files.authority is not None and (files.authority.is_lost or _rejects_peers(node, peers)):
        ca_source = _peer_with_best_ca_file(node, peers)
        if ca_source is None:
            return TlsRepair({}, (f"Install the certificate of your CA on {node.name} as {files.authority.path}",))
        source_by_setting[AUTHORITY] = ca_source.name
    return TlsRepair(source_by_setting)


def _peer_with_best_ca_file(node: TlsNode, peers: Sequence[TlsNode]) -> TlsNode | None:
    """Return the peer whose CA file should be copied to a node, or ``None`` if no file is suitable.

    Prefer a file that accepts its own peer's certificate, then one that accepts this node's. Of several, take the one
    with the most CAs: while the CA is being changed, only a file with both the old and the new CA accepts all nodes.
    """
    candidates = _self_trusting_nodes(peers)
    if not candidates:
        candidates = [peer for peer in peers if peer.files.trust.accepts(node.files.trust)]
    return max(candidates, key=lambda peer: len(peer.files.trust.accepted), default=None)


def has_wrong_name(node: TlsNode, peers: Sequence[TlsNode]) -> bool:
    """Tell whether the certificate file of a node lacks the host of its route, while that of a peer has its own."""
    if not node.files.is_for_routes or not node.host or node.files.content is None:
        return False
    # for a route by IP address, a server also accepts the first host name of its other routes
    if is_address(node.host) and any(not is_address(peer.host) and _is_valid_for(node, peer.host) for peer in peers):
        return False
    return not _is_valid_for(node, node.host) and any(_is_valid_for(peer, peer.host) for peer in peers)


def _is_valid_for(node: TlsNode, host: str) -> bool:
    return bool(host) and node.files.content is not None and node.files.content.is_valid_for(host)


def _certificate_or_key_flaw(node: TlsNode, peers: Sequence[TlsNode], now: float) -> str:
    """Return why the certificate and the key of a node must be replaced, as a clause; else an empty string."""
    files = node.files
    if flaw := _describe_lost_file(files.certificate, "certificate") or _describe_lost_file(files.key, "key"):
        return flaw
    if files.is_mismatched:
        return "its key belongs to another certificate"
    if not files.is_for_routes or files.content is None:
        return ""  # the other flaws matter only for a known certificate that the peers verify
    if not _is_valid_now(node, now):
        return "it has expired or is not valid yet"
    if has_wrong_name(node, peers):
        return "it is for another host"
    if _is_rejected(node, peers):
        return "it is from another CA, or lacks its intermediate certificate"
    return ""


def _describe_lost_file(file: TlsFile, noun: str) -> str:
    if not file.is_lost:
        return ""
    return f"its {noun} file is {'missing' if file.condition is Condition.ABSENT else 'damaged'}"


def _is_valid_now(node: TlsNode, now: float) -> bool:
    content = node.files.content
    return content is not None and (content.not_before or 0.0) <= now < content.not_after


def _self_trusting_nodes(nodes: Sequence[TlsNode]) -> list[TlsNode]:
    """Return the nodes whose CA file accepts their own certificate."""
    return [node for node in nodes if node.files.trust.accepts(node.files.trust)]


def _reference_trusts(node: TlsNode, peers: Sequence[TlsNode]) -> list[RouteTrust]:
    """Return the certificates and CA files of the peers that show which CA the cluster uses.

    These are the peers whose CA file accepts their own certificate. A single one does not overrule a ``node`` that
    accepts its own certificate too, so the list is then empty.
    """
    references = [peer.files.trust for peer in _self_trusting_nodes(peers)]
    return [] if len(references) == 1 and _self_trusting_nodes([node]) else references


def _is_rejected(node: TlsNode, peers: Sequence[TlsNode]) -> bool:
    """Tell whether some peers show the CA of the cluster, and none of them accepts the certificate of a node."""
    references = _reference_trusts(node, peers)
    return bool(references) and not any(reference.accepts(node.files.trust) for reference in references)


def _rejects_peers(node: TlsNode, peers: Sequence[TlsNode]) -> bool:
    """Tell whether some peers show the CA of the cluster, and a node's CA file accepts none of their certificates."""
    trust = node.files.trust
    references = _reference_trusts(node, peers)
    return node.files.is_for_routes and bool(trust.accepted and references) and not any(map(trust.accepts, references))


def _peer_with_shared_certificate(node: TlsNode, peers: Sequence[TlsNode], now: float) -> TlsNode | None:
    """Return a peer whose certificate and key may be copied to a node; ``None`` if there is none.

    The certificate must work, and be valid for the node's host. It must also be meant for several nodes, and not for
    that peer alone: another working peer uses it too, or it is the last working one and shows signs of sharing.
    """
    working_peers = _peers_with_working_certificate(node, peers, now)
    for peer in working_peers:
        if not _is_valid_for(peer, node.host):
            continue
        # the count includes the peer itself
        peers_with_certificate = sum(_have_one_certificate(peer, other) for other in working_peers)
        if peers_with_certificate > 1:
            return peer
        if len(working_peers) == 1 and _was_shared(peer, node, peers):
            return peer
    return None


def _peers_with_working_certificate(node: TlsNode, peers: Sequence[TlsNode], now: float) -> list[TlsNode]:
    """Return the ``peers`` of a node whose certificate is valid now, and whose certificate and key have no flaw."""
    working_peers = []
    for peer in peers:
        others = [other for other in (node, *peers) if other is not peer]
        if _is_valid_now(peer, now) and not _certificate_or_key_flaw(peer, others, now):
            working_peers.append(peer)
    return working_peers


def _was_shared(last_working: TlsNode, node: TlsNode, peers: Sequence[TlsNode]) -> bool:
    """Tell whether the last working certificate is also on another node, or was issued for several machines."""
    if any(other is not last_working and _have_one_certificate(last_working, other) for other in (node, *peers)):
        return True
    names = set(last_working.files.content.names or ()) if last_working.files.content else set()
    if last_working.host in names:
        return node.host != last_working.host and node.host in names
    # a wildcard alone proves nothing, because each host can have its own certificate for it
    return sum(map(is_address, names - LOOPBACK_HOSTS)) > _MAX_ADDRESSES_OF_ONE_HOST


def _have_one_certificate(first: TlsNode, second: TlsNode) -> bool:
    """Tell whether two nodes use the same certificate. One beside another key was only copied by mistake."""
    if first.files.content is None or second.files.content is None or second.files.is_mismatched:
        return False
    return first.files.content.digest == second.files.content.digest


def _certificate_tasks(node: TlsNode, peers: Sequence[TlsNode], flaw: str) -> tuple[str, ...]:
    """Return the tasks with which a person issues and installs a certificate for a node. ``flaw`` is the reason.

    If the node has its own certificate path but the key path of a peer, the only task is to correct that path.
    """
    files = node.files
    sound_peers = _self_trusting_nodes(peers)
    for peer in sound_peers:
        # a new key at that path would replace the key of the peer, if they share a host
        if peer.files.key.path == files.key.path and peer.files.certificate.path != files.certificate.path:
            return (f"Set key_file in nats.config on {node.name} to its own key: this path is that of {peer.name}",)

    names = join_names(needed_names(node, peers)) or "the host of its route"
    issuers = [peer.files.content.issuer for peer in sound_peers if peer.files.content]
    signed_by = f", and have it signed by {issuers[0]}" if issuers else ""
    return (
        _issue_task(node, flaw),
        f"Make it valid for {names} as server and client{signed_by}",
        f"Install it on {node.name} as {files.certificate.path}, and its key as {files.key.path}",
    )


def _issue_task(node: TlsNode, flaw: str) -> str:
    """Return the task to issue a certificate if a node has neither file, else to reissue it because of ``flaw``."""
    files = node.files
    if files.certificate.condition is Condition.ABSENT and files.key.condition is Condition.ABSENT:
        return f"Issue a certificate for {node.name}"
    return f"Reissue the certificate of {node.name}: {flaw}"


def needed_names(node: TlsNode, peers: Sequence[TlsNode]) -> list[str]:
    """Return the names for which a new certificate of a node must be valid.

    The host of its route comes first. The names in its present certificate follow, unless that is for another host.
    Otherwise the names follow that the certificates of two or more peers all have.
    """
    names = [node.host] if node.host else []
    names_per_peer = [set(peer.files.content.names or ()) for peer in peers if peer.files.content]
    if node.files.content is not None and (not node.host or _is_valid_for(node, node.host)):
        names += node.files.content.names or ()
    elif len(names_per_peer) > 1:
        names += sorted(set.intersection(*names_per_peer))
    return list(dict.fromkeys(names))
