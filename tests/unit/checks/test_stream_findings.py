"""JS001 to JS003: what a finding says, and the limits at which it is made."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import Command, Operation
from symphony_doctor.model.evidence import EvidenceState, Missing, Seen
from symphony_doctor.model.finding import Subject
from symphony_doctor.model.jetstream import StreamState
from symphony_doctor.model.server import Running
from symphony_doctor.testing import NOW, SYMPHONY, USER, changed, healthy, judge, stream_state

from .judging import causes, found, from_files, only, silent, skipped, with_streams, without_account
from .stream_states import jobs, plus, seen_by_leader, without_directory

THREE = ("node1", "node2", "node3")


def test_js001_fault_says_by_whom_it_is_seen() -> None:
    """By a server's answer, or by the file that holds the configuration."""
    cluster = plus(healthy(), stream_state("KV_few", USER, ("node2",)))
    (entry,) = only("JS001", cluster).evidence
    assert (entry.source, entry.where) == ("node2", "JSZ")
    (entry,) = only("JS001", from_files(cluster)).evidence
    assert (entry.source, entry.where) == ("node2", "meta.inf")


def test_js001_fault_of_which_the_leader_did_not_answer() -> None:
    """A follower does not tell who else is a member: the nodes are those that have its directory."""
    cluster = plus(healthy(), stream_state("KV_few", USER, ("node1", "node2")))
    cluster = with_streams(
        cluster, lambda _, state: replace(state, replicas=()) if state.config.name == "KV_few" else state
    )
    silent_leader = Missing(EvidenceState.TIMED_OUT, "JSZ was not answered in time")
    cluster = changed(cluster, "node1", jetstream=silent_leader, streams=silent_leader)
    finding = next(each for each in found("JS001", cluster) if each.subject.name == "KV_few")
    assert (finding.subject, finding.nodes) == (Subject("stream", "KV_few", USER), ("node1", "node2"))


def test_js002_fault_two_replicas_are_judged_and_one_is_not() -> None:
    """A stream of two replicas that one member lacks, after a stream of one replica and one in memory."""
    cluster = plus(healthy(), stream_state("A_memory", USER, THREE, storage="memory"))
    cluster = plus(cluster, stream_state("B_single", USER, ("node1",)), directories=("node1",))
    cluster = plus(cluster, stream_state("C_two", USER, ("node1", "node2")), directories=("node1",))
    finding = only("JS002", cluster)
    assert (finding.subject.name, finding.nodes) == ("C_two", ("node2",))
    assert [(entry.source, entry.actual) for entry in finding.evidence] == [
        ("node1", "present"),
        ("node2", "missing"),
    ]


@pytest.mark.parametrize(("seconds", "young"), [(4.9, True), (5.0, False), (5.5, False)])
def test_js002_near_miss_five_seconds_to_be_listed(seconds: float, young: bool) -> None:  # noqa: FBT001
    """A stream is new for five seconds; one that comes after a new one is judged."""
    new = replace(stream_state("A_new", SYMPHONY, THREE), created_at=NOW - seconds)
    cluster = without_directory(plus(healthy(), new, directories=()), "node3", "KV_symphony_roles")
    names = {finding.subject.name for finding in found("JS002", cluster)}
    assert names == ({"KV_symphony_roles"} if young else {"A_new", "KV_symphony_roles"})


def test_js002_fault_where_a_server_runs_on_it_is_restarted_and_nothing_is_resubmitted_by_the_doctor() -> None:
    """A server that lists the stream still has its files open; one that does not list it is sent it again."""
    cluster = without_directory(healthy(), "node3", "KV_symphony_roles")
    (remedy,) = only("JS002", cluster).remedies
    assert remedy.title.startswith("Restart Symphony on node3")

    def gone(node: str, state: StreamState) -> StreamState | None:
        return None if state.config.name == "KV_symphony_roles" and node == "node3" else state

    finding = next(each for each in found("JS002", with_streams(cluster, gone)) if each.nodes == ("node3",))
    assert finding.remedies[0].action == "stream.resubmit"


def test_js002_fault_on_the_leader_another_node_leads_before_the_restart() -> None:
    """Restarted as it is, the leader could win again with a part of the messages."""
    cluster = healthy()
    stream = next(each for each in cluster.streams if each.name == "KV_symphony_roles")
    assert stream.state is not None
    leader = stream.state.leader
    (remedy,) = only("JS002", without_directory(cluster, leader, stream.name)).remedies
    move, restart = [each for each in remedy.commands if isinstance(each, Command)][:2]
    assert move.arguments[:6] == ("nats", "stream", "cluster", "step-down", "KV_symphony_roles", "--preferred")
    assert move.arguments[6] != leader
    assert (restart.node, restart.operation, restart.is_prepared) == (leader, Operation.RESTART, True)


