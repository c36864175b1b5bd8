"""The record of a join, stored on the doctor's machine: the original state, the replaced files and the progress.

It is written before each step, so that the same command continues an interrupted join, or undoes it. It contains names,
paths, stream configurations and public keys, but no secret.
"""

from __future__ import annotations

import hashlib
import shutil
from collections import Counter
from collections.abc import Collection
from enum import StrEnum
from pathlib import Path

import msgspec
from msgspec import Struct, field

from symphony_doctor.changes.atomic_files import write_all, writing
from symphony_doctor.changes.jetstream.server_reports import StreamRecord
from symphony_doctor.common.errors import InputError, JournalError
from symphony_doctor.formats.position import NOT_JSON
from symphony_doctor.model.evidence import Missing
from symphony_doctor.sources.files.reading import read_file

FOLDER = "joins"
VERSION = 3
"""Records without a version are of version 1.

Their join recreated each stream, and can still be continued or undone. From version 3 on, a new node can have the name
of the node that it replaces, and a replacement can begin without the system account.
"""

_MAX_BYTES = 512 * 1024 * 1024


class Phase(StrEnum):
    """The last step that is complete."""

    CONFIGURED_ONLY = "configuration written"
    RECORDED = "streams recorded"
    SAVED = "storage copied"
    CONFIGURED = "configuration written, storage copied"
    ALONE = "the primary runs alone"
    """only in records of version 1"""
    PREPARED = "first state of the cluster written"
    ADOPTED = "streams known to the cluster"
    STARTED = "all nodes run"
    REPLICATED = "replicas complete"
    COMPLETE = "complete"
    WITHDRAWN = "undone but for the configuration"


REVERSIBLE = frozenset(
    {Phase.CONFIGURED_ONLY, Phase.RECORDED, Phase.SAVED, Phase.CONFIGURED, Phase.ALONE, Phase.PREPARED, Phase.WITHDRAWN}
)
"""Phases in which the join has given no stream to another node."""


class PathBackup(Struct, frozen=True):
    """The backup ``kept`` of a replaced ``path``. ``node`` is the node's index, with 0 for the primary.

    With ``is_new``, the path did not exist before. Only records of version 1 have ``is_sealed``, for the directory of a
    stream that was to be restored from a backup.
    """

    node: int
    path: str
    kept: str
    is_new: bool = False
    is_sealed: bool = False


class LostStream(Struct, frozen=True):
    """A stream on disk that only replaced nodes had. ``backup`` is the folder of its newest backup, if one is known."""

    account: str
    name: str
    backup: str = ""
    is_restored: bool = False

    @property
    def key(self) -> tuple[str, str]:
        """Return account and name."""
        return self.account, self.name


class JoinRecord(Struct):
    """One join. ``places`` are the directories of the nodes, the primary first."""

    mark: str
    """the ID of the join"""
    places: tuple[str, ...]
    phase: Phase
    grows: bool = False
    """the primary was a member of a cluster already"""
    streams: tuple[StreamRecord, ...] = ()
    members: tuple[str, ...] = ()
    """servers that were in the cluster before, the primary included"""
    replaced: tuple[str, ...] = ()
    """members that are down; they are removed, unless a new node has their name"""
    inherits: bool = False
    """the other nodes get the names of the members that are down, and a copy of the primary's storage"""
    kept: list[PathBackup] = field(default_factory=list)
    """the backups of the replaced files and directories, in the order of the changes"""
    keys: dict[str, list[str]] = field(default_factory=dict)
    """temporary signing keys by account; only from releases that did not book them in the journal"""
    saved: str = ""
    """the copy of the primary's storage"""
    confirmed: tuple[tuple[str, str], ...] = ()
    """account and name of the streams whose loss, or that of their consumers' positions, was shown and confirmed"""
    carried: tuple[tuple[str, str], ...] = ()
    """account and name of the streams in memory that come back from their backups"""
    refilled: tuple[tuple[str, str], ...] = ()
    """mirrors in memory that need no backup"""
    is_held: bool = False
    """the streams in ``carried`` are frozen or not yet restored"""
    digests: dict[str, str] | None = None
    """the digests of the primary's meta.inf files, taken before it reported ``streams``"""
    version: int = 1
    lost: list[str] = field(default_factory=list)
    """a sentence for each loss that was seen so far"""
    server_version: str = ""
    """the NATS version that the primary reported last"""
    lost_streams: list[LostStream] = field(default_factory=list)
    former_hosts: tuple[str, ...] = ()
    """the hosts of the replaced nodes, as the routes named them"""
    is_unstarted: bool = False
    """this replacement has not started any new node yet"""
    restarting: str = ""
    """the member whose restart for its new routes has begun"""

    def forget_sealed(self) -> None:
        """Drop the backups of sealed streams from the record, so that no undo restores them."""
        self.kept = [backup for backup in self.kept if not backup.is_sealed]

    def is_noted(self, node: int, path: str) -> bool:
        """Tell whether the record already has the original state of a node's path."""
        return any((backup.node, backup.path) == (node, path) for backup in self.kept)


