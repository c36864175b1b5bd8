"""What is said where nothing came of a run."""

from __future__ import annotations

import pytest

from symphony_doctor.cli.exit_status import report_failure
from symphony_doctor.cli.main import run


def test_a_line_that_nobody_would_read_to_its_end_is_cut(capsys: pytest.CaptureFixture[str]) -> None:
    assert report_failure(f"--creds: {'x' * 70_000} does not exist\nand more", 2, ["run"]) == 2
    first, second = capsys.readouterr().err.splitlines()
    assert first.startswith("symphony-doctor: --creds: xxx")
    assert first.endswith("x…")
    assert len(first) < 2100
    assert second == "and more"


@pytest.mark.parametrize("option", ["--server", "--no-such-option"])
def test_a_message_repeats_no_password(option: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["run", f"{option}=nats://app:hunter22@host:4222", "--offline"]) == 2
    assert report_failure("cannot read nats://app:hunter22@host:4222", 2, ["run"]) == 2
    output = capsys.readouterr().err
    assert "hunter22" not in output
    assert "cannot read nats://app:***@host:4222" in output


@pytest.mark.parametrize("option", ["--format nagios", "--format=nagios", "-o nagios", "-onagios", "-vo nagios"])
def test_nagios_gets_unknown_however_its_format_is_selected(option, tmp_path, capsys):
    assert run(["run", "--offline", "--node", str(tmp_path / "absent"), *option.split()]) == 3
    assert "UNKNOWN" in capsys.readouterr().out


def test_a_file_named_nagios_does_not_select_the_format():
    assert report_failure("failed", 2, ["run", "--output", "nagios", "--node", "x-onagios"]) == 2
