"""`timeline` on recorded logs of real servers, and on written ones for what is hard to record."""

from __future__ import annotations

import gzip
import json
import os
import re
import shutil
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from tests.measure.outages.plan import NODES
from tests.measure.outages.score import score, timeline_of
from tests.support.program import call

RECORDED = Path(__file__).parents[2] / "fixtures" / "outages"
NIGHT = datetime(2026, 1, 2, 2, 0, tzinfo=UTC)
PERIOD = ("--since", "2026-01-02T01:00", "--until", "2026-01-02T04:00")

START = ("Starting nats-server", "Server is ready")
STOP = "Initiating Shutdown..."
STALLED = "JetStream cluster stream 'A > S' has NO quorum, stalled"
LEADERLESS = "JetStream cluster no metadata leader"
ELECTED = "JetStream cluster new stream leader for 'A > S'"


def closed(node: str) -> str:
    return f"10.0.0.{node[-1]}:6222 - rid:7 - Router connection closed: Client Closed - Remote: {node}"


def opened(node: str) -> str:
    return f"10.0.0.{node[-1]}:6222 - rid:8 - Route connection created"


def lines(*entries: tuple) -> str:
    """Return a log; each entry is the seconds after 02:00 and one or more messages."""
    return "".join(
        f"[7] {NIGHT + timedelta(seconds=at):%Y/%m/%d %H:%M:%S.%f} [INF] {message}\n"
        for at, *messages in entries
        for message in messages
    )


def nodes(folder: Path, **logs: list[tuple]) -> list[str]:
    """Write three nodes whose logs cover the whole period, and return the options for them."""
    for name in NODES:
        (folder / name).mkdir()
        (folder / name / "nats.config").write_text(f"server_name: {name}\nlogfile: nats.log\nlogtime_utc: true\n")
        entries = [(-7200, *START), *logs.get(name, ()), (9000, "Symphony is idle")]
        (folder / name / "nats.log").write_text(lines(*entries))
    return [*(word for name in NODES for word in ("--node", str(folder / name))), "--offline", "--journal", str(folder)]


def document(options: list[str]) -> dict:
    done = call("timeline", *options, *PERIOD, "--json")
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


def story(options: list[str]) -> list[tuple[str, str]]:
    return [(each["begin"][11:19], each["summary"]) for each in document(options)["episodes"]]


@pytest.mark.parametrize("seed", ["103", "105", "110"])
def test_recorded_outages_are_found_with_their_times_and_causes(seed: str) -> None:
    found = score(RECORDED / seed)
    assert found.outages >= 2
    assert (found.missed, found.inexact, found.invented, found.wrong_causes) == ([], [], [], [])


@pytest.mark.parametrize("seconds", [-5.5 * 3600, 40, 9 * 3600 - 25])
def test_a_log_in_another_zone_or_with_a_wrong_clock_is_aligned(tmp_path: Path, seconds: float) -> None:
    def shifted(found: re.Match[str]) -> str:
        at = datetime.fromisoformat(found[0].replace("/", "-")) + timedelta(seconds=seconds)
        return f"{at:%Y/%m/%d %H:%M:%S}"

    folder = shutil.copytree(RECORDED / "103", tmp_path / "103")
    log = folder / "node3" / "nats.log"
    log.write_text(re.sub(r"\d{4}/\d\d/\d\d \d\d:\d\d:\d\d", shifted, log.read_text()))
    found = timeline_of(folder)
    right = timeline_of(RECORDED / "103")
    assert found["nodes"][2]["corrected_seconds"] == pytest.approx(-seconds, abs=0.2)
    assert [each["summary"] for each in found["episodes"]] == [each["summary"] for each in right["episodes"]]


def test_nodes_that_return_and_log_the_same_leader_shift_no_clock(tmp_path: Path) -> None:
    leader = "JetStream cluster new metadata leader: node3/c"
    logs = {
        name: [entry for at in times for entry in ((at, STOP), (at + 5, *START, leader))]
        for name, times in (("node1", (0, 900, 1800)), ("node2", (50, 950, 1850)))
    }
    assert [each["corrected_seconds"] for each in document(nodes(tmp_path, **logs))["nodes"]] == [0, 0, 0]


