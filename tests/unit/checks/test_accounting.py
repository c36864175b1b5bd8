"""CO005, CO006 and CO007: messages that are stuck, skipped, or removed before their delivery."""

from __future__ import annotations

from typing import Any

import pytest

from symphony_doctor.api import Cluster, Delivery, Seen, Severity
from symphony_doctor.testing import NOW, changed, healthy

from .judging import only, silent, skipped
from .message_flows import SECOND, consumer, having, sampled, stream

QUEUE = {"retention": "workqueue"}
INTEREST = {"retention": "interest"}
GAVE_UP = Delivery(200, redelivered=200, max_deliver=3)


@pytest.mark.parametrize("code", ["CO005", "CO006", "CO007"])
def test_a_bundle_without_positions_proves_nothing(code: str) -> None:
    assert "no filters and positions" in skipped(code, having(stream("JOBS", 1, 9, QUEUE), consumer("JOBS", None)))


def test_co005_absent() -> None:
    """Each job of a work queue is waiting or in flight."""
    jobs = consumer("JOBS", Delivery(4), waiting=6, unacknowledged=4, acknowledged=0)
    assert silent("CO005", having(stream("JOBS", 1, 10, QUEUE), jobs))


def test_co005_fault_given_up_jobs_fill_a_work_queue() -> None:
    """Publishers are refused, so it is an error."""
    full = stream("JOBS", 1, 200, QUEUE | {"discard": "new", "max_msgs": 200})
    finding = only("CO005", having(full, consumer("JOBS", GAVE_UP)))
    assert (finding.title, finding.severity) == ("Consumer worker gave up 200 messages of stream JOBS", Severity.ERROR)
    assert finding.remedies[0].lines[-1] == "nats consumer reset JOBS worker --sequence 1 -f"


@pytest.mark.parametrize(
    ("config", "policy", "level", "expected"),
    [
        (QUEUE, "all", 3, ["consumer add JOBS worker"]),
        (INTEREST, "all", 3, ["consumer add JOBS worker-again"]),
        (INTEREST, "all", 4, ["consumer reset JOBS worker", "consumer add JOBS worker-again"]),
        ({}, "new", 5, ["consumer add JOBS worker-again"]),
    ],
    ids=["no reset before 2.14", "deletion would remove the messages", "interest", "it would start at the end again"],
)
def test_co005_fault_only_ways_that_deliver(
    config: dict[str, Any], policy: str, level: int, expected: list[str]
) -> None:
    """The remedies depend on the retention, the deliver policy and the servers."""
    worker = consumer("JOBS", Delivery(200, 200, 3, ("JOBS.a",), policy))
    finding = only("CO005", having(stream("JOBS", 1, 200, config), worker, api_level=level))
    assert [" ".join(each.lines[-1].rpartition("&& ")[2].split()[1:5]) for each in finding.remedies] == expected


def test_co005_fault_messages_that_were_passed_stay_on_a_busy_stream() -> None:
    """The numbers change, and the first message stays."""

    def at(last: int) -> Cluster:
        events = stream("EVENTS", 1, last, INTEREST, messages=45, last_at=NOW)
        return having(
            events, consumer("EVENTS", Delivery(last), unacknowledged=5, acknowledged=last - 5, active_at=NOW)
        )

    finding = only("CO005", sampled(at(500), at(900)))
    assert finding.title == "Stream EVENTS keeps 40 messages that its consumers have passed"
    assert finding.remedies[0].commands

    upgrading = changed(sampled(at(500), at(900)), "node3", version=Seen("2.10.26", "INFO"))
    (remedy,) = only("CO005", upgrading).remedies
    assert (remedy.title.partition(".")[0], remedy.commands) == ("Complete the upgrade", ())


def test_co005_fault_a_work_queue_has_had_no_consumer_for_long() -> None:
    """Its first job is more than ten minutes old."""
    finding = only("CO005", having(stream("JOBS", 1, 7, QUEUE, first_at=NOW - 700)))
    assert (finding.title, finding.nodes) == ("Stream JOBS has 7 messages that no consumer selects", ("node1",))


def busy_queue(first: int, acknowledged: int) -> Cluster:
    """Return a work queue that was read before its consumer, so that it seems to have 15 messages too many."""
    jobs = stream("JOBS", first, first + 19, QUEUE, last_at=NOW)
    worker = consumer("JOBS", Delivery(first + 19), unacknowledged=5, acknowledged=acknowledged, active_at=NOW)
    return having(jobs, worker)


