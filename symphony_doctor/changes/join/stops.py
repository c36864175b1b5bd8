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
    joining_configs = list(joining)
    staying = _staying_servers(cluster, joining_configs)
    leaving = _leaving_nodes(cluster, own, joining_configs)
    gate = Gate(cluster)
    if not staying or not gate.has_quorum:
        return []
    loses_quorum = any(refusal.ground is RefusalKind.QUORUM for refusal in gate.gate_refusals(leaving))
    return staying if loses_quorum else []


def _staying_servers(cluster: Cluster, joining: Iterable[NatsConfig]) -> list[str]:
    """Return the names of the running servers of ``cluster`` that none of the ``joining`` configurations names."""
    joining_names = _server_names(joining)
    running_names = [
        node.server_name.value for node in cluster.nodes if isinstance(node.server_name, Seen) and node.is_up
    ]
    return [name for name in running_names if name not in joining_names]


def _leaving_nodes(cluster: Cluster, own: NatsConfig, joining: Iterable[NatsConfig]) -> list[str]:
    """Return the nodes of ``cluster`` that are among the ``joining`` ones, and thus leave it for another cluster.

    The server name alone does not show that, because two clusters can each have a server called node2. A joining node
    must also have the system account of ``own``, which is the configuration of a node in ``cluster``.
    """
    system_account = configured_system_account(own)
    names = _server_names(config for config in joining if configured_system_account(config) == system_account)
    return [
        node.name for node in cluster.nodes if isinstance(node.server_name, Seen) and node.server_name.value in names
    ]


def _server_names(configs: Iterable[NatsConfig]) -> set[str]:
    return {config.server_name.value for config in configs if config.server_name}
