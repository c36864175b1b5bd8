"""CF019: an edit takes something away that a running server offers."""

import pytest
from msgspec.structs import replace

from symphony_doctor.api import Operation, Seen
from symphony_doctor.model.configuration import Listen
from symphony_doctor.model.instance import Instance
from symphony_doctor.safety.dropped_settings import dropped_settings
from symphony_doctor.safety.gate import Gate, RefusalKind
from symphony_doctor.testing import NOW, OPERATOR, changed, healthy, token

from .judging import only, silent

NODES = ("node1", "node2", "node3")


def edited(nodes=NODES, **fields):
    """Return a healthy cluster in which nats.config of some nodes was changed after the start."""
    cluster = healthy()
    for name in nodes:
        node = cluster.node(name)
        config = replace(node.nats_config.get(), written_at=NOW - 10, digest="sha256:other", **fields)
        instance = Seen(Instance("symphony", is_running=True, started_at=NOW - 3600), "host")
        cluster = changed(cluster, name, nats_config=Seen(config, config.path), instance=instance)
    return cluster


def test_cf019_absent():
    """The servers run with their files."""
    assert silent("CF019", healthy())


@pytest.mark.parametrize(
    ("fields", "key"),
    [({"client": Listen(None, 422, "n:2:1")}, "port"), ({"jetstream": None}, "jetstream")],
)
def test_an_edit_on_all_nodes_is_named_and_holds_back_each_restart(fields, key):
    cluster = edited(**fields)
    finding = only("CF019", cluster)
    assert (finding.nodes, finding.subject.name) == (NODES, f"nats.config/{key}")
    assert all(step.operation is None for remedy in finding.remedies for step in remedy.procedure)
    assert RefusalKind.EDIT in {
        gate_refusal.ground for gate_refusal in Gate(cluster).gate_refusals(("node2",), Operation.RESTART)
    }


def test_cf019_near_miss_a_file_is_written_again_with_the_values_in_use():
    """A deployment has changed nothing that the server offers."""
    assert silent("CF019", edited())


@pytest.mark.parametrize(("issuer", "is_needed"), [(OPERATOR, True), ("O" + "E" * 55, False)])
def test_the_symphony_account_of_another_operator_needs_no_seed(issuer, is_needed):
    """The servers have started with another identity, and their files were corrected since."""
    key = "A" + "E" * 55
    cluster = edited()
    for node in cluster.nodes:
        config = replace(node.symphony_config.get(), written_at=NOW - 10)
        cluster = changed(cluster, node.name, symphony_config=Seen(config, "symphony.config"))
    accounts = (*cluster.accounts, replace(cluster.accounts[0], key=key, token=token("account", key, issuer)))
    cluster = replace(cluster, accounts=accounts, symphony_account=key)
    lacking = {setting.key for setting in dropped_settings(cluster, cluster.node("node1"))}
    assert ("seed of the Symphony account" in lacking) is is_needed
