"""The effect of a command of the service manager is checked."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from symphony_doctor.changes.nodes import services
from symphony_doctor.changes.nodes.shell import NodeFailed, NodeShell
from symphony_doctor.sources.node.directory import NodeDirectory


def disable(folder: Path, state: str) -> str:
    """Disable a unit with a systemctl that accepts every command, and reports ``state``."""
    (folder / "systemctl").write_text(f"#!/bin/sh\necho UnitFileState={state}\n")
    (folder / "systemctl").chmod(0o755)
    shell = NodeShell(
        "node1", NodeDirectory(folder), {"PATH": f"{folder}:/usr/bin:/bin"}, "systemctl {action} symphony"
    )
    return asyncio.run(services.disable(shell))


def test_the_result_of_disabling_is_the_state_that_systemd_reports(tmp_path: Path) -> None:
    assert disable(tmp_path, "masked") == "its service is disabled and masked"
    assert disable(tmp_path, "disabled") == "its service is disabled"
    assert "does not report its state" in disable(tmp_path, "")
    with pytest.raises(NodeFailed, match="still enabled"):
        disable(tmp_path, "enabled-runtime")
