"""Lists the stream directories of a node, keeps some as a restore point, and removes them from it again."""

from __future__ import annotations

import os
import posixpath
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
from symphony_doctor.operations.shell import NodeShell
from symphony_doctor.safety.node_store import StreamKey
from symphony_doctor.sources.node.store import block_names

_SECONDS: Final = 24 * 3600.0
_DISK_BLOCK_BYTES: Final = 4096

_LIST: Final = r"""
[ -e "$1" ] || exit 0; cd -- "$1" || exit
find -L . -path './*/_js_' -prune -o -path './*/streams/*' -exec stat -L -c '%A %s %Y %n' {} + || [ -n "$2" ] || exit
consumers() { kind=$1; shift; find -L . -path './*/obs/*/meta.inf' -exec grep "$@" {} + | sed "s/^/$kind 0 0 /"; }
consumers replicated -lE '"num_replicas":[03-9]'
consumers expiring -l '"inactive_threshold":[0-9]\{1,12\}[,}]'
"""
"""Lists the streams below $1. With $2, a server may remove files meanwhile. 12 digits are less than 17 minutes."""

_KEEP: Final = r"""
set -e; cd -- "$1"; point=$2; part=$2$4; owner=$(stat -c %u:%g .)
rm -rf -- "${point%/*}/$3"*"$4"; trap 'rm -rf -- "$part"' EXIT; mkdir -m 700 -- "$part"
cat > "$part/list"; [ "$(tail -n 1 "$part/list")" = end ]
paths() { sed -n "s/^$1 //p" "$part/list"; }
for_all() { kind=$1; shift; paths "$kind" | tr '\n' '\0' | xargs -0 -r "$@"; }
(cd "$part"; umask 077; for_all directory mkdir -p; for_all directory chown "$owner" || :)
for_all copy sh -c 'tar -chf - "$@" | tar -C "$0" -xpf -' "$part"
paths link | while IFS= read -r file; do
  { [ ! -L "$file" ] && ln "$file" "$part/$file" 2>/dev/null; } ||
  { cp -p "$file" "$part/$file" && cmp "$file" "$part/$file"; } || exit
done
sync -f "$part" 2>/dev/null || sync
original=$(for_all copy sha256sum); copy=$(cd "$part" && for_all copy sha256sum)
[ "$original" = "$copy" ] || { echo "the copy differs from the store" >&2; exit 1; }
for_all witness touch; for_all witness chown -h "$owner" "$part" || :
rm "$part/list"; mv "$part" "$point"; sync -f "$point" 2>/dev/null || sync
"""
"""Makes the restore point $2 of the store $1. Each line of the input has a treatment and a path."""

_DISCARD: Final = r"""
set -e; [ -e "$1" ] || exit 0; cd -- "$1"; trash=$1$2; rm -rf -- "$trash"; mkdir -- "$trash"; n=0
while IFS= read -r stream; do n=$((n+1)); [ ! -e "$stream" ] || mv "$stream" "$trash/$n"; done
rmdir ./*/streams ./* 2>/dev/null || :; cd ..; rmdir -- "$1" 2>/dev/null || :; rm -rf -- "$trash"
"""
"""Removes streams from the restore point $1. Each is renamed first, so that no interruption leaves half of it."""

_REMOVE_WITNESSES: Final = 'find -L "$1" -name msgs -prune -o -name "$2" -exec rm -f -- {} + 2>/dev/null || :'


class FileStamp(NamedTuple):
    """The size of a file in bytes, and the time of its last change in Unix seconds."""

    size: int
    changed_at: int


class StreamFiles(Struct):
    """The content of a stream's directory. All paths are relative to it."""

    files: dict[str, FileStamp] = field(default_factory=dict)
    directories: list[str] = field(default_factory=list)
    witnesses: set[str] = field(default_factory=set)
    replicated_consumers: set[str] = field(default_factory=set)
    """those with as many replicas as the stream, or at least three; none in an encrypted store"""
    expiring_consumers: set[str] = field(default_factory=set)
    """those that the server deletes soon after their client has left; none in an encrypted store"""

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
        names = {posixpath.basename(path) for path in self.directories if posixpath.dirname(path) == "obs"}
        return names - self.expiring_consumers

    def copy_bytes(self, *, links_blocks: bool) -> int:
        """Return the disk space that the stream needs in a restore point."""
        linked = set(self.blocks[:-1]) if links_blocks else set()
        sizes = [stamp.size for path, stamp in self.files.items() if path not in linked]
        return sum(sizes) + _DISK_BLOCK_BYTES * (len(sizes) + len(self.directories) + 1)


