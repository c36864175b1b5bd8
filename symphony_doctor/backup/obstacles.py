"""Saved streams that a server does not take back as they are (stream_backup.go, ``RestoreStreamV2``)."""

from __future__ import annotations

import math
from collections.abc import Iterator
from contextlib import suppress
from time import thread_time
from typing import Any, Final

from msgspec.structs import replace

from symphony_doctor.backup.memory_streams import as_published
from symphony_doctor.backup.restore.capacity import fit_streams, load_obstacle, saved_replicas
from symphony_doctor.backup.restore.origins import Key
from symphony_doctor.formats.backup_manifest import Manifest, SavedStream
from symphony_doctor.formats.nats.jwt import decode
from symphony_doctor.formats.nats.jwt_change import claims_of
from symphony_doctor.formats.nats.stream_archive import ENTRIES, Archive
from symphony_doctor.model.command import doctor_command, with_doctor_commands
from symphony_doctor.model.lookup import by_key
from symphony_doctor.safety.room import UNLIMITED, NodeRoom, Room, Space
from symphony_doctor.sources.backups import Backup

_UNREAD: Final = "it is too large to check against max_payload. Run `symphony-doctor backup verify --restore-test`"


def account_limits(backup: Backup, key: str) -> dict[str, Any]:
    """Return the limits in the saved JWT of an account; empty without a valid one."""
    with suppress(StopIteration, ValueError, KeyError, TypeError):
        file = next(each.jwt for each in backup.manifest.accounts if each.id == key and each.jwt)
        return dict(claims_of(decode(backup.read(file), "account"))["nats"]["limits"])
    return {}


def obstacle(backup: Backup, saved: SavedStream, payload: float, until: float = math.inf) -> tuple[str, str]:
    """Return why a stream cannot be restored under a payload limit, and a lesser warning."""
    warning = ""
    is_replayed = saved.method == "messages"
    if saved.archive is None or not saved.archive.path.endswith(ENTRIES) or thread_time() > until:
        return "", ""
    with suppress(OSError, ValueError, KeyError), backup.open(saved.archive) as file:
        for each, headers, _ in as_published(saved.config if is_replayed else {}, Archive(file), saved.saved_at):
            size = len(each.headers) + len(each.data)
            refused = f"it cannot be restored with message {each.sequence}"
            if size > payload:
                return f"{refused}. Raise max_payload of servers and account to {size}, or delete the message", ""
            if each.ttl is None and not is_replayed:
                return f"{refused}, whose Nats-TTL is not valid. Delete the message, and save again", ""
            if is_replayed and saved.config.get("allow_msg_counter") and each.header(b"Nats-Stream-Source"):
                return f"{refused} before NATS 2.15, because it is a sourced counter. Use file storage", ""
            if is_replayed and headers != each.headers:
                warning = "before NATS 2.15, a restore changes Nats- headers; schedules do not fire. Use file storage"
            elif 0 < (each.ttl or 0) < math.inf and not saved.config.get("allow_msg_ttl"):
                warning = "a restore drops messages whose Nats-TTL is over, although the stream keeps them"
            if thread_time() > until:
                break
        return "", warning
    return f"its archive cannot be read. Run {doctor_command('backup verify --restore-test')}", ""


def _beyond_account(backup: Backup, room: Room) -> Iterator[tuple[Key, str]]:
    """Yield the streams that their own account would not take back. Its limits can be lowered below their use."""
    uses = by_key((use.account, use) for use in room.streams.values())
    nodes = [
        NodeRoom(name=it.name, file=Space(UNLIMITED), memory=Space(UNLIMITED), version=it.version) for it in room.nodes
    ]
    for saved in (each for each in backup.manifest.streams if each.archive and each.account in room.accounts):
        account = room.accounts[saved.account]
        replicas = saved_replicas(saved)
        limits = account_limits(backup, saved.account) if saved.consumers else {}
        most = (limits.get("tiered_limits") or {}).get(f"R{replicas}", limits).get("max_ack_pending", 0)
        if names := [each.name for each in saved.consumers if 0 < most < each.config.get("max_ack_pending", 0)]:
            yield saved.key, f"Consumer {names[0]} exceeds the max_ack_pending of {most}"
        tier = account.tier(replicas)
        if not (
            tier
            and account.is_complete
            and max(tier.max_file, tier.max_memory, tier.max_streams, tier.max_consumers) > 0
        ):
            continue
        own = Room.of(nodes, [account], uses.get(saved.account, ()))
        anywhere = {**saved.config, "placement": None}
        with suppress(OSError, ValueError), backup.open(saved.files[-1]) as file:
            size = 0 if saved.files[-1].path.endswith(ENTRIES) else Archive(file).size
            fit = fit_streams(own, [replace(saved, config=anywhere)])[saved.key]
            ways = ({**anywhere, "num_replicas": n, "max_bytes": it} for n in (1, replicas) for it in (size, -1))
            if reason := (size and load_obstacle(own, saved, ways, size, 0)) if fit.replicas else fit.reason:
                yield saved.key, reason


def examined(backup: Backup, earlier: list[Backup], room: Room) -> Manifest:
    """Return the manifest with warnings. Reading is slow, so without a suspicion it gets a twentieth of the time."""
    manifest = backup.manifest
    found = {}
    payload = backup.manifest.limits.get("max_payload", math.inf)
    is_lowered = any(each.manifest.limits.get("max_payload", 0) > payload for each in earlier)
    suspects = {each.key for before in earlier for each in before.manifest.streams if each.warning}
    names = {each.id: each.name or each.id for each in manifest.accounts}
    warnings = []
    until = thread_time() + 0.2 + (manifest.finished_at - manifest.started_at).total_seconds() / 20
    checked = [each for each in manifest.streams if each.archive and each.archive.path.endswith(ENTRIES)]
    # a source adds a header to messages that can have the largest size already
    for each in sorted(checked, key=lambda it: (not it.config.get("sources"), it.messages)):
        own = account_limits(backup, each.account).get("payload", -1) if each.method == "messages" else -1
        end = math.inf if is_lowered or each.key in suspects or each.method == "messages" else until
        found[each.key] = "".join(obstacle(backup, each, own if 0 < own < payload else payload, end))
        is_unread = each.config.get("sources") and each.bytes > payload and thread_time() > end
        if text := found[each.key] or (with_doctor_commands(_UNREAD) if is_unread else ""):
            warnings.append(f"Stream {names.get(each.account)}/{each.name}: {text}")
    for (account, name), why in _beyond_account(backup, room):
        warnings.append(f"Stream {names.get(account)}/{name}: it cannot be restored within its account's limits. {why}")
    streams = tuple(replace(each, warning=found.get(each.key, "")) for each in manifest.streams)
    return replace(manifest, streams=streams, warnings=(*manifest.warnings, *warnings))
