"""Conditions and evidence for the headers of the writes that `--listen` has seen."""

from __future__ import annotations

from symphony_doctor.diagnosis.why.listened import stored_while_listening
from symphony_doctor.diagnosis.why.responses import DUPLICATE, Write
from symphony_doctor.diagnosis.why.settings.conditions.streams import SHORT_LIFETIME
from symphony_doctor.diagnosis.why.settings.conditions.values import has_no_error
from symphony_doctor.diagnosis.why.settings.model import RequestSetting, ValueUnit, format_setting_value
from symphony_doctor.diagnosis.why.stream_reader import ttl_seconds
from symphony_doctor.model import retention
from symphony_doctor.model.timing import NANOSECONDS
from symphony_doctor.model.words import first_few, plural


def _writes(setting: RequestSetting) -> list[Write]:
    listened = setting.context.live.listened
    return [write for write in listened.writes if setting.field.name in write.headers] if listened else []


def _duplicate_count(setting: RequestSetting) -> int:
    """Count the writes that were seen to get the response "duplicate", or that repeat the ID of an earlier one."""
    writes = _writes(setting)
    if any(write.response for write in writes):
        return sum(1 for write in writes if write.response == DUPLICATE)
    return len(writes) - len({write.headers[setting.field.name] for write in writes})


def has_only_duplicates(setting: RequestSetting) -> bool:
    """Tell whether each response to a write with an ID was "duplicate"."""
    return {write.response for write in _writes(setting)} - {""} == {DUPLICATE}


def has_duplicates(setting: RequestSetting) -> bool:
    """Tell whether at least half of the writes with an ID are duplicates, or the stream stored none of them."""
    is_unanswered = not any(write.response for write in _writes(setting))
    has_stored_none = is_unanswered and has_no_error(setting) and stored_while_listening(setting.context) == 0
    return 2 * _duplicate_count(setting) >= len(_writes(setting)) or has_stored_none


def duplicates(setting: RequestSetting) -> str:
    """Describe the writes that were duplicates, and the stream's window for them."""
    writes = _writes(setting)
    stream = setting.context.stream
    if not writes or stream is None:
        return ""
    window = format_setting_value(retention.number(stream.config, "duplicate_window"), ValueUnit.NANOSECONDS)
    if any(write.response for write in writes):
        seen = f"{_duplicate_count(setting)} of {plural(len(writes), 'write')} got the response duplicate."
    else:
        seen = f"{_duplicate_count(setting)} of {plural(len(writes), 'write')} repeated the ID of an earlier one."
    return f"{seen} Stream {stream.name} has duplicate_window = {window}."


def seen_headers(setting: RequestSetting) -> str:
    """Name the headers that the client's writes had during `--listen`."""
    listened = setting.context.live.listened
    names = listened.header_names() if listened else []
    return f"The client's requests have {first_few(names, 3)}." if names else ""


def rolls_up_stream(setting: RequestSetting) -> bool:
    """Tell whether a rollup header removes all other messages of the stream."""
    return str(setting.value).lower() == "all"


def is_short_ttl(setting: RequestSetting) -> bool:
    """Tell whether a TTL header gives the message only a few seconds."""
    return 0 < ttl_seconds(str(setting.value)) <= SHORT_LIFETIME / NANOSECONDS
