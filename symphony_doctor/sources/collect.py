"""Collection of all evidence: first the files, which contain the addresses, then all network queries concurrently."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial

from msgspec.structs import replace

from symphony_doctor.errors import UsageError
from symphony_doctor.formats.endpoints import parse_endpoint
from symphony_doctor.formats.nats.addresses import DEFAULT_CLIENT_PORT, route_address
from symphony_doctor.formats.secrets import find as secret_values
from symphony_doctor.model.client_path import Endpoint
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
from symphony_doctor.sources.node.directory import NodeDirectory, NodeReader
from symphony_doctor.sources.node.stream_configs import StreamConfigReader
from symphony_doctor.sources.node_hosts import NodeHosts, node_hosts
from symphony_doctor.sources.observation import (
    Address,
    BackupDirectory,
    GivenCredentials,
    NodeFiles,
    Observation,
    ServerAnswers,
)
from symphony_doctor.sources.pacing import Pacer
from symphony_doctor.sources.reading import Reading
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
    """Return all observations. Evidence that could not be read is ``Missing``, with its reason.

    ``hosts`` has connections to reuse; without it, they are opened for this call only. ``redact`` masks secrets in
    logs, including those read from other files; without it, only text that looks like a secret is masked. ``learn``
    receives the node files before the logs are read, so that their names are not masked as secrets.
    """
    if hosts is None:
        async with node_hosts(request.directories, request.environment) as own:
            return await collect(request, fingerprint, own, redact, learn)
    hosts.forget()
    use_daemon_threads()
    read_token, read_config = (request.decoders or hosts.decoders).for_next_sample(fingerprint)
    nodes = _distinct(request.directories)
    do = request.control.do
    await _start_debug_pods(request, nodes, hosts)
    pacer = Pacer(is_gentle=request.is_gentle, jwts=read_token.count if request.extends_timeout else None)
    timeouts = {node.place: request.seconds_to_read(node) for node in nodes}
    longest = max(timeouts.values(), default=request.seconds)
    here = LocalMachine()
    waits = asyncio.create_task(_local_pressure(nodes, here, pacer.deadline(longest)))
    describing = asyncio.create_task(_pods(nodes, request))
    readers = [
        NodeReader(
            each,
            read_token,
            read_config,
            fingerprint,
            partial(hosts.server_environment, each, here, hosts.files(each)),
            with_read_progress(hosts.files(each), each.place, request.control.progress),
            partial(hosts.instance, each, here),
            read_data=request.read_data,
        )
        for each in nodes
    ]
    files = await asyncio.gather(
        *(
            # after an interrupt, keep the files read so far
            do(place, "reading files", seconds, partial(_read_node, reader, pacer, seconds), reader.found)
            for reader, (place, seconds) in zip(readers, timeouts.items(), strict=True)
        )
    )
    extended = replace(request, seconds=longest + pacer.extension)
    if learn is not None:
        learn(files)
    await _prepare_tunnels(request, nodes, files, hosts)
    balancers = await asyncio.gather(
        *(
            do(
                "load balancers",
                f"reading {path}",
                request.seconds,
                # the nodes' files may have taken all of their time
                partial(load_balancer.collect, path, fingerprint, request.deadline()),
                partial(load_balancer.unread, path),
            )
            for path in request.load_balancers
        )
    )
    if describing.done():
        # a pod that has never restarted has no previous log
        files = [replace(each, pod=describing.result().get(each.directory, _NO_POD)) for each in files]
    mask = redact or partial(secret_values.mask, fingerprint=fingerprint)
    files, given = await do(
        "logs",
        "reading",
        longest,
        partial(with_logs, extended, nodes, files, hosts, mask),
        partial(without_logs, files),
    )
    there = await do(
        "hosts",
        "reading disk waits and limits",
        longest,
        partial(_remote_pressure, nodes, hosts, Deadline.after(longest)),
        partial(_no_remote_pressure, nodes),
    )
    waiting = await waits | there
    pods = await describing
    unknown = unknown_pressure(NO_PROCESS)
    files = [
        replace(
            each,
            disk_waits=waiting.get(each.directory, unknown).disk,
            cpu_throttling=waiting.get(each.directory, unknown).cpu,
            memory_use=waiting.get(each.directory, unknown).memory,
            pod=pods.get(each.directory, _NO_POD),
        )
        for each in files
    ]
    systems = {each.place: hosts.files(each) for each in nodes}
    files = await store_state.with_unused(files, systems, extended.deadline())
    # a timeout while the messages are verified would end the connection to a slow host
    verifying = replace(request, seconds=longest)
    rest: list[Observation] = [*given, *balancers, *_claims(request), *await _backups(request)]
    if not request.network:
        files = await _with_states(files, systems, extended, None)
        return with_trust([*await with_stored_copies(verifying, files, (), hosts, mask), *rest], request.tls.authority)
    signers = await find_signers(files, systems, extended.deadline()) if request.uses_seeds else Signers()
    reading = Reading(
        read_token,
        read_config,
        fingerprint,
        request.record,
        request.control,
        pacer,
        request.session,
        request.earlier,
        request.profiles,
        request.account,
        read_token.accounts,
        _accounts_on_disk(files),
    )
    if (outline := request.outline) is not None:
        request = replace(request, outline=lambda seen: outline([*balancers, *seen]))
    seen = await _query_servers(request, files, nodes, hosts, reading, signers)
    is_unlisted = store_state.is_unlisted(seen)
    if is_unlisted or request.reads_meta_log or store_state.is_needed(files, seen):
        files = await _with_states(files, systems, extended, read_config if is_unlisted else None, seen)
    every = [*await with_stored_copies(verifying, files, seen, hosts, mask), *rest, *seen]
    return with_trust(every, request.tls.authority)


async def _read_node(reader: NodeReader, pacer: Pacer, seconds: float) -> NodeFiles:
    """Read the configuration of a node and then its store, with separate deadlines."""
    return await reader.collect(pacer.deadline(seconds), partial(pacer.deadline, seconds))


def _accounts_on_disk(files: Iterable[NodeFiles]) -> dict[str, frozenset[str]]:
    """Return the accounts of each node whose resolver has only valid JWTs, by the node's directory."""
    return {
        node.directory: frozenset(file.account for file in node.account_files.value)
        for node in files
        if isinstance(node.account_files, Seen)
        and all(isinstance(file.token, Token) for file in node.account_files.value)
    }


