"""ID001 to ID003: one identity for all nodes."""

from __future__ import annotations

from pathlib import Path

import pytest
from msgspec.structs import replace

from symphony_doctor.api import NOT_ASKED
from symphony_doctor.formats.nats import jwt_make, nkey
from symphony_doctor.model.command import Command, Operation
from symphony_doctor.model.evidence import EvidenceState, Missing, Reason, Seen
from symphony_doctor.model.finding import Subject
from symphony_doctor.model.identity import Flaw, OperatorIdentity, Preloaded
from symphony_doctor.model.server import Running
from symphony_doctor.testing import NOW, OPERATOR, SYMPHONY, SYSTEM, changed, healthy, token

from .configurations import operator, wizard
from .judging import only, silent, skipped
from .trees import Tree


def test_id001_absent_on_three_nodes() -> None:
    """All servers trust the same operator."""
    assert silent("ID001", healthy())


def test_id001_near_miss_operator_issued_again_on_one_node() -> None:
    """The same operator with another JWT, issued later and with more signing keys, is the same trust root."""
    again = token("operator", OPERATOR, OPERATOR, issued_at=int(NOW), signing_keys=("O" + "X" * 55,), digest="f" * 64)
    cluster = changed(healthy(), "node2", operator=Seen(OperatorIdentity((OPERATOR,), (again,)), "VARZ"))
    assert silent("ID001", cluster)


def test_id001_near_miss_operator_in_a_file(tmp_path: Path) -> None:
    """The operator's JWT in a file of its own on one node and in nats.config on the others."""
    tree = Tree(tmp_path)
    tree.write("node2", "operator.jwt", tree.identity.operator_jwt + "\n")
    tree.replace("node2", "nats.config", tree.identity.operator_jwt, "operator.jwt")
    for code in ("ID001", "ID004", "ID005", "CF009"):
        assert silent(code, tree.cluster())


def test_id001_near_miss_operator_file_left_behind(tmp_path: Path) -> None:
    """A copied directory without the operator's file leaves that node's operator unknown, not another one."""
    tree = Tree(tmp_path)
    tree.replace("node2", "nats.config", tree.identity.operator_jwt, "/etc/nats/operator.jwt")
    assert "cannot find the operator file /etc/nats/operator.jwt" in skipped("ID001", tree.cluster())
    assert skipped("ID005", tree.cluster())


def test_id001_fault_two_against_two() -> None:
    """Where no operator has the majority, all nodes are named and none is called right."""
    cluster = healthy(4)
    for node in ("node3", "node4"):
        cluster = changed(cluster, node, operator=operator("X"))
    finding = only("ID001", cluster)
    assert finding.subject == Subject("cluster", "operator")
    assert finding.nodes == ("node1", "node2", "node3", "node4")
    assert {entry.expected for entry in finding.evidence} == {"the same on all nodes"}


def test_id001_fault_copies_in_a_tie_from_the_node_with_the_most_data() -> None:
    """What is copied over is lost, and nothing is copied from a node whose operator is not known."""
    cluster = healthy(5)
    for node, letter, streams in (("node1", "X", 1), ("node2", "X", 0), ("node3", "Y", 3), ("node4", "Y", 2)):
        cluster = wizard(cluster, node, letter, streams=streams)
    cluster = changed(cluster, "node5", operator=Missing(EvidenceState.DENIED, "permission denied"), directory="/node5")
    (remedy,) = only("ID001", cluster).remedies
    assert remedy.title.startswith("Find out why")
    assert "files of node5 cannot" in remedy.title
    remedy = only("ID001", changed(cluster, "node5", running=Seen(Running(up=False, how="refused"), ""))).remedies[0]
    assert remedy.title.startswith("Copy symphony.config and nats.config from node3 to node1 and node2,")
    commands = [each for each in remedy.commands if isinstance(each, Command)]
    assert {each.node for each in commands if "JWTs of node3" not in each.comment} == {"node1", "node2", None}
    assert {each.node for each in commands if "JWTs of node3" in each.comment} == {"node3"}


def test_identities_are_replaced_and_nothing_is_deleted() -> None:
    """The discarded accounts/ would spread to all nodes; a store of another meta group is kept aside."""
    cluster = wizard(wizard(healthy(), "node2", "X", streams=0), "node3", "X", streams=0)
    for name in ("node2", "node3"):
        store = next(node.store.get() for node in cluster.nodes if node.name == name)
        cluster = changed(cluster, name, store=Seen(replace(store, accounts=("A" + "X" * 55,)), f"{name}/storage"))
    (remedy,) = only("ID004", cluster).remedies
    assert "from node1 to node2 and node3" in remedy.title
    commands = [each for each in remedy.commands if isinstance(each, Command)]
    assert all(each.arguments[-1].endswith(".part") for each in commands if "rm" in each.arguments)
    for name in ("node2", "node3"):
        moved = [each.arguments[3] for each in commands if each.node == name and "mv" in each.arguments]
        assert [path.rpartition("/")[2] for path in moved] == ["jetstream", "accounts"]
        assert [each.operation for each in commands if each.node == name and each.operation] == [
            Operation.STOP, Operation.REPLACE,
        ]  # fmt: skip


