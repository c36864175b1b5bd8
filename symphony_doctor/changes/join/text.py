"""The plan of a join as text."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import TYPE_CHECKING, Final

from symphony_doctor.changes.join.context import with_own_data
from symphony_doctor.changes.join.memory import NamedLoss, memory_backup_refusal, streams_only_in_memory
from symphony_doctor.formats.nats.addresses import DEFAULT_CLIENT_PORT
from symphony_doctor.model.lookup import by_key
from symphony_doctor.model.policy import replicas_wanted
from symphony_doctor.model.sizes import format_size
from symphony_doctor.model.words import first_few, join_names, wrap

if TYPE_CHECKING:
    from symphony_doctor.changes.derivation.node_files import PlannedNode
    from symphony_doctor.changes.join.plan import JoinPlan
    from symphony_doctor.changes.join.record import JoinRecord
    from symphony_doctor.changes.join.replacement import Replacement

_COPY_BYTES_A_SECOND: Final = 200 * 1024 * 1024
"""The slowest expected disk copy in bytes a second, for the time estimate."""

_STREAMS_A_SECOND: Final = 200
"""The slowest expected rate of copying and loading streams."""

_RESTART_SECONDS: Final = 10
"""Seconds for the stop and the start of the primary."""

_WIDTH: Final = 78


def plan_lines(plan: JoinPlan, mark: str) -> Iterator[str]:
    """Yield the plan for display: a headline, the nodes, the steps with their effect on the data, and the backups.

    ``mark`` is the ID of the join. Only paths exceed 80 columns.
    """
    yield from wrapped(_headline(plan))
    yield ""
    for node in plan.nodes:
        yield from _node_lines(plan, node)
    if plan.replacement is not None:
        yield ""
        yield from _replacement_lines(plan, plan.replacement)
    elif plan.state is not None:  # a plan from the files alone knows no streams
        yield ""
        yield from _data_lines(plan)
    yield ""
    yield from wrapped(f"Replaced files are kept in folders named before-join-{mark}.")


def _headline(plan: JoinPlan) -> str:
    """Return the first sentence of a plan: which nodes are replaced or added, or are in the cluster already."""
    if plan.replacement is not None:
        return f"Replace {join_names(plan.replacement.names)}. The cluster then has these nodes:"
    primary, *others = plan.nodes
    new_names = ", ".join(node.name for node in others if not node.is_member)
    if new_names:
        change = "gets more nodes" if plan.grows else "becomes a cluster"
        return f"{primary.name} {change}: {new_names}"
    return f"{primary.name} is in a cluster with {', '.join(node.name for node in others)}"


def _node_lines(plan: JoinPlan, node: PlannedNode) -> Iterator[str]:
    """Yield a node's directory and ports, the files that it gets, and the number of streams that it moves aside."""
    listen = node.after.config.client if node.after.config else None
    client_port = listen.port if listen else DEFAULT_CLIENT_PORT
    _, _, route_port = node.network.route_listen.rpartition(":")
    yield f"  {node.name}  {node.shell.place.place}"
    yield f"      client port {client_port}, route port {route_port}"
    changed_files = [path.rpartition("/")[2] for path, _ in node.changes()]
    if changed_files:
        yield f"      changes {' and '.join(changed_files)}"
    for file in plan.tls_files.get(node.name, ()):
        yield from wrapped(file.description, "      ")
    if node.name in plan.held:
        yield from wrapped(f"has {plan.held[node.name]} streams of its own, which are kept but not used", "      ")


def step_titles(nodes: Sequence[PlannedNode], *, grows: bool, inherits: bool) -> tuple[str, str, str]:
    """Return the titles of the three steps of a join: set up the nodes, start them, and add replicas.

    ``grows`` means that a running cluster gets more nodes. ``inherits`` means that the new nodes get a copy of the
    primary's storage. With neither, a single instance becomes a cluster.
    """
    primary = nodes[0].name
    new_names = join_names(node.name for node in nodes[1:] if not node.is_member)
    if grows:
        return (
            f"Configure and start {new_names}" if new_names else "Write the routes of all nodes",
            "Check that all nodes run",
            "Add replicas while clients work. Then restart the nodes whose routes have changed, one at a time",
        )
    if inherits:
        set_up = f"Stop {primary}, and copy its storage to {new_names}"
    else:
        set_up = f"Stop all nodes, copy the storage of {primary}, and register its streams"
    return set_up, "Start all nodes", "Add replicas while clients work"


def _step_lines(plan: JoinPlan, set_up_details: Sequence[str] = (), start_details: Sequence[str] = ()) -> Iterator[str]:
    """Yield the numbered steps, with further sentences for the first two."""
    titles = step_titles(plan.nodes, grows=plan.grows, inherits=plan.inherits)
    for number, (title, details) in enumerate(zip(titles, (set_up_details, start_details, ()), strict=True), 1):
        yield from wrap(title, _WIDTH, f"{number:2}. ", "    ")
        for detail in details:
            yield from wrapped(f"{detail}.", "    ")


