"""Every check that advises a scaling prints a `nats` command only where one plain request is as safe as `fix`."""

from __future__ import annotations

import re
from collections.abc import Callable

import pytest
from msgspec.structs import replace
from symphony_doctor.checks.remedies import backups, replicas

from symphony_doctor.api import Cluster, Consumer, EvidenceState, Missing, Remedy, Seen, StreamKey, StreamState
from symphony_doctor.legacy.commands import with_procedure
from symphony_doctor.model.finding import Severity
from symphony_doctor.model.identity import Tier
from symphony_doctor.model.server import Running
from symphony_doctor.remedies.render import RemedyRenderer
from symphony_doctor.remedies.surroundings import NatsCliAccess, Surroundings
from symphony_doctor.safety.scaling import ONLY_ONE_REPLICA, scaling_refusal
from symphony_doctor.testing import NOW, SYSTEM, USER, changed, healthy, log, stream_state

from .judging import jetstream_of, only
from .node_data import holding, known_streams, single
from .stream_states import plus, seen_by_leader, without_directory

VERSIONS = ("2.10.26", "2.11.11", "2.11.17", "2.12.2", "2.12.8", "2.14.6", "2.15.1")
RETENTIONS = ("limits", "workqueue", "interest")
ORDERS = StreamKey(USER, "ORDERS")
FIX = "symphony-doctor fix --select JS001 "

every_version = pytest.mark.parametrize("version", VERSIONS)
every_retention = pytest.mark.parametrize("retention", RETENTIONS)


def orders(members: int, retention: str = "limits", *, consumers: int = 1, **settings: str) -> StreamState:
    state = stream_state("ORDERS", USER, [f"node{number + 1}" for number in range(members)])
    texts = {key: f'"{value}"' for key, value in {"retention": retention, **settings}.items()}
    return replace(state, config=replace(state.config, settings=tuple(sorted(texts.items()))), consumers=consumers)


def cluster_with(state: StreamState, version: str = "2.15.1", *, nodes: int = 3, consumer_replicas: int = 0) -> Cluster:
    cluster = plus(healthy(nodes), state)
    for node in cluster.nodes:
        server = Seen(replace(node.server.get(), version=version), "VARZ")
        cluster = changed(cluster, node.name, version=Seen(version, "VARZ"), server=server)
    consumer = Consumer(USER, "ORDERS", "billing", "node1", 0, 0, 0, 3, True, False, NOW)  # noqa: FBT003
    consumer = replace(consumer, is_durable=True, num_replicas=consumer_replicas)
    reported = replace(jetstream_of(cluster, "node1"), consumers=(consumer,) if state.consumers else ())
    return changed(cluster, "node1", jetstream=Seen(reported, "JSZ"))


def printed_counts(remedy: Remedy) -> list[int]:
    """Return the replicas that the `nats` commands of a remedy scale to."""
    return [int(count) for count in re.findall(r"nats \w+ edit .*--replicas (\d)", "\n".join(remedy.lines))]


def rendered(cluster: Cluster, remedy: Remedy, surroundings: Surroundings | None = None) -> Remedy:
    commands = RemedyRenderer(cluster, surroundings).commands(with_procedure(remedy).procedure)
    return replace(remedy, commands=commands)


def one_of_three(retention: str, version: str) -> Remedy:
    return only("JS001", cluster_with(orders(1, retention), version)).remedies[0]


def one_of_three_without_consumers(retention: str, version: str) -> Remedy:
    return only("JS001", cluster_with(orders(1, retention, consumers=0), version)).remedies[0]


def three_of_five(retention: str, version: str) -> Remedy:
    return only("JS001", cluster_with(orders(3, retention), version, nodes=5)).remedies[0]


def member_missing(retention: str, version: str) -> Remedy:
    state = orders(2, retention)
    state = replace(state, config=replace(state.config, num_replicas=3))
    return only("JS018", cluster_with(state, version)).remedies[0]


def copied_again(retention: str, version: str) -> Remedy:
    """Return the remedy that JS002, JS003, JS016, JS025 and JS026 share."""
    cluster = cluster_with(orders(3, retention), version)
    stream = cluster.stream(USER, "ORDERS")
    assert stream is not None
    finding = only("JS001", cluster_with(orders(1)))
    remedy = with_procedure(replicas.refill(cluster, stream))
    return RemedyRenderer(cluster).remedies(replace(finding, remedies=(remedy,)))[0]


