"""Replicas that may lack messages: in a store that is newer than these, or after the loss of a block (DL011)."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from symphony_doctor.api import Affected, Cluster, LogEvent, LogKind, Operation, Seen, StoredCopies, StoredCopy
from symphony_doctor.model.evidence import Missing, Reason
from symphony_doctor.model.jetstream import Position
from symphony_doctor.model.log import INDEX_REBUILT
from symphony_doctor.safety.gate import Gate
from symphony_doctor.safety.system_account_restart import refusal_of_key_restart
from symphony_doctor.testing import NOW, changed, healthy, judge
from symphony_doctor.testing.parts import log

from .judging import only, silent

FOUNDED = NOW - 7200
REPLACED = NOW - 600


def with_new_store(
    began_at: float = REPLACED, written_at: float = REPLACED - 5, *, lacks_stream_list: bool = True
) -> Cluster:
    """Return a cluster in which the store of node3 began later, and the others have a message of its first stream."""
    cluster = healthy()
    stream = next(stream for stream in cluster.streams if "node3" in stream.directories)
    oldest = (Position(stream.account, stream.name, 5, written_at),)
    for node in cluster.nodes:
        store = replace(node.store.get(), began_at=FOUNDED, oldest_interest_messages=oldest)
        if node.name == "node3":
            store = replace(node.store.get(), began_at=began_at)
        jetstream = Missing.of(Reason.NO_CREDENTIALS) if lacks_stream_list else node.jetstream
        cluster = changed(cluster, node.name, store=Seen(store, node.store.where), jetstream=jetstream)
    return cluster


def test_dl011_fault_the_store_is_newer_than_a_message() -> None:
    """No server reports its replicas, so only the system account can show a loss."""
    finding = only("DL011", with_new_store())
    assert finding.nodes == ("node3",)
    assert "may lack messages on node3" in finding.title
    assert finding.claims == ()


def test_dl011_absent() -> None:
    """All stores have the same age."""
    assert silent("DL011", healthy())


NEAR_MISSES = {
    "the servers report their replicas": {"lacks_stream_list": False},
    "the older messages are gone": {"written_at": REPLACED + 5},
    "the age of the store is unknown": {"began_at": 0.0},
    "the stores began together": {"began_at": FOUNDED + 0.5, "written_at": FOUNDED + 0.2},
}


@pytest.mark.parametrize("case", NEAR_MISSES)
def test_dl011_near_miss(case: str) -> None:
    """The replicas can be compared, or the new store has had no message to copy."""
    assert judge("DL011", with_new_store(**NEAR_MISSES[case])).findings == ()


def with_gap(missing: int = 30, reindexed: str = "ORDERS", *, lacks_stream_list: bool = True) -> Cluster:
    """Return a cluster in which the blocks of ORDERS on node3 lack messages, and its server has rebuilt an index."""
    cluster = with_new_store(began_at=FOUNDED, lacks_stream_list=lacks_stream_list)
    copy = StoredCopy("ACCOUNT", "ORDERS", compared=2, affected=Affected(missing))
    warning = LogEvent(LogKind.OTHER, INDEX_REBUILT, reindexed, 1, 1, REPLACED, REPLACED, "errored", "journal")
    logs = Seen((replace(log("node3"), events=(warning,)),), "journal")
    return changed(cluster, "node3", stored_copies=Seen(StoredCopies((copy,)), "/store"), log=logs)


def test_a_gap_after_a_rebuilt_index_is_a_risk() -> None:
    finding = only("DL011", with_gap())
    assert (finding.nodes, finding.claims) == (("node3",), ())
    assert "ORDERS may lack messages on node3" in finding.title


@pytest.mark.parametrize("case", [{"missing": 0}, {"reindexed": "OTHER"}, {"lacks_stream_list": False}], ids=str)
def test_a_rebuilt_index_or_a_gap_alone_is_no_finding(case: dict) -> None:
    assert judge("DL011", with_gap(**case)).findings == ()


@pytest.mark.parametrize("cluster", [with_new_store(), with_gap()], ids=["new store", "lost block"])
def test_only_the_doubtful_node_may_restart_for_the_system_account(cluster: Cluster) -> None:
    gate = Gate(cluster, is_preview=True)
    obstacles = [refusal_of_key_restart(gate, node, Operation.RESTART) for node in cluster.nodes]
    assert ["node3 may lack messages" in refusal for refusal in obstacles] == [True, True, False]
