"""Streams that a changed store_dir hides from their server (DL004, JS013)."""

from __future__ import annotations

from symphony_doctor.api import (
    Cluster,
    EvidenceEntry,
    Finding,
    Gap,
    Iterator,
    Kind,
    Mapping,
    Node,
    Operation,
    Prediction,
    Remedy,
    RequestEffect,
    Seen,
    Severity,
    Subject,
    check,
    plural,
)
from symphony_doctor.internal_api import (
    DataPlacement,
    OnlyCopy,
    PossibleLoss,
    effective,
    gaps_in,
    gaps_of,
    items_of,
    node_finding,
    node_of,
    one_sample,
    values_in_use,
)

from ..common.unread import read_first, unread
from ..common.wording import listing, verb
from ..remedies.commands import set_key
from ..remedies.paths import parent
from ..remedies.stores import (
    FormerStore,
    intended_store_dir,
    keep_used_store,
    move_store,
    replace_former_store,
    set_store_dirs_back,
    use_former_store,
)
from .data_loss_wording import MAX_EVIDENCE, distinct_streams, stream_evidence, stream_names


@one_sample("only an operator changes a setting")
@check(
    "DL004",
    name="store-change-pending",
    severity=Severity.CRITICAL,
    needs=(Kind.NATS_CONFIG, Kind.JETSTREAM),
    protects_data=True,
    affects_requests=RequestEffect.NONE,
)
def store_change_pending(cluster: Cluster) -> Iterator[Finding | Gap]:
    """nats.config contains another store_dir than the running server uses: the server will start empty.

    What it means: at its next start the server uses the configured directory. If that is empty, the node has lost its
    replicas. If several nodes restart this way, their empty stores outvote the others, and all streams are lost.

    How it is seen: jetstream.store_dir in nats.config against config.store_dir that the server reports (JSZ).

    What else it could be: --node names another directory than the server uses.

    By hand: do this one node at a time: stop it, move the directory, start it, and wait until it is healthy. Do not
    move the only copy of a stream: Symphony may set the former directory itself, and its server would start empty.

    Verify: `nats server request jetstream` shows the new store_dir, and every stream is current on that node.
    """
    yield from gaps_of(cluster, Kind.NATS_CONFIG, Kind.JETSTREAM)
    # by node: the path of the store in use, and that of the configured one
    changes = Prediction(cluster).store_changes
    if not changes:
        return
    names = tuple(sorted(changes))
    used_stores = tuple(dict.fromkeys(used for used, _ in changes.values()))
    yield node_finding(
        title=f"{listing(names)} will start with a different store: store_dir was changed or replaced",
        detail=f"{verb(len(names), 'Its', 'Their')} streams are in {listing(used_stores)}, and the "
        f"{verb(len(names), 'server', 'servers')} would not load them. "
        f"Do not restart {listing(names)} before this is repaired.",
        subject=Subject("setting", "jetstream.store_dir"),
        evidence=(EvidenceEntry(name, node_of(cluster, name).nats_config.where, *changes[name]) for name in names),
        remedies=_store_change_remedy(cluster, changes),
    )


def _store_change_remedy(cluster: Cluster, changes: Mapping[str, tuple[str, str]]) -> Remedy:
    """Return the remedy that moves the stores, unless store_dir is misspelt or the move could lose data.

    ``changes`` has the path of the store in use and the configured one, by node.
    """
    names = sorted(changes)
    if len(names) == 1:
        used_store, _ = changes[names[0]]
        # the store_dir of the other nodes, if this node's looks like a misspelling of it; else empty
        intended = intended_store_dir(cluster, node_of(cluster, names[0]))
        if intended and _is_store_of(intended, used_store):
            # the data is under the right spelling, so only the file is corrected. A running node is also restarted
            if node_of(cluster, names[0]).is_up:
                return keep_used_store(names[0], intended)
            return set_key(names, "jetstream.store_dir", intended)
    placement = DataPlacement(cluster)
    at_stake: list[OnlyCopy | PossibleLoss] = []
    for name in names:
        _, new_store = changes[name]
        at_stake += _at_stake_in_move(placement, node_of(cluster, name), new_store)
    if at_stake:
        used_store_dirs = {name: parent(used_store) for name, (used_store, _) in sorted(changes.items())}
        only_copies = sorted({loss.name for loss in at_stake if isinstance(loss, OnlyCopy)})
        return set_store_dirs_back(used_store_dirs, only_copies)
    return move_store((name, *changes[name]) for name in names)


def _at_stake_in_move(placement: DataPlacement, node: Node, new_store: str) -> list[OnlyCopy | PossibleLoss]:
    """Return the data that a node would lack if its server ignored the move of its store, and started empty.

    Symphony may override store_dir with the very value that the file had. Only a start with the new one excludes that.
    """
    used = values_in_use(node).get(effective.STORE_DIR)
    if used is not None and _is_store_of(used.value, new_store):
        return []
    in_memory = placement.lost_with(Operation.RESTART, (node.name,))
    return [loss for loss in placement.lost_with(Operation.REPLACE, (node.name,)) if loss not in in_memory]


