"""Room to store: JetStream's limits, the limits of streams, the disk itself."""

from __future__ import annotations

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
    on_each,
    plural,
    size_words,
)
from symphony_doctor.internal_api import edit_stream, gaps_of, items_of, node_finding, node_of, require, retention

from ..common.causes import of_same_subject, on_same_node
from ..common.failure_causes import NEARLY_FULL, fatal_line
from ..common.ongoing_complaints import events_of
from ..common.streams import largest_reservations, subject_of
from ..common.wording import account_words, login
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
    yield from _accounts(cluster, most_percent, full_percent)
    for node, jetstream in sorted(servers.items()):
        yield from _limits(cluster, node, jetstream, most_percent, full_percent)
    for stream in cluster.streams:
        if stream.state is not None and stream.by_leader and retention.refuses_when_full(stream.config):
            yield from _stream(cluster, stream, stream.state, most_percent, full_percent)
    for node, store in sorted(stores.items()):
        disk = store.value.disk
        there = node_of(cluster, node)
        fatal = fatal_line(there) if there.is_down else None
        if fatal is not None and fatal.reason is FatalReason.DISK:
            continue  # the checks on nodes that are down name it as the reason
        if disk is not None and disk.used_percent >= most_percent and disk.free < least_free_bytes:
            held = servers[node].value.streams if node in servers else ()
            largest = _largest(cluster, (each for each in held if each.config.is_file), disk.size - disk.free)
            yield _disk(there, store.value, disk, full_percent, largest)
        elif disk is not None and disk.used_files_percent >= most_percent and disk.free_files < least_free_files:
            yield _files(there, store.value, disk, full_percent)


def _severity(percent: float, full: float) -> Severity:
    return Severity.ERROR if percent >= full else Severity.WARNING


_REACHED = 99.5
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

_MAX_NAMED = 3
_NOTABLE = 0.05
"""The share of the used space from which on a stream is named."""


def _largest(cluster: Cluster, streams: Iterable[StreamState], used: int, *, all_replicas: bool = False) -> str:
    """Return a sentence, after a space, on the streams that take most of the used bytes; empty if none stands out."""

    def size(state: StreamState) -> int:
        return state.stored_bytes * (state.config.num_replicas if all_replicas else 1)

    parts = []
    for state in sorted(streams, key=size, reverse=True)[:_MAX_NAMED]:
        if used > 0 and size(state) >= _NOTABLE * used:
            is_limited = any(retention.number(state.config, key) for key in ("max_bytes", "max_msgs", "max_age"))
            parts.append(
                f"{state.config.name} of account {account_words(cluster, state.account)} takes "
                f"{size_words(size(state))} ({min(100, 100 * size(state) // used)} %)"
                + ("" if is_limited else " and has no limit on its size or age")
            )
    return "".join(f" Stream {each}." for each in parts)


def _limits(cluster: Cluster, node: str, seen: Seen[JetStream], most: float, full: float) -> Iterator[Finding]:
    jetstream = seen.value
    for name, limit, stored, reserved in (
        ("max_mem", jetstream.max_memory, jetstream.memory, jetstream.reserved_memory),
        ("max_file", jetstream.max_storage, jetstream.storage, jetstream.reserved_storage),
    ):
        if not jetstream.enabled or limit <= 0:
            continue
        used, what = max((stored, "stored"), (reserved, "reserved"))
        percent = 100 * used / limit
        if percent < most:
            continue
        is_file = name == "max_file"
        held = (each for each in jetstream.streams if each.config.is_file is is_file)
        largest = _largest(cluster, held, stored) if what == "stored" else ""
        raising = raise_limit(cluster, node, name, used, "above the used size, and give all nodes that new value")
        yield node_finding(
            title=f"JetStream on {node} is at {percent:.0f} % of {name}: {size_words(used)} {what} of "
            f"{size_words(limit)}",
            detail=f"At {name}, the server will refuse new data and new replicas."
            + largest
            + (" Replicas that could not write stay stopped until the next start." if what == "stored" else "")
            + (
                f" {found}."
                if what == "reserved" and (found := largest_reservations(jetstream, is_file=is_file))
                else ""
            ),
            subject=Subject("node", node)
            if what == "stored" and percent >= _REACHED
            else Subject("setting", f"jetstream.{name} of {node}"),
            from_settings=(f"jetstream.{name}",),
            evidence=EvidenceEntry(node, seen.where, f"less than {most:g} % of {name}", f"{percent:.0f} % {what}"),
            remedies=(raising, replace(_LIMIT_STREAM, restarts_by_hand=(node,)))
            if largest
            else (_FIND_LARGEST, raising),
            severity=_severity(percent, full) if what == "stored" else None,
            decision=f"Decide whether to raise {name} on all nodes or to delete "
            + ("data" if what == "stored" else "streams that reserve space"),
        )


