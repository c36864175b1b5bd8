"""DL009: restore points and second copies, in real directories."""

from __future__ import annotations

import shutil

import pytest
from msgspec.structs import replace

from symphony_doctor.api import RestorePoint, Seen, Severity
from symphony_doctor.model.restore_points import marker_file_name
from symphony_doctor.sources.bundles.pseudonyms import Pseudonyms
from symphony_doctor.testing import USER, changed, healthy, judge

from .judging import only, silent
from .meta_groups import write_stream
from .node_data import node_of, store
from .trees import Tree


@pytest.fixture
def tree(tmp_path):
    made = Tree(tmp_path)
    write_stream(store(made, "node2"), USER, "ORDERS", last=100)
    return made


def keep(tree, name):
    """Copy ORDERS to a directory beside the store, and return its live directory."""
    write_stream(store(tree, "node2").parent / name, USER, "ORDERS", last=100)
    return store(tree, "node2") / USER / "streams" / "ORDERS"


@pytest.mark.parametrize("name", ["restore-point-1", "restore-point-1.compared"])
def test_dl009_fault_the_server_has_deleted_a_kept_stream(tree, name):
    """The loss shows even if the command was killed before its comparison."""
    shutil.rmtree(keep(tree, name))
    finding = only("DL009", tree.cluster())
    assert finding.title == "node2 deleted data of 1 stream; the doctor has kept a copy"
    assert (finding.severity, finding.remedies[0].action) == (None, "stream.restore-kept")


def test_dl009_fault_a_second_copy_is_left_to_its_owner(tree):
    """No action may replace the stream of the cluster with it."""
    keep(tree, "second-copies.before-1")
    finding = only("DL009", tree.cluster())
    assert (finding.title, finding.severity) == ("node2 keeps a second copy of ORDERS", Severity.WARNING)
    assert [remedy.action for remedy in finding.remedies] == [None]


def test_dl009_absent():
    """No store has a copy beside it."""
    assert silent("DL009", healthy())


def test_dl009_near_miss_a_command_still_waits_for_its_comparison(tree):
    """A problem would count as harm that this command has done."""
    (keep(tree, "restore-point-1") / marker_file_name("restore-point-1")).touch()
    finding = only("DL009", tree.cluster())
    assert (finding.severity, finding.remedies[0].action) == (Severity.INFO, "stream.compare-kept")


def test_dl009_near_miss_a_copy_that_was_never_complete(tree):
    """The server did not start after it."""
    keep(tree, "restore-point-1.part")
    assert judge("DL009", tree.cluster()).findings == ()


def test_an_unreadable_restore_point_is_not_an_empty_one():
    unreadable = replace(node_of(healthy(), "node2").store.get(), restore_points=(RestorePoint("/point", None),))
    outcome = judge("DL009", changed(healthy(), "node2", store=Seen(unreadable, "")))
    assert [gap.node for gap in outcome.result.gaps] == ["node2"]


def test_an_anonymized_restore_point_stays_compared():
    path = Pseudonyms(bytes(32), ()).name("/acme/restore-point-1.compared")
    assert "acme" not in path
    assert RestorePoint(path, ()).is_compared
