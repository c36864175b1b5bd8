"""meta.inf of a stream's directory: the stream's configuration, as the server wrote it.

The server writes its StreamConfig and `Created` as JSON (nats-server filestore.go, writeStreamMeta); with
encryption at rest the file is a nonce and ciphertext, and a meta.key lies beside it.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from itertools import pairwise
from typing import Any, Final, NoReturn, TypeAlias

import msgspec

from symphony_doctor.formats import json_places
from symphony_doctor.formats.position import NOT_JSON, FormatError, Position
from symphony_doctor.formats.secrets import harmless
from symphony_doctor.model.jetstream import OWN_NAME, StreamConfig, own_name
from symphony_doctor.model.scaling_mark import MARK, mark_of

Fingerprint: TypeAlias = Callable[[str], str]


class EncryptedMetaError(FormatError):
    """The file appears to be encrypted, so only its server can read it."""


# A nonce (12 bytes of AES-GCM at least) and an authentication tag stand around the ciphertext.
_SHORTEST_CIPHERTEXT: Final = 12 + 16


def parse(raw: bytes, file: str, fingerprint: Fingerprint) -> StreamConfig:
    """Read a meta.inf; `file` is its name for positions, `fingerprint` takes the place of secrets in it.

    Raises FormatError, as EncryptedMetaError where the bytes are not text.
    """
    if len(raw) > json_places.MAX_SIZE:
        _fail(file, f"at most {json_places.MAX_SIZE} bytes", f"{len(raw)} bytes")
    try:
        value = msgspec.json.decode(raw)
    except NOT_JSON:
        value = None
    if not isinstance(value, dict):
        if _is_encrypted(raw):
            raise EncryptedMetaError(Position(file, 1, 1), "a stream's configuration", "an encrypted one")
        text, _ = json_places.text_of(raw, file)
        # The slower parser raises an error with the position of the fault.
        json_places.leaves(text, file)
        _fail(file, "a stream's configuration as a JSON object", "something else")
    try:
        return _meta(value, fingerprint, text=raw, file=file)
    except RecursionError:
        raise FormatError(Position(file, 1, 1), "a stream's configuration", "too many levels") from None


def canonical(config: dict[str, Any], fingerprint: Fingerprint) -> tuple[tuple[str, str], ...]:
    """Return all of a configuration but the name as sorted (dotted path, JSON) pairs, for comparison between nodes.

    It omits the server's `_nats.` metadata, and false, zero or empty values, which older servers do not write. In the
    subjects `OWN_NAME` takes the place of the stream's own.
    """
    found: list[tuple[str, str]] = []
    for key, part in config.items():
        if key == "subjects":
            subjects: list[tuple[str, str]] = []
            flatten(part, key, subjects)
            own = own_name(str(config.get("name", "")))
            found += [(path, _with_own_name(value, own)) for path, value in subjects]
        elif key not in _FIELDS:
            flatten(masked_text(part, fingerprint), key[:_LONGEST_PATH], found)
        elif key != "name":
            flatten(part, key[:_LONGEST_PATH], found)
    return tuple(sorted(found))


def _with_own_name(subject: str, own: str) -> str:
    """Replace a stream's own name, unless it is part of a longer word: pseudonyms are made of whole words."""
    parts = subject.split(own) if own else [subject]
    is_in_word = any(before[-1:].isalnum() or after[:1].isalnum() for before, after in pairwise(parts))
    return subject if is_in_word else OWN_NAME.join(parts)


_FIELDS: Final = frozenset(
    {
        "name", "subjects", "retention", "max_consumers", "max_msgs", "max_bytes", "max_age", "max_msgs_per_subject",
        "max_msg_size", "discard", "storage", "num_replicas", "no_ack", "template_owner", "duplicate_window",
        "placement", "mirror", "sources", "compression", "first_seq", "subject_transform", "republish", "sealed",
        "deny_delete", "deny_purge", "allow_rollup_hdrs", "allow_direct", "mirror_direct", "discard_new_per_subject",
        "consumer_limits", "allow_msg_ttl", "subject_delete_marker_ttl", "allow_msg_counter", "allow_atomic",
        "allow_msg_schedules", "allow_batched", "persist_mode", "pedantic",
    }
)  # fmt: skip
"""Settings for the origin and storage of messages. `description` and `metadata` are free text, and not listed."""