async def _query_servers(
    request: Request,
    files: list[NodeFiles],
    nodes: tuple[NodeDirectory, ...],
    hosts: NodeHosts,
    reading: Reading,
    signers: Signers,
) -> list[Observation]:
    if any(isinstance(node.host, ContainerHost) and node.host.is_pod for node in nodes):
        from symphony_doctor.sources.kubernetes.port_forward import query_pods  # noqa: PLC0415 - only where there are pods

        return await query_pods(request, files, nodes, hosts, reading, signers)
    outside = address_map_of(((node.place, node.container) for node in nodes), hosts.addresses)
    return await query_network(request, files, outside, reading, signers)


async def _start_debug_pods(request: Request, nodes: tuple[NodeDirectory, ...], hosts: NodeHosts) -> None:
    if request.debug_image is not None:
        start = Deadline.after(max(request.seconds, _POD_START_SECONDS))
        starting = partial(hosts.update_debug_pods, nodes, request.debug_image, start)
        await request.control.do("pods", "starting debug pods", start.seconds, starting, lambda _: None)


async def _prepare_tunnels(
    request: Request, nodes: Sequence[NodeDirectory], files: Sequence[NodeFiles], hosts: NodeHosts
) -> None:
    will_connect = request.network or request.opens_tunnels
    if will_connect and any(isinstance(node.host, SshHost) for node in nodes):
        from symphony_doctor.sources.reached_nodes import prepare_tunnels  # noqa: PLC0415 - only where there are hosts

        preparing = partial(prepare_tunnels, nodes, files, hosts, request.seconds)
        await request.control.do("hosts", "connecting for the ports", request.seconds, preparing, lambda _: None)
        if (tunnels := current_tunnels()) is not None:
            tunnels.prefers_direct |= bool(request.credentials or request.repair_credentials)


async def _pods(nodes: tuple[NodeDirectory, ...], request: Request) -> dict[str, Evidence[Pod]]:
    places = [each.place for each in nodes if each.container is not None or isinstance(each.host, ContainerHost)]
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
    if not any(each.host is None for each in nodes):
        return {}
    try:
        return await run_in_thread(partial(local_pressure, nodes, here), deadline)
    except TimeoutError:
        return {}


