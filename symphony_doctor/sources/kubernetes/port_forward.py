"""Forwarding of pod ports to loopback with ``kubectl port-forward``, for the duration of the network queries."""

from __future__ import annotations

import asyncio
import contextlib
import re
import shutil
import socket
from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from itertools import chain
from typing import Final, NamedTuple, TypeAlias

from msgspec.structs import replace

from symphony_doctor.formats.nats.addresses import DEFAULT_CLIENT_PORT
from symphony_doctor.model.evidence import Missing, Reason, Seen
from symphony_doctor.model.kubernetes import Pod
from symphony_doctor.model.listeners import DEFAULT_UI_PORT
from symphony_doctor.model.names import format_address
from symphony_doctor.model.texts import with_texts
from symphony_doctor.sources.child_start import child_process
from symphony_doctor.sources.deadline import Deadline
from symphony_doctor.sources.discovery.container import Container, address_map_of
from symphony_doctor.sources.files.file_system import UnreachedError
from symphony_doctor.sources.nats.own_users import Signers
from symphony_doctor.sources.network import query_network
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.sources.node_hosts import NodeHosts
from symphony_doctor.sources.observation import NodeFiles, Observation, ServerAnswers
from symphony_doctor.sources.reached_nodes import read_certificates
from symphony_doctor.sources.reading import QueryContext
from symphony_doctor.sources.remote.container_host import ContainerHost, harmless_line, missing_permission
from symphony_doctor.sources.request import Request

_FORWARDING: Final = re.compile(rb"Forwarding from 127\.0\.0\.1:(\d+) -> (\d+)")
_ADDRESS: Final = re.compile(r"127\.0\.0\.1:\d{1,5}\b")
_MAX_PORTS: Final = 16
_LOOPBACK: Final = "127.0.0.1"


_ForwardedPorts: TypeAlias = Sequence[tuple[int, str, int]]
"""For each port: its number in the pod, and the host and the port at which the doctor reaches it."""


async def query_pods(
    request: Request,
    files: Sequence[NodeFiles],
    nodes: Sequence[NodeDirectory],
    hosts: NodeHosts,
    reading: QueryContext,
    signers: Signers,
) -> list[Observation]:
    """Query all servers, and reach those in pods through forwarded ports.

    The observations contain the in-cluster addresses of the pods, not the temporary ones on loopback.
    """
    pod_nodes = _nodes_in_pods(nodes)
    configured_ports = {node.directory: _configured_ports(node) for node in files}
    pods = {node.directory: node.pod.value for node in files if isinstance(node.pod, Seen)}
    await read_certificates(pod_nodes, files, hosts, request.seconds)
    async with contextlib.AsyncExitStack() as stack:
        deadline = Deadline.after(request.seconds)
        forward = partial(_forward_pod, hosts=hosts, environment=request.environment, deadline=deadline, stack=stack)
        results = await asyncio.gather(
            *(forward(node, configured_ports[node.place], pod=pods.get(node.place)) for node in pod_nodes)
        )
        forwards = _combine_forwards(zip(pod_nodes, results, strict=True), configured_ports, stack)

        # query as usual, but with each pod's ports mapped to their forwarded ports on loopback
        containers = {node.place: node.container for node in nodes} | forwards.containers
        forwarded_request = replace(request, tls=replace(request.tls, forwarded=frozenset(forwards.cluster_addresses)))
        address_map = address_map_of(containers.items(), hosts.addresses)
        observations = await query_network(forwarded_request, files, address_map, reading, signers)
    # a pod whose forwarding has failed is reported as an unreachable server
    return [*_with_addresses_replaced(observations, forwards.cluster_addresses), *forwards.unreachable]


def _nodes_in_pods(nodes: Sequence[NodeDirectory]) -> list[NodeDirectory]:
    """Return the ``nodes`` that run in a Kubernetes pod."""
    return [node for node in nodes if isinstance(node.host, ContainerHost) and node.host.is_pod]


