"""JS001 to JS005: streams, their replicas and their directories."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from symphony_doctor.model.claims import ClaimKind
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import EvidenceState, Missing, Seen
from symphony_doctor.model.finding import EvidenceEntry, Severity, Subject
from symphony_doctor.model.jetstream import Replica, StreamDirectory, StreamState
from symphony_doctor.model.policy import SYSTEM_BUCKETS
from symphony_doctor.model.server import Running
from symphony_doctor.testing import NOW, SYMPHONY, USER, changed, healthy, judge, stream_state

from .judging import found, from_files, only, silent, skipped, with_streams
from .stream_states import jobs, plus, seen_by_leader, with_directory, without_directory


@pytest.mark.parametrize("nodes", [2, 3, 4, 5])
def test_js001_absent_by_the_policy(nodes: int) -> None:
    """R=1 on two nodes, R=3 on three and four, R=5 on five."""
    assert silent("JS001", healthy(nodes))


def test_js001_near_miss_memory_mirror() -> None:
    """The mirrors of each user are in memory, with one replica: they are filled again from their source."""
    cluster = healthy()
    mirrors = [stream for stream in cluster.streams if not stream.config.is_file]
    assert [stream.config.num_replicas for stream in mirrors] == [1]
    assert silent("JS001", cluster)


def test_js001_near_miss_more_replicas_than_asked_for() -> None:
    """A bucket that kept R=5 when the fifth node was removed has not too few."""
    assert silent(
        "JS001", plus(healthy(4), stream_state("KV_old", USER, ("node1", "node2", "node3", "node4", "node5")))
    )


def test_js001_near_miss_being_scaled_up() -> None:
    """A stream whose configuration already asks for three, while the new replicas catch up."""
    state = stream_state("KV_grown", USER, ("node1", "node2", "node3"))
    behind = tuple(replace(each, current=False, lag=40) for each in state.replicas)
    assert silent("JS001", plus(healthy(), replace(state, replicas=behind)))


@pytest.mark.parametrize(("nodes", "members", "wanted"), [(3, 1, 3), (5, 3, 5), (4, 2, 3)])
def test_js001_fault_in_clusters_of_other_sizes(nodes: int, members: int, wanted: int) -> None:
    """One of three, three of five, two of four: with the command that scales it."""
    names = [f"node{number}" for number in range(1, members + 1)]
    finding = only("JS001", plus(healthy(nodes), stream_state("KV_few", USER, names)))
    assert finding.nodes == tuple(names)
    assert finding.remedies[0].lines == (f"nats kv edit few --replicas {wanted}",)


def test_js001_fault_in_the_files() -> None:
    """The same from meta.inf alone."""
    cluster = from_files(plus(healthy(), stream_state("orders", USER, ("node2",))))
    finding = only("JS001", cluster)
    assert finding.nodes == ("node2",)
    assert finding.remedies[0].lines == (), "files do not tell whether it fits"


def test_js001_fault_while_jetstream_is_off_on_a_node() -> None:
    """The servers refuse a replica for which no node is left."""
    cluster = plus(healthy(), stream_state("KV_few", USER, ("node1",)))
    assert only("JS001", cluster).remedies[0].title.startswith("Scale")
    off = changed(cluster, "node2", jetstream_enabled=Seen(value=False, where="JSZ"))
    assert only("JS001", off).remedies[0].preconditions[0] == "Wait until JetStream runs on node2"


@pytest.mark.parametrize("down", [True, False])
def test_js001_fault_where_the_only_copy_is(down: bool) -> None:  # noqa: FBT001
    """On a node that is down a stream can be neither read nor scaled: the node is to be started first."""
    cluster = plus(healthy(), stream_state("KV_few", USER, ("node2",)))
    cluster = changed(cluster, "node2", running=Seen(Running(up=not down, how="its port"), "n"))
    finding = only("JS001", cluster)
    assert ("is down" in finding.detail, "Wait until node2 is up" in finding.remedies[0].preconditions) == (down, down)
    (claim,) = finding.claims
    assert (claim.kind, claim.nodes) == ((ClaimKind.WRITE_FAILS, ()) if down else (ClaimKind.ONLY_COPY, ("node2",)))
    assert claim.streams == ((USER, "KV_few"),)


@pytest.mark.parametrize("nodes", [1, 3, 5])
def test_js002_absent_with_all_directories(nodes: int) -> None:
    """Every member of every stream has its directory, by the servers and by the files."""
    assert silent("JS002", healthy(nodes))
    assert judge("JS002", from_files(healthy(nodes))).findings == ()


def test_js002_near_miss_memory_mirror() -> None:
    """A memory stream has no directory on any node."""
    mirror = stream_state("KV_view", USER, ("node1", "node2", "node3"), storage="memory", mirror="KV_symphony_roles")
    assert silent("JS002", plus(healthy(), mirror))


def test_js002_near_miss_one_replica() -> None:
    """A stream of one replica has its directory on one node: that is JS001's finding, and no second one."""
    cluster = plus(healthy(), stream_state("KV_single", USER, ("node2",)))
    assert silent("JS002", cluster)
    assert judge("JS002", from_files(cluster)).findings == ()