async def _remote_pressure(
    nodes: tuple[NodeDirectory, ...], hosts: NodeHosts, deadline: Deadline
) -> dict[str, ProcessPressure]:
    """Return the process statistics of remote hosts. They have arrived by now, unless a thread waits for a disk."""
    remote = [each for each in nodes if each.host is not None]
    reports = await asyncio.gather(*(hosts.server_processes(each, deadline) for each in remote))
    return {
        node.place: remote_pressure(report, node, hosts.server_ids.get(node.place, ()))
        for node, report in zip(remote, reports, strict=True)
    }


def _no_remote_pressure(nodes: tuple[NodeDirectory, ...], missing: Missing) -> dict[str, ProcessPressure]:
    """Return unknown process statistics for each remote node, with the reason ``missing``."""
    return {each.place: unknown_pressure(missing) for each in nodes if each.host is not None}


async def _with_states(
    files: list[NodeFiles],
    systems: Mapping[str, FileSystem],
    request: Request,
    read_config: StreamConfigReader | None,
    seen: Sequence[Observation] = (),
) -> list[NodeFiles]:
    deadline = request.deadline()
    reading = partial(
        store_state.with_states,
        files,
        systems,
        deadline,
        read_config,
        is_stopped=store_state.has_no_leader(seen),
        unloaded=store_state.unloaded_in(seen),
        is_changing=any(isinstance(each, ServerAnswers) and isinstance(each.greeting, Seen) for each in seen),
    )
    return await request.control.do("stores", "state of the meta group", request.seconds, reading, lambda _: files)


async def _backups(request: Request) -> list[BackupDirectory]:
    if request.backups is None or not request.read_data:
        return []
    from symphony_doctor.sources import backup_directory  # noqa: PLC0415 - only where the inventory names one

    reading = partial(backup_directory.collect, request.backups, Deadline.after(request.seconds))
    return [await request.control.do("backups", "reading manifests", request.seconds, reading, BackupDirectory)]


def _claims(request: Request) -> list[GivenCredentials]:
    every = (request.credentials, *request.further_credentials)
    return [GivenCredentials(Located(each.claims, each.label)) for each in every if each and each.claims]


def _distinct(directories: Iterable[NodeDirectory]) -> tuple[NodeDirectory, ...]:
    """Remove duplicates of a directory that was specified by several paths. Prefer an entry with a node name."""
    by_place: dict[str, NodeDirectory] = {}
    for each in directories:
        if each.identity not in by_place or by_place[each.identity].name is None:
            by_place[each.identity] = each
    return tuple(by_place.values())


def server_address(text: str, option: str = "--server") -> Address:
    """Parse ``nats://host:port`` or ``host:port``. Raises ``UsageError``, which names ``option``."""
    scheme, has_scheme, rest = text.rpartition("://")
    if "@" in rest:
        # do not quote the URL: the part before the @ is secret
        raise UsageError(f"{option}: the URL contains a user. Use --creds or --context for credentials")
    found = route_address(rest)
    if found is None or (has_scheme and scheme.lower() not in {"nats", "tls"}):
        raise UsageError(
            f"{option}: {text!r} is not a valid address. Expected nats://HOST:PORT or HOST:PORT, with a port from 1 to "
            "65535"
        )
    has_port = ":" in rest.rpartition("]")[2]
    port = found[1] if has_port else DEFAULT_CLIENT_PORT
    if port == 0:
        raise UsageError(f"{option}: {text!r}: expected a port from 1 to 65535")
    return Address(found[0], port)


def public_address(text: str, option: str = "--url") -> Endpoint:
    """Parse a public address of the cluster. Raises ``UsageError``."""
    found = parse_endpoint(text)
    if found is None:
        # not repeated in the message: there may be a password in it
        raise UsageError(
            f"{option}: expected https://HOST[:PORT], wss://HOST[:PORT]/PATH or nats://HOST:PORT, without a user "
            "or a query"
        )
    return found


def ui_address(text: str, option: str) -> Address:
    """Parse the URL of a UI, ``http://host:port`` or ``host:port``. Raises ``UsageError``, which names ``option``."""
    found = route_address(text.removeprefix("http://").rstrip("/"))
    if "@" in text or "://" in text.removeprefix("http://") or found is None or not found[1]:
        # not repeated in the message: there may be a password in it
        raise UsageError(f"{option}: expected http://HOST:PORT or HOST:PORT")
    return Address(*found)
