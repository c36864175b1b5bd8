"""A count of nodes says if it can lack some."""

from symphony_doctor.api import Kind, Missing, Reason
from symphony_doctor.diagnosis.engine.diagnose import diagnose
from symphony_doctor.model.cluster import CLUSTER_KINDS
from symphony_doctor.output.reports._area_facts import fact_of
from symphony_doctor.testing import changed, healthy, without


def nodes_row(cluster):
    return fact_of("Nodes", diagnose((), cluster))


def test_greetings_alone_do_not_show_the_nodes_that_are_down() -> None:
    cluster = healthy()
    assert not nodes_row(cluster).count.is_partial

    for kind in {*Kind} - CLUSTER_KINDS - {Kind.GREETING, Kind.RUNNING}:
        cluster = without(cluster, kind)
    denied = Missing.of(Reason.PERMISSION_DENIED, "nats.config")
    row = nodes_row(changed(cluster, "node1", nats_config=denied))
    assert (row.text, row.count.is_partial, row.is_complete) == ("3 are up; there may be others", True, False)
