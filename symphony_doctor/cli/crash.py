"""Tracebacks for developers, on standard error and in a crash log, without the values that the doctor read."""

from __future__ import annotations

import builtins
import hashlib
import logging
import os
import platform
import re
import traceback
from collections.abc import Iterator, Sequence
from itertools import product
from pathlib import Path
from secrets import token_bytes
from types import CodeType, TracebackType
from typing import Any, Final

import click

from symphony_doctor import __version__
from symphony_doctor.formats.secrets.redaction import Secrets
from symphony_doctor.output.terminal.invocation import CommandInvocation

_QUOTED: Final = re.compile(r"""(?<!\w)['"].*['"]""", re.DOTALL)
"""From the first quotation mark to the last: a value may contain quotation marks itself."""

_PART: Final = re.compile(r"""'[^']*'|"[^"]*\"""")
_CONFIGURATIONS: Final = ("symphony.config", "nats.config")
_MAX_MESSAGE_CHARACTERS: Final = 2000


def traceback_of(error: BaseException, invocation: CommandInvocation) -> str:
    """Return the tracebacks of an error and of its causes, without secrets."""
    text = "".join(_traceback_paragraphs(error, invocation.registries, set()))
    # the empty registry masks by pattern, which also covers a crash before any secret was read
    for secrets in (*invocation.registries, Secrets(token_bytes(32))):
        text = secrets.redact(text)
    return text


def show_tracebacks(context: click.Context, invocation: CommandInvocation) -> None:
    """Print the traceback of each check that crashes to standard error, until the command ends."""
    handler = logging.StreamHandler()
    handler.setFormatter(_Formatter(invocation))
    logger = logging.getLogger("symphony_doctor")
    level = logger.level
    logger.addHandler(handler)
    logger.setLevel(logging.DEBUG)

    @context.call_on_close
    def _() -> None:
        logger.removeHandler(handler)
        logger.setLevel(level)


class _Formatter(logging.Formatter):
    def __init__(self, invocation: CommandInvocation) -> None:
        super().__init__("symphony-doctor: %(message)s")
        self._invocation = invocation

    def formatException(self, exc_info: Any) -> str:  # noqa: N802, ANN401 - the signature of logging
        return traceback_of(exc_info[1], self._invocation)


def write_crash_log(
    error: BaseException, invocation: CommandInvocation, arguments: Sequence[str], directory: Path
) -> Path | None:
    """Write the traceback to a file of this user; return its path, or ``None`` if it cannot be written.

    The same crash has the same file name, so that a doctor that runs every minute does not fill the disk. Nothing
    is written below the directory of a node.
    """
    places = "".join(f"{code.co_filename}:{line}\n" for code, line in _places(error.__traceback__))
    signature = f"{type(error).__name__}\n{places}"
    digest = hashlib.sha256(signature.encode()).hexdigest()
    name = f"crash-{digest[:8]}.log"
    text = (
        f"symphony-doctor {__version__}, Python {platform.python_version()}, {platform.platform()}\n"
        f"Command: {_without_values(arguments)}\n\n{traceback_of(error, invocation)}"
    )
    try:
        if _is_in_a_node(directory):
            return None
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        path = directory / name
        flags = os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_NOFOLLOW
        with os.fdopen(os.open(path, flags, 0o600), "w", encoding="utf-8", errors="backslashreplace") as file:
            file.write(text)
    except OSError:
        return None
    return path


def _is_in_a_node(directory: Path) -> bool:
    """Tell whether a directory is inside a node's directory, which is often the home of the service user."""
    real = directory.resolve()
    candidates = (folder / name for folder, name in product((real, *real.parents), _CONFIGURATIONS))
    return any(file.exists() for file in candidates)


