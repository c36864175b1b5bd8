"""Settings that nats.config takes from the environment of its server, as charts and Compose files do."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import pytest

from symphony_doctor.lab.cluster import Lab
from symphony_doctor.lab.faults import common
from tests.support.diagnosing import Doctor

pytestmark = pytest.mark.cluster


def test_a_variable_belongs_to_the_server_of_its_node(
    start: Callable[..., Lab], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The doctor's own environment says nothing of a node: it would give all nodes one name."""
    lab = start(nodes=3)
    for name in common.names(lab):
        common.edit_nats_config(lab, name, f"server_name: {name}\n", "server_name: $POD_NAME\n")
        monkeypatch.setenv("POD_NAME", name)
        asyncio.run(lab.restart_node(name))
    asyncio.run(lab.wait_healthy())
    doctor = Doctor(lab)
    monkeypatch.delenv("POD_NAME")
    for exported in (False, True):
        if exported:
            monkeypatch.setenv("POD_NAME", "node1")
        for mode in ("both", "files"):
            _, report = doctor.run(mode, "--wait", "30s")
            assert [each["code"] for each in report["findings"]] == [], (mode, exported)
            passed = {each["code"] for each in report["checks"] if each["status"] == "passed"}
            assert passed >= {"CF001", "CF008", "ID001", "RT001", "RT002", "JS002"}, (mode, exported)
