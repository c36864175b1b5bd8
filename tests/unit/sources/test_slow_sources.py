"""Slow reads go on, stalled ones end, and a slow log costs only the log. A local shell stands for the other host."""

import asyncio
import os
import shutil
import threading
import time
from pathlib import Path

import pytest

from symphony_doctor.formats.logs.journald import MAX_ENTRIES
from symphony_doctor.model.evidence import Reason, Seen
from symphony_doctor.sources.deadline import Deadline, run_in_thread
from symphony_doctor.sources.files.file_system import UnreachedError
from symphony_doctor.sources.logs.containers import collect_output
from symphony_doctor.sources.logs.journald import collect_journald
from symphony_doctor.sources.logs.limits import LogLimits
from symphony_doctor.sources.logs.outputs import Outputs
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.sources.node_hosts import node_hosts
from symphony_doctor.sources.remote.container_host import docker_host
from symphony_doctor.sources.remote.host import SshHost

ENTRY = """echo '{"__REALTIME_TIMESTAMP":"1790000000000000","MESSAGE":"[1] [INF] Server is ready"}'"""
STALL = 3
SLOWLY = "for i in 1 2 3 4 5 6 7 8; do %s; sleep 0.5; done"


def with_programs(folder, **scripts):
    """Return an environment in which some programs are these shell scripts."""
    for name, text in {"ssh": 'for last do :; done; exec sh -c "$last"', **scripts}.items():
        (folder / name).write_text(f"#!/bin/sh\n{text}\n")
        (folder / name).chmod(0o755)
    return {"PATH": f"{folder}:{os.environ['PATH']}"}


def on_host(folder, environment, read):
    """Return the result of ``read``, and assert that the host's files can be read afterwards."""
    node = NodeDirectory(folder, host=SshHost("localhost"))

    async def run():
        async with node_hosts([node], environment) as hosts:
            files = hosts.files(node)
            await files.settle(lambda: files.kind(folder), Deadline.after(60))
            result = await read(files)
            await hosts.abandon_read(node.place)
            assert await files.settle(lambda: files.kind(folder / "ssh"), Deadline.after(60)) == "file"
            return result

    return asyncio.run(run())


@pytest.mark.parametrize(("bound", "expected"), [(60, [5, 2, 0]), (0, [1, 0, 0])])
def test_progress_moves_a_deadline_up_to_its_bound(bound, expected):
    times = [0]
    deadline = Deadline(5, 5, clock=lambda: times[-1], bound=bound)
    for now, remaining in zip((4, 58, 61), expected, strict=True):
        times.append(now)
        deadline.note_progress()
        assert deadline.remaining == remaining


@pytest.mark.skipif(not hasattr(time, "pthread_getcpuclockid"), reason="needs the CPU time of a thread")
def test_a_slow_thread_goes_on_and_a_blocked_one_does_not():
    assert asyncio.run(run_in_thread(lambda: [time.sleep(0.1) for _ in range(40)], Deadline.when_stalled(STALL)))
    with pytest.raises(TimeoutError):
        asyncio.run(run_in_thread(lambda: threading.Event().wait(30), Deadline.when_stalled(1.5)))


def test_a_slow_round_goes_on(tmp_path):
    async def read(files):
        paths = [tmp_path / str(number) for number in range(8)]
        return await files.settle(lambda: list(map(files.entry, paths)), Deadline.when_stalled(STALL))

    assert on_host(tmp_path, with_programs(tmp_path, ls=f'sleep 0.5; exec {shutil.which("ls")} "$@"'), read)


def test_a_log_file_that_hangs_does_not_cost_the_host(tmp_path):
    async def read(files):
        with pytest.raises(UnreachedError):
            await files.settle(lambda: files.prepare_logs([Path(__file__)], 100), Deadline.when_stalled(STALL))

    on_host(tmp_path, with_programs(tmp_path, tail="sleep 90"), read)


@pytest.mark.parametrize("is_remote", [False, True])
@pytest.mark.parametrize(
    ("script", "seconds", "expected"),
    [
        ("true", 60, Reason.NO_LOG),
        ("sleep 90", 60, Reason.LOG_TIMED_OUT),
        (SLOWLY % ENTRY, 60, "whole"),
        (f"{ENTRY}; sleep 90", 60, "truncated"),
        (f"while {ENTRY}; do sleep 0.1; done", 1, "truncated"),
        (f'yes "$({ENTRY})" | head -n {MAX_ENTRIES}', 60, "truncated"),
        (f'yes "$({ENTRY})" | head -n {MAX_ENTRIES - 1}', 60, "whole"),
        (f"case $* in *--output-fields*) exit 1;; esac; {ENTRY}", 60, "whole"),
    ],
    ids=["empty", "silent", "slow", "stalled", "endless", "full", "almost full", "before systemd 236"],
)
def test_a_journal(tmp_path, is_remote, script, seconds, expected):
    environment = with_programs(tmp_path, journalctl=script)

    async def read(files):
        logs = await collect_journald("symphony", files, str, LogLimits(STALL, seconds), 60, environment, Outputs({}))
        assert files is None or files.lost is None
        return logs

    logs = on_host(tmp_path, environment, read) if is_remote else asyncio.run(read(None))
    if isinstance(logs, Seen):
        assert expected == ("truncated" if logs.value[0].truncated else "whole")
    else:
        assert logs.reason is expected


def test_the_log_of_a_container(tmp_path):
    def read(script):
        environment = with_programs(tmp_path, docker=script)
        deadline = Deadline.when_stalled(STALL)
        return asyncio.run(collect_output(docker_host("node1"), str, deadline, environment, Outputs({})))

    assert isinstance(read(SLOWLY % "echo '[1] 2026/09/21 14:13:20.000000 [INF] Server is ready' >&2"), Seen)
    assert read("sleep 90").reason is Reason.LOG_TIMED_OUT
    flood = "yes '[1] 2026/09/21 14:13:20.000000 [INF] Server is ready' | head -n %d"
    assert read(flood % 50_000).value[0].truncated
    assert not read(flood % 1_000).value[0].truncated