def test_a_kill_has_the_time_at_which_peers_noticed_it(tmp_path: Path) -> None:
    options = nodes(
        tmp_path,
        node1=[(847, closed("node2")), (850, closed("node3")), (915, opened("node2"), ELECTED)],
        node2=[(915, *START)],
        node3=[(847, closed("node2")), (850, STOP), (930, *START)],
    )
    assert story(options) == [("02:14:07", "node2 was killed; no writes for 65 s")]


@pytest.mark.parametrize(
    ("line", "words"),
    [
        (
            "systemd[1]: symphony.service: A process of this unit has been killed by the OOM killer.",
            "for lack of memory",
        ),
        ("kernel: Out of memory: Killed process 7 (symphony) total-vm:1kB, anon-rss:1kB", "for lack of memory"),
        ("kernel: Out of memory: Killed process 9 (postgres) total-vm:1kB, anon-rss:1kB", "was killed; no outage"),
        ("symphony[7]: panic: nil map", "crashed: panic: nil map"),
        ("systemd[1]: symphony.service: Main process exited, code=exited, status=2/INVALIDARGUMENT", "exit status 2"),
        ("systemd[1]: Stopping symphony.service - Symphony...", "was stopped"),
    ],
)
def test_the_journal_tells_why_a_server_ended(tmp_path: Path, line: str, words: str) -> None:
    options = nodes(tmp_path, node1=[(847, closed("node2"))], node2=[(900, *START)])
    (tmp_path / "journal.txt").write_text(f"2026-01-02T03:14:07+0100 node2 {line}\n")
    ((begin, summary),) = story([*options, "--log", f"node2={tmp_path / 'journal.txt'}"])
    assert (begin, summary.startswith("node2 "), words in summary) == ("02:14:07", True, True)


def test_a_fatal_line_that_the_server_outlives_is_no_crash(tmp_path: Path) -> None:
    entries = [(0, "level=fatal msg=extension"), (600, ELECTED), (900, STOP), (910, *START)]
    assert story(nodes(tmp_path, node2=entries)) == [("02:15:00", "node2 was stopped; no outage")]


def test_a_rolling_restart_is_not_an_outage(tmp_path: Path) -> None:
    logs = {name: [(60 * at, STOP), (60 * at + 20, *START)] for at, name in enumerate(NODES)}
    options = nodes(tmp_path, **logs)
    assert story(options) == [("02:00:00", "Rolling restart of node1, node2, node3; no outage")]
    assert call("timeline", *options, *PERIOD).stdout.endswith("No outage and no unplanned stop.\n")


def test_each_absence_of_a_node_is_an_episode(tmp_path: Path) -> None:
    absences = [entry for at in range(0, 1200, 300) for entry in ((at, STOP), (at + 30, *START))]
    assert [begin for begin, _ in story(nodes(tmp_path, node2=absences))] == [f"02:{at:02}:00" for at in (0, 5, 10, 15)]


def test_one_log_alone_does_not_tell_who_was_cut_off(tmp_path: Path) -> None:
    leader = "JetStream cluster new metadata leader: node2/c"
    options = nodes(tmp_path, node1=[(11, STALLED, LEADERLESS), (35, STALLED), (60, leader)])
    assert story(options) == [("02:00:00", "node1 lost the quorum while a majority kept it; no outage")]
    for name in ("node2", "node3"):
        (tmp_path / name / "nats.log").unlink()
    assert story(options) == [("02:00:00", "node1 lost the quorum; no writes through node1 for 60 s")]
    assert [bool(each["reason"]) for each in document(options)["nodes"]] == [False, True, True]


def sentences(options: list[str]) -> list[str]:
    (episode,) = document(options)["episodes"]
    return [event["text"] for event in episode["events"]]


def test_one_lost_route_is_not_told_as_a_partition_nor_a_new_leader_as_its_end(tmp_path: Path) -> None:
    leader = "JetStream cluster new metadata leader: node1/c"
    options = nodes(
        tmp_path,
        node2=[(-1, closed("node3"))],
        node3=[(-1, closed("node2")), (11, STALLED, LEADERLESS), (30, leader)],
    )
    assert sentences(options) == [
        "node3 lost the quorum while a majority kept it",
        "node3 lost its route to node2",
        "node3 no longer reported a lost quorum",
        "node1 became the meta leader",
    ]


