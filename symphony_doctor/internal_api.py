"""Helpers for the built-in checks. Unlike the names of ``api``, they can change in any release."""

from __future__ import annotations

from collections.abc import Callable

from msgspec.structs import replace

from symphony_doctor.formats.logs.messages import is_refused_login
from symphony_doctor.model import timing
from symphony_doctor.model.ages import is_new, read_at, reported_at
from symphony_doctor.model.check import Check
from symphony_doctor.model.finding import with_condition


def one_sample(reason: str) -> Callable[[Check], Check]:
    """Exempt a check of live state from the confirmation by a second sample. Write it above ``@check``."""
    return lambda check: replace(check, why_one_sample=reason)


__all__ = [
    "is_new",
    "is_refused_login",
    "one_sample",
    "read_at",
    "reported_at",
    "timing",
    "with_condition",
]
