"""Finds the configuration files with the identity of the data in a directory of backups."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from pathlib import Path

from symphony_doctor.changes.backup.identity import decrypt_identity
from symphony_doctor.changes.derivation.nats_model import settings_of
from symphony_doctor.common.errors import DoctorError, InputError, UsageError
from symphony_doctor.formats import symphony_config
from symphony_doctor.formats.backup_manifest import SavedIdentity
from symphony_doctor.formats.position import FormatError
from symphony_doctor.model.command import doctor_command
from symphony_doctor.safety.file_damage import NATS, SYMPHONY
from symphony_doctor.sources.backups import Backup, list_backups


class SavedIdentities:
    """The backups of one plan. The operator is asked for the passphrase once, and each backup is opened once."""

    def __init__(self, ask_secret: Callable[[SavedIdentity], str] | None) -> None:
        self._ask_secret = ask_secret
        self._secrets: dict[bool, str] = {}
        """by whether it is a private key"""
        self._opened: dict[Path, Mapping[str, bytes] | DoctorError] = {}
        """by the folder of a backup, its decrypted files or the reason why it cannot be opened"""

    async def files(self, directory: str, system_account: str, node: str) -> Mapping[str, bytes]:
        """Return nats.config and symphony.config, by name, from the newest backup with the identity of a cluster.

        The cluster is that of ``system_account``. The content of the files is checked too, because a backup of the
        right cluster can have been saved after they were replaced. The files of ``node`` are preferred to those of
        another node. Raises ``DoctorError`` if no backup has such files.
        """
        failures = []
        for listed in list_backups(Path(directory)):
            backup = listed.backup
            if backup is None or backup.manifest.identity is None or backup.manifest.system_account != system_account:
                continue  # it is unreadable, has no configuration files, or is of another cluster
            contents = await self._open(backup, backup.manifest.identity)
            if isinstance(contents, DoctorError):
                failures.append(contents)  # an older backup can have another passphrase
            elif files := _files_with_identity(backup, contents, system_account, node):
                return files
        if failures:
            raise failures[0]
        raise InputError(f"no backup in {directory} has configuration files with system_account {system_account}")

    async def _open(self, backup: Backup, identity: SavedIdentity) -> Mapping[str, bytes] | DoctorError:
        if backup.folder not in self._opened:
            try:
                self._opened[backup.folder] = await asyncio.to_thread(decrypt_identity, backup, self._secret(identity))
            except DoctorError as error:
                self._opened[backup.folder] = error
        return self._opened[backup.folder]

    def _secret(self, identity: SavedIdentity) -> str:
        if self._ask_secret is None:
            raise UsageError(f"the backup is encrypted. Use {doctor_command('fix')}, which can open it")
        is_key = bool(identity.recipients)
        if is_key not in self._secrets:
            self._secrets[is_key] = self._ask_secret(identity)
        return self._secrets[is_key]


def _files_with_identity(
    backup: Backup, contents: Mapping[str, bytes], system_account: str, preferred_node: str
) -> dict[str, bytes]:
    """Return the files of the first saved node whose nats.config and symphony.config have this system account.

    ``contents`` are the decrypted files of the backup. ``preferred_node`` is tried first. The result is empty if no
    node has such files.
    """
    preferred_first = sorted(backup.manifest.nodes, key=lambda saved: saved.name != preferred_node)
    for saved_node in preferred_first:
        files: dict[str, bytes] = {file.role: contents[file.member] for file in saved_node.files}
        if NATS in files and SYMPHONY in files and _have_identity(files, system_account):
            return files
    return {}


def _have_identity(files: Mapping[str, bytes], system_account: str) -> bool:
    """Tell whether a nats.config and a symphony.config both belong to the cluster with this system account.

    ``files`` has their contents by name. Files that cannot be parsed belong to no cluster.
    """
    try:
        nats = settings_of(files[NATS].decode())
        symphony = symphony_config.parse(files[SYMPHONY], SYMPHONY, lambda _: "")
    except (FormatError, UnicodeError):
        return False
    preloaded = {entry.account for entry in nats.preload}
    # without the setting, the operator JWT names the system account, which must then be preloaded
    system_accounts = {nats.system_account.value} if nats.system_account else preloaded
    if system_account not in system_accounts:
        return False
    return _belongs_to_cluster(symphony, system_account, preloaded)


def _belongs_to_cluster(
    symphony: symphony_config.ParsedSymphonyConfig, system_account: str, preloaded: set[str]
) -> bool:
    """Tell whether a symphony.config belongs to the cluster with this system account and these preloaded accounts.

    If its JWTs name a system account, they must name only this one. If they name none, the file must have the JWT or
    the seed of one of the ``preloaded`` accounts.
    """
    tokens = [located.value for located in (*symphony.operators, *symphony.accounts)]
    named_system_accounts = {token.system_account for token in tokens if token.system_account}
    if named_system_accounts:
        return named_system_accounts == {system_account}
    keys = {token.subject for token in tokens} | {seed.public_key for seed in symphony.seeds}
    return not keys.isdisjoint(preloaded)
