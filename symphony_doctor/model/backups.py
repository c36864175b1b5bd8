"""The backups in the directory that the inventory names, as their manifests describe them."""

from __future__ import annotations

from bisect import bisect_left

from msgspec import Struct

from symphony_doctor.model.evidence import Missing


class BackupSummary(Struct, frozen=True):
    """One backup. It has the messages from before ``started_at``, in Unix seconds.

    ``system_account`` is the public key that identifies its cluster; it is empty if unknown.
    """

    folder: str
    started_at: float
    system_account: str = ""
    damage: Missing | None = None
    """why its manifest cannot be used"""
    has_identity: bool = False
    """it has the configuration files of nodes, encrypted; false if that is unknown"""
    needs_key: bool = False
    """a private key opens these files, and not a passphrase"""


class StreamBackup(Struct, frozen=True, gc=False):
    """A stream in a backup. ``account`` is a public key; ``account_name`` is empty unless it is unique there."""

    account: str
    name: str
    account_name: str
    folder: str
    started_at: float


class Backups(Struct, frozen=True):
    """The contents of a backup directory, from the newest backup to the oldest."""

    directory: str
    exists: bool = True
    complete: tuple[BackupSummary, ...] = ()
    """the backups that have every stream, also those of other clusters"""
    unusable: tuple[BackupSummary, ...] = ()
    """the backups that are running, were interrupted, lack streams, or have a damaged manifest"""
    streams: tuple[StreamBackup, ...] = ()
    """the newest copy of each stream, or the one before it was emptied, sorted by account and name"""

    def newest(self, system_accounts: frozenset[str]) -> BackupSummary | None:
        """Return the newest complete backup that can be of the cluster with these system accounts; else ``None``."""
        for backup in self.complete:
            is_comparable = bool(system_accounts and backup.system_account)
            if not is_comparable or backup.system_account in system_accounts:
                return backup
        return None

    def stream(self, account: str, name: str) -> StreamBackup | None:
        """Return the backup from which to restore a stream; ``None`` if no backup has the stream."""
        index = bisect_left(self.streams, (account, name), key=lambda stream: (stream.account, stream.name))
        if index == len(self.streams):
            return None
        stream = self.streams[index]
        return stream if (stream.account, stream.name) == (account, name) else None
