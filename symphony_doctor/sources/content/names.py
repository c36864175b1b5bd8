"""The names that users know messages by: keys of a bucket, objects of an object store, else subjects."""

from __future__ import annotations

import base64
from collections.abc import Iterable, Mapping
from typing import Final

from symphony_doctor.formats.patterns import lazy_pattern
from symphony_doctor.model.jetstream import own_name

_SUBJECT: Final = lazy_pattern(rb"[^\x00-\x20\x7f]{1,255}")
_OBJECT_ID: Final = lazy_pattern(rb'"nuid":\s*"([^"]{1,64})"')


def chunk_subject(stream: str, subject: bytes, record: bytes) -> bytes | None:
    """Return the subject of an object's chunks, if the record is the description of an object."""
    prefix = f"$O.{own_name(stream)}.".encode(errors="surrogateescape")
    object_id = _OBJECT_ID.search(record) if subject.startswith(prefix + b"M.") else None
    return prefix + b"C." + object_id[1] if object_id else None


def names_of(stream: str, subjects: Iterable[bytes], descriptions: Mapping[bytes, bytes]) -> list[str]:
    """Return the key, object name or subject for each of the ``subjects``, without repetitions.

    ``descriptions`` maps the subject of an object's chunks to that of its metadata.
    """
    # a damaged subject can reach into the body, which must not be shown
    plausible = (subject for subject in dict.fromkeys(subjects) if _SUBJECT.fullmatch(subject))
    return list(dict.fromkeys(_name(stream, descriptions.get(subject, subject)) for subject in plausible))


def _name(stream: str, subject: bytes) -> str:
    """Return the object or the key that a subject stands for, or else the subject as text."""
    text = subject.decode(errors="replace")
    bucket = own_name(stream)
    if text.startswith(prefix := f"$O.{bucket}.M."):
        try:
            return base64.urlsafe_b64decode(text.removeprefix(prefix)).decode(errors="replace")
        except ValueError:
            return text
    return text.removeprefix(f"$KV.{bucket}.")
