"""The times and durations of options: what people type, and what the doctor has printed."""

from __future__ import annotations

import json
import re
import time
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from symphony_doctor.cli.time_options import join_pasted_times
from symphony_doctor.formats.times import TimeError, read_duration, read_time
from symphony_doctor.output.reports import FORMATS
from symphony_doctor.output.reports._words import ago, duration
from tests.support.made_backups import saved_stream, write_backup
from tests.support.program import call
from tests.surface import RELEASED, report_of

BUNDLE = RELEASED / "clusters" / "isolated-node.tar.gz"
PRINTED_TIME = re.compile(
    r"\d{4}-\d\d-\d\d(?:[ T]\d\d:\d\d(?::\d\d(?:\.\d+)?)?(?:Z|\+00:00| UTC)?)?"
    r"|\d{8}T\d{6}Z[-.\w]*|\b\d\d:\d\d(?::\d\d)?\b(?: UTC)?|\b1\.\d+e\+09"
)


def unix(text: str) -> float:
    return datetime.fromisoformat(text).replace(tzinfo=UTC).timestamp()


NOW = unix("2026-12-31 08:00:00")


@pytest.fixture(autouse=True)
def in_central_europe() -> Iterator[None]:
    """A zone other than UTC shows every time that is printed or read as a local one."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", "CET-1CEST,M3.5.0,M10.5.0/3")
        time.tzset()
        yield
    time.tzset()


@pytest.mark.parametrize(
    ("text", "meant"),
    [
        ("2026-12-30 14:12 UTC", "2026-12-30 14:12"),
        ("2026-12-30 14:12", "2026-12-30 14:12"),
        ("2026-12-30T14", "2026-12-30 14:00"),
        ('"2026-12-30T14:12:07.250000000Z",', "2026-12-30 14:12:07.25"),
        ("2026-12-30T14:12+01:00", "2026-12-30 13:12"),
        ("2026-12-30 14:12:00 -0530", "2026-12-30 19:42"),
        ("2026-12-30 14:12:00 +0100 CET", "2026-12-30 13:12"),
        ("Wed 2026-12-30 14:12:00 CET", "2026-12-30 13:12"),
        ("2026-07-01 14:12 CEST", "2026-07-01 12:12"),
        ("2026-12-30\u00a014:12 utc.", "2026-12-30 14:12"),
        ("2026-12-30", "2026-12-30"),
        ("20261230", "2026-12-30"),
        ("202612301412", "2026-12-30 14:12"),
        ("20261230T1412", "2026-12-30 14:12"),
        ("20261230T141207Z", "2026-12-30 14:12:07"),
        ("20261230-141207", "2026-12-30 14:12:07"),
        ("/backups/20261230T141207Z-2.incomplete", "2026-12-30 14:12:07"),
        ("symphony-bundle-node1-20261230T141207Z.tar.gz", "2026-12-30 14:12:07"),
        ("nats.config.before-restore-20261230T141207Z", "2026-12-30 14:12:07"),
        ("2026-W53-3", "2026-12-30"),
        ("|12-30", "2026-12-30"),
        ("02-29", "2024-02-29"),
        ("14:08", "2026-12-30 14:08"),
        ("7:59:30", "2026-12-31 07:59:30"),
        ("08:30 local", "2026-12-31 07:30"),
        ("14:08 UTC+2", "2026-12-30 12:08"),
        ("Yesterday", "2026-12-30"),
        ("yesterday local", "2026-12-29 23:00"),
        ("yesterday 02:00", "2026-12-30 02:00"),
        ("today", "2026-12-31"),
        ("now", "2026-12-31 08:00"),
        ("2026/12/30 14:01:02", "2026-12-30 13:01:02"),
        ("2026/07/01 14:01:02.500000", "2026-07-01 12:01:02.5"),
        ("2026/12/30 14:01:02 UTC", "2026-12-30 14:01:02"),
        ("Dec  3 14:01:02", "2026-12-03 13:01:02"),
        ("1798639920", "2026-12-30 14:12"),
        ("1.79863992e+09", "2026-12-30 14:12"),
        ("2 hours ago", "2026-12-31 06:00"),
        ("-2h", "2026-12-31 06:00"),
        ("1h30m", "2026-12-31 06:30"),
        ("3600", "2026-12-31 07:00"),
        ("31536000", "2025-12-31 08:00"),
        (ago(NOW - 9000, NOW), "2026-12-31 05:30"),
        (f"{duration(600)} before this report", "2026-12-31 07:50"),
    ],
)
def test_a_time_has_one_meaning(text: str, meant: str) -> None:
    assert read_time(text, NOW).start == unix(meant)


@pytest.mark.parametrize(
    "text",
    ["", "soon", "0", "20261340", "2026-02-30", "25:00", "01/02/2026", "2:08 PM", "14:08 IST", "1M", "1h30", "9" * 400],
)
def test_what_is_invalid_or_ambiguous_is_refused(text: str) -> None:
    with pytest.raises(TimeError):
        read_time(text, NOW)


@given(st.text("0123456789-/:.+ TZdhms@", max_size=30) | st.text(max_size=10))
def test_any_text_is_refused_or_can_be_printed(text: str) -> None:
    try:
        start = read_time(text, NOW).start
    except TimeError:
        return
    assert datetime.fromtimestamp(start, UTC).timestamp() == pytest.approx(start)


@pytest.mark.parametrize(
    ("text", "seconds"),
    [("90", 90), ("0.5", 0.5), ("500ms", 0.5), ("30min", 1800), ("1 h 5 min 3 s", 3903), ("2 days", 172_800)],
)
def test_durations(text: str, seconds: float) -> None:
    assert read_duration(text) == seconds


def test_a_date_is_not_a_duration() -> None:
    done = call("credentials", "--expires", "20261230")
    assert (done.returncode, "looks like a date" in done.stderr) == (2, True)


def period(*options: str) -> tuple[str, str]:
    done = call("timeline", "--bundle", BUNDLE, "--json", *options)
    assert done.stdout, done.stderr
    document = json.loads(done.stdout)
    return document["since"], document["until"]


@pytest.mark.quick_cases(2)
@pytest.mark.parametrize("format_", sorted(FORMATS.keys() - {"nagios"}))
def test_the_time_of_a_report_means_the_same_instant(format_: str) -> None:
    report = report_of(BUNDLE)
    generated_at = report.generated_at // 60 * 60 + 120
    printed = PRINTED_TIME.findall(FORMATS[format_](replace(report, generated_at=generated_at), verbosity=1))
    assert generated_at in {read_time(text, generated_at).start for text in printed}


def test_the_times_on_the_screen_of_timeline_are_those_of_its_json() -> None:
    document = json.loads(call("timeline", "--bundle", BUNDLE, "--json").stdout)
    screen = call("timeline", "--bundle", BUNDLE).stdout
    begins = {read_time(episode["begin"], NOW).start for episode in document["episodes"]}
    assert begins
    pasted = {unix(period("--since", text)[0]) for text in re.findall(r"(?m)^\d\d:\d\d:\d\d", screen)}
    # the screen cuts the fraction of a second off, and JSON rounds it
    assert all({begin, begin - 1} & pasted for begin in begins)
    since, until = re.findall(r"(\S+ \S+) to (\S+ \S+ UTC)", screen)[0]
    assert period("--since", since, "--until", until) == (
        f"{document['since'][:17]}00Z",
        f"{document['until'][:17]}00Z",
    )


def test_each_printed_time_of_a_backup_selects_it(tmp_path: Path) -> None:
    for hour in ("01", "02", "03"):
        write_backup(tmp_path, f"2020-03-02T{hour}:00:07.5", saved_stream("S", 1))
    folder = tmp_path / "20200302T020007Z"
    outputs = [call("backup", verb, folder, *more).stdout for verb in ("list", "inspect") for more in ([], ["--json"])]
    stream_created = "2019-01-01T00:00:00Z"
    printed = set(PRINTED_TIME.findall("\n".join(outputs))) - {stream_created}
    assert {"20200302T020007Z", "2020-03-02 02:00:07 UTC", "2020-03-02T02:00:07Z"} <= printed
    for text in printed:
        chosen = call("backup", "inspect", "--at", *text.split(), tmp_path, "--json")
        assert json.loads(chosen.stdout)["started_at"].startswith("2020-03-02T02:00:07"), text


def test_the_times_of_the_journal_and_of_a_bundle_are_taken(tmp_path: Path) -> None:
    journal = (RELEASED / "journal-1.jsonl").read_text()
    (tmp_path / "journal.jsonl").write_text(journal)
    printed = PRINTED_TIME.findall(call("fix", "log", "--journal", tmp_path).stdout)
    stored = {unix(json.loads(line)["at"]) for line in journal.splitlines()}
    assert set() < {read_time(text, NOW).start for text in printed} <= stored
    created = PRINTED_TIME.findall(call("bundle", "inspect", BUNDLE).stdout)[0]
    assert read_time(created, NOW).start == unix(created)


@pytest.mark.parametrize(
    ("since", "until", "begin", "end"),
    [
        ("2020-01-02 23:50", "00:10", "2020-01-02T23:50", "2020-01-03T00:10"),
        ("23:50", "2020-01-03 00:10", "2020-01-02T23:50", "2020-01-03T00:10"),
        ("1h30m", "2020-01-03 00:10", "2020-01-02T22:40", "2020-01-03T00:10"),
        ("600", "20200103", "2020-01-02T23:50", "2020-01-03T00:00"),
    ],
)
def test_one_end_of_a_period_completes_the_other(since: str, until: str, begin: str, end: str) -> None:
    assert period("--since", since, "--until", until) == (f"{begin}:00Z", f"{end}:00Z")


def test_an_age_counts_from_now_and_a_duration_from_the_end() -> None:
    assert period("--since", "3 hours ago", "--until", "1h") == period("--since", "2h", "--until", "1h")


@pytest.mark.parametrize(
    ("text", "notice"),
    [("14:08", "is read as UTC"), ("2020/01/02 14:08:00", "is read as local time"), ("2020-01-02 14:08", "")],
)
def test_an_assumed_zone_is_named(text: str, notice: str) -> None:
    stderr = call("timeline", "--bundle", BUNDLE, "--since", text).stderr
    assert (notice in stderr, "Note:" in stderr) == (True, bool(notice))


@pytest.mark.parametrize(
    ("typed", "joined"),
    [
        ("--since 2026-12-30 14:12 UTC --until 2 hours ago -v", "--since|2026-12-30 14:12 UTC|--until|2 hours ago|-v"),
        ("--at=2026-12-30 14:12 dir", "--at=2026-12-30 14:12|dir"),
        ("--at 2026-12-30 20261230T020007Z", "--at|2026-12-30|20261230T020007Z"),
        ("--at 14:12 local", "--at|14:12|local"),
        ("--at 3d node1 --at", "--at|3d|node1|--at"),
        ("-- --at 2 hours", "--|--at|2|hours"),
    ],
)
def test_a_time_needs_no_quotes(typed: str, joined: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "local").mkdir()
    assert join_pasted_times(typed.split()) == joined.split("|")


def test_a_bundle_cannot_begin_in_the_future(tmp_path: Path) -> None:
    (tmp_path / "nats.config").write_text("server_name: node1\n")
    done = call("bundle", "collect", "--node", tmp_path, "--offline", "--since", "2999-01-01 00:00 UTC")
    assert (done.returncode, "is in the future" in done.stderr) == (2, True)
