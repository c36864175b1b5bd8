"""Explains a refusal by the fields of the client's own request: its declaration, or the headers of its message."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from typing import Any, Final

from msgspec.structs import replace

from symphony_doctor.model.timing import NANOSECONDS
from symphony_doctor.model.words import first_few, join_names
from symphony_doctor.why.context import Note, RequestContext, failed
from symphony_doctor.why.operations import Operation
from symphony_doctor.why.settings.conditions.writes import seen_headers
from symphony_doctor.why.settings.model import Field, Kind, Owner, Setting, Unit, value_words
from symphony_doctor.why.settings.table import FIELDS

_EXISTS: Final = (
    r"(?i)(stream|bucket|consumer) (name )?already (in use|exists)|\b(10013|10058|10105|10148)\b"
    r"|can ?not (be updated|be modified|change)|configuration requests|does not match consumer"
)
"""The errors for a declaration that differs from the existing stream or consumer."""

_REFUSAL: Final = (
    r"(?i)\b10[0-2]\d\d\b|bad ?request|invalid|configuration|can ?not|needs to be|wrong last|expected stream"
    r"|consumer (in|with|requires)|required"
)
"""The errors in which the name of a field means that a server has refused it."""

_SAME_VALUES: Final = (
    "Let the client declare the same values, or only open it. "
    "An update to the client's values cures it too, but a lower limit then deletes messages"
)

_DEFAULT_DUPLICATE_WINDOW: Final = 120 * NANOSECONDS
_MAX_NAMED_FIELDS: Final = 2

_OF_EACH_BUCKET: Final = frozenset(
    {"subjects", "discard", "deny_delete", "allow_rollup_hdrs", "allow_direct", "max_msgs_per_subject", "allow_msg_ttl"}
)
"""The fields that a library sets for any bucket, so that they are the least likely to differ."""


def refused_fields(context: RequestContext, owners: list[Owner]) -> Iterator[tuple[str, Note]]:
    """Yield the fields of the client's request that its error is about, with the link of that error."""
    error = context.complaint.error
    link = context.error.first_link or "client"
    is_of_consumer = "consumer" in error.lower() or bool(context.complaint.consumer)
    kind = Kind.CONSUMER if is_of_consumer else Kind.STREAM
    request = next((owner for owner in owners if owner.is_request and owner.kind is kind), None)
    existing = _existing(context, owners, kind, request)
    is_conflict = re.search(_EXISTS, error) is not None and existing is not None
    differences = _differences(context, request, existing) if is_conflict and request and existing else []
    if differences:
        yield link, _difference_note(differences)
    elif named := _named_fields(context, owners, kind):
        yield link, _named_note(context, named, existing if is_conflict else None)
    elif is_conflict and existing is not None:
        yield link, _unseen_difference(context, existing)


def can_refuse_declaration(error: str) -> bool:
    """Tell whether an error can be the response to a request that creates a stream."""
    for kind, fields in FIELDS.items():
        for field in fields:
            # a setting of an existing stream or consumer cannot refuse it
            restricts_creation = Operation.DECLARE in field.operations or kind in {Kind.OTHER_STREAM, Kind.SERVER}
            if restricts_creation and field.causes(error):
                return True
    is_refusal = re.search(_REFUSAL, error) and not re.search(r"(?i)not ?found|\b10059\b", error)
    return bool(is_refusal) or re.search(_EXISTS, error) is not None


def _existing(context: RequestContext, owners: list[Owner], kind: Kind, request: Owner | None) -> Owner | None:
    """Return the stream or the consumer that the client declares, with its whole configuration if that was read."""
    if kind is Kind.STREAM:
        streams = [owner for owner in owners if owner.kind is kind and owner.stream and owner.stream is context.stream]
        if streams and context.live.stream_config:
            return replace(streams[0], values=context.live.stream_config)
        return streams[0] if streams else None
    names = {context.complaint.consumer}
    if request is not None:
        names |= {str(request.get("name")), str(request.get("durable_name"))}
    return next((owner for owner in owners if owner.consumer and owner.consumer.name in names), None)


