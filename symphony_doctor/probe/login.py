"""The logins of a probe: where each node and each public address is, and whose fault a failure is."""

from __future__ import annotations

import asyncio
import contextlib
import ssl
import time
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from msgspec.structs import replace

from symphony_doctor.formats.nats.addresses import route_address
from symphony_doctor.model.client_path import Endpoint, PathSource, Protocol, Stage
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.evidence import Missing, Reason, Seen, State
from symphony_doctor.model.names import format_address
from symphony_doctor.model.probe import ProbeClient, ProbeStep
from symphony_doctor.model.server import Greeting
from symphony_doctor.operations.shell import NodeShell
from symphony_doctor.probe.client import Client, StepError, is_limit_of_user
from symphony_doctor.sources.channel import Channel, PathError
from symphony_doctor.sources.client_paths import is_valid_everywhere, public_context
from symphony_doctor.sources.deadline import Deadline
from symphony_doctor.sources.discovery.container import AddressMap
from symphony_doctor.sources.host.proxy_processes import served_here
from symphony_doctor.sources.kubernetes.port_forward import forward_ports
from symphony_doctor.sources.nats.connection import wait_for_turn
from symphony_doctor.sources.nats.credentials import Credentials, Tls
from symphony_doctor.sources.nats.finder import brief
from symphony_doctor.sources.nats.info import greet
from symphony_doctor.sources.observation import Address
from symphony_doctor.sources.path_targets import Target, find_targets
from symphony_doctor.sources.remote.container_host import ContainerHost
from symphony_doctor.sources.tls_context import UNKNOWN_ISSUER

_WRONG_NAME: Final = frozenset({62, 64})
_MAX_ADVERTISED: Final = 64


def public_addresses(cluster: Cluster, urls: Sequence[Endpoint]) -> list[Target]:
    """Return the public NATS and WebSocket addresses that a diagnosis tries."""
    balancers = cluster.load_balancers.value if isinstance(cluster.load_balancers, Seen) else ()
    return [
        each
        for each in find_targets(cluster, urls, AddressMap(), served_here(balancers))
        if each.source not in {PathSource.NODE, PathSource.ADVERTISED} and each.endpoint.protocol is not Protocol.HTTP
    ]


async def further_servers(cluster: Cluster, urls: Sequence[Endpoint], tls: Tls, seconds: float) -> list[Address]:
    """Return an address of each server that the greetings advertise and the diagnosis has not found.

    An API key cannot ask for the other servers.
    """
    if any(isinstance(each, Seen) for node in cluster.nodes for each in (node.routes, node.nats_config)):
        return []

    async def greetings(addresses: Sequence[Address], within: float) -> dict[Address, Greeting]:
        own = (tls.certificate, tls.key) if tls.certificate else None
        deadline = Deadline.after(within)
        answers = await asyncio.gather(*(greet(each.host, each.port, deadline, own) for each in addresses))
        found = zip(addresses, (each.greeting for each in answers), strict=True)
        return {address: each.value for address, each in found if isinstance(each, Seen)}

    first = [node.greeting.value for node in cluster.nodes if isinstance(node.greeting, Seen)]
    if not cluster.nodes:
        public = await greetings(
            [Address(each.host, each.port) for each in urls if each.protocol is Protocol.NATS], seconds
        )
        first = list(public.values())
    advertised = {url for each in first for url in each.connect_urls} - {node.client_url for node in cluster.nodes}
    places = [Address(*place) for each in sorted(advertised) if (place := route_address(each)) is not None]
    others = await greetings(places[:_MAX_ADVERTISED], brief(seconds))
    known = {server for node in cluster.nodes for server in _server_ids(node)}
    names = {each.cluster for each in first}
    by_server = {each.server_id: address for address, each in others.items() if each.cluster in names}
    return [address for server, address in by_server.items() if server not in known]


