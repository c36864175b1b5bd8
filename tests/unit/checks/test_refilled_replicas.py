"""Replicas whose stores lack messages, while their servers do not report them (DL011)."""

from __future__ import annotations

import pytest

from symphony_doctor.api import Affected, Cluster, Operation, Seen, Severity, StoredCopies, StoredCopy
from symphony_doctor.model.evidence import Missing, Reason
from symphony_doctor.safety.gate import Gate
from symphony_doctor.safety.system_account_restart import refusal_of_key_restart
from symphony_doctor.testing import changed, healthy, judge

from .judging import only, silent


def with_gap(missing: int = 30, *, lacks_stream_list: bool = True) -> Cluster:
    """Return a cluster in which the store of node3 lacks messages of ORDERS."""
    cluster = healthy()
    if lacks_stream_list:
        for node in cluster.nodes:
            cluster = changed(cluster, node.name, jetstream=Missing.of(Reason.NO_CREDENTIALS))
    copy = StoredCopy("ACCOUNT", "ORDERS", compared=2, affected=Affected(missing, 1, missing))
    return changed(cluster, "node3", stored_copies=Seen(StoredCopies((), counted=(copy,)), "/store"))


def test_dl011_fault_a_store_lacks_messages() -> None:
    """No server reports its replicas, so only the stores show the loss."""
    finding = only("DL011", with_gap())
    assert (finding.nodes, finding.claims, finding.severity) == (("node3",), (), Severity.ERROR)
    assert finding.title == "Stream ORDERS lacks messages in the store of node3"
    assert [entry.actual for entry in finding.evidence] == ["30 messages missing, sequences 1 to 30"]


def test_dl011_absent() -> None:
    """The servers report equal replicas."""
    assert silent("DL011", healthy())


@pytest.mark.parametrize("case", [{"missing": 0}, {"lacks_stream_list": False}], ids=str)
def test_dl011_near_miss(case: dict) -> None:
    """The stores agree, or the reports of the servers decide."""
    assert judge("DL011", with_gap(**case)).findings == ()


def test_only_the_incomplete_node_may_restart_for_the_system_account() -> None:
    cluster = with_gap()
    gate = Gate(cluster, is_preview=True)
    obstacles = [refusal_of_key_restart(gate, node, Operation.RESTART) for node in cluster.nodes]
    assert ["node3 may lack messages" in refusal for refusal in obstacles] == [True, True, False]
