"""An nginx configuration as one tree, with every ``include`` in its place.

``crossplane`` parses each file. It would open included files by itself, and wait for ever on a FIFO, so it gets the
bytes of one file at a time, which the caller reads.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from typing import Any, Final, TypeAlias

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.formats.position import FilePosition, FormatError

DEPTH: Final = 50
"""Maximum nesting of blocks and includes. In nginx, only the limit of open files ends an include loop."""

MAX_DIRECTIVES: Final = 200_000
"""Maximum directives after expanding includes, which can multiply them."""

KNOWN: Final = "known:"
"""Prefix for the name of a missing file whose standard content is used instead."""

ReadInclude: TypeAlias = Callable[[str], Iterable[tuple[str, bytes]]]
"""Returns the sorted paths and contents for an ``include`` argument. Raises ``OSError`` with a message for users."""


class Directive(Struct, frozen=True):
    """One directive; ``block`` is ``None`` for one that ends in a semicolon. ``where`` is ``FILE:LINE``.

    One that is named ``include`` names a file that is missing.
    """

    name: str
    arguments: tuple[str, ...]
    where: str
    block: tuple[Directive, ...] | None = None


def place_of(directive: Directive) -> FilePosition:
    """Return the position of a directive, for an error."""
    file, _, line = directive.where.rpartition(":")
    return FilePosition(file, int(line), 1)


def parse_tree(data: bytes, path: str, read_include: ReadInclude) -> tuple[Directive, ...]:
    """Parse a configuration and all that it includes. Raises ``FormatError`` with file and line."""
    return _Reader(read_include).read(data, path, 0)


class _Reader:
    """Parses each file once, however often it is included."""

    def __init__(self, read_include: ReadInclude) -> None:
        self.read_include = read_include
        self.parsed: dict[str, list[dict[str, Any]]] = {}
        self.open: list[str] = []
        self.count = 0

    def read(self, data: bytes, path: str, depth: int) -> tuple[Directive, ...]:
        if path not in self.parsed:
            self.parsed[path] = _parse_file(data, path)
        self.open.append(path)
        tree = self._expand(self.parsed[path], path, depth)
        self.open.pop()
        return tree

    def _expand(self, statements: list[dict[str, Any]], path: str, depth: int) -> tuple[Directive, ...]:
        """Convert the statements that crossplane has parsed to directives, with each ``include`` replaced by its files.

        Raises ``FormatError`` if there are too many directives, or they are nested too deeply.
        """
        directives: list[Directive] = []
        for statement in statements:
            place = FilePosition(path, statement["line"], 1)
            self.count += 1
            if self.count > MAX_DIRECTIVES:
                raise FormatError(place, f"at most {MAX_DIRECTIVES:,} directives with all includes", "more")
            if depth > DEPTH:
                raise FormatError(place, f"at most {DEPTH} nested blocks and includes", "more")
            name = statement["directive"]
            arguments = tuple(statement["args"])
            if name == "include":
                directives += self._include(arguments, place, depth)
            else:
                block = self._expand(statement["block"], path, depth + 1) if "block" in statement else None
                directives.append(Directive(name, arguments, f"{path}:{place.line}", block))
        return tuple(directives)

    def _include(self, arguments: tuple[str, ...], place: FilePosition, depth: int) -> Iterator[Directive]:
        """Yield the directives of the files that an ``include`` names, or the ``include`` itself if they are missing.

        Raises ``FormatError`` for an unreadable file, and for a file that includes itself.
        """
        if len(arguments) != 1:
            raise FormatError(place, "include with one file", f"{len(arguments)} arguments")
        where = f"{place.file}:{place.line}"
        try:
            files = list(self.read_include(arguments[0]))
        except FileNotFoundError:
            # a copied configuration often lacks some files; the others are still checked
            yield Directive("include", arguments, where)
            return
        except OSError as error:
            raise FormatError(place, "a readable include", f"the error {error}") from None
        for path, data in files:
            if path in self.open:  # the files that are being read, which have led to this include
                raise FormatError(place, "includes without a loop", f"{path}, which includes itself")
            directives = self.read(data, path, depth + 1)
            is_standard_content = path.startswith(KNOWN)
            if is_standard_content:
                # The doctor has substituted the usual content of a well-known file that is missing. The user cannot
                # edit that, so the line to change is that of the include.
                yield from (replace(directive, where=where) for directive in directives)
            else:
                yield from directives


def _parse_file(data: bytes, path: str) -> list[dict[str, Any]]:
    """Return crossplane's statements for one file, without following its includes. Raises ``FormatError``."""
    import crossplane  # noqa: PLC0415 - only where there is a load balancer to read

    if b"\0" in data:
        line = data.count(b"\n", 0, data.index(b"\0")) + 1
        raise FormatError(FilePosition(path, line, 1), "text", "a NUL byte")
    # without a final line feed, crossplane silently drops the last word
    with _in_memory(data + b"\n") as name:
        _check_statements(crossplane.lex(name), path)
        payload = crossplane.parse(name, single=True, check_ctx=False, check_args=False)
    if payload["errors"]:
        first_error = payload["errors"][0]
        raise FormatError(FilePosition(path, first_error["line"] or 1, 1), "an nginx configuration", "something else")
    only_file = payload["config"][0]
    statements: list[dict[str, Any]] = only_file["parsed"]
    return statements


