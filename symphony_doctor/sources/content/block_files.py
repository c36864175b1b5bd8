"""The message blocks of a node, on this machine or another host. Every method blocks, so call them in a thread."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Final, Protocol, TypeAlias

from msgspec import Struct

from symphony_doctor.formats.patterns import lazy_pattern
from symphony_doctor.model.evidence import Evidence, Missing, Reason, Seen
from symphony_doctor.sources.files.file_system import MAX_ENTRIES, FileSystem
from symphony_doctor.sources.files.reading import read_failure

_BLOCK_NAME: Final = lazy_pattern(r"([1-9][0-9]{0,9})\.blk")
_LS_LINE: Final = lazy_pattern(
    r"(\S)\S+ +\d+ +\d+ +\d+ +(\d{1,18}) .*? \./((?:[^/ ]+/streams/)?[^/ ]+)/msgs(?:/([^/]+)| -> .*)?"
)
_SHA256SUM_LINE: Final = lazy_pattern(r"([0-9a-f]{64}) [ *](?:-|\./([^/ ]+)/msgs/([^/]+))")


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
        """List the blocks of some streams, sorted by number.

        ``folder`` is the ``streams`` directory of an account, or else the store, with names like ``ACCOUNT/streams/X``.
        """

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
        return [self._listing(f"{folder}/{stream}/msgs") for stream in streams]

    def read(self, path: str, limit: int) -> Evidence[bytes]:
        """Read a file of at most ``limit`` bytes."""
        return self._files.read_file(path, limit)

    def digest(self, path: str) -> str:  # noqa: ARG002 - the protocol's signature
        """Return an empty string, because local files are compared byte for byte."""
        return ""

    def _listing(self, folder: str) -> Listing:
        """Return the number and the size of each block in a stream's ``msgs`` directory."""
        names = self._files.list_directory(folder, MAX_ENTRIES)
        if isinstance(names, Missing):
            return names
        blocks = []
        for match in filter(None, map(_BLOCK_NAME.fullmatch, names.value)):
            path = f"{folder}/{match.string}"
            try:
                blocks.append(BlockFile(int(match[1]), os.lstat(path).st_size))
            except FileNotFoundError:
                continue  # the server has removed it since the listing
            except OSError as error:
                return read_failure(error, path, "a file")
        return Seen(_in_order(blocks), folder)


class RemoteBlocks:
    """The blocks of a store on another host. ``ask`` sends one request to the script of ``remote.script``.

    A listing includes the digests of the blocks below ``digested`` bytes, which saves a round trip for each.
    """

    is_local = False

    def __init__(self, ask: Callable[[Iterable[str]], Evidence[bytes]], digested: int) -> None:
        self._ask = ask
        self._digested = digested

    def listings(self, folder: str, streams: Sequence[str]) -> list[Listing]:
        """List the blocks of some streams with one request, and return a listing or a failure for each stream."""
        safe_names = [name for name in streams if _can_pass_to_script(folder, name)]
        request = (f"B {self._digested} {folder}", f"b {' '.join(safe_names)}")
        answer = self._ask(request) if safe_names else Seen(b"", folder)
        if isinstance(answer, Missing):
            return [answer] * len(streams)
        blocks_by_stream, is_complete = parse_listing(answer.value)
        if not is_complete and len(safe_names) > 1:
            # ls failed for some stream, but we do not know which. Ask for each alone, so that the others are listed
            return [self.listings(folder, [name])[0] for name in streams]

        return [
            _listing_of(folder, name, blocks_by_stream, was_requested=name in safe_names, is_complete=is_complete)
            for name in streams
        ]

    def read(self, path: str, limit: int) -> Evidence[bytes]:
        """Fetch a file of at most ``limit`` bytes."""
        answer = self._ask((f"F {limit + 1}", f"f {path}"))
        if isinstance(answer, Missing):
            return answer
        if not answer.value.endswith(b"+"):  # the script appends it to a file that it could read
            reason = Reason.CHANGING if self._is_gone(path) else Reason.REMOTE_PERMISSION_DENIED
            return Missing.of(reason, path)
        if len(answer.value) > limit + 1:
            return Missing.of(Reason.TOO_LARGE, path, f"it has more than {limit:,} bytes")
        return Seen(answer.value[:-1], path)

    def digest(self, path: str) -> str:
        """Return the SHA-256 of a file; empty if the host has no sha256sum."""
        answer = self._ask((f"H {path}",))
        match = _SHA256SUM_LINE.fullmatch(os.fsdecode(answer.value).strip()) if isinstance(answer, Seen) else None
        return match[1] if match else ""

    def _is_gone(self, path: str) -> bool:
        answer = self._ask((f"P {path}",))
        return isinstance(answer, Seen) and answer.value.startswith(b"n")


