"""The last step of a join that extends a cluster: its earlier members restart to load their new routes.

A reload would do that too, but the resolver of a reloaded server no longer fetches missing accounts (AC006). Symphony
also counts the nodes only when it starts.
"""

from __future__ import annotations

from msgspec import Struct, field

from symphony_doctor.changes.session import GateRefused
from symphony_doctor.derivation.node_files import PlannedNode
from symphony_doctor.jetstream.client import JetStream
from symphony_doctor.join.context import JoinContext, service_shell
from symphony_doctor.model.command import Operation
from symphony_doctor.safety.recovery import server_id


class _Routes(Struct):
    urls: tuple[str, ...] = ()


class _Varz(Struct):
    cluster: _Routes = field(default_factory=_Routes)


async def load_routes(context: JoinContext) -> list[str]:
    """Restart the members that run with other routes, one at a time. Return those that the gate does not let stop."""
    async with context.system() as system:
        outdated = [node for node in context.nodes if node.is_member and await _has_other_routes(system, node)]
    restarter = context.restarter()
    refused = []
    # the doctor's own connections go to the primary
    for node in reversed(outdated):
        await context.session.diagnose()
        context.record.restarting = node.name
        context.save()
        try:
            before = await restarter.control(service_shell(node), Operation.RESTART)
        except GateRefused as error:
            context.tell(str(error))
            refused.append(node.name)
        else:
            await restarter.recover(node.name, before, former=server_id(before[1], node.name))
    context.record.restarting = ""
    return refused


async def _has_other_routes(system: JetStream, node: PlannedNode) -> bool:
    varz = await system.server(node.name, "VARZ", _Varz)
    block = node.after.config.cluster if node.after.config else None
    return varz is not None and block is not None and {*varz.cluster.urls} != {route.address for route in block.routes}
