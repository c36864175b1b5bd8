"""JS008: a mirror that outlived its origin."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from msgspec.structs import replace

from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import Missing, Reason
from symphony_doctor.model.jetstream import Stream, StreamState, UpstreamState
from symphony_doctor.testing import NOW, changed, healthy

from .judging import only, silent, with_streams

ROLES = "KV_symphony_roles"


def mirrored(*, origin_created: float, origin_first: float, mirror_first: float) -> Cluster:
    """Set the times of a bucket and of alice's mirror of it, in seconds ago; 0 for no message."""

    def change(_: str, state: StreamState) -> StreamState:
        if state.config.name != ROLES:
            return state
        first = origin_first if state.config.mirror is None else mirror_first
        created = NOW - origin_created if state.config.mirror is None else NOW - 9000
        return replace(state, created_at=created, first_at=NOW - first if first else 0.0, messages=5 if first else 0)

    return with_streams(healthy(), change)


def test_js008_fault_the_origin_was_deleted_and_created_again() -> None:
    """The mirror waits for a sequence that the new origin reaches much later, and reports no lag."""
    finding = only("JS008", mirrored(origin_created=600, origin_first=500, mirror_first=8000))
    assert finding.title.endswith("mirrors messages of a deleted stream")
    assert finding.remedies[0].title.startswith("Restart Symphony on node1:")
    assert "in memory" in finding.remedies[0].title


@pytest.mark.parametrize(
    "cluster",
    [
        mirrored(origin_created=600, origin_first=8000, mirror_first=8000),
        mirrored(origin_created=600, origin_first=500, mirror_first=0),
        mirrored(origin_created=9000, origin_first=500, mirror_first=8000),
    ],
    ids=["an origin restored from a backup", "an empty mirror", "an origin that deleted its first messages"],
)
def test_js008_near_miss(cluster: Cluster) -> None:
    """The messages are those of the present origin."""
    assert silent("JS008", cluster)


@pytest.mark.parametrize(
    ("change", "independent"),
    [
        (lambda cluster: cluster, True),
        (lambda cluster: changed(cluster, "node3", jetstream=Missing.of(Reason.REQUEST_TIMED_OUT, "JSZ")), False),
        (lambda cluster: replace(cluster, streams=(*cluster.streams, other(cluster))), False),
    ],
    ids=["no server has it", "one server did not answer", "it exists"],
)
def test_js008_a_missing_origin_is_a_fault_by_itself(change: Callable[[Cluster], Cluster], independent: bool) -> None:  # noqa: FBT001
    """A broken route or a node that is down explains an origin that cannot be reached, not one that does not exist."""
    lost = UpstreamState("KV_gone", 0, -1.0, "stream not found")

    def follow(_: str, state: StreamState) -> StreamState:
        return replace(state, upstreams=(lost,)) if state.config.mirror == ROLES else state

    assert only("JS008", change(with_streams(healthy(), follow))).is_independent is independent


def other(cluster: Cluster) -> Stream:
    """Return a stream of alice with the name of the missing origin."""
    stream = next(each for each in cluster.streams if each.config.mirror == ROLES)
    return replace(stream, config=replace(stream.config, name="KV_gone", mirror=None), state=None)


def idle(*, mirror: str = "KV_absent", messages: int = 0, settings: tuple[tuple[str, str], ...] = ()) -> Cluster:
    """Let alice's mirror never have heard its origin."""

    def change(_: str, state: StreamState) -> StreamState:
        if state.config.mirror is None:
            return state
        config = replace(state.config, mirror=mirror, settings=settings)
        return replace(state, config=config, messages=messages, upstreams=(UpstreamState(mirror, 0, -1.0, None),))

    return with_streams(healthy(), change)


def test_js008_fault_an_empty_mirror_of_nothing_can_be_deleted() -> None:
    """The origin does not exist, and the mirror is empty."""
    inspection, restore, delete = only("JS008", idle()).remedies
    assert restore.lines[-1].endswith("backup restore DIR --account alice --stream KV_absent --temporary-keys")
    assert inspection.lines[0].startswith("nats stream info ")
    assert delete.title.startswith("Delete the empty mirror")
    assert delete.condition == "KV_absent is no longer needed"
    assert delete.lines == (f"nats stream rm {ROLES} -f",)


@pytest.mark.parametrize(
    "cluster",
    [
        idle(messages=3),
        idle(mirror="KV_jobs"),
        idle(settings=(("mirror.external.api", '"$JS.hub.API"'),)),
        changed(idle(), "node3", jetstream=Missing.of(Reason.REQUEST_TIMED_OUT, "JSZ")),
    ],
    ids=["the last copy", "an origin that exists", "an origin elsewhere", "a server that did not answer"],
)
def test_js008_near_miss_no_other_mirror_is_deleted(cluster: Cluster) -> None:
    """What it holds may be needed, or its origin may come back."""
    assert not [line for each in only("JS008", cluster).remedies for line in each.lines if " rm " in line]
