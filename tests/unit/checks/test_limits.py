"""Checks on JetStream's limits and the resolver's block, on snapshots."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from symphony_doctor.api import Cluster, ConfigPitfall, Disk, Kind, Seen, Severity, Subject
from symphony_doctor.model.configuration import ResolverBlock
from symphony_doctor.model.jetstream import StreamState
from symphony_doctor.model.report import CheckStatus
from symphony_doctor.testing import changed, healthy, judge, without

from .configurations import found, with_config, with_limits
from .judging import causes, jetstream_of, only, silent, with_streams

EDIT = "# Edit nats.config"


def with_live(cluster: Cluster, name: str, **numbers: int) -> Cluster:
    node = cluster.node(name)
    assert node is not None
    return changed(cluster, name, jetstream=Seen(replace(node.jetstream.get(), **numbers), "JSZ"))


@pytest.mark.parametrize("nodes", [1, 3, 5])
def test_cf003_absent(nodes: int) -> None:
    """Both limits are set, the same on all nodes and above what is stored."""
    assert judge("CF003", healthy(nodes)).result.status is CheckStatus.PASSED


def test_cf003_near_miss_jetstream_is_off() -> None:
    """A node whose JetStream is off has no limits to compare: that is another check's."""
    assert silent("CF003", with_config(healthy(), "node2", jetstream=None))
    assert silent("CF003", with_limits(healthy(), "node2", enabled=False, max_file=1))


def test_cf003_near_miss_stored_just_below_the_limit() -> None:
    """What is stored may reach the limit; only beyond it the limit is too small."""
    cluster = with_live(healthy(), "node2", storage=2**30, reserved_storage=2**30)
    assert silent("CF003", cluster)


@pytest.mark.parametrize(
    ("field", "key", "what"),
    [("max_memory", "max_mem", "75 % of the memory,"), ("max_file", "max_file", "75 % of the disk space")],
)
def test_cf003_says_which_limit_is_not_set(field: str, key: str, what: str) -> None:
    finding = only("CF003", with_limits(healthy(), "node3", **{field: None}))
    assert (finding.subject, finding.nodes) == (Subject("setting", f"nats.config/jetstream.{key}"), ("node3",))
    assert what in finding.detail
    assert (finding.evidence[2].where, finding.evidence[2].actual) == ("/node3/nats.config:11:1", f"{key} (not set)")
    assert finding.remedies[0].lines[0] == f"{EDIT}: set jetstream.{key} to the value of node1"


def test_cf003_says_which_node_differs_and_from_what() -> None:
    finding = only("CF003", with_limits(healthy(), "node1", max_file=2**29))
    assert (finding.subject, finding.nodes) == (Subject("setting", "nats.config/jetstream.max_file"), ("node1",))
    assert (finding.evidence[0].expected, finding.evidence[0].actual) == ("max_file 1 GB", "max_file 512 MB")
    assert "set max_file in the jetstream block to 1GB" in finding.remedies[0].title
    assert finding.remedies[0].lines[0] == f"{EDIT}: set jetstream.max_file to the value of node2"


def test_cf003_of_two_limits_the_larger_one_is_set() -> None:
    finding = only("CF003", with_limits(healthy(2), "node1", max_file=2**29))
    assert (finding.nodes, finding.evidence[0].expected) == (("node1", "node2"), "max_file 1 GB")
    assert "nats.config on node1:" in finding.remedies[0].title
    assert "set max_file " in finding.remedies[0].title
    assert "to 1GB" in finding.remedies[0].title


def test_cf003_does_not_lower_a_limit_to_that_of_the_majority() -> None:
    """A limit below what is stored would stop the node: the others are raised."""
    cluster = with_limits(with_limits(healthy(), "node1", max_file=2**29), "node2", max_file=2**29)
    finding = only("CF003", cluster)
    assert finding.nodes == ("node3",)
    assert finding.remedies[0].title.startswith("Edit nats.config on node1 and node2: set max_file")


@pytest.mark.parametrize(
    ("numbers", "key", "said"),
    [
        ({"storage": 2**31}, "max_file", "is lower than the stored size"),
        ({"reserved_storage": 2**31}, "max_file", "is lower than the reserved size"),
        ({"max_storage": 0}, "max_file", "is 0, so the node cannot store data"),
        ({"memory": 2**29}, "max_mem", "is lower than the stored size"),
    ],
)
def test_cf003_smaller_than_what_is_stored(numbers: dict[str, int], key: str, said: str) -> None:
    finding = only("CF003", with_live(healthy(), "node2", **numbers))
    assert finding.subject == Subject("setting", f"nats.config/jetstream.{key} of node2")
    assert (finding.nodes, finding.title) == (("node2",), f"jetstream.{key} on node2 {said}")
    assert finding.remedies[0].lines[0] == EDIT


def test_cf003_near_miss_a_limit_that_was_reached() -> None:
    """A store that filled up is a little above its limit: JS009 reports it."""
    assert silent("CF003", with_live(healthy(), "node2", storage=2**30 + 2**22))


