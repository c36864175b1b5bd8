"""The Python of the executable file is built for old systems: it has no pidfd_open and no memfd_create."""

from __future__ import annotations

import signal
from pathlib import Path

import pytest

from symphony_doctor.formats.proxies.nginx_tree import parse_tree
from symphony_doctor.lab import processes


@pytest.fixture(autouse=True)
def _older_build(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("os.pidfd_open", "os.memfd_create", "signal.pidfd_send_signal"):
        monkeypatch.delattr(name, raising=False)


def test_a_process_is_killed_but_not_another_with_its_number(tmp_path: Path) -> None:
    process = processes.start(("sleep", "600"), directory=tmp_path, output=tmp_path / "output", detached=False)

    assert not processes.LabProcess(process.pid, process.started - 1, process.command).send(signal.SIGKILL)
    assert process.alive
    processes.kill([process])
    assert not process.alive


def test_the_configuration_of_nginx_is_parsed() -> None:
    assert [each.name for each in parse_tree(b"events {}", "nginx.conf", lambda _: ())] == ["events"]
