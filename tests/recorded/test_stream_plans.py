"""Plans for streams and the meta group, from what an operator without the system account sees."""

from __future__ import annotations

import asyncio
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from symphony_doctor.model.action import Refusal, RepairRefused
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.jetstream import StreamListing
from symphony_doctor.remedies.actions import meta, streams
from symphony_doctor.sources.bundle import read_bundle
from symphony_doctor.testing import judge
from symphony_doctor.workflows.gather import cluster_of
from tests.support.recordings import recording


def seen(fault: str, view: str = "symphony-seed-any-node") -> Cluster:
    return cluster_of(read_bundle(recording(f"hosts/{fault}").bundle(view)).snapshot)


def parameters(code: str, cluster: Cluster) -> dict[str, str]:
    (finding,) = judge(code, cluster).findings
    return dict(finding.remedies[0].parameters)


def test_a_stream_whose_leader_was_not_asked_is_planned_but_not_changed() -> None:
    cluster = seen("r1-bucket")
    (step,) = streams.set_replicas.plan(parameters("JS001", cluster), cluster)
    assert (step.access.account, step["had"], step["replicas"]) == (step["account"], "1", "3")
    action_io = Mock()
    with pytest.raises(RepairRefused, match="was not read"):
        asyncio.run(streams.set_replicas.apply(step, action_io))
    assert not action_io.mock_calls


def test_a_leader_that_was_asked_did_not_respond() -> None:
    cluster = seen("r1-bucket")
    wanted = parameters("JS001", cluster)
    listing = StreamListing(wanted["account"], Seen((), "STREAM.LIST"), (wanted["stream"],))
    refusal = streams.set_replicas.plan(wanted, replace(cluster, listings=(listing,)))
    assert isinstance(refusal, Refusal)
    assert "did not respond" in refusal.reason


def test_the_meta_log_gives_the_same_removal_as_the_leader() -> None:
    stored, reported = (
        meta.remove_peer.plan(parameters("JS007", cluster), cluster)
        for cluster in (seen("ghost-peer"), seen("ghost-peer", "system-account-ssh"))
    )
    assert not isinstance(stored, Refusal)
    assert stored == reported
