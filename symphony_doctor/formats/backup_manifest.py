"""The manifest of a backup, and the names in a backup directory. A manifest is untrusted input."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterator
from datetime import datetime
from typing import Annotated, Any, Final, Literal

import msgspec
from msgspec import Meta, Struct

from symphony_doctor.common.errors import InputError

KIND: Final = "symphony-doctor backup"
FORMAT: Final = 1
CONSISTENCY: Final = "Each stream is consistent in itself. The streams are not consistent with each other."
JETSTREAM_LIMITS: Final = ("max_ack_pending", "max_request_batch", "default_max_consumers", "duplicate_window")

MANIFEST: Final = "manifest.json"
CHECKSUM: Final = "manifest.sha256"
"""The digest of the manifest, as ``sha256sum`` prints it."""

LIMIT: Final = 256 * 1024 * 1024
"""Bytes of the largest manifest."""

PARTIAL: Final = ".partial"
"""The suffix of a backup that is running or was interrupted."""

INCOMPLETE: Final = ".incomplete"
"""The suffix of a backup that ended without some of its parts."""

WHOLE_NAME: Final = re.compile(r"\d{8}T\d{6}Z(-\d+)?")

_PART: Final = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.-]{0,199}")
_NOT_IN_NAMES: Final = re.compile(r"[ \t\r\n\f.*>/\\]")
"""The characters that the server refuses in names. They would change the subject of a request."""

_Count = Annotated[int, Meta(ge=0)]
_Time = Annotated[datetime, Meta(tz=True)]


class BadBackupError(InputError):
    """A backup that is damaged, unfinished, of a newer format, or not a backup."""


class SavedFile(Struct, frozen=True):
    """A file of the backup. ``path`` is relative to the backup's folder."""

    path: str
    size: _Count
    sha256: Annotated[str, Meta(pattern="^[0-9a-f]{64}$")]


class SavedConsumer(Struct, frozen=True):
    """A durable consumer, with its stream sequences from just before the snapshot of its stream.

    The archive can have a later position. Before NATS 2.15 it lacks the consumers that are in memory, and those that
    have no replica on the stream's leader.
    """

    name: str
    config: dict[str, Any]
    acknowledged: _Count
    delivered: _Count
    created: str = ""
    pending: _Count = 0
    """messages that were delivered and not acknowledged"""
    deliveries: _Count = 0
    """the consumer's own sequence, which also counts redeliveries"""


class SavedStream(Struct, frozen=True):
    """A saved stream. Without exact counts, they are from the start of its snapshot, and the archive can differ.

    ``method`` is ``snapshot`` for an archive of the server, and ``messages`` for one that the doctor wrote in the
    format of NATS 2.15, because the server cannot back up memory. ``definition`` is a mirror in memory, without files.
    """

    account: str
    name: str
    config: dict[str, Any]
    messages: _Count
    bytes: _Count
    first_seq: _Count
    last_seq: _Count
    saved_at: _Time
    method: Literal["snapshot", "messages", "definition"] = "snapshot"
    created: str = ""
    consumers: tuple[SavedConsumer, ...] = ()
    meta: SavedFile | None = None
    """backup.json"""
    archive: SavedFile | None = None
    """stream.tar.s2, or stream.arc.s2, which needs NATS 2.15"""
    fingerprint: str = ""
    """identifies the stream's state; empty if it changed during the snapshot"""
    is_linked: bool = False
    """its files are hard links to those of an earlier backup"""
    positions: tuple[_Count, ...] = ()
    """the origin's sequence that each source had reached; 0 if unknown"""
    warning: str = ""
    check: Literal["none", "blocks", "messages"] = "none"
    """the comparison with the live stream: only for skipped blocks, or of the counts too. Up to 0.3.0, ``none``"""
    gap: str = ""
    """what that comparison found missing"""

    @property
    def has_exact_counts(self) -> bool:
        """Tell whether the archive has all the ``messages``, as the cluster has confirmed."""
        return bool(self.fingerprint) or self.check == "messages"

    @property
    def key(self) -> tuple[str, str]:
        """Return account and name."""
        return self.account, self.name

    @property
    def is_bucket(self) -> bool:
        """Tell whether the stream is a key-value bucket or an object store, and not a mirror."""
        return self.name.startswith(("KV_", "OBJ_")) and not self.config.get("mirror")

    @property
    def files(self) -> tuple[SavedFile, ...]:
        """Return its files."""
        return tuple(file for file in (self.meta, self.archive) if file is not None)