class _PodForwards(NamedTuple):
    """The ways to reach all pods through forwarded ports."""

    containers: dict[str, Container]
    """by the place of each reachable node: its container, with the forwarded ports"""
    cluster_addresses: dict[str, str]
    """by each address on loopback: the address in the cluster that it leads to"""
    unreachable: list[Observation]
    """for each pod whose ports could not be forwarded: the reason"""


def _combine_forwards(
    results: Iterable[tuple[NodeDirectory, _ForwardedPorts | Missing]],
    configured_ports: Mapping[str, set[int]],
    stack: contextlib.AsyncExitStack,
) -> _PodForwards:
    """Combine the forwarded ports of all pods. ``results`` has each node with its ports, or with the failure.

    A configured port on which a pod does not listen gets a local port that refuses connections, as the pod would.
    A pod whose files were not read is expected to have the ports of the other pods.
    """
    forwards = _PodForwards(containers={}, cluster_addresses={}, unreachable=[])
    for node, forwarded in results:
        container = node.container or Container()
        pod_name = _shortest_address(container) or node.place
        if isinstance(forwarded, Missing):
            client_address = format_address(pod_name, DEFAULT_CLIENT_PORT)
            forwards.unreachable.append(ServerAnswers(client_address, node.place, forwarded))
            continue
        expected_ports = configured_ports[node.place] or set(chain.from_iterable(configured_ports.values()))
        ports = _with_refusing_ports(forwarded, expected_ports, stack)
        forwards.containers[node.place] = replace(container, ports=ports)
        for pod_port, _, local_port in ports:
            forwards.cluster_addresses[format_address(_LOOPBACK, local_port)] = format_address(pod_name, pod_port)
    return forwards


def _shortest_address(container: Container) -> str:
    """Return the shortest of a pod's IP address and DNS names; empty if it has none."""
    return min((name for name in container.names if "." in name), key=len, default="")


def _with_refusing_ports(
    forwarded: _ForwardedPorts, expected_ports: set[int], stack: contextlib.AsyncExitStack
) -> tuple[tuple[int, str, int], ...]:
    """Add a local port that refuses connections for each expected port on which nothing listens in the pod."""
    closed_ports = expected_ports - {pod_port for pod_port, _, _ in forwarded}
    return (*forwarded, *((port, _LOOPBACK, _refusing_port(stack)) for port in sorted(closed_ports)))


def _with_addresses_replaced(
    observations: Iterable[Observation], cluster_addresses: Mapping[str, str]
) -> tuple[Observation, ...]:
    """Replace each forwarded address on loopback by that of its pod, in all texts of the observations."""

    def replace_addresses(text: str) -> str:
        return _ADDRESS.sub(lambda match: cluster_addresses.get(match[0], match[0]), text)

    return with_texts(tuple(observations), replace_addresses)


def _configured_ports(files: NodeFiles) -> set[int]:
    """Return the ports on which a node should listen."""
    symphony = files.symphony_config.value if isinstance(files.symphony_config, Seen) else None
    ports = {symphony.ui_port or DEFAULT_UI_PORT} if symphony is not None else set[int]()
    if isinstance(files.nats_config, Seen):
        config = files.nats_config.value
        listeners = (config.client, config.websocket, config.cluster.listen if config.cluster is not None else None)
        ports |= {listener.port for listener in listeners if listener is not None and listener.port > 0}
    return ports


def _refusing_port(stack: contextlib.AsyncExitStack) -> int:
    """Return a port on loopback that refuses connections, as the port of a pod does on which nothing listens.

    It is bound and does not listen, so no other program can take it.
    """
    closed = stack.enter_context(socket.socket())
    closed.bind((_LOOPBACK, 0))
    return int(closed.getsockname()[1])


