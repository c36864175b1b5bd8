"""Files that earlier versions wrote are still read, with their meaning. Bundles are in bundles/test_released.py."""

from __future__ import annotations

import json
import shutil
import tomllib
from datetime import date
from pathlib import Path

import msgspec
import pytest
from msgspec.structs import replace

from symphony_doctor.changes.join import record as join_record
from symphony_doctor.changes.repairs.history import history
from symphony_doctor.changes.repairs.saved_report import read_saved
from symphony_doctor.changes.session import journal
from symphony_doctor.cli.baseline import read_report
from symphony_doctor.diagnosis.engine.load import load_actions
from symphony_doctor.diagnosis.engine.mute import mute
from symphony_doctor.diagnosis.engine.providers import BUILT_IN_ACTIONS
from symphony_doctor.formats.inventory import read_inventory
from symphony_doctor.lab.state import load_state
from symphony_doctor.model.finding import Severity
from symphony_doctor.model.judging import Mute
from symphony_doctor.model.report import Report
from symphony_doctor.output.reports.baseline import narrow_to_baseline_changes
from symphony_doctor.output.reports.comparison import compare
from symphony_doctor.output.reports.json_v1 import SCHEMA, convert, to_json
from symphony_doctor.testing import installed_checks
from tests.surface import RELEASED, report_of

CLUSTERS = RELEASED / "clusters"


def lost(stored: object, read: object, path: str = "") -> list[str]:
    """Return the values of a stored document that are not in what was read from it."""
    if isinstance(stored, dict) and isinstance(read, dict):
        return [each for key, value in stored.items() for each in lost(value, read.get(key), f"{path}.{key}")]
    if isinstance(stored, list) and isinstance(read, list | tuple) and len(stored) == len(read):
        return [each for pair in zip(stored, read, strict=True) for each in lost(*pair, f"{path}[]")]
    return [] if stored == read else [path]


@pytest.mark.parametrize(
    ("name", "version"),
    [("report", int(SCHEMA.rpartition("v")[2])), ("journal", journal.VERSION), ("join", join_record.VERSION)],
)
def test_there_is_a_sample_of_each_version(name: str, version: int) -> None:
    assert {each.stem for each in RELEASED.glob(f"{name}-*")} == {f"{name}-{at}" for at in range(1, version + 1)}


def test_a_report() -> None:
    path = RELEASED / "report-1.json"
    assert lost(json.loads(path.read_text()), msgspec.to_builtins(read_report(path))) == []
    assert [each.code for each in read_saved(path).findings] == ["AC001", "CF008", "JS001"]


def test_a_journal_is_read_continued_and_can_be_undone(tmp_path: Path) -> None:
    stored = journal.Journal(tmp_path, lambda _: ())
    shutil.copy(RELEASED / "journal-1.jsonl", stored.path)
    lines = [json.loads(each) for each in stored.path.read_text().splitlines()]
    assert lost(lines, msgspec.to_builtins(stored.entries())) == []
    stored.append(replace(stored.entries()[-1], phase=journal.UNDONE))
    steps = {each.last.action: each.can_be_undone for each in history(stored.entries())}
    assert steps == {"account.push": True, "config.set": True, "stream.set-replicas": False}
    actions = load_actions([BUILT_IN_ACTIONS]).actions
    assert all(actions[name].undo is not None for name in steps)


@pytest.mark.parametrize("version", range(1, join_record.VERSION + 1))
def test_a_join_record(tmp_path: Path, version: int) -> None:
    stored = json.loads((RELEASED / f"join-{version}.json").read_text())
    file = join_record.RecordFile(tmp_path, stored["places"][0])
    file.folder.mkdir()
    shutil.copy(RELEASED / f"join-{version}.json", file.path)
    record = file.load()
    assert record is not None
    assert record.version == version
    # version 2 has no use for these, and has a list of replaced members
    changed = {".alone", ".replaced", ".streams[].group", ".streams[].sourced", ".streams[].current"}
    assert set(lost(stored, msgspec.to_builtins(record))) == (changed if version == 1 else set())
    assert record.replaced == ()


@pytest.mark.parametrize("name", ["inventory.toml", "inventory-of-init.toml"])
def test_an_inventory(name: str) -> None:
    file = read_inventory((RELEASED / name).read_bytes(), name)
    assert list(file.inventory.nodes or ()) == ["node1", "node2", "node3"]
    assert lost(tomllib.loads((RELEASED / name).read_text()), msgspec.to_builtins(file.inventory)) == []


def test_the_state_of_a_lab() -> None:
    stored = json.loads((RELEASED / "lab.json").read_text())
    assert lost(stored, msgspec.to_builtins(load_state(RELEASED))) == []


@pytest.mark.parametrize("name", sorted(each.stem for each in CLUSTERS.glob("*.json")))
def test_a_baseline_of_a_release_matches_the_same_faults(name: str) -> None:
    before = read_report(CLUSTERS / f"{name}.json")
    now = report_of(CLUSTERS / f"{name}.tar.gz")
    found = compare(before, convert(now))
    assert (found.gone, found.changed, found.unknown) == ((), (), ())
    assert {each.code for each in narrow_to_baseline_changes(now, before).findings}.isdisjoint(
        each.code for each in before.findings
    )


@pytest.fixture(scope="module")
def isolated() -> Report:
    """Return the report of a cluster in which node2 has no route: 0.1.0 reported each of its two routes."""
    return report_of(CLUSTERS / "isolated-node.tar.gz")


def test_saved_reports_of_two_releases_are_compared(isolated: Report, tmp_path: Path) -> None:
    (tmp_path / "now.json").write_text(to_json(isolated))
    found = compare(read_report(CLUSTERS / "isolated-node.json"), read_report(tmp_path / "now.json"))
    assert [each.subject.name for each in found.still if each.code == "RT006"] == ["node2"]


def test_an_isolated_node_is_new_where_one_route_was_missing_before(isolated: Report) -> None:
    before = read_report(CLUSTERS / "isolated-node.json")
    before = replace(before, findings=[each for each in before.findings if each.subject.name != "node1 <-> node2"])
    assert "RT006" in [each.code for each in narrow_to_baseline_changes(isolated, before).findings]


def route(name: str, until: date = date.max, severity: Severity = Severity.CRITICAL) -> Mute:
    return Mute("RT006", name, "known", until, severity, None, name)


@pytest.mark.parametrize(
    ("mutes", "is_muted"),
    [
        ((route("node2"),), True),
        ((route("node1 <-> node2"), route("node2 <-> node3")), True),
        ((route("* <-> *"),), True),
        ((route("node1 <-> node2"),), False),
        ((route("node1 <-> node2"), route("node2 <-> node3", until=date(2020, 1, 1))), False),
        ((route("node1 <-> node2"), route("node2 <-> node3", severity=Severity.INFO)), False),
    ],
)
def test_mutes_of_all_its_routes_mute_an_isolated_node(
    isolated: Report, mutes: tuple[Mute, ...], *, is_muted: bool
) -> None:
    report = mute(isolated, installed_checks(), mutes)
    assert ("RT006" in [each.code for each in report.muted]) is is_muted
    assert {each.state == "active" for each in report.mutes} == {is_muted}