def masked_text(value: object, fingerprint: Fingerprint, names: tuple[str, ...] = ()) -> object:
    """Mask the values of metadata or a description, except those that the server or the doctor wrote."""
    if isinstance(value, dict):
        return {
            key if _is_own(key, part) else harmless.shown_key(key, fingerprint): (
                part if _is_own(key, part) else masked_text(part, fingerprint, (*names, key))
            )
            for key, part in value.items()
        }
    if isinstance(value, list):
        return [masked_text(part, fingerprint, names) for part in value]
    text = value if isinstance(value, str) else json.dumps(value)
    return harmless.shown(None, text, fingerprint, names=names)[0]


_OWN: Final = "_nats."
"""The prefix of the metadata keys that the server writes."""


def _is_own(key: str, value: object) -> bool:
    return key.startswith(_OWN) or (key == MARK and mark_of({"metadata": {key: value}}) is not None)


def _is_encrypted(raw: bytes) -> bool:
    if len(raw) < _SHORTEST_CIPHERTEXT or not raw.strip(b"\0"):
        return False
    try:
        raw.decode()
    except UnicodeDecodeError:
        # Ciphertext has no run of zeros, but a file damaged by a crash has.
        return bytes(8) not in raw
    return False


def _meta(value: dict[str, Any], fingerprint: Fingerprint, *, text: bytes, file: str) -> StreamConfig:
    def fail(key: str, expected: str) -> NoReturn:
        _fail_at(text, file, key, expected)

    name = value.get("name")
    storage = value.get("storage")
    replicas = value.get("num_replicas")
    if not isinstance(name, str) or not name:
        fail("name", "the stream's name")
    if storage not in ("file", "memory"):
        fail("storage", '"file" or "memory"')
    if not isinstance(replicas, int) or isinstance(replicas, bool) or replicas.bit_length() > 63:  # noqa: PLR2004
        fail("num_replicas", "a whole number")
    subjects = value.get("subjects") or []
    if not isinstance(subjects, list) or not all(isinstance(subject, str) for subject in subjects):
        fail("subjects", "a list of subjects")
    mirror = value.get("mirror")
    sources = value.get("sources") or []
    if mirror is not None and _upstream(mirror) is None:
        fail("mirror", "the name of the mirrored stream")
    if not isinstance(sources, list) or None in (names := [_upstream(source) for source in sources]):
        fail("sources", "a list of streams")
    if not isinstance(value.get("Created", ""), str):
        fail("Created", "a time")
    rest = {key: part for key, part in value.items() if key != "Created"}
    return StreamConfig(
        name=name,
        storage="file" if storage == "file" else "memory",
        num_replicas=max(1, replicas),
        mirror=_upstream(mirror),
        sources=tuple(source for source in names if source is not None),
        settings=canonical(rest, fingerprint),
    )


def _upstream(value: object) -> str | None:
    name = value.get("name") if isinstance(value, dict) else None
    return name if isinstance(name, str) and name else None


_LONGEST_PATH: Final = 300
"""Maximum characters of a key path. Each leaf stores its path, so one long key could be copied 100,000 times."""


def flatten(value: object, path: str, found: list[tuple[str, str]]) -> None:
    """Append (path, JSON) for each non-empty leaf. Skip the others early: a large cluster has a million."""
    if not value:
        return
    if isinstance(value, dict):
        for key, part in value.items():
            if part and not (path == "metadata" and key.startswith("_nats.")):
                flatten(part, f"{path}.{key}"[:_LONGEST_PATH], found)
    elif isinstance(value, list):
        for index, part in enumerate(value):
            flatten(part, f"{path}.{index}"[:_LONGEST_PATH], found)
    elif (path, value) != ("compression", "none"):
        found.append((path, _spelled(value)))


def _spelled(value: object) -> str:
    """Return a value's JSON; a large cluster has a million of them, and most need no encoder."""
    if value is True:
        return "true"
    if type(value) is str and value.isalnum():
        return f'"{value}"'
    return str(value) if type(value) is int else json.dumps(value, ensure_ascii=False)


def _fail(file: str, expected: str, found: str) -> NoReturn:
    raise FormatError(Position(file, 1, 1), expected, found)


def _fail_at(raw: bytes, file: str, key: str, expected: str) -> NoReturn:
    for leaf in json_places.leaves(json_places.text_of(raw, file)[0], file):
        if leaf.path[:1] == (key,):
            raise FormatError(leaf.position, f"{key}: {expected}", "something else")
    _fail(file, f"{key}: {expected}", "none")
