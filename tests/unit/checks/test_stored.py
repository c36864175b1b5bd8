"""JS008 and JS009: mirrors and room to store, on snapshots."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from symphony_doctor.api import Cluster, Seen, Severity, StreamState, Subject, UpstreamState
from symphony_doctor.model.report import CheckStatus
from symphony_doctor.testing import NOW, SYMPHONY, USER, changed, healthy, judge

from .judging import causes, only, silent, without_account
from .stream_states import BUCKET, GB, leader, with_disk, with_numbers, with_state

MIRROR = "KV_symphony_roles"
MAX_FILE = Subject("setting", "jetstream.max_file of node2")


def mirroring(cluster: Cluster, lag: int = 0, active: float = 0.1, error: str | None = None) -> Cluster:
    upstream = UpstreamState(MIRROR, lag, active, error)

    def change(state: StreamState) -> StreamState:
        return replace(state, upstreams=(upstream,)) if state.config.mirror else state

    return with_state(cluster, MIRROR, change)


def test_js008_absent() -> None:
    """The mirror hears its origin and is up to date."""
    assert judge("JS008", mirroring(healthy())).result.status is CheckStatus.PASSED


@pytest.mark.parametrize(
    ("lag", "active", "error"), [(0, -1.0, None), (0, 61.0, None), (1001, 0.1, None), (0, 0.1, "stream not found")]
)
def test_js008_each_way_to_be_unhealthy(lag: int, active: float, error: str | None) -> None:
    leaderless = with_state(mirroring(healthy(), lag, active, error), BUCKET, lambda state: replace(state, leader=""))
    finding = only("JS008", leaderless)
    assert (finding.subject, finding.nodes) == (Subject("stream", MIRROR, USER), ("node1",))
    assert finding.severity is None
    assert finding.evidence[0].where == f"JSZ, mirror {MIRROR}"
    assert finding.remedies[0].lines == (f"nats stream info {MIRROR}",) * 2


def test_js008_names_each_source_that_is_not_heard() -> None:
    """A stream with sources hears several origins: one that is well is not in the finding."""
    sources = (
        UpstreamState("b", 0, 61.0, None),
        UpstreamState("well", 0, 0.1, None),
        UpstreamState("a", 0, -1.0, None),
    )
    (finding,) = judge("JS008", with_state(healthy(), BUCKET, lambda state: replace(state, upstreams=sources))).findings
    assert finding.title == "Stream KV_jobs of alice (ADDDDD…DDDD) is out of sync with b: no contact for 61 s"
    assert [(entry.where, entry.actual) for entry in finding.evidence] == [
        ("JSZ, source a", "never connected"), ("JSZ, source b", "no contact for 61 s"),
    ]  # fmt: skip


def test_js008_after_45_seconds_a_mirror_is_no_longer_new() -> None:
    cluster = with_state(mirroring(healthy(), active=-1.0), MIRROR, lambda state: replace(state, created_at=NOW - 45))
    assert only("JS008", cluster).evidence[0].actual == "never connected"


@pytest.mark.parametrize("code", ["AC001", "AC003"])
def test_js008_folds_under_the_lack_of_its_own_account_alone(code: str) -> None:
    """A node that lacks an account's JWT explains that account's mirrors there, and nobody else's."""
    cluster = mirroring(healthy(), active=-1.0)
    assert causes(without_account(cluster, "node1", USER), "JS008", code) == {MIRROR: code}
    assert causes(without_account(cluster, "node1", SYMPHONY), "JS008", code) == {MIRROR: ""}


def test_js008_near_miss_just_created() -> None:
    """A mirror that was created a moment ago has not heard its origin yet."""
    young = with_state(mirroring(healthy(), active=-1.0), MIRROR, lambda state: replace(state, created_at=NOW - 20))
    assert silent("JS008", young)
    behind = with_state(mirroring(healthy(), lag=9000), MIRROR, lambda state: replace(state, created_at=NOW - 20))
    assert silent("JS008", behind)


def test_js008_near_miss_its_server_just_started() -> None:
    """After a restart a mirror in memory takes up to 40 s to find its origin again."""
    cluster = mirroring(healthy(), active=-1.0)
    node = cluster.node("node1")
    assert node is not None
    restarted = replace(node.server.get(), started_at=NOW - 40, config_loaded_at=NOW - 40)
    assert judge("JS008", changed(cluster, "node1", server=Seen(restarted, "VARZ"))).findings == ()


