"""The retries of a command that changes a cluster, when the files of a node time out."""

from __future__ import annotations

from pathlib import Path

import pytest
from msgspec.structs import replace

from symphony_doctor.cli.discovery import with_peers
from symphony_doctor.model.evidence import NOT_ASKED, Missing, Reason, Seen
from symphony_doctor.sources.discovery import peers
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.sources.observation import NodeFiles
from symphony_doctor.sources.remote.host import SshHost
from symphony_doctor.sources.slow_reads import SlowReads, timeout_in

PLACE = "ssh://node2/opt/symphony"
LATE = Missing.of(Reason.READ_TIMED_OUT, PLACE)


def retries(slow_reads: SlowReads, usual: float = 5, *, has_answered: bool = False) -> list[float]:
    """Return the timeouts that a node gets which never answers in time."""
    found = []
    while slow_reads.extend(PLACE, usual, LATE, has_answered=has_answered):
        found.append(slow_reads.seconds(PLACE, usual))
    return found


def test_a_dead_host_costs_one_retry_in_a_whole_command() -> None:
    told: list[str] = []
    slow_reads = SlowReads(told.append)
    assert (retries(slow_reads), retries(slow_reads), slow_reads.seconds(PLACE, 5)) == ([20], [], 5)
    assert told == [
        f"Could not read {PLACE} within 5 s. Trying again for 20 s",
        f"Gave up after 20 s: {PLACE} could not be read in time",
    ]


@pytest.mark.parametrize(("usual", "expected"), [(5, [20, 60]), (30, [60, 120])])
def test_a_host_that_has_answered_gets_two_retries(usual: float, expected: list[float]) -> None:
    slow_reads = SlowReads(lambda _: None)
    assert retries(slow_reads, usual, has_answered=True) == expected
    assert retries(slow_reads, usual, has_answered=True) == []
    slow_reads.note_success(PLACE)
    assert retries(slow_reads, usual) == expected


def test_the_time_that_helped_stays_for_that_node_only() -> None:
    slow_reads = SlowReads(lambda _: None)
    assert slow_reads.extend(PLACE, 5, LATE)
    slow_reads.note_success(PLACE)
    assert (slow_reads.seconds(PLACE, 5), slow_reads.seconds("/opt/symphony", 5)) == (20, 5)


def test_only_a_timeout_is_a_reason_to_read_again() -> None:
    denied = Missing.of(Reason.REMOTE_PERMISSION_DENIED, PLACE)
    files = NodeFiles(None, PLACE, denied, denied, NOT_ASKED, NOT_ASKED)
    assert timeout_in(files) is None
    assert timeout_in(replace(files, log=LATE)) is None
    assert timeout_in(replace(files, account_files=Seen((), PLACE, lacking=LATE))) == LATE


def test_the_search_for_the_directory_of_a_slow_host_is_repeated(monkeypatch: pytest.MonkeyPatch) -> None:
    guessed = NodeDirectory(Path("/opt/symphony"), host=SshHost("node2"), failure=LATE)
    real = NodeDirectory(Path("/srv/symphony"), host=SshHost("node2"))

    async def find_peers(_known: object, _servers: object, _login: object, _env: object, seconds: float) -> peers.Peers:
        return peers.Peers((real if seconds > 5 else guessed,), ())

    monkeypatch.setattr(peers, "find_peers", find_peers)
    assert with_peers((), (), "", sudo=False, seconds=5) == (guessed,)
    assert with_peers((), (), "", sudo=False, seconds=5, slow_reads=SlowReads(lambda _: None)) == (real,)
