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
from symphony_doctor.formats.position import NOT_JSON, FilePosition, FormatError
from symphony_doctor.formats.secrets import harmless
from symphony_doctor.model.jetstream import OWN_NAME, StreamConfig, own_name
from symphony_doctor.model.scaling_mark import SCALING_KEY, scaling_note_of

Fingerprint: TypeAlias = Callable[[str], str]


class EncryptedMetaError(FormatError):
    """The file appears to be encrypted, so only its server can read it."""


# A nonce (12 bytes of AES-GCM at least) and an authentication tag stand around the ciphertext.
_SHORTEST_CIPHERTEXT: Final = 12 + 16

_MAX_INTEGER_BITS: Final = 63


def parse(raw: bytes, file: str, fingerprint: Fingerprint) -> StreamConfig:
    """Return the stream configuration in the content of a meta.inf.

    `file` is its name for errors. `fingerprint` gives the text that replaces a secret. Raises FormatError, as
    EncryptedMetaError where the bytes are not text.
    """
    if len(raw) > json_places.MAX_SIZE:
        _fail(file, f"at most {json_places.MAX_SIZE} bytes", f"{len(raw)} bytes")
    try:
        value = msgspec.json.decode(raw)
    except NOT_JSON:
        value = None
    if not isinstance(value, dict):
        if _is_encrypted(raw):
            raise EncryptedMetaError(FilePosition(file, 1, 1), "a stream's configuration", "an encrypted one")
        # msgspec does not say where the fault is. The next two calls are made only to raise an error with its position
        text, _ = json_places.text_of(raw, file)
        json_places.leaves(text, file)
        _fail(file, "a stream's configuration as a JSON object", "something else")
    try:
        return _stream_config(value, fingerprint, text=raw, file=file)
    except RecursionError:
        raise FormatError(FilePosition(file, 1, 1), "a stream's configuration", "too many levels") from None


def canonical(config: dict[str, Any], fingerprint: Fingerprint) -> tuple[tuple[str, str], ...]:
    """Return a stream's configuration as sorted pairs of a dotted path and JSON, for comparison between nodes.

    Omit the name, the server's `_nats.` metadata, and false, zero or empty values, which older servers do not write.
    In the subjects, `OWN_NAME` replaces the stream's own name. Free text and unknown fields are masked.
    """
    settings: list[tuple[str, str]] = []
    for key, value in config.items():
        if key == "subjects":
            # `flatten` appends the pairs to the list that it gets
            subjects: list[tuple[str, str]] = []
            flatten(value, key, subjects)
            name = own_name(str(config.get("name", "")))
            settings += [(path, _with_own_name(subject, name)) for path, subject in subjects]
        # a field that is not known to be harmless can contain a secret
        elif key not in _HARMLESS_FIELDS:
            flatten(masked_text(value, fingerprint), key[:_MAX_PATH_CHARACTERS], settings)
        elif key != "name":
            flatten(value, key[:_MAX_PATH_CHARACTERS], settings)
    return tuple(sorted(settings))


def _with_own_name(subject: str, name: str) -> str:
    """Replace a stream's own name, unless it is part of a longer word: pseudonyms are made of whole words."""
    parts = subject.split(name) if name else [subject]
    is_in_word = any(before[-1:].isalnum() or after[:1].isalnum() for before, after in pairwise(parts))
    return subject if is_in_word else OWN_NAME.join(parts)


