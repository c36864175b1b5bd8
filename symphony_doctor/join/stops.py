"""The objections of the gate that apply to a join.

A join interrupts the service on purpose, and carries data in memory over or has its loss confirmed by name. So it asks
the gate two things only: whether nodes can come back, and whether a cluster that is to stay keeps its quorum.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.configuration import NatsConfig
from symphony_doctor.model.effective import configured_system_account
from symphony_doctor.model.evidence import Seen
from symphony_doctor.safety.gate import Consent, Gate, Ground, Objection, objections

_NO_RETURN: Final = frozenset({Ground.CONFIGURATION, Ground.CERTIFICATE})


def consent_of_join(*, returns: bool, keeps_quorum: bool) -> Consent:
    """Return the consent to a stop after which the nodes must be able to start, or the others must have a quorum."""
    guarded = {*(_NO_RETURN if returns else ()), *((Ground.QUORUM,) if keeps_quorum else ())}
    return Consent(planned=frozenset(Ground) - guarded)


def cannot_return(cluster: Cluster, names: Iterable[str]) -> list[Objection]:
    """Return why nodes could not start, or could not open their routes, with the files that were read."""
    found = objections(Gate(cluster).stopping(names))
    return [objection for objection in found if objection.ground in _NO_RETURN]


def stranded(cluster: Cluster, own: NatsConfig, joining: Iterable[NatsConfig]) -> list[str]:
    """Return the running servers that lose their quorum when the ``joining`` nodes leave the cluster of ``own``."""
    accounts = [
        (config.server_name.value, configured_system_account(config)) for config in joining if config.server_name
    ]
    # a namesake with another identity is not in this cluster
    members = {name for name, account in accounts if account == configured_system_account(own)}
    named = [(node, node.server_name.value) for node in cluster.nodes if isinstance(node.server_name, Seen)]
    staying = [name for node, name in named if node.is_up and name not in dict(accounts)]
    gate = Gate(cluster)
    leaving = [node.name for node, name in named if name in members]
    is_lost = (
        staying and gate.has_quorum and any(objection.ground is Ground.QUORUM for objection in gate.objections(leaving))
    )
    return staying if is_lost else []
