"""AC001 to AC004: account JWTs in the resolvers."""

from __future__ import annotations

from pathlib import Path

import pytest
from msgspec.structs import replace

from symphony_doctor.formats.nats import jwt as jwts
from symphony_doctor.formats.nats import jwt_make, nkey
from symphony_doctor.lab.identity import create_identity, create_user_account, sign_user_account
from symphony_doctor.model.accounts import Account
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import EvidenceState, Missing, Seen
from symphony_doctor.model.finding import Severity, Subject
from symphony_doctor.model.identity import Flaw, Located, Tier
from symphony_doctor.model.reason import Reason
from symphony_doctor.model.server import Running
from symphony_doctor.testing import NOW, OPERATOR, SYMPHONY, SYSTEM, USER, changed, healthy, judge, token

from .account_states import everywhere, lacking, with_user
from .judging import found, only, silent
from .trees import Tree


def test_ac001_absent_on_three_nodes(tmp_path: Path) -> None:
    """All resolvers hold the same accounts."""
    assert silent("AC001", Tree(tmp_path).cluster())


def test_ac001_near_miss_expired_on_a_node_that_was_down() -> None:
    """Servers delete the file of an expired account; one that was down still has it. ID006 reports the expiry."""
    cluster = lacking(lacking(everywhere(healthy(), expires_at=int(NOW) - 60), "node1"), "node2")
    assert silent("AC001", cluster)
    assert found("ID006", cluster)


def test_ac001_near_miss_deleted_account_and_copies(tmp_path: Path) -> None:
    """What the server leaves of a deleted account, copies and other files are no accounts."""
    tree = Tree(tmp_path)
    gone = create_user_account(tree.identity, "bob")
    tree.write("node1", f"accounts/{gone.key}.jwt.deleted", gone.jwt)
    tree.write("node2", f"accounts/{tree.user.key}.jwt.bad", tree.user.jwt[:40])
    tree.write("node2", "accounts/alice-before-the-change.jwt", tree.user.jwt)
    tree.write("node3", "accounts/README", "put here by hand")
    assert silent("AC001", tree.cluster())


@pytest.mark.parametrize("kind", [{}, {"type": "generic"}], ids=["as nsc signs it", "with a type"])
@pytest.mark.parametrize(("seconds_later", "is_deleted"), [(60, True), (-60, False)])
def test_the_request_of_a_deletion_covers_the_older_jwts(tmp_path, kind, seconds_later, is_deleted) -> None:
    tree = Tree(tmp_path)
    key = tree.user.key
    seed = tree.identity.operator_seed
    claims = {"sub": nkey.public_of_seed(seed), "nats": {"accounts": [key], "version": 2, **kind}}
    request = jwt_make.encode(claims, seed, issued_at=jwts.decode(tree.user.jwt).issued_at + seconds_later)
    for name in ("node1", "node2"):
        (tree.directory(name) / f"accounts/{key}.jwt").unlink()
        tree.write(name, f"accounts/{key}.jwt.deleted", request)
    cluster = tree.cluster()
    assert found("AC012" if is_deleted else "AC001", cluster)
    assert silent("AC001" if is_deleted else "AC012", cluster)


def test_the_name_of_an_account_is_one_line(tmp_path: Path) -> None:
    tree = Tree(tmp_path)
    account = create_user_account(tree.identity, "bob\r\nHealthy:\u2028yes")
    tree.write("node1", f"accounts/{account.key}.jwt", account.jwt)
    assert tree.cluster().account(account.key).token.name == "bob Healthy: yes"


def test_ac001_near_miss_resolver_of_another_path(tmp_path: Path) -> None:
    """The resolver's directory has another name on one node; what is in it is the same."""
    tree = Tree(tmp_path)
    tree.replace("node2", "nats.config", 'dir: "accounts"', 'dir: "./jwt"')
    (tree.directory("node2") / "accounts").rename(tree.directory("node2") / "jwt")
    assert silent("AC001", tree.cluster())


def test_ac001_fault_directory_gone() -> None:
    """A resolver's directory that does not exist holds no account: each of them is missing there."""
    cluster = changed(healthy(), "node2", accounts=Missing(EvidenceState.ABSENT, "accounts does not exist", "accounts"))
    assert {finding.nodes for finding in found("AC001", cluster)} == {("node2",)}