def _is_store_of(store_dir: str, store: str) -> bool:
    """Tell whether the path ``store`` is the jetstream directory in ``store_dir``, which may be a relative path."""
    directory = store_dir.removeprefix("./").strip("/")
    return f"/{store}".endswith(f"/{directory}/jetstream")


@check(
    "JS013",
    name="store-not-used",
    severity=Severity.CRITICAL,
    needs=(Kind.STORE, Kind.STREAMS),
    protects_data=True,
)
def store_not_used(cluster: Cluster) -> Iterator[Finding | Gap]:
    """Streams are in a directory that no server uses.

    What it means: the servers started with empty stores. The streams are still on the disk, but the servers do not use
    them. New data goes to the new store.

    How it is seen: the node's directory or its log shows a second directory with streams. No server has these streams,
    or the servers have fewer messages. It is a warning if the servers have all messages, and store_dir of one node is
    a misspelling of that of the others.

    What else it could be: an intentional copy of streams that were deleted since.

    By hand: only if every node has a former store, stop all nodes, set store_dir back on all, and start them.

    Verify: `nats server report jetstream` shows all streams.
    """
    yield from gaps_of(cluster, Kind.STORE, Kind.STREAMS)
    prediction = Prediction(cluster)
    # by node, a directory that its server does not use, with streams that the cluster lacks in whole or in part
    former_stores = {}
    for name, (store, streams) in prediction.unused.items():
        # if the store changes only at the node's next start, DL004 reports that
        if name not in prediction.store_changes:
            former_stores[name] = FormerStore(store.path, streams)
    # only nats.config or the server shows which store is in use, so a node without both is a gap
    with_unknown_store = set(unread(cluster, Kind.NATS_CONFIG)) & set(unread(cluster, Kind.JETSTREAM))
    for name in sorted(with_unknown_store & former_stores.keys()):
        yield from gaps_in(name, node_of(cluster, name).nats_config)
        del former_stores[name]
    if former_stores:
        yield _unused_store_finding(cluster, former_stores)
        return
    # no data is stranded, but one node's store_dir can still be a misspelling of that of the others
    for node in cluster.nodes:
        finding = _misspelt_store_finding(cluster, node)
        if finding is not None:
            yield finding


def _unused_store_finding(cluster: Cluster, former_stores: Mapping[str, FormerStore]) -> Finding:
    """Return the finding that streams are in former stores, given by node, which no server uses."""
    names = tuple(sorted(former_stores))
    streams = distinct_streams(store.streams for store in former_stores.values())
    paths = tuple(dict.fromkeys(store.path for store in former_stores.values()))
    evidence: list[EvidenceEntry] = []
    for name in names:
        store = former_stores[name]
        evidence += stream_evidence(name, store.path, "used by a server", store.streams)
    return node_finding(
        title=f"{plural(len(streams), 'stream')} on {listing(names)} {verb(len(streams), 'is', 'are')} in a store "
        "that no server uses",
        detail=f"{stream_names(streams)} {verb(len(streams), 'is', 'are')} still in {listing(paths)}, but the servers "
        f"started with another store_dir. Do not delete {verb(len(paths), 'this directory', 'these directories')}.",
        subject=Subject("cluster", "store_dir"),
        nodes=names,
        evidence=evidence[:MAX_EVIDENCE],
        remedies=_unused_store_remedies(cluster, former_stores),
    )


def _unused_store_remedies(cluster: Cluster, former_stores: Mapping[str, FormerStore]) -> tuple[Remedy, ...]:
    """Return the remedy that brings back the streams of stores that no server uses, given by node.

    If the store or the nats.config of a running node was not read, return the remedy that reads it instead.
    """
    read_stores = read_first(cluster, Kind.STORE, "which nodes have changed their store")
    if read_stores:
        return read_stores
    read_configs = read_first(cluster, Kind.NATS_CONFIG, "which store is in use")
    if read_configs:
        return read_configs
    return (use_former_store(cluster, former_stores),)


def _misspelt_store_finding(cluster: Cluster, node: Node) -> Finding | None:
    """Return a warning if a running node has filled a new store because its store_dir is misspelt; else ``None``.

    The node must still have an unused store under the right spelling, which is the store_dir of the other nodes.
    """
    # the store_dir of the other nodes, if this node's lacks one of its characters; else empty
    intended = intended_store_dir(cluster, node)
    if not intended or not node.is_up:
        return None
    if not isinstance(node.store, Seen) or not items_of(node.stream_directories):
        return None
    store = node.store.value
    former_paths = [unused.path for unused in store.unused if _is_store_of(intended, unused.path)]
    if not former_paths:
        return None
    former = former_paths[0]
    return node_finding(
        title=f"{node.name} started with a new store, because its store_dir is misspelt",
        detail=f"It uses {store.path}. Its former store {former} is out of date, and the other nodes set {intended}.",
        evidence=EvidenceEntry(node.name, node.nats_config.where, former, store.path),
        remedies=replace_former_store(node.name, store.path, former, intended),
        severity=Severity.WARNING,
    )
