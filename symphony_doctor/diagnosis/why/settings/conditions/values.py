"""Conditions on the value of a setting and on the client's error, and their combinations."""

from __future__ import annotations

import re
from contextlib import suppress
from datetime import datetime

from symphony_doctor.diagnosis.why.settings.model import RequestSetting, SettingCondition
from symphony_doctor.formats.nats.known_errors import is_between_servers


def always(_: RequestSetting) -> bool:
    """Return true for every setting."""
    return True


def is_limited(setting: RequestSetting) -> bool:
    """Tell whether a limit is set, for a field in which only -1 means no limit."""
    return setting.number >= 0


def is_positive(setting: RequestSetting) -> bool:
    """Tell whether a limit is set, for a field in which both 0 and -1 mean no limit."""
    return setting.number > 0


def is_off(setting: RequestSetting) -> bool:
    """Tell whether the value is false, 0 or empty."""
    return not setting.value


def below(bound: float) -> SettingCondition:
    """Return the condition that a number is less than ``bound``."""
    return lambda setting: 0 <= setting.number < bound


def both(first: SettingCondition, second: SettingCondition) -> SettingCondition:
    """Return the condition that two others hold."""
    return lambda setting: first(setting) and second(setting)


def either(first: SettingCondition, second: SettingCondition) -> SettingCondition:
    """Return the condition that one of two others holds."""
    return lambda setting: first(setting) or second(setting)


def is_past(setting: RequestSetting) -> bool:
    """Tell whether the value is a time that has passed."""
    moment = _unix_time(setting.value)
    return moment is not None and moment <= setting.context.cluster.observed_at


def is_future(setting: RequestSetting) -> bool:
    """Tell whether the value is a time that has not come yet."""
    moment = _unix_time(setting.value)
    return moment is not None and moment > setting.context.cluster.observed_at


def _unix_time(value: object) -> float | None:
    """Return a time of a JWT or of the JetStream API in Unix seconds; ``None`` if the value is not one."""
    if isinstance(value, int):
        return value or None
    with suppress(ValueError, OverflowError):
        return datetime.fromisoformat(str(value)).timestamp()
    return None


def has_error(setting: RequestSetting) -> bool:
    """Tell whether the client has reported an error."""
    return bool(setting.context.complaint.error)


def has_error_about(words: str) -> SettingCondition:
    """Return the condition that the client's error contains some words."""
    return lambda setting: words in setting.context.complaint.error


def has_timed_out(setting: RequestSetting) -> bool:
    """Tell whether the client's error is a timeout."""
    return re.search(r"(?i)time ?out|timed out|deadline exceeded", setting.context.complaint.error) is not None


def is_about_client(setting: RequestSetting) -> bool:
    """Tell whether the error can be a client's: it is not a log line about a connection between servers."""
    return not is_between_servers(setting.context.complaint.error)


def has_no_error(setting: RequestSetting) -> bool:
    """Tell whether the client has reported no error."""
    return not has_error(setting)
