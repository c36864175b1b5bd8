"""A snapshot of a healthy cluster, with every kind of evidence seen."""

from __future__ import annotations

from functools import cache, partial

from msgspec.structs import replace

from symphony_doctor.diagnosis.assemble import build_cluster
from symphony_doctor.model.accounts import Account, AccountFile
from symphony_doctor.model.backups import Backups, BackupSummary
from symphony_doctor.model.client_path import ClientPath, PathSource, Protocol, Stage
from symphony_doctor.model.cluster import Cluster, ConfiguredRoute, HeldStream, Node
from symphony_doctor.model.configuration import (
    Setting,
    SymphonyConfig,
)
from symphony_doctor.model.evidence import Missing, Reason, Seen
from symphony_doctor.model.file_access import FileAccess
from symphony_doctor.model.identity import Located, OperatorIdentity, Preloaded, SeedReference, Token
from symphony_doctor.model.jetstream import (
    ApiRequests,
    Disk,
    JetStream,
    MetaGroup,
    MetaPeer,
    MetaView,
    Replica,
    Store,
    StreamDirectory,
    StreamState,
)
from symphony_doctor.model.listeners import Listeners
from symphony_doctor.model.load_balancer import Service
from symphony_doctor.model.policy import SYSTEM_BUCKETS, replicas_wanted
from symphony_doctor.model.server import (
    CpuThrottling,
    DiskWaits,
    Greeting,
    Health,
    MemoryUse,
    Route,
    RouteGreeting,
    Running,
)
from symphony_doctor.model.services import AdvertisedAddress, ClusterInfo, Extension, Ui, UiAnswer
from symphony_doctor.model.stored_copy import StoredCopies, StoredCopy
from symphony_doctor.testing.load_balancers import behind, page_examples
from symphony_doctor.testing.parts import (
    NOW,
    OPERATOR,
    SYMPHONY,
    SYSTEM,
    USER,
    log,
    nats_config,
    server,
    stream_state,
    token,
)

_HOST = "symphony.example.com"


_LOGIN = {("oidc", "clientid"): '"api"', ("oidc", "uiclientid"): '"ui"', ("rbac", "admin_group"): '"symphony-admins"'}


def healthy(nodes: int = 3) -> Cluster:
    """Return a snapshot of a healthy cluster of so many nodes, with every kind of evidence seen."""
    return _healthy(nodes)


@cache
def _healthy(node_count: int) -> Cluster:
    """Build a healthy cluster behind a load balancer, with two samples. It is frozen, so tests can share it."""
    names = [f"node{number}" for number in range(1, node_count + 1)]
    streams = _streams(names)
    cluster = build_cluster((_node(index, names, streams) for index in range(node_count)), NOW)
    addresses = {
        Service.UI: [f"{name}:{_ui_port(index)}" for index, name in enumerate(names)],
        Service.WEBSOCKET: [f"{name}:9222" for name in names],
        Service.NATS: [f"{name}:4222" for name in names],
    }
    cluster = behind(cluster, page_examples(addresses))
    system_user = Located(token("user", "U" + "B" * 55, SYSTEM), "system.creds")
    newest_backup = BackupSummary("/backups/newest", NOW - 3600, SYSTEM)
    return replace(
        with_working_paths(cluster),
        earlier=Seen(replace(cluster, observed_at=NOW - 5), "the server responses of an earlier sample"),
        credentials=Seen((system_user,), "system.creds"),
        cluster_info=Seen(ClusterInfo(replicas_wanted(node_count)), "cirata.services.cluster.info"),
        extensions=Seen((Extension("catalog", None, ("user.creds",)),), "$SRV.PING"),
        backups=Seen(Backups("/backups", complete=(newest_backup,)), "/backups"),
    )


def _ui_port(node_index: int) -> int:
    return 8080 + node_index


