"""No restart loads an edit that its remedy or its plan does not show."""

import pytest
from msgspec.structs import replace

from symphony_doctor.changes.session.repair_access import repair_access_of, shells_of
from symphony_doctor.changes.session.repair_options import RepairOptions
from symphony_doctor.changes.session.system_access import plan_key
from symphony_doctor.diagnosis.engine.diagnose import diagnose
from symphony_doctor.model.plan import Permit
from symphony_doctor.testing import changed

from .operators import Operator, checks


def with_edit(cluster, edited_node, file):
    kind = file.replace(".", "_")
    config = getattr(cluster.node(edited_node), kind)
    edited = replace(config, value=replace(config.value, written_at=cluster.observed_at + 10))
    instance = cluster.node(edited_node).instance
    started = replace(instance, value=replace(instance.value, started_at=cluster.observed_at - 60))
    return changed(cluster, edited_node, instance=started, **{kind: edited})


def first_remedy(edited_node, file):
    """The remedy sets max_file in the nats.config of node2, and restarts that node."""
    cluster = Operator("jetstream-limits", "system-account-ssh").cluster
    report = diagnose(checks(), with_edit(cluster, edited_node, file))
    (found,) = (root for root in report.roots if root.code == "CF003")
    return found.finding.remedies[0]


def test_an_edit_of_another_file_on_the_restarted_node_comes_first():
    (review,) = first_remedy("node2", "symphony.config").preconditions
    assert review.startswith("Review")
    assert "edit of symphony.config on node2" in review


@pytest.mark.parametrize(("node", "file"), [("node3", "symphony.config"), ("node2", "nats.config")])
def test_an_edit_on_another_node_or_in_the_repaired_file_does_not(node, file):
    assert first_remedy(node, file).preconditions == ()


def test_the_plan_of_a_restart_shows_the_edit_that_it_loads():
    operator = Operator("jetstream-limits", "system-account-ssh")
    assert [restart.consequences for restart in operator.plan("CF003", Permit).restarts] == [()]
    operator.cluster = with_edit(operator.cluster, "node2", "symphony.config")
    (restart,) = operator.plan("CF003", Permit).restarts
    assert "node2 loads the edit of symphony.config" in restart.consequences[0]


def test_no_node_with_an_edit_restarts_only_for_the_key():
    operator = Operator("r1-bucket", "monitoring-port-ssh")

    def key_plan(*edited_nodes):
        cluster = operator.cluster
        for name in edited_nodes:
            cluster = with_edit(cluster, name, "symphony.config")
        given = (operator.request, RepairOptions(), cluster)
        return plan_key(cluster, repair_access_of(*given), shells_of(*given))

    assert key_plan("node1", "node2").node == "node3"
    assert key_plan("node2", "node3").node == "node1"
    reason = key_plan("node1", "node2", "node3").reason
    assert "would load the edit of symphony.config" in reason
    assert "restart node1 --system-key" in reason