def test_js008_near_miss_a_new_leader() -> None:
    """A server that has just become the mirror's leader has not heard its origin yet."""
    led = with_state(mirroring(healthy(), active=-1.0), MIRROR, lambda state: replace(state, led_since=NOW - 10))
    assert judge("JS008", led).findings == ()


@pytest.mark.parametrize("seconds", [0.0, 20.0, 60.0])
def test_js008_near_miss_origin_moves(seconds: float) -> None:
    """While the origin's leader moves, a mirror is silent for some 20 s, and up to a minute."""
    assert silent("JS008", mirroring(healthy(), active=seconds))


def test_js008_near_miss_some_messages_behind() -> None:
    """A mirror that is being filled is a little behind."""
    assert judge("JS008", mirroring(healthy(), lag=1000)).findings == ()


def limited(
    cluster: Cluster,
    used: int,
    discard: str = '"new"',
    *,
    name: str = BUCKET,
    limit: str = "max_bytes",
    most: int = 1000,
) -> Cluster:
    """Give the bucket a limit, and another name where it is no bucket."""

    def change(state: StreamState) -> StreamState:
        settings = (("discard", discard), (limit, str(most)))
        config = replace(state.config, name=name, settings=settings)
        return replace(state, config=config, stored_bytes=used, messages=used)

    return with_state(cluster, BUCKET, change)


def with_inodes(files: int, free: int) -> Cluster:
    return with_disk(healthy(), 100 * GB, 50 * GB, files=files, free_files=free)


def test_js009_absent() -> None:
    """There is room in JetStream's limits, in the streams' and on the disks."""
    assert judge("JS009", limited(healthy(), 100)).result.status is CheckStatus.PASSED