def test_js002_near_miss_three_of_five_nodes() -> None:
    """R=3 in a cluster of five: the two nodes that are no members have no directory, by right."""
    cluster = plus(healthy(5), stream_state("KV_three", USER, ("node1", "node3", "node5")))
    assert silent("JS002", cluster)
    assert judge("JS002", from_files(cluster)).findings == ()


def test_js002_near_miss_just_created() -> None:
    """A stream made while the doctor was reading: its directory came after the directories were listed."""
    new = replace(stream_state("KV_new", USER, ("node1", "node2", "node3")), created_at=NOW - 1)
    assert silent("JS002", plus(healthy(), new, directories=()))


def test_js002_near_miss_unreadable_meta() -> None:
    """A directory whose meta.inf is encrypted or cannot be read is there all the same."""
    cluster = without_directory(healthy(), "node2", "KV_symphony_roles")
    node = cluster.node("node2")
    assert node is not None
    locked = StreamDirectory(SYMPHONY, "KV_symphony_roles", None, "permission denied")
    assert silent("JS002", with_directory(cluster, node, locked))


def with_encrypted_stream(cluster, *names: str):
    for name in names:
        directory = StreamDirectory(USER, "KV_hidden", None, "encrypted", encrypted=True)
        cluster = with_directory(cluster, cluster.node(name), directory)
    return cluster


@pytest.mark.parametrize(("holders", "lacking"), [(("node2",), ("node1", "node3")), (("node1", "node2"), ("node3",))])
def test_js002_fault_few_copies_of_an_encrypted_stream(holders: tuple[str, ...], lacking: tuple[str, ...]) -> None:
    """An encrypted stream that no server reports has a directory on only one or two of three nodes."""
    finding = only("JS002", with_encrypted_stream(from_files(healthy()), *holders))
    assert (finding.nodes, finding.remedies[0].needs_system_account) == (lacking, True)


def test_js002_near_miss_an_encrypted_stream_is_complete_unused_or_on_an_unread_node() -> None:
    """An encrypted stream is on all nodes, is a remnant that its server does not use, or may be on an unread node."""
    on_two = with_encrypted_stream(from_files(healthy()), "node1", "node2")
    unread = changed(on_two, "node3", stream_directories=Missing(EvidenceState.DENIED, "permission denied"))
    for cluster in (with_encrypted_stream(on_two, "node3"), with_encrypted_stream(healthy(), "node2"), unread):
        assert judge("JS002", cluster).findings == ()


def test_js002_fault_by_the_leader_and_by_the_files() -> None:
    """A member without the directory is found in both ways, on the same node."""
    cluster = without_directory(healthy(), "node3", "KV_symphony_roles")
    assert only("JS002", cluster).nodes == ("node3",)
    assert {finding.nodes for finding in judge("JS002", from_files(cluster)).findings} == {("node3",)}