def _streams(names: list[str]) -> list[StreamState]:
    """Return the system buckets, a user's bucket and a user's view. The nodes take turns in leading the buckets."""
    buckets = [(bucket, SYMPHONY) for bucket in SYSTEM_BUCKETS] + [("KV_jobs", USER)]
    streams = []
    for index, (name, account) in enumerate(buckets):
        leader_index = index % len(names)
        from_leader_on = names[leader_index:] + names[:leader_index]
        streams.append(stream_state(name, account, from_leader_on[: replicas_wanted(len(names))]))
    view = stream_state("KV_symphony_roles", USER, names[:1], storage="memory", mirror="KV_symphony_roles")
    return [*streams, view]


def _node(index: int, names: list[str], streams: list[StreamState]) -> Node:
    """Return the healthy node ``names[index]`` with every kind of evidence, and its replicas of the ``streams``."""
    name = names[index]
    peers = [peer for peer in names if peer != name]
    path = f"/{name}"
    store_path = f"{path}/storage/jetstream"
    ui_port = _ui_port(index)
    operator = token("operator", OPERATOR, OPERATOR)
    accounts = [token("account", key, OPERATOR) for key in (SYSTEM, SYMPHONY, USER)]
    account_keys = frozenset(account.subject for account in accounts)
    preload = _preload(path, accounts)
    node_streams = list(filter(partial(_has_replica, name), streams))
    routes = tuple(map(partial(_configured_route, path), peers))
    config = nats_config(name, path, operator, preload, [route.address for route in routes])
    greeting = _greeting(name, is_clustered=bool(peers))

    return Node(
        name=name,
        known_from=("files", "nats"),
        client_url=f"{name}:4222",
        # from its files
        symphony_config=Seen(_symphony_config(path, operator, ui_port), f"{path}/symphony.config"),
        nats_config=Seen(config, f"{path}/nats.config"),
        account_files=Seen(_account_files(accounts), f"{path}/accounts"),
        stream_directories=Seen(_stream_directories(node_streams), store_path),
        stored_copies=Seen(_stored_copies(node_streams), store_path),
        store=Seen(Store(store_path, (SYSTEM, SYMPHONY, USER), Disk(2**40, 2**39)), store_path),
        log=Seen((log(name),), f"{path}/nats.log"),
        # from its host
        disk_waits=Seen(DiskWaits(0, 14, 2.0), "/proc/1/task"),
        cpu_throttling=Seen(CpuThrottling(0, 0), "/proc/1/cgroup"),
        memory_use=Seen(MemoryUse(0, 0), "/proc/1/cgroup"),
        pod=Missing.of(Reason.NO_CONTAINER),
        # from its ports and its server
        ui=Seen(_ui(name, ui_port, greeting), f"{name}:{ui_port}"),
        greeting=greeting,
        server=Seen(server(name, operator, clustered=bool(peers)), "VARZ"),
        routes=Seen(_open_routes(peers), "ROUTEZ"),
        jetstream=Seen(_jetstream(store_path, node_streams, peers, meta_leader=names[0]), "JSZ"),
        meta_group=Seen(_meta_group(len(names), peers), "RAFTZ"),
        health=Seen(Health(ok=True, problems=()), "HEALTHZ"),
        lost_clients=Seen((), "CONNZ"),
        resolver_accounts=Seen(account_keys, "CLAIMS.LIST"),
        # merged from these sources
        running=Seen(Running(up=True, how="its server responds"), "VARZ"),
        server_name=Seen(name, "VARZ"),
        cluster_name=Seen("c", "VARZ"),
        operator=Seen(OperatorIdentity((OPERATOR,), (operator,)), "VARZ"),
        system_account=Seen(SYSTEM, "VARZ"),
        preload=Seen(preload, f"{path}/nats.config"),
        jetstream_enabled=Seen(value=True, where="JSZ"),
        configured_routes=Seen(routes, f"{path}/nats.config"),
        accounts=Seen(account_keys, f"{path}/accounts"),
        account_claims=Seen(_account_claims(path, accounts), f"{path}/accounts"),
        streams=Seen(tuple(HeldStream(stream.account, stream.config, stream) for stream in node_streams), "JSZ"),
        listeners=Seen(_listeners(name, path, ui_port), f"{path}/nats.config"),
        version=Seen("2.15.1", "VARZ"),
        route_tls=Seen(value=False, where="VARZ") if peers else Missing.of(Reason.NOT_CLUSTERED, "VARZ"),
        certificates=Seen((), ""),
    )


