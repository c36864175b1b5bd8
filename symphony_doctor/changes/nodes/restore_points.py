"""Lists the stream directories of a node, keeps some as a restore point, and removes them from it again."""

from __future__ import annotations

import os
import posixpath
import re
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping
from typing import Final, NamedTuple

from msgspec import Struct, field

from symphony_doctor.changes.nodes.shell import NodeShell
from symphony_doctor.model.restore_points import (
    COMPARED_SUFFIX,
    PARTIAL_SUFFIX,
    POINT_PREFIX,
    KeptStream,
    marker_file_name,
)
from symphony_doctor.model.retention import inherits_replicas
from symphony_doctor.model.timing import NANOSECONDS
from symphony_doctor.remedies.scripts import script
from symphony_doctor.safety.node_store import StreamKey
from symphony_doctor.safety.removal import MIN_FAULT_TOLERANT
from symphony_doctor.sources.node.store import block_names

_TIMEOUT_SECONDS: Final = 24 * 3600.0
_DISK_BLOCK_BYTES: Final = 4096
_MAX_EXPIRY_NANOSECONDS: Final = 1000 * NANOSECONDS
"""A consumer with a shorter inactive threshold ends with its client, so its position does not matter."""

_ENTRY_LINE: Final = re.compile(r"(?P<mode>\S+) (?P<links>\d+) (?P<size>\d+) (?P<changed_at>-?\d+) \./(?P<path>.*)")
_SETTING_LINE: Final = re.compile(r'\./(?P<path>.*)/meta\.inf:"(?P<key>\w+)":"?(?P<value>\w*)"?')


class FileStamp(NamedTuple):
    """The size of a file in bytes, and the time of its last change in Unix seconds."""

    size: int
    changed_at: int


class StreamFiles(Struct):
    """The content of a stream's directory. All paths are relative to it."""

    files: dict[str, FileStamp] = field(default_factory=dict)
    directories: list[str] = field(default_factory=list)
    marker_files: set[str] = field(default_factory=set)
    """the empty files that the doctor has put there with a restore point; a deleted directory loses them"""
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
    def has_messages(self) -> bool:
        """Tell whether any message block has content."""
        return any(self.files[block].size for block in self.blocks)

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
    def persistent_consumers(self) -> set[str]:
        """Return the names of the consumers whose position may matter."""
        names = set()
        for path in self.directories:
            is_consumer = posixpath.dirname(path) == "obs"
            threshold = int(self.settings.get(path, {}).get("inactive_threshold", 0))
            ends_with_its_client = 0 < threshold < _MAX_EXPIRY_NANOSECONDS
            if is_consumer and not ends_with_its_client:
                names.add(posixpath.basename(path))
        return names

    @property
    def replicated_consumers(self) -> set[str]:
        """Return the names of the consumers known to have as many replicas as the stream, or at least three."""
        stream_settings = self.settings.get("", {})
        is_queue = stream_settings.get("retention", "limits") != "limits"
        names = set()
        for path, settings in self.settings.items():
            is_consumer = posixpath.dirname(path) == "obs"
            replicas = int(settings.get("num_replicas", 1))
            is_like_stream = inherits_replicas(replicas, has_durable_name="durable_name" in settings, is_queue=is_queue)
            if is_consumer and (is_like_stream or replicas >= MIN_FAULT_TOLERANT):
                names.add(posixpath.basename(path))
        return names

    @property
    def copy_bytes(self) -> int:
        """Return the disk space that the stream needs in a restore point."""
        entry_count = len(self.files) + len(self.directories) + 1
        return sum(stamp.size for stamp in self.files.values()) + _DISK_BLOCK_BYTES * entry_count


async def list_streams(shell: NodeShell, folder: str, *, is_in_use: bool = False) -> dict[StreamKey, StreamFiles]:
    """List the content of each stream's directory in a store or a restore point. Raises ``NodeFailed``.

    Streams without any file are omitted. With ``is_in_use``, a running server may remove files during the listing.
    """
    mode = "in-use" if is_in_use else ""
    output = await shell.run(script("list_streams"), folder, mode, what=f"list {folder}", seconds=_TIMEOUT_SECONDS)
    streams: dict[StreamKey, StreamFiles] = defaultdict(StreamFiles)
    for line in os.fsdecode(output).split("\n"):
        fields = _ENTRY_LINE.fullmatch(line) or _SETTING_LINE.fullmatch(line)
        if fields is None:
            continue
        match fields["path"].split("/", 3):
            # a name with a leading dot is that of a stream which is being deleted
            case [account, "streams", name, *rest] if not name.startswith("."):
                path_in_stream = rest[0] if rest else ""
                _add_line(streams[StreamKey(account, name)], path_in_stream, fields)
    return {key: stream for key, stream in streams.items() if stream.files}