async def list_streams(shell: NodeShell, folder: str, *, is_in_use: bool = False) -> dict[StreamKey, StreamFiles]:
    """Return the streams with files in a store or a restore point. Raises ``NodeFailed``."""
    output = await shell.run(_LIST, folder, "in use" if is_in_use else "", what=f"list {folder}", seconds=_SECONDS)
    streams: dict[StreamKey, StreamFiles] = {}
    for line in os.fsdecode(output).split("\n"):
        head, _, path = line.partition(" ./")
        match head.split(), path.split("/", 3):
            # a name with a leading dot is that of a stream which the server is deleting
            case [kind, size, changed_at], [account, "streams", name, inner] if not name.startswith("."):
                stream = streams.setdefault(StreamKey(account, name), StreamFiles())
                _add_entry(stream, kind, inner, FileStamp(int(size), int(changed_at)))
    return {key: stream for key, stream in streams.items() if stream.files}


def _add_entry(stream: StreamFiles, kind: str, path: str, stamp: FileStamp) -> None:
    """Add a line of the listing. ``kind`` is a mode such as ``drwx------``, or a property of a consumer."""
    folder, name = posixpath.split(path)
    if kind == "replicated":
        stream.replicated_consumers.add(posixpath.basename(folder))
    elif kind == "expiring":
        stream.expiring_consumers.add(posixpath.basename(folder))
    elif kind.startswith("d"):
        stream.directories.append(path)
    elif name.startswith(witness_of(POINT_PREFIX)):
        stream.witnesses.add(path)
    elif kind.startswith("-"):
        stream.files[path] = stamp


async def uncompared_points(shell: NodeShell, store: str) -> list[str]:
    """Return the paths of the complete restore points beside a store that still await their comparison."""
    folder = posixpath.dirname(store)
    names = [name for name in await shell.names(folder) if name.startswith(POINT_PREFIX)]
    return [f"{folder}/{name}" for name in names if not name.endswith((PARTIAL_SUFFIX, COMPARED_SUFFIX))]


async def shares_disk_with_points(shell: NodeShell, store: str) -> bool:
    """Tell whether a store is on the file system of its store_dir, which gets the restore points."""
    devices = await shell.run('stat -L -c %d -- "$1" "${1%/*}/"', store, what=f"examine {store}")
    return len(set(devices.split())) == 1


async def keep(
    shell: NodeShell, store: str, point: str, streams: Mapping[StreamKey, StreamFiles], *, links_blocks: bool
) -> None:
    """Copy streams of a stopped node to a restore point, which gets its name after a comparison.

    With ``links_blocks``, all message blocks but the last become hard links. Raises ``NodeFailed``.
    """
    witness = witness_of(point)
    lines = []
    for account in dict.fromkeys(key.account for key in streams):
        lines += [f"directory ./{account}", f"directory ./{account}/streams"]
    for key, stream in streams.items():
        folder = f"./{key.account}/streams/{key.name}"
        linked = set(stream.blocks[:-1]) if links_blocks else set()
        lines += [f"directory {folder}", f"witness {folder}/{witness}"]
        lines += [f"directory {folder}/{path}" for path in stream.directories]
        lines += [f"copy {folder}/{path}" for path in stream.files if path not in linked]
        lines += [f"link {folder}/{path}" for path in linked]
        lines += [f"witness {folder}/obs/{name}/{witness}" for name in stream.lasting_consumers]
    arguments = (store, point, POINT_PREFIX, PARTIAL_SUFFIX)
    # the last line shows that the input did not end early
    data = _as_input([*lines, "end"])
    await shell.run(_KEEP, *arguments, what=f"keep its streams in {point}", data=data, seconds=_SECONDS)


async def discard(shell: NodeShell, point: str, streams: Iterable[KeptStream]) -> None:
    """Remove streams from a restore point, and the point with its last one. Raises ``NodeFailed``."""
    data = _as_input(f"./{stream.directory}" for stream in streams)
    await shell.run(_DISCARD, point, PARTIAL_SUFFIX, what=f"clear {point}", data=data, seconds=_SECONDS)


async def conclude(shell: NodeShell, store: str, point: str, streams: Collection[KeptStream]) -> None:
    """Leave only the lost ``streams`` in a restore point, and name it as compared. Raises ``NodeFailed``."""
    if any(stream.is_lost for stream in streams):
        await discard(shell, point, (stream for stream in streams if not stream.is_lost))
        await shell.run('mv -- "$1" "$1$2"', point, COMPARED_SUFFIX, what=f"rename {point}")
    else:
        script = '[ -e "$1" ] || exit 0; mv -- "$1" "$1$2" && rm -rf -- "$1$2"'
        await shell.run(script, point, PARTIAL_SUFFIX, what=f"remove {point}", seconds=_SECONDS)
    await shell.run(_REMOVE_WITNESSES, store, witness_of(point), what=f"tidy {store}", seconds=_SECONDS)


def _as_input(lines: Iterable[str]) -> bytes:
    return os.fsencode("".join(f"{line}\n" for line in lines))