@pytest.mark.parametrize(
    "cluster",
    [
        sampled(busy_queue(100, 114), busy_queue(900, 914)),
        sampled(busy_queue(100, 99), busy_queue(100, 99)),
        having(stream("JOBS", 1, 7, QUEUE)),
        having(stream("JOBS", 1, 7, QUEUE, consumers=2), consumer("JOBS", Delivery(7))),
        having(stream("JOBS", 1, 7, QUEUE | {"allow_msg_schedules": True}), consumer("JOBS", Delivery(7))),
        having(stream("LOG", 1, 7), consumer("LOG", Delivery(7))),
        having(stream("LOG", 1, 7), consumer("LOG", Delivery(7, 3, 5), unacknowledged=3, acknowledged=4)),
        having(stream("LOG", 201, 300), consumer("LOG", GAVE_UP, waiting=100)),
        having(
            stream("EVENTS", 1, 7, INTEREST),
            consumer("EVENTS", Delivery(7)),
            consumer("EVENTS", Delivery(0), "slow", waiting=7),
        ),
    ],
    ids=[
        "acknowledged a moment ago",
        "the first job takes long",
        "the worker is about to start",
        "a consumer that is not reported",
        "schedules",
        "limits keep acknowledged messages",
        "attempts are left",
        "the given up messages have expired",
        "another consumer needs them",
    ],
)
def test_co005_near_miss(cluster: Cluster) -> None:
    """The numbers differ for a moment, or the messages stay by design."""
    assert silent("CO005", cluster)


def test_co006_absent() -> None:
    """The consumer has delivered the last message."""
    assert silent("CO006", having(stream("LOG", 1, 7), consumer("LOG", Delivery(7))))


def test_co006_fault_the_stream_lost_its_end() -> None:
    """The remedy says that it repeats acknowledged messages."""
    finding = only("CO006", having(stream("LOG", 1, 7), consumer("LOG", Delivery(50, stream_end=7))))
    assert finding.title == "Consumer worker is ahead of stream LOG by 43 messages"
    assert "also gets the acknowledged messages again" in finding.remedies[0].text


def test_co006_near_miss_the_consumer_was_read_after_its_stream() -> None:
    """A later state of the stream has the delivered messages."""

    def at(last: int, end: int = 0) -> Cluster:
        return having(stream("LOG", 1, last), consumer("LOG", Delivery(last + 3, stream_end=end)))

    assert silent("CO006", at(7, end=10))
    assert silent("CO006", sampled(at(7), at(90)))


def test_co007_absent() -> None:
    """A full stream still has the next message of its consumer."""
    assert silent("CO007", healthy())
    assert silent("CO007", having(stream("LOG", 401, 500, {"max_msgs": 100}), consumer("LOG", Delivery(400))))


@pytest.mark.parametrize(
    ("config", "command"),
    [
        ({"max_msgs": 100}, "--max-msgs 200"),
        ({"max_bytes": 310}, "--max-bytes 620"),
        ({"max_age": 600 * SECOND}, "--max-age 1200s"),
    ],
)
def test_co007_fault_each_limit(config: dict[str, Any], command: str) -> None:
    """The finding has the number of lost messages, and its remedy doubles the limit."""
    finding = only("CO007", having(stream("LOG", 401, 500, config), consumer("LOG", Delivery(20), waiting=100)))
    assert finding.title == "Stream LOG removed 380 messages before consumer worker delivered them"
    assert finding.remedies[0].lines == (f"nats stream edit LOG {command} -f",)


def overtaken(sequences: int, deliveries: int, filters: tuple[str, ...] = (), **state: Any) -> Cluster:
    """Return two samples of a consumer near the start of a full stream, and its progress between them."""

    def sample(sequence: int, count: int) -> Cluster:
        log = stream("LOG", sequence - 4, sequence + 95, {"max_msgs": 100}, **state)
        position = Delivery(sequence, filters=filters, count=count)
        return having(log, consumer("LOG", position, waiting=95, active_at=NOW - 1))

    return sampled(sample(1000, 300), sample(1000 + sequences, 300 + deliveries))


def test_co007_fault_a_slow_consumer_is_dragged_along() -> None:
    """It is never before the first message for long, but passes more sequences than it delivers."""
    title = only("CO007", overtaken(200, 40)).title
    assert " at least 160 messages " in title
    assert "consumer worker" in title


