"""A remedy that restarts a node says if the restart would load an edit that it has nothing to do with."""

import pytest
from msgspec.structs import replace

from symphony_doctor.diagnosis.engine.diagnose import diagnose
from symphony_doctor.testing import changed

from .operators import Operator, checks


def first_remedy(edited_node, file):
    """The remedy sets max_file in the nats.config of node2, and restarts that node."""
    cluster = Operator("jetstream-limits", "system-account-ssh").cluster
    kind = file.replace(".", "_")
    config = getattr(cluster.node(edited_node), kind)
    edited = replace(config, value=replace(config.value, written_at=cluster.observed_at + 10))
    instance = cluster.node(edited_node).instance
    started = replace(instance, value=replace(instance.value, started_at=cluster.observed_at - 60))
    report = diagnose(checks(), changed(cluster, edited_node, instance=started, **{kind: edited}))
    (found,) = (root for root in report.roots if root.code == "CF003")
    return found.finding.remedies[0]


def test_an_edit_of_another_file_on_the_restarted_node_comes_first():
    (review,) = first_remedy("node2", "symphony.config").preconditions
    assert review.startswith("Review")
    assert "edit of symphony.config on node2" in review


@pytest.mark.parametrize(("node", "file"), [("node3", "symphony.config"), ("node2", "nats.config")])
def test_an_edit_on_another_node_or_in_the_repaired_file_does_not(node, file):
    assert first_remedy(node, file).preconditions == ()
