"""Snapshots with streams and consumers of one user, for the checks that account for messages."""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from symphony_doctor.api import Cluster, Consumer, Delivery, HeldStream, Responder, Seen, StreamState, UpstreamState
from symphony_doctor.formats.nats.stream_meta import canonical
from symphony_doctor.model.cluster import ONE_SAMPLE
from symphony_doctor.testing import NOW, USER, healthy, rebuilt, stream_state

from .judging import jetstream_of

SECOND = 10**9


def stream(name: str, first: int, last: int, config: dict[str, Any] | None = None, **state: Any) -> StreamState:
    """Return a stream on three nodes with all messages from one sequence to another, written some minutes ago."""
    config = {"name": name} | (config or {})
    mirror = config.get("mirror", {}).get("name")
    sources = tuple(each["name"] for each in config.get("sources", ()))
    if mirror is None and not sources:
        config.setdefault("subjects", [f"{name}.>"])
    plain = stream_state(name, USER, ("node1", "node2", "node3"), mirror=mirror)
    values = {
        "config": replace(plain.config, sources=sources, settings=canonical(config, str)),
        "first_sequence": first,
        "last_sequence": last,
        "messages": last - first + 1,
        "first_at": NOW - 400,
        "last_at": NOW - 300,
        "upstreams": tuple(UpstreamState(each, 0, 0.5, None) for each in filter(None, (mirror, *sources))),
    }
    return replace(plain, **values | state)


def consumer(of: str, delivery: Delivery | None, name: str = "worker", **state: Any) -> Consumer:
    """Return a durable consumer that has nothing to do and has acknowledged all that it delivered."""
    acknowledged = delivery.sequence if delivery else 0
    plain = Consumer(USER, of, name, "node1", 0, 0, 1000, acknowledged, has_client=True, is_paused=False, active_at=0)
    return replace(plain, **{"active_at": NOW - 300, "is_durable": True, "delivery": delivery} | state)


def having(*parts: StreamState | Consumer | Responder, api_level: int = 5) -> Cluster:
    """Return one sample of a healthy cluster to which these are added; node1 leads them."""
    cluster = healthy()
    nodes = []
    for node in cluster.nodes:
        found = jetstream_of(cluster, node.name)
        own = parts if node.name == "node1" else ()
        found = replace(
            found,
            api_level=api_level,
            streams=(*found.streams, *(each for each in parts if isinstance(each, StreamState))),
            consumers=tuple(each for each in own if isinstance(each, Consumer)),
            responders=Seen(tuple(each for each in own if isinstance(each, Responder)), "CONNZ"),
        )
        held = tuple(HeldStream(each.account, each.config, each) for each in found.streams)
        nodes.append(replace(node, jetstream=Seen(found, "JSZ"), streams=Seen(held, "JSZ")))
    return replace(rebuilt(cluster, nodes), earlier=ONE_SAMPLE)


def sampled(before: Cluster, now: Cluster) -> Cluster:
    """Return two samples, two seconds apart."""
    return replace(now, earlier=Seen(replace(before, observed_at=NOW - 2), "an earlier sample"))