class SavedAccount(Struct, frozen=True):
    """An account, by its public key, with its JWT."""

    id: str
    name: str = ""
    jwt: SavedFile | None = None


class NodeFile(Struct, frozen=True):
    """A configuration file. ``member`` is the name of the original in the identity, ``origin`` its path on the node."""

    role: Literal["nats.config", "symphony.config", "include", "tls"]
    origin: str
    member: str
    redacted: SavedFile | None = None
    """a copy without secrets"""


class SavedNode(Struct, frozen=True):
    """A node. It has no files if they could not be reached."""

    name: str
    version: str = ""
    files: tuple[NodeFile, ...] = ()
    directory: str = ""
    resolver_directory: str = ""


class SavedIdentity(Struct, frozen=True):
    """The configuration files with their secrets: a tar archive, encrypted with age."""

    file: SavedFile
    recipients: tuple[str, ...] = ()
    """empty for a passphrase"""
    is_normalized: bool = False
    """invisible characters were removed from the passphrase; false up to 0.3.0"""


class Omission(Struct, frozen=True):
    """A part that could not be saved: a stream, all streams of an account, or the account's JWT."""

    account: str
    stream: str
    reason: str


class BackupManifest(Struct, frozen=True, kw_only=True):
    """The contents of a backup. Messages acknowledged before ``started_at`` are in it."""

    kind: str = KIND
    format: int = FORMAT
    consistency: str = CONSISTENCY
    doctor_version: str = ""
    started_at: _Time
    finished_at: _Time
    cluster: str = ""
    operators: tuple[str, ...] = ()
    """public keys; with ``system_account`` they identify the installation"""
    system_account: str = ""
    identity: SavedIdentity | None = None
    missing: tuple[Omission, ...] = ()
    warnings: tuple[str, ...] = ()
    nodes: tuple[SavedNode, ...] = ()
    accounts: tuple[SavedAccount, ...] = ()
    streams: tuple[SavedStream, ...] = ()
    limits: dict[str, _Count] = {}
    """the servers' limits, by their names in nats.config; durations are milliseconds"""

    @property
    def is_whole(self) -> bool:
        """Tell whether it has every stream and every account."""
        return not self.missing

    def files(self) -> Iterator[SavedFile]:
        """Yield every file but the manifest and its checksum."""
        if self.identity is not None:
            yield self.identity.file
        for node in self.nodes:
            yield from (file.redacted for file in node.files if file.redacted is not None)
        yield from (account.jwt for account in self.accounts if account.jwt is not None)
        for stream in self.streams:
            yield from stream.files


class _Head(Struct):
    kind: str
    format: int


def safe_name(name: str, *, is_ambiguous: bool = False) -> str:
    """Return a file name for a name from the cluster: the name itself if it is plain, else one with a digest."""
    if re.fullmatch(r"[A-Za-z0-9_][A-Za-z0-9_-]{0,99}", name) and not is_ambiguous:
        return name
    plain = re.sub(r"[^A-Za-z0-9_]", "_", name)[:60] or "_"
    return f"{plain}.{hashlib.sha256(name.encode('utf-8', 'replace')).hexdigest()[:16]}"


def is_safe_path(path: str) -> bool:
    """Tell whether a relative path consists of plain names, so that it cannot leave its directory."""
    return all(_PART.fullmatch(part) for part in path.split("/"))


