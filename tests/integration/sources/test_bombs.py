"""Whatever a small bundle holds, reading it and its report need little memory, and an end comes soon."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from symphony_doctor.sources.bundle import read_bundle
from symphony_doctor.sources.observation import NodeFiles
from tests.support.archives import pack, with_snapshot
from tests.support.bombs import BOMBS, of, sound

MEMORY = 90 * 1024 * 1024
"""What may be added to the program itself, which takes some 30 MB."""

COMMANDS = (("run", "--bundle"), ("run", "--format", "html", "--bundle"), ("bundle", "inspect"), ("bundle", "verify"))

LIMITED = """
import json, os, resource, sys, tempfile
from symphony_doctor.cli.commands import bundle as _bundle_shown, bundle, run
from symphony_doctor.workflows import diagnose as _diagnosis
from symphony_doctor.cli import main as _main
from symphony_doctor.sources import bundle as read
from symphony_doctor.output.reports.html import page as html_page
from symphony_doctor.output.reports import json_v1
pages = int(open("/proc/self/statm").read().split()[0])
limit = pages * resource.getpagesize() + int(sys.argv[1])
ended = []
for arguments in json.loads(sys.argv[2]):
    with tempfile.TemporaryFile() as said:
        child = os.fork()
        if not child:
            os.dup2(os.open(os.devnull, os.O_WRONLY), 1)
            os.dup2(said.fileno(), 2)
            resource.setrlimit(resource.RLIMIT_AS, (limit, limit))
            sys.exit(_main.run(arguments))
        status = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
        said.seek(0)
        ended.append((status, said.read().decode()))
print(json.dumps(ended))
"""


def limited(*commands: tuple[str | Path, ...]) -> list[tuple[int, str]]:
    """Run the program for each command, with so much memory, and no longer than nobody waits.

    Return exit status and standard error of each. All are forks of one process, which imports the program once.
    """
    done = subprocess.run(
        [
            sys.executable,
            "-P",
            "-c",
            LIMITED,
            str(MEMORY),
            json.dumps([[str(word) for word in each] for each in commands]),
        ],
        capture_output=True,
        text=True,
        check=True,
        timeout=600,
        # each thread would take addresses of its own, though no memory
        env={**os.environ, "MALLOC_ARENA_MAX": "1"},
    )
    return [(status, said) for status, said in json.loads(done.stdout)]


@pytest.mark.skipif(not Path("/proc/self/statm").exists(), reason="only Linux tells and limits the memory of a process")
@pytest.mark.parametrize("name", BOMBS)
def test_a_small_bundle_needs_little_memory(name: str, tmp_path: Path) -> None:
    path = pack(tmp_path / "b.tar.gz", with_snapshot(BOMBS[name]()))
    assert path.stat().st_size < 2**20
    # the formats share the reading, which is what most of them are after
    commands = COMMANDS if name == "states of streams" else (COMMANDS[0], COMMANDS[-1])
    done = limited(*((*command, path) for command in commands))
    for command, (status, said) in zip(commands, done, strict=True):
        assert status in {0, 1, 2, 3}, (command, said[-500:])
        if status == 2:
            assert str(path) in said
            assert "snapshot.json" in said


def test_what_the_bombs_are_made_from_is_read(tmp_path: Path) -> None:
    path = pack(tmp_path / "b.tar.gz", with_snapshot(json.dumps(sound(5)).encode()))
    assert len(read_bundle(path).snapshot.observations) == 10


def test_what_a_large_cluster_has_is_read(tmp_path: Path) -> None:
    """Five nodes with 50,000 streams each, which all have the same: half a megabyte."""
    document = sound(5)
    for found in of(document, "NodeFiles", "stream_directories"):
        streams = found["alike"][0]["streams"]
        streams[next(iter(streams))] = [f"KV_ext_{number:06}" for number in range(50_000)]
    path = pack(tmp_path / "b.tar.gz", with_snapshot(json.dumps(document, separators=(",", ":")).encode()))
    assert path.stat().st_size < 2**20
    assert [status for status, _ in limited(("bundle", "inspect", path))] == [0]
    nodes = [each for each in read_bundle(path).snapshot.observations if isinstance(each, NodeFiles)]
    directories = [node.stream_directories.get() for node in nodes]
    assert [len(each) > 50_000 for each in directories] == [True] * 5
    assert all(each is directories[0] for each in directories), "they share what is the same"