def test_js002_fault_whole_storage_gone() -> None:
    """A node whose storage is not there at all lacks every stream of which it is a member."""
    gone = Missing(EvidenceState.ABSENT, "storage/jetstream does not exist", "storage/jetstream")
    cluster = changed(healthy(), "node2", stream_directories=gone)
    assert {finding.nodes for finding in found("JS002", cluster)} == {("node2",)}


@pytest.mark.parametrize("nodes", [1, 3, 5])
def test_js003_absent_with_all_replicas_current(nodes: int) -> None:
    """Every leader calls all its replicas current."""
    assert silent("JS003", healthy(nodes))


@pytest.mark.parametrize(
    "state",
    [
        {"current": False, "lag": 5, "active": 0.4},
        {"current": False, "lag": 1000, "active": 1.0},
        {"current": True, "lag": 0, "active": 9.9},
        {"current": True, "lag": 3, "active": 0.0},
    ],
    ids=["catching up", "lag at the threshold", "quiet stream", "heard this moment"],
)
def test_js003_near_miss_catching_up(state: dict[str, object]) -> None:
    """A replica that is heard and a little behind is catching up."""
    leader, member = jobs(healthy())
    assert leader != member
    assert silent("JS003", seen_by_leader(healthy(), "KV_jobs", member, **state))


def test_js003_near_miss_a_followers_view() -> None:
    """A follower calls the other followers not current and never heard, on a healthy cluster: it is not believed."""

    def followers_view(node: str, state: StreamState) -> StreamState:
        if node == state.leader or not state.replicas:
            return state
        blind = tuple(
            Replica(each.name, current=each.name == node, offline=False, active=0.0, lag=0) for each in state.replicas
        )
        return replace(state, replicas=blind)

    assert silent("JS003", with_streams(healthy(), followers_view))


def test_js003_near_miss_followers_alone_were_asked() -> None:
    """Without the leader's answer nothing is said of replicas: the check is skipped and says why."""
    cluster = healthy()
    leader, _ = jobs(cluster)
    cluster = changed(cluster, leader, jetstream=Missing(EvidenceState.TIMED_OUT, "JSZ was not answered in time"))
    assert "JSZ was not answered" in skipped("JS003", cluster)


def test_js003_near_miss_just_created() -> None:
    """A new stream is on its leader a moment before every member lists it."""
    new = replace(stream_state("KV_new", USER, ("node1", "node2", "node3")), created_at=NOW - 1)

    def on_its_leader_alone(node: str, state: StreamState) -> StreamState | None:
        return None if state.config.name == "KV_new" and node != "node1" else state

    assert silent("JS003", with_streams(plus(healthy(), new), on_its_leader_alone))


@pytest.mark.parametrize(
    ("state", "said"),
    [
        ({"offline": True, "current": False}, "offline"),
        ({"current": False, "active": 31.0}, "unreachable for 31 s"),
        ({"current": False, "active": 0.0, "lag": 1}, "never connected, 1 operation behind"),
        (
            {"current": False, "active": 0.5, "lag": 250_000},
            "250,000 operations behind, falling behind (5 s ago: 0)",
        ),
    ],
    ids=["offline", "unreachable", "never connected", "lagging"],
)
def test_js003_fault_each_way(state: dict[str, object], said: str) -> None:
    """Offline, unreachable, never connected, and far behind: as the leader reports it."""
    _, member = jobs(healthy())
    finding = only("JS003", seen_by_leader(healthy(), "KV_jobs", member, **state))
    assert finding.nodes == (member,)
    assert finding.evidence[0].actual == said


