"""What holds for all tests: properties are tried on the same examples every time, however busy the machine is."""

from __future__ import annotations

import gc
import os
import re
import signal
from collections import Counter
from collections.abc import Generator, Iterator
from itertools import islice
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings

# an assertion in a helper shows its values too: the run that failed may be one that nobody can repeat
pytest.register_assert_rewrite("tests.hosts", "tests.measure", "tests.plugins", "tests.support", "tests.untidy")

from tests.support.startup import evidence_tap, network_guard  # noqa: E402

evidence_tap.install()
network_guard.install()

from symphony_doctor.lab.ports import RANGE_VARIABLE  # noqa: E402 - after the tap
from tests.support.how_to import Documented  # noqa: E402

pytest_plugins = [f"tests.plugins.{name}" for name in ("live", "failures", "recording", "summary")]

_STARTUP = str(Path(network_guard.__file__).parent)
os.environ["PYTHONPATH"] = os.pathsep.join(dict.fromkeys((_STARTUP, *filter(None, [os.environ.get("PYTHONPATH")]))))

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


@pytest.fixture
def documented(request: pytest.FixtureRequest) -> Iterator[Documented]:
    """The commands of the documentation that this test must run: see how_to.py."""
    commands, failed = Documented(request.node.nodeid), request.session.testsfailed
    yield commands
    assert not commands.left or request.session.testsfailed > failed, f"not run: {commands.left}"


def pytest_collection_finish() -> None:
    """Keep what all tests share from being searched for garbage again and again: a sixth of the processor time."""
    gc.collect()
    gc.freeze()


UNIT = Path(__file__).parent / "unit"
_QUICK = (
    # every fault of the lab
    r"test_faults\.py::",
    # the proofs that no unit test gives, where Python alone can
    r"test_account_states\.py::test_(ac007_fault_all_connections|ac008_fault)",
    r"test_consumers\.py::test_co004_fault",
    r"test_disk_waits\.py::test_sv007_(absent|fault_and)",
    r"test_load_balancers\.py::test_lb00[1-4]_fault($|\[)",
    r"test_client_paths\.py::test_(lb005_fault_nothing|lb006_fault_the_path|lb007_fault_another|ui004_fault)",
    r"test_logs\.py::test_lg00[124]_fault",
    r"test_quiet_faults\.py::test_(cf005|js011|ex001|ui002)_fault",
    r"test_refused_clients\.py::test_sv01[01]_fault",
    r"test_scaling\.py::test_js022_fault",
    r"test_stuck_changes\.py::test_sv014_near_miss",
    r"test_unstable_routes\.py::test_js019_fault",
    # each command once on real servers
    r"test_every_command\.py::",
    r"test_demo\.py::test_demo$",
    r"test_probe\.py::test_pr00[124]_(absent|fault_(public|the|a_left))",
    r"test_probe\.py::test_pr003_fault",
    r"test_probe_oidc\.py::test_pr005_(absent|fault_provider)",
    r"test_fix_actions\.py::test_set_replicas_repairs_undoes",
    r"test_join\.py::test_a_join_that_has_not_made_a_cluster_yet",
    r"test_lab\.py::test_up_break_down",
)
"""What the README's test command runs beside the unit tests. All other tests are marked ``extended``."""

_SECONDS = {
    "test_faults_on_hosts": 900, "test_first_run": 150,
    "test_faults": 436, "test_docker": 243, "test_join": 240, "test_ssh": 191, "test_logs": 183,
    "test_fix_actions": 174, "test_more_faults": 129, "test_kubernetes": 330, "test_fix_refusals": 109,
    "test_stores": 104, "test_removing_a_node": 110, "test_fix_meta": 77, "test_commands_work": 76,
    "test_next_start": 71, "test_hostile_names": 66, "test_data_loss": 64, "test_bad_servers": 58,
    "test_restart": 52, "test_replica_content": 39, "test_bundles": 39, "test_chaos": 37, "test_remedies": 37,
    "test_quiet_faults": 35, "test_deadlines": 35, "test_nats_cli": 34, "test_canaries": 32, "test_tls": 31,
    "test_healthy": 31, "test_masked": 30, "test_places": 40, "test_real_proxies": 35,
    "test_untidy_fix": 90, "test_untidy_join": 80, "test_scaling": 120,
}  # fmt: skip
"""What the longest files take, measured in December 2026: it decides the order alone."""


@pytest.hookimpl(wrapper=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> Generator[None]:
    """Mark the tests before ``-m`` selects from them, and order those that it has selected."""
    in_file = Counter(item.path for item in items)
    for item in items:
        is_quick = item.path.is_relative_to(UNIT) or any(
            re.match(each, f"{item.path.name}::{item.name}") for each in _QUICK
        )
        if not is_quick or item.get_closest_marker("thorough"):
            item.add_marker(pytest.mark.extended)
    yield
    if _WORKERS > 1:
        items[:] = _shared_out(items, in_file)


def _shared_out(items: list[pytest.Item], in_file: Counter[Path]) -> list[pytest.Item]:
    """Give every worker a share of the tests that start servers, and after these one of the short ones.

    Workers get consecutive tests at first, and take from the end of each other's when they are done. So all of them
    work until the end, and waiting for servers overlaps with work from the beginning.
    """
    short: list[pytest.Item] = []
    groups: dict[object, list[pytest.Item]] = {}
    for item in items:
        is_long = item.path.stem in _SECONDS or item.get_closest_marker("cluster") or item.path.parent.name == "hosts"
        if item.path.is_relative_to(UNIT) or not is_long:
            short.append(item)
        else:
            # a file stays whole, as its tests can share a program; each fault has a lab of its own
            groups.setdefault(item if item.path.stem == "test_faults" else item.path, []).append(item)

    def cost(group: list[pytest.Item]) -> float:
        path = group[0].path
        return _SECONDS.get(path.stem, 30) * len(group) / in_file[path]

    shares: list[list[pytest.Item]] = [[] for _ in range(_WORKERS)]
    seconds = [0.0] * _WORKERS
    # the longest first, each to the worker with the least to do
    for group in sorted(groups.values(), key=cost, reverse=True):
        least = seconds.index(min(seconds))
        seconds[least] += cost(group)
        shares[least].extend(group)
    rest = iter(short)
    for share in shares:
        share.extend(islice(rest, max(0, len(items) // _WORKERS - len(share))))
    return [*(item for share in shares for item in share), *rest]