@pytest.mark.quick_cases(18)
@every_version
@every_retention
@pytest.mark.parametrize(
    ("remedy_for", "counts", "by_hand_on"),
    [
        (one_of_three, [3], ["2.15.1"]),
        (one_of_three_without_consumers, [3], ["2.15.1"]),
        (three_of_five, [5], ["2.10.26", "2.11.11", "2.12.2", "2.15.1"]),
        (member_missing, [2, 3], ["2.10.26", "2.11.11", "2.12.2", "2.15.1"]),
        (copied_again, [1, 3], ["2.15.1"]),
    ],
)
def test_a_remedy_with_an_action_has_commands_only_if_they_are_safe(
    remedy_for: Callable[[str, str], Remedy], counts: list[int], by_hand_on: list[str], retention: str, version: str
) -> None:
    remedy = remedy_for(retention, version)
    assert remedy.action is not None
    keeps_acknowledged = (retention, version) == ("workqueue", "2.10.26")
    if retention != "interest" and version in by_hand_on and not keeps_acknowledged:
        assert printed_counts(remedy) == counts
    else:
        assert remedy.lines == ()
        assert "with the doctor: by hand, " in remedy.title


@every_version
@pytest.mark.parametrize("retention", ["workqueue", "interest"])
def test_js002_copies_a_stream_again_by_the_same_rules(retention: str, version: str) -> None:
    cluster = without_directory(cluster_with(orders(3, retention), version), "node2", "ORDERS", USER)
    remedy = only("JS002", cluster).remedies[0]
    assert remedy.action == "stream.refill"
    assert printed_counts(remedy) == ([1, 3] if (retention, version) == ("workqueue", "2.15.1") else [])


@every_version
@every_retention
@pytest.mark.parametrize("consumer_replicas", [0, 1])
def test_js011_keeps_the_only_copy_of_a_consumer(consumer_replicas: int, retention: str, version: str) -> None:
    cluster = cluster_with(orders(4, retention), version, nodes=4, consumer_replicas=consumer_replicas)
    is_safe = version == "2.15.1" or not consumer_replicas
    assert printed_counts(only("JS011", cluster).remedies[0]) == ([3] if is_safe else [])


def test_js011_keeps_the_only_copy_of_a_consumer_without_a_durable_name() -> None:
    cluster = cluster_with(orders(4, "limits"), "2.12.8", nodes=4)
    reported = jetstream_of(cluster, "node1")
    named = replace(reported.consumers[0], has_durable_name=False)
    cluster = changed(cluster, "node1", jetstream=Seen(replace(reported, consumers=(named,)), "JSZ"))
    assert printed_counts(only("JS011", cluster).remedies[0]) == []


def holder_down(state: StreamState, version: str = "2.15.1") -> Cluster:
    gone = Missing(EvidenceState.UNREACHABLE, "its server is down")
    stopped = Seen(Running(up=False, how="connection refused"), "INFO")
    cluster = changed(cluster_with(state, version), "node1", running=stopped, jetstream=gone, server=gone)
    cluster = changed(cluster, "node1", log=Seen((log("node1", last_at=NOW - 3600),), "nats.log"))
    return holding(known_streams(cluster, single("node1")), "node1", "ORDERS")


@every_version
@every_retention
def test_dl003_leaves_the_replicas_to_the_doctor(retention: str, version: str) -> None:
    remedy = only("DL003", holder_down(orders(1, retention), version)).remedies[0]
    assert printed_counts(remedy) == []
    assert remedy.blocks[-1].lines[0].startswith(FIX)
    assert "Paste the command alone" in remedy.blocks[-1].text


@every_version
@every_retention
def test_dl001_restores_one_replica_and_leaves_the_others_to_the_doctor(retention: str, version: str) -> None:
    cluster = cluster_with(orders(1, retention), version)
    remedy = rendered(cluster, backups.back_up_and_restore(cluster, {"node1": (ORDERS,)}, is_new=False))
    restore, scale = [line for line in remedy.lines if not line.startswith("#")][-2:]
    assert re.fullmatch(r"nats stream restore \S+/ORDERS --replicas 1", restore)
    assert scale.startswith(FIX)


def test_a_procedure_keeps_its_steps_beside_an_action_of_another_kind() -> None:
    cluster = cluster_with(orders(1))
    by_hand = backups.back_up_and_restore(cluster, {"node1": (ORDERS,)}, is_new=True)
    finding = replace(only("JS001", cluster), remedies=(with_procedure(replace(by_hand, action="cluster.join")),))
    (remedy,) = RemedyRenderer(cluster).remedies(finding)
    assert remedy.title == by_hand.title
    assert remedy.lines[-1].startswith(FIX)