def test_a_node_without_a_log_is_only_known_to_have_lost_the_route_to_its_witness(tmp_path: Path) -> None:
    options = nodes(tmp_path, node2=[(0, closed("node3")), (70, opened("node3"))])
    (tmp_path / "node3" / "nats.log").unlink()
    assert sentences(options) == ["node3 stopped, or lost its route to node2", "node3 had a route to node2 again"]


def test_peers_tell_of_a_node_without_a_log(tmp_path: Path) -> None:
    routes = [(0, closed("node2")), (5, closed("node3")), (70, opened("node3"), ELECTED), (80, opened("node2"))]
    options = nodes(tmp_path, node1=routes)
    for name in ("node2", "node3"):
        (tmp_path / name / "nats.log").unlink()
    assert story(options) == [("02:00:00", "node2 stopped, or lost its route to node1; no writes for 65 s")]


def test_new_streams_and_a_handover_are_no_outage(tmp_path: Path) -> None:
    created = [(at, f"JetStream cluster new stream leader for 'A > NEW{at}'") for at in range(1, 30)]
    options = nodes(tmp_path, node1=[(0.1, ELECTED), *created], node2=[(-99, ELECTED), (0, STOP), (40, *START)])
    assert story(options) == [("02:00:00", "node2 was stopped; no outage")]


def test_what_a_tenant_writes_into_a_log_is_no_event(tmp_path: Path) -> None:
    quoted = f'10.0.0.9:1 - cid:5 - "v1:go:{STOP}" - Publish Violation - Subject "{START[0]}"'
    options = nodes(tmp_path, node2=[(0, quoted), (1, f'[TRC] <<- MSG_PAYLOAD: ["{STOP}"]')])
    assert story(options) == []


def test_a_full_disk_and_a_repair_come_before_the_stop(tmp_path: Path) -> None:
    full = "JetStream failed to store a msg on stream 'A > S': write /s/1.blk: no space left on device"
    orphan = "Detected orphaned stream 'A > \x1b[31mOLD', will cleanup"
    options = nodes(tmp_path, node2=[(0, full), (1, full), (30, STOP), (40, *START), (900, orphan)])
    entry = {"step": "a-1", "action": "a", "title": "Restart node2", "where": "", "finding": "", "parameters": {}}
    entries = (
        {**entry, "at": "2026-01-02T02:00:29Z", "phase": "began", "cluster": ": node1, node2, node3"},
        {**entry, "at": "2026-01-02T02:30:00Z", "phase": "began", "cluster": "other: node1", "step": "b-1"},
        {**entry, "at": "2026-01-02T02:40:00Z", "phase": "planned", "cluster": ": node1", "step": "c-1"},
    )
    (tmp_path / "journal.jsonl").write_text("".join(f"{json.dumps(each)}\n" for each in entries))
    episodes = document(options)["episodes"]
    kinds = [[event["kind"] for event in each["events"]] for each in episodes]
    assert kinds == [["disk-full", "repair", "stopped", "started"], ["stream-deleted"]]
    assert "\x1b" not in call("timeline", *options, *PERIOD).stdout


def test_rotated_logs_are_read_and_the_rest_is_called_missing(tmp_path: Path) -> None:
    options = nodes(tmp_path)
    (tmp_path / "node1" / "nats.log.2.gz").write_bytes(gzip.compress(lines((-1800, *START), (0, STOP)).encode()))
    (tmp_path / "node1" / "nats.log.1").write_text(lines((30, *START)))
    (tmp_path / "node1" / "nats.log").write_text(lines((3600, "Reloaded server configuration")))
    found = document(options)
    assert [each["first"]["kind"] for each in found["episodes"]] == ["started", "stopped", "reloaded"]
    gaps = [(each["begin"][11:16], each["end"][11:16]) for each in found["nodes"][0]["no_log"]]
    assert gaps == [("01:00", "01:30"), ("03:00", "04:00")]
    assert call("timeline", *options, *PERIOD).stdout.endswith("in the logs that were read.\n")


def test_files_that_end_before_the_period_are_not_read(tmp_path: Path) -> None:
    options = nodes(tmp_path)
    old = tmp_path / "node1" / "nats.log.1"
    older = tmp_path / "node1" / "nats.log.2"
    old.write_text(lines((-9000, "Symphony is idle")))
    os.utime(old, (NIGHT.timestamp() - 9000,) * 2)
    older.write_text(lines((0, "Reloaded server configuration")))
    assert story(options) == []


