"""The logins of a probe: where each node and each public address is, and whose fault a failure is."""

from __future__ import annotations

import asyncio
import contextlib
import ssl
import time
from collections.abc import Mapping, Sequence
from typing import Final

from msgspec.structs import replace

from symphony_doctor.changes.nodes.shell import NodeShell
from symphony_doctor.diagnosis.probe.client import Client, StepError, is_limit_of_user
from symphony_doctor.formats.nats.addresses import route_address
from symphony_doctor.model.client_path import ClientEndpoint, PathSource, Protocol, Stage
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.evidence import EvidenceState, Missing, Reason, Seen
from symphony_doctor.model.names import format_address
from symphony_doctor.model.probe import ProbeClient, ProbeStep
from symphony_doctor.model.server import Greeting
from symphony_doctor.sources.channel import Channel, PathError
from symphony_doctor.sources.client_paths import is_valid_everywhere, public_context
from symphony_doctor.sources.deadline import Deadline
from symphony_doctor.sources.discovery.container import AddressMap
from symphony_doctor.sources.host.proxy_processes import served_here
from symphony_doctor.sources.kubernetes.port_forward import forward_ports
from symphony_doctor.sources.nats.credentials import Credentials, Tls
from symphony_doctor.sources.nats.finder import timeout_for_guess
from symphony_doctor.sources.nats.info import greet
from symphony_doctor.sources.nats.tenants import may_reach_limit, wait_for_logout
from symphony_doctor.sources.observation import Address
from symphony_doctor.sources.path_targets import ClientTarget, find_targets
from symphony_doctor.sources.remote.container_host import ContainerHost
from symphony_doctor.sources.tls_context import UNKNOWN_ISSUER

_NAME_MISMATCH_CODES: Final = frozenset({62, 64})
_MAX_ADVERTISED: Final = 64


def public_addresses(cluster: Cluster, urls: Sequence[ClientEndpoint]) -> list[ClientTarget]:
    """Return the public NATS and WebSocket addresses that a diagnosis tries."""
    balancers = cluster.load_balancers.value if isinstance(cluster.load_balancers, Seen) else ()
    targets = find_targets(cluster, urls, AddressMap(), served_here(balancers))
    return [
        target
        for target in targets
        if target.source not in {PathSource.NODE, PathSource.ADVERTISED}
        and target.endpoint.protocol is not Protocol.HTTP
    ]


async def further_servers(cluster: Cluster, urls: Sequence[ClientEndpoint], tls: Tls, seconds: float) -> list[Address]:
    """Return an address of each server of the cluster that the greetings advertise, and the diagnosis has not found.

    This is for an API key, which cannot ask for the other servers. Nothing is searched if routes or a nats.config were
    read. If no node is known at all, the search starts from the greetings at the NATS addresses in ``urls``.
    """
    if any(isinstance(node.routes, Seen) or isinstance(node.nats_config, Seen) for node in cluster.nodes):
        return []
    first_greetings = await _first_greetings(cluster, urls, tls, seconds)
    # the advertised addresses that belong to no known node. They are only guesses, and so get a short timeout
    hosts_and_ports = map(route_address, _unassigned_urls(cluster, first_greetings))
    advertised = [Address(*host_and_port) for host_and_port in hosts_and_ports if host_and_port is not None]
    further_greetings = await _read_greetings(advertised[:_MAX_ADVERTISED], tls, timeout_for_guess(seconds))
    return _addresses_of_new_servers(cluster, further_greetings, {greeting.cluster for greeting in first_greetings})


async def _first_greetings(
    cluster: Cluster, urls: Sequence[ClientEndpoint], tls: Tls, seconds: float
) -> list[Greeting]:
    """Return the greetings of the known nodes. If no node is known, read those at the NATS addresses in ``urls``."""
    if cluster.nodes:
        return _node_greetings(cluster)
    given_addresses = [Address(url.host, url.port) for url in urls if url.protocol is Protocol.NATS]
    return list((await _read_greetings(given_addresses, tls, seconds)).values())


