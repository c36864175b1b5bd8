"""A costly log is used again only while the server that wrote it runs, and not for long."""

import time

import pytest
from msgspec.structs import replace

from symphony_doctor.model.evidence import Missing, Reason, Seen
from symphony_doctor.model.instance import Instance
from symphony_doctor.sources.logs.limits import LogReadResult
from symphony_doctor.testing import log

RUNNING = Instance(is_running=True, started_at=100.0)


def read(seconds=3.0, age=0.0, **fields):
    ended_at = time.monotonic() - age
    logs = Seen((log("node1", **fields),), "journald")
    return LogReadResult(logs, Seen(RUNNING, "/proc"), ended_at - seconds, ended_at)


def test_only_a_slow_read_that_has_worked_is_costly():
    failed = replace(read(), logs=Missing.of(Reason.LOG_TIMED_OUT))
    assert (read().is_costly, read(seconds=0.2).is_costly, failed.is_costly) == (True, False, False)


@pytest.mark.parametrize(
    ("earlier", "instance", "is_used"),
    [
        ({}, RUNNING, True),
        ({}, replace(RUNNING, started_at=200.0), False),
        ({}, Instance(is_running=False), False),
        ({"loading": ("ORDERS",)}, RUNNING, False),
        ({"stopped": True}, RUNNING, False),
        ({"age": 40.0}, RUNNING, False),
    ],
)
def test_a_costly_log_shows_the_start_of_the_same_server(earlier, instance, is_used):
    assert read(**earlier).shows_start_of(Seen(instance, "/proc")) is is_used
