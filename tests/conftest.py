"""What holds for all tests: properties are tried on the same examples every time, however busy the machine is."""

from __future__ import annotations

import gc
import os
import signal
from itertools import islice
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings

from symphony_doctor.lab.ports import RANGE_VARIABLE

if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    # started in the background of a shell: every program of the tests would ignore Ctrl-C, too
    signal.signal(signal.SIGINT, signal.default_int_handler)

gc.set_threshold(200_000)

# a lab must not get the port of a node that another worker has just stopped
_WORKERS = int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", "1"))
_PORTS = 22_000 // _WORKERS
_LOWEST = 10_240 + _PORTS * int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw"))
os.environ[RANGE_VARIABLE] = f"{_LOWEST}-{_LOWEST + _PORTS - 1}"

# hundreds of servers that mostly wait: with one thread each they take a quarter less of the processor
os.environ.setdefault("GOMAXPROCS", "1")

settings.register_profile("repeatable", deadline=None, derandomize=True, suppress_health_check=[HealthCheck.too_slow])
settings.register_profile(
    "many", settings.get_profile("repeatable"), derandomize=False, max_examples=5000, print_blob=True
)
settings.load_profile("repeatable")


def pytest_collection_finish() -> None:
    """Keep what all tests share from being searched for garbage again and again: a sixth of the processor time."""
    gc.collect()
    gc.freeze()


UNIT = Path(__file__).parent / "unit"
_SECONDS = {
    "test_faults_on_hosts": 900, "test_first_run": 150,
    "test_faults": 436, "test_docker": 243, "test_join": 240, "test_ssh": 191, "test_logs": 183,
    "test_fix_actions": 174, "test_more_faults": 129, "test_kubernetes": 330, "test_fix_refusals": 109,
    "test_stores": 104, "test_removing_a_node": 80, "test_fix_meta": 77, "test_commands_work": 76,
    "test_next_start": 71, "test_hostile_names": 66, "test_data_loss": 64, "test_bad_servers": 58,
    "test_restart": 52, "test_replica_content": 39, "test_bundles": 39, "test_chaos": 37, "test_remedies": 37,
    "test_quiet_faults": 35, "test_deadlines": 35, "test_nats_cli": 34, "test_canaries": 32, "test_tls": 31,
    "test_healthy": 31, "test_masked": 30, "test_places": 40,
    "test_untidy_fix": 90, "test_untidy_join": 80,
}  # fmt: skip
"""What the longest files take, measured in December 2026: it decides the order alone."""


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Give every worker a share of the tests that start programs, and after these one of the quick ones.

    Workers get consecutive tests at first, and take from the end of each other's when they are done. So all of them
    work until the end, and waiting for servers overlaps with work from the beginning.
    """
    if _WORKERS == 1:
        return
    quick = iter([item for item in items if item.path.is_relative_to(UNIT)])
    by_file: dict[Path, list[pytest.Item]] = {}
    for item in items:
        if not item.path.is_relative_to(UNIT):
            by_file.setdefault(item.path, []).append(item)
    shares: list[list[pytest.Item]] = [[] for _ in range(_WORKERS)]
    seconds = [0] * _WORKERS
    # a file stays whole, as its tests can share a program; the longest first, each to the worker with the least to do
    for path, file in sorted(by_file.items(), key=lambda each: -_SECONDS.get(each[0].stem, 0)):
        least = seconds.index(min(seconds))
        seconds[least] += _SECONDS.get(path.stem, 10)
        shares[least].extend(file)
    for share in shares:
        share.extend(islice(quick, max(0, len(items) // _WORKERS - len(share))))
    items[:] = [*(item for share in shares for item in share), *quick]