def test_co007_near_miss_passed_sequences_that_are_not_lost() -> None:
    """The consumer began late and keeps pace, it has a filter, or the stream has gaps."""
    assert silent("CO007", overtaken(40, 40))
    assert silent("CO007", overtaken(200, 40, ("LOG.a",)))
    assert silent("CO007", overtaken(200, 40, messages=98, stored_bytes=1))


def test_co004_fault_acknowledgements_come_too_late() -> None:
    """The ack floor keeps up, but each message is delivered ten times. One sample only raises the suspicion."""
    assert "repeats its deliveries" in skipped("CO004", delivering(100, 1000))
    finding = only("CO004", sampled(delivering(100, 1000), delivering(110, 1100)))
    assert finding.title == "Consumer worker of stream JOBS redelivered 90 times"


def test_co004_near_miss_repetitions_are_over_or_rare() -> None:
    """The client was corrected, the consumer was reset, or it repeats one message in ten."""
    assert silent("CO004", sampled(delivering(100, 1000), delivering(150, 1050)))
    assert silent("CO004", sampled(delivering(100, 1000), delivering(20, 1040)))
    assert silent("CO004", delivering(1000, 1100))


def delivering(sequence: int, count: int) -> Cluster:
    return having(stream("JOBS", 1, sequence), consumer("JOBS", Delivery(sequence, count=count), active_at=NOW - 1))


def test_co007_fault_a_mirror_still_has_them() -> None:
    """A remedy names the mirror. With a filter, the number is an upper bound."""
    log = stream("LOG", 401, 500, {"max_msgs": 100})
    copy = stream("COPY", 1, 500, {"mirror": {"name": "LOG"}})
    finding = only("CO007", having(log, copy, consumer("LOG", Delivery(20, filters=("LOG.a",)), waiting=50)))
    assert "removed up to 380 messages" in finding.title
    assert "from mirror COPY" in finding.remedies[1].title


@pytest.mark.parametrize(
    ("config", "state"),
    [
        ({"max_msgs": 100}, {"is_durable": False}),
        ({"max_msgs": 100}, {"delivery": Delivery(20, filters=("LOG.rare",)), "waiting": 1}),
        ({"max_msgs": 100, "max_msgs_per_subject": 1}, {}),
        ({"max_msgs": 100, "discard": "new"}, {}),
        ({"max_msgs": 5000}, {}),
    ],
    ids=["a viewer", "other subjects were removed", "values were replaced", "it refuses", "deleted by a client"],
)
def test_co007_near_miss(config: dict[str, Any], state: dict[str, Any]) -> None:
    """The client did not need the messages, or no limit removed them."""
    worker = consumer("LOG", **{"delivery": Delivery(20), "waiting": 100} | state)
    assert silent("CO007", having(stream("LOG", 401, 500, config), worker))


def test_co007_fault_an_interest_stream_without_a_consumer() -> None:
    """A client has published a second ago."""
    finding = only("CO007", having(stream("EVENTS", 41, 40, INTEREST, last_at=NOW - 1)))
    assert finding.title == "Stream EVENTS discards all new messages, because it has no consumer"


def test_co007_near_miss_an_interest_stream_that_is_read_or_idle() -> None:
    """Nothing is published, or a consumer or a source gets it."""
    written = stream("EVENTS", 41, 40, INTEREST, last_at=NOW - 1)
    assert silent("CO007", having(stream("EVENTS", 41, 40, INTEREST)))
    assert silent("CO007", having(written, consumer("EVENTS", Delivery(40))))
    assert silent("CO007", having(written, stream("ALL", 1, 40, {"sources": [{"name": "EVENTS"}]})))


@pytest.mark.parametrize(
    ("config", "first"),
    [
        ({"max_age": 86400 * SECOND}, 401),
        ({"max_age": 600 * SECOND}, 501),
        ({"max_age": 1800 * SECOND, "allow_msg_schedules": True}, 401),
    ],
    ids=["the stream is younger", "the last message was younger", "schedules have fired"],
)
def test_co007_absent_if_the_times_do_not_point_to_max_age(config: dict[str, Any], first: int) -> None:
    """Clients and schedules remove messages too."""
    assert silent(
        "CO007", having(stream("LOG", first, 500, config), consumer("LOG", Delivery(20), waiting=501 - first))
    )


def test_co005_leaves_the_messages_behind_a_consumer_that_is_ahead_to_co006() -> None:
    cluster = having(stream("JOBS", 1, 20, QUEUE), consumer("JOBS", Delivery(500, stream_end=20)))
    assert only("CO006", cluster)
    assert silent("CO005", cluster)
