"""A log line whose cause has gone leads to the step that is left: a start or a restart, which `fix` can do."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from symphony_doctor.api import Cluster, Disk, Health, Running, Seen
from symphony_doctor.model.command import Operation
from symphony_doctor.testing import changed, healthy
from symphony_doctor.workflows.fix.restarts import restarts_of

from .judging import only, silent, with_log

FILE = "storage/jetstream/SYS/_js_/_meta_/msgs/2.blk"
FULL = f"write {FILE}: no space left on device"
DENIED = "Stream create failed for 'ACCOUNT > KV_jobs': storage directory is not a directory (10077)"
MEGABYTE = 2**20
WITH_ROOM = Disk(100 * MEGABYTE, 50 * MEGABYTE)


def node2(
    *lines: str, is_up: bool, disk: Disk = WITH_ROOM, is_corrected: bool = False, is_copy: bool = False
) -> Cluster:
    """Let node2 have logged some lines five minutes ago, and be unhealthy or down since."""
    cluster = with_log(healthy(), *((300 - number, line) for number, line in enumerate(lines)))
    node = cluster.nodes[1]
    (log,) = node.log.get()
    events = tuple(replace(event, is_corrected=is_corrected) for event in log.events)
    fatal = log.fatal and replace(log.fatal, is_corrected=is_corrected)
    return changed(
        cluster,
        "node2",
        running=Seen(Running(up=is_up, how="its client port"), "INFO"),
        health=Seen(Health(ok=False, problems=("JetStream is not enabled",)), "HEALTHZ"),
        store=Seen(replace(node.store.get(), disk=disk), ""),
        log=Seen((replace(log, events=events, fatal=fatal, is_original=not is_copy),), "nats.log"),
    )


def left_to_do(code: str, cluster: Cluster) -> dict[str, Operation]:
    return restarts_of(only(code, cluster).remedies[0].procedure)


def test_a_node_that_stopped_on_a_full_disk_is_started_once_it_has_room() -> None:
    failed_starts = ("[INF] Starting nats-server", f"[FTL] Can't start JetStream: {FULL}") * 5
    cluster = node2(*failed_starts, is_up=False)
    assert only("QU002", cluster).remedies[0].title.startswith("Start Symphony on node2 and check")
    assert "no space left on device. The cause seems to be gone." in only("QU002", cluster).detail
    assert silent("SV008", cluster)


def test_a_server_that_disabled_jetstream_is_restarted_once_the_disk_has_room() -> None:
    assert left_to_do("JS017", node2(f"[WRN] RAFT [x] {FULL}", is_up=True)) == {"node2": Operation.RESTART}


@pytest.mark.parametrize(
    ("error", "state"),
    [
        (FULL, {"disk": Disk(100 * MEGABYTE, 2 * MEGABYTE)}),
        (FULL, {"disk": replace(WITH_ROOM, files=1000, free_files=0)}),
        (FULL, {"is_copy": True}),
        (f"write {FILE}: disk quota exceeded", {}),
        ("write /var/log/other/file: no space left on device", {}),
    ],
    ids=["still full", "no inodes", "a copy on another disk", "a quota", "another disk"],
)
def test_space_is_freed_first_unless_the_room_is_seen(error: str, state: dict[str, object]) -> None:
    down = node2(f"[FTL] Can't start JetStream: {error}", is_up=False, **state)
    running = node2(f"[WRN] RAFT [x] {error}", is_up=True, **state)
    assert only("QU002", down).remedies[0].title.startswith("Free disk space")
    assert only("JS017", running).remedies[0].title.startswith("Free disk space")


def test_a_quota_counts_also_where_a_long_line_is_truncated() -> None:
    running = node2(f"[WRN] RAFT [x] write {FILE * 9}: disk quota exceeded", is_up=True)
    assert only("JS017", running).remedies[0].title.startswith("Free disk space")


@pytest.mark.parametrize(
    ("code", "line", "operation"),
    [
        ("QU002", "[FTL] Can't start JetStream: storage directory is not writable", Operation.START),
        ("JS017", f"[WRN] {DENIED}", Operation.RESTART),
    ],
)
def test_after_the_owner_is_corrected_only_the_start_is_left(code: str, line: str, operation: Operation) -> None:
    is_up = operation is Operation.RESTART
    assert left_to_do(code, node2(line, is_up=is_up)) == {}
    assert left_to_do(code, node2(line, is_up=is_up, is_corrected=True)) == {"node2": operation}


@pytest.mark.parametrize(
    ("disk", "state", "repair"),
    [
        (Disk(100 * MEGABYTE, 0), "is full", "Free disk space"),
        (replace(WITH_ROOM, files=1000, free_files=0), "has run out of inodes", "Free disk space"),
        (replace(WITH_ROOM, is_read_only=True), "is read-only", "Find out why the file system"),
    ],
)
@pytest.mark.parametrize("last_line", ["[INF] Starting nats-server", "[INF] Server Exiting..", "[FTL] panic: EOF"])
def test_the_disk_shows_a_reason_that_the_log_lacks(disk: Disk, state: str, repair: str, last_line: str) -> None:
    cluster = node2(last_line, is_up=False, disk=disk)
    finding = only("QU002", cluster)
    assert finding.detail.startswith(f"node2 cannot start: the disk of its store {state}.")
    assert finding.remedies[0].title.startswith(repair)
    assert not left_to_do("QU002", cluster), "a start alone would fail"
    assert silent("JS009", cluster)


@pytest.mark.parametrize(
    "cluster",
    [
        node2("[INF] Starting nats-server", is_up=False, disk=Disk(100 * MEGABYTE, 2 * MEGABYTE)),
        node2("[INF] Starting nats-server", is_up=False, disk=replace(WITH_ROOM, is_read_only=True), is_copy=True),
    ],
    ids=["nearly full", "a read-only copy"],
)
def test_a_disk_that_allows_a_start_is_not_the_reason(cluster: Cluster) -> None:
    assert "cannot start" not in only("QU002", cluster).detail
    assert left_to_do("QU002", cluster) == {"node2": Operation.START}
