"""The part of a rebuild that concerns the data of a node."""

from __future__ import annotations

from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.evidence import Missing, Seen
from symphony_doctor.model.rebuild import Part
from symphony_doctor.model.steps import CopyFiles


def data_repair(cluster: Cluster, node: Node) -> Part:
    """Return the changes to the data of a node: the account JWTs of a peer, if it has no directory for them."""
    own = node.account_files
    sources = [peer for peer in cluster.nodes if isinstance(peer.account_files, Seen) and peer.account_files.value]
    if not sources or not isinstance(own, Missing) or not own.is_absence:
        return Part()
    source = sources[0]
    return Part(("the account JWTs",), (CopyFiles(source.account_files.where, node.name, own.where, node=source.name),))
