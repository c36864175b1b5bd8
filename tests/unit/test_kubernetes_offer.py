"""The offer of ``--kubernetes`` on a machine without a node."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.program import call


@pytest.fixture(autouse=True)
def _without_node(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setenv("KUBECONFIG", str(tmp_path / "kubeconfig"))
    monkeypatch.setattr("symphony_doctor.cli.request.discover", lambda *_, **__: ())


@pytest.mark.parametrize("command", ["run", "fix", "ok-to-stop symphony-2", "why 10039"])
def test_with_kubectl_the_typed_command_is_offered_and_kubectl_is_not_run(command: str, tmp_path: Path) -> None:
    kubectl = tmp_path / "kubectl"
    kubectl.write_text(f"#!/bin/sh\n: > {tmp_path}/was-run\n")
    kubectl.chmod(0o755)
    done = call(*command.split(), "--no-inventory")
    assert done.returncode == 2
    assert done.stderr.splitlines()[-2].endswith(f" {command} --no-inventory --kubernetes")
    assert not (tmp_path / "was-run").exists()


def test_a_pasted_error_is_not_repeated_in_the_offer(tmp_path: Path) -> None:
    (tmp_path / "kubectl").touch(mode=0o755)
    done = call("why", "nats: timeout for a-secret", "--no-inventory")
    assert "add --kubernetes" in done.stderr
    assert "a-secret" not in done.stderr


def test_without_kubectl_nothing_is_offered() -> None:
    done = call("run", "--no-inventory")
    assert done.returncode == 2
    assert "--kubernetes" not in done.stderr
