"""UI ports and the cluster information service, on snapshots."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from symphony_doctor.api import Cluster, ClusterInfo, EvidenceState, Missing, Running, Seen, Subject, Ui, UiAnswer
from symphony_doctor.model.report import CheckStatus
from symphony_doctor.testing import changed, healthy, judge

from .judging import only, with_log

PATHS = ("/api/v1/ping", "/api/v1/health", "/api/v1/ready")


def with_ui(cluster: Cluster, *statuses: int | None, words: tuple[str, ...] = ()) -> Cluster:
    answers = tuple(UiAnswer(path, status, words) for path, status in zip(PATHS, statuses, strict=True))
    return changed(cluster, "node2", ui=Seen(Ui("node2:8081", refused=False, answers=answers), "node2:8081"))


REFUSED = Seen(Ui("node2:8081", refused=True, answers=()), "node2:8081")


@pytest.mark.parametrize("nodes", [1, 3, 5])
def test_ui001_absent(nodes: int) -> None:
    """Every instance answers 200 to all three requests."""
    assert judge("UI001", healthy(nodes)).result.status is CheckStatus.PASSED


@pytest.mark.parametrize(
    ("statuses", "title"),
    [
        ((200, 503, 503), "node2 is degraded: components.nats: down"),
        ((200, 200, 503), "node2 is not ready for traffic: components.nats: down"),
        ((None, None, None), "The UI port of node2 does not respond like a Symphony instance: components.nats: down"),
    ],
)
def test_ui001_says_what_is_wrong(statuses: tuple[int | None, ...], title: str) -> None:
    (finding,) = judge("UI001", with_ui(healthy(), *statuses, words=("components.nats: down",))).findings
    assert (finding.title, finding.nodes) == (title, ("node2",))
    assert finding.subject == Subject("node", "node2")
    up = statuses[0] == 200
    assert finding.detail.startswith("The instance is up" if up else "Users that the load balancer")
    assert [entry.where for entry in finding.evidence] == [
        f"node2:8081{path}" for path, status in zip(PATHS, statuses, strict=True) if status != 200
    ]


@pytest.mark.parametrize(
    ("statuses", "said"),
    [
        ((200, 503, 503), "node2 is degraded: 503"),
        ((200, 200, 503), "node2 is not ready for traffic: 503"),
        ((None, None, None), "The UI port of node2 does not respond like a Symphony instance: no response"),
    ],
)
def test_ui001_says_the_status_where_no_component_is_named(statuses: tuple[int | None, ...], said: str) -> None:
    assert only("UI001", with_ui(healthy(), *statuses)).title == said


def test_ui001_nothing_listens() -> None:
    """Each node is a finding of its own, and one that could not be looked at hides no other."""
    lost = Missing(EvidenceState.TIMED_OUT, "no answer")
    cluster = changed(changed(healthy(), "node1", ui=lost), "node2", ui=REFUSED)
    first, second = judge("UI001", changed(cluster, "node3", ui=REFUSED)).findings
    assert (first.title, second.title) == tuple(
        f"The UI port of {name} refuses connections" for name in ("node2", "node3")
    )
    assert first.subject == Subject("node", "node2")
    assert "Nothing listens on node2:8081" in first.detail
    assert first.detail.endswith("is up.")


def test_ui001_a_login_before_one_path_hides_no_fault_of_another() -> None:
    assert only("UI001", with_ui(healthy(), 200, 401, 503)).title == "node2 is not ready for traffic: 503"


def test_ui001_near_miss_a_firewall() -> None:
    """A connection that is not answered at all may be dropped on the way: nothing is concluded."""
    dropped = Missing(EvidenceState.TIMED_OUT, "node2:8081 does not answer a connection: down, or a firewall drops it")
    outcome = judge("UI001", changed(healthy(), "node2", ui=dropped))
    assert (outcome.result.status, outcome.result.unproven) == (CheckStatus.SKIPPED, True)


def test_ui001_near_miss_nothing_is_reached_from_here() -> None:
    """Where not even the node's server can be reached, a refused port is no news of the instance."""
    unknown = Missing(EvidenceState.UNREACHABLE, "no server of the cluster answers from here")
    cluster = changed(healthy(), "node2", ui=REFUSED, running=unknown)
    assert judge("UI001", cluster).result.status is CheckStatus.SKIPPED


