"""The secret part of a backup: the nodes' configuration files as a tar archive, encrypted with age."""

from __future__ import annotations

import io
import tarfile
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any, Final

import pyrage
from msgspec import Struct

from symphony_doctor.backup.passphrase import earlier_spellings, visible_passphrase
from symphony_doctor.errors import InputError
from symphony_doctor.formats.backup_manifest import BadBackupError
from symphony_doctor.sources.backups import Backup

_AGE_KEY: Final = "AGE-SECRET-KEY-"


class Encryption(Struct, frozen=True):
    """Recipients, which are public keys of age or SSH, or else a passphrase."""

    recipients: tuple[str, ...] = ()
    passphrase: str = ""

    def __post_init__(self) -> None:
        """Raise ``InputError`` for an invalid recipient."""
        for each in self.recipients:
            _recipient(each)

    def __repr__(self) -> str:
        """Return a representation without secrets."""
        return "Encryption()"


def _recipient(text: str) -> Any:  # noqa: ANN401 - pyrage has no common type
    try:
        return (pyrage.ssh if text.startswith("ssh-") else pyrage.x25519).Recipient.from_str(text)
    except pyrage.RecipientError:
        # the text can be a private key
        raise InputError("a recipient is not a valid public key; expected age1..., ssh-ed25519 or ssh-rsa") from None


def encrypt_identity(files: Mapping[str, bytes], encryption: Encryption) -> bytes:
    """Pack and encrypt files by their member names, in memory."""
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w") as archive:
        for name, content in files.items():
            member = tarfile.TarInfo(name)
            member.size = len(content)
            member.mode = 0o600
            archive.addfile(member, io.BytesIO(content))
    if encryption.recipients:
        return bytes(pyrage.encrypt(packed.getvalue(), [_recipient(each) for each in encryption.recipients]))
    return bytes(pyrage.passphrase.encrypt(packed.getvalue(), encryption.passphrase))


def decrypt_identity(backup: Backup, secret: str) -> dict[str, bytes]:
    """Return the original configuration files by ``NodeFile.member``.

    ``secret`` is the text of a private key file of age or SSH, or the passphrase. Raises ``InputError``.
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
            spellings = [visible_passphrase(secret)] if identity.is_normalized else earlier_spellings(secret)
            packed = _decrypt_with_any(content, spellings)
    except pyrage.IdentityError:
        raise InputError(f"cannot decrypt {path}: expected an unencrypted private key of age or SSH") from None
    except pyrage.DecryptError:
        raise InputError(f"cannot decrypt {path}: wrong {'key' if identity.recipients else 'passphrase'}") from None
    wanted = {each.member for node in backup.manifest.nodes for each in node.files}
    try:
        with tarfile.open(fileobj=io.BytesIO(packed), mode="r:") as archive:
            files = {
                each.name: opened.read()
                for each in archive
                if each.name in wanted and each.isreg() and (opened := archive.extractfile(each))
            }
    except tarfile.TarError:
        raise BadBackupError(f"{path} does not contain a tar archive") from None
    if absent := sorted(wanted - files.keys()):
        raise BadBackupError(f"{path} does not contain {absent[0]}")
    return files


def _decrypt_with_any(content: bytes, passphrases: Sequence[str]) -> bytes:
    for passphrase in passphrases[:-1]:
        with suppress(pyrage.DecryptError):
            return bytes(pyrage.passphrase.decrypt(content, passphrase))
    return bytes(pyrage.passphrase.decrypt(content, passphrases[-1]))


def _private_keys(text: str) -> list[Any]:
    lines = [line.strip() for line in text.splitlines() if line.strip().startswith(_AGE_KEY)]
    return [*map(pyrage.x25519.Identity.from_str, lines)] or [pyrage.ssh.Identity.from_buffer(text.encode())]