def _preload(path: str, accounts: list[Token]) -> tuple[Preloaded, ...]:
    """Return the resolver_preload of the nats.config in ``path``, which has all accounts but that of the user."""
    preloaded_accounts = [account for account in accounts if account.subject != USER]
    return tuple(Preloaded(account.subject, account, f"{path}/nats.config:20:3") for account in preloaded_accounts)


def _account_files(accounts: list[Token]) -> tuple[AccountFile, ...]:
    """Return the resolver's JWT file of each account."""
    return tuple(AccountFile(f"{account.subject}.jwt", 700, account) for account in accounts)


def _account_claims(path: str, accounts: list[Token]) -> tuple[Account, ...]:
    """Return the accounts as read from the resolver's directory of the node in ``path``."""
    return tuple(Account(account.subject, account.name, account, f"{path}/accounts") for account in accounts)


def _stream_directories(streams: list[StreamState]) -> tuple[StreamDirectory, ...]:
    """Return a directory in the store for each file stream."""
    file_streams = [stream for stream in streams if stream.config.is_file]
    return tuple(StreamDirectory(stream.account, stream.config.name, stream.config, None) for stream in file_streams)


def _stored_copies(streams: list[StreamState]) -> StoredCopies:
    """Return an undamaged replica on disk for each file stream."""
    file_streams = [stream for stream in streams if stream.config.is_file]
    return StoredCopies(tuple(StoredCopy(stream.account, stream.config.name) for stream in file_streams))


def _open_routes(peers: list[str]) -> tuple[Route, ...]:
    """Return the routes that a server reports when it is connected to all its peers."""
    return tuple(Route(peer, f"N{peer}", 4, (SYSTEM,), configured=True) for peer in peers)


