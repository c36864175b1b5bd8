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

from symphony_doctor.common.errors import DoctorError, UsageError
from symphony_doctor.formats.secrets.document_texts import Form
from symphony_doctor.formats.secrets.redaction import Secrets
from symphony_doctor.output.terminal.prose import is_screen
from symphony_doctor.sources.sudo_caller import give_to_sudo_caller

_OWN_FILES = "/proc/self/fd"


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
    """Write a document to ``output`` or to standard output, with the secrets of this run masked.

    A large document can come in parts, but no secret may be split between two. A warning states how many places were
    masked, including the ``masked`` places that the caller has masked already.
    """
    parts = (document,) if isinstance(document, str) else document
    masked_parts = _mask_parts(parts, secrets, form, masked)
    if output is not None:
        _write_file(output, masked_parts)
        return
    for part in masked_parts:
        print_document(part)


def _mask_parts(parts: Iterable[str], secrets: Secrets, form: Form, masked_count: int) -> Iterator[str]:
    """Yield the parts of a document with their secrets masked, and print the warning about that.

    Each part is held back by one step. The warning thus precedes the last part, and a terminal ends with the verdict.
    """
    pending_part = ""
    for part in parts:
        if pending_part:
            yield pending_part
        pending_part, count = secrets.clean(part, form)
        masked_count += count
    warn_of_masked("report", masked_count)
    yield pending_part


def warn_of_masked(what: str, places: int) -> None:
    """Print to standard error in how many ``places`` of an output secrets were masked; nothing if in none."""
    if places:
        where = "1 place" if places == 1 else f"{places} places"
        click.echo(f"symphony-doctor: masked secrets in {where} of the {what}", err=True)


def print_document(document: str) -> None:
    """Write a document to standard output. It is not an error if the reader has gone, as with ``| head``.

    A pipe gets UTF-8 in any locale, like a file, because an HTML page declares that encoding.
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
    """Tell whether a path is a pipe, a terminal or a device, which cannot be replaced by a new file."""
    try:
        return not stat.S_ISREG(path.stat().st_mode)
    except OSError:
        return False


def _replace(path: Path, parts: Iterable[str]) -> None:
    with replace_file(path) as file:
        file.writelines(map(str.encode, parts))
        os.fchmod(file.fileno(), stat.S_IMODE(path.stat().st_mode) if path.exists() else 0o666 & ~_umask())


def _umask() -> int:
    """Return the umask of this process. It can be read only by setting it."""
    mask = os.umask(0o077)
    os.umask(mask)
    return mask


@contextmanager
def replace_file(path: Path) -> Iterator[IO[bytes]]:
    """Yield a temporary file that atomically replaces ``path`` after the block. An exception removes it instead.

    Only its owner can read it, unless the block changes its mode. Under sudo, the owner can be the caller of sudo.
    """
    temporary = path.with_name(f".{path.name}.{os.getpid()}.new")
    # a file without a name disappears with its process, even after a kill
    unnamed = _open_unnamed(path.parent)
    flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW | os.O_CLOEXEC
    handle = os.open(temporary, flags, 0o600) if unnamed is None else unnamed
    try:
        with os.fdopen(handle, "wb") as file:
            give_to_sudo_caller(handle, path.parent)
            yield file
            if unnamed is not None:
                file.flush()
                # only with a directory descriptor does Python ask the system to follow the link
                os.link(f"{_OWN_FILES}/{handle}", temporary, src_dir_fd=handle, follow_symlinks=True)
        temporary.replace(path)
    except BaseException:
        temporary.unlink(missing_ok=True)
        raise


def _open_unnamed(directory: Path) -> int | None:
    """Return the descriptor of a new private file without a name; ``None`` if the system cannot name it later."""
    if not hasattr(os, "O_TMPFILE") or not Path(_OWN_FILES).is_dir():
        return None
    try:
        return os.open(directory, os.O_WRONLY | os.O_TMPFILE | os.O_CLOEXEC, 0o600)
    except OSError:
        return None


def os_error_message(error: OSError) -> str:
    """Return the system's message for a failed write, in lower case."""
    return (error.strerror or "cannot be written").lower()
