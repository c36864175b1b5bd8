"""What the doctor leaves behind, and to whom it hands what it knows: nothing, and to nobody."""

from __future__ import annotations

import os
import re
import shutil
import signal
import stat
import subprocess
import time
from pathlib import Path

import pytest
from msgspec.structs import replace

from symphony_doctor.sources.bundle import read_bundle
from symphony_doctor.sources.bundles.files import BundleFile
from symphony_doctor.sources.bundles.manifest import MANIFEST, SNAPSHOT, Manifest, entry_of, to_json
from symphony_doctor.sources.bundles.write import pack
from symphony_doctor.sources.observation import Snapshot
from tests.support.program import PROGRAM, assert_clean, doctor, session_members
from tests.support.terminal import on_terminal

pytestmark = pytest.mark.cluster

PATIENCE = 60.0


def nodes(tree: Path) -> list[str]:
    return [argument for name in ("node1", "node2", "node3") for argument in ("--node", str(tree / name))]


def everything(root: Path) -> dict[str, tuple[object, ...]]:
    """All that tells whether something below a directory was touched: also a change that was put back."""
    found: dict[str, tuple[object, ...]] = {}
    for path in [root, *sorted(root.rglob("*"))]:
        status = path.lstat()
        content = path.read_bytes() if stat.S_ISREG(status.st_mode) else b""
        times = status.st_mtime_ns, status.st_ctime_ns
        found[str(path)] = (status.st_ino, status.st_mode, status.st_uid, status.st_nlink, *times, content)
    return found


@pytest.mark.safety
@pytest.mark.parametrize("command", [["run"], ["run", "--format", "html"], ["streams"], ["diff"], ["self-test"]])
def test_run_writes_nothing_in_a_nodes_directory(command: list[str], origin: Path, tmp_path: Path) -> None:
    tree = shutil.copytree(origin, tmp_path / "lab")
    before = everything(tree)
    offline = [] if command == ["diff"] else ["--timeout", "1s"]
    done = doctor(*command, *nodes(tree), *offline, directory=tree / "node1")
    assert done.status in {0, 1, 3}
    assert done.out
    assert everything(tree) == before


WRITING = {
    "report": ["run", "--offline", "--output"],
    "page": ["run", "--offline", "--format", "html", "--output"],
    "bundle": ["bundle", "collect", "--offline", "--output"],
}


@pytest.mark.safety
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGHUP])
@pytest.mark.parametrize("kind", WRITING)
def test_a_temporary_file_is_its_owners_alone_and_gone_on_every_way_out(
    kind: str, number: signal.Signals, origin: Path, tmp_path: Path
) -> None:
    """It is caught between writing and putting in place, and ended there."""
    (tmp_path / "sitecustomize.py").write_text(
        "import os, time\n"
        "def wait(*arguments):\n"
        f"    open({str(tmp_path / 'reached')!r}, 'w').close()\n"
        # a signal that another thread receives does not end a long sleep
        "    for _ in range(6000): time.sleep(0.02)\n"
        "os.fchmod = os.fsync = wait\n"
    )
    folder = tmp_path / "out"
    folder.mkdir()
    process = subprocess.Popen(
        [PROGRAM, *WRITING[kind], folder / "document", *nodes(origin)],
        env={**os.environ, "PYTHONPATH": str(tmp_path), "TMPDIR": str(folder)},
        stderr=subprocess.PIPE,
        text=True,
    )
    _wait_for(tmp_path / "reached", process)
    # it has no name yet, so that not even a kill leaves it
    assert list(folder.iterdir()) == []
    (temporary,) = (file for file in Path(f"/proc/{process.pid}/fd").iterdir() if file.readlink().parent == folder)
    assert stat.S_IMODE(temporary.stat().st_mode) == 0o600

    process.send_signal(number)
    _, said = process.communicate(timeout=PATIENCE)

    assert process.returncode == 128 + number
    assert list(folder.iterdir()) == []
    assert_clean(said)


@pytest.mark.safety
def test_an_error_leaves_no_temporary_file(origin: Path, tmp_path: Path) -> None:
    (tmp_path / "out").mkdir()
    (tmp_path / "sitecustomize.py").write_text(
        "import os\ndef full(*arguments):\n    raise OSError(28, 'No space left on device')\nos.fchmod = full\n"
    )
    place = tmp_path / "out" / "report"
    done = doctor("run", "--offline", "--output", place, *nodes(origin), environment={"PYTHONPATH": str(tmp_path)})
    assert done.status == 2
    assert "no space left on device" in done.err
    assert list(place.parent.iterdir()) == []


