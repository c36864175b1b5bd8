"""The options for a directory of backups, and for the passphrase and the private key of their identity."""

from __future__ import annotations

import codecs
import re
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Final

import click

from symphony_doctor.cli.options import Option
from symphony_doctor.cli.user_path import UserPath
from symphony_doctor.common.errors import InputError, UsageError
from symphony_doctor.output.terminal.output import os_error_message
from symphony_doctor.output.terminal.prose import print_notice

if TYPE_CHECKING:
    from symphony_doctor.changes.backup.identity import Encryption
    from symphony_doctor.formats.backup_manifest import SavedIdentity

BACKUP: Final = Option("--backup", metavar="DIR", type=UserPath())
PASSPHRASE_FILE: Final = Option("--passphrase-file", metavar="FILE", type=UserPath())
KEY_FILE: Final = Option(
    "--key", metavar="FILE", type=UserPath(), help="Private key of age or SSH that decrypts the identity."
)

_MAX_FILE_BYTES: Final = 1024 * 1024


def encryption_of(recipients: tuple[str, ...], passphrase_file: Path | None) -> Encryption | None:
    """Return the encryption that the options of ``backup save`` select; ``None`` if they select none.

    Warn of a passphrase that the user could not type at a restore. Raises ``UsageError`` and ``InputError``.
    """
    from symphony_doctor.changes.backup.identity import Encryption
    from symphony_doctor.changes.backup.passphrase import visible_passphrase

    if passphrase_file is None:
        return Encryption(recipients) if recipients else None
    if recipients:
        raise UsageError("--recipient cannot be used with --passphrase-file")
    text = _read_secret(passphrase_file, "--passphrase-file")
    passphrase = visible_passphrase(text)
    if not passphrase:
        raise InputError(f"--passphrase-file: {passphrase_file} is empty")
    has_control_characters = re.search(r"[\x01-\x08\x0e-\x1f]", text)
    if "\n" in passphrase:
        print_notice("Warning: the passphrase has several lines, so you cannot type it. Keep its file.")
    elif has_control_characters:
        print_notice(
            "Warning: the file of the passphrase has invisible control characters, such as colour codes. "
            "Test the passphrase that you type with `backup verify --ask-passphrase`.",
        )
    return Encryption(passphrase=passphrase)


def secret_for(identity: SavedIdentity | None, key_file: Path | None, passphrase_file: Path | None) -> str:
    """Return the private key or the passphrase that an identity needs. Without its file, ask for the passphrase."""
    if identity is not None and identity.recipients:
        if key_file is None:
            raise UsageError("the identity is encrypted with a key. Use --key FILE")
        return _read_secret(key_file, "--key").removeprefix("\ufeff") + "\n"
    if passphrase_file is not None:
        return _read_secret(passphrase_file, "--passphrase-file")
    if not sys.stdin.isatty():
        raise UsageError("the identity is encrypted with a passphrase. Use --passphrase-file FILE")
    return str(click.prompt("Passphrase", hide_input=True, err=True))


def _read_secret(path: Path, option: str) -> str:
    """Read a passphrase or a key from the file of an option, which can be a pipe. Raises ``InputError``.

    Line ends become LF, and those at the end are removed. A byte order mark of UTF-8 stays, because earlier backups
    were encrypted with it.
    """
    try:
        with path.open("rb") as file:
            content = file.read(_MAX_FILE_BYTES + 1)
        if len(content) > _MAX_FILE_BYTES:
            raise InputError(f"{option}: {path} is too large for a passphrase or a key")
        is_utf16 = content.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
        text = content.decode("utf-16" if is_utf16 else "utf-8")
    except (OSError, UnicodeError) as error:
        why = os_error_message(error) if isinstance(error, OSError) else "not UTF-8"
        raise InputError(f"{option}: cannot read {path}: {why}") from None
    return text.replace("\r\n", "\n").replace("\r", "\n").rstrip("\n")
