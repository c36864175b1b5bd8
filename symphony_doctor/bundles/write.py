"""Puts the files of a bundle together: those that fit, searched for secrets, packed."""

from __future__ import annotations

import gzip
import io
import tarfile
import zlib
from collections.abc import Iterable
from typing import IO, Final

from msgspec.structs import replace

from symphony_doctor.bundles.files import BundleFile
from symphony_doctor.bundles.manifest import (
    MANIFEST,
    SNAPSHOT,
    Manifest,
    Omitted,
    entry_of,
    is_safe_name,
    to_json,
)
from symphony_doctor.errors import InputError
from symphony_doctor.formats import pprof
from symphony_doctor.formats.secrets import find as secret_values
from symphony_doctor.formats.secrets.document_texts import Form
from symphony_doctor.formats.secrets.find import SecretKind
from symphony_doctor.secrets.redaction import Secrets

_HEADER: Final = 256
"""Packed bytes of a file's header and its line in the manifest, at most."""

_END: Final = 4096

LEVEL: Final = 6
"""Of the compressor: 9 takes twice as long for a twentieth less."""


def fit(
    needed: Iterable[BundleFile], wanted: Iterable[BundleFile], limit: int
) -> tuple[list[BundleFile], tuple[Omitted, ...]]:
    """Select the files that fit into ``limit`` bytes. Raises ``InputError`` if the ``needed`` ones do not fit."""
    files = list(needed)
    rest = list(wanted)
    omitted = []
    if _END + sum(len(each.content) + _HEADER for each in (*files, *rest)) <= limit:
        # it fits as it is, so nothing need be packed to see that it does
        return [*files, *rest], ()
    left = limit - _END
    left -= sum(_packed(each.content) for each in files)
    if left < 0:
        raise InputError(f"--max-size is too small: the bundle needs at least {limit - left:,} bytes")
    for each in rest:
        size = _packed(each.content)
        if size <= left:
            left -= size
            files.append(each)
        else:
            omitted.append(Omitted(each.name, len(each.content), "--max-size"))
    return files, tuple(omitted)


def _packed(content: bytes) -> int:
    return len(zlib.compress(content, LEVEL)) + _HEADER


HELD: Final = "it contained a secret that could not be masked"
"""Why a file is left out."""

_FORMS: Final = {"json": Form.QUOTED, "html": Form.MARKUP}


def clean(files: Iterable[BundleFile], secrets: Secrets) -> tuple[list[BundleFile], tuple[Omitted, ...]]:
    """Search each file for the secrets of this run, and mask them there; leave out the one that still holds one."""
    kept: list[BundleFile] = []
    left_out: list[Omitted] = []
    for each in files:
        name = _clean_name(each.name, secrets, {other.name for other in kept})
        masked = _clean(each, name, secrets)
        if masked is None:
            left_out.append(Omitted(name, len(each.content), HELD))
        else:
            kept.append(masked)
    return kept, tuple(left_out)


def _clean(file: BundleFile, name: str, secrets: Secrets) -> BundleFile | None:
    origin, _ = secrets.clean(file.origin)
    is_profile = name.endswith(pprof.SUFFIX)
    _register_seen(pprof.texts_of(file.content) if is_profile else file.content, secrets)
    if not secrets.leaks(file.content, words=False):
        same = name == file.name and origin == file.origin
        return file if same else BundleFile(name, file.content, origin)
    if is_profile:
        return None  # masking would break its lengths
    form = _FORMS.get(name.rpartition(".")[2], Form.PLAIN)
    text, _ = secrets.clean(file.content.decode("utf-8", "replace"), form)
    # a second time, it finds nothing, or masking brings forth what it looks for
    if secrets.clean(text, form)[1] and name != SNAPSHOT:
        return None
    return BundleFile(name, text.encode("utf-8", "backslashreplace"), origin)


def _register_seen(content: bytes, secrets: Secrets) -> None:
    """Make known what is a secret by itself, whoever wrote it, so that it is masked wherever it stands."""
    text = content.decode("utf-8", "replace")
    if not secret_values.may_stand_alone(text):
        return  # as nearly always
    for span in secret_values.find(text):
        secret = text[span.start : span.end]
        if span.kind in _BY_THEMSELVES or secret.startswith("eyJ"):
            secrets.fingerprint(secret)
            # in JSON its lines end with an escape
            secrets.fingerprint(secret.replace("\\n", "\n"))


_BY_THEMSELVES: Final = frozenset({SecretKind.SEED, SecretKind.PRIVATE_KEY, SecretKind.PASSWORD_HASH})


def _clean_name(name: str, secrets: Secrets, taken: set[str]) -> str:
    """Return the name of a file without secrets, which is one that a bundle may have and no other file has."""
    masked, count = secrets.clean(name)
    if not count:
        return name
    parts = masked.replace(":", "-").rpartition(".")
    chosen = "".join(parts)
    number = 2
    while chosen in taken or not is_safe_name(chosen):
        if number > _MAX_NAMESAKES:
            return f"file-{len(taken)}.{parts[2]}"
        chosen = f"{parts[0]}-{number}{parts[1]}{parts[2]}"
        number += 1
    return chosen


_MAX_NAMESAKES: Final = 1000


def complete(manifest: Manifest, files: Iterable[BundleFile], secrets: Secrets) -> tuple[Manifest, list[BundleFile]]:
    """Return the manifest with every file in it, and all files with the manifest before them.

    What the manifest says is searched for the secrets of this run as well; the files were: see ``clean``.
    """
    every = list(files)
    said, _ = secrets.clean_value(manifest)
    manifest = replace(said, files=tuple(map(entry_of, every)))
    return manifest, [BundleFile(MANIFEST, to_json(Manifest, manifest)), *every]


def pack(file: IO[bytes], files: Iterable[BundleFile], made_at: float) -> None:
    """Write the files as a .tar.gz, dated ``made_at`` (Unix seconds)."""
    with (
        # without the empty name, the header would contain the name of the temporary file
        gzip.GzipFile(filename="", mode="wb", compresslevel=LEVEL, fileobj=file, mtime=int(made_at)) as packed,
        tarfile.open(fileobj=packed, mode="w", format=tarfile.PAX_FORMAT) as archive,
    ):
        for each in files:
            member = tarfile.TarInfo(each.name)
            member.size = len(each.content)
            member.mode = 0o600
            member.mtime = int(made_at)
            archive.addfile(member, io.BytesIO(each.content))