def test_ac001_fault_names_the_nodes_without_and_with_the_jwt() -> None:
    """The finding names the nodes that lack the JWT, and pushes the copy of one that has it."""
    finding = only("AC001", lacking(lacking(healthy(), "node1"), "node3"))
    assert finding.nodes == ("node1", "node3")
    assert finding.detail.endswith("through node1 and node3.")
    assert [entry.actual for entry in finding.evidence] == ["missing", "present", "missing"]


@pytest.mark.parametrize(("age", "new"), [(119, True), (121, False)])
def test_ac001_fault_may_pass_where_the_account_is_new(age: int, new: bool) -> None:  # noqa: FBT001
    """Resolvers compare what they hold every two minutes: an account that was just registered may be on its way."""
    finding = only("AC001", lacking(everywhere(healthy(), issued_at=int(NOW) - age), "node1"))
    assert ("may still propagate" in finding.detail) is new


def never_pushed(cluster: Cluster, *, preloaded: bool) -> Cluster:
    """Return a cluster whose resolvers hold the system account alone, as `nsc generate config` sets it up."""
    for node in cluster.nodes:
        entries = tuple(each for each in node.preload.get() if preloaded or each.account == SYSTEM)
        own = Located(token("account", SYMPHONY, OPERATOR, name="symphony"), "symphony.config:5:3")
        config = replace(node.symphony_config.get(), tokens=(own,))
        cluster = changed(
            cluster,
            node.name,
            accounts=Seen(frozenset({SYSTEM}), "accounts"),
            preload=Seen(entries, "nats.config"),
            symphony_config=Seen(config, "symphony.config"),
        )
    return cluster


def test_ac001_fault_the_account_of_symphony_was_never_pushed() -> None:
    """No resolver has the account that symphony.config names: nothing else tells why its buckets are missing."""
    finding = only("AC001", never_pushed(healthy(), preloaded=False))
    assert finding.nodes == ("node1", "node2", "node3")
    assert finding.remedies[0].lines == ("nsc push --account symphony",)


def test_ac001_near_miss_an_account_that_is_preloaded() -> None:
    """The server stores preloaded accounts in its resolver when it starts."""
    assert silent("AC001", never_pushed(healthy(), preloaded=True))


def test_ac002_absent_on_three_nodes(tmp_path: Path) -> None:
    """All nodes hold the same JWT of each account."""
    assert silent("AC002", Tree(tmp_path).cluster())


def test_ac002_near_miss_line_ends(tmp_path: Path) -> None:
    """A file that a script or an editor ended with a newline holds the same JWT."""
    tree = Tree(tmp_path)
    tree.write("node2", f"accounts/{tree.user.key}.jwt", tree.user.jwt + "\n")
    tree.write("node3", f"accounts/{tree.user.key}.jwt", tree.user.jwt + "\r\n")
    assert silent("AC002", tree.cluster())
    assert silent("AC003", tree.cluster())


def test_ac002_near_miss_one_node_is_invalid(tmp_path: Path) -> None:
    """A file that is cut off is no older JWT: AC003 reports it alone."""
    tree = Tree(tmp_path)
    tree.write("node2", f"accounts/{tree.user.key}.jwt", tree.user.jwt[:200])
    assert silent("AC002", tree.cluster())
    assert found("AC003", tree.cluster())


def test_ac002_near_miss_nodes_of_two_operators(tmp_path: Path) -> None:
    """Where each node holds what its own operator signed there is nothing to compare: ID001 is the finding."""
    cluster = healthy()
    other = "O" + "X" * 55
    there = cluster.node("node2")
    assert there is not None
    assert isinstance(there.account_files, Seen)
    files = tuple(
        replace(file, token=token("account", file.account, other, digest="9" * 64))
        for file in there.account_files.value
    )
    from symphony_doctor.model.identity import OperatorIdentity

    trust = OperatorIdentity((other,), (token("operator", other, other),))
    cluster = changed(cluster, "node2", account_files=Seen(files, "accounts"), operator=Seen(trust, "VARZ"))
    assert silent("AC002", cluster)
    assert silent("AC003", cluster)


def test_ac002_fault_pushes_the_newest(tmp_path: Path) -> None:
    """Of three JWTs the one issued last is pushed, whichever node holds it."""
    tree = Tree(tmp_path)
    now = jwts.decode(tree.user.jwt).issued_at or 0
    for name, age in (("node1", 200), ("node3", 100)):
        older = sign_user_account(tree.identity, tree.user.seed, "alice", issued_at=now - age)
        tree.write(name, f"accounts/{tree.user.key}.jwt", older)
    finding = only("AC002", tree.cluster())
    assert finding.nodes == ("node1", "node3")
    assert str(tree.directory("node2")) in finding.remedies[-1].lines[1]


