"""Saved messages that a server does not take back as they are (stream_backup.go, ``RestoreStreamV2``)."""

from __future__ import annotations

import math
from contextlib import suppress
from time import thread_time
from typing import Any, Final

from msgspec.structs import replace

from symphony_doctor.backup.memory_streams import as_published
from symphony_doctor.formats.backup_manifest import Manifest, SavedStream
from symphony_doctor.formats.nats.jwt import decode
from symphony_doctor.formats.nats.jwt_change import claims_of
from symphony_doctor.formats.nats.stream_archive import ENTRIES, Archive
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
    warning, is_replayed = "", saved.method == "messages"
    if saved.archive is None or not saved.archive.path.endswith(ENTRIES) or thread_time() > until:
        return "", ""
    with suppress(OSError, ValueError, KeyError), backup.open(saved.archive) as file:
        for each, headers, _ in as_published(saved.config if is_replayed else {}, Archive(file), saved.saved_at):
            size, refused = len(each.headers) + len(each.data), f"it cannot be restored with message {each.sequence}"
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
    return "its archive cannot be read. Run `symphony-doctor backup verify --restore-test`", ""


def examined(backup: Backup, earlier: list[Backup]) -> Manifest:
    """Return the manifest with warnings. Reading is slow, so without a suspicion it gets a twentieth of the time."""
    manifest, found, payload = backup.manifest, {}, backup.manifest.limits.get("max_payload", math.inf)
    is_lowered = any(each.manifest.limits.get("max_payload", 0) > payload for each in earlier)
    suspects = {each.key for before in earlier for each in before.manifest.streams if each.warning}
    names, warnings = {each.id: each.name or each.id for each in manifest.accounts}, []
    until = thread_time() + 0.2 + (manifest.finished_at - manifest.started_at).total_seconds() / 20
    checked = [each for each in manifest.streams if each.archive and each.archive.path.endswith(ENTRIES)]
    # a source adds a header to messages that can have the largest size already
    for each in sorted(checked, key=lambda it: (not it.config.get("sources"), it.messages)):
        own = account_limits(backup, each.account).get("payload", -1) if each.method == "messages" else -1
        end = math.inf if is_lowered or each.key in suspects or each.method == "messages" else until
        found[each.key] = "".join(obstacle(backup, each, own if 0 < own < payload else payload, end))
        is_unread = each.config.get("sources") and each.bytes > payload and thread_time() > end
        if text := found[each.key] or (_UNREAD if is_unread else ""):
            warnings.append(f"Stream {names.get(each.account)}/{each.name}: {text}")
    streams = tuple(replace(each, warning=found.get(each.key, "")) for each in manifest.streams)
    return replace(manifest, streams=streams, warnings=(*manifest.warnings, *warnings))