class RecordFile:
    """The record of the join of one primary."""

    def __init__(self, journal: Path, primary: str) -> None:
        self.folder = journal / FOLDER
        self.path = self.folder / f"{hashlib.sha256(primary.encode()).hexdigest()[:16]}.json"
        self._loaded: bytes | None = None

    def backups(self, record: JoinRecord) -> Path:
        """Return the folder for backups of single streams."""
        return self.folder / f"backups-{record.mark}"

    def backup(self, record: JoinRecord, stream: StreamRecord) -> Path:
        """Return the path of a stream's backup. A recreated stream gets a different path."""
        return self.backups(record) / hashlib.sha256("/".join((*stream.key, stream.created)).encode()).hexdigest()[:32]

    def remove_backups(self, record: JoinRecord) -> None:
        """Remove the backups of single streams."""
        shutil.rmtree(self.backups(record), ignore_errors=True)

    def _read(self) -> bytes | None:
        content = read_file(self.path, _MAX_BYTES)
        if isinstance(content, Missing) and not content.is_absence:
            raise InputError(f"cannot read the join record: {content.why}")
        return None if isinstance(content, Missing) else content.value

    def has_changed(self) -> bool:
        """Tell whether the file was written since ``load``."""
        return self._read() != self._loaded

    def load(self) -> JoinRecord | None:
        """Read the record; ``None`` if it does not exist. Raises ``InputError`` if it is invalid or too new."""
        self._loaded = self._read()
        if self._loaded is None:
            return None
        try:
            record = _decode_record(self._loaded)
        except NOT_JSON:
            raise InputError(f"{self.path} is not a join record") from None
        if record.version > VERSION:
            raise InputError(f"{self.path} is from a newer symphony-doctor. Use that version for this join")
        return record

    def save(self, record: JoinRecord) -> None:
        """Write the record, and wait until it is on the disk."""
        try:
            self.folder.mkdir(mode=0o700, parents=True, exist_ok=True)
            with writing(self.path) as handle:
                write_all(handle, msgspec.json.encode(record))
        except OSError as error:
            why = (error.strerror or "unknown error").lower()
            raise JournalError(f"cannot write the join record {self.path}: {why}. The join stopped") from None


def _decode_record(content: bytes) -> JoinRecord:
    """Decode the JSON of a record, and convert the two fields that earlier releases wrote in another form."""
    fields = msgspec.json.decode(content, type=dict)
    # some records of version 1 have a single name or an empty string in this field
    replaced = fields.get("replaced")
    if isinstance(replaced, str):
        fields["replaced"] = [replaced] if replaced else []
    # earlier records have stream names without accounts in this field
    confirmed = fields.get("confirmed")
    if isinstance(confirmed, list) and all(isinstance(entry, str) for entry in confirmed):
        record = msgspec.convert({**fields, "confirmed": ()}, JoinRecord)
        record.confirmed = _unambiguous_keys(confirmed, record.streams)
        return record
    return msgspec.convert(fields, JoinRecord)


def _unambiguous_keys(names: Collection[str], streams: Collection[StreamRecord]) -> tuple[tuple[str, str], ...]:
    """Return account and name for each of ``names`` that only one account uses. Ambiguous names are dropped."""
    counts = Counter(stream.name for stream in streams)
    return tuple(stream.key for stream in streams if stream.name in names and counts[stream.name] == 1)
