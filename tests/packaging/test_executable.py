"""The single executable file, where SYMPHONY_DOCTOR_PROGRAM names it: it needs no Python, and leaves nothing behind."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest

from symphony_doctor.lab.state import load_state

GLIBC = ("libm.so.6", "libpthread.so.0", "libutil.so.1", "libdl.so.2", "librt.so.1")
IMPORTED_LATE = ("cryptography.x509.base", "fastcrc.crc32", "wsproto.frame_protocol")
PROGRAM = os.environ.get("SYMPHONY_DOCTOR_PROGRAM", "")

pytestmark = pytest.mark.skipif(not PROGRAM, reason="SYMPHONY_DOCTOR_PROGRAM does not name an executable file")


def run(*command: str | Path, **environment: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(command, capture_output=True, text=True, timeout=300, check=False, env=environment)


def test_version_names_the_build() -> None:
    done = run(PROGRAM, "version")

    assert re.search(r"^commit \w+, executable file, Python 3[0-9.]+$", done.stdout, re.MULTILINE), done


def with_server(tmp_path: Path) -> dict[str, str]:
    """Return an environment with nats-server in PATH."""
    return {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}", "HOME": str(tmp_path)}


def test_demo_runs_and_leaves_nothing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    program = Path(PROGRAM).resolve()
    monkeypatch.chdir(tmp_path)

    done = run(program, "demo", TMPDIR=str(tmp_path), **with_server(tmp_path))

    assert done.returncode == 0, done
    assert "6. Verifying the repair" in done.stdout
    assert not list(tmp_path.glob("symphony-demo-*"))


def test_a_lab_is_stopped(tmp_path: Path) -> None:
    def lab(*arguments: str) -> None:
        done = run(PROGRAM, "lab", *arguments, "--dir", tmp_path / "lab", **with_server(tmp_path))
        assert done.returncode == 0, done

    lab("up")
    try:
        servers = [node.process for node in load_state(tmp_path / "lab").nodes if node.process is not None]
        lab("stop", "node1")
        assert [each.alive for each in servers] == [False, True, True]
    finally:
        lab("down")
    assert not any(each.alive for each in servers)


def test_the_configuration_of_nginx_is_read(tmp_path: Path) -> None:
    (tmp_path / "nats.config").write_text("port: 4222\n")
    (tmp_path / "nginx.conf").write_text("events {}\nhttp { listen }\n")

    done = run(PROGRAM, "run", "--offline", "-v", "--node", tmp_path, "--load-balancer", tmp_path / "nginx.conf")

    assert "nginx.conf:2" in done.stdout, done


def test_child_processes_run_modules_of_the_file(tmp_path: Path) -> None:
    assert "Linux" in run(PROGRAM, "-I", "-m", "platform").stdout
    reader = f"{Path(PROGRAM).resolve()}/symphony_doctor/sources/files/read_ahead_program.pyc"
    (tmp_path / "ACCOUNT" / "streams").mkdir(parents=True)
    store = os.open(tmp_path, os.O_RDONLY)
    try:
        done = subprocess.run(
            [PROGRAM, "-I", "-S", reader, str(store), "0"], pass_fds=[store], capture_output=True, check=False
        )
    finally:
        os.close(store)
    assert (done.returncode, done.stderr) == (0, b"")
    assert b"ACCOUNT" in done.stdout


def test_completion_works_whatever_the_name_of_the_file(tmp_path: Path) -> None:
    other = tmp_path / "doctor-x86_64"
    other.symlink_to(Path(PROGRAM).resolve())
    words = {"COMP_WORDS": "symphony-doctor ru", "COMP_CWORD": "1", "_SYMPHONY_DOCTOR_COMPLETE": "bash_complete"}

    assert run(other, **words).stdout == "plain,run\n"


def test_other_programs_of_python_do_not_disturb_it(tmp_path: Path) -> None:
    (tmp_path / "click.py").write_text("raise SystemExit(77)")

    assert run(PROGRAM, "--version", PYTHONPATH=str(tmp_path), PYTHONHOME="/nowhere").returncode == 0


@pytest.mark.skipif(os.geteuid() != 0, reason="chroot needs root")
def test_it_needs_glibc_alone_and_writes_nothing(tmp_path: Path) -> None:
    root = tmp_path / "root"
    for library in map(Path, re.findall(r"(/\S+)", run("ldd", PROGRAM, PATH=os.environ["PATH"]).stdout)):
        # what libpython and other shared objects need of glibc is beside it
        for each in {library, *(library.with_name(name) for name in GLIBC)}:
            place = root / str(each)[1:]
            place.parent.mkdir(parents=True, exist_ok=True)
            if each.exists():
                shutil.copy(each, place)
    shutil.copy(PROGRAM, root / "doctor")
    (root / "proc").mkdir()

    def files() -> dict[Path, int]:
        return {each: each.lstat().st_mtime_ns for each in root.rglob("*")}

    before = files()
    subprocess.run(["mount", "--bind", "/proc", root / "proc"], check=True)
    try:
        done = run("chroot", root, "/doctor", "run", "--server", "127.0.0.1:1", PATH=os.environ["PATH"])
        late = [run("chroot", root, "/doctor", "-I", "-m", each, PATH=os.environ["PATH"]) for each in IMPORTED_LATE]
    finally:
        subprocess.run(["umount", root / "proc"], check=True)
    assert "127.0.0.1:1" in done.stdout, done
    assert [each.stderr.splitlines()[-1:] for each in late if each.returncode] == []
    assert files() == before


def test_it_has_the_shell_scripts() -> None:
    scripts = (Path(__file__).parents[2] / "symphony_doctor" / "remedies" / "scripts").glob("*.sh")
    with zipfile.ZipFile(PROGRAM) as archive:
        packed = {name for name in archive.namelist() if name.endswith(".sh")}

    assert packed >= {f"symphony_doctor/remedies/scripts/{script.name}" for script in scripts}


def test_why_has_its_table_of_errors(tmp_path: Path) -> None:
    (tmp_path / "nats.config").write_text("port: 4222\n")

    done = run(PROGRAM, "why", "10059", "--offline", "--node", tmp_path)

    assert "Usual cause of this error:" in done.stdout, done
