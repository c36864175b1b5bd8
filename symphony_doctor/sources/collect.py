"""Collection of all evidence: first the files, which contain the addresses, then all network queries concurrently."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial

from msgspec.structs import replace

from symphony_doctor.common.errors import UsageError
from symphony_doctor.formats.endpoints import parse_endpoint
from symphony_doctor.formats.nats.addresses import DEFAULT_CLIENT_PORT, route_address
from symphony_doctor.formats.secrets import find as secret_values
from symphony_doctor.model.client_path import ClientEndpoint
from symphony_doctor.model.evidence import Evidence, Missing, Reason, Seen
from symphony_doctor.model.identity import Located, Token
from symphony_doctor.model.kubernetes import Pod
from symphony_doctor.sources import load_balancer
from symphony_doctor.sources.authorities import with_trust
from symphony_doctor.sources.connecting import current_tunnels
from symphony_doctor.sources.content.verification import with_stored_copies
from symphony_doctor.sources.deadline import Deadline, run_in_thread, use_daemon_threads
from symphony_doctor.sources.discovery.container import address_map_of
from symphony_doctor.sources.files.file_system import FileSystem
from symphony_doctor.sources.files.read_progress import with_read_progress
from symphony_doctor.sources.host.machine import LocalMachine
from symphony_doctor.sources.host.process_pressure import (
    NO_PROCESS,
    ProcessPressure,
    local_pressure,
    remote_pressure,
    unknown_pressure,
)
from symphony_doctor.sources.logs.nodes import with_logs, without_logs
from symphony_doctor.sources.nats.own_users import Signers, find_signers
from symphony_doctor.sources.network import query_network
from symphony_doctor.sources.node import store_state
from symphony_doctor.sources.node.completed import completed, unread_directories, without_unused_data
from symphony_doctor.sources.node.directory import NodeDirectory, NodeReader
from symphony_doctor.sources.node.stream_configs import StreamConfigReader
from symphony_doctor.sources.node_hosts import NodeHosts, node_hosts
from symphony_doctor.sources.observation import (
    Address,
    BackupDirectory,
    GivenCredentials,
    LoadBalancerFile,
    NodeFiles,
    Observation,
    ServerAnswers,
)
from symphony_doctor.sources.pacing import Pacer
from symphony_doctor.sources.reading import QueryContext
from symphony_doctor.sources.remote.container_host import ContainerHost
from symphony_doctor.sources.remote.host import SshHost
from symphony_doctor.sources.request import Request

_NO_POD = Missing.of(Reason.NO_CONTAINER)
_POD_START_SECONDS = 60.0


async def collect(
    request: Request,
    fingerprint: Callable[[str], str],
    hosts: NodeHosts | None = None,
    redact: Callable[[str], str] | None = None,
    learn: Callable[[Iterable[Observation]], None] | None = None,
) -> list[Observation]:
    """Take one sample of a cluster, and return all observations. Evidence that could not be read is ``Missing``.

    The nodes' files are read first, because they contain the addresses and seeds with which the servers are queried.

    ``hosts`` has connections to reuse; without it, they are opened for this call only. ``redact`` masks secrets in
    logs, including those read from other files; without it, only text that looks like a secret is masked. ``learn``
    receives the node files before the logs are read, so that their names are not masked as secrets.
    """
    if hosts is None:
        async with node_hosts(request.directories, request.environment) as new_hosts:
            return await collect(request, fingerprint, new_hosts, redact, learn)
    # a new sample must not see cached files; the connections stay
    hosts.forget()
    # a name lookup that hangs must not keep the program from ending
    use_daemon_threads()
    mask = redact or partial(secret_values.mask, fingerprint=fingerprint)
    collector = _Collector(request, hosts, fingerprint, mask)
    # this does nothing unless the user has asked for debug pods
    await _start_debug_pods(request, collector.nodes, hosts)
    return await collector.collect(learn)


class _Collector:
    """The steps of one sample, with the nodes, decoders and timeouts that they share."""

    def __init__(
        self, request: Request, hosts: NodeHosts, fingerprint: Callable[[str], str], mask: Callable[[str], str]
    ) -> None:
        """Choose the decoders and each node's timeout. ``fingerprint`` replaces a secret; ``mask`` cleans a log."""
        self._request = request
        self._hosts = hosts
        self._fingerprint = fingerprint
        self._mask = mask
        # the decoders of JWTs and of stream configurations keep their caches between samples
        self._read_token, self._read_config = (request.decoders or hosts.decoders).for_next_sample(fingerprint)
        self.nodes = _distinct_nodes(request.directories)
        # unless the user has set a timeout, a cluster with many JWTs gets more time
        count_jwts = self._read_token.count if request.extends_timeout else None
        # the pacer spaces the requests, and sets their deadlines
        self._pacer = Pacer(is_gentle=request.is_gentle, jwts=count_jwts)
        self._timeouts = {node.place: request.seconds_to_read(node) for node in self.nodes}
        self._longest_timeout = max(self._timeouts.values(), default=request.seconds)

    async def collect(self, learn: Callable[[Iterable[Observation]], None] | None) -> list[Observation]:
        """Read the files, logs and processes of the nodes, then query the servers. Return all observations.

        ``learn`` receives the node files before the logs are read, so that their names are not masked as secrets.

        ``files`` has one record for each node. Each step returns these records with further evidence. The order
        matters, because the files name the logs and the addresses, and the servers' responses decide how much of the
        stores must be read.
        """
        request = self._request
        this_machine = LocalMachine()
        # these two run in the background while the files are read
        pressure_deadline = self._pacer.deadline(self._longest_timeout)
        local_pressure_task = asyncio.create_task(_local_pressure(self.nodes, this_machine, pressure_deadline))
        pods_task = asyncio.create_task(_read_pods(self.nodes, request))

        files = await self._read_node_files(this_machine)
        # the files have shown how large the cluster is, and a large one gets more time
        extended_request = replace(request, seconds=self._longest_timeout + self._pacer.extension)
        if learn is not None:
            learn(files)
        await _prepare_tunnels(request, self.nodes, files, self._hosts)
        balancers = await self._read_load_balancers()
        if pods_task.done():
            # this saves asking for the previous log of a pod that has never restarted
            files = _with_pods(files, pods_task.result())
        read_logs = partial(with_logs, extended_request, self.nodes, files, self._hosts, self._mask)
        # ``control.do`` shows the progress, and returns the result of its last argument after an interrupt
        files, given_logs = await request.control.do(
            "logs", "reading", self._longest_timeout, read_logs, partial(without_logs, files)
        )
        files = await self._with_process_pressure(files, local_pressure_task)
        files = _with_pods(files, await pods_task)
        files = await self._with_data_in_use(files, this_machine)
        # The queries go to the ports and names that Symphony sets. The observations keep the files as they are, because
        # the servers' responses can show more.
        config_by_place = {node.directory: node.nats_config for node in files}
        files = completed(files)
        file_systems = {node.place: self._hosts.files(node) for node in self.nodes}
        # add the stores that a log names but nats.config does not, because the streams may be there
        files = await store_state.with_unused_stores(files, file_systems, extended_request.deadline())
        other_inputs: list[Observation] = [*given_logs, *balancers, *_credential_claims(request)]
        other_inputs += await _read_backups(request)

        responses: list[Observation] = []
        if request.network:
            responses = await self._query_cluster(files, balancers, file_systems, extended_request)
            files = await self._with_needed_store_states(files, responses, file_systems, extended_request)
        else:
            # offline, only the stores can show the state of the meta group
            files = await _with_store_states(files, file_systems, extended_request, read_config=None)
        # Verify the message blocks of some streams. This gets the longest timeout of any node, because an expired
        # timeout would end the connection to a slow host.
        verifying_request = replace(request, seconds=self._longest_timeout)
        verified_files = await with_stored_copies(verifying_request, files, responses, self._hosts, self._mask)
        are_replicas_unreported = not request.network or store_state.is_unlisted(responses)
        if are_replicas_unreported and request.read_data and request.verification is None and len(files) > 1:
            from symphony_doctor.sources.content.store_comparison import with_compared_replicas  # noqa: PLC0415 - few runs need it

            verified_files = await with_compared_replicas(verifying_request, verified_files, responses, self._hosts)
        verified_files = [replace(node, nats_config=config_by_place[node.directory]) for node in verified_files]
        # record in each certificate chain which of its signers the doctor trusts
        return with_trust([*verified_files, *other_inputs, *responses], request.tls.authority)

    async def _read_node_files(self, this_machine: LocalMachine) -> list[NodeFiles]:
        """Read the directories of all nodes concurrently. After an interrupt, return the files read so far."""
        return await asyncio.gather(*(self._read_node(node, this_machine) for node in self.nodes))

    async def _with_data_in_use(self, files: list[NodeFiles], this_machine: LocalMachine) -> list[NodeFiles]:
        """Read the store and the accounts again where the logs and processes show that Symphony keeps them."""

        async def read_again(node: NodeDirectory, read: NodeFiles, completed_files: NodeFiles) -> NodeFiles:
            if self._request.read_data and (directories := unread_directories(completed_files, files)):
                again = await self._read_node(node, this_machine, directories)
                instance = read.instance
                if isinstance(instance, Seen) and isinstance(again.instance, Seen):
                    instance = replace(instance, value=replace(instance.value, denied=again.instance.value.denied))
                read = replace(
                    read,
                    account_files=again.account_files,
                    stream_directories=again.stream_directories,
                    store=again.store,
                    instance=instance,
                )
            return without_unused_data(read, completed_files)

        return await asyncio.gather(*map(read_again, self.nodes, files, completed(files)))

    async def _read_node(
        self, node: NodeDirectory, this_machine: LocalMachine, directories: Mapping[str, str] | None = None
    ) -> NodeFiles:
        """Read the configuration of a node and then its store, with separate deadlines, and report the progress."""
        hosts = self._hosts
        # the reader gets functions, so that it looks up the server's variables and its unit or process only when it
        # needs them
        server_environment = partial(hosts.server_environment, node, this_machine, hosts.files(node))
        file_system = with_read_progress(hosts.files(node), node.place, self._request.control.progress)
        find_instance = partial(hosts.instance, node, this_machine)
        reader = NodeReader(
            node,
            self._read_token,
            self._read_config,
            self._fingerprint,
            server_environment,
            file_system,
            find_instance,
            read_data=self._request.read_data,
            directories=directories,
        )
        seconds = self._timeouts[node.place]
        new_deadline = partial(self._pacer.deadline, seconds)
        return await self._request.control.do(
            node.place, "reading files", seconds, lambda: reader.collect(new_deadline(), new_deadline), reader.found
        )

    async def _read_load_balancers(self) -> list[LoadBalancerFile]:
        """Read the load balancer configurations concurrently."""
        request = self._request
        reads = []
        for path in request.load_balancers:
            # a new deadline, because the nodes' files may have taken all of their time
            read = partial(load_balancer.collect, path, self._fingerprint, request.deadline())
            if_interrupted = partial(load_balancer.unread, path)
            reads.append(request.control.do("load balancers", f"reading {path}", request.seconds, read, if_interrupted))
        return await asyncio.gather(*reads)

    async def _with_process_pressure(
        self, files: list[NodeFiles], local_task: asyncio.Task[dict[str, ProcessPressure]]
    ) -> list[NodeFiles]:
        """Add the disk waits, CPU throttling and memory use of each node's server process.

        ``local_task`` is already reading them for the nodes of this machine. Those of other hosts are read here.
        """
        seconds = self._longest_timeout
        read_remote = partial(_remote_pressure, self.nodes, self._hosts, Deadline.after(seconds))
        if_interrupted = partial(_no_remote_pressure, self.nodes)
        remote = await self._request.control.do(
            "hosts", "reading disk waits and limits", seconds, read_remote, if_interrupted
        )
        # merge the local and the remote results; a node in neither has no known process
        pressure_by_place = await local_task | remote
        unknown = unknown_pressure(NO_PROCESS)
        nodes = []
        for node in files:
            pressure = pressure_by_place.get(node.directory, unknown)
            nodes.append(
                replace(node, disk_waits=pressure.disk, cpu_throttling=pressure.cpu, memory_use=pressure.memory)
            )
        return nodes

    async def _query_cluster(
        self,
        files: list[NodeFiles],
        balancers: Sequence[LoadBalancerFile],
        file_systems: Mapping[str, FileSystem],
        extended_request: Request,
    ) -> list[Observation]:
        """Query the servers and their ports, and return the responses.

        If the request allows it, the seeds in the nodes' files are used to make users for the login.
        """
        request = self._request
        signers = Signers()
        if request.uses_seeds:
            signers = await find_signers(files, file_systems, extended_request.deadline())
        # this bundles the decoders, caches and options that all queries of the sample share
        reading = QueryContext(
            token=self._read_token,
            stream_config=self._read_config,
            fingerprint=self._fingerprint,
            record=request.record,
            control=request.control,
            pacer=self._pacer,
            session=request.session,
            earlier=request.earlier,
            profiles=request.profiles,
            account=request.account,
            known_accounts=self._read_token.accounts,
            account_files=_accounts_on_disk(files),
        )
        # ``outline`` joins observations to a preliminary cluster, whose client addresses are then tested
        outline = request.outline
        if outline is not None:
            # the test of the client paths also needs the addresses of the load balancers
            request = replace(request, outline=lambda observations: outline([*balancers, *observations]))
        return await _query_servers(request, files, self.nodes, self._hosts, reading, signers)

    async def _with_needed_store_states(
        self,
        files: list[NodeFiles],
        responses: Sequence[Observation],
        file_systems: Mapping[str, FileSystem],
        extended_request: Request,
    ) -> list[NodeFiles]:
        """Add the state of each node's store, if the request asks for it or the servers' ``responses`` do not suffice.

        If a running server has not listed its streams, their configurations are decoded from the meta group's log.
        """
        lacks_stream_list = store_state.is_unlisted(responses)
        is_needed = lacks_stream_list or self._request.reads_meta_log or store_state.is_needed(files, responses)
        if not is_needed:
            return files
        # without a decoder, the configurations in the log are skipped
        read_config = self._read_config if lacks_stream_list else None
        return await _with_store_states(files, file_systems, extended_request, read_config, responses)


