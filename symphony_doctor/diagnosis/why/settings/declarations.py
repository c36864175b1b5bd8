"""Explains a refusal by the fields of the client's own request: its declaration, or the headers of its message."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from symphony_doctor.diagnosis.why.context import Note, RequestContext, fault_note
from symphony_doctor.diagnosis.why.operations import ClientOperation
from symphony_doctor.diagnosis.why.settings.conditions.writes import seen_headers
from symphony_doctor.diagnosis.why.settings.model import (
    Field,
    OwnerKind,
    RequestSetting,
    SettingOwner,
    ValueUnit,
    format_setting_value,
)
from symphony_doctor.diagnosis.why.settings.table import FIELDS
from symphony_doctor.model.timing import NANOSECONDS
from symphony_doctor.model.words import first_few, join_names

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


class _Difference(NamedTuple):
    """One field as the client's declaration has it, and as the existing stream or consumer has it."""

    requested: RequestSetting
    current: RequestSetting


def refused_fields(context: RequestContext, owners: list[SettingOwner]) -> Iterator[tuple[str, Note]]:
    """Yield at most one cause in the fields of the client's own request, with the name of the link that it fails.

    A declaration is a request that creates or updates a stream or a consumer. The best explanation is chosen:

    1. The declaration was seen, and differs from the stream or consumer that exists.
    2. The error names fields or headers.
    3. The error shows a conflict with what exists, but the differing field is unknown.

    ``owners`` are the things with settings on the request's path, including the request itself.
    """
    error = context.complaint.error
    link = context.error.first_link or "client"
    kind = _declared_kind(context)
    declaration = _seen_request(owners, kind)
    existing = _existing_target(context, owners, kind, declaration)
    # the existing stream or consumer matters only if the error is that the declaration conflicts with it
    conflicting = existing if re.search(_EXISTS, error) else None

    differences = []
    if declaration is not None and conflicting is not None:
        differences = _differences(context, declaration, conflicting)
    if differences:
        yield link, _difference_note(differences)
    elif named_settings := _named_fields(context, owners, kind):
        yield link, _named_fields_note(context, named_settings, conflicting)
    elif conflicting is not None:
        yield link, _unseen_difference_note(context, conflicting)


def _declared_kind(context: RequestContext) -> OwnerKind:
    """Return whether the client has declared a consumer or a stream, judging by the complaint and its error."""
    is_of_consumer = "consumer" in context.complaint.error.lower() or bool(context.complaint.consumer)
    return OwnerKind.CONSUMER if is_of_consumer else OwnerKind.STREAM


def _seen_request(owners: list[SettingOwner], kind: OwnerKind) -> SettingOwner | None:
    """Return the client's declaration of a stream or a consumer, or its headers, if `--listen` has seen them."""
    for owner in owners:
        if owner.is_request and owner.kind is kind:
            return owner
    return None


def can_refuse_declaration(error: str) -> bool:
    """Tell whether an error can be the response to a request that creates a stream."""
    for kind, fields in FIELDS.items():
        for field in fields:
            # a setting of an existing stream or consumer cannot refuse it
            restricts_creation = ClientOperation.DECLARE in field.operations or kind in {
                OwnerKind.OTHER_STREAM,
                OwnerKind.SERVER,
            }
            if restricts_creation and field.causes(error):
                return True
    is_refusal = re.search(_REFUSAL, error) and not re.search(r"(?i)not ?found|\b10059\b", error)
    return bool(is_refusal) or re.search(_EXISTS, error) is not None


def _existing_target(
    context: RequestContext, owners: list[SettingOwner], kind: OwnerKind, request: SettingOwner | None
) -> SettingOwner | None:
    """Return the existing stream or consumer that the client's ``request`` declares; ``None`` if it was not seen."""
    if kind is OwnerKind.STREAM:
        return _existing_stream(context, owners)
    return _existing_consumer(context, owners, request)


def _existing_stream(context: RequestContext, owners: list[SettingOwner]) -> SettingOwner | None:
    """Return the complaint's stream among the ``owners`` of settings, with its whole configuration if that was read."""
    for owner in owners:
        if owner.kind is OwnerKind.STREAM and owner.stream and owner.stream is context.stream:
            whole_config = context.live.stream_config
            return replace(owner, values=whole_config) if whole_config else owner
    return None