def _addresses_of_new_servers(
    cluster: Cluster, greetings: dict[Address, Greeting], cluster_names: set[str | None]
) -> list[Address]:
    """Return one address for each server in ``greetings`` that has one of ``cluster_names``, and is not a node yet."""
    found_ids = _node_names_by_server_id(cluster)
    addresses_by_id = {
        greeting.server_id: address
        for address, greeting in greetings.items()
        if greeting.cluster in cluster_names and greeting.server_id not in found_ids
    }
    return list(addresses_by_id.values())


async def _read_greetings(addresses: Sequence[Address], tls: Tls, seconds: float) -> dict[Address, Greeting]:
    """Read the greetings of all addresses concurrently, and return those that arrive within ``seconds``."""
    client_certificate = (tls.certificate, tls.key) if tls.certificate else None
    deadline = Deadline.after(seconds)
    ports = await asyncio.gather(
        *(greet(address.host, address.port, deadline, client_certificate) for address in addresses)
    )
    return {
        address: port.greeting.value
        for address, port in zip(addresses, ports, strict=True)
        if isinstance(port.greeting, Seen)
    }


def _node_greetings(cluster: Cluster) -> list[Greeting]:
    return [node.greeting.value for node in cluster.nodes if isinstance(node.greeting, Seen)]