def test_a_node_gets_the_accounts_before_it_starts_with_another_identity() -> None:
    """With an empty resolver a server can lack streams until its next start."""
    (remedy,) = only("ID004", wizard(healthy(), "node2", "X", streams=0)).remedies
    commands = [each for each in remedy.commands if isinstance(each, Command)]
    here, there = (node.account_files.where for node in healthy().nodes[:2])
    moved = next(at for at, each in enumerate(commands) if "mv" in each.arguments and there in each.arguments)
    copied = next(at for at, each in enumerate(commands) if each.node == "node1" and here in each.arguments)
    started = next(at for at, each in enumerate(commands) if each.operation is Operation.REPLACE)
    named = next(at for at, each in enumerate(commands) if each.arguments[-2:] == (f"{there}.part", there))
    assert moved < copied < named < started


@pytest.mark.parametrize("has_started", [True, False])
def test_id002_moves_only_a_meta_group_that_exists(*, has_started: bool) -> None:
    """A node that has not started with its new system account has no directory of it."""
    own = "A" + "X" * 55
    store = healthy().nodes[1].store.get()
    accounts = (*store.accounts, healthy().nodes[0].system_account.get(), *([own] if has_started else []))
    cluster = changed(
        healthy(),
        "node2",
        system_account=Seen(own, "nats.config"),
        store=Seen(replace(store, accounts=accounts), "node2/storage"),
    )
    moved = [line.split()[3] for line in only("ID002", cluster).remedies[0].lines if line.startswith("sudo mv ")]
    assert [path.endswith(own) for path in moved] == [True, False] if has_started else [False]


def test_data_of_the_other_identity_is_saved_before_and_restored_afterwards() -> None:
    cluster = wizard(healthy(), "node2", "X", streams=0)
    own = replace(healthy().nodes[1].stream_directories.get()[0], account="A" + "X" * 55, name="TEST")
    store = replace(cluster.nodes[1].store.get(), accounts=(own.account,))
    cluster = changed(
        cluster,
        "node2",
        stream_directories=Seen((own,), "node2/storage"),
        store=Seen(store, "node2/storage"),
    )
    (remedy,) = only("ID004", cluster).remedies
    assert "Back up 1 stream of node2" in remedy.preconditions
    lines = [" ".join(each.arguments) for each in remedy.commands if isinstance(each, Command)]
    saved = next(at for at, line in enumerate(lines) if line.startswith("nats account backup"))
    copied = next(at for at, line in enumerate(lines) if line.startswith("scp"))
    restored = next(at for at, line in enumerate(lines) if line.startswith("nats stream restore"))
    assert saved < copied < restored


def test_id001_shows_the_key_of_an_operator_without_a_jwt() -> None:
    """A server that is configured with trusted keys has no operator JWT to take a name from."""
    keys = Seen(OperatorIdentity(("O" + "X" * 55,), ()), "VARZ")
    finding = only("ID001", changed(healthy(), "node2", operator=keys))
    assert [entry.actual for entry in finding.evidence] == [
        "OBBBBB…BBBB (symphony)",
        "OXXXXX…XXXX",
        "OBBBBB…BBBB (symphony)",
    ]


def test_id002_absent_on_three_nodes() -> None:
    """All servers have the same system account."""
    assert silent("ID002", healthy())


def test_id002_near_miss_named_by_the_operator_alone(tmp_path: Path) -> None:
    """A node whose nats.config leaves the system account to the operator's JWT has the same one."""
    tree = Tree(tmp_path)
    tree.replace("node2", "nats.config", f"system_account: {tree.identity.system.key}\n", "")
    tree.replace("node3", "nats.config", "system_account:", "system:")
    assert silent("ID002", tree.cluster())


def test_id002_fault_one_node_of_five() -> None:
    """One node with another system account is named alone."""
    finding = only("ID002", changed(healthy(5), "node4", system_account=Seen("A" + "X" * 55, "VARZ")))
    assert finding.nodes == ("node4",)
    assert finding.subject == Subject("cluster", "system_account")
    assert "from node1 to node4" in finding.remedies[0].title


def test_id003_absent_on_three_nodes() -> None:
    """All nodes preload the same JWTs."""
    assert silent("ID003", healthy())


def test_id003_near_miss_quotes_and_order(tmp_path: Path) -> None:
    """The same JWTs in quotes and in another order are the same preload."""
    tree = Tree(tmp_path)
    system = tree.identity.system
    symphony = tree.identity.symphony
    tree.replace(
        "node2",
        "nats.config",
        f"  {system.key}: {system.jwt}\n  {symphony.key}: {symphony.jwt}\n",
        f'  "{symphony.key}" = "{symphony.jwt}"\n  {system.key}: {system.jwt}\n',
    )
    assert silent("ID003", tree.cluster())