def _existing_consumer(
    context: RequestContext, owners: list[SettingOwner], request: SettingOwner | None
) -> SettingOwner | None:
    """Return the consumer among the ``owners`` of settings that the complaint or the client's ``request`` names."""
    consumer_names = {context.complaint.consumer}
    if request is not None:
        consumer_names |= {str(request.get("name")), str(request.get("durable_name"))}
    for owner in owners:
        if owner.consumer and owner.consumer.name in consumer_names:
            return owner
    return None


def _effective_value(setting: RequestSetting) -> Any:  # noqa: ANN401 - JSON
    """Return the value that a server uses for a field of a stream or a consumer, so that two values can be compared.

    An empty field gets the server's default, which can depend on other fields (nats-server, checkStreamCfg). An empty
    default is ``None``.
    """
    owner = setting.owner
    name = setting.field.name
    if value := _without_empty(setting.value):
        return value

    if name == "duplicate_window" and _is_plain_stream(owner):
        return _default_duplicate_window(owner)
    if name == "subjects" and _is_plain_stream(owner):
        return [owner.get("name")]
    if owner.kind is OwnerKind.CONSUMER and name in {"name", "durable_name"}:
        return owner.get("name") or owner.get("durable_name")
    return setting.field.absent or None


def _is_plain_stream(owner: SettingOwner) -> bool:
    """Tell whether the owner of a setting is a stream with neither a mirror nor sources."""
    return owner.kind is OwnerKind.STREAM and not (owner.get("mirror") or owner.get("sources"))


def _default_duplicate_window(stream: SettingOwner) -> int:
    """Return the duplicate window of a stream that sets none: the server's default, or max_age if that is shorter."""
    max_age = stream.get("max_age")
    if isinstance(max_age, int) and 0 < max_age < _DEFAULT_DUPLICATE_WINDOW:
        return max_age
    return _DEFAULT_DUPLICATE_WINDOW


def _without_empty(value: Any) -> Any:  # noqa: ANN401 - JSON
    """Remove the empty parts of a value, and the metadata that a server adds."""
    if isinstance(value, list):
        return [_without_empty(part) for part in value]
    if not isinstance(value, Mapping):
        return value
    parts = {key: _without_empty(part) for key, part in value.items() if not key.startswith("_nats.")}
    return {key: part for key, part in parts.items() if part}


def _distinct_fields(kind: OwnerKind) -> list[Field]:
    """Return one row for each field of a type."""
    return list({field.name: field for field in reversed(FIELDS[kind])}.values())[::-1]


def _differences(context: RequestContext, request: SettingOwner, existing: SettingOwner) -> list[_Difference]:
    """Return the fields in which the client's declaration differs from the existing stream or consumer.

    The fields that the error names come first, because the server has refused those. duplicate_window comes last,
    because its default follows max_age, so that it can differ as a mere consequence.
    """
    differences = []
    for field in _distinct_fields(request.kind):
        requested = RequestSetting(field, request, context)
        current = RequestSetting(field, existing, context)
        # the free texts of a stream are known only from its whole configuration
        is_unread = (
            field.unit is ValueUnit.HIDDEN and request.kind is OwnerKind.STREAM and not context.live.stream_config
        )
        if not is_unread and _effective_value(requested) != _effective_value(current):
            differences += _differing_parts(requested, current)

    def sort_key(difference: _Difference) -> tuple[bool, bool]:
        differing_field = difference.requested.field
        return not _is_named_in(context.complaint.error, differing_field), differing_field.name == "duplicate_window"

    return sorted(differences, key=sort_key)


