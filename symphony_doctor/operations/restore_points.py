"""Lists the stream directories of a node, keeps some as a restore point, and removes them from it again."""

from __future__ import annotations

import os
import posixpath
import re
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping
from typing import Final, NamedTuple

from msgspec import Struct, field

from symphony_doctor.model.restore_points import (
    COMPARED_SUFFIX,
    PARTIAL_SUFFIX,
    POINT_PREFIX,
    KeptStream,
    witness_of,
)
from symphony_doctor.model.retention import inherits_replicas
from symphony_doctor.model.timing import NANOSECONDS
from symphony_doctor.operations.shell import NodeShell
from symphony_doctor.safety.node_store import StreamKey
from symphony_doctor.safety.removal import MIN_FAULT_TOLERANT
from symphony_doctor.scripts import script
from symphony_doctor.sources.node.store import block_names

_SECONDS: Final = 24 * 3600.0
_DISK_BLOCK_BYTES: Final = 4096
_MAX_EXPIRY_NANOSECONDS: Final = 1000 * NANOSECONDS
"""A consumer with a shorter inactive threshold ends with its client, so its position does not matter."""

_ENTRY: Final = re.compile(r"(?P<mode>\S+) (?P<links>\d+) (?P<size>\d+) (?P<changed_at>-?\d+) \./(?P<path>.*)")
_SETTING: Final = re.compile(r'\./(?P<path>.*)/meta\.inf:"(?P<key>\w+)":"?(?P<value>\w*)"?')


class FileStamp(NamedTuple):
    """The size of a file in bytes, and the time of its last change in Unix seconds."""

    size: int
    changed_at: int


class StreamFiles(Struct):
    """The content of a stream's directory. All paths are relative to it."""

    files: dict[str, FileStamp] = field(default_factory=dict)
    directories: list[str] = field(default_factory=list)
    witnesses: set[str] = field(default_factory=set)
    settings: dict[str, dict[str, str]] = field(default_factory=dict)
    """some keys of each meta.inf by its directory, which is empty for the stream's; none in an encrypted store"""
    has_hard_links: bool = False
    """restore points of release 0.5.0 share blocks with the store"""

    @property
    def blocks(self) -> list[str]:
        """Return the paths of the message blocks, in their order."""
        names = (path.removeprefix("msgs/") for path in self.files if path.startswith("msgs/"))
        return [f"msgs/{name}" for name in block_names(names)]

    @property
    def extent(self) -> tuple[int, int]:
        """Return the number and the size of the last block. This pair grows unless the stream is cut or purged."""
        for block in reversed(self.blocks):
            return int(block.removeprefix("msgs/").removesuffix(".blk")), self.files[block].size
        return 0, 0

    @property
    def changed_at(self) -> int:
        """Return the time of the last change of any file, in Unix seconds."""
        return max(stamp.changed_at for stamp in self.files.values())

    @property
    def lasting_consumers(self) -> set[str]:
        """Return the names of the consumers whose position may matter."""
        names = set()
        for path in self.directories:
            threshold = int(self.settings.get(path, {}).get("inactive_threshold", 0))
            if posixpath.dirname(path) == "obs" and not 0 < threshold < _MAX_EXPIRY_NANOSECONDS:
                names.add(posixpath.basename(path))
        return names

    @property
    def replicated_consumers(self) -> set[str]:
        """Return the names of the consumers known to have as many replicas as the stream, or at least three."""
        is_queue = self.settings.get("", {}).get("retention", "limits") != "limits"
        names = set()
        for path, settings in self.settings.items():
            replicas = int(settings.get("num_replicas", 1))
            inherits = inherits_replicas(replicas, has_durable_name="durable_name" in settings, is_queue=is_queue)
            if posixpath.dirname(path) == "obs" and (inherits or replicas >= MIN_FAULT_TOLERANT):
                names.add(posixpath.basename(path))
        return names

    @property
    def copy_bytes(self) -> int:
        """Return the disk space that the stream needs in a restore point."""
        entry_count = len(self.files) + len(self.directories) + 1
        return sum(stamp.size for stamp in self.files.values()) + _DISK_BLOCK_BYTES * entry_count


