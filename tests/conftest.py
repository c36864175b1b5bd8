"""What holds for all tests: properties are tried on the same examples every time, however busy the machine is."""

from __future__ import annotations

import gc
import os
import signal
import tempfile
from collections.abc import Iterator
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
from tests.support.program import PROGRAM  # noqa: E402

_PLUGINS = ("live", "failures", "recording", "draws", "durations", "stages", "summary")
pytest_plugins = [f"tests.plugins.{name}" for name in _PLUGINS]

_STARTUP = str(Path(network_guard.__file__).parent)
os.environ["PYTHONPATH"] = os.pathsep.join(dict.fromkeys((_STARTUP, *filter(None, [os.environ.get("PYTHONPATH")]))))

# as for a user who has installed the doctor, so that it offers commands by its plain name
_PROGRAMS = tempfile.TemporaryDirectory(prefix="doctor-")
Path(_PROGRAMS.name, "symphony-doctor").symlink_to(PROGRAM.absolute())
Path(_PROGRAMS.name).chmod(0o755)
os.environ["PATH"] = f"{_PROGRAMS.name}{os.pathsep}{os.environ['PATH']}"
for _name in ("UV", "SUDO_COMMAND", "SUDO_UID", "SUDO_USER"):
    os.environ.pop(_name, None)

if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    # started in the background of a shell: every program of the tests would ignore Ctrl-C, too
    signal.signal(signal.SIGINT, signal.default_int_handler)

if signal.getsignal(signal.SIGHUP) is signal.SIG_IGN:
    # the same under nohup; a handler, unlike SIG_IGN, is not inherited by a new program
    signal.signal(signal.SIGHUP, lambda *_: None)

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
    commands = Documented(request.node.nodeid)
    failed = request.session.testsfailed
    yield commands
    assert not commands.left or request.session.testsfailed > failed, f"not run: {commands.left}"


def pytest_collection_finish() -> None:
    """Keep what all tests share from being searched for garbage again and again: a sixth of the processor time."""
    gc.collect()
    gc.freeze()