def _check_statements(tokens: Iterable[tuple[str, int, bool]], path: str) -> None:
    """Refuse the errors that crossplane misses: an unterminated statement, or a block without a name."""
    import crossplane.errors  # noqa: PLC0415

    is_in_statement = False
    last_line = 1
    depth = 0
    try:
        for delimiter, line in _delimiters(tokens):
            if delimiter == "}" and is_in_statement:
                raise FormatError(FilePosition(path, line, 1), '";"', '"}"')
            if delimiter in {";", "{"} and not is_in_statement:
                raise FormatError(FilePosition(path, line, 1), "a directive", f'"{delimiter}"')
            depth += {"{": 1, "}": -1}.get(delimiter, 0)
            if depth > DEPTH:  # crossplane would hit the recursion limit, whose message varies
                raise FormatError(FilePosition(path, line, 1), f"at most {DEPTH} nested blocks", "more")
            is_in_statement = not delimiter
            last_line = line
    except crossplane.errors.NgxParserSyntaxError as error:
        # the error has a text such as: unexpected "}"
        place = FilePosition(path, error.lineno or last_line, 1)
        raise FormatError(place, "balanced braces", str(error.strerror)) from None
    if is_in_statement:
        raise FormatError(FilePosition(path, last_line, 1), '";"', "the end of the file")


def _delimiters(tokens: Iterable[tuple[str, int, bool]]) -> Iterator[tuple[str, int]]:
    """Yield each token with its line: ``;`` and braces as themselves, and a word as an empty string. Skip comments."""
    for token, line, is_quoted in tokens:
        if is_quoted:
            yield "", line
        elif not token.startswith("#"):
            yield (token if token in {";", "{", "}"} else ""), line


@contextmanager
def _in_memory(data: bytes) -> Iterator[str]:
    """Provide the bytes under a file path, because crossplane accepts only paths. Nothing is written to disk."""
    handle = _memory_file()
    try:
        with os.fdopen(os.dup(handle), "wb") as file:
            file.write(data)
        yield f"/proc/self/fd/{handle}"
    finally:
        os.close(handle)


def _memory_file() -> int:
    """Create a file in memory. A Python that was built for older systems, as in the executable file, needs libc."""
    if hasattr(os, "memfd_create"):
        return os.memfd_create("nginx.conf")
    import ctypes  # noqa: PLC0415

    close_on_exec = 1
    handle: int = ctypes.CDLL(None, use_errno=True).memfd_create(b"nginx.conf", close_on_exec)
    if handle < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return handle