async def list_streams(shell: NodeShell, folder: str, *, is_in_use: bool = False) -> dict[StreamKey, StreamFiles]:
    """Return the streams with files in a store or a restore point. Raises ``NodeFailed``."""
    mode = "in-use" if is_in_use else ""
    output = await shell.run(script("list_streams"), folder, mode, what=f"list {folder}", seconds=_SECONDS)
    streams: dict[StreamKey, StreamFiles] = defaultdict(StreamFiles)
    for line in os.fsdecode(output).split("\n"):
        parts = _ENTRY.fullmatch(line) or _SETTING.fullmatch(line)
        if parts is None:
            continue
        match parts["path"].split("/", 3):
            # a name with a leading dot is that of a stream which is being deleted
            case [account, "streams", name, *inner] if not name.startswith("."):
                _add_line(streams[StreamKey(account, name)], "".join(inner), parts)
    return {key: stream for key, stream in streams.items() if stream.files}


def _add_line(stream: StreamFiles, path: str, parts: re.Match[str]) -> None:
    """Add a line of the listing that concerns a ``path`` in the stream's directory."""
    if parts.re is _SETTING:
        # the same key can follow in the metadata, which clients choose
        stream.settings.setdefault(path, {}).setdefault(parts["key"], parts["value"])
    elif parts["mode"].startswith("d"):
        if path:
            stream.directories.append(path)
    elif posixpath.basename(path).startswith(witness_of(POINT_PREFIX)):
        stream.witnesses.add(path)
    elif path and parts["mode"].startswith("-"):
        stream.files[path] = FileStamp(int(parts["size"]), int(parts["changed_at"]))
        stream.has_hard_links |= int(parts["links"]) > 1


async def uncompared_points(shell: NodeShell, store: str) -> list[str]:
    """Return the paths of the complete restore points beside a store that still await their comparison."""
    folder = posixpath.dirname(store)
    names = [name for name in await shell.names(folder) if name.startswith(POINT_PREFIX)]
    return [f"{folder}/{name}" for name in names if not name.endswith((PARTIAL_SUFFIX, COMPARED_SUFFIX))]


async def keep(shell: NodeShell, store: str, point: str, streams: Mapping[StreamKey, StreamFiles]) -> None:
    """Copy streams of a stopped node to a restore point, which gets its name after a comparison.

    Raises ``NodeFailed``.
    """
    witness = witness_of(point)
    lines = []
    for account in dict.fromkeys(key.account for key in streams):
        lines += [f"directory ./{account}", f"directory ./{account}/streams"]
    for key, stream in streams.items():
        folder = f"./{key.account}/streams/{key.name}"
        lines += [f"directory {folder}", f"witness {folder}/{witness}"]
        lines += [f"directory {folder}/{path}" for path in stream.directories]
        lines += [f"file {folder}/{path}" for path in stream.files]
        lines += [f"witness {folder}/obs/{name}/{witness}" for name in stream.lasting_consumers]
    # the last line shows that the input did not end early
    data = _as_input([*lines, "end"])
    what = f"keep its streams in {point}"
    await shell.run(script("keep_streams"), store, point, what=what, data=data, seconds=_SECONDS)


async def read_cut(shell: NodeShell, kept: str, present: str, size: int, count: int) -> bytes:
    """Return up to ``count`` bytes that were cut from a file at ``size``; none if it has changed in another way."""
    return await shell.run(script("read_cut"), kept, present, str(size), str(count), what=f"read {kept}")


async def discard(shell: NodeShell, point: str, streams: Iterable[KeptStream]) -> None:
    """Remove streams from a restore point, and the point with its last one. Raises ``NodeFailed``."""
    data = _as_input(stream.directory for stream in streams)
    await shell.run(script("discard_streams"), point, what=f"clear {point}", data=data, seconds=_SECONDS)


async def conclude(shell: NodeShell, store: str, point: str, streams: Collection[KeptStream]) -> None:
    """Leave only the lost ``streams`` in a restore point, and name it as compared. Raises ``NodeFailed``."""
    new_path = ""
    if any(stream.is_lost for stream in streams):
        await discard(shell, point, (stream for stream in streams if not stream.is_lost))
        new_path = point + COMPARED_SUFFIX
    arguments = (store, point, witness_of(point), new_path)
    await shell.run(script("conclude_point"), *arguments, what=f"tidy {point}", seconds=_SECONDS)


def _as_input(lines: Iterable[str]) -> bytes:
    return os.fsencode("".join(f"{line}\n" for line in lines))