def _effective(setting: Setting) -> Any:  # noqa: ANN401 - JSON
    """Return the value that a server makes of a field of a declaration, with its defaults (checkStreamCfg)."""
    owner = setting.owner
    name = setting.field.name
    value = _without_empty(setting.value)
    is_copy = owner.get("mirror") or owner.get("sources")
    if value:
        return value
    if owner.kind is Kind.STREAM and name == "duplicate_window" and not is_copy:
        max_age = owner.get("max_age")
        is_shorter = isinstance(max_age, int) and 0 < max_age < _DEFAULT_DUPLICATE_WINDOW
        return max_age if is_shorter else _DEFAULT_DUPLICATE_WINDOW
    if owner.kind is Kind.STREAM and name == "subjects" and not is_copy:
        return [owner.get("name")]
    if owner.kind is Kind.CONSUMER and name in {"name", "durable_name"}:
        return owner.get("name") or owner.get("durable_name")
    return setting.field.absent or None


def _without_empty(value: Any) -> Any:  # noqa: ANN401 - JSON
    """Remove the empty parts of a value, and the metadata that a server adds."""
    if isinstance(value, list):
        return [_without_empty(part) for part in value]
    if not isinstance(value, Mapping):
        return value
    parts = {key: _without_empty(part) for key, part in value.items() if not key.startswith("_nats.")}
    return {key: part for key, part in parts.items() if part}


def _fields(kind: Kind) -> list[Field]:
    """Return one row for each field of a type."""
    return list({field.name: field for field in reversed(FIELDS[kind])}.values())[::-1]


def _differences(context: RequestContext, request: Owner, existing: Owner) -> list[tuple[Setting, Setting]]:
    """Return the requested and the existing setting for each field in which they differ, in either direction."""
    differences = []
    for field in _fields(request.kind):
        requested = Setting(field, request, context)
        current = Setting(field, existing, context)
        is_unread = field.unit is Unit.HIDDEN and request.kind is Kind.STREAM and not context.live.stream_config
        if not is_unread and _effective(requested) != _effective(current):
            differences += _differing_parts(requested, current)
    # the default of duplicate_window follows max_age, and a field that the error names is the one that was refused
    differences.sort(key=lambda pair: pair[0].field.name == "duplicate_window")
    differences.sort(key=lambda pair: not _is_named_in(context.complaint.error, pair[0].field))
    return differences


def _differing_parts(requested: Setting, current: Setting) -> list[tuple[Setting, Setting]]:
    """Return the parts in which two objects differ, such as ``republish.dest``. Other values have only one part."""
    values = (_effective(requested), _effective(current))
    if requested.field.unit is Unit.HIDDEN or not all(isinstance(value, Mapping | None) for value in values):
        return [(requested, current)]
    parts = []
    for key in sorted({*(values[0] or ()), *(values[1] or ())}):
        field = Field(f"{requested.field.name}.{key}")
        requested_part = replace(requested, field=field)
        current_part = replace(current, field=field)
        if _effective(requested_part) != _effective(current_part):
            parts += _differing_parts(requested_part, current_part)
    return parts


def _effective_words(setting: Setting) -> str:
    return value_words(_effective(setting) or setting.field.absent, setting.field.unit)


def _difference_note(differences: list[tuple[Setting, Setting]]) -> Note:
    """Return the fault that a declaration differs from the existing stream or consumer."""
    existing = differences[0][1].owner
    names = first_few((requested.name for requested, _ in differences), 3)
    sentences = []
    for requested, current in differences[:_MAX_NAMED_FIELDS]:
        if requested.field.unit is Unit.HIDDEN:
            sentences.append(f"The texts of {requested.name} differ.")
            continue
        asked = f"sends {requested.name} = {_effective_words(requested)}"
        if not _without_empty(requested.owner.get(requested.field.name)) and not isinstance(requested.value, bool):
            asked = f"does not set {requested.name}, which means {_effective_words(requested)}"
        sentences.append(f"The client {asked}; {existing.label} has {_effective_words(current)}.")
    fix = _SAME_VALUES
    return failed(f"The client's declaration differs from {existing.label} in {names}", fix, " ".join(sentences))


