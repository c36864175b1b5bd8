"""JS027 and JS028: the subjects of streams against those of services and filters."""

from __future__ import annotations

from itertools import product
from typing import Any

import pytest
from msgspec.structs import replace

from symphony_doctor.api import Cluster, Delivery, Missing, Reason, Responder, Seen, Severity
from symphony_doctor.model.subjects import covers, overlap
from symphony_doctor.sources.bundles.pseudonyms import Pseudonyms
from symphony_doctor.testing import SYMPHONY, USER, changed, healthy

from .judging import jetstream_of, only, silent, skipped, with_log
from .message_flows import consumer, having, stream

PRICES = Responder(USER, "shop.prices.*", is_declared=True)


def test_overlap_and_covers_agree_with_all_short_subjects() -> None:
    subjects = [each for size in range(1, 5) for each in product("abc", repeat=size)]
    patterns = [each for size in range(1, 4) for each in product("ab*>", repeat=size) if ">" not in each[:-1]]

    def matches(pattern: tuple[str, ...], subject: tuple[str, ...]) -> bool:
        fits = len(subject) >= len(pattern) if pattern[-1] == ">" else len(subject) == len(pattern)
        return fits and all(one in {"*", ">", other} for one, other in zip(pattern, subject, strict=False))

    matched = {".".join(each): {one for one in subjects if matches(each, one)} for each in patterns}
    for one, other in product(matched, repeat=2):
        assert overlap(one, other) is bool(matched[one] & matched[other]), (one, other)
        assert covers(one, other) is (matched[one] >= matched[other]), (one, other)


def test_js027_absent() -> None:
    """The stream and the service have different subjects."""
    assert silent("JS027", having(stream("ORDERS", 1, 5), PRICES))


@pytest.mark.parametrize("subject", ["shop.>", "*.prices.eu"])
def test_js027_fault_a_stream_on_the_subject_of_a_service(subject: str) -> None:
    """A wildcard of the stream includes the subject of the service."""
    finding = only("JS027", having(stream("AUDIT", 1, 5, {"subjects": [subject]}), PRICES))
    assert finding.title == "Stream AUDIT acknowledges requests to the service on shop.prices.*"
    assert (finding.severity, finding.remedies[0].lines) == (Severity.ERROR, ("nats stream edit AUDIT --no-ack -f",))
    # the screen puts "Else:" before it
    assert finding.remedies[1].title.startswith("Change the subjects")


def test_js027_fault_the_services_of_symphony_are_in_another_account() -> None:
    """No client of the stream's account subscribes to them."""
    assert "cirata.services.>" in only("JS027", having(stream("AUDIT", 1, 5, {"subjects": ["cirata.>"]}))).title


@pytest.mark.parametrize(
    ("config", "service"),
    [
        ({"subjects": ["shop.>"], "no_ack": True}, PRICES),
        ({"subjects": ["shop.>"]}, replace(PRICES, account=SYMPHONY)),
        ({"subjects": ["shop.prices"]}, PRICES),
        ({"subjects": ["shop.>"]}, replace(PRICES, subject=">", is_declared=False)),
    ],
    ids=["it only records", "another account", "one token less", "a bridge"],
)
def test_js027_near_miss(config: dict[str, Any], service: Responder) -> None:
    """The stream does not acknowledge, or does not get the requests."""
    assert silent("JS027", having(stream("AUDIT", 1, 5, config), service))


def test_js027_unknown_clients_matter_only_if_a_stream_could_take_requests() -> None:
    """With buckets alone, the check passes."""

    def unknown(cluster: Cluster) -> Cluster:
        found = replace(jetstream_of(cluster, "node2"), responders=Missing.of(Reason.REQUEST_TIMED_OUT, "CONNZ"))
        return changed(cluster, "node2", jetstream=Seen(found, "JSZ"))

    assert "CONNZ" in skipped("JS027", unknown(having(stream("ORDERS", 1, 5))))
    assert silent("JS027", unknown(healthy()))


def filtering(config: dict[str, Any], *filters: str, waiting: int = 0) -> Cluster:
    reader = consumer("sale", Delivery(0, filters=filters), waiting=waiting)
    return having(stream("sale", 1, 5, config), stream("EU", 1, 5), reader)


def test_js028_absent() -> None:
    """The filter selects a part of the stream's subjects."""
    assert silent("JS028", filtering({}, "sale.*.paid"))


@pytest.mark.parametrize(
    ("cluster", "unmatched"),
    [
        (filtering({}, "sales.>"), "sales.>"),
        (filtering({}, "sale.eu", "sael.us", waiting=3), "sael.us"),
        (filtering({"mirror": {"name": "EU"}}, "sale.>"), "sale.>"),
        (filtering({"subject_transform": {"src": "sale.>", "dest": "new.>"}}, "sale.>"), "sale.>"),
    ],
    ids=["a typing error", "one of two", "a mirror has the subjects of its origin", "transformed subjects"],
)
def test_js028_fault_the_filter_of_a_consumer(cluster: Cluster, unmatched: str) -> None:
    """The finding names only the filter that matches nothing."""
    assert only("JS028", cluster).title == f"Consumer worker filters {unmatched}, which stream sale does not store"


