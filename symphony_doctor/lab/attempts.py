"""The record of labs and faults that had to be made again."""

from __future__ import annotations

import logging

ATTEMPTS = logging.getLogger("symphony-doctor lab")
"""Has a record at the level INFO for each attempt that failed. The tests and the benchmarks print them."""


def log_failed_attempt(number: int, why: object) -> None:
    """Record that an attempt has failed, and that another one follows."""
    ATTEMPTS.info("%s: made again after attempt %d: %s", ATTEMPTS.name, number, why)
