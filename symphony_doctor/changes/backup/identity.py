"""The secret part of a backup: the nodes' configuration files as a tar archive, encrypted with age."""

from __future__ import annotations

import io
import tarfile
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

import pyrage
from msgspec import Struct

from symphony_doctor.changes.backup.passphrase import earlier_spellings, visible_passphrase
from symphony_doctor.common.errors import InputError
from symphony_doctor.formats.backup_manifest import BadBackupError
from symphony_doctor.sources.backups import Backup

_AGE_KEY_PREFIX: Final = "AGE-SECRET-KEY-"


class Encryption(Struct, frozen=True):
    """Recipients, which are public keys of age or SSH, or else a passphrase."""

    recipients: tuple[str, ...] = ()
    passphrase: str = ""

    def __post_init__(self) -> None:
        """Raise ``InputError`` for an invalid recipient."""
        for recipient in self.recipients:
            _parse_recipient(recipient)

    def __repr__(self) -> str:
        """Return a representation without secrets."""
        return "Encryption()"


def _parse_recipient(text: str) -> Any:  # noqa: ANN401 - pyrage has no common type
    """Parse a public key of SSH or age. Raises ``InputError``."""
    try:
        if text.startswith("ssh-"):
            return pyrage.ssh.Recipient.from_str(text)
        return pyrage.x25519.Recipient.from_str(text)
    except pyrage.RecipientError:
        # the error must not quote the text, which can be a private key
        raise InputError("a recipient is not a valid public key; expected age1..., ssh-ed25519 or ssh-rsa") from None


def encrypt_identity(files: Mapping[str, bytes], encryption: Encryption) -> bytes:
    """Return an encrypted tar archive of the ``files``, given as content by name. Nothing is written to the disk."""
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w") as archive:
        for name, content in files.items():
            member = tarfile.TarInfo(name)
            member.size = len(content)
            member.mode = 0o600
            archive.addfile(member, io.BytesIO(content))
    if encryption.recipients:
        recipients = [_parse_recipient(recipient) for recipient in encryption.recipients]
        return bytes(pyrage.encrypt(packed.getvalue(), recipients))
    return bytes(pyrage.passphrase.encrypt(packed.getvalue(), encryption.passphrase))


def decrypt_identity(backup: Backup, secret: str) -> dict[str, bytes]:
    """Decrypt the nodes' configuration files in a backup, and return the content of each by its name in the archive.

    Those names are the manifest's ``NodeFile.member``. ``secret`` is the text of a private key file of age or SSH,
    or the passphrase. Raises ``InputError``, also if the backup has no such files or lacks one of them.
    """
    identity = backup.manifest.identity
    if identity is None:
        raise InputError(f"{backup.folder} was saved without the identity")
    content = backup.read(identity.file)
    path = backup.folder / identity.file.path
    try:
        if identity.recipients:
            packed = pyrage.decrypt(content, _private_keys(secret))
        else:
            # backups up to 0.3.0 are not normalized: their passphrase can contain invisible characters
            spellings = [visible_passphrase(secret)] if identity.is_normalized else earlier_spellings(secret)
            packed = _decrypt_with_any(content, spellings)
    except pyrage.IdentityError:
        raise InputError(f"cannot decrypt {path}: expected an unencrypted private key of age or SSH") from None
    except pyrage.DecryptError:
        secret_kind = "key" if identity.recipients else "passphrase"
        raise InputError(f"cannot decrypt {path}: wrong {secret_kind}") from None
    return _unpack_node_files(backup, packed, path)


def _unpack_node_files(backup: Backup, packed: bytes, path: Path) -> dict[str, bytes]:
    """Return the node files that the manifest lists from the tar archive ``packed``, decrypted from ``path``.

    Raises ``BadBackupError`` if it is not a tar archive, or lacks one of the files.
    """
    member_names: set[str] = set()
    for node in backup.manifest.nodes:
        member_names.update(file.member for file in node.files)
    try:
        files = _unpack(packed, member_names)
    except tarfile.TarError:
        raise BadBackupError(f"{path} does not contain a tar archive") from None
    if absent := sorted(member_names - files.keys()):
        raise BadBackupError(f"{path} does not contain {absent[0]}")
    return files


def _unpack(packed: bytes, names: set[str]) -> dict[str, bytes]:
    """Return the content of those regular files in a tar archive that have one of the names. Raises ``TarError``."""
    files = {}
    with tarfile.open(fileobj=io.BytesIO(packed), mode="r:") as archive:
        for member in archive:
            if member.name not in names or not member.isreg():
                continue
            if opened := archive.extractfile(member):
                files[member.name] = opened.read()
    return files


def _decrypt_with_any(content: bytes, passphrases: Sequence[str]) -> bytes:
    """Decrypt with the first passphrase that fits. Raises ``pyrage.DecryptError`` if none does."""
    for passphrase in passphrases[:-1]:
        with suppress(pyrage.DecryptError):
            return bytes(pyrage.passphrase.decrypt(content, passphrase))
    return bytes(pyrage.passphrase.decrypt(content, passphrases[-1]))


def _private_keys(text: str) -> list[Any]:
    """Parse the age keys in the text of a key file, or else the whole text as an SSH key."""
    age_keys = [line.strip() for line in text.splitlines() if line.strip().startswith(_AGE_KEY_PREFIX)]
    if age_keys:
        return [pyrage.x25519.Identity.from_str(key) for key in age_keys]
    return [pyrage.ssh.Identity.from_buffer(text.encode())]