def _with_pods(files: Iterable[NodeFiles], pods: Mapping[str, Evidence[Pod]]) -> list[NodeFiles]:
    return [replace(node, pod=pods.get(node.directory, _NO_POD)) for node in files]


def _accounts_on_disk(files: Iterable[NodeFiles]) -> dict[str, frozenset[str]]:
    """Return the accounts of each node whose resolver has only valid JWTs, by the node's directory."""
    accounts = {}
    for node in files:
        if not isinstance(node.account_files, Seen):
            continue
        jwt_files = node.account_files.value
        if all(isinstance(file.token, Token) for file in jwt_files):
            accounts[node.directory] = frozenset(file.account for file in jwt_files)
    return accounts


async def _query_servers(
    request: Request,
    files: list[NodeFiles],
    nodes: tuple[NodeDirectory, ...],
    hosts: NodeHosts,
    reading: QueryContext,
    signers: Signers,
) -> list[Observation]:
    """Run all network queries: through port forwarding if a node is a Kubernetes pod, else at the nodes' addresses."""
    if any(isinstance(node.host, ContainerHost) and node.host.is_pod for node in nodes):
        from symphony_doctor.sources.kubernetes.port_forward import query_pods  # noqa: PLC0415 - only where there are pods

        return await query_pods(request, files, nodes, hosts, reading, signers)
    address_map = address_map_of(((node.place, node.container) for node in nodes), hosts.addresses)
    return await query_network(request, files, address_map, reading, signers)


