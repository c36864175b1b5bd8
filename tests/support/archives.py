"""Archives in the form of a bundle, with any content."""

from __future__ import annotations

import io
import json
import tarfile
from collections.abc import Iterable
from pathlib import Path

from symphony_doctor.sources.bundles.files import BundleFile
from symphony_doctor.sources.bundles.manifest import KIND, MANIFEST, SCHEMA, SNAPSHOT, Manifest, entry_of, to_json

Member = tuple[tarfile.TarInfo, bytes]


def member(name: str, content: bytes = b"", **fields: object) -> Member:
    info = tarfile.TarInfo(name)
    info.size = len(content)
    for field, value in fields.items():
        setattr(info, field, value)
    return info, content


def manifest(*files: tuple[str, bytes], **changes: object) -> Member:
    made = Manifest(KIND, SCHEMA, "0", 1.0, "host", "key", (), tuple(entry_of(BundleFile(*each)) for each in files))
    return member(MANIFEST, json.dumps({**json.loads(to_json(Manifest, made)), **changes}).encode())


def pack(path: Path, members: Iterable[Member]) -> Path:
    with tarfile.open(path, "w:gz") as packed:
        for info, content in members:
            packed.addfile(info, io.BytesIO(content))
    return path


def with_snapshot(data: bytes) -> tuple[Member, ...]:
    return manifest((SNAPSHOT, data)), member(SNAPSHOT, data)