def _add_line(stream: StreamFiles, path: str, fields: re.Match[str]) -> None:
    """Add one line of the listing to a stream: a setting from a meta.inf, a directory, a marker file or another file.

    ``path`` is relative to the stream's directory, and empty for that directory itself. ``mode`` is as in `ls -l`.
    """
    if fields.re is _SETTING_LINE:
        # the first value counts, because the same key can follow in the metadata, which clients choose
        stream.settings.setdefault(path, {}).setdefault(fields["key"], fields["value"])
    elif fields["mode"].startswith("d"):
        if path:
            stream.directories.append(path)
    elif posixpath.basename(path).startswith(marker_file_name(POINT_PREFIX)):
        stream.marker_files.add(path)
    elif path and fields["mode"].startswith("-"):
        stream.files[path] = FileStamp(int(fields["size"]), int(fields["changed_at"]))
        stream.has_hard_links |= int(fields["links"]) > 1


async def uncompared_points(shell: NodeShell, store: str) -> list[str]:
    """Return the paths of the complete restore points beside a store that still await their comparison."""
    folder = posixpath.dirname(store)
    names = [name for name in await shell.names(folder) if name.startswith(POINT_PREFIX)]
    return [f"{folder}/{name}" for name in names if not name.endswith((PARTIAL_SUFFIX, COMPARED_SUFFIX))]


async def keep(shell: NodeShell, store: str, point: str, streams: Mapping[StreamKey, StreamFiles]) -> None:
    """Copy streams from the ``store`` of a stopped node to a new restore point at ``point``. Raises ``NodeFailed``.

    A script on the node makes the copy, compares it with the store, and only then gives it the name ``point``. It also
    puts an empty marker file into the store's directory of each stream and of each persistent consumer. If a marker is
    gone later, the server has deleted that directory, even if it has created it again.
    """
    marker_name = marker_file_name(point)
    # the script reads one instruction on each line; "witness" makes it create a marker file
    lines = []
    for account in dict.fromkeys(key.account for key in streams):
        lines += [f"directory ./{account}", f"directory ./{account}/streams"]
    for key, stream in streams.items():
        folder = f"./{key.account}/streams/{key.name}"
        lines += [f"directory {folder}", f"witness {folder}/{marker_name}"]
        lines += [f"directory {folder}/{path}" for path in stream.directories]
        lines += [f"file {folder}/{path}" for path in stream.files]
        lines += [f"witness {folder}/obs/{name}/{marker_name}" for name in stream.persistent_consumers]
    # the last line shows that the input did not end early
    data = _as_input([*lines, "end"])
    what = f"keep its streams in {point}"
    await shell.run(script("keep_streams"), store, point, what=what, data=data, seconds=_TIMEOUT_SECONDS)


async def read_cut(shell: NodeShell, kept: str, present: str, size: int, count: int) -> bytes:
    """Return the first ``count`` bytes that a truncation to ``size`` has removed from the file ``present``.

    They are read from its backup ``kept``. The result is empty if the file has changed in another way.
    """
    return await shell.run(script("read_cut"), kept, present, str(size), str(count), what=f"read {kept}")


async def discard(shell: NodeShell, point: str, streams: Iterable[KeptStream]) -> None:
    """Remove streams from a restore point, and the point with its last one. Raises ``NodeFailed``."""
    data = _as_input(stream.directory for stream in streams)
    await shell.run(script("discard_streams"), point, what=f"clear {point}", data=data, seconds=_TIMEOUT_SECONDS)


async def conclude(shell: NodeShell, store: str, point: str, streams: Collection[KeptStream]) -> None:
    """Leave only the lost ``streams`` in a restore point, and name it as compared. Raises ``NodeFailed``."""
    new_path = ""
    if any(stream.is_lost for stream in streams):
        await discard(shell, point, (stream for stream in streams if not stream.is_lost))
        new_path = point + COMPARED_SUFFIX
    arguments = (store, point, marker_file_name(point), new_path)
    await shell.run(script("conclude_point"), *arguments, what=f"tidy {point}", seconds=_TIMEOUT_SECONDS)


def _as_input(lines: Iterable[str]) -> bytes:
    return os.fsencode("".join(f"{line}\n" for line in lines))