def test_js002_fault_on_the_leader_of_several_streams_nothing_is_restarted_yet() -> None:
    """A restart for one stream would lose the messages of the others that the node leads without files."""
    cluster = healthy()
    led = [each for each in cluster.streams if each.state is not None and each.config.is_file]
    leader = next(each.state.leader for each in led if each.state is not None)
    names = [each.name for each in led if each.state is not None and each.state.leader == leader][:2]
    assert len(names) == 2
    for name in names:
        cluster = without_directory(cluster, leader, name)
    for finding in found("JS002", cluster):
        (remedy,) = finding.remedies
        assert f"Do not restart {leader} before" in remedy.preconditions[0]
        assert [each.operation for each in remedy.commands if isinstance(each, Command)] == [None]


def test_js002_fault_the_only_copy_is_backed_up_before_it_is_deleted() -> None:
    """The server still has the deleted files open: a restart would lose them, and so would a failed backup."""
    cluster = plus(healthy(), stream_state("B_single", USER, ("node1",)), directories=())
    finding = only("JS002", cluster)
    assert finding.nodes == ("node1",)
    (remedy,) = finding.remedies
    saved, restored = [each for each in remedy.commands if isinstance(each, Command)]
    assert (saved.arguments[:3], saved.then[:3]) == (("nats", "stream", "backup"), ("nats", "stream", "rm"))
    assert restored.arguments[:3] == ("nats", "stream", "restore")


@pytest.mark.parametrize("code", ["AC001", "AC003"])
def test_js002_folds_under_the_lack_of_its_own_account_alone(code: str) -> None:
    """A node that lacks an account's JWT stores none of its streams; those of the others it should have."""
    cluster = without_directory(healthy(), "node3", "KV_symphony_roles")
    assert causes(without_account(cluster, "node3", SYMPHONY), "JS002", code) == {"KV_symphony_roles": code}
    assert causes(without_account(cluster, "node3", USER), "JS002", code) == {"KV_symphony_roles": ""}


def test_js002_folds_under_the_replica_of_the_same_stream_alone() -> None:
    """Where the leader misses the replica too, that is the problem; of another stream it is no reason."""
    cluster = without_directory(healthy(), "node3", "KV_symphony_roles")
    for stream, cause in (("KV_symphony_roles", "JS003"), ("KV_jobs", "")):
        broken = seen_by_leader(cluster, stream, "node3", offline=True)
        assert causes(broken, "JS002", "JS003") == {"KV_symphony_roles": cause}


def test_js003_fault_of_a_server_that_is_no_node() -> None:
    """The leader counts a replica on a server that nobody knows any more."""

    def with_a_stranger(_: str, state: StreamState) -> StreamState:
        gone = tuple(replace(each, name="gone", offline=True) for each in state.replicas[:1])
        return replace(state, replicas=(*gone, *state.replicas[1:])) if state.config.name == "KV_jobs" else state

    assert only("JS003", with_streams(healthy(), with_a_stranger)).nodes == ("gone",)


def test_js002_near_miss_a_member_whose_storage_was_not_read() -> None:
    """What is on a node that could not be looked at is not known: nothing is called missing there."""
    unread = Missing(EvidenceState.DENIED, "permission denied")
    assert skipped("JS002", changed(healthy(), "node2", stream_directories=unread)).startswith("node2: ")


def test_js002_files_alone_count_a_stream_of_three_on_five_nodes_only_if_all_were_read() -> None:
    """Two of five have it where three must: one of the others lacks it; with one node unread nobody is blamed."""
    whole = plus(
        healthy(5), stream_state("KV_three", USER, ("node1", "node3", "node5")), directories=("node1", "node3")
    )
    cluster = from_files(whole)
    (finding,) = judge("JS002", cluster).findings
    assert finding.nodes == ("node2", "node4", "node5")
    unread = changed(cluster, "node5", stream_directories=Missing(EvidenceState.DENIED, "permission denied"))
    assert "permission denied" in skipped("JS002", unread)


def test_js002_fault_in_the_files_though_a_third_node_was_not_read() -> None:
    """A stream of three on three nodes must be on each: one that was read and lacks it is known to lack it."""
    cluster = from_files(without_directory(healthy(), "node2", "KV_symphony_roles"))
    unread = changed(cluster, "node3", stream_directories=Missing(EvidenceState.DENIED, "permission denied"))
    (finding,) = judge("JS002", unread).findings
    assert (finding.nodes, {entry.source for entry in finding.evidence}) == (("node2",), {"node1", "node2"})
    assert {entry.where for entry in finding.evidence} != {""}


