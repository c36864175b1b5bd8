"""Saved streams that a server refuses or changes in a restore (stream_backup.go, ``RestoreStreamV2``)."""

from __future__ import annotations

import math
from collections.abc import Iterator
from contextlib import suppress
from itertools import product
from time import thread_time
from typing import Any, Final

from msgspec.structs import replace

from symphony_doctor.changes.backup.memory_streams import as_published
from symphony_doctor.changes.backup.restore.capacity import fit_streams, load_refusal, saved_replicas
from symphony_doctor.changes.backup.restore.origins import Key
from symphony_doctor.formats.backup_manifest import BackupManifest, SavedStream
from symphony_doctor.formats.nats.jwt import decode
from symphony_doctor.formats.nats.jwt_change import claims_of
from symphony_doctor.formats.nats.stream_archive import ENTRIES, Archive, ArchiveEntry
from symphony_doctor.model.command import doctor_command, with_doctor_commands
from symphony_doctor.model.lookup import by_key
from symphony_doctor.safety.room import UNLIMITED, AccountRoom, NodeRoom, Room, Space
from symphony_doctor.sources.backups import Backup

_TOO_LARGE_TO_CHECK: Final = (
    "it is too large to check against max_payload. Run `symphony-doctor backup verify --restore-test`"
)


def account_limits(backup: Backup, key: str) -> dict[str, Any]:
    """Return the limits in the saved JWT of an account; empty without a valid one."""
    with suppress(ValueError, KeyError, TypeError):
        for account in backup.manifest.accounts:
            if account.id == key and account.jwt:
                jwt = decode(backup.read(account.jwt), "account")
                return dict(claims_of(jwt)["nats"]["limits"])
    return {}


def find_restore_problem(
    backup: Backup, saved: SavedStream, max_payload: float, deadline: float = math.inf
) -> tuple[str, str]:
    """Check the saved messages of a stream, and return a pair: why a restore would fail, and how it would change them.

    At most one of the two texts is not empty. An unreadable archive counts as a failure. Of several changes, the
    last one is reported.

    Only an archive in the format of NATS 2.15 (``ENTRIES``) is checked, and only until the thread's CPU time passes the
    ``deadline``. ``max_payload`` is the size of the largest message that the servers accept.
    """
    if saved.archive is None or not saved.archive.path.endswith(ENTRIES):
        return "", ""
    if thread_time() > deadline:
        return "", ""
    with suppress(OSError, ValueError, KeyError), backup.open(saved.archive) as file:
        return _check_messages(saved, Archive(file), max_payload, deadline)
    # this is reached only after a suppressed error
    return f"its archive cannot be read. Run {doctor_command('backup verify --restore-test')}", ""


def _check_messages(saved: SavedStream, archive: Archive, max_payload: float, deadline: float) -> tuple[str, str]:
    """Read an archive, and return why a server would refuse a message, or else how a restore would change messages.

    The other text of the pair is empty. Reading ends at the first refused message, or when the thread's CPU time passes
    the ``deadline``.

    On a server before NATS 2.15, the doctor can save a stream by reading one message after another. A restore then
    replays the stream: it publishes each message again, and may have to change its headers for that.
    """
    is_replayed = saved.method == "messages"
    replay_config = saved.config if is_replayed else {}
    warning = ""
    for message, published_headers, _ in as_published(replay_config, archive, saved.saved_at):
        # 0 without a Nats-TTL header, and ``None`` if the header is invalid
        ttl = message.ttl
        if refusal := _message_refusal(saved, message, max_payload, has_valid_ttl=ttl is not None):
            return refusal, ""
        has_finite_ttl = ttl is not None and 0 < ttl < math.inf
        if is_replayed and published_headers != message.headers:
            warning = "before NATS 2.15, a restore changes Nats- headers; schedules do not fire. Use file storage"
        elif has_finite_ttl and not saved.config.get("allow_msg_ttl"):
            warning = "a restore drops messages whose Nats-TTL is over, although the stream keeps them"
        if thread_time() > deadline:
            break
    return "", warning