def test_id003_near_miss_resolver_holds_a_newer_jwt() -> None:
    """An account issued again is in every resolver and not in resolver_preload: that is how servers keep it."""
    from symphony_doctor.model.accounts import AccountFile

    cluster = healthy()
    newer = token("account", SYMPHONY, OPERATOR, issued_at=int(NOW) - 60, digest="e" * 64)
    for node in cluster.nodes:
        assert isinstance(node.account_files, Seen)
        files = tuple(
            replace(file, token=newer) if file.account == SYMPHONY else file for file in node.account_files.value
        )
        assert all(isinstance(file, AccountFile) for file in files)
        cluster = changed(cluster, node.name, account_files=Seen(files, node.account_files.where))
    for code in ("ID003", "AC002", "AC003"):
        assert silent(code, cluster)


def test_id003_fault_an_account_missing_on_one_node() -> None:
    """A node that preloads the system account alone is named."""
    cluster = healthy()
    only_system = (Preloaded(SYSTEM, token("account", SYSTEM, OPERATOR), "nats.config:20:3"),)
    finding = only("ID003", changed(cluster, "node3", preload=Seen(only_system, "nats.config")))
    assert (finding.subject, finding.nodes) == (Subject("cluster", "resolver_preload"), ("node3",))
    both = "ABBBBB…BBBB (SYS), digest AB000000; ACCCCC…CCCC (symphony), digest AC000000"
    assert [(entry.expected, entry.actual) for entry in finding.evidence] == [
        (both, both), (both, both), (both, "ABBBBB…BBBB (SYS), digest AB000000"),
    ]  # fmt: skip


def test_id003_fault_nothing_and_a_damaged_jwt() -> None:
    """What a node preloads is shown also where it is nothing, or no JWT."""
    damaged = (Preloaded(SYSTEM, Flaw("truncated", "it ends early"), "nats.config:20:3"),)
    cluster = changed(healthy(), "node1", preload=Seen((), "nats.config"))
    finding = only("ID003", changed(cluster, "node2", preload=Seen(damaged, "nats.config")))
    assert [entry.actual for entry in finding.evidence[:2]] == ["no accounts", "ABBBBB…BBBB (truncated)"]


def test_id002_near_miss_signing_keys_and_strict_operator(tmp_path: Path) -> None:
    """An operator that demands its signing keys, with all accounts signed by them, is one healthy identity."""
    tree = Tree(tmp_path)
    own = tree.identity
    claims = jwt_make.operator_claims(
        nkey.public_of_seed(own.operator_seed),
        "symphony",
        system_account=own.system.key,
        signing_keys=[
            nkey.public_of_seed(own.operator_signing_seed),
            nkey.public_of_seed(nkey.create_seed(nkey.NkeyKind.OPERATOR)),
        ],
    )
    claims["nats"]["strict_signing_key_usage"] = True
    operator_jwt = jwt_make.encode(claims, own.operator_seed, issued_at=int(NOW) - 60)
    signed = {
        each.jwt: jwt_make.encode(
            jwt_make.account_claims(each.key, each.name, jetstream=jwt_make.UNLIMITED_JETSTREAM),
            own.operator_signing_seed,
            issued_at=int(NOW) - 60,
        )
        for each in (own.system, own.symphony, tree.user)
    }
    for name in tree.names:
        for file in ("nats.config", "symphony.config"):
            tree.replace(name, file, own.operator_jwt, operator_jwt)
        tree.edit(name, "nats.config", lambda text: text.replace(own.system.jwt, signed[own.system.jwt]))
        tree.edit(name, "nats.config", lambda text: text.replace(own.symphony.jwt, signed[own.symphony.jwt]))
        for each in (own.system, own.symphony, tree.user):
            tree.write(name, f"accounts/{each.key}.jwt", signed[each.jwt])
    for code in ("ID001", "ID002", "ID003", "ID005", "AC002", "AC003"):
        assert silent(code, tree.cluster())


REJECTED = Missing.of(Reason.IDENTITY_REFUSED, "node2:4222", name="symphony.config")


@pytest.mark.parametrize("why", [REJECTED, Missing.of(Reason.NOT_SYSTEM_ACCOUNT, "node2:4222")])
def test_id007_fault_one_node_rejects_the_user(why: Missing) -> None:
    """The others accept it."""
    finding = only(
        "ID007", changed(changed(healthy(), "node1", directory="/node1"), "node2", server=why, nats_config=NOT_ASKED)
    )
    assert (finding.nodes, finding.remedies[0].lines) == (("node2",), ("symphony-doctor run --ssh",))


def test_id007_absent() -> None:
    """All nodes accept the user."""
    assert silent("ID007", healthy())


def test_id007_near_miss_all_nodes_reject_the_user() -> None:
    """The seed is wrong, and the nodes agree."""
    cluster = healthy()
    for node in cluster.nodes:
        cluster = changed(cluster, node.name, server=REJECTED)
    assert "rejected a user" in skipped("ID007", cluster)


def test_id007_near_miss_a_node_is_down() -> None:
    """A server that is down rejects nothing."""
    assert "down" in skipped("ID007", changed(healthy(), "node2", server=Missing.of(Reason.SERVER_DOWN)))
