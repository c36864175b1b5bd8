"""Settings that change how checks judge a cluster: custom thresholds and muted findings."""

from __future__ import annotations

from datetime import date

from msgspec import Struct

from symphony_doctor.model.finding import Severity


class Threshold(Struct, frozen=True):
    """A custom value for a parameter of a check. ``where`` is the option or the file that sets it."""

    code: str
    name: str
    value: float
    where: str


class Mute(Struct, frozen=True):
    """A mute of the findings of ``code`` on ``object`` (``*`` and ``?`` work), through the day ``until`` in UTC.

    It does not apply to a finding worse than ``severity``, which defaults to the check's severity. ``account``, if set,
    is the public key of the object's account.
    """

    code: str
    object: str
    reason: str
    until: date
    severity: Severity | None
    account: str | None
    where: str


class Judging(Struct, frozen=True):
    """The custom thresholds and the mutes of a run. If a threshold is set twice, the last value counts."""

    thresholds: tuple[Threshold, ...] = ()
    mutes: tuple[Mute, ...] = ()
    extensions: tuple[str, ...] = ()
    """the names of the NATS services that are expected to respond"""

    @property
    def parameters(self) -> dict[str, dict[str, float]]:
        """Return the thresholds by code and name."""
        values_by_code: dict[str, dict[str, float]] = {}
        for threshold in self.thresholds:
            values_by_code.setdefault(threshold.code, {})[threshold.name] = threshold.value
        return values_by_code


DEFAULT_JUDGING = Judging()
"""No custom thresholds and no mutes."""
