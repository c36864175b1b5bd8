"""The last step of a join that extends a cluster: its earlier members restart to load their new routes.

A reload would do that too, but the resolver of a reloaded server no longer fetches missing accounts (AC006). Symphony
also counts the nodes only when it starts.
"""

from __future__ import annotations

from msgspec import Struct, field

from symphony_doctor.changes.derivation.node_files import PlannedNode
from symphony_doctor.changes.jetstream.client import JetStreamClient
from symphony_doctor.changes.join.context import JoinContext, service_shell
from symphony_doctor.changes.session.session import GateRefused
from symphony_doctor.model.command import Operation
from symphony_doctor.safety.recovery import server_id


class _Routes(Struct):
    urls: tuple[str, ...] = ()


class _Varz(Struct):
    cluster: _Routes = field(default_factory=_Routes)


async def load_routes(context: JoinContext) -> list[str]:
    """Restart the members that still run with their former routes, one at a time, and wait until each has recovered.

    Return the names of the members that were not restarted, because the gate refused their stop.
    """
    async with context.system() as system:
        stale_members = [node for node in context.nodes if node.is_member and await _has_other_routes(system, node)]
    restarter = context.restarter()
    refused_names = []
    # the primary restarts last, because the doctor's own connections go to it
    for node in reversed(stale_members):
        await context.session.diagnose()
        # if the join is interrupted during the restart, its continuation starts this node
        context.record.restarting = node.name
        context.save()
        try:
            before_restart = await restarter.control(service_shell(node), Operation.RESTART)
        except GateRefused as error:
            context.notify(str(error))
            refused_names.append(node.name)
        else:
            _, cluster_before = before_restart
            await restarter.recover(node.name, before_restart, former=server_id(cluster_before, node.name))
    context.record.restarting = ""
    return refused_names


async def _has_other_routes(system: JetStreamClient, node: PlannedNode) -> bool:
    """Tell whether a server runs with other routes than its planned nats.config has; false if that is unknown."""
    varz = await system.server(node.name, "VARZ", _Varz)
    cluster_block = node.after.config.cluster if node.after.config else None
    if varz is None or cluster_block is None:
        return False
    return set(varz.cluster.urls) != {route.address for route in cluster_block.routes}