async def _start_debug_pods(request: Request, nodes: tuple[NodeDirectory, ...], hosts: NodeHosts) -> None:
    if request.debug_image is not None:
        start = Deadline.after(max(request.seconds, _POD_START_SECONDS))
        starting = partial(hosts.update_debug_pods, nodes, request.debug_image, start)
        await request.control.do("pods", "starting debug pods", start.seconds, starting, lambda _: None)


async def _prepare_tunnels(
    request: Request, nodes: Sequence[NodeDirectory], files: Sequence[NodeFiles], hosts: NodeHosts
) -> None:
    """Prepare SSH tunnels to the ports of the nodes behind SSH, if this command will connect to any port."""
    will_connect = request.network or request.opens_tunnels
    if will_connect and any(isinstance(node.host, SshHost) for node in nodes):
        from symphony_doctor.sources.reached_nodes import prepare_tunnels  # noqa: PLC0415 - only where there are hosts

        preparing = partial(prepare_tunnels, nodes, files, hosts, request.seconds)
        await request.control.do("hosts", "connecting for the ports", request.seconds, preparing, lambda _: None)
        if (tunnels := current_tunnels()) is not None:
            # the JWT of given credentials may allow only the address of this machine
            tunnels.prefers_direct |= bool(request.credentials or request.repair_credentials)