@pytest.mark.parametrize(
    "config",
    [
        {"mirror": {"name": "EU", "filter_subject": "US.>"}},
        {"sources": [{"name": "EU", "subject_transforms": [{"src": "US.>", "dest": "all.>"}]}]},
    ],
)
def test_js028_fault_the_filter_of_a_mirror_or_source(config: dict[str, Any]) -> None:
    """The filter is compared with the subjects of the origin."""
    assert only("JS028", filtering(config)).title == "Stream sale copies US.>, which its origin EU does not store"


@pytest.mark.parametrize(
    "cluster",
    [
        filtering({}, "old.>", waiting=3),
        filtering({"sources": [{"name": "EU"}], "subjects": ["sale.>"]}, "EU.>"),
        filtering({"mirror": {"name": "EU"}}, "EU.paid"),
        filtering({"mirror": {"name": "EU", "subject_transforms": [{"src": "EU.>", "dest": "x.>"}]}}, "x.paid"),
        filtering({"mirror": {"name": "EU", "filter_subject": "US.>", "external": {"api": "$JS.hub.API"}}}, "US.a"),
        filtering({"subject_transform": {"src": "sale.*", "dest": "p.{{partition(3,1)}}.$1"}}, "p.2.*"),
        filtering({"subject_transform": {"src": "sale.*", "dest": "p.{{split(1,-)}}"}}, "p.a.b"),
        filtering({"mirror": {"name": "sale"}}, "a"),
    ],
    ids=["older messages", "sources", "mirror", "its transform", "another domain", "partitions", "split", "a circle"],
)
def test_js028_near_miss(cluster: Cluster) -> None:
    """The stream can have other subjects than those in its configuration."""
    assert silent("JS028", cluster)


@pytest.mark.parametrize("subject", ["sale", "sales", "presale", "sale_eu"])
def test_js028_near_miss_pseudonyms_keep_filters_and_subjects_alike(subject: str) -> None:
    """The name of the stream is a part of its subject."""
    cluster = filtering({"subjects": [f"{subject}.>"]}, f"{subject}.paid")
    anonymous = Pseudonyms(bytes(32), cluster).of(cluster)
    assert "sale" not in {each.name for each in anonymous.streams}
    assert silent("JS028", anonymous)


@pytest.mark.parametrize(
    ("subject", "deliveries", "config", "is_offered"),
    [
        ("sold.>", 5, {}, True),
        ("sold.>", 0, {}, False),
        ("EU.paid", 5, {}, False),
        ("a,b", 5, {}, False),
        ("*.a", 5, {"subjects": ["sale"]}, False),
        ("sold.>", 5, {"mirror": {"name": "EU"}}, False),
        ("sold.>", 5, {"subject_transform": {"src": ">", "dest": "new.>"}}, False),
    ],
    ids=["removed", "never stored", "moved", "a comma", "too wide", "a mirror", "a transform"],
)
def test_js028_offers_to_restore_a_subject(
    subject: str, deliveries: int, config: dict[str, Any], *, is_offered: bool
) -> None:
    reader = consumer("sale", Delivery(5, filters=(subject,), count=deliveries))
    remedy = only("JS028", having(stream("sale", 1, 5, config), stream("EU", 1, 5), reader)).remedies[0]
    assert dict(remedy.parameters).get("values") == ('{"subjects": ["sale.>", "sold.>"]}' if is_offered else None)
    assert remedy.is_choice == is_offered


def lacking_on(*nodes: str, name: str = "sale") -> Cluster:
    cluster = having(stream("sale", 1, 5))
    for node in nodes:
        found = replace(jetstream_of(cluster, node), unsubscribed=Seen(((USER, name, "sale.>"),), "SUBSZ"))
        cluster = changed(cluster, node, jetstream=Seen(found, "JSZ"))
    return cluster


def test_js036_absent() -> None:
    """Every subject has its subscription."""
    assert silent("JS036", lacking_on())


def test_js036_fault_on_the_leader_or_on_a_route() -> None:
    """The other nodes cannot know a subscription that the leader lacks."""
    assert only("JS036", lacking_on("node1", "node2", "node3")).nodes == ("node1",)
    assert only("JS036", lacking_on("node3")).nodes == ("node3",)


def test_js036_near_miss_a_stream_that_is_gone() -> None:
    """It was deleted during the diagnosis."""
    assert silent("JS036", lacking_on("node1", name="gone"))


def test_js036_names_the_connection_limit_only_if_the_leader_closed_internal_clients() -> None:
    """The same words about an ordinary client, or in the log of a follower, are not the origin."""
    closed = (7200, "[ERR] JETSTREAM - maximum account active connections exceeded")
    refused = (7200, "[ERR] 10.0.0.9:4711 - cid:12 - maximum account active connections exceeded")

    def detail(line: tuple[float, str], node: str) -> str:
        return only("JS036", with_log(lacking_on("node1"), line, (0, "[INF] the log goes on"), node=node)).detail

    assert "upgrade to NATS 2.10.28, 2.11.2 or later" in detail(closed, "node1")
    assert "connection limit" not in detail(closed, "node2")
    assert "connection limit" not in detail(refused, "node1")