def test_ac002_fault_of_the_same_second(tmp_path: Path) -> None:
    """Two JWTs of one second: none is called the older one."""
    tree = Tree(tmp_path)
    now = jwts.decode(tree.user.jwt).issued_at
    twin = sign_user_account(tree.identity, tree.user.seed, "alice b", issued_at=now)
    tree.write("node2", f"accounts/{tree.user.key}.jwt", twin)
    finding = only("AC002", tree.cluster())
    assert "older" not in finding.title
    assert "same second" in finding.detail


def test_ac003_absent_on_three_nodes(tmp_path: Path) -> None:
    """Every file in the resolvers is a valid JWT of the account it is named for."""
    assert silent("AC003", Tree(tmp_path).cluster())


def test_ac003_near_miss_signing_keys(tmp_path: Path) -> None:
    """Accounts signed by the operator's signing key beside accounts signed by the operator itself."""
    tree = Tree(tmp_path)
    issuers = {jwts.decode(each.jwt).issuer for each in (tree.identity.system, tree.user)}
    assert len(issuers) == 2
    assert silent("AC003", tree.cluster())


def test_ac003_near_miss_operator_known_by_its_key_alone() -> None:
    """Without the operator's JWT its signing keys are not known: an account of such a key is no foreign one."""
    from symphony_doctor.model.identity import OperatorIdentity

    cluster = everywhere(healthy(), issuer="O" + "S" * 55)
    for node in cluster.nodes:
        cluster = changed(cluster, node.name, operator=Seen(OperatorIdentity((OPERATOR,), ()), "VARZ"))
    assert silent("AC003", cluster)


def test_ac003_near_miss_a_copy_in_the_directory(tmp_path: Path) -> None:
    """A copy under a name of its own harms no account: it is worth knowing and no error."""
    tree = Tree(tmp_path)
    tree.write("node2", "accounts/alice-before-the-change.jwt", tree.user.jwt)
    finding = only("AC003", tree.cluster())
    assert (finding.severity, finding.subject.kind) == (Severity.INFO, "file")


