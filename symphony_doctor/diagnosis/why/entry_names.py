"""The names of keys and objects, in subjects and in the errors of clients."""

from __future__ import annotations

import base64
import re
from typing import Final

from symphony_doctor.formats.nats.buckets import Bucket

_KEY: Final = r"[-/=\w]+(?:\.[-/=\w]+)*"
_IN_SUBJECT: Final = rf"""\$KV\.[\w-]+\.{_KEY}(?![-/=\w]|\.?[*>]|\.[-/=\w])|\$O\.[\w-]+\.M\.[\w=-]+"""
_NOT_OF_BUCKET: Final = r"(?<!api.)(?<!access.)(?<!secret.)(?<!signing.)(?<!public.)(?<!private.)(?<!account.)"
_BEFORE_NAME: Final = r"""(?:[ _]?name)?(?:\\?"?[ :=] ?\\?["'`]|=)"""
_NAMED_KEY: Final = rf"(?i){_NOT_OF_BUCKET}\bkey{_BEFORE_NAME}({_KEY})"
_NAMED_OBJECT: Final = r"""(?i)\bobject(?:[ _]?name)?(?:\\?"?[ :=] ?\\?["'`]([^"'`\\]+)|=([^\s,"']+))"""


def is_valid_key(key: str) -> bool:
    """Tell whether a text can be the end of a subject."""
    return bool(re.fullmatch(r"[^\s.]+(\.[^\s.]+)*", key)) and not has_wildcard(key)


def has_wildcard(key: str) -> bool:
    """Tell whether a key or a subject has a wildcard token."""
    tokens = key.split(".")
    return "*" in tokens or ">" in tokens


def subject_of(stream: str, name: str) -> str:
    """Return the subject of a key or an object in a bucket."""
    bucket = Bucket(stream)
    if bucket.has_objects:
        return bucket.prefix() + base64.urlsafe_b64encode(name.encode()).decode()
    return bucket.prefix() + name


def name_in(subject: str) -> str:
    """Return the key or the object of a subject, in whichever bucket. Empty for a chunk or any other subject."""
    match = re.match(r"\$KV\.([^.]+)\.|\$O\.([^.]+)\.M\.", subject)
    if match is None:
        return ""
    key_value_bucket, object_store = match.groups()
    stream = f"KV_{key_value_bucket}" if key_value_bucket else f"OBJ_{object_store}"
    return Bucket(stream).name(subject)


def entry_in(text: str, bucket: str) -> tuple[str, str]:
    """Return the key and the object that a text about a bucket names. At least one of them is empty.

    A subject such as ``$KV.bucket.key`` decides, and gives no name if it is of another bucket. Without one, a phrase
    such as ``key=NAME`` counts, and then ``object=NAME``.
    """
    if match := re.search(_IN_SUBJECT, text):
        subject = match[0]
        kind, subject_bucket, _ = subject.split(".", 2)
        name = name_in(subject)
        if subject_bucket != bucket or not name.isprintable():
            return "", ""
        return (name, "") if kind == "$KV" else ("", name)
    if match := re.search(_NAMED_KEY, text):
        return match[1], ""
    if match := re.search(_NAMED_OBJECT, text):
        quoted_name, bare_name = match.groups()
        return "", quoted_name or bare_name
    return "", ""