def _accounts(cluster: Cluster, most: float, full: float) -> Iterator[Finding]:
    limits = {
        (account.key, is_file): limit
        for account in cluster.accounts
        for is_file, limit in ((False, account.token.max_memory), (True, account.token.max_file))
        if limit > 0
    }
    held: dict[tuple[str, bool], dict[str, int]] = {key: {} for key in limits}
    states: dict[tuple[str, bool], list[StreamState]] = {key: [] for key in limits}
    for stream in cluster.streams:
        used = held.get((stream.account, stream.config.is_file))
        if used is not None and stream.state is not None and stream.by_leader:
            size = stream.state.stored_bytes * stream.config.num_replicas
            used[stream.state.leader] = used.get(stream.state.leader, 0) + size
            states[stream.account, stream.config.is_file].append(stream.state)
    for (account, is_file), used in held.items():
        limit = limits[account, is_file]
        stored = sum(used.values())
        percent = 100 * stored / limit
        if percent < most:
            continue
        kind = "disk" if is_file else "memory"
        largest = _largest(cluster, states[account, is_file], stored, all_replicas=True)
        yield node_finding(
            title=f"Account {account_words(cluster, account)} is at {percent:.0f} % of its {kind} limit: "
            f"{size_words(stored)} of {size_words(limit)}",
            detail="At the limit in its JWT, the servers will refuse all writes of the account, even with free space."
            + largest,
            subject=Subject("account", account),
            evidence=(
                EvidenceEntry(
                    leader, "JSZ", f"less than {most:g} % of {limit} in total", f"{size}, all replicas together"
                )
                for leader, size in sorted(used.items())
            ),
            remedies=Remedy(
                "Reissue the account's JWT with a larger limit and push it to all servers, or remove data that is "
                "not needed",
                push_commands(f"accounts/{account}.jwt"),
            ),
            severity=_severity(percent, full),
            decision="Decide whether to raise the limit of the account or to delete data",
        )


def _stream(cluster: Cluster, stream: Stream, state: StreamState, most: float, full: float) -> Iterator[Finding]:
    for key, used in (("max_bytes", state.stored_bytes), ("max_msgs", state.messages)):
        limit = retention.number(stream.config, key)
        if limit <= 0 or 100 * used / limit < most:
            continue
        percent = 100 * used / limit
        amount, of = (size_words(used), size_words(limit)) if key == "max_bytes" else (f"{used:,}", f"{limit:,}")
        # `kv edit` would reset max_msgs, so it is never used for a bucket that has it
        option = "--max-bytes" if key == "max_bytes" else "--max-msgs"
        change = edit_stream(stream.name, stream.config, option, 2 * limit, bucket_option="--max-bucket-size")
        remedy = Remedy(
            "Raise the limit or remove data that is not needed",
            (change,),
            preconditions=(login(cluster, stream.account),),
        )
        yield node_finding(
            title=f"Stream {stream.name} is at {percent:.0f} % of its {key}: {amount} of {of}",
            detail="At the limit, the stream will refuse new messages.",
            subject=subject_of(stream),
            evidence=EvidenceEntry(state.leader, "JSZ", f"less than {most:g} % of {key} {limit}", f"{used}"),
            remedies=with_request(remedy, "update", stream, **{key: 2 * limit}),
            severity=_severity(percent, full),
            decision=f"Decide whether to raise {key} of the stream or to delete data",
        )