def test_js003_fault_resubmits_what_is_assigned_and_absent() -> None:
    """A member whose own server does not list the stream: sending the configuration again comes first."""
    _, member = jobs(healthy())

    def absent(node: str, state: StreamState) -> StreamState | None:
        return None if state.config.name == "KV_jobs" and node == member else state

    finding = only("JS003", with_streams(healthy(), absent))
    assert finding.evidence[0].actual == "assigned but missing on the server"
    assert finding.remedies[0].lines == ("nats kv edit jobs --replicas 3",)


def leaderless(cluster: Cluster, stream: str) -> Cluster:
    return with_streams(cluster, lambda _, state: replace(state, leader="") if state.config.name == stream else state)


@pytest.mark.parametrize("nodes", [1, 3, 5])
def test_js004_absent_with_leaders(nodes: int) -> None:
    """Every stream has a leader."""
    assert silent("JS004", healthy(nodes))


def test_js004_near_miss_one_member_has_not_heard_of_the_new_leader() -> None:
    """After an election one member still names none while the others follow: the stream has a leader."""
    _, member = jobs(healthy())

    def late(node: str, state: StreamState) -> StreamState:
        return replace(state, leader="") if state.config.name == "KV_jobs" and node == member else state

    assert silent("JS004", with_streams(healthy(), late))


def test_js004_near_miss_one_replica_has_no_raft_group() -> None:
    """A stream of one replica elects nobody: its answer may name no leader."""
    cluster = plus(healthy(), stream_state("KV_single", USER, ("node2",)))
    assert silent("JS004", leaderless(cluster, "KV_single"))


def test_js004_near_miss_a_server_has_just_started() -> None:
    """After a restart streams elect their leaders anew: whether one lacks it cannot be said yet."""
    cluster = leaderless(healthy(), "KV_jobs")
    server = healthy().nodes[0].server.get()
    young = changed(cluster, "node1", server=Seen(replace(server, started_at=NOW - 9), "VARZ"))
    assert "just started" in skipped("JS004", young)


def test_js004_near_miss_a_stream_is_being_created() -> None:
    """Its first election is not over. One that has lasted a minute is a fault."""

    def created(seconds_ago: float) -> Cluster:
        state = stream_state("KV_new", USER, ("node1", "node2", "node3"))
        new = replace(state, created_at=NOW - seconds_ago, messages=0, last_sequence=0)
        return leaderless(plus(healthy(), new), "KV_new")

    assert silent("JS004", created(0.2))
    assert only("JS004", created(60)).subject.name == "KV_new"


def test_js004_fault_of_a_stream_and_of_a_mirror() -> None:
    """A stream that no member knows a leader of, on disk or in memory; two replicas are enough for an election."""
    two = leaderless(plus(healthy(2), stream_state("KV_two", USER, ("node1", "node2"))), "KV_two")
    assert only("JS004", two).subject.name == "KV_two"
    mirror = stream_state("KV_view", USER, ("node1", "node2", "node3"), storage="memory", mirror="KV_symphony_roles")
    cluster = leaderless(leaderless(plus(healthy(), mirror), "KV_view"), "KV_jobs")
    jobs, view = found("JS004", cluster)
    assert [each.subject for each in (jobs, view)] == [Subject("stream", name, USER) for name in ("KV_jobs", "KV_view")]
    assert view.nodes == ("node1", "node2", "node3")
    assert view.evidence[0] == EvidenceEntry("node1", "JSZ", "a leader", "none")
    assert [(claim.kind, claim.streams) for claim in view.claims] == [("write-fails", ((USER, "KV_view"),))]


@pytest.mark.parametrize("nodes", [1, 2, 3, 5])
def test_js005_absent_with_all_seven(nodes: int) -> None:
    """All seven system buckets exist."""
    assert silent("JS005", healthy(nodes))


def test_js005_near_miss_further_buckets() -> None:
    """An eighth bucket of Symphony's, and buckets of extensions, are not judged."""
    assert silent("JS005", plus(healthy(), stream_state("KV_symphony_audit", SYMPHONY, ("node1", "node2", "node3"))))