def _message_refusal(saved: SavedStream, message: ArchiveEntry, max_payload: float, *, has_valid_ttl: bool) -> str:
    """Return why a server would refuse a message in a restore; empty if it would accept it.

    A stream with the method ``messages`` is replayed: its messages are published again instead of uploaded.
    """
    is_replayed = saved.method == "messages"
    size = len(message.headers) + len(message.data)
    refused = f"it cannot be restored with message {message.sequence}"
    if size > max_payload:
        return f"{refused}. Raise max_payload of servers and account to {size}, or delete the message"
    if not has_valid_ttl and not is_replayed:
        return f"{refused}, whose Nats-TTL is not valid. Delete the message, and save again"
    is_replayed_counter = is_replayed and saved.config.get("allow_msg_counter")
    if is_replayed_counter and message.header(b"Nats-Stream-Source"):
        return f"{refused} before NATS 2.15, because it is a sourced counter. Use file storage"
    return ""


def add_restore_warnings(backup: Backup, earlier: list[Backup], room: Room) -> BackupManifest:
    """Return the manifest of a new backup, with a warning for each stream that a restore would refuse or change.

    ``earlier`` are the latest previous backups. ``room`` has the limits and the usage of servers and accounts.
    """
    manifest = backup.manifest
    account_names = {account.id: account.name or account.id for account in manifest.accounts}
    warnings = list(manifest.warnings)
    problems = {}
    for saved, problem, needs_restore_test in _check_archives(backup, earlier):
        problems[saved.key] = problem
        label = f"Stream {account_names.get(saved.account)}/{saved.name}"
        if problem:
            warnings.append(f"{label}: {problem}")
        elif needs_restore_test:
            warnings.append(f"{label}: {with_doctor_commands(_TOO_LARGE_TO_CHECK)}")
    for (account, name), reason in _streams_over_account_limits(backup, room):
        label = f"Stream {account_names.get(account)}/{name}"
        warnings.append(f"{label}: it cannot be restored within its account's limits. {reason}")
    streams = tuple(replace(saved, warning=problems.get(saved.key, "")) for saved in manifest.streams)
    return replace(manifest, streams=streams, warnings=tuple(warnings))


def _check_archives(backup: Backup, earlier: list[Backup]) -> Iterator[tuple[SavedStream, str, bool]]:
    """Read the archives of a new backup that have the format of NATS 2.15, to find problems in a later restore.

    Yield three values for each stream: its manifest entry; its problem, or an empty text; and whether the operator
    should test its restore, because it can have an oversized message and the time for reading has run out.

    Reading is slow, so all streams share a twentieth of the time that the backup took. A suspect stream has no time
    limit. A stream is suspect if ``max_payload`` is lower than in an ``earlier`` backup, if one of those warned of
    it, or if it was saved message by message.
    """
    manifest = backup.manifest
    max_payload = manifest.limits.get("max_payload", math.inf)
    was_limit_lowered = _had_higher_max_payload(earlier, max_payload)
    warned_before = _streams_with_warnings(earlier)
    backup_seconds = (manifest.finished_at - manifest.started_at).total_seconds()
    shared_deadline = thread_time() + 0.2 + backup_seconds / 20

    for saved in _streams_to_read(manifest):
        is_suspect = was_limit_lowered or saved.key in warned_before or saved.method == "messages"
        deadline = math.inf if is_suspect else shared_deadline
        payload_limit = _payload_limit(backup, saved, max_payload)
        refusal, warning = find_restore_problem(backup, saved, payload_limit, deadline)
        needs_restore_test = _can_have_oversized_message(saved, max_payload) and thread_time() > deadline
        yield saved, refusal or warning, needs_restore_test


def _had_higher_max_payload(backups: list[Backup], max_payload: float) -> bool:
    """Tell whether the servers accepted larger messages at the time of any of the backups. Streams may keep those."""
    return any(backup.manifest.limits.get("max_payload", 0) > max_payload for backup in backups)


def _can_have_oversized_message(saved: SavedStream, max_payload: float) -> bool:
    """Tell whether a stream can have a message above ``max_payload``, because its sources add a header to each one."""
    return bool(saved.config.get("sources")) and saved.bytes > max_payload


def _unlimited_nodes(room: Room) -> list[NodeRoom]:
    """Return the nodes of ``room`` with unlimited space. If a stream does not fit on them, its account is the cause."""
    return [
        NodeRoom(name=node.name, file=Space(UNLIMITED), memory=Space(UNLIMITED), version=node.version)
        for node in room.nodes
    ]


def _streams_with_warnings(backups: list[Backup]) -> set[Key]:
    """Return the streams of which any of the backups has warned that their restore has a problem."""
    keys: set[Key] = set()
    for backup in backups:
        keys.update(saved.key for saved in backup.manifest.streams if saved.warning)
    return keys


