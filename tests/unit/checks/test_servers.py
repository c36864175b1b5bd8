"""SV004 and SV014: what the servers say of their own health, and changes that they do not apply."""

from __future__ import annotations

import json

import msgspec
import pytest
from msgspec.structs import replace

from symphony_doctor.model.cluster import ONE_SAMPLE, Cluster
from symphony_doctor.model.evidence import EvidenceState, Missing, Seen
from symphony_doctor.model.finding import Severity, Subject
from symphony_doctor.model.server import Health
from symphony_doctor.sources.nats import monitoring as answers
from symphony_doctor.testing import NOW, changed, healthy, judge

from .judging import causes, only, silent, skipped


def health_of(answer: dict[str, object]) -> Seen[Health]:
    """Read an answer as the source does."""
    return Seen(answers.health(msgspec.json.decode(json.dumps(answer).encode(), type=answers.Healthz)), "HEALTHZ")


def test_sv004_absent_on_three_nodes() -> None:
    """All servers answer ok."""
    assert silent("SV004", healthy())


@pytest.mark.parametrize(
    "answer",
    [
        {"status": "ok"},
        {"status": "ok", "status_code": 200},
        {"status": "ok", "status_code": 200, "errors": []},
        {"status": "ok", "status_code": 200, "errors": None, "error": ""},
    ],
    ids=["2.10", "2.11", "2.12", "2.15"],
)
def test_sv004_near_miss_answers_of_other_versions(answer: dict[str, object]) -> None:
    """Each version writes its ok with other fields beside it."""
    assert silent("SV004", changed(healthy(), "node2", health=health_of(answer)))


def test_sv004_near_miss_a_server_that_did_not_answer() -> None:
    """A server that was not heard is not unhealthy by its own words."""
    outcome = judge("SV004", changed(healthy(), "node2", health=Missing(EvidenceState.TIMED_OUT, "no answer")))
    assert outcome.findings == ()


def test_sv004_near_miss_a_server_that_has_just_started() -> None:
    """A server that started nine seconds ago is catching up."""
    sick = health_of({"status": "unavailable", "error": "not current"})
    server = replace(healthy().nodes[1].server.get(), started_at=NOW - 9)
    cluster = changed(healthy(), "node2", health=sick, server=Seen(server, "VARZ"))
    assert "just started" in skipped("SV004", replace(cluster, earlier=ONE_SAMPLE))
    assert silent("SV004", cluster), "the earlier sample was healthy"
    # one that has run for long has no such excuse
    assert [each.nodes for each in judge("SV004", changed(cluster, "node3", health=sick)).findings] == [("node3",)]


def test_sv004_near_miss_each_sample_has_another_new_stream() -> None:
    """A client creates streams, and each fails the health check during its first election."""

    def sample(*problems: str) -> Cluster:
        health = Health(ok=False, problems=tuple(f"JetStream stream 'A > {each}" for each in problems))
        return replace(changed(healthy(), "node2", health=Seen(health, "HEALTHZ")), earlier=ONE_SAMPLE)

    electing = "' is not current: group node unhealthy"
    before = Seen(sample(f"new1{electing}", f"old{electing}"), "earlier")
    assert silent("SV004", replace(sample(f"new2{electing}"), earlier=before))
    finding = only("SV004", replace(sample(f"new2{electing}", "old' is not current: stream not found"), earlier=before))
    assert [each.actual for each in finding.evidence] == ["JetStream stream 'A > old' is not current: stream not found"]


def test_sv004_near_miss_a_stream_that_is_copied() -> None:
    """A server that got a replica a moment ago copies the stream: that is not a fault."""
    sick = health_of({"status": "unavailable", "error": "JetStream stream 'A > S' is not current: stream catching up"})
    assert only("SV004", changed(healthy(), "node2", health=sick)).severity is Severity.INFO


@pytest.mark.parametrize(
    ("answer", "words"),
    [
        ({"status": "unavailable", "error": "JetStream is not current with the meta leader"}, "is not current"),
        (
            {"status": "error", "status_code": 503, "errors": [{"type": "STREAM", "error": "stream not found"}]},
            "stream not found",
        ),
        ({"status": "unavailable", "status_code": 503}, "no reason reported"),
    ],
    ids=["one error", "details", "no words"],
)
def test_sv004_fault_in_the_servers_words(answer: dict[str, object], words: str) -> None:
    """The server's own words are the title, with details or without."""
    finding = only("SV004", changed(healthy(), "node2", health=health_of(answer)))
    assert (finding.subject, finding.nodes) == (Subject("node", "node2"), ("node2",))
    assert words in finding.title


def test_sv004_follows_from_jetstream_that_is_off_on_another_node() -> None:
    """Two of three nodes store nothing: the third has no majority for its streams, and is not at fault."""
    cluster = changed(healthy(), "node2", jetstream_enabled=Seen(value=False, where="JSZ"))
    sick = Seen(Health(ok=False, problems=("JetStream stream 'A > KV_x' is not current: group node unhealthy",)), "H")
    assert causes(changed(cluster, "node1", health=sick), "SV004", "CF002") == {"node1": "CF002"}


def test_sv004_shows_the_first_ten_of_many_problems() -> None:
    """A server that lost its storage names every stream: the report stays readable."""
    health = Seen(Health(ok=False, problems=tuple(f"stream {number} not found" for number in range(12))), "HEALTHZ")
    evidence = only("SV004", changed(healthy(), "node2", health=health)).evidence
    assert [entry.actual for entry in evidence] == [f"stream {number} not found" for number in range(10)]


def stuck(changes: int) -> Cluster:
    """Return a cluster whose node2 applies none of so many changes."""
    group = healthy().nodes[1].meta_group.get()
    return changed(healthy(), "node2", meta_group=Seen(replace(group, stuck_changes=changes), "RAFTZ"))


def test_sv014_fault_changes_wait() -> None:
    """They explain why streams lack a replica on the node."""
    finding = only("SV014", stuck(6))
    assert (finding.nodes, finding.evidence[0].actual) == (("node2",), "6 changes waiting")
    assert finding.remedies[0].title.startswith("Restart Symphony on node2")


def test_sv014_absent() -> None:
    """Each server has applied all that it knows, or one did not answer."""
    assert silent("SV014", stuck(0))
    late = changed(healthy(), "node2", meta_group=Missing(EvidenceState.TIMED_OUT, "no answer"))
    assert judge("SV014", late).findings == ()
