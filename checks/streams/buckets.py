"""The system buckets, without which Symphony does not work."""

from __future__ import annotations

from symphony_doctor.api import (
    SYSTEM_BUCKETS,
    Cluster,
    EvidenceEntry,
    Finding,
    Gap,
    Iterator,
    Kind,
    Mapping,
    Reason,
    Remedy,
    Risk,
    Seen,
    Severity,
    Stream,
    StreamKey,
    Subject,
    check,
    known,
)
from symphony_doctor.internal_api import assignments_in, meta_logs, node_finding, with_precondition

from ..common.causes import AT_RISK, anywhere, of_same_account
from ..common.unread import read_first
from ..common.wording import account_text
from ..remedies.commands import restart_commands
from ..remedies.restoring import is_saved, restore_from_backup


@check(
    "JS005",
    name="system-bucket-missing",
    severity=Severity.ERROR,
    transient=True,
    needs=(Kind.STREAMS,),
    explained_by=(
        # empty buckets must not take the place of those that can still be saved
        *anywhere(*(cause.code for cause in AT_RISK)),
        *anywhere("DL006", "DL007", "QU001", "ID008", "ID009", "ID004", "JS006", "CF002"),
        # Symphony's own account
        *of_same_account("AC008", "AC005", "AC001", "AC003", "AC012"),
        *anywhere("AC009"),
    ),
    compares=True,
)
def system_bucket_missing(cluster: Cluster) -> Iterator[Finding | Gap]:
    """One of the seven system buckets of Symphony does not exist.

    What it means: its data is lost or never existed: roles, role assignments, shares, licenses, usage, business units
    or enforcement state.

    How it is seen: KV_symphony_roles or one of the other six is missing in the Symphony account, on every server or on
    every node's disk. Symphony does not document when it creates them. So this is an error only if a mirror or a backup
    shows that the bucket existed, or if the account has no stream at all. Otherwise it is information.

    What else it could be: Symphony never ran with a quorum in this cluster, or creates the bucket at its first use.

    By hand: `symphony-doctor backup restore`. Without a backup, restart Symphony on one node while the cluster has a
    quorum. It creates the missing buckets, without their former contents.

    Verify: `nats kv ls` in the Symphony account lists all seven.
    """
    streams_by_node, all_gaps = known(cluster, lambda node: node.streams)
    # an encrypted store hides the configurations of its streams, but not their names
    gaps = [gap for gap in all_gaps if gap.missing.reason is not Reason.ENCRYPTED]
    yield from gaps
    if gaps or not streams_by_node:
        return  # a node that was not read may have the only replica of a bucket
    for subject in _missing_bucket_subjects(cluster):
        yield _finding(cluster, subject, streams_by_node)


def _missing_bucket_subjects(cluster: Cluster) -> list[Subject]:
    """Return a subject for each missing system bucket. If all are missing, the Symphony account is the only subject."""
    account = cluster.symphony_account
    existing = _stream_names_in(cluster, account)
    missing = [bucket for bucket in SYSTEM_BUCKETS if bucket not in existing]
    if len(missing) == len(SYSTEM_BUCKETS):
        return [Subject("account", account or "symphony")]
    return [Subject("stream", bucket, account) for bucket in missing]


def _stream_names_in(cluster: Cluster, account: str | None) -> set[str]:
    """Return the names of an account's streams, without mirrors.

    Where no server reports, the names of encrypted directories count too. With ``None``, they count in any account.
    """
    names = {stream.name for stream in cluster.streams if stream.config.mirror is None and stream.account == account}
    for node in cluster.nodes:
        if not isinstance(node.stream_directories, Seen) or isinstance(node.jetstream, Seen):
            continue
        for directory in node.stream_directories.value:
            if directory.encrypted and account in {directory.account, None}:
                names.add(directory.name)
    return names


