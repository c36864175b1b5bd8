"""Output of documents to standard output, or atomically to a file."""

from __future__ import annotations

import json
import os
import stat
import sys
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import IO

import click

from symphony_doctor.errors import DoctorError, UsageError
from symphony_doctor.formats.secrets.document_texts import Form
from symphony_doctor.secrets.redaction import Secrets
from symphony_doctor.sources.sudo_caller import give_to_sudo_caller
from symphony_doctor.terminal.prose import is_screen


def is_interactive() -> bool:
    """Tell whether a person reads the output at a terminal, and can answer questions there."""
    return sys.stdout.isatty() and os.isatty(0)


def is_colored(*, color: bool) -> bool:
    """Tell whether standard output gets colours: FORCE_COLOR and CLICOLOR_FORCE give them to a pipe as well."""
    if not color or os.environ.get("NO_COLOR"):
        return False
    is_forced = any(os.environ.get(name, "0") not in {"", "0"} for name in ("FORCE_COLOR", "CLICOLOR_FORCE"))
    return is_forced or is_screen(sys.stdout)


def is_ascii() -> bool:
    """Tell whether standard output takes nothing but ASCII, as in a locale without UTF-8."""
    try:
        "\N{CHECK MARK}".encode(sys.stdout.encoding or "ascii")
    except (UnicodeEncodeError, LookupError):
        return True
    return False


def check_writable(path: Path) -> None:
    """Find out before anything is diagnosed that a file cannot be written; raise ``UsageError``."""
    parent = path.parent
    if not parent.is_dir():
        raise UsageError(f"--output: {path}: no such file or directory")
    if not os.access(parent, os.W_OK | os.X_OK) and not _is_written_in_place(path):
        raise UsageError(f"--output: {path}: permission denied")


def write_json(document: object, secrets: Secrets) -> None:
    """Write a JSON document to standard output, as ``write_clean`` does."""
    write_clean(f"{json.dumps(document, indent=2)}\n", secrets)


def write_clean(
    document: str | Iterable[str],
    secrets: Secrets,
    output: Path | None = None,
    *,
    form: Form = Form.PLAIN,
    masked: int = 0,
) -> None:
    """Write to standard output or to a file; a secret that this run has read is masked, and that is said.

    A large document can come in parts, each with whole texts. ``masked`` is in how many places of the document
    secrets were masked before.
    """

    def clean(parts: Iterable[str]) -> Iterator[str]:
        places = masked
        last = ""
        for part in parts:
            if last:
                yield last
            last, count = secrets.clean(part, form)
            places += count
        # before the last part: a terminal ends with the verdict
        warn_of_masked("report", places)
        yield last

    parts = clean((document,) if isinstance(document, str) else document)
    if output is not None:
        _write_file(output, parts)
        return
    for part in parts:
        print_document(part)


def warn_of_masked(what: str, places: int) -> None:
    """Say on standard error that secrets were masked in something that would have shown them."""
    if places:
        where = "1 place" if places == 1 else f"{places} places"
        click.echo(f"symphony-doctor: masked secrets in {where} of the {what}", err=True)


def print_document(document: str) -> None:
    """Write to standard output. That its reader has gone, as ``| head`` does, is no failure.

    A pipe gets the bytes that a file would get: a page says of itself that it is UTF-8.
    """
    try:
        click.echo(document if sys.stdout.isatty() else document.encode(), nl=False)
    except OSError as error:
        discard_output()
        if not isinstance(error, BrokenPipeError):
            raise DoctorError(f"cannot write to standard output: {os_error_message(error)}") from None


def discard_output() -> None:
    """Discard further output, and what is left in the buffer: it must not fail again when the process ends."""
    os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())


def _write_file(path: Path, parts: Iterable[str]) -> None:
    """Write a file so that its readers see the old content or the new, never a part; raise ``UsageError``."""
    try:
        if _is_written_in_place(path):
            with path.open("w", encoding="utf-8") as file:
                file.writelines(parts)
        else:
            _replace(path.resolve(), parts)
    except OSError as error:
        raise UsageError(f"--output: {path}: {os_error_message(error)}") from None


def _is_written_in_place(path: Path) -> bool:
    """Tell whether it is a pipe, a terminal or a device, which nothing can take the place of."""
    try:
        return not stat.S_ISREG(path.stat().st_mode)
    except OSError:
        return False


def _replace(path: Path, parts: Iterable[str]) -> None:
    with replace_file(path) as file:
        file.writelines(map(str.encode, parts))
        os.fchmod(file.fileno(), stat.S_IMODE(path.stat().st_mode) if path.exists() else 0o666 & ~_umask())


def _umask() -> int:
    """Return what new files of this process lack; it can only be read by setting it."""
    mask = os.umask(0o077)
    os.umask(mask)
    return mask


@contextmanager
def replace_file(path: Path) -> Iterator[IO[bytes]]:
    """Give a new file that takes the place of ``path`` at the end, or is gone where anything was raised.

    Nobody but its owner reads it, until it is given another mode. Under sudo, the owner can be its caller.
    """
    temporary = path.with_name(f".{path.name}.{os.getpid()}.new")
    handle = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW | os.O_CLOEXEC, 0o600)
    try:
        with os.fdopen(handle, "wb") as file:
            give_to_sudo_caller(handle, path.parent)
            yield file
        temporary.replace(path)
    except BaseException:
        temporary.unlink(missing_ok=True)
        raise


def os_error_message(error: OSError) -> str:
    """Say why something could not be written, as the system does."""
    return (error.strerror or "cannot be written").lower()
