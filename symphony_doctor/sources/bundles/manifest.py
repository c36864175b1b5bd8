"""The manifest of a bundle: who made it, when, of what, and every other file in it with its size and digest."""

from __future__ import annotations

import hashlib
import json
import re
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Final

from msgspec import Struct

from symphony_doctor.sources.bundles.codec import CodecError, codec
from symphony_doctor.sources.bundles.files import BundleFile
from symphony_doctor.sources.bundles.json_stream import JsonStream, PieceError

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

_SAFE_NAME: Final = re.compile(r"[A-Za-z0-9_][A-Za-z0-9._-]{0,99}(?:/[A-Za-z0-9_][A-Za-z0-9._-]{0,99}){0,2}")
_MAX_UNIX_TIME: Final = 2.0**35
_MAX_VALUES: Final = 100_000
"""The limit for the JSON values in a manifest, which is read at once. Ten thousand files need half of them."""


class BundleError(ValueError):
    """The input is not a bundle, or cannot be trusted. The message says what is wrong with it."""


class FileEntry(Struct, frozen=True):
    """A file of the bundle: ``size`` in bytes, ``sha256`` in hex; ``origin`` is what it was made of."""

    name: str
    size: int
    sha256: str
    origin: str = ""


class OmittedFile(Struct, frozen=True):
    """A file that was left out, and why."""

    name: str
    size: int
    why: str


class Manifest(Struct, frozen=True):
    """The description of a bundle. ``made_at`` is in Unix seconds, and ``host`` is the machine that made it.

    ``fingerprints`` names the key under which secrets were fingerprinted, without revealing it. Only fingerprints of
    one key can be compared. ``directories`` are those that were read, as they are on ``host``.
    """

    kind: str
    schema: int
    doctor_version: str
    made_at: float
    host: str
    fingerprints: str
    nodes: tuple[str, ...]
    files: tuple[FileEntry, ...]
    left_out: tuple[OmittedFile, ...] = ()
    directories: tuple[str, ...] = ()


def is_safe_name(name: str) -> bool:
    """Tell whether a bundle may contain a file name: it is relative, without hidden parts or unusual characters."""
    return _SAFE_NAME.fullmatch(name) is not None


def entry_of(file: BundleFile) -> FileEntry:
    """Return the line of the manifest for a file."""
    return FileEntry(file.name, len(file.content), hashlib.sha256(file.content).hexdigest(), file.origin)


def to_json(kind: object, value: object) -> bytes:
    """Encode a value of the type ``kind`` as the JSON of a bundle."""
    import msgspec  # noqa: PLC0415 - only where one is written: start-up time

    encoded = codec(kind).encode(value)
    try:
        return msgspec.json.encode(encoded)
    except UnicodeEncodeError:
        # file names that are not UTF-8 contain lone surrogates, which only the standard library escapes
        return json.dumps(encoded, separators=(",", ":")).encode()


def read_json(
    kind: object,
    read: Callable[[int], bytes],
    name: str,
    schema: int = SCHEMA,
    limits: Mapping[str, int] | None = None,
) -> Any:  # noqa: ANN401 - a value of ``kind``
    """Read the file ``name`` of a bundle as a value of the type ``kind``. Raises ``BundleError`` if it is invalid.

    ``read`` returns the file block by block. A file of an older ``schema`` is upgraded while it is read.
    ``limits`` has the maximum number of items of a class, by the name of the class.
    """

    def read_document() -> object:
        upgrade = _upgrade_from(schema) if schema < SCHEMA else None
        stream = JsonStream(read, upgrade, limits)
        value = codec(kind).read(stream)
        stream.end()
        return value

    return _with_bundle_errors(name, read_document)


def _upgrade_from(schema: int) -> Callable[[Any], Any]:
    from symphony_doctor.legacy.bundles import upgrade  # noqa: PLC0415 - a bundle that is made needs none

    return partial(upgrade, schema=schema)


def read_manifest(data: bytes) -> Manifest:
    """Parse and validate the manifest of a bundle. Raises ``BundleError`` if it is invalid or from a newer doctor."""
    # each JSON value follows one of these characters, so their count limits the memory before anything is parsed
    estimated_values = sum(map(data.count, (b",", b"[", b"{")))
    if estimated_values > _MAX_VALUES:
        raise BundleError(f"its {MANIFEST} contains more than {_MAX_VALUES:,} values")
    document = _with_bundle_errors(MANIFEST, lambda: json.loads(data))
    _check_kind_and_schema(document)
    manifest: Manifest = _with_bundle_errors(MANIFEST, lambda: codec(Manifest).decode(document))
    _check_file_names(manifest)
    check_time(manifest.made_at)
    return manifest


def _check_kind_and_schema(document: object) -> None:
    """Raise ``BundleError`` unless a JSON document is the manifest of a bundle, in a schema that is not too new."""
    if not isinstance(document, dict) or document.get("kind") != KIND:
        raise BundleError(f"its {MANIFEST} is not from a support bundle")
    schema = document.get("schema")
    if isinstance(schema, int) and schema > SCHEMA:
        raise BundleError(
            f"it has schema {schema}, but this symphony-doctor supports only up to {SCHEMA}. Use a newer version"
        )


def _check_file_names(manifest: Manifest) -> None:
    """Raise ``BundleError`` if a manifest lists a file twice, lists itself, or lists a name that is not safe."""
    names = [file.name for file in manifest.files]
    if len(set(names)) < len(names) or MANIFEST in names:
        raise BundleError(f"its {MANIFEST} lists a file twice")
    if not all(map(is_safe_name, names)):
        raise BundleError(f"its {MANIFEST} lists an unexpected file")


def check_time(unix_time: float) -> None:
    """Raise ``BundleError`` for an impossible time, such as infinity."""
    if not 0 <= unix_time <= _MAX_UNIX_TIME:
        raise BundleError("its time is not valid")


def _with_bundle_errors(name: str, read: Callable[[], Any]) -> Any:  # noqa: ANN401 - whatever ``read`` returns
    """Call ``read``, and turn its errors on invalid JSON into a ``BundleError`` that names the file ``name``."""
    try:
        return read()
    except CodecError as error:
        raise BundleError(f"its {name} is not valid: {error}") from None
    except PieceError as error:
        raise BundleError(f"its {name} contains {error}") from None
    except RecursionError:
        raise BundleError(f"its {name} has too many nested levels") from None
    except ValueError:
        # the message of the JSON parser is dropped, because it would quote the content
        raise BundleError(f"its {name} is not valid JSON") from None