async def _read_pods(nodes: tuple[NodeDirectory, ...], request: Request) -> dict[str, Evidence[Pod]]:
    """Return the state of each node's pod or container, by the place of the node; empty without containers."""
    places = [node.place for node in nodes if node.container is not None or isinstance(node.host, ContainerHost)]
    if not places:
        return {}
    from symphony_doctor.sources.kubernetes.pods import pods_of  # noqa: PLC0415 - only where there are containers

    try:
        reading = partial(pods_of, nodes, request.environment, offline=not request.network)
        return await run_in_thread(reading, request.deadline())
    except TimeoutError:
        return dict.fromkeys(places, Missing.of(Reason.TIMED_OUT, detail="while reading the state of its container"))


async def _local_pressure(
    nodes: tuple[NodeDirectory, ...], here: LocalMachine, deadline: Deadline
) -> dict[str, ProcessPressure]:
    """Return the process statistics of the nodes on this machine, by place; empty after a timeout."""
    if not any(node.host is None for node in nodes):
        return {}
    try:
        return await run_in_thread(partial(local_pressure, nodes, here), deadline)
    except TimeoutError:
        return {}


async def _remote_pressure(
    nodes: tuple[NodeDirectory, ...], hosts: NodeHosts, deadline: Deadline
) -> dict[str, ProcessPressure]:
    """Return the process statistics of remote hosts. They have arrived by now, unless a thread waits for a disk."""
    remote = [node for node in nodes if node.host is not None]
    reports = await asyncio.gather(*(hosts.server_processes(node, deadline) for node in remote))
    return {
        node.place: remote_pressure(report, node, hosts.server_ids.get(node.place, ()))
        for node, report in zip(remote, reports, strict=True)
    }