def _disk(node: Node, store: Store, disk: Disk, full: float, largest: str) -> Finding:
    free = disk.free
    percent = disk.used_percent
    severity = _severity(percent, full)
    commands = [Inspect(("df", "-h", NodePath(store.path)))]
    if volume := _own_volume(store, disk):
        commands.append(Inspect(("du", "-axh", "-d", "1", NodePath(volume))))
    # accounts, and the streams of each
    commands.append(Inspect(("du", "-xh", "-d", "3", NodePath(store.path))))
    return node_finding(
        title=f"The storage disk of {node.name} is {percent:.0f} % full: {size_words(free)} left",
        detail=f"If the disk is full, the server will disable JetStream until it restarts.{largest}",
        subject=Subject("file", f"{node.name}/storage"),
        evidence=EvidenceEntry(
            node.name, store.path, "free disk space", f"{percent:.1f} % used, {size_words(free)} free"
        ),
        remedies=_make_room(node, severity, f"Free disk space on {node.name}", "what uses it", commands),
        severity=severity,
        # another limit makes no room, and a finding on it must not hide this node
        is_independent=severity is Severity.ERROR,
    )


_FILES_OF_A_STREAM = 100
"""More files than a new stream with a few consumers needs."""


def _files(node: Node, store: Store, disk: Disk, full: float) -> Finding:
    left = plural(disk.free_files, "free inode") if disk.free_files else "no free inodes"
    severity = Severity.ERROR if disk.free_files < _FILES_OF_A_STREAM else _severity(disk.used_files_percent, full)
    commands = (
        Inspect(("df", "-i", NodePath(store.path))),
        Inspect(("du", "--inodes", "-xd", "3", NodePath(_own_volume(store, disk) or store.path))),
    )
    task = f"Delete files that are not needed on {node.name}"
    return node_finding(
        title=f"The storage disk of {node.name} has {left}",
        detail="Each new file needs an inode. Without one, no bucket can be created, "
        f"although {size_words(disk.free)} are free.",
        subject=Subject("file", f"{node.name}/storage"),
        evidence=EvidenceEntry(node.name, store.path, "free inodes", f"{disk.free_files} of {disk.files}"),
        remedies=_make_room(node, severity, task, "where the most files are", commands),
        severity=severity,
        is_independent=severity is Severity.ERROR,
    )


def _own_volume(store: Store, disk: Disk) -> str:
    """Return the mount point of a store; empty if it is unknown or the root, which takes too long to measure."""
    mount = disk.mount.rstrip("/")
    return mount if f"{store.real_path or store.path}/".startswith(f"{mount}/") else ""


def _make_room(node: Node, severity: Severity, task: str, shown: str, commands: Iterable[AnyStep]) -> Remedy:
    """Return the remedy for a full disk, with a restart if the server has stopped something that stays stopped."""
    stopped = _stopped_part(node) if severity is Severity.ERROR else ""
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


def _stopped_part(node: Node) -> str:
    """Return a clause on what a running server may have stopped after a failed write; empty if nothing."""
    if not node.is_up:
        return ""
    if isinstance(node.jetstream_enabled, Seen) and not node.jetstream_enabled.value:
        return "JetStream stays off"
    is_unhealthy = isinstance(node.health, Seen) and not node.health.value.ok
    has_failed_write = any(events_of(items_of(node.log), LogKind.STORE))
    return "replicas that could not write stay stopped" if is_unhealthy or has_failed_write else ""