@pytest.mark.parametrize(
    ("replica", "healthy_enough"),
    [
        ({"current": False, "lag": 1001, "active": 1.0}, False),
        ({"current": False, "lag": 1, "active": 10.0}, True),
        ({"current": False, "lag": 1, "active": 10.5}, False),
    ],
)
def test_js003_near_miss_at_the_limits(replica: dict[str, object], healthy_enough: bool) -> None:  # noqa: FBT001
    """1,000 operations behind and ten seconds of silence are borne, more is not."""
    cluster = seen_by_leader(healthy(), "KV_jobs", jobs(healthy())[1], **replica)
    assert bool(judge("JS003", cluster).findings) is not healthy_enough


@pytest.mark.parametrize(("ago", "excused"), [(9.9, True), (10.0, False)])
def test_js003_near_miss_a_member_that_has_just_started(ago: float, excused: bool) -> None:  # noqa: FBT001
    """Its leader has not heard a server that came back nine seconds ago; after ten that is a fault."""
    _, member = jobs(healthy())
    cluster = seen_by_leader(healthy(), "KV_jobs", member, current=False, active=0.0, lag=4)
    node = cluster.node(member)
    assert node is not None
    cluster = changed(cluster, member, server=Seen(replace(node.server.get(), started_at=NOW - ago), "VARZ"))
    assert bool(judge("JS003", cluster).findings) is not excused


@pytest.mark.parametrize(("ago", "excused"), [(4.9, True), (-4.9, True), (5.0, False), (6.0, False), (None, False)])
def test_js003_near_miss_a_leader_of_a_moment(ago: float | None, excused: bool) -> None:  # noqa: FBT001
    """A leader that leads for less than five seconds has heard nobody yet; when none was told, there is no excuse."""
    _, member = jobs(healthy())
    cluster = seen_by_leader(healthy(), "KV_jobs", member, current=False, active=0.0, lag=1)
    since = 0.0 if ago is None else NOW - ago
    cluster = with_streams(
        cluster, lambda _, state: replace(state, led_since=since) if state.config.name == "KV_jobs" else state
    )
    assert bool(judge("JS003", cluster).findings) is not excused


@pytest.mark.parametrize(("seconds", "young"), [(4.9, True), (5.0, False)])
def test_js003_near_miss_five_seconds_to_be_on_every_member(seconds: float, young: bool) -> None:  # noqa: FBT001
    """A stream that its members do not list five seconds after it was made is not there."""
    new = replace(stream_state("KV_new", USER, THREE), created_at=NOW - seconds)

    def on_its_leader_alone(node: str, state: StreamState) -> StreamState | None:
        return None if state.config.name == "KV_new" and node != "node1" else state

    assert bool(judge("JS003", with_streams(plus(healthy(), new), on_its_leader_alone)).findings) is not young


def test_js003_fault_remedies_by_what_is_wrong() -> None:
    """A node that is down is started; of one absent and one far behind the absent one is sent the stream again."""
    _, member = jobs(healthy())
    cluster = seen_by_leader(healthy(), "KV_jobs", member, current=False, offline=True)
    assert only("JS003", cluster).remedies[0].title == "Check whether the replica catches up"
    down = changed(cluster, member, running=Seen(Running(up=False, how="connection refused"), "INFO"))
    assert [remedy.title.split()[0] for remedy in only("JS003", down).remedies] == ["Start"]


def mixed(cluster: Cluster) -> Cluster:
    """Let one member of KV_jobs be far behind and the other one not have it at all."""
    state = next(each.state for each in cluster.streams if each.name == "KV_jobs")
    assert state is not None
    far, absent = (replica.name for replica in state.replicas)
    cluster = seen_by_leader(cluster, "KV_jobs", far, current=False, active=0.5, lag=250_000)
    return with_streams(cluster, lambda node, each: None if each.config.name == "KV_jobs" and node == absent else each)


def test_js003_fault_one_absent_of_two_that_are_unhealthy() -> None:
    """One that is absent is enough for the stream to be sent again first."""
    finding = only("JS003", mixed(healthy()))
    assert len(finding.nodes) == 2
    assert [remedy.action for remedy in finding.remedies] == ["stream.resubmit"]


def test_js003_near_miss_a_stream_without_a_leader_hides_no_other() -> None:
    """Of one nobody leads nothing is said; the next one is judged."""
    _, member = jobs(healthy())
    cluster = plus(healthy(), stream_state("A_leaderless", USER, THREE))
    cluster = with_streams(
        cluster, lambda _, state: replace(state, leader="") if state.config.name == "A_leaderless" else state
    )
    assert silent("JS003", healthy())
    cluster = seen_by_leader(cluster, "KV_jobs", member, current=False, offline=True)
    assert only("JS003", cluster).subject.name == "KV_jobs"