def test_the_screen_fits_and_ends_with_the_worst_episode(tmp_path: Path) -> None:
    options = nodes(tmp_path, node2=[(0, STOP), (65, *START)], node3=[(0, STOP), (70, *START)])
    screen = call("timeline", *options, *PERIOD).stdout.splitlines()
    assert max(map(len, screen)) <= 80
    assert screen[-1] == "02:00:00  node2 was stopped; no writes for 65 s"
    bars = dict(line.split() for line in screen if re.fullmatch(r"\w+ +[=X!.]+", line))
    assert {name: bar.find("X") for name, bar in bars.items()} == {"node1": -1, "node2": 23, "node3": 23, "writes": 23}


def test_without_any_log_the_result_is_unknown(tmp_path: Path) -> None:
    (tmp_path / "nats.config").write_text("server_name: node1\n")
    done = call("timeline", "--node", tmp_path, "--offline")
    assert (done.returncode, done.stdout.splitlines()[-1]) == (3, "No log covers this period.")


@pytest.mark.parametrize(
    ("period", "words"),
    [(("--since", "soon"), "is not a valid time"), (("--since", "2026-01-03", "--until", "2026-01-02"), "before")],
)
def test_a_wrong_period_is_refused(tmp_path: Path, period: tuple[str, ...], words: str) -> None:
    done = call("timeline", *nodes(tmp_path), *period)
    assert (done.returncode, words in done.stderr) == (2, True)


@pytest.mark.quick_cases(1)
@pytest.mark.parametrize(
    ("entries", "absent"),
    [
        ([(847, closed("node2"))], ["node2"]),
        ([(847, closed("node2")), (900, ELECTED)], ["node2"]),
        ([(847, closed("node2")), (900, opened("node2"))], []),
        ([(847, STOP, closed("node2"))], ["node1"]),
        ([(847, closed("node2")), (860, STOP), (870, *START, opened("node2"))], []),
        ([(8000, closed("node2")), (8100, ELECTED)], []),
    ],
)
def test_one_log_tells_who_has_not_returned(tmp_path: Path, entries: list[tuple], absent: list[str]) -> None:
    options = nodes(tmp_path)
    (tmp_path / "node1" / "nats.log").write_text(lines((-7200, *START), *entries))
    for name in NODES[1:]:
        (tmp_path / name / "nats.log").unlink()
    assert ("No outage" in call("timeline", *options, *PERIOD).stdout) == (not absent)
    assert [each["name"] for each in document(options)["nodes"] if each["is_absent"]] == absent


@pytest.mark.parametrize("what", ["resources", "File resources", "space"])
def test_jetstream_that_was_disabled_is_absent_until_the_restart(tmp_path: Path, what: str) -> None:
    log = [(60, f"JetStream out of {what}, will be DISABLED"), (118, STOP), (120, *START)]
    words = "node2 disabled JetStream for lack of space; no writes for 60 s"
    assert story(nodes(tmp_path, node2=log, node3=log)) == [("02:01:00", words)]


def test_jetstream_that_stays_disabled_is_still_absent(tmp_path: Path) -> None:
    options = nodes(tmp_path, node2=[(60, "JetStream out of resources, will be DISABLED")])
    assert call("timeline", *options, *PERIOD).stdout.endswith("Still absent: node2.\n")


def test_suppressed_messages_are_a_gap(tmp_path: Path) -> None:
    options = nodes(tmp_path, node2=[(60, "the last line"), (105, "Suppressed 900 messages from symphony.service")])
    assert [len(each["no_log"]) for each in document(options)["nodes"]] == [0, 1, 0]
    screen = " ".join(call("timeline", *options, *PERIOD).stdout.split())
    assert "No log of node2: for 45 s from 2026-01-02 02:01:00 (journald suppressed lines)" in screen
    assert screen.endswith("in the logs that were read.")


def test_suppressed_messages_of_another_unit_are_not_a_gap(tmp_path: Path) -> None:
    options = nodes(tmp_path, node2=[(105, "Suppressed 900 messages from nginx.service")])
    assert [each["no_log"] for each in document(options)["nodes"]] == [[], [], []]
