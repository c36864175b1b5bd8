"""A remedy is withheld if the evidence shows that something which it needs is missing."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from symphony_doctor.api import Cluster, Finding, Missing, Reason, Remedy, Running, Seen, Severity, Subject, check
from symphony_doctor.diagnosis.engine.diagnose import diagnose
from symphony_doctor.model.steps import (
    BackupLocation,
    CopyConfiguration,
    CopyFiles,
    MakeDirectory,
    Move,
    MoveAside,
    Nats,
)
from symphony_doctor.safety.preconditions import check_preconditions
from symphony_doctor.testing import USER, changed, healthy

from .node_data import node_of

STORE = "/node2/storage/jetstream"
MOVE = Move(STORE, "/data/jetstream", node="node2")
COPY = CopyFiles("/node2/storage", "node1", "/node1/storage", node="node2")
STEP_DOWN = Nats(("stream", "cluster", "step-down"), "KV_jobs", ("--preferred", "node2"))


def without(**paths: str) -> Cluster:
    return changed(healthy(), "node2", **{kind: Missing.of(Reason.NOT_FOUND, path) for kind, path in paths.items()})


def emptied() -> Cluster:
    store = replace(node_of(healthy(), "node2").store.get(), accounts=())
    return changed(healthy(), "node2", store=Seen(store, STORE), stream_directories=Seen((), STORE))


@pytest.mark.parametrize(
    ("cluster", "step", "failed_precondition"),
    [
        (without(store=STORE), MOVE, f"{STORE} does not exist on node2"),
        (emptied(), COPY, "the store of node2 has vanished"),
        (emptied(), STEP_DOWN, "the store of node2 has vanished"),
        (changed(healthy(), "node2", running=Seen(Running(up=False, how=""), "")), STEP_DOWN, "node2 is down"),
        (without(nats_config="nats.config"), CopyConfiguration("node2"), "nats.config does not exist on node2"),
        (without(account_files="/node2/accounts"), replace(COPY, path="/node2/accounts"), "/node2/accounts does not"),
    ],
)
def test_a_step_that_needs_what_is_missing(cluster, step, failed_precondition):
    assert check_preconditions(cluster, [step]).failed_precondition.startswith(failed_precondition)
    assert check_preconditions(healthy(), [step]).steps == (step,)


@pytest.mark.parametrize(("stream", "is_missing"), [("KV_jobs", False), ("KV_gone", True)])
def test_the_directory_of_a_stream_must_be_listed(stream, is_missing):
    cluster = changed(healthy(), "node2", stream_directories=Seen(healthy().nodes[1].stream_directories.get(), STORE))
    step = replace(COPY, members=(f"jetstream/{USER}/streams/{stream}",))
    assert bool(check_preconditions(cluster, [step]).failed_precondition) == is_missing


@pytest.mark.parametrize(("account", "is_missing"), [(USER, False), ("A" * 56, True)])
def test_a_jwt_is_pushed_from_a_node_that_has_it(account, is_missing):
    path = f"{node_of(healthy(), 'node2').account_files.where}/{account}.jwt"
    push = Nats(("req", "$SYS.REQ.CLAIMS.UPDATE"), input=path, node="node2")
    assert bool(check_preconditions(healthy(), [push]).failed_precondition) == is_missing


def test_what_was_not_read_or_is_created_first_is_not_missing():
    unread = changed(healthy(), "node2", store=Missing.of(Reason.PERMISSION_DENIED, STORE))
    assert not check_preconditions(unread, [MOVE]).failed_precondition
    assert not check_preconditions(without(store=STORE), [MakeDirectory(STORE, node="node2"), MOVE]).failed_precondition


def test_nothing_is_moved_aside_that_does_not_exist():
    assert (
        check_preconditions(without(store=STORE), [MoveAside(STORE, BackupLocation(STORE), node="node2")]).steps == ()
    )


def test_the_report_withholds_the_remedy_of_any_check():
    @check("XY001", name="move-the-store", severity=Severity.WARNING, needs=())
    def move_the_store(cluster):
        """A store is in the wrong place."""
        yield Finding("Wrong place", "", Subject("node", "node2"), ("node2",), (), (Remedy("Move it", (MOVE,)),))

    (remedy,) = diagnose([move_the_store], without(store=STORE)).findings[0].finding.remedies
    assert remedy.text == f"Move it. First: This repair is not possible while {STORE} does not exist on node2"
    assert remedy.lines == ()
