"""Room to store: JetStream's limits, the limits of streams, the disk itself."""

from __future__ import annotations

from collections import Counter
from typing import NamedTuple

from msgspec.structs import replace
from symphony_doctor.api import (
    AnyStep,
    Cluster,
    Disk,
    EvidenceEntry,
    FatalReason,
    Finding,
    Gap,
    Inspect,
    Iterable,
    Iterator,
    JetStream,
    Kind,
    LogKind,
    Node,
    NodePath,
    Remedy,
    RequestEffect,
    Risk,
    Seen,
    Severity,
    Store,
    Stream,
    StreamState,
    Subject,
    check,
    format_size,
    on_each,
    plural,
)
from symphony_doctor.internal_api import edit_stream, gaps_of, items_of, node_finding, node_of, require, retention

from ..common.causes import of_same_subject, on_same_node
from ..common.failure_causes import NEARLY_FULL, start_obstacle
from ..common.ongoing_complaints import events_of
from ..common.streams import largest_reservations, subject_of
from ..common.wording import account_text, login
from ..remedies.commands import REPORT_JETSTREAM, RESTART, push_commands, report
from ..remedies.procedures import step
from ..remedies.requests import with_request
from ..remedies.settings import raise_limit


@check(
    "JS009",
    name="storage-nearly-full",
    severity=Severity.WARNING,
    needs=(Kind.JETSTREAM, Kind.STORE, Kind.ACCOUNT_CLAIMS),
    explained_by=(*on_same_node("CF003"), *of_same_subject("CO005")),
    affects_requests=RequestEffect.LIKELY,
)
def storage_nearly_full(
    cluster: Cluster,
    *,
    most_percent: float = NEARLY_FULL,
    full_percent: float = 97.0,
    least_free_bytes: int = 20 * 2**30,
    least_free_files: int = 10_000,
) -> Iterator[Finding | Gap]:
    """A JetStream limit, an account limit, a stream limit or the disk is nearly reached.

    What it means: at its limit JetStream refuses new data ('insufficient resources', err_code 10023; of an account
    'resource limits exceeded for account', 10002), and a bucket refuses new keys. A server with a full disk disables
    JetStream, and does not count toward the quorum until it restarts.

    How it is seen: the doctor compares the stored and reserved sizes with the limits for memory and disk (JSZ). It
    compares the size of a stream with max_bytes or max_msgs if the stream discards new messages. It compares the
    storage of an account, all replicas together, with the limits of its JWT, except for limits by tier. It reports the
    file system of a storage directory with less than least_free_bytes of free space, or room for fewer than
    least_free_files more files (inodes). At full_percent or more, the finding is an error. It names the largest
    streams.

    What else it could be: the storage directory is a copy on the disk of another machine.

    By hand: raise the limit, remove data that is not needed, or free disk space. If the server has disabled JetStream
    or stopped replicas, restart it afterwards.

    Verify: `nats server report jetstream`, `df -h` and `df -i` show free space.
    """
    servers = yield from require(cluster, lambda node: node.jetstream)
    stores = yield from require(cluster, lambda node: node.store)
    yield from gaps_of(cluster, Kind.ACCOUNT_CLAIMS)

    yield from _account_limit_findings(cluster, most_percent, full_percent)
    for name, jetstream in sorted(servers.items()):
        yield from _server_limit_findings(cluster, name, jetstream, most_percent, full_percent)
    yield from _nearly_full_streams(cluster, most_percent, full_percent)

    for name, store in sorted(stores.items()):
        node = node_of(cluster, name)
        disk = store.value.disk
        # if a full disk has stopped the node, the check for nodes that are down reports that as the reason
        if _has_stopped_for_full_disk(node) or disk is None:
            continue
        lacks_space = _lacks_space(disk, most_percent, least_free_bytes)
        lacks_inodes = _lacks_inodes(disk, most_percent, least_free_files)
        if lacks_space:
            largest = _largest_streams_text(cluster, _streams_on_disk(node), disk.size - disk.free)
            yield _full_disk_finding(node, store.value, disk, full_percent, largest)
        elif lacks_inodes:
            yield _few_inodes_finding(node, store.value, disk, full_percent)