def test_js005_near_miss_a_users_own_bucket_of_that_name() -> None:
    """A user's mirrors and buckets bear the same names: the Symphony account's are those that count."""
    own = stream_state("KV_symphony_usage", USER, ("node1", "node2", "node3"))
    assert silent("JS005", plus(healthy(), own))


def test_js005_near_miss_one_directory_of_three() -> None:
    """What one node alone does not hold may be on a node that was not looked at: nothing is called missing."""
    cluster = from_files(healthy())
    cluster = without_directory(cluster, "node1", SYSTEM_BUCKETS[0])
    there = cluster.node("node1")
    assert there is not None
    assert isinstance(there.streams, Seen)
    held = tuple(each for each in there.streams.value if each.config.name != SYSTEM_BUCKETS[0])
    cluster = changed(cluster, "node1", streams=Seen(held, "storage"))
    for name in ("node2", "node3"):
        cluster = changed(cluster, name, streams=Missing(EvidenceState.NOT_ASKED, "no --node directory"))
    assert "no --node directory" in skipped("JS005", cluster)


def test_js005_fault_a_mirror_does_not_stand_for_its_source() -> None:
    """The user's mirror of a bucket is there, the bucket itself is not."""

    def change(_: str, state: StreamState) -> StreamState | None:
        return None if (state.config.name, state.account) == ("KV_symphony_roles", SYMPHONY) else state

    finding = only("JS005", with_streams(healthy(), change))
    assert finding.severity is None
    assert finding.subject == Subject("stream", "KV_symphony_roles", SYMPHONY)


def test_js005_near_miss_a_bucket_that_nothing_has_used_yet() -> None:
    """Without a mirror or a backup of it, Symphony may not have created it so far."""
    cluster = with_streams(healthy(), lambda _, state: None if state.config.name == "KV_symphony_roles" else state)
    assert only("JS005", cluster).severity is Severity.INFO


def test_js005_fault_a_users_own_bucket_does_not_stand_for_it() -> None:
    """A user has made a bucket of that name: Symphony's own is missing all the same."""
    own = stream_state("KV_symphony_roles", USER, ("node1", "node2", "node3"))
    cluster = with_streams(healthy(), lambda _, state: None if state.config.name == "KV_symphony_roles" else state)
    assert only("JS005", plus(cluster, own)).subject == Subject("stream", "KV_symphony_roles", SYMPHONY)


def test_js005_fault_none_at_all_is_one_finding() -> None:
    """No system bucket anywhere is one finding, not seven."""
    cluster = with_streams(healthy(), lambda _, state: None if state.account == SYMPHONY else state)
    finding = only("JS005", cluster)
    assert (finding.title, finding.subject) == ("The system buckets do not exist", Subject("account", SYMPHONY))
    assert "in account symphony (" in finding.detail


def test_js005_fault_none_at_all_and_no_preload_that_names_the_account() -> None:
    """Where nothing tells which account is Symphony's, the finding is the same one in every run."""
    cluster = with_streams(healthy(), lambda _, state: None if state.account == SYMPHONY else state)
    for name in ("node1", "node2", "node3"):
        cluster = changed(cluster, name, preload=Missing(EvidenceState.ABSENT, "not set"))
    finding = only("JS005", cluster)
    assert finding.subject == Subject("account", "symphony")
    assert "in the Symphony account:" in finding.detail


@pytest.mark.parametrize(("ago", "severity"), [(1.0, Severity.WARNING), (9.9, Severity.WARNING), (10.0, None)])
def test_js003_is_a_warning_while_the_server_has_just_started(ago: float, severity: Severity | None) -> None:
    """The leader still reports the replica as it was before the start."""
    _, member = jobs(healthy())
    cluster = seen_by_leader(healthy(), "KV_jobs", member, current=False, offline=True)
    server = replace(cluster.node(member).server.get(), started_at=NOW - ago)
    finding = only("JS003", changed(cluster, member, server=Seen(server, "VARZ")))
    assert finding.severity is severity
    assert finding.detail.endswith(f"{member} has just started.") is (severity is not None)
