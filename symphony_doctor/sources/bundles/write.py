"""Assembles a bundle: selects the files that fit, masks the secrets in them, and packs them."""

from __future__ import annotations

import gzip
import io
import tarfile
import zlib
from collections.abc import Iterable
from typing import IO, Final

from msgspec.structs import replace

from symphony_doctor.common.errors import InputError
from symphony_doctor.formats import pprof
from symphony_doctor.formats.secrets import find as secret_values
from symphony_doctor.formats.secrets.document_texts import Form
from symphony_doctor.formats.secrets.find import SecretKind
from symphony_doctor.formats.secrets.redaction import Secrets
from symphony_doctor.sources.bundles.files import BundleFile
from symphony_doctor.sources.bundles.manifest import (
    MANIFEST,
    SNAPSHOT,
    Manifest,
    OmittedFile,
    entry_of,
    is_safe_name,
    to_json,
)

_MAX_HEADER_BYTES: Final = 256
"""Packed bytes of a file's header and its line in the manifest, at most."""

_RESERVED_BYTES: Final = 4096

LEVEL: Final = 6
"""The level of compression. Level 9 takes twice as long, and saves only a twentieth."""


def fit(
    needed: Iterable[BundleFile], wanted: Iterable[BundleFile], limit: int
) -> tuple[list[BundleFile], tuple[OmittedFile, ...]]:
    """Return the files that fit into ``limit`` compressed bytes, and those that were omitted.

    The ``wanted`` files are taken in order, each if it still fits. Raises ``InputError`` if the ``needed`` do not fit.
    """
    files = list(needed)
    optional_files = list(wanted)
    uncompressed_size = sum(len(file.content) + _MAX_HEADER_BYTES for file in (*files, *optional_files))
    if _RESERVED_BYTES + uncompressed_size <= limit:
        # everything fits even without compression, so nothing needs to be compressed to measure it
        return [*files, *optional_files], ()
    free_bytes = limit - _RESERVED_BYTES - sum(_packed_size(file.content) for file in files)
    if free_bytes < 0:
        raise InputError(f"--max-size is too small: the bundle needs at least {limit - free_bytes:,} bytes")
    omitted = []
    for file in optional_files:
        size = _packed_size(file.content)
        if size <= free_bytes:
            free_bytes -= size
            files.append(file)
        else:
            omitted.append(OmittedFile(file.name, len(file.content), "--max-size"))
    return files, tuple(omitted)


def _packed_size(content: bytes) -> int:
    return len(zlib.compress(content, LEVEL)) + _MAX_HEADER_BYTES


HELD: Final = "it contained a secret that could not be masked"
"""Why a file is left out."""

_FORMS: Final = {"json": Form.QUOTED, "html": Form.MARKUP}


def clean(files: Iterable[BundleFile], secrets: Secrets) -> tuple[list[BundleFile], tuple[OmittedFile, ...]]:
    """Mask the secrets of this run in each file. Return the masked files, and those omitted because masking failed."""
    masked_files: list[BundleFile] = []
    omitted: list[OmittedFile] = []
    for file in files:
        name = _masked_name(file.name, secrets, {other.name for other in masked_files})
        masked = _masked_file(file, name, secrets)
        if masked is None:
            omitted.append(OmittedFile(name, len(file.content), HELD))
        else:
            masked_files.append(masked)
    return masked_files, tuple(omitted)


