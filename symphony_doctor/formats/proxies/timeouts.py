"""Timeouts as load balancers write them."""

from __future__ import annotations

import re
from typing import Final, TypeAlias

from symphony_doctor.model.evidence import Evidence, Missing, Reason, Seen
from symphony_doctor.model.load_balancer import ProxyTimeout, TimeoutSetting

Timeouts: TypeAlias = Evidence[tuple[ProxyTimeout, ...]]

_DAY: Final = 86400
_UNITS: Final = {
    "ns": 1e-9, "us": 1e-6, "µs": 1e-6, "ms": 1e-3, "s": 1, "m": 60, "h": 3600, "d": _DAY, "w": 7 * _DAY,
    "M": 30 * _DAY, "y": 365 * _DAY,
}  # fmt: skip
_PART: Final = re.compile(r"([0-9]{1,18}(?:\.[0-9]{1,9})?)([nuµm]s|[smhdwMy]|$) *")


def timeout(setting: TimeoutSetting, written: str, where: str, *, unit: float = 1) -> Timeouts:
    """Read a time such as ``90s`` or ``1h30m``; a bare number is of ``unit`` seconds. Zero is no timeout."""
    if not written or _PART.sub("", written):
        return Missing.of(Reason.NOT_IN_PROXY_FILE, where, f"the value of {setting} is not a constant")
    seconds = sum(float(number) * _UNITS.get(suffix, unit) for number, suffix in _PART.findall(written))
    return Seen((ProxyTimeout(setting, seconds, where),) if seconds else (), where)


def combine_timeouts(*settings: Timeouts, where: str) -> Timeouts:
    """Return the timeouts of several settings that all apply. If one of them is unknown, so is the result."""
    timeouts: list[ProxyTimeout] = []
    for setting in settings:
        if isinstance(setting, Missing):
            return setting
        timeouts += setting.value
    return Seen(tuple(timeouts), where)