def _listing_of(
    folder: str,
    stream: str,
    blocks_by_stream: Mapping[str, tuple[BlockFile, ...] | None],
    *,
    was_requested: bool,
    is_complete: bool,
) -> Listing:
    """Return the blocks of one stream from the output of a remote ``ls``, or the reason why they are unknown.

    A stream was not requested if its name is unsafe in a script. It has ``None`` in ``blocks_by_stream`` if its
    ``msgs`` is not a directory. ``is_complete`` is false if ``ls`` has failed, which counts as a lack of permission.
    """
    path = f"{folder}/{stream}/msgs"
    blocks = blocks_by_stream.get(stream, ())
    if not was_requested or blocks is None:
        return Missing.of(Reason.NOT_READ, path, "is not a plain directory. Run the doctor on its host")
    if not is_complete:
        return Missing.of(Reason.REMOTE_PERMISSION_DENIED, path)
    return Seen(blocks, path) if stream in blocks_by_stream else Missing.of(Reason.NOT_FOUND, path)


def parse_listing(answer: bytes) -> tuple[dict[str, tuple[BlockFile, ...] | None], bool]:
    """Parse the lines of ls and sha256sum that the remote script prints for the blocks of some streams.

    Return the blocks by stream, and whether ls could list everything. A stream has ``None`` in place of blocks if its
    ``msgs`` is not a directory.
    """
    lines = os.fsdecode(answer).split("\n")
    digests = _parse_digests(lines)

    blocks_by_stream: dict[str, list[BlockFile]] = {}
    without_directory = set()
    for match in filter(None, map(_LS_LINE.fullmatch, lines)):
        kind, size, stream, name = match.groups()  # the line of msgs itself has no name
        blocks = blocks_by_stream.setdefault(stream, [])
        if name is None and kind != "d":
            without_directory.add(stream)
        elif block_name := _BLOCK_NAME.fullmatch(name or ""):
            blocks.append(BlockFile(int(block_name[1]), int(size), digests.get((stream, name), "")))
    listings = {
        stream: None if stream in without_directory else _in_order(blocks)
        for stream, blocks in blocks_by_stream.items()
    }
    is_complete = "+" in lines  # the script prints this line if ls has succeeded
    return listings, is_complete


def _parse_digests(lines: list[str]) -> dict[tuple[str, str], str]:
    """Return the digests in the lines of sha256sum, by the names of the stream and of the block file."""
    digests = {}
    for match in filter(None, map(_SHA256SUM_LINE.fullmatch, lines)):
        digest, stream, name = match.groups()
        digests[stream, name] = digest
    return digests


def _can_pass_to_script(folder: str, stream: str) -> bool:
    """Tell whether the remote script can take a folder and a stream name. It splits the names at spaces.

    A server never creates a stream whose name has a space or an unprintable character.
    """
    return stream.isprintable() and " " not in stream and folder.isprintable()


def _in_order(blocks: Iterable[BlockFile]) -> tuple[BlockFile, ...]:
    return tuple(sorted(blocks, key=lambda block: block.number))
