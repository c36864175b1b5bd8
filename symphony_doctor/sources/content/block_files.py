"""The message blocks of a node, on this machine or another host. Every method blocks, so call them in a thread."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Sequence
from typing import Final, Protocol, TypeAlias

from msgspec import Struct

from symphony_doctor.formats.patterns import lazy_pattern
from symphony_doctor.model.evidence import Evidence, Missing, Reason, Seen
from symphony_doctor.sources.files.file_system import MAX_ENTRIES, FileSystem
from symphony_doctor.sources.files.reading import read_failure

_BLOCK: Final = lazy_pattern(r"([1-9][0-9]{0,9})\.blk")
_LISTED: Final = lazy_pattern(r"(\S)\S+ +\d+ +\d+ +\d+ +(\d{1,18}) .*? \./([^/ ]+)/msgs(?:/([^/]+)| -> .*)?")
_DIGEST: Final = lazy_pattern(r"([0-9a-f]{64}) [ *](?:-|\./([^/ ]+)/msgs/([^/]+))")


class BlockFile(Struct, frozen=True):
    """The file ``<number>.blk``. ``digest`` is its SHA-256, if that came with the listing."""

    number: int
    size: int
    digest: str = ""


Listing: TypeAlias = Evidence[tuple[BlockFile, ...]]


class BlockFiles(Protocol):
    """The blocks of one store."""

    is_local: bool

    def listings(self, folder: str, streams: Sequence[str]) -> list[Listing]:
        """List the blocks of some streams in the ``streams`` directory of an account, sorted by number."""

    def read(self, path: str, limit: int) -> Evidence[bytes]:
        """Read a file of at most ``limit`` bytes."""

    def digest(self, path: str) -> str:
        """Return the SHA-256 of a file on another host; empty if it is unknown."""


class LocalBlocks:
    """The blocks of a store on this machine."""

    is_local = True

    def __init__(self, files: FileSystem) -> None:
        self._files = files

    def listings(self, folder: str, streams: Sequence[str]) -> list[Listing]:
        """List the blocks of some streams."""
        return [self._listing(f"{folder}/{each}/msgs") for each in streams]

    def read(self, path: str, limit: int) -> Evidence[bytes]:
        """Read a file of at most ``limit`` bytes."""
        return self._files.read_file(path, limit)

    def digest(self, path: str) -> str:  # noqa: ARG002 - the protocol's signature
        """Return an empty string, because local files are compared byte for byte."""
        return ""

    def _listing(self, folder: str) -> Listing:
        names = self._files.list_directory(folder, MAX_ENTRIES)
        if isinstance(names, Missing):
            return names
        found = []
        for name in filter(None, map(_BLOCK.fullmatch, names.value)):
            try:
                found.append(BlockFile(int(name[1]), os.lstat(f"{folder}/{name[0]}").st_size))
            except FileNotFoundError:
                continue
            except OSError as error:
                return read_failure(error, f"{folder}/{name[0]}", "a file")
        return Seen(_in_order(found), folder)


class RemoteBlocks:
    """The blocks of a store on another host. ``ask`` sends one request to the script of ``remote.script``.

    A listing includes the digests of the blocks below ``digested`` bytes, which saves a round trip for each.
    """

    is_local = False

    def __init__(self, ask: Callable[[Iterable[str]], Evidence[bytes]], digested: int) -> None:
        self._ask = ask
        self._digested = digested

    def listings(self, folder: str, streams: Sequence[str]) -> list[Listing]:
        """List the blocks of some streams."""
        # the server allows no other names, and the script splits them at spaces
        names = [each for each in streams if each.isprintable() and " " not in each and folder.isprintable()]
        answer = self._ask((f"B {self._digested} {folder}", f"b {' '.join(names)}")) if names else Seen(b"", folder)
        if isinstance(answer, Missing):
            return [answer] * len(streams)
        found, is_complete = parse_listing(answer.value)
        if not is_complete and len(names) > 1:
            # one directory that cannot be read must not cost the others
            return [self.listings(folder, [each])[0] for each in streams]

        def listing(name: str) -> Listing:
            path = f"{folder}/{name}/msgs"
            blocks = found.get(name, ())
            if name not in names or blocks is None:
                return Missing.of(Reason.NOT_READ, path, "is not a plain directory. Run the doctor on its host")
            if not is_complete:
                return Missing.of(Reason.REMOTE_PERMISSION_DENIED, path)
            return Seen(blocks, path) if name in found else Missing.of(Reason.NOT_FOUND, path)

        return [listing(each) for each in streams]

    def read(self, path: str, limit: int) -> Evidence[bytes]:
        """Fetch a file of at most ``limit`` bytes."""
        answer = self._ask((f"F {limit + 1}", f"f {path}"))
        if isinstance(answer, Missing):
            return answer
        if not answer.value.endswith(b"+"):
            return Missing.of(Reason.CHANGING if self._is_gone(path) else Reason.REMOTE_PERMISSION_DENIED, path)
        if len(answer.value) > limit + 1:
            return Missing.of(Reason.TOO_LARGE, path, f"it has more than {limit:,} bytes")
        return Seen(answer.value[:-1], path)

    def digest(self, path: str) -> str:
        """Return the SHA-256 of a file; empty if the host has no sha256sum."""
        answer = self._ask((f"H {path}",))
        found = _DIGEST.fullmatch(os.fsdecode(answer.value).strip()) if isinstance(answer, Seen) else None
        return found[1] if found else ""

    def _is_gone(self, path: str) -> bool:
        answer = self._ask((f"P {path}",))
        return isinstance(answer, Seen) and answer.value.startswith(b"n")


def parse_listing(answer: bytes) -> tuple[dict[str, tuple[BlockFile, ...] | None], bool]:
    """Read the script's lines of ls and sha256sum. Return the blocks by stream, and whether ls listed all.

    A stream has ``None`` if its ``msgs`` is not a directory.
    """
    lines = os.fsdecode(answer).split("\n")
    digests = {(each[2], each[3]): each[1] for each in map(_DIGEST.fullmatch, lines) if each}
    found: dict[str, list[BlockFile]] = {}
    odd = set()
    for kind, size, stream, name in (each.groups() for each in map(_LISTED.fullmatch, lines) if each):
        blocks = found.setdefault(stream, [])
        if name is None and kind != "d":
            odd.add(stream)
        elif number := _BLOCK.fullmatch(name or ""):
            blocks.append(BlockFile(int(number[1]), int(size), digests.get((stream, name), "")))
    return {stream: None if stream in odd else _in_order(blocks) for stream, blocks in found.items()}, "+" in lines


def _in_order(blocks: Iterable[BlockFile]) -> tuple[BlockFile, ...]:
    return tuple(sorted(blocks, key=lambda each: each.number))
