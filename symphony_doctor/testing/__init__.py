"""Helpers for tests of checks: a healthy snapshot, ways to change it, and a way to run one check on it.

A test takes ``healthy()``, changes one thing with ``changed()``, and runs the check with ``judge()``::

    cluster = changed(healthy(), "node3", cluster_name=Seen("other", "VARZ"))
    assert [f.nodes for f in judge("RT001", cluster).findings] == [("node3",)]
"""

from symphony_doctor.legacy.arguments import replace
from symphony_doctor.testing.files import checks_in, read_directories
from symphony_doctor.testing.healthy import healthy
from symphony_doctor.testing.judging import TAKEN, changed, installed_checks, judge, judge_all, rebuilt, without
from symphony_doctor.testing.parts import NOW, OPERATOR, SYMPHONY, SYSTEM, USER, log, stream_state, token

__all__ = [
    "NOW",
    "OPERATOR",
    "SYMPHONY",
    "SYSTEM",
    "TAKEN",
    "USER",
    "changed",
    "checks_in",
    "healthy",
    "installed_checks",
    "judge",
    "judge_all",
    "log",
    "read_directories",
    "rebuilt",
    "replace",
    "stream_state",
    "token",
    "without",
]