def _no_remote_pressure(nodes: tuple[NodeDirectory, ...], missing: Missing) -> dict[str, ProcessPressure]:
    """Return unknown process statistics for each remote node, with the reason ``missing``."""
    return {node.place: unknown_pressure(missing) for node in nodes if node.host is not None}


async def _with_store_states(
    files: list[NodeFiles],
    file_systems: Mapping[str, FileSystem],
    request: Request,
    read_config: StreamConfigReader | None,
    responses: Sequence[Observation] = (),
) -> list[NodeFiles]:
    """Add to each node the state of the meta group and the streams, as its store has it on disk.

    ``read_config`` also decodes the stream configurations in the meta group's log. The servers' ``responses`` show
    whether the stores can change during the read. After an interrupt, ``files`` is returned unchanged.
    """
    deadline = request.deadline()
    is_any_server_running = any(
        isinstance(response, ServerAnswers) and isinstance(response.greeting, Seen) for response in responses
    )
    # ``is_stopped`` means that no server reports a meta leader; ``unloaded`` are the streams that a health check misses
    # and that have no leader
    read_states = partial(
        store_state.with_states,
        files,
        file_systems,
        deadline,
        read_config,
        is_stopped=store_state.has_no_leader(responses),
        unloaded=store_state.find_unloaded_streams(responses),
        is_changing=is_any_server_running,
    )
    # this shows the progress, and returns the result of its last argument after an interrupt
    return await request.control.do("stores", "state of the meta group", request.seconds, read_states, lambda _: files)


