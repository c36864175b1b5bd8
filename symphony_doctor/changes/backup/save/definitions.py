"""The accounts that have nothing but mirrors in memory, as most of Symphony's users do. A backup needs no login there.

Only the configuration of such a mirror is saved, and the system account can read that. A login could need a signing
key, for which each server goes through all its accounts under its main lock (accounts.go, ``signersChanged``).
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from datetime import UTC, datetime

from symphony_doctor.changes.backup.save.plan import is_memory_mirror
from symphony_doctor.changes.jetstream.closing import has_own_subjects, restoring
from symphony_doctor.changes.jetstream.server_reports import StreamRecord
from symphony_doctor.formats.backup_manifest import SavedStream
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.lookup import by_key


def accounts_of_mirrors(cluster: Cluster) -> dict[str, set[str]]:
    """Return the names of the streams of each account that has only mirrors in memory."""
    streams_by_account = by_key((stream.account, stream) for stream in cluster.streams)
    names_by_account = {}
    for account, streams in streams_by_account.items():
        if all(map(is_memory_mirror, streams)):
            names_by_account[account] = {stream.name for stream in streams}
    return names_by_account


def definitions_of(expected: Mapping[str, set[str]], reported: Iterable[StreamRecord]) -> dict[str, list[SavedStream]]:
    """Return the manifest entries of the accounts that can be saved without a login, by account.

    ``expected`` has the stream names of each account that seemed to have only mirrors in memory. ``reported`` has
    the streams that the servers report to the system account. An account is in the result only if both name the same
    streams, and the configuration of each is all that a backup needs.
    """
    now = datetime.now(UTC)
    streams_by_account = by_key((stream.account, stream) for stream in reported if stream.account in expected)
    definitions = {}
    for account, streams in streams_by_account.items():
        names = {stream.name for stream in streams}
        if names == expected[account] and all(map(_is_only_a_definition, streams)):
            definitions[account] = [_definition(stream, now) for stream in streams]
    return definitions


def _is_only_a_definition(stream: StreamRecord) -> bool:
    """Tell whether the leader reports a mirror in memory without durable consumers, which no restore has closed."""
    is_closed = bool(restoring(stream.config)) or has_own_subjects(stream.config)
    has_durable_consumers = any(consumer.is_durable for consumer in stream.consumers)
    is_by_leader = stream.leader in stream.copies
    return stream.is_mirror and not stream.is_file and is_by_leader and not is_closed and not has_durable_consumers


def _definition(mirror: StreamRecord, now: datetime) -> SavedStream:
    """Return the manifest entry of a mirror in memory, which has its configuration and counts, but no files."""
    return SavedStream(
        account=mirror.account,
        name=mirror.name,
        config=mirror.config,
        messages=mirror.messages,
        bytes=mirror.size,
        first_seq=mirror.first,
        last_seq=mirror.last,
        saved_at=now,
        method="definition",
        created=mirror.created,
    )