async def _forward_pod(
    node: NodeDirectory,
    configured_ports: set[int],
    hosts: NodeHosts,
    environment: Mapping[str, str],
    deadline: Deadline,
    stack: contextlib.AsyncExitStack,
    *,
    pod: Pod | None,
) -> _ForwardedPorts | Missing:
    """Forward the ports on which a pod listens, and return them, or the reason why that failed.

    A shell in the pod lists the open ports. Without one, the ``configured_ports`` are forwarded instead.
    """
    host = node.host
    if not isinstance(host, ContainerHost):
        return ()
    try:
        listening_ports = await hosts.remote(node, host).listening_ports(deadline)
    except UnreachedError as error:
        if not configured_ports or pod is None:
            return _why_ports_are_unknown(pod, error)
        if pod.waiting:
            return ()  # nothing listens in a container that does not run
        # some of these ports may be closed, and a connection to a closed port ends kubectl with all its ports
        return await _forward_separately(host, sorted(configured_ports), environment, deadline, stack)
    except TimeoutError:
        return Missing.of(Reason.TIMED_OUT, node.place, "while reading the open ports")
    # with hostNetwork, all ports of the machine are listed, so the configured ones come first
    ports = sorted(listening_ports, key=lambda port: (port not in configured_ports, port))[:_MAX_PORTS]
    return await forward_ports(host, ports, environment, deadline, stack) if ports else ()


def _why_ports_are_unknown(pod: Pod | None, shell_error: UnreachedError) -> Missing:
    """Return why no shell could list the ports of a pod: its container waits to run, or else the shell's own error."""
    if pod is not None and pod.waiting:
        return Missing.of(Reason.NO_CONNECTION, f"pod {pod.name}", pod.waiting)
    return shell_error.missing


async def _forward_separately(
    host: ContainerHost,
    ports: Sequence[int],
    environment: Mapping[str, str],
    deadline: Deadline,
    stack: contextlib.AsyncExitStack,
) -> _ForwardedPorts | Missing:
    """Forward each port with its own kubectl, and return all of them, or the first failure.

    This is for ports that may be closed: a connection to a closed port ends kubectl with all its ports.
    """
    results = await asyncio.gather(*(forward_ports(host, (port,), environment, deadline, stack) for port in ports))
    forwarded: list[tuple[int, str, int]] = []
    for result in results:
        if isinstance(result, Missing):
            return result
        forwarded += result
    return forwarded


async def forward_ports(
    host: ContainerHost,
    ports: Sequence[int],
    environment: Mapping[str, str],
    deadline: Deadline,
    stack: contextlib.AsyncExitStack,
) -> _ForwardedPorts | Missing:
    """Start ``kubectl port-forward``, which runs until the ``stack`` ends, and wait until it has opened all ports.

    Return each port as (port in the pod, local host, local port), or the reason why kubectl failed.
    """
    program = shutil.which("kubectl", path=environment.get("PATH")) or "kubectl"
    port_specs = (f":{port}" for port in ports)  # kubectl chooses a free local port for each
    command = (program, "port-forward", "-n", host.namespace, f"--address={_LOOPBACK}", f"pod/{host.host}", *port_specs)
    process = await stack.enter_async_context(child_process(command, environment, stderr=asyncio.subprocess.PIPE))
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(deadline.remaining):
            forwarded = await _read_forwarded_ports(process.stdout, len(ports))
            if len(forwarded) == len(ports):
                return forwarded
            error_output = await process.stderr.read(16_384) if process.stderr is not None else b""
            errors = error_output.decode("utf-8", "replace")
            why = f"kubectl port-forward failed: {harmless_line(errors)}"
            return missing_permission(host.url, errors) or Missing.of(Reason.NO_CONNECTION, host.url, why)
    return Missing.of(Reason.TIMED_OUT, host.url, "during kubectl port-forward")


async def _read_forwarded_ports(output: asyncio.StreamReader | None, count: int) -> _ForwardedPorts:
    """Read the output of kubectl until it has announced ``count`` ports, or has ended."""
    forwarded: list[tuple[int, str, int]] = []
    while output is not None and len(forwarded) < count:
        line = await output.readline()
        if not line:
            break
        if match := _FORWARDING.match(line):
            local_port, pod_port = map(int, match.groups())
            forwarded.append((pod_port, _LOOPBACK, local_port))
    return forwarded