def _data_lines(plan: JoinPlan) -> Iterator[str]:
    """Yield the part of a plan on the data: its amount, the steps with the time without service, and the replicas."""
    primary = plan.nodes[0].name
    streams = with_own_data(plan.streams)
    consumer_count = 0
    for stream in streams:
        consumer_count += sum(consumer.is_durable for consumer in stream.consumers)
    account_count = len({stream.account for stream in streams})
    size = f" ({format_size(plan.size)})" if plan.size else ""
    yield from wrapped(
        f"{primary} has {len(streams)} streams with {consumer_count} consumers in {account_count} accounts{size}."
    )
    outage_seconds = _RESTART_SECONDS + plan.size // _COPY_BYTES_A_SECOND + len(streams) // _STREAMS_A_SECOND
    if plan.grows:  # a running cluster gets more nodes; any other join stops the primary to copy its storage
        yield from _step_lines(plan, ["The cluster keeps serving"])
    else:
        start_detail = "Streams and consumers can be created once they have a quorum"
        yield from _step_lines(plan, [f"That takes about {outage_seconds} s without service"], [start_detail])
        yield from _memory_lines(plan)
    yield from _replica_lines(plan)


def _replacement_lines(plan: JoinPlan, replacement: Replacement) -> Iterator[str]:
    """Yield the steps of a replacement, with its signing key, copies or removed peers, and then the replicas."""
    details = []
    # if the system account needs the doctor's signing key, the start of this node loads it
    if key_node := replacement.key_node:
        is_new = any(node.name == key_node and not node.is_member for node in plan.nodes)
        start = "Start" if is_new else "Restart"
        details.append(
            f"{start} {key_node} with a new signing key for the system account. The key stays until `fix undo`"
        )
    if plan.inherits:  # the new nodes get the names of the lost ones, and a copy of the primary's storage
        details.append(f"Each copy has {format_size(plan.size)}")
        details.append("Give the routes a new password, which keeps the old machines out")
    elif replacement.removed:  # the lost nodes whose names no new node takes
        details.append(f"Remove {join_names(replacement.removed)} from the meta group")
    yield from _step_lines(plan, details)
    yield from _replica_lines(plan)


def machine_lines(nodes: Sequence[PlannedNode], record: JoinRecord) -> Iterator[str]:
    """Yield what the operator has to do after a replacement: at the load balancer, and about the old machines."""
    new_nodes = [node for node in nodes if not node.is_member] or nodes[-1:]
    if record.former_hosts or any(node.name not in record.replaced for node in new_nodes):
        yield from wrapped(f"In the load balancer, remove {join_names(record.former_hosts or record.replaced)}. Add:")
        for node in new_nodes:
            yield f"  {node.after.route_host or node.client.rpartition(':')[0]}: {', '.join(_ports(node))}"
    yield from wrapped(
        "Do not let a lost machine return. If it may still exist, keep it off the "
        f"network until you have {_how_to_disable(nodes[0])} there."
    )


def _how_to_disable(node: PlannedNode) -> str:
    """Return how to keep an old machine from starting Symphony, if it has the same service as a node."""
    service = node.shell.service.removeprefix("sudo ")
    if not service.startswith("systemctl ") or "{node}" in service or "@" in service:
        return "stopped and disabled its service"
    return f"run `{node.shell.service_command('disable --now')}`"


def _ports(node: PlannedNode) -> Iterator[str]:
    config = node.after.config
    if node.after.ui_port is not None:
        yield f"HTTP {node.after.ui_port}"
    if config is not None and config.websocket is not None:
        yield f"WebSocket {config.websocket.port}"
    yield f"NATS {node.client.rpartition(':')[2]}"


def _replica_lines(plan: JoinPlan) -> Iterator[str]:
    """Yield the end of a plan: the streams without room, the replica count of the others, and the warnings."""
    names_by_reason = by_key((reason, name) for (_, name), reason in plan.limited.items())
    for reason, names in names_by_reason.items():
        yield from wrapped(f"No new replicas for {first_few(names, 3)}. {reason}.")
    replicas = replicas_wanted(len(plan.nodes))
    other = "other " if names_by_reason else ""
    plural_ending = "s" if replicas > 1 else ""
    has_memory_mirrors = len(with_own_data(plan.streams)) < len(plan.streams)
    exception = ", except mirrors in memory" if has_memory_mirrors else ""
    yield from wrapped(
        f"Every {other}stream gets {replicas} replica{plural_ending}{exception}. At the end, all replicas are compared."
    )
    yield from loss_lines(plan.losses)
    if plan.warning:
        yield from wrapped(plan.warning)


def _memory_lines(plan: JoinPlan) -> Iterator[str]:
    """Yield a sentence with the memory streams that the join backs up, if there are any."""
    state = plan.state
    cluster = plan.nodes[0].network.cluster_name
    names = [
        stream.name
        for stream in streams_only_in_memory(plan.streams)
        if state is not None and not memory_backup_refusal(stream, state, cluster)
    ]
    if names:
        yield from wrapped(
            f"Streams in memory are backed up, and refuse messages until all nodes run: {first_few(names, 3)}."
        )


def file_lines(plan: JoinPlan) -> Iterator[str]:
    """Yield the planned cluster settings of each node, without identities."""
    for node in plan.nodes:
        yield from ("", f"{node.name}: {node.shell.path('nats.config')}")
        yield from (f"  {line}" for line in node.shown())


def loss_lines(losses: Iterable[NamedLoss]) -> Iterator[str]:
    """Yield a warning for each loss."""
    for loss in losses:
        yield from wrapped(f"WARNING: {loss.text}.")


def wrapped(text: str, indent: str = "") -> list[str]:
    """Break a paragraph at 78 columns."""
    return wrap(text, _WIDTH, indent, indent)