def _advertised(cluster: Cluster) -> list[str]:
    """Return the addresses in the servers' greetings that are not known to be a node's."""
    greetings = [node.greeting.value for node in cluster.nodes if isinstance(node.greeting, Seen)]
    urls = {url for each in greetings for url in each.connect_urls}
    return sorted(urls - {node.client_url for node in cluster.nodes})


class Logins:
    """Logs one user in. ``stack`` closes all connections. ``pods`` are the nodes that need port forwarding."""

    def __init__(
        self,
        cluster: Cluster,
        user: Credentials,
        tls: Tls,
        pods: Mapping[str, NodeShell],
        seconds: float,
        stack: contextlib.AsyncExitStack,
    ) -> None:
        self._cluster = cluster
        self._user = user
        self._tls = tls
        self._pods = pods
        self._seconds = seconds
        self._stack = stack
        self._nodes = {server: node.name for node in cluster.nodes for server in _server_ids(node)}

    async def to_node(self, node: Node) -> tuple[ProbeClient, Client | None]:
        """Log in to a node: at its own address, else at one that the servers give to their clients."""
        failures: list[ProbeStep] = []
        if isinstance(node.greeting, Missing) and node.greeting.state is not State.NOT_ASKED:
            # the diagnosis has just waited for this address
            failures.append(ProbeStep(failure=node.greeting, is_fault=node.greeting.reason is Reason.NO_RESPONSE))
        own = [node.client_url] if node.client_url is not None and not failures else []
        deadline = Deadline.after(self._seconds)
        for address in () if node.is_down or failures else (*own, *_advertised(self._cluster)):
            try:
                channel, seconds = await self._open_node(node, address, deadline)
            except StepError as error:
                if address not in own:
                    continue
                failures.append(error.step)
                if error.step.failure is None or error.step.failure.reason is not Reason.WRONG_KIND:
                    break
            else:
                return await self._log_in(ProbeClient(node.name, node=node.name), channel, seconds)
        unknown = Missing.of(Reason.NO_CONNECTION, detail="its client address is unknown; use --server")
        step = failures[0] if failures else ProbeStep(failure=unknown)
        if node.is_down:
            down = Missing.of(Reason.SERVER_DOWN, detail=node.running.get().how)
            step = ProbeStep(failure=step.failure if failures and node.client_url else down, is_fault=True)
        return ProbeClient(node.name, login=step), None

    async def to_public(self, target: Target) -> tuple[ProbeClient, Client | None]:
        """Log in at a public address, which can lead to any node."""
        result = ProbeClient(target.endpoint.url, is_public=True)
        if target.obstacle is not None:
            return replace(result, login=ProbeStep(failure=target.obstacle)), None
        origin = target.page.origin if target.page is not None else None
        channel = Channel(target.endpoint, public_context(self._tls), origin, target.address)
        self._stack.callback(channel.close)
        began = time.perf_counter()
        try:
            await channel.open(Deadline.after(self._seconds))
        except PathError as error:
            step = _failure(error, is_public=True)
            if target.source is PathSource.USUAL and error.stage is Stage.UPGRADE:
                why = f"{error.missing.detail}. If the WebSocket has another address, add it with --url"
                step = ProbeStep(failure=replace(error.missing, detail=why))
            return replace(result, login=step), None
        reached = self._nodes.get(channel.info.server_id, "") if channel.info is not None else ""
        if not reached and target.source is PathSource.PROXY_FILE:
            # nobody gave this address, so it gets credentials only if it leads to a node
            foreign = Missing.of(Reason.WRONG_KIND, result.name, "not known to lead to a node")
            return replace(result, login=ProbeStep(failure=foreign)), None
        result, client = await self._log_in(replace(result, node=reached), channel, time.perf_counter() - began)
        failure = result.login.failure
        if failure and failure.reason is Reason.CREDENTIALS_REFUSED and not is_valid_everywhere(self._user):
            return replace(result, login=ProbeStep(failure=failure)), None
        return result, client

    async def _open_node(self, node: Node, address: str, deadline: Deadline) -> tuple[Channel, float]:
        """Return a connection that the node has greeted, and the seconds until then. Raises ``StepError``."""
        place = route_address(address)
        tls = self._tls
        if place is None:
            raise StepError(Missing.of(Reason.INVALID_HOST, address), is_fault=False)
        pod = self._pods.get(node.name)
        if pod is not None and isinstance(pod.place.host, ContainerHost):
            ports = await forward_ports(pod.place.host, (place[1],), pod.environment, deadline, self._stack)
            if isinstance(ports, Missing):
                raise StepError(ports, is_fault=False)
            place = ports[0][1:]
            tls = replace(tls, forwarded=frozenset({format_address(*place)}))
        channel = Channel(Endpoint(Protocol.NATS, *place), tls.context(format_address(*place)))
        self._stack.callback(channel.close)
        began = time.perf_counter()
        try:
            await channel.open(deadline)
        except PathError as error:
            step = _failure(error, is_public=False)
            raise StepError(error.missing, is_fault=step.is_fault) from None
        info = channel.info
        # a restart changes the id, but only the node's own address is trusted with its name alone
        is_named = info is not None and address == node.client_url and info.server_name == node.peer_name
        if info is None or not (is_named or self._nodes.get(info.server_id) == node.name):
            channel.close()
            other = Missing.of(Reason.WRONG_KIND, address, "the address of several servers; use --server for each node")
            raise StepError(other, is_fault=False)
        return channel, time.perf_counter() - began

    async def _log_in(self, result: ProbeClient, channel: Channel, seconds: float) -> tuple[ProbeClient, Client | None]:
        await wait_for_turn(self._user)
        began = time.perf_counter()
        try:
            await channel.log_in(self._user, Deadline.after(self._seconds), headers=True, no_responders=True)
        except PathError as error:
            return replace(result, login=self._refusal(error, channel.endpoint)), None
        seconds += time.perf_counter() - began
        client = Client(channel, self._user, self._seconds)
        self._stack.push_async_callback(client.close)
        try:
            await client.start()
        except StepError as error:
            return replace(result, login=error.step), None
        return replace(result, login=ProbeStep(seconds)), client

    def _refusal(self, error: PathError, endpoint: Endpoint) -> ProbeStep:
        words = error.missing.detail.lower()
        if "authorization" in words or "authentication" in words:
            reason = Reason.CREDENTIALS_REFUSED if self._user.made is None else Reason.IDENTITY_REFUSED
            return ProbeStep(failure=Missing.of(reason, endpoint.url, name=self._user.label), is_fault=True)
        # TLS 1.3 reports a missing client certificate only now
        is_own = is_limit_of_user(words) or isinstance(error.__cause__, ssl.SSLError)
        return ProbeStep(failure=error.missing, is_fault=not is_own)


def _server_ids(node: Node) -> Iterator[str]:
    return (each.value.server_id for each in (node.greeting, node.server, node.ping) if isinstance(each, Seen))


def _failure(error: PathError, *, is_public: bool) -> ProbeStep:
    """Return a failure before the login. It is a fault only if it does not depend on the doctor's machine."""
    cause = error.__cause__
    if error.stage in {Stage.NAME, Stage.TCP}:
        is_fault = is_public and error.missing.reason is Reason.REFUSED
    elif isinstance(cause, ssl.SSLCertVerificationError) and cause.verify_code in UNKNOWN_ISSUER:
        return ProbeStep(failure=replace(error.missing, detail=f"{error.missing.detail}; use --tlsca FILE"))
    elif isinstance(cause, ssl.SSLCertVerificationError):
        # clients may know a node by another name than the doctor does
        is_fault = is_public or cause.verify_code not in _WRONG_NAME
    else:
        is_fault = "CERTIFICATE_REQUIRED" not in (getattr(cause, "reason", None) or "")
    return ProbeStep(failure=error.missing, is_fault=is_fault)