def _streams_to_read(manifest: BackupManifest) -> list[SavedStream]:
    """Return the streams whose archive has the format of NATS 2.15: those with sources first, then small before large.

    A source adds a header to each message that it copies, so a message of the largest allowed size becomes too large.
    """
    streams = [saved for saved in manifest.streams if saved.archive and saved.archive.path.endswith(ENTRIES)]
    return sorted(streams, key=lambda saved: (not saved.config.get("sources"), saved.messages))


def _payload_limit(backup: Backup, saved: SavedStream, server_limit: float) -> float:
    """Return the largest message size in a restore. The account's limit applies only if the messages are published."""
    if saved.method != "messages":
        return server_limit
    account_limit: float = account_limits(backup, saved.account).get("payload", -1)
    return account_limit if 0 < account_limit < server_limit else server_limit


def _streams_over_account_limits(backup: Backup, room: Room) -> Iterator[tuple[Key, str]]:
    """Yield each saved stream that its account's limits would keep from being restored, with the reason.

    That is possible because the limits of an account can be lowered below its usage. ``room`` has the limits and the
    usage of servers and accounts. A stream is yielded twice if both a consumer and the stream itself exceed a limit.
    """
    live_streams_by_account = by_key((stream.account, stream) for stream in room.streams.values())
    unlimited_nodes = _unlimited_nodes(room)
    for saved in backup.manifest.streams:
        can_be_checked = saved.archive and saved.account in room.accounts
        if not can_be_checked:
            continue
        account = room.accounts[saved.account]
        replicas = saved_replicas(saved)
        if reason := _consumer_refusal(backup, saved, replicas):
            yield saved.key, reason
        if not _has_known_limits(account, replicas):
            continue
        account_room = Room.of(unlimited_nodes, [account], live_streams_by_account.get(saved.account, ()))
        if reason := _capacity_refusal(backup, saved, replicas, account_room):
            yield saved.key, reason


def _consumer_refusal(backup: Backup, saved: SavedStream, replicas: int) -> str:
    """Name the first consumer of a stream that exceeds the account's ``max_ack_pending``; empty if none does."""
    if not saved.consumers:
        return ""
    limits = account_limits(backup, saved.account)
    tiers = limits.get("tiered_limits") or {}
    tier_limits = tiers.get(f"R{replicas}", limits)
    max_ack_pending = tier_limits.get("max_ack_pending", 0)
    for consumer in saved.consumers:
        if 0 < max_ack_pending < consumer.config.get("max_ack_pending", 0):
            return f"Consumer {consumer.name} exceeds the max_ack_pending of {max_ack_pending}"
    return ""


def _has_known_limits(account: AccountRoom, replicas: int) -> bool:
    """Tell whether an account's usage is fully known, and it limits streams with this number of replicas."""
    tier = account.tier(replicas)
    if not tier or not account.is_complete:
        return False
    return max(tier.max_file, tier.max_memory, tier.max_streams, tier.max_consumers) > 0


def _capacity_refusal(backup: Backup, saved: SavedStream, replicas: int, room: Room) -> str:
    """Return why a saved stream does not fit into its account's limits; empty if it fits, or its archive is unreadable.

    ``room`` has the limits and the usage of that account. The stream itself must fit. So must its unpacked tar file,
    if it has one, because a server counts that against the limits while it loads the stream.
    """
    # only the limits matter here, not the placement
    unplaced_config = {**saved.config, "placement": None}
    archive = saved.files[-1]
    with suppress(OSError, ValueError), backup.open(archive) as file:
        unpacked_bytes = 0 if archive.path.endswith(ENTRIES) else Archive(file).size
        fits = fit_streams(room, [replace(saved, config=unplaced_config)])
        fit = fits[saved.key]
        if not fit.replicas:
            return fit.reason
        if not unpacked_bytes:
            return ""
        # as in a restore, try one replica and all, each with a max_bytes that just fits and with none (-1)
        configs_to_try = (
            {**unplaced_config, "num_replicas": num_replicas, "max_bytes": max_bytes}
            for num_replicas, max_bytes in product((1, replicas), (unpacked_bytes, -1))
        )
        return load_refusal(room, saved, configs_to_try, unpacked_bytes, consumers=0)
    return ""
