"""The data directories of a node: whether its server may use them, and whether they are complete."""

from __future__ import annotations

from symphony_doctor.api import (
    Cluster,
    EvidenceEntry,
    Finding,
    Gap,
    Iterator,
    Kind,
    Node,
    Remedy,
    Seen,
    Severity,
    Stream,
    Token,
    check,
    plural,
)
from symphony_doctor.internal_api import (
    StoreDamage,
    StoreDamages,
    denied_data,
    gaps_of,
    has_vanished_store,
    items_of,
    node_finding,
    one_sample,
    owner_repair,
    rebuild,
    retention,
)

from ..common.causes import AT_RISK, DIVIDED, FULL_DISK, ISOLATED, anywhere, on_same_node
from ..common.unread import read_first
from ..common.wording import listing, short_key

_MAX_EVIDENCE = 10


@one_sample("only an operator changes an owner")
@check(
    "JS037",
    name="data-wrong-owner",
    severity=Severity.ERROR,
    needs=(Kind.STORE,),
    explained_by=DIVIDED,
)
def data_wrong_owner(cluster: Cluster) -> Iterator[Finding | Gap]:
    """The user that runs Symphony cannot use a part of its data, because another user owns it.

    What it means: the data was copied or restored as root, or the server once ran as root. A running server keeps
    working with the files that it has open. It fails when it needs another one, and at its next start.

    How it is seen: an entry of the store or of the resolver directory belongs to another user, and only its owner may
    write it. Or only another user may read nats.config or symphony.config. The user of the server is that of its
    systemd unit, else that of its process. The doctor examines the first 10,000 entries, from the top. It does not
    examine a server that runs as root. Of containers, it examines pods whose user still owns a part of the data, and
    those with a directory on this machine whose user alone can read symphony.config.

    What else it could be: the unit changes the owner before each start.

    By hand: give the directories to the user that runs Symphony. Restart the node if it started with the wrong owner,
    or if its log contains 'permission denied'.

    Verify: `find storage/jetstream accounts ! -user USER` prints nothing.
    """
    yield from gaps_of(cluster, Kind.STORE)
    for node in cluster.nodes:
        denied_entries = denied_data(node)
        if not denied_entries:
            continue
        first_entry = denied_entries[0]
        owner = "root" if first_entry.owner == 0 else f"user {first_entry.owner}"
        instance = node.instance.get()
        title = f"{node.name} cannot use a part of its data, because {owner} owns it"
        runs = "runs"
        if instance.start is not None and instance.start.changes_user:
            # the running server has another user, such as root after a start by hand
            title = f"After its next start, {title}"
            runs = "will run"
        consequence = "It will not start correctly." if node.is_down else "Do not restart it before the repair."
        yield node_finding(
            title=title,
            detail=f"Symphony {runs} as user {instance.user}, and may not write {first_entry.path}. {consequence}",
            evidence=(
                EvidenceEntry(node.name, entry.path, f"owner {instance.user}", f"owner {entry.owner}")
                for entry in denied_entries
            ),
            # a node that can be rebuilt from its peers gets that remedy; otherwise the owner is corrected
            remedies=rebuild(cluster, node) or owner_repair(node),
        )


@check(
    "JS038",
    name="store-torn",
    severity=Severity.ERROR,
    transient=True,
    needs=(Kind.STORE, Kind.STREAMS),
    explained_by=(
        *AT_RISK,
        *DIVIDED,
        *ISOLATED,
        FULL_DISK,
        *on_same_node("JS037", "CF004", "AC010", "SV014", "SY005", "CF002", "RT003", "RT006"),
        *anywhere("QU001", "QU002"),
    ),
)
def store_torn(cluster: Cluster) -> Iterator[Finding | Gap]:
    """The store of a running server has vanished, or lacks the meta group, Raft logs or several streams.

    What it means: directories were deleted under the server. It keeps working with the files that it has open, so
    clients may notice nothing. After a plain restart, it can lead a stream with a part of the messages.

    How it is seen: the store lacks a stream that the meta group assigns to the node, or all message blocks of such a
    stream. Or it lacks the directory `msgs` or `snapshots` of a Raft group. Blocks and Raft groups are examined in
    stores of up to 10,000 entries. JS002 reports a single stream whose directory is missing.

    What else it could be: a node that has just started with an empty store. Use --wait to check again later.

    By hand: make sure that the other nodes are up and have these streams. Stop the node, and move the rest of these
    streams and their Raft logs aside. Wait 30 seconds for the elections, and start the node.

    Verify: the directories are there, and `nats server report jetstream` shows all replicas current.
    """
    yield from gaps_of(cluster, Kind.STORE, Kind.STREAMS)
    damages = StoreDamages(cluster)
    for node in cluster.nodes:
        has_vanished = has_vanished_store(node)
        if not _is_live_store(node) and not has_vanished:
            continue
        damage = damages.of(node)
        # a server without valid JWTs of the accounts may never have created their streams
        if damage.exists and not _lacks_only_jwts(cluster, node, damage):
            yield from _report_torn_store(cluster, node, damage, has_vanished=has_vanished)


def _is_live_store(node: Node) -> bool:
    """Tell whether the store that was read is the one that a running server uses. A copy of it can lack any part."""
    return node.is_up and (isinstance(node.instance, Seen) or isinstance(node.pod, Seen))