@pytest.mark.safety
def test_a_demo_that_is_terminated_leaves_no_server_and_no_file(tmp_path: Path) -> None:
    process = subprocess.Popen(
        [PROGRAM, "demo"],
        env={**os.environ, "TMPDIR": str(tmp_path)},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        start_new_session=True,
    )
    running = tmp_path / "lab"
    end = time.monotonic() + PATIENCE
    while not list(tmp_path.glob("symphony-demo-*/lab/node3/nats.log")) and time.monotonic() < end:
        assert process.poll() is None
        time.sleep(0.01)
    (folder,) = tmp_path.glob("symphony-demo-*")
    assert stat.S_IMODE(folder.stat().st_mode) == 0o700

    process.send_signal(signal.SIGTERM)
    out, _ = process.communicate(timeout=PATIENCE)

    assert process.returncode == 128 + signal.SIGTERM, out
    assert_clean(out.decode())
    assert not running.exists()
    assert list(tmp_path.iterdir()) == []
    assert session_members(process.pid) == []


@pytest.mark.safety
def test_no_secret_goes_to_a_child(origin: Path, tmp_path: Path) -> None:
    """Neither by its command line nor by its environment; ssh and docker write down what they are given."""
    for name in ("ssh", "docker"):
        program = tmp_path / name
        program.write_text(
            f'#!/bin/sh\ntr "\\0" "\\n" </proc/$$/cmdline >>{tmp_path}/given\nenv >>{tmp_path}/given\nexit 1\n'
        )
        program.chmod(0o755)
    (tmp_path / "compose.yaml").write_text(
        "include: [other.yaml]\nservices: {a: {image: symphony, volumes: ['v:/v']}}\n"
    )
    secrets = {"NATS_USER": "canary-user-x1", "NATS_PASSWORD": "canary-password-x2", "NATS_TOKEN": "canary-token-x3"}
    environment = {**secrets, "PATH": f"{tmp_path}:{os.environ['PATH']}", "HARMLESS": "is passed on"}

    doctor("run", "--offline", "--node", "ssh://host/opt/symphony", environment=environment)
    doctor("run", "--timeout", "1s", "--docker", environment=environment, directory=tmp_path)

    given = (tmp_path / "given").read_text()
    assert "host" in given
    assert "compose" in given
    assert "HARMLESS=is passed on" in given
    assert [secret for secret in secrets.values() if secret in given] == []


SEQUENCES = rb"\u001b[2J\u001b]0;title\u0007\u009b31m\u202e\r"
CONTROLS = re.compile(r"[\x00-\x08\x0b-\x1f\x7f-\x9f\u202a-\u202e]")

COMMANDS = [
    ["run"], ["run", "-v"], ["run", "-q"], ["run", "--format", "markdown"], ["run", "--format", "html"],
    ["run", "--format", "json"], ["run", "--format", "nagios"], ["run", "--format", "prometheus"],
    ["run", "--format", "junit"], ["run", "--format", "sarif"], ["run", "--format", "paste"], ["streams"],
    ["streams", "--json"], ["self-test"], ["diff"],
]  # fmt: skip


@pytest.fixture(scope="module")
def hostile(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A bundle of a cluster whose every name of a node, a stream, an account and a path holds sequences."""
    source = read_bundle(Path(__file__).parents[3] / "fixtures" / "bundles" / "schema-3.tar.gz")
    text = to_json(Snapshot, source.snapshot)
    for name in (b"node2", b"KV_", b"alice", b"symphony-cluster", b"/accounts"):
        assert name in text
        text = text.replace(name, name + SEQUENCES)
    files = [BundleFile(SNAPSHOT, text)]
    manifest = replace(source.manifest, files=tuple(map(entry_of, files)))
    path = tmp_path_factory.mktemp("hostile") / "bundle.tar.gz"
    with path.open("wb") as file:
        pack(file, [BundleFile(MANIFEST, to_json(Manifest, manifest)), *files], manifest.made_at)
    return path


@pytest.mark.safety
@pytest.mark.parametrize("command", COMMANDS, ids=" ".join)
def test_no_escape_sequence_of_a_cluster_is_in_any_output(command: list[str], hostile: Path) -> None:
    done = doctor(*command, "--bundle", hostile)
    assert done.status in {0, 1, 2, 3}, done.err
    shown = done.out + done.err
    assert "node2" in shown or command[-1] in {"-q", "nagios", "prometheus"}
    assert CONTROLS.findall(shown) == []


def test_nor_on_a_terminal(hostile: Path) -> None:
    """There are the doctor's own colours, and nothing else."""
    with on_terminal(PROGRAM, "run", "--bundle", hostile) as shown:
        assert shown.end() == 1
    assert "node2" in shown.text
    assert CONTROLS.findall(re.sub(r"\x1b\[[0-9;]*m", "", shown.text.replace("\r\n", "\n"))) == []


def _wait_for(mark: Path, process: subprocess.Popen[str]) -> None:
    end = time.monotonic() + PATIENCE
    while not mark.exists():
        assert process.poll() is None, process.communicate()
        assert time.monotonic() < end
        time.sleep(0.01)