def checksum_of(content: bytes) -> bytes:
    """Return the content of the checksum file for a manifest."""
    return f"{hashlib.sha256(content).hexdigest()}  {MANIFEST}\n".encode()


def write_manifest(manifest: BackupManifest) -> bytes:
    """Encode a manifest."""
    return msgspec.json.format(msgspec.json.encode(manifest), indent=1) + b"\n"


def read_manifest(content: bytes, checksum: bytes | None, file: str) -> BackupManifest:
    """Decode a manifest, and verify its checksum and its content. Raises ``BadBackupError``.

    ``checksum`` is the content of the checksum file, or ``None`` if that file is missing.
    """
    try:
        # read the format first, so that a manifest of a newer format is not reported as damaged
        head = msgspec.json.decode(content, type=_Head)
        if head.kind != KIND or head.format < 1:
            raise BadBackupError(f"{file} is not the manifest of a backup of symphony-doctor")
        if head.format > FORMAT:
            raise BadBackupError(
                f"{file} has format {head.format}; this version reads format {FORMAT}. Upgrade symphony-doctor"
            )
        manifest = msgspec.json.decode(content, type=BackupManifest)
    except (msgspec.DecodeError, ValueError, RecursionError) as error:
        raise BadBackupError(f"{file} is damaged or is not the manifest of a backup: {error}") from None
    if checksum != checksum_of(content):
        fault = "is missing" if checksum is None else "does not match"
        raise BadBackupError(f"{file} is damaged: {CHECKSUM} {fault}")
    if first_problem := next(_problems(manifest), ""):
        raise BadBackupError(f"{file} is not valid: {first_problem}")
    return manifest


def _problems(manifest: BackupManifest) -> Iterator[str]:
    """Yield each reason why a decoded manifest cannot be trusted."""
    yield from _unsafe_paths(manifest)
    yield from _duplicates(manifest)
    yield from _invalid_names(manifest)
    yield from _inconsistent_streams(manifest)


def _unsafe_paths(manifest: BackupManifest) -> Iterator[str]:
    """Yield a message for each path that could lead out of the backup, or out of the archive of the identity."""
    paths = [file.path for file in manifest.files()]
    for node in manifest.nodes:
        paths += [file.member for file in node.files]
    for path in paths:
        if not is_safe_path(path):
            yield f"path {path!r} is not a plain relative path"


def _duplicates(manifest: BackupManifest) -> Iterator[str]:
    """Yield a message if the manifest lists a file, an account or a stream twice."""
    keys_by_kind: dict[str, list[object]] = {
        "a file": [file.path for file in manifest.files()],
        "an account": [account.id for account in manifest.accounts],
        "a stream": [stream.key for stream in manifest.streams],
    }
    for kind, keys in keys_by_kind.items():
        if len(set(keys)) < len(keys):
            yield f"it lists {kind} twice"


def _invalid_names(manifest: BackupManifest) -> Iterator[str]:
    """Yield a message for each name of an account, a stream or a consumer that a server would refuse."""
    account_ids = {account.id for account in manifest.accounts}
    names = [*account_ids, *(stream.name for stream in manifest.streams)]
    for stream in manifest.streams:
        names += [consumer.name for consumer in stream.consumers]
    for name in names:
        if not name or _NOT_IN_NAMES.search(name):
            yield f"{name!r} is not a valid name"


def _inconsistent_streams(manifest: BackupManifest) -> Iterator[str]:
    """Yield a message for each stream that lacks its account, its own configuration or its files."""
    account_ids = {account.id for account in manifest.accounts}
    for stream in manifest.streams:
        if stream.account not in account_ids:
            yield f"it does not list the account of stream {stream.name!r}"
        if stream.config.get("name") != stream.name:
            yield f"stream {stream.name!r} has the configuration of another stream"
        # a saved stream has backup.json and an archive; a mirror in memory is saved without files
        expected_files = 0 if stream.method == "definition" else 2
        if len(stream.files) != expected_files:
            yield f"it does not list the files of stream {stream.name!r}"
