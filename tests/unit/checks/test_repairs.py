"""What remedies give to the repairs that the doctor does itself, and what they say of restarts."""

from __future__ import annotations

import pytest

from symphony_doctor.api import Cluster, Command, Preloaded, Seen, StreamState
from symphony_doctor.testing import OPERATOR, SYSTEM, USER, changed, healthy, stream_state, token

from .account_states import lacking
from .judging import only, with_streams
from .links import GHOST, with_peers
from .stream_states import jobs, plus


def absent_from_a_member(cluster: Cluster) -> Cluster:
    _, member = jobs(cluster)

    def without_jobs(node: str, state: StreamState) -> StreamState | None:
        return None if state.config.name == "KV_jobs" and node == member else state

    return with_streams(cluster, without_jobs)


@pytest.mark.parametrize(
    ("code", "cluster", "action", "parameters"),
    [
        (
            "JS001",
            plus(healthy(), stream_state("KV_few", USER, ("node2",))),
            "stream.set-replicas",
            {"account": USER, "replicas": "3", "stream": "KV_few"},
        ),
        ("JS003", absent_from_a_member(healthy()), "stream.resubmit", {"account": USER, "stream": "KV_jobs"}),
        ("AC001", lacking(healthy(), "node2"), "account.push", {"account": USER}),
        ("JS007", with_peers(healthy(), GHOST), "meta.remove-peer", {"peer": "node4", "peer_id": GHOST.peer}),
    ],
)
def test_a_repair_is_told_what_it_is_for(code: str, cluster: Cluster, action: str, parameters: dict[str, str]) -> None:
    remedy = next(each for each in only(code, cluster).remedies if each.action is not None)
    assert (remedy.action, dict(remedy.parameters)) == (action, parameters)


@pytest.mark.parametrize(
    ("odd", "said"),
    [
        (("node5",), "node5: copy resolver_preload from node1, and restart Symphony there"),
        (
            ("node4", "node5"),
            "node4 and node5: copy resolver_preload from node1, and restart Symphony there, one node at a time",
        ),
    ],
)
def test_several_nodes_are_restarted_one_after_the_other(odd: tuple[str, ...], said: str) -> None:
    """The others keep the quorum."""
    cluster = healthy(5)
    for node in odd:
        preload = (Preloaded(SYSTEM, token("account", SYSTEM, OPERATOR), "nats.config:20:3"),)
        cluster = changed(cluster, node, preload=Seen(preload, "nats.config"))
    (remedy,) = only("ID003", cluster).remedies
    assert remedy.title == f"Edit nats.config on {said}"
    restarts = [each.node for each in remedy.commands if isinstance(each, Command) and each.operation]
    assert restarts == list(odd)