def flawed(tree: Tree, how: str) -> str:
    foreign = create_identity()
    return {
        "empty": "",
        "cut off": tree.user.jwt[: len(tree.user.jwt) // 2],
        "no JWT": "not a JWT at all",
        "signature": tree.user.jwt[:-8] + "AAAAAAAA",
        "other account": create_user_account(tree.identity, "bob").jwt,
        "operator": tree.identity.operator_jwt,
        "other operator": sign_user_account(foreign, tree.user.seed, "alice"),
    }[how]


@pytest.mark.quick_cases(1)
@pytest.mark.parametrize(
    ("how", "said"),
    [
        ("empty", "is not a valid JWT: empty"),
        ("cut off", "is truncated: it ends in"),
        ("no JWT", "is not a valid JWT: expected 3 parts"),
        ("signature", "has an invalid signature"),
        ("other account", "is the JWT of another account"),
        ("operator", "is a JWT of type operator"),
        ("other operator", "which is not a key of this cluster's operator"),
    ],
)
def test_ac003_fault_each_flaw(how: str, said: str, tmp_path: Path) -> None:
    """Each way in which a resolver's file can be wrong is named, and the good copy of another node is pushed."""
    tree = Tree(tmp_path)
    tree.write("node2", f"accounts/{tree.user.key}.jwt", flawed(tree, how))
    finding = only("AC003", tree.cluster())
    assert finding.nodes == ("node2",)
    assert said in finding.detail
    assert str(tree.directory("node1")) in finding.remedies[-1].lines[1]


def test_ac003_fault_on_every_node() -> None:
    """Where no node has a valid JWT nothing is pushed."""
    cluster = healthy()
    for node in cluster.nodes:
        assert isinstance(node.account_files, Seen)
        files = tuple(
            replace(file, token=Flaw("empty", "nothing in it")) if file.account == USER else file
            for file in node.account_files.value
        )
        cluster = changed(cluster, node.name, account_files=Seen(files, "accounts"))
    finding = only("AC003", cluster)
    assert finding.nodes == ("node1", "node2", "node3")
    assert finding.remedies[0].title.startswith("Reissue the account's JWT")
    needs, *pushes = finding.remedies[0].lines
    assert needs == "# Needs nats 0.3.1 or later"
    assert [USER in line for line in pushes] == [True, True]


def test_ac004_absent_on_three_nodes() -> None:
    """Every account grants JetStream but the system account."""
    assert silent("AC004", healthy())


def test_ac004_near_miss_system_account() -> None:
    """The system account never has JetStream, also where only one node says which account it is."""
    cluster = healthy()
    for name in ("node2", "node3"):
        cluster = changed(cluster, name, system_account=Missing(EvidenceState.ABSENT, "not set"))
    assert {account.key for account in cluster.accounts if account.token.grants_jetstream is False} == {SYSTEM}
    assert silent("AC004", cluster)


def test_ac004_near_miss_the_former_system_account() -> None:
    """The resolvers keep its JWT, and nobody needs JetStream there."""
    cluster = healthy()
    own = next(account for account in cluster.accounts if account.key == SYSTEM)
    key = "A" + "E" * 55
    former = replace(own, key=key, token=replace(own.token, subject=key))
    assert silent("AC004", replace(cluster, accounts=(*cluster.accounts, former)))


def test_ac004_near_miss_an_older_jwt_without_jetstream() -> None:
    """JetStream was granted later: the newest JWT counts, the older one on one node is AC002's."""
    cluster = everywhere(healthy(), digest="a" * 64)
    cluster = with_user(cluster, "node2", issued_at=int(NOW) - 30 * 86_400, grants_jetstream=False)
    assert silent("AC004", cluster)
    assert found("AC002", cluster)


def test_ac004_near_miss_a_file_with_the_jwt_of_another_account() -> None:
    """A file of one account that holds the system account's JWT says nothing of what the account grants."""
    cluster = healthy()
    there = cluster.node("node2")
    assert there is not None
    assert isinstance(there.account_claims, Seen)
    claims = tuple(
        Account(each.key, each.name, token("account", SYSTEM, OPERATOR, issued_at=int(NOW)), each.where)
        if each.key == USER
        else each
        for each in there.account_claims.value
    )
    assert silent("AC004", changed(cluster, "node2", account_claims=Seen(claims, "accounts")))


@pytest.mark.parametrize(("tiers", "missing"), [((1,), True), ((1, 3), False), ((0,), False), ((), False)])
def test_ac004_a_tier_for_the_replicas_of_the_cluster(tiers: tuple[int, ...], *, missing: bool) -> None:
    """Limits by tier need one for three replicas: without it no bucket of Symphony can be made."""
    cluster = healthy()
    limits = tuple(Tier(each, -1, -1, 0, 0) for each in tiers)
    accounts = tuple(
        replace(each, token=replace(each.token, tiers=limits)) if each.key == USER else each
        for each in cluster.accounts
    )
    cluster = replace(cluster, accounts=accounts)
    if not missing:
        assert silent("AC004", cluster)
        return
    finding = only("AC004", cluster)
    assert finding.title.endswith("does not allow JetStream for streams with 3 replicas")
    assert "10120" in finding.detail


def test_ac004_fault_after_a_change_of_rights() -> None:
    """The newest JWT of an account takes JetStream away: on which nodes it is held is told."""
    cluster = with_user(everywhere(healthy(), digest="a" * 64), "node3", issued_at=int(NOW), grants_jetstream=False)
    finding = only("AC004", changed(cluster, "node1", account_claims=Seen((), "accounts")))
    assert finding.subject == Subject("account", USER)
    assert (finding.nodes, finding.evidence[0].source) == (("node2", "node3"), "node2")


@pytest.mark.parametrize(("seconds", "gone"), [(-1, True), (0, True), (1, False), (2, False)])
def test_ac001_near_miss_the_second_of_the_expiry(seconds: int, gone: bool) -> None:  # noqa: FBT001
    """From the second of its expiry on an account is not looked for; before it is."""
    cluster = lacking(everywhere(healthy(), expires_at=int(NOW) + seconds), "node1")
    assert bool(judge("AC001", cluster).findings) is not gone


def test_ac001_fault_tells_where_it_was_looked_for(tmp_path: Path) -> None:
    """Each node says whether the file is there; what is pushed is the file of one that has it."""
    tree = Tree(tmp_path)
    (tree.directory("node2") / "accounts" / f"{tree.user.key}.jwt").unlink()
    finding = only("AC001", tree.cluster())
    assert (finding.subject.kind, finding.subject.name) == ("account", tree.user.key)
    assert [(entry.source, entry.actual) for entry in finding.evidence] == [
        ("node1", "present"), ("node2", "missing"), ("node3", "present"),
    ]  # fmt: skip
    assert str(tree.directory("node1") / "accounts" / f"{tree.user.key}.jwt") in finding.remedies[0].lines[1]


def test_ac001_fault_after_names_that_are_no_accounts(tmp_path: Path) -> None:
    """A copy under another name, which comes first by its name, hides no account that is missing."""
    tree = Tree(tmp_path)
    tree.write("node1", "accounts/A-copy.jwt", tree.user.jwt)
    (tree.directory("node2") / "accounts" / f"{tree.user.key}.jwt").unlink()
    assert only("AC001", tree.cluster()).nodes == ("node2",)


def test_ac002_fault_of_three_two_are_newest(tmp_path: Path) -> None:
    """The first node that holds the newest is the model, and the one older file is no tie."""
    tree = Tree(tmp_path)
    now = jwts.decode(tree.user.jwt).issued_at or 0
    older = sign_user_account(tree.identity, tree.user.seed, "alice", issued_at=now - 100)
    tree.write("node2", f"accounts/{tree.user.key}.jwt", older)
    finding = only("AC002", tree.cluster())
    assert finding.nodes == ("node2",)
    assert finding.title.endswith("is outdated on node2")
    assert finding.detail.startswith("node1 has a newer one")
    assert (finding.subject.kind, finding.subject.name) == ("account", tree.user.key)


def test_ac003_fault_after_a_sound_account_and_a_copy(tmp_path: Path) -> None:
    """A copy and accounts that are sound, which come before it, hide no JWT that is cut off."""
    tree = Tree(tmp_path)
    tree.write("node1", "accounts/A-copy.jwt", tree.user.jwt)
    for key in (tree.user.key, *(path.stem for path in (tree.directory("node2") / "accounts").glob("A*.jwt"))):
        path = tree.directory("node2") / "accounts" / f"{key}.jwt"
        path.write_text(path.read_text()[:200])
    findings = found("AC003", tree.cluster())
    assert {finding.subject.kind for finding in findings} == {"account", "file"}
    assert all(finding.nodes == ("node2",) for finding in findings if finding.subject.kind == "account")
    assert len(findings) > 1


def test_a_file_that_changed_while_it_was_read_hides_no_other(tmp_path: Path) -> None:
    """It is a gap; the files after it are judged all the same."""
    tree = Tree(tmp_path)
    tree.write("node1", "accounts/A-copy.jwt", tree.user.jwt)
    cluster = tree.cluster()
    there = cluster.node("node1")
    assert there is not None
    assert isinstance(there.account_files, Seen)
    first, *others = there.account_files.value
    moved = replace(first, token=Flaw(EvidenceState.CONTRADICTORY.value, "it changed while it was read"))
    broken = [replace(each, token=Flaw("cut off", "it is cut off")) for each in others]
    cluster = changed(cluster, "node1", account_files=Seen((moved, *broken), "accounts"))
    outcome = judge("AC003", cluster)
    assert outcome.findings
    assert outcome.result.reason.startswith("node1: it changed while it was read")


def test_a_jwt_of_another_operator_is_invalid_and_not_another_version() -> None:
    cluster = with_user(healthy(), "node2", issuer="O" + "X" * 55, digest="9" * 64)
    assert silent("AC002", cluster)
    assert only("AC003", cluster).nodes == ("node2",)


def test_ac001_a_server_that_has_loaded_the_account_goes_on() -> None:
    """The file matters only for the next start, so the finding claims nothing about logins."""
    finding = only("AC001", lacking(healthy(), "node2"))
    assert "still has the account" in finding.detail
    assert "After a restart" in finding.detail
    assert not finding.claims


@pytest.mark.parametrize(("is_up", "when"), [(True, "Now or after a restart"), (False, "After the next start")])
def test_ac001_without_the_report_of_the_server_names_a_risk(is_up: bool, when: str) -> None:  # noqa: FBT001
    running = Seen(Running(up=is_up, how="INFO"), "")
    cluster = changed(lacking(healthy(), "node2"), "node2", jetstream=Missing.of(Reason.NOT_GIVEN), running=running)
    assert only("AC001", cluster).detail.startswith(f"{when}, its users may be unable to log in through node2")
