"""Partial views of a recording: the observations that a run with fewer files or less access would have made."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator

from msgspec.structs import replace

from symphony_doctor.model.access import Means, UsedAccess
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import NOT_ASKED, Evidence, Missing, Reason, Seen
from symphony_doctor.model.jetstream import Assignment, MetaStore, StreamListing
from symphony_doctor.model.lookup import items_of, meta_view
from symphony_doctor.model.names import format_address
from symphony_doctor.model.quorum import quorum_of
from symphony_doctor.model.server import Ping, Route
from symphony_doctor.safety.node_store import StreamKey, former_system_account, meta_logs
from symphony_doctor.safety.prediction import Prediction
from symphony_doctor.sources.observation import (
    SYSTEM_ANSWERS,
    BackupDirectory,
    GivenCredentials,
    GivenLog,
    LoadBalancerFile,
    NodeFiles,
    Observation,
    PortProbe,
    ResolverPack,
    RouteProbe,
    Sample,
    ServerAnswers,
    Snapshot,
    UiAnswers,
)
from symphony_doctor.workflows.gather import cluster_of

KINDS = {
    "store": ("store", "stream_directories", "stored_copies"),
    "accounts": ("account_files",),
    "logs": ("log",),
    "symphony.config": ("symphony_config",),
    "nats.config": ("nats_config",),
}
"""The kinds of files, with their fields of ``NodeFiles``."""


def views(full: Snapshot, *, only_usual: bool = False) -> Iterator[tuple[str, Snapshot]]:
    """Yield each view with its name. The usual ones have the Symphony seed, and the files of one node or of all."""
    places = [node.directory for node in cluster_of(full).nodes if node.directory]
    full = _with_own_assignments(full)
    accesses = {"as recorded": full}
    if any(isinstance(each, ServerAnswers) and isinstance(each.server, Seen) for each in full.observations):
        accesses["seed"] = with_symphony_seed(_with_meta_logs(full, has_configs=True))
    usual = [*accesses][-1]
    if full.network and places:
        accesses["offline"] = offline(_with_meta_logs(full, has_configs=False))
    numbered = [*enumerate(places, 1)] if len(places) > 1 else []
    for access in [usual] if only_usual else accesses:
        if accesses[access] is not full:
            yield access, accesses[access]
        yield from ((f"{access}, only {at}", with_files_of(accesses[access], {place})) for at, place in numbered)
    if only_usual or not places:
        return
    for at, place in numbered if len(places) > 2 else ():
        yield f"{usual}, all but {at}", with_files_of(accesses[usual], {*places} - {place})
    for kind, fields in KINDS.items():
        # without any nats.config, a run finds no server
        denied = places[-1:] if kind.endswith(".config") else places
        if kind != "nats.config" or numbered:
            yield f"{usual}, no {kind}", with_denied(accesses[usual], denied, fields)


def _with_metas(full: Snapshot, change: Callable[[NodeFiles, Evidence[MetaStore]], Evidence[MetaStore]]) -> Snapshot:
    def changed(each: Observation) -> Observation:
        if not isinstance(each, NodeFiles) or isinstance(each.store, Missing):
            return each
        store = replace(each.store.value, meta=change(each, each.store.value.meta))
        return replace(each, store=replace(each.store, value=store))

    return replace(full, observations=tuple(map(changed, full.observations)))


def _with_own_assignments(full: Snapshot) -> Snapshot:
    """Give each store the assignments. A run reads them from the newest store that it has, whichever that is."""
    read = {meta.system_account: meta.assignments for _, meta in meta_logs(cluster_of(full)) if meta.assignments}

    def filled(_: NodeFiles, meta: Evidence[MetaStore]) -> Evidence[MetaStore]:
        if isinstance(meta, Missing) or meta.value.assignments is not None or meta.value.is_encrypted:
            return meta
        assignments = () if meta.value.is_new else read.get(meta.value.system_account)
        return replace(meta, value=replace(meta.value, assignments=assignments))

    return _with_metas(full, filled)


def _with_meta_logs(full: Snapshot, *, has_configs: bool) -> Snapshot:
    """Add the meta log as the servers report it. A run reads it from the disks only if it cannot ask them."""
    cluster = cluster_of(full)
    quorum = quorum_of(cluster)
    prediction = Prediction(cluster)
    peers = (
        *map(prediction.peer, sorted(quorum.members)),
        *(each.peer_id for each in (*quorum.removed, *quorum.remote)),
    )
    reported = tuple(
        (prediction.assignments or {}).get(StreamKey(each.account, each.name))
        or Assignment(
            each.account,
            each.name,
            1,
            each.config.storage,
            tuple(map(prediction.peer, each.listed_by)),
            is_mirror=each.config.mirror is not None,
        )
        for each in cluster.streams
    )

    def with_config(each: Assignment) -> Assignment:
        stream = cluster.stream(each.account, each.stream)
        return replace(each, config=stream.config) if stream is not None and has_configs else each

    def read(files: NodeFiles, meta: Evidence[MetaStore]) -> Evidence[MetaStore]:
        if (
            meta == NOT_ASKED
            and any(map(meta_view, cluster.nodes))
            and files.system_account in files.store.get().accounts
        ):
            meta = Seen(MetaStore(files.system_account, quorum.size, peers, 1, reported), files.store.where)
        if isinstance(meta, Missing) or not meta.value.assignments:
            return meta
        return replace(meta, value=replace(meta.value, assignments=tuple(map(with_config, meta.value.assignments))))

    return _with_former_system_accounts(_with_metas(full, read), cluster)


def _with_former_system_accounts(full: Snapshot, cluster: Cluster) -> Snapshot:
    """Add the account that has the meta group instead of the configured one. A run reads it with the meta log."""
    former_accounts = {node.directory: former_system_account(node) for node in cluster.nodes}

    def completed(each: Observation) -> Observation:
        if not isinstance(each, NodeFiles) or isinstance(each.store, Missing):
            return each
        store = replace(each.store.value, former_system_account=former_accounts.get(each.directory))
        return replace(each, store=replace(each.store, value=store))

    return replace(full, observations=tuple(map(completed, full.observations)))


def offline(full: Snapshot) -> Snapshot:
    """Return the view of ``--offline``."""
    local = (NodeFiles, GivenLog, LoadBalancerFile, BackupDirectory)
    kept = tuple(each for each in full.observations if isinstance(each, local))
    return replace(full, network=False, credentials=False, observations=kept, earlier=None)


def with_denied(full: Snapshot, places: Collection[str], fields: Collection[str]) -> Snapshot:
    """Return the view of a user who may not read some files of some nodes."""

    def denied(files: NodeFiles) -> NodeFiles:
        read = {name: found.where for name in fields if isinstance(found := getattr(files, name), Seen)}
        return replace(files, **{name: Missing.of(Reason.PERMISSION_DENIED, where) for name, where in read.items()})

    kept = (
        denied(each) if isinstance(each, NodeFiles) and each.directory in places else each for each in full.observations
    )
    return replace(full, observations=tuple(kept))


def with_files_of(full: Snapshot, places: Collection[str]) -> Snapshot:
    """Return the view with only some directories. It still finds the other servers, if they respond."""
    routes = set(_route_addresses(full, places))
    if not any(
        isinstance(each, NodeFiles) and each.directory in places and isinstance(each.nats_config, Seen)
        for each in full.observations
    ):
        full = offline(full)  # nothing names the other nodes
    nodes = [node for node in cluster_of(full).nodes if node.directory in places]
    own = {
        each.value.server_id: node.directory
        for node in nodes
        for each in (node.server, node.ping)
        if isinstance(each, Seen)
    }

    def kept(observations: Iterable[Observation]) -> Iterator[Observation]:
        for each in observations:
            if isinstance(each, RouteProbe) and each.address in routes:
                yield each
            elif isinstance(each, NodeFiles) and each.directory == min(places):
                yield replace(each, is_presumed=False)  # the doctor runs here
            elif isinstance(each, ServerAnswers) and each.server_id in own:
                yield replace(each, directory=own[each.server_id])
            elif isinstance(each, GivenLog | RouteProbe):
                continue
            elif not isinstance(each, NodeFiles | ServerAnswers | UiAnswers | PortProbe) or each.directory in {
                None,
                "",
                *places,
            }:
                yield each
            elif isinstance(each, ServerAnswers) and _can_be_found(each):
                yield replace(each, directory=None, is_found=True)

    earlier = full.earlier and Sample.of(full.earlier.observed_at, kept(full.earlier.observations))
    return replace(full, observations=tuple(kept(full.observations)), earlier=earlier)


def _can_be_found(answers: ServerAnswers) -> bool:
    """Tell whether a server is found without its files. On loopback, only its route port leads to its client port."""
    is_alone = isinstance(answers.greeting, Seen) and not answers.greeting.value.cluster
    return answers.server_id is not None and not (is_alone and answers.address.startswith("127."))


def _route_addresses(full: Snapshot, places: Collection[str]) -> Iterator[str]:
    for each in full.observations:
        if isinstance(each, ServerAnswers) and isinstance(each.server, Seen):
            yield from each.server.value.cluster_routes
        elif isinstance(each, NodeFiles) and each.directory in places and isinstance(each.nats_config, Seen):
            block = each.nats_config.value.cluster
            yield from (format_address(route.host, route.port) for route in (block.routes if block else ()))


def with_symphony_seed(full: Snapshot) -> Snapshot:
    """Return the view of a user of the Symphony account, without the system account and the monitoring ports."""
    cluster = cluster_of(full)
    lost = (ServerAnswers, ResolverPack, UsedAccess, GivenCredentials, StreamListing)
    kept = [*(each for each in full.observations if not isinstance(each, lost)), *_pinged(full.observations)]
    if (account := cluster.symphony_account) is not None:
        kept += (UsedAccess(Means.SYMPHONY_SEED, "symphony.config", account), _listing(cluster, account))
    earlier = full.earlier and Sample.of(full.earlier.observed_at, _pinged(full.earlier.observations))
    return replace(full, credentials=False, observations=tuple(kept), earlier=earlier)


def _pinged(observations: Iterable[Observation]) -> Iterator[ServerAnswers]:
    """Yield the greetings, and the responses to STATZ as ``sources.nats.account`` has them."""
    answers = [each for each in observations if isinstance(each, ServerAnswers)]
    responding = {each.server_id for each in answers if isinstance(each.server, Seen)}
    for each in answers:
        if each.address:
            refusal = each.refusal and Missing.of(Reason.IDENTITY_REFUSED, each.address, name="symphony.config")
            yield replace(each, **dict.fromkeys(SYSTEM_ANSWERS, NOT_ASKED), ping=refusal or NOT_ASKED)
        if isinstance(each.server, Seen):
            ping = Ping(*(getattr(each.server.value, name) for name in Ping.__struct_fields__))
            routes = tuple(
                Route(route.remote_name, route.remote_id, 1, (), configured=False)
                for route in items_of(each.routes)
                if route.remote_id in responding
            )
            yield ServerAnswers("", ping=Seen(ping, "STATZ", read_at=each.server.read_at), routes=Seen(routes, "STATZ"))


def _listing(cluster: Cluster, account: str) -> StreamListing:
    metas = [meta for node in cluster.nodes if (meta := meta_view(node)) is not None]
    if metas and not any(each.leader for each in metas):
        return StreamListing(account, Missing.of(Reason.NO_META_LEADER))
    own = [each for each in cluster.streams if each.account == account]
    states = {each.name: each.state for each in own if each.state is not None and (each.leaders or not metas)}
    unanswered = tuple(each.name for each in own if each.name not in states and each.state is not None)
    return StreamListing(account, Seen(tuple(states.values()), "STREAM.LIST", read_at=cluster.observed_at), unanswered)
