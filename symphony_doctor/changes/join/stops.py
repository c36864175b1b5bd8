"""The refusals of the gate that apply to a join.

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
from symphony_doctor.safety.gate import AcceptedRisks, Gate, GateRefusal, RefusalKind, refusals_of_stop

_NO_RETURN: Final = frozenset({RefusalKind.CONFIGURATION, RefusalKind.CERTIFICATE})


def accepted_risks_of_join(*, returns: bool, keeps_quorum: bool) -> AcceptedRisks:
    """Return the risks that a join accepts when it stops nodes: all, with two optional exceptions.

    With ``returns``, the nodes must be able to start again. With ``keeps_quorum``, the others must still have a quorum.
    """
    unaccepted: set[RefusalKind] = set()
    if returns:
        unaccepted |= _NO_RETURN
    if keeps_quorum:
        unaccepted.add(RefusalKind.QUORUM)
    return AcceptedRisks(planned=frozenset(RefusalKind) - unaccepted)


def refusals_of_next_start(cluster: Cluster, names: Iterable[str]) -> list[GateRefusal]:
    """Return why nodes could not start, or could not open their routes, with the files that were read."""
    refusals = refusals_of_stop(Gate(cluster).stopping(names))
    return [refusal for refusal in refusals if refusal.ground in _NO_RETURN]


def servers_losing_quorum(cluster: Cluster, own: NatsConfig, joining: Iterable[NatsConfig]) -> list[str]:
    """Return the running servers of ``cluster`` that would lose their quorum when the ``joining`` nodes leave it.

    ``own`` is the configuration of a node in that cluster. The list is empty if the quorum stays, or is lost already.
    """
    joining_servers = [
        (config.server_name.value, configured_system_account(config)) for config in joining if config.server_name
    ]
    joining_names = {name for name, _ in joining_servers}
    # a server with the same name but another system account is not in this cluster
    leaving_names = {name for name, account in joining_servers if account == configured_system_account(own)}
    servers = [(node, node.server_name.value) for node in cluster.nodes if isinstance(node.server_name, Seen)]
    staying = [name for node, name in servers if node.is_up and name not in joining_names]
    leaving = [node.name for node, name in servers if name in leaving_names]
    gate = Gate(cluster)
    if not staying or not gate.has_quorum:
        return []
    loses_quorum = any(refusal.ground is RefusalKind.QUORUM for refusal in gate.gate_refusals(leaving))
    return staying if loses_quorum else []