def _differing_parts(requested: RequestSetting, current: RequestSetting) -> list[_Difference]:
    """Return the innermost fields, such as ``republish.dest``, in which two differing settings differ.

    A value that is not a JSON object has no parts, and so is the only difference. The same goes for free text.
    """
    requested_value = _effective_value(requested)
    current_value = _effective_value(current)
    are_objects = isinstance(requested_value, Mapping | None) and isinstance(current_value, Mapping | None)
    if requested.field.unit is ValueUnit.HIDDEN or not are_objects:
        return [_Difference(requested, current)]

    keys = set(requested_value or ()) | set(current_value or ())
    differences = []
    for key in sorted(keys):
        inner_field = Field(f"{requested.field.name}.{key}")
        requested_part = replace(requested, field=inner_field)
        current_part = replace(current, field=inner_field)
        if _effective_value(requested_part) != _effective_value(current_part):
            differences += _differing_parts(requested_part, current_part)
    return differences


def _effective_text(setting: RequestSetting) -> str:
    return format_setting_value(_effective_value(setting) or setting.field.absent, setting.field.unit)


def _difference_note(differences: list[_Difference]) -> Note:
    """Return the fault that a declaration differs from the existing stream or consumer, with the first values."""
    existing = differences[0].current.owner
    sentences = []
    for requested, current in differences[:_MAX_NAMED_FIELDS]:
        if requested.field.unit is ValueUnit.HIDDEN:
            # free text can contain a secret
            sentences.append(f"The texts of {requested.name} differ.")
            continue
        sent_value = _without_empty(requested.owner.get(requested.field.name))
        if sent_value or isinstance(requested.value, bool):
            client_phrase = f"sends {requested.name} = {_effective_text(requested)}"
        else:
            client_phrase = f"does not set {requested.name}, which means {_effective_text(requested)}"
        sentences.append(f"The client {client_phrase}; {existing.label} has {_effective_text(current)}.")

    field_names = first_few((difference.requested.name for difference in differences), 3)
    title = f"The client's declaration differs from {existing.label} in {field_names}"
    return fault_note(title, _SAME_VALUES, " ".join(sentences))


def _unseen_difference_note(context: RequestContext, existing: SettingOwner) -> Note:
    """Return the fault that the client's declaration, which was not seen, differs from an existing stream or consumer.

    The detail lists the existing settings that are not the default, because a declaration must repeat those.
    """
    changed_settings = _non_default_settings(context, existing)
    if context.complaint.has_bucket:
        # the least likely to differ come last: the replicas, and then those that a library sets for any bucket
        changed_settings.sort(key=lambda setting: (setting.name in _OF_EACH_BUCKET, setting.name == "num_replicas"))
    detail = "A declaration must have the same value in each field. One that it omits gets the server's default."
    if changed_settings:
        labels = (f"{setting.name} ({_effective_text(setting)})" for setting in changed_settings)
        detail += f" These are not the default: {first_few(labels, 4)}."
    note = fault_note(f"The client declares {existing.label} with other settings than it has", _SAME_VALUES, detail)
    return replace(note, asks_to_listen=True)


def _non_default_settings(context: RequestContext, existing: SettingOwner) -> list[RequestSetting]:
    """Return the settings of a stream or a consumer whose values differ from the server's defaults."""
    # the defaults of other fields depend on these three
    bare_values = {key: existing.get(key) for key in ("name", "durable_name", "max_age")}
    bare_owner = replace(existing, values=bare_values)
    settings = []
    for field in _distinct_fields(existing.kind):
        setting = RequestSetting(field, existing, context)
        bare_setting = RequestSetting(field, bare_owner, context)
        default = field.absent if field.name == "max_age" else _effective_value(bare_setting)
        if _effective_value(setting) != (default or None):
            settings.append(setting)
    return settings


def _is_named_in(error: str, field: Field) -> bool:
    """Tell whether an error names a field, by the pattern in the field's ``words`` or by its name in any spelling."""
    if field.words and re.search(f"(?i){field.words}", error):
        return True
    # Go's error for a JSON value of the wrong type
    if re.search(rf"(?i)struct field \S*\b{re.escape(field.name)}\b", error):
        return True

    _, _, name = field.name.rpartition(".")
    if "_" not in name:
        return False  # only names of several words are searched in free text
    # max_batch is also spelt "max batch", "MaxBatch" and "max request batch". A longer name does not match, such as
    # "max msgs per subject" for max_msgs
    spellings = "[ _]?(request ?)?".join(name.split("_"))
    return re.search(rf"(?i)(?<![\w.]){spellings}(?![\w]| per)", error) is not None