def _unseen_difference(context: RequestContext, existing: Owner) -> Note:
    """Return the fault that a declaration differs, with the settings that are the most likely to."""
    without_settings = replace(existing, values={key: existing.get(key) for key in ("name", "durable_name", "max_age")})
    changed = []
    for field in _fields(existing.kind):
        setting = Setting(field, existing, context)
        default = field.absent if field.name == "max_age" else _effective(Setting(field, without_settings, context))
        if _effective(setting) != (default or None):
            changed.append(setting)
    if context.complaint.has_bucket:
        changed.sort(key=lambda setting: (setting.name in _OF_EACH_BUCKET, setting.name == "num_replicas"))
    detail = "A declaration must have the same value in each field. One that it omits gets the server's default."
    if changed:
        values = (f"{setting.name} ({_effective_words(setting)})" for setting in changed)
        detail += f" These are not the default: {first_few(values, 4)}."
    fix = _SAME_VALUES
    note = failed(f"The client declares {existing.label} with other settings than it has", fix, detail)
    return replace(note, asks_to_listen=True)


def _is_named_in(error: str, field: Field) -> bool:
    """Tell whether an error names a field, by the ``words`` of its row or by its name in any spelling."""
    if field.words and re.search(f"(?i){field.words}", error):
        return True
    _, _, name = field.name.rpartition(".")
    if re.search(rf"(?i)struct field \S*\b{re.escape(field.name)}\b", error):
        return True
    spellings = "[ _]?(request ?)?".join(name.split("_"))
    return "_" in name and re.search(rf"(?i)(?<![\w.]){spellings}(?![\w]| per)", error) is not None


def _named_fields(context: RequestContext, owners: list[Owner], kind: Kind) -> list[Setting]:
    """Return the fields of a declaration, or else the headers, that the client's error names.

    If the request was seen, those that it has come first. Otherwise their owner has no values.
    """
    error = context.complaint.error
    if not re.search(_REFUSAL, error):
        return []
    for request_kind in (Kind.HEADERS, kind):
        seen = [owner for owner in owners if owner.is_request and owner.kind is request_kind]
        unseen = Owner(kind=request_kind, label="the client's request", link="client", values={}, is_request=True)
        owner = seen[0] if seen else unseen
        named = [Setting(field, owner, context) for field in _fields(request_kind) if _is_named_in(error, field)]
        if named:
            present = [setting for setting in named if not setting.is_absent]
            # a rule can be about a field that a declaration lacks
            absent = [setting for setting in named if setting.is_absent and request_kind is not Kind.HEADERS]
            return [*present, *absent] or named
    return []


def _named_note(context: RequestContext, named: list[Setting], existing: Owner | None) -> Note:
    """Return the fault that a server refuses some fields of the request. ``existing`` is its target."""
    named = named[:_MAX_NAMED_FIELDS]
    first = named[0]
    is_header = first.owner.kind is Kind.HEADERS
    is_seen = bool(first.owner.values)
    lack = "the lack of " if is_seen and not is_header else ""
    names = [f"{lack}{setting.name}" if setting.is_absent else setting.assignment for setting in named]
    # an error can fit two headers, but it names two fields of a declaration together
    what = f"the header {' or '.join(names)}" if is_header else join_names(names)
    sentences = ["The error states the rule."]
    if is_header:
        sentences = [re.sub("^It ", f"{setting.name} ", setting.field.effect) for setting in named]
    if existing is not None:
        sentences += [f"{Setting(setting.field, existing, context).statement}." for setting in named]
    fix = first.field.fix if is_header else f"Correct {join_names([setting.name for setting in named])} in the client"
    title = f"The servers refuse {what} in {first.owner.label}"
    if all(setting.is_absent for setting in named) and (is_header or not is_seen):
        title = f"The error points to {what} in {first.owner.label}"
    if is_header and is_seen:
        sentences.append(seen_headers(first))
    note = failed(title, fix, " ".join(sentences), is_sure=not context.error.is_routine)
    return replace(note, asks_to_listen=not is_seen)