def _meta_group(size: int, peers: list[str]) -> MetaGroup:
    """Return a server's state in a working meta group of ``size`` servers, whose quorum is a majority of them."""
    meta_peers = tuple(MetaPeer("P", peer) for peer in peers)
    return MetaGroup("LEADER", size, size // 2 + 1, "P1", meta_peers)


def _has_replica(name: str, stream: StreamState) -> bool:
    return name == stream.leader or any(replica.name == name for replica in stream.replicas)


def _configured_route(path: str, peer: str) -> ConfiguredRoute:
    """Return a working route without TLS to a peer, for the node whose directory is ``path``."""
    address = f"{peer}:6222"
    return ConfiguredRoute(
        address=address,
        where=f"{path}/nats.config:9:5",
        targets=(peer,),
        probe=Seen(RouteGreeting(peer, f"N{peer}", "c"), address),
        certificate=Missing.of(Reason.NO_TLS, address),
    )


def _greeting(name: str, *, is_clustered: bool) -> Seen[Greeting]:
    """Return the INFO message that the client port of a healthy node sends."""
    greeting = Greeting(
        server_name=name,
        server_id=f"N{name}",
        version="2.15.1",
        cluster="c" if is_clustered else "",
        jetstream=True,
        auth_required=True,
        tls_required=False,
        connect_urls=(),
    )
    return Seen(greeting, f"{name}:4222")


def _symphony_config(path: str, operator: Token, ui_port: int) -> SymphonyConfig:
    """Return a complete and private symphony.config, for the node whose directory is ``path``."""
    file = f"{path}/symphony.config"
    return SymphonyConfig(
        path=file,
        settings=(
            Setting(("network", "uiport"), str(ui_port), f"{file}:2:3"),
            Setting(("oidc", "issuer"), '"login.example.com"', f"{file}:3:3"),
            *(Setting(key, shown, f"{file}:3:3") for key, shown in _LOGIN.items()),
        ),
        tokens=(Located(operator, f"{file}:4:3"),),
        seeds=(SeedReference("account", SYMPHONY, f"{file}:5:3"),),
        ui_port=ui_port,
        access=FileAccess(file, mode=0o600, owner=990, is_public=False),
        host_names=(Located("symphony.example.com", f"{file}:5:3"),),
    )


def _ui(name: str, ui_port: int, greeting: Seen[Greeting]) -> Ui:
    """Return the responses of the web interface of a healthy node."""
    return Ui(
        f"{name}:{ui_port}",
        refused=False,
        answers=tuple(UiAnswer(f"/api/v1/{endpoint}", 200) for endpoint in ("ping", "health", "ready")),
        version="1.4.9",
        advertised=(AdvertisedAddress(name, 4222, greeting),),
    )


def _jetstream(store_path: str, streams: list[StreamState], peers: list[str], *, meta_leader: str) -> JetStream:
    """Return what a healthy server with these streams reports in JSZ. Without peers, it has no meta group."""
    current_peers = tuple(Replica(peer, current=True, offline=False, active=0.1, lag=0) for peer in peers)
    meta = MetaView(meta_leader, size=len(peers) + 1, replicas=current_peers) if peers else None
    return JetStream(
        enabled=True,
        store_dir=store_path,
        max_memory=2**28,
        max_storage=2**30,
        memory=0,
        storage=0,
        reserved_memory=0,
        reserved_storage=0,
        meta=meta,
        accounts=(SYMPHONY, USER),
        streams=tuple(streams),
        api=ApiRequests(0, 0),
        responders=Seen((), "CONNZ"),
        unsubscribed=Seen((), "SUBSZ"),
    )


def _listeners(name: str, path: str, ui_port: int) -> Listeners:
    return Listeners(
        hosts=(name,),
        labels=(name,),
        ui=Seen(ui_port, f"{path}/symphony.config"),
        websocket=Seen(9222, "VARZ"),
        client=Seen(4222, "VARZ"),
    )


def with_working_paths(cluster: Cluster) -> Cluster:
    """Return the snapshot in which clients can connect to a public address, and to each node directly.

    A ``ClientPath`` records one test connection, and its ``stage`` is how far that got. The public address gets three:
    HTTP to the readiness endpoint, and a login through WebSocket and through NATS. Each node gets two, which end at its
    greeting: to its WebSocket port, and to its advertised NATS address.
    """
    greetings = {node.name: node.greeting.get() for node in cluster.nodes}
    first_greeting = next(iter(greetings.values()), None)
    public = ClientPath(PathSource.GIVEN, Protocol.HTTP, f"http://{_HOST}/api/v1/ready", _HOST, Stage.PROXY, attempts=3)
    logged_in = replace(public, stage=Stage.LOGIN, greeting=first_greeting)
    paths = [
        replace(public, status=200),
        replace(logged_in, protocol=Protocol.WEBSOCKET, url=f"ws://{_HOST}/ws", origin=f"http://{_HOST}", status=101),
        replace(logged_in, protocol=Protocol.NATS, url=f"nats://{_HOST}:4222"),
    ]
    for name, greeting in greetings.items():
        websocket = ClientPath(
            PathSource.NODE, Protocol.WEBSOCKET, f"ws://{name}:9222", name, Stage.GREETING, node=name, greeting=greeting
        )
        advertised = replace(websocket, source=PathSource.ADVERTISED, protocol=Protocol.NATS, url=f"nats://{name}:4222")
        paths += (websocket, advertised)
    return replace(cluster, client_paths=Seen(tuple(paths), "connections from the doctor's machine"))