async def _read_backups(request: Request) -> list[BackupDirectory]:
    if request.backups is None or not request.read_data:
        return []
    from symphony_doctor.sources import backup_directory  # noqa: PLC0415 - only where the inventory names one

    reading = partial(backup_directory.collect, request.backups, Deadline.after(request.seconds))
    return [await request.control.do("backups", "reading manifests", request.seconds, reading, BackupDirectory)]


def _credential_claims(request: Request) -> list[GivenCredentials]:
    users = (request.credentials, *request.further_credentials)
    return [GivenCredentials(Located(user.claims, user.label)) for user in users if user and user.claims]


def _distinct_nodes(directories: Iterable[NodeDirectory]) -> tuple[NodeDirectory, ...]:
    """Remove duplicates of a directory that was specified by several paths. Prefer an entry with a node name."""
    by_identity: dict[str, NodeDirectory] = {}
    for node in directories:
        if node.identity not in by_identity or by_identity[node.identity].name is None:
            by_identity[node.identity] = node
    return tuple(by_identity.values())


def server_address(text: str, option: str = "--server") -> Address:
    """Parse ``nats://host:port`` or ``host:port``. Raises ``UsageError``, which names ``option``."""
    scheme, has_scheme, rest = text.rpartition("://")
    if "@" in rest:
        # do not quote the URL: the part before the @ is secret
        raise UsageError(f"{option}: the URL contains a user. Use --creds or --context for credentials")
    parsed = route_address(rest)
    if parsed is None or (has_scheme and scheme.lower() not in {"nats", "tls"}):
        raise UsageError(
            f"{option}: {text!r} is not a valid address. Expected nats://HOST:PORT or HOST:PORT, with a port from 1 to "
            "65535"
        )
    # look behind the brackets of an IPv6 address; without a port, the parser has filled in that of routes
    has_port = ":" in rest.rpartition("]")[2]
    host, parsed_port = parsed
    port = parsed_port if has_port else DEFAULT_CLIENT_PORT
    if port == 0:
        raise UsageError(f"{option}: {text!r}: expected a port from 1 to 65535")
    return Address(host, port)


def public_address(text: str, option: str = "--url") -> ClientEndpoint:
    """Parse a public address of the cluster. Raises ``UsageError``."""
    endpoint = parse_endpoint(text)
    if endpoint is None:
        # not repeated in the message: there may be a password in it
        raise UsageError(
            f"{option}: expected https://HOST[:PORT], wss://HOST[:PORT]/PATH or nats://HOST:PORT, without a user "
            "or a query"
        )
    return endpoint


def ui_address(text: str, option: str) -> Address:
    """Parse the URL of a UI, ``http://host:port`` or ``host:port``. Raises ``UsageError``, which names ``option``."""
    without_scheme = text.removeprefix("http://")
    host, port = route_address(without_scheme.rstrip("/")) or ("", 0)
    has_user_or_other_scheme = "@" in text or "://" in without_scheme
    if has_user_or_other_scheme or not port:
        # not repeated in the message: there may be a password in it
        raise UsageError(f"{option}: expected http://HOST:PORT or HOST:PORT")
    return Address(host, port)