def _report_torn_store(cluster: Cluster, node: Node, damage: StoreDamage, *, has_vanished: bool) -> Iterator[Finding]:
    """Yield the finding on the damaged store of a node, unless the check for missing replicas (JS002) handles it."""
    # A vanished store may be impossible to rebuild only because the other stores were not read. ``refusal`` is the
    # reason against the rebuild, and the remedy is then to read those stores.
    read_other_stores: tuple[Remedy, ...] = ()
    if has_vanished and damage.refusal:
        read_other_stores = read_first(cluster, Kind.STORE, "which stores are intact")
    # a stream with interest retention needs the repair of JS002 before its node can be rebuilt
    needs_whole_rebuild = has_vanished and not _has_interest_stream(cluster, damage)
    concerns_whole_node = read_other_stores or needs_whole_rebuild
    if concerns_whole_node or not _is_left_to_js002(cluster, node, damage):
        remedies = rebuild(cluster, node) if damage.can_refill else read_other_stores
        yield _torn_store_finding(node, damage, remedies)


def _torn_store_finding(node: Node, damage: StoreDamage, remedies: Remedy | tuple[Remedy, ...] | None) -> Finding:
    """Return the finding on an incomplete or vanished store. Without remedies, it advises to keep the server up."""
    state = "is incomplete" if _has_content(node) else "has vanished"
    return node_finding(
        title=f"The store of {node.name} {state}",
        detail=f"{damage.store} lacks {_describe_missing_parts(damage)}. "
        f"A plain restart of {node.name} can lose messages.",
        evidence=list(_evidence(node, damage))[:_MAX_EVIDENCE],
        remedies=remedies or _keep_running(node, damage),
    )


def _keep_running(node: Node, damage: StoreDamage) -> Remedy:
    """Return the remedy for a node that cannot be rebuilt yet. Its store need not be what prevents that."""
    reason = f": {damage.refusal}" if damage.refusal else ""
    repair = "Repair that" if damage.refusal else "Repair the other problems"
    return Remedy(f"Do not restart {node.name} yet{reason}", (), follow_ups=(f"{repair}, and run the doctor again",))


def _has_interest_stream(cluster: Cluster, damage: StoreDamage) -> bool:
    """Tell whether a torn stream needs the repair of JS002 before its node can be rebuilt."""
    streams = filter(None, (cluster.stream(torn.key.account, torn.key.name) for torn in damage.streams))
    return any(retention.setting(stream.config, "retention") == "interest" for stream in streams)


def _is_left_to_js002(cluster: Cluster, node: Node, damage: StoreDamage) -> bool:
    """Tell whether the damage of a store is better repaired stream by stream than by a rebuild of the whole node.

    Check JS002 reports each stream whose directory is missing on a node, and offers a remedy for that stream. It takes
    over in two cases. Either the node cannot be rebuilt, and lacks at least one directory. Or only whole directories
    are missing: that of a single stream, or those of streams that the server has never started.
    """
    candidates = (cluster.stream(torn.key.account, torn.key.name) for torn in damage.streams)
    streams = [stream for stream in candidates if stream]
    lacks_directory = [node.name not in stream.directories for stream in streams]
    cannot_be_rebuilt = bool(damage.refusal)
    if cannot_be_rebuilt:
        return any(lacks_directory)
    lacks_only_directories = not damage.is_meta_torn and all(lacks_directory)
    return lacks_only_directories and _needs_no_rebuild(node, streams)


def _needs_no_rebuild(node: Node, missing_streams: list[Stream]) -> bool:
    """Tell whether a node lacks only one stream, or only streams that its server has never started.

    A server creates a replica that it has never started without a restart.
    """
    was_never_started = isinstance(node.jetstream, Seen) and not any(
        node.name in stream.listed_by for stream in missing_streams
    )
    return len(missing_streams) == 1 or was_never_started


def _lacks_only_jwts(cluster: Cluster, node: Node, damage: StoreDamage) -> bool:
    """Tell whether a server may never have created the streams, because it has no valid JWTs of their accounts."""
    tokens = (file.token for file in items_of(node.account_files) if isinstance(file.token, Token))
    accounts = {token.subject for token in tokens if not token.expires_at or token.expires_at > cluster.observed_at}
    is_unknown = accounts.isdisjoint(torn.key.account for torn in damage.streams)
    return bool(accounts) and is_unknown and not damage.is_meta_torn


def _has_content(node: Node) -> bool:
    return isinstance(node.store, Seen) and bool(node.store.value.accounts)


def _describe_missing_parts(damage: StoreDamage) -> str:
    """List what a torn store lacks: the state of the meta group, and the messages or Raft logs of streams."""
    without_messages = sum(not torn.has_messages for torn in damage.streams)
    without_log = len(damage.streams) - without_messages
    parts = ["the state of the meta group"] if damage.is_meta_torn else []
    if without_messages:
        parts.append(f"the messages of {plural(without_messages, 'stream')}")
    if without_log:
        parts.append(f"the Raft log of {plural(without_log, 'stream')}")
    return listing(parts)


def _evidence(node: Node, damage: StoreDamage) -> Iterator[EvidenceEntry]:
    if damage.is_meta_torn:
        yield EvidenceEntry(node.name, damage.store, "_js_/_meta_/", "missing or incomplete")
    for torn in damage.streams:
        messages = f"{short_key(torn.key.account)}/streams/{torn.key.name}/msgs/"
        expected = f"_js_/{torn.group}/" if torn.has_messages else messages
        yield EvidenceEntry(node.name, damage.store, expected, "missing or incomplete")
