"""Captures of `run --watch`: when one is written, which are kept, and that the disk stays usable."""

from __future__ import annotations

import asyncio
import json
import shutil
from pathlib import Path
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from symphony_doctor.model.report import Report
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.sources.request import Request
from symphony_doctor.workflows.capture import Capturer
from symphony_doctor.workflows.diagnose import new_secrets
from tests.support.program import call
from tests.unit.reports import builder

HEALTHY = builder.report()
BROKEN = builder.report(builder.account_missing())


def capturer(folder: Path, keep: int = 10) -> Capturer:
    (folder / "nats.config").write_text("server_name: node1\n")
    return Capturer(folder / "out", keep, Request((NodeDirectory(folder),), network=False), new_secrets())


def watch(one: Capturer, *reports: tuple[float, Report]) -> list[str]:
    return [asyncio.run(one.consider(replace(each, generated_at=at))).partition(" ")[0] for at, each in reports]


def test_a_cause_is_captured_once_with_the_last_healthy_report(tmp_path: Path) -> None:
    reports = ((0, HEALTHY), (5, HEALTHY), (10, BROKEN), (900, BROKEN), (905, HEALTHY), (910, BROKEN))
    assert watch(capturer(tmp_path), *reports) == ["", "", "Captured", "", "", ""]
    (folder,) = (tmp_path / "out").iterdir()
    assert folder.name == "capture-19700101T000010Z-AC001"
    assert json.loads((folder / "last-healthy.json").read_text())["generated_at"].startswith("1970-01-01T00:00:05")
    assert call("bundle", "verify", folder / "bundle.tar.gz").returncode == 0


@pytest.mark.parametrize("keep", [1, 2])
def test_only_the_newest_are_kept_and_other_files_stay(tmp_path: Path, keep: int) -> None:
    one = capturer(tmp_path, keep)
    watch(one, (0, BROKEN))
    (notes := tmp_path / "out" / "capture-19700101T000000Z-AC001" / "notes.txt").touch()
    watch(one, *((hour * 3600 + at, each) for hour in (1, 2, 3) for at, each in ((0, HEALTHY), (5, BROKEN))))
    kept = sorted(each.parent.name[17:19] for each in (tmp_path / "out").glob("*/bundle.tar.gz"))
    assert (kept, notes.exists(), len([*(tmp_path / "out").iterdir()])) == (["02", "03"][-keep:], True, keep + 1)


@pytest.mark.parametrize("free", [4 << 20, (5 << 20) + 1000])
def test_a_disk_that_is_nearly_full_gets_nothing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, free: int) -> None:
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(total=100 << 20, free=free))
    assert watch(capturer(tmp_path), (0, BROKEN)) == ["Not"]
    assert not [*(tmp_path / "out").iterdir()]


@pytest.mark.parametrize("options", [("--capture", "out"), ("--watch", "--keep", "2")])
def test_options_that_need_another_are_refused(tmp_path: Path, options: tuple[str, ...]) -> None:
    (tmp_path / "nats.config").touch()
    done = call("run", "--node", tmp_path, "--offline", *options)
    assert (done.returncode, "works only with" in done.stderr) == (2, True)