_HARMLESS_FIELDS: Final = frozenset(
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
    """Return metadata or a description with its values masked, except those that the server or the doctor wrote.

    Users can put secrets there. ``names`` is the key path of the value.
    """
    if isinstance(value, dict):
        masked = {}
        for key, part in value.items():
            if _is_from_server_or_doctor(key, part):
                masked[key] = part
            else:
                shown_key = harmless.shown_key(key, fingerprint)
                masked[shown_key] = masked_text(part, fingerprint, (*names, key))
        return masked
    if isinstance(value, list):
        return [masked_text(part, fingerprint, names) for part in value]
    text = value if isinstance(value, str) else json.dumps(value)
    # None: no shape of the value is allowed, so all of it is masked
    shown_text, _ = harmless.shown(None, text, fingerprint, names=names)
    return shown_text


_SERVER_PREFIX: Final = "_nats."
"""The prefix of the metadata keys that the server writes."""


def _is_from_server_or_doctor(key: str, value: object) -> bool:
    return key.startswith(_SERVER_PREFIX) or (
        key == SCALING_KEY and scaling_note_of({"metadata": {key: value}}) is not None
    )


def _is_encrypted(raw: bytes) -> bool:
    """Tell whether the content of a file looks like ciphertext: long enough, not UTF-8, and without a run of zeros."""
    if len(raw) < _SHORTEST_CIPHERTEXT or not raw.strip(b"\0"):
        return False
    try:
        raw.decode()
    except UnicodeDecodeError:
        # Ciphertext has no run of zeros, but a file damaged by a crash has.
        return bytes(8) not in raw
    return False


def _is_valid_name(name: object) -> bool:
    return isinstance(name, str) and bool(name)


def _is_valid_storage(storage: object) -> bool:
    return storage in ("file", "memory")


def _is_valid_replica_count(count: object) -> bool:
    return isinstance(count, int) and not isinstance(count, bool) and count.bit_length() <= _MAX_INTEGER_BITS


def _are_valid_subjects(subjects: object) -> bool:
    return not subjects or (isinstance(subjects, list) and all(isinstance(subject, str) for subject in subjects))


def _is_valid_mirror(mirror: object) -> bool:
    return mirror is None or _upstream_name(mirror) is not None


def _are_valid_sources(sources: object) -> bool:
    return not sources or (isinstance(sources, list) and all(map(_upstream_name, sources)))


_FIELD_RULES: Final[tuple[tuple[str, Callable[[object], bool], str], ...]] = (
    ("name", _is_valid_name, "the stream's name"),
    ("storage", _is_valid_storage, '"file" or "memory"'),
    ("num_replicas", _is_valid_replica_count, "a whole number"),
    ("subjects", _are_valid_subjects, "a list of subjects"),
    ("mirror", _is_valid_mirror, "the name of the mirrored stream"),
    ("sources", _are_valid_sources, "a list of streams"),
)
"""For fields of a meta.inf: the key, the test of its value (``None`` if absent), and what an error says is expected."""


def _stream_config(fields: dict[str, Any], fingerprint: Fingerprint, *, text: bytes, file: str) -> StreamConfig:
    """Validate the decoded fields of a meta.inf, and return them as a `StreamConfig`.

    Raises FormatError with the position of the first invalid field in ``text``, the content of the file.
    """
    for key, is_valid, expected in _FIELD_RULES:
        if not is_valid(fields.get(key)):
            _fail_at(text, file, key, expected)
    # unlike the other optional fields, this one may be absent but not null
    if not isinstance(fields.get("Created", ""), str):
        _fail_at(text, file, "Created", "a time")

    sources = fields.get("sources") or []
    config = {key: value for key, value in fields.items() if key != "Created"}
    return StreamConfig(
        name=fields["name"],
        storage="file" if fields["storage"] == "file" else "memory",
        num_replicas=max(1, fields["num_replicas"]),
        mirror=_upstream_name(fields.get("mirror")),
        sources=tuple(filter(None, map(_upstream_name, sources))),
        settings=canonical(config, fingerprint),
    )


def _upstream_name(value: object) -> str | None:
    name = value.get("name") if isinstance(value, dict) else None
    return name if isinstance(name, str) and name else None


_MAX_PATH_CHARACTERS: Final = 300
"""Maximum characters of a key path. Each leaf stores its path, so one long key could be copied 100,000 times."""


def flatten(value: object, path: str, leaves: list[tuple[str, str]]) -> None:
    """Append the dotted path and the JSON of each non-empty leaf of a value to ``leaves``.

    Omit the server's own metadata, and the default compression. Empty values are skipped early, because a large
    cluster has a million.
    """
    if not value:
        return
    if isinstance(value, dict):
        for key, part in value.items():
            if part and not (path == "metadata" and key.startswith("_nats.")):
                flatten(part, f"{path}.{key}"[:_MAX_PATH_CHARACTERS], leaves)
    elif isinstance(value, list):
        for index, part in enumerate(value):
            flatten(part, f"{path}.{index}"[:_MAX_PATH_CHARACTERS], leaves)
    elif (path, value) != ("compression", "none"):
        leaves.append((path, _json_text(value)))


def _json_text(value: object) -> str:
    """Return a value's JSON; a large cluster has a million of them, and most need no encoder."""
    if value is True:
        return "true"
    if type(value) is str and value.isalnum():
        return f'"{value}"'
    return str(value) if type(value) is int else json.dumps(value, ensure_ascii=False)


def _fail(file: str, expected: str, found: str) -> NoReturn:
    raise FormatError(FilePosition(file, 1, 1), expected, found)


def _fail_at(raw: bytes, file: str, key: str, expected: str) -> NoReturn:
    for leaf in json_places.leaves(json_places.text_of(raw, file)[0], file):
        if leaf.path[:1] == (key,):
            raise FormatError(leaf.position, f"{key}: {expected}", "something else")
    _fail(file, f"{key}: {expected}", "none")