def _lacks_space(disk: Disk, most_percent: float, least_free_bytes: int) -> bool:
    """Tell whether a disk is nearly full. A high percentage is not enough: a large disk can still have much room."""
    return disk.used_percent >= most_percent and disk.free < least_free_bytes


def _lacks_inodes(disk: Disk, most_percent: float, least_free_files: int) -> bool:
    """Tell whether a file system has nearly run out of inodes, both as a percentage and as a number of files."""
    return disk.used_files_percent >= most_percent and disk.free_files < least_free_files


def _nearly_full_streams(cluster: Cluster, most_percent: float, full_percent: float) -> Iterator[Finding]:
    """Yield the findings on streams that have used ``most_percent`` of a limit, according to their leader.

    A stream that discards its old messages never becomes full, so only streams that refuse new messages count.
    """
    for stream in cluster.streams:
        if stream.state is not None and stream.by_leader and retention.refuses_when_full(stream.config):
            yield from _stream_limit_findings(cluster, stream, stream.state, most_percent, full_percent)


def _streams_on_disk(node: Node) -> list[StreamState]:
    """Return the streams with file storage that the server of a node reports; empty if there is no report."""
    states = node.jetstream.value.streams if isinstance(node.jetstream, Seen) else ()
    return [state for state in states if state.config.is_file]


def _has_stopped_for_full_disk(node: Node) -> bool:
    fatal = start_obstacle(node) if node.is_down else None
    return fatal is not None and fatal.reason is FatalReason.DISK


def _severity(percent: float, full_percent: float) -> Severity:
    return Severity.ERROR if percent >= full_percent else Severity.WARNING


_LIMIT_REACHED_PERCENT = 99.5
"""Percent of a limit where the next write fails: the server then stops the replica that it was for."""


_FIND_LARGEST = Remedy(
    "Find the accounts and streams that use the most space, with system-account credentials",
    (REPORT_JETSTREAM, report("accounts")),
)
_LIMIT_STREAM = Remedy(
    "Set max_bytes or max_age on the largest stream, if its oldest messages may be deleted",
    (),
    follow_ups=("Restart Symphony on each node whose replicas stay stopped, one node at a time",),
)

_MAX_NAMED_STREAMS = 3
_MIN_NAMED_SHARE = 0.05
"""The share of the used space from which on a stream is named."""