def _without_values(arguments: Sequence[str]) -> str:
    """Return the command and the names of its options. Their values may be secret, and users share crash logs."""
    command = next((argument for argument in arguments if re.fullmatch(r"[a-z][a-z-]{1,15}", argument)), "")
    options = [argument.partition("=")[0] for argument in arguments if re.match(r"--?[a-z][a-z-]*(=|$)", argument)]
    return " ".join(["symphony-doctor", command, *options]).strip()


def _traceback_paragraphs(error: BaseException, registries: Sequence[Secrets], shown_ids: set[int]) -> Iterator[str]:
    """Yield the tracebacks as Python prints them: that of the cause, of the error, and of the members of a group.

    The home directory is shown as ``~``, and the messages are masked. ``shown_ids`` collects the ids of the errors, so
    that none is shown twice.
    """
    shown_ids.add(id(error))
    context = None if error.__suppress_context__ else error.__context__
    cause = error.__cause__ or context
    if cause is not None and id(cause) not in shown_ids:
        yield from _traceback_paragraphs(cause, registries, shown_ids)
        yield "\nThis error led to the next one:\n\n"
    yield "Traceback (most recent call last):\n"
    yield _frames_without_home(error)
    message = _message(error, registries)
    yield f"{type(error).__name__}: {message}\n" if message else f"{type(error).__name__}\n"
    if isinstance(error, BaseExceptionGroup):
        for member in error.exceptions:
            if id(member) not in shown_ids:
                yield "\nOne of the errors of this group:\n\n"
                yield from _traceback_paragraphs(member, registries, shown_ids)


def _frames_without_home(error: BaseException) -> str:
    """Return the stack frames of an error as text, with ``~`` in place of the user's home directory."""
    frames = "".join(traceback.format_tb(error.__traceback__))
    home = os.environ.get("HOME", "/").rstrip("/")
    return frames.replace(f'"{home}/', '"~/') if home else frames


def _message(error: BaseException, registries: Sequence[Secrets]) -> str:
    """Return the message of an error without the values that the doctor read.

    Quoted text is masked, unless it is a name or a constant of the code. If the rest contains a known secret, the whole
    message is omitted.
    """
    try:
        text = str(error)[:_MAX_MESSAGE_CHARACTERS]
    except Exception:  # noqa: BLE001 - the __str__ of a third-party error can raise anything
        return ""
    harmless_texts = _harmless_texts(error)

    def mask_unless_harmless(match: re.Match[str]) -> str:
        # the match reaches from the first quotation mark to the last, and can have several quoted parts
        quoted_texts = (part[1:-1] for part in _PART.findall(match[0]))
        return match[0] if harmless_texts.issuperset(quoted_texts) else "'...'"

    unquoted = _QUOTED.sub("", text)
    if any(secrets.is_in(unquoted) for secrets in registries):
        # if the secret is an ordinary word of a known message, masking only that word would reveal it
        return "(message omitted: it contains a secret)"
    return _QUOTED.sub(mask_unless_harmless, text)


def _harmless_texts(error: BaseException) -> set[str]:
    """Return what an error's message may quote: built-in names, and the names and constants in its traceback."""
    # an AttributeError quotes the missing name and the type of its object
    missing_name = str(getattr(error, "name", ""))
    object_type = type(getattr(error, "obj", None)).__name__
    texts = {*dir(builtins), "NoneType", missing_name, object_type}
    for code, _ in _places(error.__traceback__):
        texts.update(_names_and_constants(code))
    return texts


def place_of(error: Exception) -> str:
    """Return the function, file and line where an error was raised."""
    last = _places(error.__traceback__)[-1:]
    return "".join(f" in {code.co_name} ({Path(code.co_filename).name}, line {line})" for code, line in last)


def _places(place: TracebackType | None) -> list[tuple[CodeType, int]]:
    return [(frame.f_code, line) for frame, line in traceback.walk_tb(place)]


def _names_and_constants(code: CodeType) -> Iterator[str]:
    yield from (*code.co_names, *code.co_varnames, code.co_name)
    yield from (constant for constant in code.co_consts if isinstance(constant, str))
