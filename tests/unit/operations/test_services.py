"""The effect of a command of the service manager is checked."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from symphony_doctor.changes.nodes import services
from symphony_doctor.changes.nodes.processes import Launch
from symphony_doctor.changes.nodes.shell import NodeFailed, NodeShell
from symphony_doctor.sources.node.directory import NodeDirectory


def with_systemctl(folder: Path, script: str) -> NodeShell:
    (folder / "systemctl").write_text(f"#!/bin/sh\n{script}\n")
    (folder / "systemctl").chmod(0o755)
    return NodeShell("node1", NodeDirectory(folder), {"PATH": f"{folder}:/usr/bin:/bin"}, "systemctl {action} symphony")


def disable(folder: Path, state: str) -> str:
    """Disable a unit with a systemctl that accepts every command, and reports ``state``."""
    return asyncio.run(services.disable(with_systemctl(folder, f"echo UnitFileState={state}")))


def test_the_result_of_disabling_is_the_state_that_systemd_reports(tmp_path: Path) -> None:
    assert disable(tmp_path, "masked") == "its service is disabled and masked"
    assert disable(tmp_path, "disabled") == "its service is disabled"
    assert "does not report its state" in disable(tmp_path, "")
    with pytest.raises(NodeFailed, match="still enabled"):
        disable(tmp_path, "enabled-runtime")


@pytest.mark.parametrize(("action", "expected"), [("stop", ["stop"]), ("restart", ["reset-failed", "restart"])])
def test_the_start_limit_is_reset_before_a_start_even_if_that_fails(tmp_path: Path, action: str, expected: list[str]):
    shell = with_systemctl(tmp_path, f'echo $1 >> {tmp_path}/calls; [ "$1" != reset-failed ]')
    asyncio.run(services.control(shell, action))
    assert (tmp_path / "calls").read_text().split() == expected


@pytest.mark.parametrize(("invocation", "expected"), [("former", "UNIT=symphony.service"), ("new", "_ID=new")])
def test_a_start_that_ran_nothing_does_not_quote_the_former_run(tmp_path: Path, invocation: str, expected: str) -> None:
    shell = with_systemctl(tmp_path, f"echo Id=symphony.service; echo InvocationID={invocation}")
    (tmp_path / "journalctl").write_text('#!/bin/sh\necho "$@"\n')
    (tmp_path / "journalctl").chmod(0o755)
    assert asyncio.run(Launch(shell, "", None, "former").last_lines()).strip().endswith(expected)