def _masked_file(file: BundleFile, name: str, secrets: Secrets) -> BundleFile | None:
    """Return a file under the new ``name``, with all secrets masked; ``None`` if it must be left out of the bundle."""
    # the origin is the note on where the file came from
    origin, _ = secrets.clean(file.origin)
    is_profile = name.endswith(pprof.SUFFIX)
    texts = pprof.texts_of(file.content) if is_profile else file.content
    _register_evident_secrets(texts, secrets)
    # a secret that could be an ordinary word is not searched for
    if not secrets.leaks(file.content, words=False):
        is_unchanged = name == file.name and origin == file.origin
        return file if is_unchanged else BundleFile(name, file.content, origin)
    if is_profile:
        return None  # masking would break the lengths in this binary format

    extension = name.rpartition(".")[2]
    # JSON and HTML escape their texts, so the masking must know the form
    form = _FORMS.get(extension, Form.PLAIN)
    text, _ = secrets.clean(file.content.decode("utf-8", "replace"), form)
    # a second pass finds something only if the masking itself has produced the text of a secret
    _, remaining_count = secrets.clean(text, form)
    # such a file is left out, except for snapshot.json, which has the evidence itself
    if remaining_count and name != SNAPSHOT:
        return None
    return BundleFile(name, text.encode("utf-8", "backslashreplace"), origin)


def _register_evident_secrets(content: bytes, secrets: Secrets) -> None:
    """Register the seeds, private keys, password hashes and JWTs in a file, so that they are masked everywhere.

    Their form shows that they are secrets, even if this run has not read them from a configuration.
    """
    text = content.decode("utf-8", "replace")
    # a fast test for anything that its form alone shows to be a secret
    if not secret_values.may_stand_alone(text):
        return  # as nearly always
    for span in secret_values.find(text):
        secret = text[span.start : span.end]
        is_jwt = secret.startswith("eyJ")
        if span.kind in _EVIDENT_SECRETS or is_jwt:
            # the call registers the secret; its result is not needed
            secrets.fingerprint(secret)
            # in JSON, the lines of a private key end with an escape, so register the unescaped form too
            secrets.fingerprint(secret.replace("\\n", "\n"))


_EVIDENT_SECRETS: Final = frozenset({SecretKind.SEED, SecretKind.PRIVATE_KEY, SecretKind.PASSWORD_HASH})


def _masked_name(name: str, secrets: Secrets, used_names: set[str]) -> str:
    """Return a file name with its secrets masked. A changed name gets a number if it is not safe or already in use."""
    masked, secret_count = secrets.clean(name)
    if not secret_count:
        return name
    # a fingerprint contains a colon, which a name in a bundle must not have
    candidate = masked.replace(":", "-")
    stem, dot, extension = candidate.rpartition(".")
    number = 2
    while candidate in used_names or not is_safe_name(candidate):
        # no number has helped, so give up the name
        if number > _MAX_NAME_NUMBER:
            return f"file-{len(used_names)}.{extension}"
        candidate = f"{stem}-{number}{dot}{extension}"
        number += 1
    return candidate


_MAX_NAME_NUMBER: Final = 1000


def complete(manifest: Manifest, files: Iterable[BundleFile], secrets: Secrets) -> tuple[Manifest, list[BundleFile]]:
    """Return the manifest with an entry for each file, and all files with the manifest as the first.

    The secrets of this run are masked in the manifest. The files must have passed ``clean`` already.
    """
    all_files = list(files)
    masked_manifest, _ = secrets.clean_value(manifest)
    manifest = replace(masked_manifest, files=tuple(map(entry_of, all_files)))
    return manifest, [BundleFile(MANIFEST, to_json(Manifest, manifest)), *all_files]


def pack(file: IO[bytes], files: Iterable[BundleFile], made_at: float) -> None:
    """Write the files as a .tar.gz, dated ``made_at`` (Unix seconds)."""
    with (
        # without the empty name, the header would contain the name of the temporary file
        gzip.GzipFile(filename="", mode="wb", compresslevel=LEVEL, fileobj=file, mtime=int(made_at)) as packed,
        tarfile.open(fileobj=packed, mode="w", format=tarfile.PAX_FORMAT) as archive,
    ):
        for bundle_file in files:
            member = tarfile.TarInfo(bundle_file.name)
            member.size = len(bundle_file.content)
            member.mode = 0o600
            member.mtime = int(made_at)
            archive.addfile(member, io.BytesIO(bundle_file.content))