def _unassigned_urls(cluster: Cluster, greetings: Sequence[Greeting]) -> list[str]:
    """Return the client addresses that ``greetings`` advertise, and that are not known to be a node's, sorted."""
    urls: set[str] = set()
    for greeting in greetings:
        urls.update(greeting.connect_urls)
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
        """Prepare the logins of ``user``, each of which may take ``seconds``.

        ``pods`` has the nodes that are reached through a forwarded port, by name. ``stack`` closes these ports and
        all connections at the end.
        """
        self._cluster = cluster
        self._user = user
        self._tls = tls
        self._pods = pods
        self._seconds = seconds
        self._stack = stack
        self._node_names_by_id = _node_names_by_server_id(cluster)
        self.may_reach_limit = may_reach_limit(user, (account.token for account in cluster.accounts))
        """simultaneous logins could exceed the account's limit of connections"""

    async def to_node(self, node: Node) -> tuple[ProbeClient, Client | None]:
        """Log in to a node, and return the result with the client, or with ``None`` after a failure.

        The node's own address is tried first. If it is unknown or leads to another server, the addresses that the
        servers advertise to their clients are tried. Only a failure at the node's own address is reported.
        """
        known_failure = _failure_from_diagnosis(node)
        if known_failure is not None:
            return ProbeClient(node.name, login=known_failure), None

        await wait_for_logout(self._user)
        # this result stands if the node has no address of its own, and no advertised one leads to it
        failed_login = ProbeStep(
            failure=Missing.of(Reason.NO_CONNECTION, detail="its client address is unknown; use --server")
        )
        addresses = _unassigned_urls(self._cluster, _node_greetings(self._cluster))
        if node.client_url is not None:
            addresses.insert(0, node.client_url)
        deadline = Deadline.after(self._seconds)
        for address in addresses:
            try:
                channel, connect_seconds = await self._open_node(node, address, deadline)
            except StepError as error:
                if address != node.client_url:
                    continue  # an advertised address is only a guess
                failed_login = error.step
                leads_elsewhere = error.failure.reason is Reason.WRONG_KIND
                if not leads_elsewhere:
                    break
            else:
                return await self._log_in(ProbeClient(node.name, node=node.name), channel, connect_seconds)
        return ProbeClient(node.name, login=failed_login), None

    async def to_public(self, target: ClientTarget) -> tuple[ProbeClient, Client | None]:
        """Log in at a public address, which can lead to any node. Return the result, and the client or ``None``.

        An address from a proxy's configuration gets the credentials only if its greeting is from a known node.
        """
        result = ProbeClient(target.endpoint.url, is_public=True)
        # the blocker is a known reason why this address cannot be tested from here
        if target.blocker is not None:
            return replace(result, login=ProbeStep(failure=target.blocker)), None
        await wait_for_logout(self._user)
        origin = target.page.origin if target.page is not None else None
        channel = Channel(target.endpoint, public_context(self._tls), origin, target.address)
        self._stack.callback(channel.close)
        began = time.perf_counter()
        try:
            await channel.open(Deadline.after(self._seconds))
        except PathError as error:
            return replace(result, login=_public_connection_failure(error, target)), None

        node_name = self._node_names_by_id.get(channel.info.server_id, "") if channel.info is not None else ""
        if not node_name and target.source is PathSource.PROXY_FILE:
            foreign = Missing.of(Reason.WRONG_KIND, result.name, "not known to lead to a node")
            return replace(result, login=ProbeStep(failure=foreign)), None
        connect_seconds = time.perf_counter() - began
        result, client = await self._log_in(replace(result, node=node_name), channel, connect_seconds)
        failure = result.login.failure
        is_rejected = failure is not None and failure.reason is Reason.CREDENTIALS_REFUSED
        if is_rejected and not is_valid_everywhere(self._user):
            # the user is restricted, so this rejection need not be a fault of the cluster
            return replace(result, login=ProbeStep(failure=failure, is_fault=False)), None
        return result, client

    async def _open_node(self, node: Node, address: str, deadline: Deadline) -> tuple[Channel, float]:
        """Connect to an address, and return the channel and the seconds until its greeting. No credentials are sent.

        A node in a pod is reached through a forwarded port. Raises ``StepError`` if the connection fails, or if the
        greeting is not from this node.
        """
        host_and_port = route_address(address)
        if host_and_port is None:
            raise StepError(Missing.of(Reason.INVALID_HOST, address), is_fault=False)
        host, port = host_and_port
        tls = self._tls
        pod = self._pods.get(node.name)
        if pod is not None and isinstance(pod.place.host, ContainerHost):
            forwarded = await forward_ports(pod.place.host, (port,), pod.environment, deadline, self._stack)
            if isinstance(forwarded, Missing):
                raise StepError(forwarded, is_fault=False)
            _, host, port = forwarded[0]
            tls = replace(tls, forwarded=frozenset({format_address(host, port)}))
        channel = Channel(ClientEndpoint(Protocol.NATS, host, port), tls.context(format_address(host, port)))
        self._stack.callback(channel.close)
        began = time.perf_counter()
        try:
            await channel.open(deadline)
        except PathError as error:
            step = _connection_failure(error, is_public=False)
            raise StepError(error.missing, is_fault=step.is_fault) from None
        if not self._leads_to_node(channel, address, node):
            channel.close()
            other = Missing.of(Reason.WRONG_KIND, address, "the address of several servers; use --server for each node")
            raise StepError(other, is_fault=False)
        return channel, time.perf_counter() - began

    def _leads_to_node(self, channel: Channel, address: str, node: Node) -> bool:
        """Tell whether the greeting at an address is from a node's server."""
        info = channel.info
        if info is None:
            return False
        # a restart changes the id, but only the node's own address is trusted with its name alone
        has_name_at_own_address = address == node.client_url and info.server_name == node.peer_name
        return has_name_at_own_address or self._node_names_by_id.get(info.server_id) == node.name

    async def _log_in(
        self, result: ProbeClient, channel: Channel, connect_seconds: float
    ) -> tuple[ProbeClient, Client | None]:
        """Log in on an open channel. Return ``result`` with the outcome, and the client or ``None`` after a failure.

        The reported time is ``connect_seconds`` plus that of the login itself.
        """
        began = time.perf_counter()
        try:
            await channel.log_in(self._user, Deadline.after(self._seconds), headers=True, no_responders=True)
        except PathError as error:
            return replace(result, login=self._login_failure(error, channel.endpoint)), None
        login_seconds = time.perf_counter() - began
        client = Client(channel, self._user, self._seconds)
        self._stack.push_async_callback(client.close)
        try:
            await client.start()
        except StepError as error:
            return replace(result, login=error.step), None
        return replace(result, login=ProbeStep(connect_seconds + login_seconds)), client

    def _login_failure(self, error: PathError, endpoint: ClientEndpoint) -> ProbeStep:
        """Return a failed login. It is the cluster's fault, unless the user's limits or the doctor's TLS cause it."""
        message = error.missing.detail.lower()
        if "authorization" in message or "authentication" in message:
            reason = Reason.CREDENTIALS_REFUSED if self._user.made is None else Reason.IDENTITY_REFUSED
            return ProbeStep(failure=Missing.of(reason, endpoint.url, name=self._user.label), is_fault=True)
        # TLS 1.3 reports a missing client certificate only now
        is_caused_by_client = is_limit_of_user(message) or isinstance(error.__cause__, ssl.SSLError)
        return ProbeStep(failure=error.missing, is_fault=not is_caused_by_client)


