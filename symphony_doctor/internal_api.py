"""Helpers for the built-in checks. Unlike the names of ``api``, they can change in any release."""

from __future__ import annotations

from symphony_doctor.model import timing

__all__ = [
    "timing",
]
