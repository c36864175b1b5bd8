"""Records every kind of broken cluster on which the tests of checks get commands: a plugin for pytest.

So the tests of a check also give the evidence that `test_hostile_names.py` and `test_gate.py` need, too.
"""

from __future__ import annotations

import fcntl
import os
import pickle
import re
import subprocess
import sys
from collections.abc import Iterable
from pathlib import Path
from typing import Any, TypeAlias

from symphony_doctor.api import Check, Cluster, Operation
from symphony_doctor.diagnosis.engine.run import CheckOutcome, run
from symphony_doctor.testing import judging

RECORD = "BROKEN_CLUSTERS"
"""The environment variable that names the file to write."""

Shape: TypeAlias = tuple[str, frozenset[tuple[str, ...]]]
"""A check's code, and the first words of its commands."""

Broken: TypeAlias = dict[Shape, Cluster]

_found: Broken = {}


NOT_A_MEMBER = {"RT013": "a replaced machine", "EX002": "an extension", "SV008": "a second process of a node"}
"""Checks whose words stop something that is not a member of the cluster."""

_FORBIDDING = re.compile(r"(?i)\b(do not|never|no|before you|before the next|without a|a) (start or )?(restart|stop)\b")
_OF_OTHERS = re.compile(r"(?i)\b(restart|stop|upgrade) (the|its|these) (client|process|proxy|load balancer|extension)")
_STOPPING = re.compile(r"(?i)(^|[.:,] |\b(then|and|or) )(restart|stop|upgrade|downgrade|reboot|shut down)\b")


def stops_in_words(remedy) -> bool:
    """Tell whether the words of a remedy order the stop of a node, while none of its steps stands for that."""
    blocking = {line for blocker in remedy.blockers for line in blocker.lines}
    tasks = ". ".join(
        line for line in (remedy.title, *remedy.preconditions, *remedy.follow_ups) if line not in blocking
    )
    # it names no node and asks the gate itself, or a later remedy has its restart
    if ("ok-to-stop" in tasks and not remedy.restarts_by_hand) or remedy.alone:
        return False
    for step in remedy.procedure or remedy.commands:
        if step.operation in {Operation.STOP, Operation.RESTART} or getattr(step, "command", "") in {"restart", "join"}:
            return False
    return _STOPPING.search(_OF_OTHERS.sub("", _FORBIDDING.sub("", tasks))) is not None


def shape_of(outcome: CheckOutcome) -> Shape:
    """Return which commands a check gave, without names from the cluster."""
    steps = [each for found in outcome.findings for remedy in found.remedies for each in remedy.commands]
    words = ((type(each).__name__, *getattr(each, "arguments", getattr(each, "words", ()))[:2]) for each in steps)
    remedies = [remedy for found in outcome.findings for remedy in found.remedies]
    # a stop in words is a kind of its own, also without any command
    described = [("words", remedy.title.split()[0]) for remedy in remedies if stops_in_words(remedy)]
    commands = [tuple(word for word in each if isinstance(word, str)) for each in words]
    return outcome.check.code, frozenset((*commands, *described))


def _recording(checks: Iterable[Check], cluster: Cluster, **options: Any) -> tuple[CheckOutcome, ...]:
    outcomes = run(checks, cluster, **options)
    for outcome in outcomes:
        shape = shape_of(outcome)
        if shape[1]:
            _found.setdefault(shape, cluster)
    return outcomes


def pytest_configure() -> None:
    vars(judging)["run"] = _recording


def pytest_sessionfinish() -> None:
    Path(os.environ[RECORD]).write_bytes(pickle.dumps(_found))


def broken_clusters(tmp_path_factory) -> Broken:
    """Run the tests of all checks, once for all workers, and return the clusters on which they gave commands."""
    base = tmp_path_factory.getbasetemp()
    record = (base.parent if os.environ.get("PYTEST_XDIST_WORKER") else base) / "broken-clusters"
    with record.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not record.exists():
            _record(record)
    return pickle.loads(record.read_bytes())  # noqa: S301 - written by this module


def _record(record: Path) -> None:
    here = Path(__file__).parent
    environment = {**os.environ, RECORD: str(record), "PYTHONPATH": str(here), "PYTEST_ADDOPTS": ""}
    arguments = [
        "-q",
        "-n0",
        "-p",
        "broken_clusters",
        "-p",
        "no:cacheprovider",
        # these change a healthy cluster hundreds of times, and get no further commands
        "--deselect",
        "tests/unit/checks/test_unknown_settings.py",
        str(here.parent / "unit" / "checks"),
    ]
    done = subprocess.run(
        [sys.executable, "-P", "-m", "pytest", *arguments],
        env={name: value for name, value in environment.items() if not name.startswith("PYTEST_XDIST")},
        capture_output=True,
        text=True,
        timeout=600,
        check=False,
    )
    assert done.returncode == 0, done.stdout[-3000:]