def _failure_from_diagnosis(node: Node) -> ProbeStep | None:
    """Return a failed login if the diagnosis has found a node down or could not connect to it; otherwise ``None``.

    The diagnosis has just waited for that address, so a login would only wait for it again. The failure is a fault of
    the cluster if the node is down, or if it accepts connections and does not respond.
    """
    greeting_failure = None
    if isinstance(node.greeting, Missing) and node.greeting.state is not EvidenceState.NOT_ASKED:
        greeting_failure = node.greeting
    if node.is_down:
        down = Missing.of(Reason.SERVER_DOWN, detail=node.running.get().how)
        # if the address of the node was tried, the failure there is more precise than "down"
        failure = greeting_failure if greeting_failure and node.client_url else down
        return ProbeStep(failure=failure, is_fault=True)
    if greeting_failure is None:
        return None
    return ProbeStep(failure=greeting_failure, is_fault=greeting_failure.reason is Reason.NO_RESPONSE)


def _node_names_by_server_id(cluster: Cluster) -> dict[str, str]:
    """Return the name of the node for each server id that the diagnosis has seen."""
    names = {}
    for node in cluster.nodes:
        for evidence in (node.greeting, node.server, node.ping):
            if isinstance(evidence, Seen):
                names[evidence.value.server_id] = node.name
    return names


def _public_connection_failure(error: PathError, target: ClientTarget) -> ProbeStep:
    """Return a failed connection to a public address. It is no fault if a guessed address has no WebSocket."""
    is_wrong_guess = target.source is PathSource.USUAL and error.stage is Stage.UPGRADE
    if is_wrong_guess:
        detail = f"{error.missing.detail}. If the WebSocket has another address, add it with --url"
        return ProbeStep(failure=replace(error.missing, detail=detail))
    return _connection_failure(error, is_public=True)


def _connection_failure(error: PathError, *, is_public: bool) -> ProbeStep:
    """Return a failure before the login. It is a fault of the cluster only if it does not depend on this machine.

    ``is_public`` is true for an address that is published for clients, and false for the address of a single node.
    """
    cause = error.__cause__
    if error.stage in {Stage.NAME, Stage.TCP}:
        # names and firewalls can differ here; only a public address that refuses does so for all clients
        is_fault = is_public and error.missing.reason is Reason.REFUSED
    elif isinstance(cause, ssl.SSLCertVerificationError) and cause.verify_code in UNKNOWN_ISSUER:
        # clients may trust a CA that this machine does not
        return ProbeStep(failure=replace(error.missing, detail=f"{error.missing.detail}; use --tlsca FILE"))
    elif isinstance(cause, ssl.SSLCertVerificationError):
        # clients may know a node by another name than the doctor does
        is_fault = is_public or cause.verify_code not in _NAME_MISMATCH_CODES
    else:
        lacks_client_certificate = "CERTIFICATE_REQUIRED" in (getattr(cause, "reason", None) or "")
        is_fault = not lacks_client_certificate
    return ProbeStep(failure=error.missing, is_fault=is_fault)