def _named_fields(context: RequestContext, owners: list[SettingOwner], kind: OwnerKind) -> list[RequestSetting]:
    """Return the headers that the client's error names, or else the named fields of a declaration of this ``kind``.

    A declaration is a request that creates or updates a stream or a consumer. Of the headers, those that the request is
    seen to set are preferred. Fields that the declaration does not set are listed last, but not dropped, because a
    server can also refuse a declaration for a missing field.

    The list is empty unless the error is a refusal of the request, because a name in any other error means nothing.
    """
    if not re.search(_REFUSAL, context.complaint.error):
        return []
    if headers := _settings_named_in_error(context, owners, OwnerKind.HEADERS):
        present_headers = [header for header in headers if not header.is_absent]
        return present_headers or headers
    fields = _settings_named_in_error(context, owners, kind)
    return sorted(fields, key=lambda field: field.is_absent)


def _settings_named_in_error(
    context: RequestContext, owners: list[SettingOwner], kind: OwnerKind
) -> list[RequestSetting]:
    """Return the settings of this ``kind`` whose names occur in the client's error.

    They have values only if `--listen` has seen the client's request, which is then among the ``owners``.
    """
    request = _seen_request(owners, kind)
    if request is None:
        request = SettingOwner(kind=kind, label="the client's request", link="client", values={}, is_request=True)
    fields = [field for field in _distinct_fields(kind) if _is_named_in(context.complaint.error, field)]
    return [RequestSetting(field, request, context) for field in fields]


def _named_fields_note(
    context: RequestContext, named_settings: list[RequestSetting], existing: SettingOwner | None
) -> Note:
    """Return the fault that a server refuses the headers or the fields of the request that its error names.

    ``existing`` is the stream or consumer with which the request conflicts, if any; its values are added to the detail.
    If the request was not seen, the note asks for `--listen`.
    """
    settings = named_settings[:_MAX_NAMED_FIELDS]
    first_setting = settings[0]
    request = first_setting.owner
    is_request_seen = bool(request.values)
    existing_sentences = []
    if existing is not None:
        existing_sentences = [f"{RequestSetting(setting.field, existing, context).statement}." for setting in settings]

    if request.kind is OwnerKind.HEADERS:
        # the effect of a header begins with "It", which becomes the header's name
        effects = [re.sub("^It ", f"{setting.name} ", setting.field.effect) for setting in settings]
        sentences = effects + existing_sentences
        if is_request_seen:
            sentences.append(seen_headers(first_setting))
        fix = first_setting.field.fix
    else:
        sentences = ["The error states the rule.", *existing_sentences]
        field_names = join_names([setting.name for setting in settings])
        fix = f"Correct {field_names} in the client"

    title = _refused_fields_title(settings, request)
    # a routine error also occurs in normal operation, so the fields are then only a possible cause
    note = fault_note(title, fix, " ".join(sentences), is_sure=not context.error.is_routine)
    return replace(note, asks_to_listen=not is_request_seen)


def _refused_fields_title(settings: list[RequestSetting], request: SettingOwner) -> str:
    """Return a title that names the refused headers or fields of a request, with their values if these were seen.

    ``request.values`` is empty if the request was not seen. If none of the ``settings`` was seen in it, the title says
    only that the error points to them. The exception is a declaration that was seen: the servers then refuse the lack
    of a field.
    """
    is_header = request.kind is OwnerKind.HEADERS
    # in a declaration that was seen, the absence of a field is itself the fault
    is_absence_refused = bool(request.values) and not is_header
    absence_prefix = "the lack of " if is_absence_refused else ""
    labels = [f"{absence_prefix}{setting.name}" if setting.is_absent else setting.assignment for setting in settings]
    # an error can fit two headers, but it names two fields of a declaration together
    culprit = f"the header {' or '.join(labels)}" if is_header else join_names(labels)

    is_only_inferred = all(setting.is_absent for setting in settings) and not is_absence_refused
    if is_only_inferred:
        return f"The error points to {culprit} in {request.label}"
    return f"The servers refuse {culprit} in {request.label}"