def test_ui001_an_instance_that_answers_is_reached_though_its_server_is_not() -> None:
    """As a node that shows the wizard does; another program on that port is no news of it."""
    unknown = Missing(EvidenceState.UNREACHABLE, "no server of the cluster answers from here")
    degraded = changed(with_ui(healthy(), 200, 503, 503), "node2", running=unknown)
    assert only("UI001", degraded).title == "node2 is degraded: 503"
    other = changed(with_ui(healthy(), 404, 404, 404), "node2", running=unknown)
    assert judge("UI001", other).result.status is CheckStatus.SKIPPED


@pytest.mark.parametrize("status", [204, 301, 302, 401, 403, 404, 405, 429, 500])
def test_ui001_near_miss_a_status_that_symphony_does_not_document(status: int) -> None:
    """It is neither health nor a fault, and the exit status stays 0."""
    result = judge("UI001", with_ui(healthy(), 200, status, 200)).result
    assert (result.status, result.unproven) == (CheckStatus.SKIPPED, False)
    assert result.reason == f"node2: /api/v1/health returned HTTP {status}, which Symphony does not document"


def test_a_node_that_is_down_is_said_to_be() -> None:
    down = Seen(Running(up=False, how="it refuses connections"), "node2:4222")
    (finding,) = judge("UI001", changed(healthy(), "node2", ui=REFUSED, running=down)).findings
    assert finding.detail.endswith("The NATS server of the node is down.")


ORIGIN = "127.0.0.1:56358 - websocket handshake error: origin not allowed: not in the allowed list"


def refused(message: str, *, times: int, ago: float = 60) -> Cluster:
    return with_log(healthy(), *[(ago, f"[ERR] {message}")] * times)


def test_ui002_absent() -> None:
    """No browser was refused."""
    assert judge("UI002", healthy()).result.status is CheckStatus.PASSED


def test_ui002_says_which_setting_to_change() -> None:
    finding = only("UI002", refused(ORIGIN, times=3))
    assert finding.title == "node2 refuses browsers: the address of their page is not allowed"
    assert "allowed_origins" in finding.remedies[0].title


def test_ui002_near_miss_other_handshakes() -> None:
    """A single page of another site, a refusal from yesterday, and a request that is no WebSocket handshake."""
    other = ORIGIN.replace("origin not allowed: not in the allowed list", "invalid value for header 'Upgrade'")
    for cluster in (refused(ORIGIN, times=2), refused(ORIGIN, times=9, ago=86_400), refused(other, times=9)):
        assert judge("UI002", cluster).result.status is CheckStatus.PASSED


def with_info(cluster: Cluster, replicas: int) -> Cluster:
    return replace(cluster, cluster_info=Seen(ClusterInfo(replicas), "cirata.services.cluster.info"))


@pytest.mark.parametrize(("nodes", "replicas"), [(1, 1), (2, 1), (3, 3), (4, 3), (5, 5)])
def test_ex001_absent(nodes: int, replicas: int) -> None:
    """Extensions are told what the cluster's size asks for."""
    assert judge("EX001", with_info(healthy(nodes), replicas)).result.status is CheckStatus.PASSED


@pytest.mark.parametrize(("nodes", "replicas"), [(1, 3), (2, 2), (3, 1), (4, 4), (5, 3)])
def test_ex001_another_count(nodes: int, replicas: int) -> None:
    (finding,) = judge("EX001", with_info(healthy(nodes), replicas)).findings
    assert finding.subject == Subject("cluster", "cirata.services.cluster.info")
    assert finding.nodes == tuple(f"node{number}" for number in range(1, nodes + 1))
    assert finding.evidence[0].actual == f"{replicas}"


@pytest.mark.parametrize(
    "state", [EvidenceState.NOT_ASKED, EvidenceState.UNREACHABLE, EvidenceState.DENIED, EvidenceState.UNREADABLE]
)
def test_ex001_near_miss_no_answer(state: EvidenceState) -> None:
    """A service that was not asked or does not answer is no agreement, and no fault either."""
    outcome = judge("EX001", replace(healthy(), cluster_info=Missing(state, "no answer")))
    assert (outcome.result.status, outcome.result.reason) == (CheckStatus.SKIPPED, "no answer")


@pytest.mark.parametrize(("up", "verb"), [(True, "restart"), (False, "start")])
def test_ui001_what_runs_is_restarted(*, up: bool, verb: str) -> None:
    """To start a service whose server runs does nothing."""
    running = Seen(Running(up=up, how="as its server says"), "VARZ")
    finding = only("UI001", changed(healthy(), "node2", ui=REFUSED, running=running))
    assert finding.remedies[0].lines[0] == f"sudo systemctl {verb} symphony"