def test_one_command_of_the_doctor_scales_all_streams_with_all_credentials() -> None:
    cluster = plus(cluster_with(orders(1)), stream_state("EVENTS", USER, ["node1"]))
    remedy = replicas.bring_back(cluster, ("node1",), (ORDERS, StreamKey(USER, "EVENTS")))
    system = ("--creds", "/system.creds")
    access = NatsCliAccess("n1:4222", credentials=system, accounts={USER: ("--creds", "/alice.creds"), SYSTEM: system})
    lines = rendered(cluster, remedy, Surroundings(access=access, options=("--ssh",))).lines
    assert [line for line in lines if " fix " in line] == [f"{FIX}--temporary-keys --repair-creds /alice.creds --ssh"]


def test_a_removed_node_leaves_only_when_no_stream_has_too_few_replicas() -> None:
    cluster = cluster_with(orders(1))
    lines = rendered(cluster, replicas.bring_back(cluster, ("node4",), (ORDERS,))).lines
    commands = [line for line in lines if not line.startswith("#")]
    assert ",JS001 --wait" in commands[commands.index("sudo systemctl stop symphony") - 1]


def test_a_server_of_unknown_version_counts_as_an_old_one() -> None:
    cluster = changed(cluster_with(orders(1)), "node3", version=Missing(EvidenceState.UNREACHABLE, "timed out"))
    assert "on old versions of NATS" in only("JS001", cluster).remedies[0].title


def test_no_replica_is_added_by_hand_while_another_is_behind() -> None:
    cluster = seen_by_leader(cluster_with(orders(2)), "ORDERS", "node2", current=False)
    assert only("JS001", cluster).remedies[0].lines == ()


def test_a_stream_that_the_doctor_refuses_too_has_the_reason_and_no_command() -> None:
    state = orders(1, "workqueue")
    state = replace(state, config=replace(state.config, sources=("OTHER",)))
    remedy = only("JS001", cluster_with(state, "2.12.8")).remedies[0]
    assert remedy.lines == ()
    assert remedy.title.startswith("Do not scale")
    assert "before nats-server 2.15" in remedy.title
    assert remedy.preconditions == ("Upgrade the servers first",)


@pytest.mark.parametrize(("consumer_replicas", "counts"), [(0, [1]), (3, [])])
def test_a_person_gives_up_copies_and_the_doctor_adds_the_replicas(consumer_replicas: int, counts: list[int]) -> None:
    """The safeguard takes the action from a remedy that loses messages."""
    cluster = cluster_with(orders(3, "interest"), consumer_replicas=consumer_replicas)
    stream = cluster.stream(USER, "ORDERS")
    assert stream is not None
    remedy = rendered(cluster, replicas.refill(cluster, stream))
    assert printed_counts(remedy) == counts
    assert remedy.lines[-1].startswith(FIX if counts else "# Do not scale ORDERS down now: ")


def test_a_stream_is_not_copied_again_without_the_tier_for_one_replica() -> None:
    cluster = cluster_with(orders(3))
    tiers = (Tier(3, -1, -1, -1, -1),)
    accounts = tuple(replace(account, token=replace(account.token, tiers=tiers)) for account in cluster.accounts)
    stream = cluster.stream(USER, "ORDERS")
    assert stream is not None
    remedy = replicas.refill(replace(cluster, accounts=accounts), stream)
    assert remedy.commands == ()
    assert "needs the tier R1" in remedy.title


def test_js001_only_notes_a_stream_that_cannot_have_replicas() -> None:
    finding = only("JS001", cluster_with(orders(1, persist_mode="async")))
    assert finding.severity is Severity.INFO
    assert [(remedy.action, remedy.lines) for remedy in finding.remedies] == [(None, ())]
    assert scaling_refusal({"persist_mode": "async"}, {}, "2.15.1") == ONLY_ONE_REPLICA


def test_no_procedure_replicates_such_a_stream_or_removes_its_node() -> None:
    cluster = cluster_with(orders(1, persist_mode="async"))
    restoring = rendered(cluster, backups.back_up_and_restore(cluster, {"node1": (ORDERS,)}, is_new=False))
    assert restoring.lines[-1].endswith("--replicas 1")
    returning = rendered(cluster, replicas.bring_back(cluster, ("node4",), (ORDERS,)))
    assert "Keep node4 until you have a backup of ORDERS" in returning.lines[-1]