def _largest_streams_text(
    cluster: Cluster, streams: Iterable[StreamState], used_bytes: int, *, all_replicas: bool = False
) -> str:
    """Return a sentence on each stream that takes a large share of ``used_bytes``; empty if none stands out.

    Each sentence has a leading space. With ``all_replicas``, a stream counts once for each of its replicas.
    """

    def size_of(state: StreamState) -> int:
        replicas = state.config.num_replicas if all_replicas else 1
        return state.stored_bytes * replicas

    text = ""
    for state in sorted(streams, key=size_of, reverse=True)[:_MAX_NAMED_STREAMS]:
        size = size_of(state)
        stands_out = used_bytes > 0 and size >= _MIN_NAMED_SHARE * used_bytes
        if not stands_out:
            continue
        percent = min(100, 100 * size // used_bytes)
        is_limited = any(retention.number(state.config, key) for key in ("max_bytes", "max_msgs", "max_age"))
        remark = "" if is_limited else " and has no limit on its size or age"
        text += (
            f" Stream {state.config.name} of account {account_text(cluster, state.account)} takes "
            f"{format_size(size)} ({percent} %){remark}."
        )
    return text


class _ServerLimit(NamedTuple):
    """A server's JetStream limit for memory or for files, and the bytes that count against it."""

    setting: str
    max_bytes: int
    stored_bytes: int
    reserved_bytes: int

    @property
    def used_bytes(self) -> int:
        """Return the stored or the reserved bytes, whichever is nearer to the limit."""
        return max(self.stored_bytes, self.reserved_bytes)

    @property
    def percent(self) -> float:
        """Return the used share of the limit, which must be positive."""
        return 100 * self.used_bytes / self.max_bytes


def _server_limit_findings(
    cluster: Cluster, node: str, report: Seen[JetStream], most_percent: float, full_percent: float
) -> Iterator[Finding]:
    """Yield a finding for max_mem and for max_file, if a server has stored or reserved ``most_percent`` of it."""
    jetstream = report.value
    if not jetstream.enabled:
        return
    limits = (
        _ServerLimit("max_mem", jetstream.max_memory, jetstream.memory, jetstream.reserved_memory),
        _ServerLimit("max_file", jetstream.max_storage, jetstream.storage, jetstream.reserved_storage),
    )
    for limit in limits:
        if limit.max_bytes > 0 and limit.percent >= most_percent:
            yield _server_limit_finding(cluster, node, report, limit, most_percent, full_percent)


def _server_limit_finding(
    cluster: Cluster, node: str, report: Seen[JetStream], limit: _ServerLimit, most_percent: float, full_percent: float
) -> Finding:
    """Return the finding that a server is near one of its limits, through stored data or through reservations.

    Only stored data can make it an error, because only then do writes fail.
    """
    setting = limit.setting
    is_file = setting == "max_file"
    subject = Subject("setting", f"jetstream.{setting} of {node}")
    detail = f"At {setting}, the server will refuse new data and new replicas."
    raise_setting = raise_limit(
        cluster, node, setting, limit.used_bytes, "above the used size, and give all nodes that new value"
    )
    # unless the detail can name the largest streams, the first remedy is to find them
    remedies = (_FIND_LARGEST, raise_setting)

    if limit.stored_bytes >= limit.reserved_bytes:
        usage = "stored"
        to_delete = "data"
        severity = _severity(limit.percent, full_percent)
        states = [state for state in report.value.streams if state.config.is_file is is_file]
        largest = _largest_streams_text(cluster, states, limit.stored_bytes)
        detail += f"{largest} Replicas that could not write stay stopped until the next start."
        # the largest streams are known, so limiting them is the alternative to a higher limit
        if largest:
            # the replicas that could not write need a restart; naming the node lets the gate judge that restart
            remedies = (raise_setting, replace(_LIMIT_STREAM, restarts_by_hand=(node,)))
        if limit.percent >= _LIMIT_REACHED_PERCENT:
            subject = Subject("node", node)  # the server stops replicas, so the node itself is affected
    else:
        usage = "reserved"
        to_delete = "streams that reserve space"
        severity = None  # that of the check, a warning
        reservations = largest_reservations(report.value, is_file=is_file)
        if reservations:
            detail += f" {reservations}."

    expected = f"less than {most_percent:g} % of {setting}"
    return node_finding(
        title=f"JetStream on {node} is at {limit.percent:.0f} % of {setting}: "
        f"{format_size(limit.used_bytes)} {usage} of {format_size(limit.max_bytes)}",
        detail=detail,
        subject=subject,
        # the key of nats.config whose running value leads to this finding
        from_settings=(f"jetstream.{setting}",),
        evidence=EvidenceEntry(node, report.where, expected, f"{limit.percent:.0f} % {usage}"),
        remedies=remedies,
        severity=severity,
        decision=f"Decide whether to raise {setting} on all nodes or to delete {to_delete}",
    )


def _account_limit_findings(cluster: Cluster, most_percent: float, full_percent: float) -> Iterator[Finding]:
    """Yield a finding for each memory or disk limit in an account's JWT of which ``most_percent`` is used.

    Every replica of a stream counts against the limit.

    From ``full_percent`` on, the finding is an error instead of a warning.
    """
    for (account_key, is_file), usage in _usage_of_account_limits(cluster).items():
        limit = usage.limit
        stored_bytes = sum(usage.bytes_by_leader.values())
        percent = 100 * stored_bytes / limit
        if percent < most_percent:
            continue
        kind = "disk" if is_file else "memory"
        largest = _largest_streams_text(cluster, usage.streams, stored_bytes, all_replicas=True)
        expected = f"less than {most_percent:g} % of {limit} in total"
        yield node_finding(
            title=f"Account {account_text(cluster, account_key)} is at {percent:.0f} % of its {kind} limit: "
            f"{format_size(stored_bytes)} of {format_size(limit)}",
            detail="At the limit in its JWT, the servers will refuse all writes of the account, even with free space."
            + largest,
            subject=Subject("account", account_key),
            evidence=(
                EvidenceEntry(leader, "JSZ", expected, f"{size}, all replicas together")
                for leader, size in sorted(usage.bytes_by_leader.items())
            ),
            remedies=Remedy(
                "Reissue the account's JWT with a larger limit and push it to all servers, or remove data that is "
                "not needed",
                push_commands(f"accounts/{account_key}.jwt"),
            ),
            severity=_severity(percent, full_percent),
            decision="Decide whether to raise the limit of the account or to delete data",
        )


class _AccountUsage(NamedTuple):
    """The memory or disk limit of one account in bytes, and the streams that count against it."""

    limit: int
    streams: list[StreamState]
    bytes_by_leader: Counter[str]
    """the size of all replicas of the streams that each server leads"""


def _usage_of_account_limits(cluster: Cluster) -> dict[tuple[str, bool], _AccountUsage]:
    """Return the usage of each storage limit in an account's JWT. The key is the account, and true for the disk limit.

    A stream counts with all its replicas, and only if its leader has reported its size.
    """
    usages: dict[tuple[str, bool], _AccountUsage] = {}
    for account in cluster.accounts:
        for is_file, limit in ((False, account.token.max_memory), (True, account.token.max_file)):
            if limit > 0:
                usages[account.key, is_file] = _AccountUsage(limit, [], Counter())
    for stream in cluster.streams:
        key = (stream.account, stream.config.is_file)
        if key in usages and stream.state is not None and stream.by_leader:
            usage = usages[key]
            usage.streams.append(stream.state)
            usage.bytes_by_leader[stream.state.leader] += stream.state.stored_bytes * stream.config.num_replicas
    return usages


def _stream_limit_findings(
    cluster: Cluster, stream: Stream, state: StreamState, most_percent: float, full_percent: float
) -> Iterator[Finding]:
    """Yield a finding for max_bytes and for max_msgs, if a stream has used ``most_percent`` of it.

    The remedy doubles the limit.
    """
    for setting, used in (("max_bytes", state.stored_bytes), ("max_msgs", state.messages)):
        limit = retention.number(stream.config, setting)
        if limit <= 0:
            continue  # unlimited
        percent = 100 * used / limit
        if percent < most_percent:
            continue
        if setting == "max_bytes":
            usage = f"{format_size(used)} of {format_size(limit)}"
            option = "--max-bytes"
        else:
            usage = f"{used:,} of {limit:,}"
            option = "--max-msgs"
        # `kv edit` would reset max_msgs, so edit_stream never uses the bucket option for a bucket that has it
        change = edit_stream(stream.name, stream.config, option, 2 * limit, bucket_option="--max-bucket-size")
        remedy = Remedy(
            "Raise the limit or remove data that is not needed",
            (change,),
            preconditions=(login(cluster, stream.account),),
        )
        expected = f"less than {most_percent:g} % of {setting} {limit}"
        yield node_finding(
            title=f"Stream {stream.name} is at {percent:.0f} % of its {setting}: {usage}",
            detail="At the limit, the stream will refuse new messages.",
            subject=subject_of(stream),
            evidence=EvidenceEntry(state.leader, "JSZ", expected, f"{used}"),
            # this adds the stream update that `fix` sends in place of the command
            remedies=with_request(remedy, "update", stream, **{setting: 2 * limit}),
            severity=_severity(percent, full_percent),
            decision=f"Decide whether to raise {setting} of the stream or to delete data",
        )


def _full_disk_finding(node: Node, store: Store, disk: Disk, full_percent: float, largest_streams_text: str) -> Finding:
    """Return the finding that the disk of a store is nearly full, with commands that show what uses the space.

    From ``full_percent`` on, it is an error. ``largest_streams_text`` is appended to the detail.
    """
    free = disk.free
    percent = disk.used_percent
    severity = _severity(percent, full_percent)
    commands = [Inspect(("df", "-h", NodePath(store.path)))]
    # this is empty if the mount point is unknown, or is the root, which takes too long to measure
    volume = _mount_point(store, disk)
    if volume:
        commands.append(Inspect(("du", "-axh", "-d", "1", NodePath(volume))))
    # a depth of 3 shows the accounts, and the streams of each
    commands.append(Inspect(("du", "-xh", "-d", "3", NodePath(store.path))))
    return node_finding(
        title=f"The storage disk of {node.name} is {percent:.0f} % full: {format_size(free)} left",
        detail=f"If the disk is full, the server will disable JetStream until it restarts.{largest_streams_text}",
        subject=Subject("file", f"{node.name}/storage"),
        evidence=EvidenceEntry(
            node.name, store.path, "free disk space", f"{percent:.1f} % used, {format_size(free)} free"
        ),
        remedies=_make_room(node, severity, f"Free disk space on {node.name}", "what uses it", commands),
        severity=severity,
        # a change of a JetStream limit frees no disk space, so a finding on a limit must not hide this one
        is_independent=severity is Severity.ERROR,
    )


_FILES_OF_A_STREAM = 100
"""More files than a new stream with a few consumers needs."""


def _few_inodes_finding(node: Node, store: Store, disk: Disk, full_percent: float) -> Finding:
    """Return the finding that the disk of a store has few free inodes. It is an error if a new stream may not fit."""
    free_inodes = plural(disk.free_files, "free inode") if disk.free_files else "no free inodes"
    may_refuse_new_stream = disk.free_files < _FILES_OF_A_STREAM
    severity = Severity.ERROR if may_refuse_new_stream else _severity(disk.used_files_percent, full_percent)
    directory = _mount_point(store, disk) or store.path
    commands = (
        Inspect(("df", "-i", NodePath(store.path))),
        Inspect(("du", "--inodes", "-xd", "3", NodePath(directory))),
    )
    task = f"Delete files that are not needed on {node.name}"
    return node_finding(
        title=f"The storage disk of {node.name} has {free_inodes}",
        detail="Each new file needs an inode. Without one, no bucket can be created, "
        f"although {format_size(disk.free)} are free.",
        subject=Subject("file", f"{node.name}/storage"),
        evidence=EvidenceEntry(node.name, store.path, "free inodes", f"{disk.free_files} of {disk.files}"),
        remedies=_make_room(node, severity, task, "where the most files are", commands),
        severity=severity,
        # a change of a JetStream limit frees no inodes, so a finding on a limit must not hide this one
        is_independent=severity is Severity.ERROR,
    )


def _mount_point(store: Store, disk: Disk) -> str:
    """Return the mount point of a store; empty if it is unknown or the root, which takes too long to measure."""
    mount = disk.mount.rstrip("/")
    return mount if f"{store.real_path or store.path}/".startswith(f"{mount}/") else ""


def _make_room(node: Node, severity: Severity, task: str, shown: str, commands: Iterable[AnyStep]) -> Remedy:
    """Return the remedy for a full disk: the ``task``, and ``commands`` whose output is described by ``shown``.

    After a failed write, a server keeps JetStream or a replica stopped. The remedy then ends with a restart.
    """
    # this is a phrase on what the server has stopped, or empty
    stopped = _stopped_until_restart(node) if severity is Severity.ERROR else ""
    if not stopped:
        return Remedy(f"{task}; these commands show {shown}", on_each((node.name,), *commands))
    return Remedy(
        task,
        (
            *step(f"1. {task}. These commands show {shown}", *commands, node=node.name),
            *step("2. When there is room, restart Symphony", RESTART, node=node.name),
        ),
        Risk.DISRUPTIVE,
        follow_ups=(f"Restart Symphony there, because {stopped} until then",),
    )


def _stopped_until_restart(node: Node) -> str:
    """Return a clause on what a running server may have stopped after a failed write; empty if nothing."""
    if not node.is_up:
        return ""
    if isinstance(node.jetstream_enabled, Seen) and not node.jetstream_enabled.value:
        return "JetStream stays off"
    is_unhealthy = isinstance(node.health, Seen) and not node.health.value.ok
    has_failed_write = any(events_of(items_of(node.log), LogKind.STORE))
    return "replicas that could not write stay stopped" if is_unhealthy or has_failed_write else ""