def _finding(cluster: Cluster, subject: Subject, streams_by_node: Mapping[str, Seen[object]]) -> Finding:
    """Return the finding that a system bucket is missing; or all of them, if the subject is the account."""
    nodes = sorted(streams_by_node)
    key = cluster.symphony_account
    account = f"account {account_text(cluster, key)}" if key else "the Symphony account"
    buckets: tuple[str, ...]
    if subject.kind == "stream":
        buckets = (subject.name,)
        title = f"System bucket {subject.name} does not exist"
        detail = f"Symphony needs it in {account}. It may have been deleted or lost."
    else:
        buckets = SYSTEM_BUCKETS
        title = "The system buckets do not exist"
        detail = f"Symphony needs seven system buckets in {account}: {', '.join(SYSTEM_BUCKETS)}."
    is_needed = _has_existed(cluster, buckets) or not _stream_names_in(cluster, key)
    remedies = _remedies(cluster, nodes[0], buckets)
    if not is_needed:
        detail = "No mirror or backup shows that it ever existed. Symphony may create a bucket at its first use."
        remedies = (Remedy("Only if it had data: restore it from a backup before any node restarts", ()),)
    return node_finding(
        title=title,
        detail=detail,
        subject=subject,
        evidence=(EvidenceEntry(node, streams_by_node[node].where, subject.name, "missing") for node in nodes),
        remedies=remedies,
        severity=None if is_needed else Severity.INFO,
    )


def _mirrors_of(cluster: Cluster, buckets: tuple[str, ...]) -> list[Stream]:
    return [stream for stream in cluster.streams if stream.name in buckets and stream.config.mirror is not None]


def _has_existed(cluster: Cluster, buckets: tuple[str, ...]) -> bool:
    """Tell whether a user's mirror or a backup shows that one of the missing buckets has existed."""
    # a mirror in memory has no directory, but the meta group's log on disk has its assignment
    assignments = assignments_in(*(meta for _, meta in meta_logs(cluster))).values()
    has_assigned_mirror = any(assigned.is_mirror and assigned.stream in buckets for assigned in assignments)
    keys = [StreamKey(cluster.symphony_account or "", bucket) for bucket in buckets]
    return has_assigned_mirror or bool(_mirrors_of(cluster, buckets)) or is_saved(cluster, keys)


def _remedies(cluster: Cluster, node: str, buckets: tuple[str, ...]) -> tuple[Remedy, ...]:
    """Return the remedies that restore missing buckets from a backup, or let Symphony on ``node`` create empty ones.

    The restore comes first only if a backup is known to have the buckets.
    """
    # mirrors keep the messages of the former bucket, and do not follow a new one
    mirrors = _mirrors_of(cluster, buckets)
    create = Remedy(
        f"Restart Symphony on {node} while the cluster has a quorum, so that it creates the missing buckets",
        restart_commands((node,)),
        Risk.DISRUPTIVE,
        # the restart leaves such mirrors behind, so `fix` also selects JS008, which repairs them
        brings=("JS008",) if mirrors else (),
        costs=("The buckets come back without their former data",),
    )
    if cluster.symphony_account is None:
        return (create,)  # a restore needs the account
    streams = [StreamKey(cluster.symphony_account, bucket) for bucket in buckets]
    # a bucket that Symphony has created again is in the way of the restore
    restore = with_precondition(restore_from_backup(cluster, streams), "Do not restart any node before the restore")
    if is_saved(cluster, streams):
        return restore, create

    # No backup is known to have the buckets, so creating them comes before the restore. Before both, offer to read the
    # nodes with mirrors, which shows whether those mirrors can be rebuilt
    return *_read_nodes_with_mirrors(cluster, mirrors), create, restore


def _read_nodes_with_mirrors(cluster: Cluster, mirrors: list[Stream]) -> list[Remedy]:
    """Return the commands that read the unread nodes with ``mirrors``, to learn whether the mirrors can be rebuilt."""
    mirror_nodes: set[str] = set()
    for mirror in mirrors:
        mirror_nodes |= mirror.listed_by | mirror.assigned
    read_configs = read_first(cluster, Kind.NATS_CONFIG, "whether their mirrors can be rebuilt", mirror_nodes)
    return [remedy for remedy in read_configs if remedy.commands]
