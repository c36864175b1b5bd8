"""Forwarding of pod ports to loopback with ``kubectl port-forward``, for the duration of the network queries."""

from __future__ import annotations

import asyncio
import contextlib
import re
import shutil
import socket
from collections.abc import Mapping, Sequence
from itertools import chain
from typing import Final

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
from symphony_doctor.sources.reading import Reading
from symphony_doctor.sources.remote.container_host import ContainerHost, harmless_line, missing_permission
from symphony_doctor.sources.request import Request

_FORWARDING: Final = re.compile(rb"Forwarding from 127\.0\.0\.1:(\d+) -> (\d+)")
_ADDRESS: Final = re.compile(r"127\.0\.0\.1:\d{1,5}\b")
_MAX_PORTS: Final = 16
_LOOPBACK: Final = "127.0.0.1"


async def query_pods(
    request: Request,
    files: Sequence[NodeFiles],
    nodes: Sequence[NodeDirectory],
    hosts: NodeHosts,
    reading: Reading,
    signers: Signers,
) -> list[Observation]:
    """Query all servers, and reach those in pods through forwarded ports.

    The observations contain the in-cluster addresses of the pods, not the temporary ones on loopback.
    """
    pods = [each for each in nodes if isinstance(each.host, ContainerHost) and each.host.is_pod]
    configured = {each.directory: _configured_ports(each) for each in files}
    states = {each.directory: each.pod.value for each in files if isinstance(each.pod, Seen)}
    await read_certificates(pods, files, hosts, request.seconds)
    async with contextlib.AsyncExitStack() as stack:
        deadline = Deadline.after(request.seconds)
        forwarded = await asyncio.gather(
            *(
                _forward(
                    each,
                    configured[each.place],
                    hosts,
                    request.environment,
                    deadline,
                    stack,
                    pod=states.get(each.place),
                )
                for each in pods
            )
        )
        containers = {each.place: each.container for each in nodes}
        names: dict[str, str] = {}
        unreachable: list[Observation] = []
        for node, opened in zip(pods, forwarded, strict=True):
            container = node.container or Container()
            name = min((each for each in container.names if "." in each), key=len, default=node.place)
            if isinstance(opened, Missing):
                unreachable.append(ServerAnswers(format_address(name, DEFAULT_CLIENT_PORT), node.place, opened))
            else:
                # a pod without files should have the ports of the others
                expected = configured[node.place] or set(chain.from_iterable(configured.values()))
                closed = expected - {inside for inside, _, _ in opened}
                ports = (*opened, *((each, _LOOPBACK, _refusing_port(stack)) for each in sorted(closed)))
                containers[node.place] = replace(container, ports=ports)
                names |= {format_address(_LOOPBACK, here): format_address(name, inside) for inside, _, here in ports}
        through = replace(request, tls=replace(request.tls, forwarded=frozenset(names)))
        outside = address_map_of(containers.items(), hosts.addresses)
        seen = await query_network(through, files, outside, reading, signers)

    def with_names(text: str) -> str:
        return _ADDRESS.sub(lambda found: names.get(found[0], found[0]), text)

    return [*with_texts(tuple(seen), with_names), *unreachable]


def _configured_ports(files: NodeFiles) -> set[int]:
    """Return the ports on which a node should listen."""
    symphony = files.symphony_config.value if isinstance(files.symphony_config, Seen) else None
    found = {symphony.ui_port or DEFAULT_UI_PORT} if symphony is not None else set[int]()
    if isinstance(files.nats_config, Seen):
        config = files.nats_config.value
        listeners = (config.client, config.websocket, config.cluster.listen if config.cluster is not None else None)
        found |= {each.port for each in listeners if each is not None and each.port > 0}
    return found


def _refusing_port(stack: contextlib.AsyncExitStack) -> int:
    """Return a port on loopback that refuses connections, as the port of a pod does on which nothing listens.

    It is bound and does not listen, so no other program can take it.
    """
    closed = stack.enter_context(socket.socket())
    closed.bind((_LOOPBACK, 0))
    return int(closed.getsockname()[1])


async def _forward(
    node: NodeDirectory,
    configured: set[int],
    hosts: NodeHosts,
    environment: Mapping[str, str],
    deadline: Deadline,
    stack: contextlib.AsyncExitStack,
    *,
    pod: Pod | None,
) -> Sequence[tuple[int, str, int]] | Missing:
    """Forward the ports of one pod, and return them as ``Container.ports``."""
    host = node.host
    if not isinstance(host, ContainerHost):
        return ()
    try:
        listening = await hosts.remote(node, host).listening_ports(deadline)
    except UnreachedError as error:
        if pod is not None and pod.waiting:
            # nothing listens in a container that does not run
            return () if configured else Missing.of(Reason.NO_CONNECTION, f"pod {pod.name}", pod.waiting)
        if pod is None or not configured:
            return error.missing
        # a connection to a closed port ends kubectl with all its ports, and only a shell can list the open ones
        each_alone = (forward_ports(host, (port,), environment, deadline, stack) for port in sorted(configured))
        results = await asyncio.gather(*each_alone)
        opened = [port for each in results if not isinstance(each, Missing) for port in each]
        return next((each for each in results if isinstance(each, Missing)), opened)
    except TimeoutError:
        return Missing.of(Reason.TIMED_OUT, node.place, "while reading the open ports")
    # with hostNetwork, all ports of the machine are listed
    ports = sorted(listening, key=lambda port: (port not in configured, port))[:_MAX_PORTS]
    return await forward_ports(host, ports, environment, deadline, stack) if ports else ()


async def forward_ports(
    host: ContainerHost,
    ports: Sequence[int],
    environment: Mapping[str, str],
    deadline: Deadline,
    stack: contextlib.AsyncExitStack,
) -> Sequence[tuple[int, str, int]] | Missing:
    """Forward ports of a pod until the stack ends; return each as (port in the pod, host here, port here)."""
    program = shutil.which("kubectl", path=environment.get("PATH")) or "kubectl"
    wanted = (f":{port}" for port in ports)
    command = (program, "port-forward", "-n", host.namespace, f"--address={_LOOPBACK}", f"pod/{host.host}", *wanted)
    process = await stack.enter_async_context(child_process(command, environment, stderr=asyncio.subprocess.PIPE))
    found: list[tuple[int, str, int]] = []
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(deadline.remaining):
            while len(found) < len(ports) and process.stdout is not None and (line := await process.stdout.readline()):
                if match := _FORWARDING.match(line):
                    found.append((int(match[2]), _LOOPBACK, int(match[1])))
            if len(found) == len(ports):
                return found
            errors = (await process.stderr.read(16_384) if process.stderr is not None else b"").decode(
                "utf-8", "replace"
            )
            why = f"kubectl port-forward failed: {harmless_line(errors)}"
            return missing_permission(host.url, errors) or Missing.of(Reason.NO_CONNECTION, host.url, why)
    return Missing.of(Reason.TIMED_OUT, host.url, "during kubectl port-forward")