@pytest.mark.parametrize("nodes", [2, 3])
def test_cf003_one_finding_for_a_small_limit_that_is_no_other_nodes(nodes: int) -> None:
    """The others are not asked to take over a limit that is too small, also where there is one other alone."""
    cluster = with_limits(with_live(healthy(nodes), "node2", max_storage=1, storage=2), "node2", max_file=1)
    assert found("CF003", cluster) == [("nats.config/jetstream.max_file of node2", ("node2",))]


def test_cf003_folds_under_the_pitfall_in_the_same_limit_alone() -> None:
    """A limit that is read other than it is written is one problem, another limit that differs there a second one."""
    pitfall = ConfigPitfall("jetstream.max_file", "n:1:1", "1G", "1,000,000,000", "write 1GB")
    cluster = with_limits(healthy(), "node2", max_file=10**9, max_memory=2**29)
    assert causes(with_config(cluster, "node2", pitfalls=(pitfall,)), "CF003", "CF010") == {
        "nats.config/jetstream.max_file": "CF010",
        "nats.config/jetstream.max_mem": "",
    }


def test_cf004_absent() -> None:
    """Every resolver is a full one with a directory."""
    assert judge("CF004", healthy()).result.status is CheckStatus.PASSED


def test_cf004_near_miss_no_operator() -> None:
    """A file without an operator needs no resolver: what it lacks is the setup, and the other nodes are looked at."""
    cluster = with_config(healthy(), "node2", resolver=None, operators=())
    assert silent("CF004", cluster)
    assert only("CF004", with_config(cluster, "node3", resolver=None)).nodes == ("node3",)


@pytest.mark.parametrize(
    ("resolver", "actual"),
    [
        (None, "no resolver block"),
        (ResolverBlock("memory", None, None, "n:1:1"), "type memory"),
        (ResolverBlock("", None, None, "n:1:1"), "type (not set)"),
        (ResolverBlock("full", None, 120.0, "n:1:1"), "no dir"),
    ],
)
def test_cf004_other_resolvers(resolver: ResolverBlock | None, actual: str) -> None:
    finding = only("CF004", with_config(healthy(), "node2", resolver=resolver))
    assert (finding.subject, finding.nodes) == (Subject("setting", "nats.config/resolver of node2"), ("node2",))
    assert finding.evidence[0].actual == actual
    assert finding.remedies[0].lines[0] == f"{EDIT}: set resolver to the value of node1"


def reserving(node: str, limit: int) -> Cluster:
    """Let one bucket reserve nearly all of a node's disk limit."""

    def change(name: str, state: StreamState) -> StreamState:
        if state.config.name != "KV_jobs":
            return state
        settings = (*(each for each in state.config.settings if each[0] != "max_bytes"), ("max_bytes", str(limit)))
        return replace(state, config=replace(state.config, settings=settings))

    cluster = with_streams(healthy(3), change)
    reported = jetstream_of(cluster, node)
    return changed(cluster, node, jetstream=Seen(replace(reported, max_storage=limit, reserved_storage=limit), "JSZ"))


def test_js009_names_the_largest_reservation() -> None:
    """The disk is nearly empty, and a new stream that reserves space is refused."""
    finding = only("JS009", reserving("node2", 2**30))
    assert "KV_jobs reserves 1 GB." in finding.detail


def reporting(limits: dict[str, int]) -> Cluster:
    """Let the servers report their limits on disk, and no file tell them."""
    cluster = without(healthy(3), Kind.NATS_CONFIG)
    for node, limit in limits.items():
        reported = replace(jetstream_of(cluster, node), max_storage=limit)
        cluster = changed(cluster, node, jetstream=Seen(reported, "JSZ"))
    return cluster


def test_cf003_one_node_reports_a_small_limit_without_files() -> None:
    """Replicas that the others have room for cannot be placed."""
    finding = only("CF003", reporting({"node1": 2**30, "node2": 2**30, "node3": 2**26}))
    assert finding.nodes == ("node3",)
    assert "max_file on node3" in finding.title


def test_cf003_near_miss_limits_by_the_size_of_the_disks() -> None:
    """Without a limit in nats.config each server takes 75 % of what was free."""
    cluster = reporting({"node1": 70 * 2**30, "node2": 72 * 2**30, "node3": 61 * 2**30})
    assert judge("CF003", cluster).findings == ()


def test_cf003_a_limit_above_the_disk_is_information() -> None:
    """The disk is full before the limit is reached; a disk just as large is enough."""
    cluster = healthy()
    node = cluster.node("node2")
    assert node is not None
    config = node.nats_config.get()
    assert config.jetstream is not None
    most = config.jetstream.max_file or 0
    for size, is_found in ((most - 1, True), (most, False)):
        store = replace(node.store.get(), disk=Disk(size, size // 2))
        outcome = judge("CF003", changed(cluster, "node2", store=Seen(store, store.path)))
        assert [(each.severity, each.nodes) for each in outcome.findings] == (
            [(Severity.INFO, ("node2",))] if is_found else []
        )