@pytest.mark.parametrize(
    ("cluster", "subject", "severity"),
    [
        (limited(healthy(), 900), Subject("stream", BUCKET, USER), Severity.WARNING),
        (limited(healthy(), 970), Subject("stream", BUCKET, USER), Severity.ERROR),
        (with_numbers(healthy(), storage=95 * GB // 100), MAX_FILE, Severity.WARNING),
        (with_numbers(healthy(), storage=99 * GB // 100), MAX_FILE, Severity.ERROR),
        (with_numbers(healthy(), reserved_memory=2**28), Subject("setting", "jetstream.max_mem of node2"), None),
        (with_disk(healthy(), 100 * GB, 10 * GB), Subject("file", "node2/storage"), Severity.WARNING),
        (with_disk(healthy(), 100 * GB, 2 * GB), Subject("file", "node2/storage"), Severity.ERROR),
        (with_inodes(100_000, 9000), Subject("file", "node2/storage"), Severity.WARNING),
        (with_inodes(100_000, 2000), Subject("file", "node2/storage"), Severity.ERROR),
        (with_inodes(500, 50), Subject("file", "node2/storage"), Severity.ERROR),
    ],
)
def test_js009_each_kind_of_room(cluster: Cluster, subject: Subject, severity: Severity | None) -> None:
    (finding,) = judge("JS009", cluster).findings
    assert (finding.subject, finding.severity) == (subject, severity)
    assert finding.nodes == ((leader(cluster),) if subject.kind == "stream" else ("node2",))


@pytest.mark.parametrize(
    ("numbers", "title"),
    [
        ({"storage": 95 * GB // 100}, "JetStream on node2 is at 95 % of max_file: 972.8 MB stored of 1 GB"),
        ({"reserved_memory": 2**28}, "JetStream on node2 is at 100 % of max_mem: 256 MB reserved of 256 MB"),
    ],
)
def test_js009_says_what_fills_a_limit(numbers: dict[str, int], title: str) -> None:
    (finding,) = judge("JS009", with_numbers(healthy(), **numbers)).findings
    assert finding.title == title
    assert finding.remedies[1].lines[0].endswith(" nats.config")


def test_js009_a_limit_of_one_kind_that_is_not_set_hides_no_other() -> None:
    (finding,) = judge("JS009", with_numbers(healthy(), max_memory=0, max_storage=1000, storage=900)).findings
    assert finding.subject == MAX_FILE


@pytest.mark.parametrize(
    ("name", "limit", "title", "command"),
    [
        (
            BUCKET,
            "max_bytes",
            "95 % of its max_bytes: 950 bytes of 1000 bytes",
            "# Needs nats 0.3.2 or later\nnats kv edit jobs --max-bucket-size 2000 --no-mirror",
        ),
        (
            "orders",
            "max_bytes",
            "95 % of its max_bytes: 950 bytes of 1000 bytes",
            "nats stream edit orders --max-bytes 2000 -f",
        ),
        ("orders", "max_msgs", "95 % of its max_msgs: 950 of 1,000", "nats stream edit orders --max-msgs 2000 -f"),
    ],
)
def test_js009_raises_the_limit_that_is_reached(name: str, limit: str, title: str, command: str) -> None:
    (finding,) = judge("JS009", limited(healthy(), 950, name=name, limit=limit)).findings
    assert finding.title == f"Stream {name} is at {title}"
    assert finding.remedies[0].lines == tuple(command.split("\n"))


def test_js009_near_miss_below_the_share() -> None:
    """At 89 % nothing is reported."""
    assert silent("JS009", limited(healthy(), 899))
    assert silent("JS009", with_numbers(healthy(), storage=89 * GB // 100))
    assert silent("JS009", with_disk(healthy(), 100 * GB, 11 * GB))


def granted(**limits: int) -> Cluster:
    """Limit what the account of ``BUCKET``, which stores 300 bytes on each of three nodes, may store."""
    cluster = healthy()
    for node in cluster.nodes:
        claims = tuple(
            replace(each, token=replace(each.token, **limits)) if each.key == USER else each
            for each in node.account_claims.get()
        )
        cluster = changed(cluster, node.name, account_claims=Seen(claims, "accounts"))
    return cluster


@pytest.mark.parametrize(
    ("limit", "severity"), [(1000, Severity.WARNING), (900, Severity.ERROR), (100, Severity.ERROR)]
)
def test_js009_fault_the_account_is_at_its_limit(limit: int, severity: Severity) -> None:
    """All replicas count against what the account's JWT allows."""
    finding = only("JS009", granted(max_file=limit))
    assert (finding.subject, finding.severity) == (Subject("account", USER), severity)
    assert finding.title.endswith(f"of its disk limit: 900 bytes of {limit} bytes")


def test_js009_fault_one_kind_of_storage_is_full_and_the_other_is_not() -> None:
    """That there is room in memory does not hide that the disk's share is used up."""
    title = only("JS009", granted(max_file=900, max_memory=900)).title
    assert " 100 % of its disk limit" in title
    assert title.endswith(" 900 bytes of 900 bytes")


@pytest.mark.parametrize("limits", [{"max_file": 1001}, {"max_file": 0}, {"max_file": -1}, {"max_memory": 900}])
def test_js009_near_miss_an_account_with_room(limits: dict[str, int]) -> None:
    """Below the share, without a limit, and with one of the other kind of storage."""
    assert silent("JS009", granted(**limits))


def test_js009_near_miss_no_limit() -> None:
    """A stream without limits, and a server whose JetStream is off, have nothing that could be used up."""
    for unlimited in (0, -1):
        assert silent("JS009", limited(healthy(), 950, most=unlimited))
    assert silent("JS009", with_numbers(healthy(), enabled=False, storage=GB))
    assert silent("JS009", with_numbers(healthy(), max_storage=0, storage=GB))


def test_js009_near_miss_old_messages_are_discarded() -> None:
    """A stream that discards old messages is full by design."""
    assert judge("JS009", limited(healthy(), 1000, discard="")).findings == ()


def test_js009_near_miss_a_large_disk() -> None:
    """Of a large disk a small share is still much room."""
    assert silent("JS009", with_disk(healthy(), 10_000 * GB, 500 * GB))
    assert silent("JS009", with_disk(healthy(), 1000 * GB, 20 * GB))


def test_js009_near_miss_inodes() -> None:
    """The file system has no inode limit, or enough free inodes."""
    for cluster in (with_inodes(0, 0), with_inodes(10_000_000, 500_000), with_inodes(1000, 200)):
        assert judge("JS009", cluster).result.status is CheckStatus.PASSED


def test_js009_names_free_inodes() -> None:
    (finding,) = judge("JS009", with_inodes(100_000, 0)).findings
    assert "node2 has no free inodes" in finding.title
    assert "although 50 GB are free" in finding.detail
