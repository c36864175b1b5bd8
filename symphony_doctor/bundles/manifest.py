"""The manifest of a bundle: who made it, when, of what, and every other file in it with its size and digest."""

from __future__ import annotations

import hashlib
import json
import re
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Final

from msgspec import Struct

from symphony_doctor.bundles.codec import CodecError, codec
from symphony_doctor.bundles.files import BundleFile
from symphony_doctor.bundles.json_stream import JsonStream, PieceError

SCHEMA: Final = 6
"""The version of manifest and snapshot; a bundle with a greater one is of a newer doctor.

1: the first; 2: an earlier sample in the snapshot, the servers' own answers, what was masked and where; 3: streams that
are set alike are written together; 4: missing evidence has a reason instead of a sentence; 6: evidence has the time
at which it was read. One of each is in ``fixtures/bundles`` and is still diagnosed.
"""

KIND: Final = "symphony-doctor/bundle"
MANIFEST: Final = "manifest.json"
SNAPSHOT: Final = "snapshot.json"
REPORT: Final = "report.json"
REPORT_TEXT: Final = "report.txt"
REPORT_HTML: Final = "report.html"
REDACTION: Final = "redaction.json"

_NAME: Final = re.compile(r"[A-Za-z0-9_][A-Za-z0-9._-]{0,99}(?:/[A-Za-z0-9_][A-Za-z0-9._-]{0,99}){0,2}")
_LATEST: Final = 2.0**35
_MAX_VALUES: Final = 100_000
"""In a manifest, which is read at once: ten thousand files need half of them."""


class BundleError(ValueError):
    """What was read is no bundle, or not one that can be trusted; the message says what is wrong with it."""


class FileEntry(Struct, frozen=True):
    """A file of the bundle: ``size`` in bytes, ``sha256`` in hex; ``origin`` is what it was made of."""

    name: str
    size: int
    sha256: str
    origin: str = ""


class Omitted(Struct, frozen=True):
    """A file that was left out, and why."""

    name: str
    size: int
    why: str


class Manifest(Struct, frozen=True):
    """What a bundle says of itself. ``made_at`` in Unix seconds; ``host`` is the machine it was made on.

    ``fingerprints`` names the key under which secrets were fingerprinted: only fingerprints of one key can
    be compared. The key cannot be told from it. ``directories`` are those that were read, as they are on ``host``.
    """

    kind: str
    schema: int
    doctor_version: str
    made_at: float
    host: str
    fingerprints: str
    nodes: tuple[str, ...]
    files: tuple[FileEntry, ...]
    left_out: tuple[Omitted, ...] = ()
    directories: tuple[str, ...] = ()


def is_safe_name(name: str) -> bool:
    """Tell whether a file may be called so: relative, without ``..``, hidden parts or odd characters."""
    return _NAME.fullmatch(name) is not None


def entry_of(file: BundleFile) -> FileEntry:
    """Return the line of the manifest for a file."""
    return FileEntry(file.name, len(file.content), hashlib.sha256(file.content).hexdigest(), file.origin)


def to_json(kind: object, value: object) -> bytes:
    """Write a value of a type as JSON."""
    import msgspec  # noqa: PLC0415 - only where one is written: start-up time

    encoded = codec(kind).encode(value)
    try:
        return msgspec.json.encode(encoded)
    except UnicodeEncodeError:
        # names that are no UTF-8 come from the file system with lone surrogates, which JSON can escape
        return json.dumps(encoded, separators=(",", ":")).encode()


def read_json(
    kind: object,
    read: Callable[[int], bytes],
    name: str,
    schema: int = SCHEMA,
    limits: Mapping[str, int] | None = None,
) -> Any:  # noqa: ANN401 - a value of ``kind``
    """Read a value of a type from the file ``name`` of a bundle of that schema. Raises ``BundleError``.

    ``read`` gives the file block by block; for ``limits`` see ``JsonStream``.
    """

    def whole() -> object:
        stream = JsonStream(read, _upgrade_from(schema) if schema < SCHEMA else None, limits)
        value = codec(kind).read(stream)
        stream.end()
        return value

    return _checked(name, whole)


def _upgrade_from(schema: int) -> Callable[[Any], Any]:
    from symphony_doctor.legacy.bundles import upgrade  # noqa: PLC0415 - a bundle that is made needs none

    return partial(upgrade, schema=schema)


def read_manifest(data: bytes) -> Manifest:
    """Read a manifest; raise ``BundleError``, also where a newer doctor wrote it."""
    if sum(map(data.count, (b",", b"[", b"{"))) > _MAX_VALUES:
        raise BundleError(f"its {MANIFEST} contains more than {_MAX_VALUES:,} values")
    found = _checked(MANIFEST, lambda: json.loads(data))
    if not isinstance(found, dict) or found.get("kind") != KIND:
        raise BundleError(f"its {MANIFEST} is not from a support bundle")
    schema = found.get("schema")
    if isinstance(schema, int) and schema > SCHEMA:
        raise BundleError(
            f"it has schema {schema}, but this symphony-doctor supports only up to {SCHEMA}. Use a newer version"
        )
    manifest: Manifest = _checked(MANIFEST, lambda: codec(Manifest).decode(found))
    names = [each.name for each in manifest.files]
    if len(set(names)) < len(names) or MANIFEST in names:
        raise BundleError(f"its {MANIFEST} lists a file twice")
    if not all(map(is_safe_name, names)):
        raise BundleError(f"its {MANIFEST} lists an unexpected file")
    check_time(manifest.made_at)
    return manifest


def check_time(at: float) -> None:
    """Refuse a time that is none, such as infinity; raise ``BundleError``."""
    if not 0 <= at <= _LATEST:
        raise BundleError("its time is not valid")


def _checked(name: str, read: Callable[[], Any]) -> Any:  # noqa: ANN401 - whatever ``read`` returns
    try:
        return read()
    except CodecError as error:
        raise BundleError(f"its {name} is not valid: {error}") from None
    except PieceError as error:
        raise BundleError(f"its {name} contains {error}") from None
    except RecursionError:
        raise BundleError(f"its {name} has too many nested levels") from None
    except ValueError:
        # of json: its message would quote what is there
        raise BundleError(f"its {name} is not valid JSON") from None
