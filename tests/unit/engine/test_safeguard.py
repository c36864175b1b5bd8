"""Remedies that would destroy data are not shown; those whose cost is unknown say what must be known first."""

from __future__ import annotations

from msgspec.structs import replace

from symphony_doctor.diagnosis.engine.diagnose import diagnose
from symphony_doctor.legacy.commands import to_typed_steps
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import Command, Operation
from symphony_doctor.model.evidence import EvidenceState, Missing, Seen
from symphony_doctor.model.finding import Remedy
from symphony_doctor.model.jetstream import MetaStore
from symphony_doctor.model.raft import peer_id
from symphony_doctor.model.server import Running
from symphony_doctor.safety.refusal import nodes_by_operation_of
from symphony_doctor.testing import SYSTEM, changed, healthy, installed_checks

NODES = ("node1", "node2", "node3")
NO_STORE = Missing(EvidenceState.ABSENT, "no such directory")
UNSEEN = Missing(EvidenceState.NOT_ASKED, "its directory was not given")


def two_down(store: Missing) -> Cluster:
    """Return three nodes of which two are down, with this to say of their stores; the third one has the data."""
    cluster = healthy()
    gone = Missing(EvidenceState.UNREACHABLE, "its server is down")
    for name in NODES[:2]:
        running = Seen(Running(up=False, how="connection refused"), "INFO")
        cluster = changed(
            cluster, name, running=running, jetstream=gone, server=gone, store=store, stream_directories=store
        )
    node3 = next(node for node in cluster.nodes if node.name == "node3")
    meta = MetaStore(SYSTEM, 3, tuple(map(peer_id, NODES)), 40, ())
    return changed(cluster, "node3", store=Seen(replace(node3.store.get(), meta=Seen(meta, "storage")), "storage"))


def remedies_of(cluster: Cluster, code: str) -> tuple[Remedy, ...]:
    (found,) = (each for each in diagnose(installed_checks(), cluster).findings if each.code == code)
    return found.finding.remedies


def test_nobody_is_told_to_start_the_empty_nodes() -> None:
    first = remedies_of(two_down(NO_STORE), "QU001")[0]
    assert first.title.startswith("Do not start node1 yet: nodes with empty stores would outvote")
    assert first.after == ("DL002",)
    assert first.commands == ()


def test_the_procedure_that_avoids_the_loss_is_shown() -> None:
    assert any(command.startswith("sudo ") for command in remedies_of(two_down(NO_STORE), "DL002")[0].lines)


def test_what_is_unknown_is_a_condition() -> None:
    """The disks of the two were not looked at: they may be new."""
    first = remedies_of(two_down(UNSEEN), "QU001")[0]
    assert first.preconditions[0].startswith("Make sure that storage/jetstream on node1, node2 is not empty")
    assert first.commands


def test_operations_by_what_they_do() -> None:
    start = Command(("a",), "node1", operation=Operation.START)
    remedy = Remedy("t", (start, replace(start, node="node2"), Command(("b",), operation=Operation.REMOVE, target="X")))
    assert nodes_by_operation_of(to_typed_steps(remedy.commands)) == {
        Operation.START: ("node1", "node2"),
        Operation.REMOVE: ("X",),
    }
