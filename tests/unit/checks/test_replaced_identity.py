"""ID008, ID009: the data on a node decides which identity is right."""

import pytest
from msgspec.structs import replace

from symphony_doctor.api import Operation, Prediction, Seen
from symphony_doctor.diagnosis.engine.diagnose import diagnose
from symphony_doctor.lab.identity import create_identity
from symphony_doctor.safety.gate import Gate
from symphony_doctor.testing import SYMPHONY, USER, changed, healthy, installed_checks
from tests.support.identities import with_identity, with_new_system_account

from .judging import found, only, silent
from .meta_groups import assignment, write_meta_group, write_stream
from .node_data import NODES, store
from .trees import Tree


@pytest.fixture
def tree(tmp_path):
    """Return three directories with a stream of a user and a bucket of Symphony."""
    made = Tree(tmp_path)
    streams = [(made.user.key, "ORDERS"), (made.identity.symphony.key, "KV_symphony_roles")]
    assignments = [assignment(account, stream, *NODES) for account, stream in streams]
    for name in NODES:
        write_meta_group(store(made, name), made.identity.system.key, NODES, assignments)
        for account, stream in streams:
            write_stream(store(made, name), account, stream, last=10)
    return made


def deploy(tree, identity, nodes=NODES, files=("nats.config", "symphony.config")):
    for address in tree.addresses:
        if address.name in nodes:
            for file, text in with_identity(tree.directory(address.name), address, identity).items():
                if file.name in files:
                    file.write_text(text)
    return tree.cluster()


def test_id008_absent_and_id009_absent(tree):
    """Files, servers and data have one identity."""
    for cluster in (healthy(), tree.cluster()):
        assert silent("ID008", cluster)
        assert silent("ID009", cluster)


@pytest.mark.parametrize("files", [("nats.config", "symphony.config"), ("nats.config",), ("symphony.config",)])
def test_another_identity_on_all_nodes_is_the_only_root_cause_and_has_no_move(tree, files):
    cluster = deploy(tree, create_identity(), files=files)
    (root,) = diagnose(installed_checks(), cluster).roots
    (remedy,) = root.finding.remedies
    assert (root.code, root.finding.nodes, remedy.action) == ("ID008", NODES, None)
    assert tree.identity.system.key in remedy.preconditions[0]
    assert {step.operation for step in remedy.procedure} == {None}
    assert Gate(cluster).gate_refusals(("node1",), Operation.START)
    assert "Restore these files first" in Prediction(cluster).refusal(needs_quorum=False)


def test_one_node_with_the_identity_of_the_data_outweighs_the_others(tree):
    (remedy,) = only("ID008", deploy(tree, create_identity(), nodes=("node1", "node2"))).remedies
    assert (remedy.action, dict(remedy.parameters)) == ("config.restore-identity", {"from": "node3"})


def test_a_move_is_offered_only_as_a_choice_and_only_if_all_accounts_can_log_in(tree):
    moved = with_new_system_account(tree.identity)
    restore, move = only("ID008", deploy(tree, moved)).remedies
    assert (restore.is_choice, move.is_choice) == (False, True)
    renames = [line for line in move.lines if " mv " in line]
    assert len(renames) == len(NODES)
    assert all(f"/{tree.identity.system.key} " in line and line.endswith(moved.system.key) for line in renames)


def test_id008_near_miss_a_blank_node_has_another_identity(tmp_path):
    """No data of this node shows which identity is right, so the comparison of the nodes reports it."""
    cluster = deploy(Tree(tmp_path), create_identity(), nodes=("node3",))
    assert silent("ID008", cluster)
    assert found("ID004", cluster)


def test_id009_near_miss_a_former_meta_group_is_left_in_the_store():
    """After a move to another system account, the server runs with the account that its files name."""
    cluster = healthy()
    for node in cluster.nodes:
        accounts = (*node.store.get().accounts, SYMPHONY, USER, "A" + "E" * 55)
        cluster = changed(cluster, node.name, store=Seen(replace(node.store.get(), accounts=accounts), "storage"))
    assert silent("ID009", cluster)


def test_id009_fault_a_server_runs_with_another_identity_than_its_files(tree):
    """The files of node2 were corrected after its start."""
    other = create_identity()
    (operator,) = deploy(tree, other, nodes=("node2",)).node("node2").nats_config.get().operators
    write_meta_group(store(tree, "node2"), other.system.key, NODES, [])
    (tree.directory("node2") / "accounts" / f"{other.system.key}.jwt").write_text(other.system.jwt)
    live = healthy().node("node2")
    server = replace(live.server.get(), system_account=other.system.key, operators=(operator.value,))
    cluster = changed(deploy(tree, tree.identity), "node2", server=Seen(server, "VARZ"), running=live.running)

    finding = only("ID009", cluster)

    (remedy,) = finding.remedies
    assert finding.nodes == ("node2",)
    assert [step.operation for step in remedy.commands if step.operation] == [Operation.STOP, Operation.START]
    moved = [line for line in remedy.lines if "mv " in line]
    assert len(moved) == 2
    assert all(other.system.key in line for line in moved)
