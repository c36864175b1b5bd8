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
    StreamKey,
    Subject,
    check,
    known,
)
from symphony_doctor.internal_api import node_finding, with_precondition

from ..common.causes import AT_RISK, anywhere, of_same_account
from ..common.unread import read_first
from ..common.wording import account_words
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
        *anywhere(*(each.code for each in AT_RISK)),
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
    every node's disk.

    What else it could be: Symphony never ran with a quorum in this cluster. It creates the buckets when it starts.

    By hand: `symphony-doctor backup restore`. Without a backup, restart Symphony on one node while the cluster has a
    quorum. It creates the missing buckets, without their former contents.

    Verify: `nats kv ls` in the Symphony account lists all seven.
    """
    values, gaps = known(cluster, lambda node: node.streams)
    # an encrypted store hides the configurations of its streams, but not their names
    gaps = tuple(each for each in gaps if each.missing.reason is not Reason.ENCRYPTED)
    yield from gaps
    account = cluster.symphony_account
    owned = {stream.name for stream in cluster.streams if stream.config.mirror is None and stream.account == account}
    for node in cluster.nodes:
        if isinstance(node.stream_directories, Seen) and not isinstance(node.jetstream, Seen):
            owned.update(
                each.name
                for each in node.stream_directories.value
                if each.encrypted and account in {each.account, None}
            )
    missing = [bucket for bucket in SYSTEM_BUCKETS if bucket not in owned]
    # what a node that was not looked at may hold alone, as one of R=1, cannot be called missing
    if not missing or not values or gaps:
        return
    if len(missing) == len(SYSTEM_BUCKETS):
        yield _buckets_missing(cluster, Subject("account", account or "symphony"), "The system buckets do not", values)
        return
    for bucket in missing:
        yield _buckets_missing(cluster, Subject("stream", bucket, account), f"System bucket {bucket} does not", values)


def _buckets_missing(cluster: Cluster, subject: Subject, what: str, values: Mapping[str, Seen[object]]) -> Finding:
    nodes = tuple(sorted(values))
    key = cluster.symphony_account
    account = f"account {account_words(cluster, key)}" if key else "the Symphony account"
    return node_finding(
        title=f"{what} exist",
        detail=(
            f"Symphony needs it in {account}. It may have been deleted or lost, or never created."
            if subject.kind == "stream"
            else f"Symphony needs seven system buckets in {account}: {', '.join(SYSTEM_BUCKETS)}."
        ),
        subject=subject,
        evidence=(EvidenceEntry(node, values[node].where, subject.name, "missing") for node in nodes),
        remedies=_remedies(cluster, nodes[0], (subject.name,) if subject.kind == "stream" else SYSTEM_BUCKETS),
    )


def _remedies(cluster: Cluster, node: str, buckets: tuple[str, ...]) -> tuple[Remedy, ...]:
    # they keep the messages of the former bucket, and do not follow a new one
    mirrors = [each for each in cluster.streams if each.name in buckets and each.config.mirror is not None]
    create = Remedy(
        f"Restart Symphony on {node} while the cluster has a quorum, so that it creates the missing buckets",
        restart_commands((node,)),
        Risk.DISRUPTIVE,
        brings=("JS008",) if mirrors else (),
        costs=("The buckets come back without their former data",),
    )
    if cluster.symphony_account is None:
        return (create,)
    streams = [StreamKey(cluster.symphony_account, bucket) for bucket in buckets]
    # a bucket that Symphony has created again is in the way of the restore
    restore = with_precondition(restore_from_backup(cluster, streams), "Do not restart any node before the restore")
    if is_saved(cluster, streams):
        return restore, create
    holders = {name for each in mirrors for name in each.listed_by | each.assigned}
    reading = read_first(cluster, Kind.NATS_CONFIG, "whether their mirrors can be rebuilt", holders)
    return *(each for each in reading if each.commands), create, restore
