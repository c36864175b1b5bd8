"""ID005, ID006: JWTs that a server accepts, for some time yet."""

from __future__ import annotations

from pathlib import Path

import pytest
from msgspec.structs import replace

from symphony_doctor.formats.nats.nkey import public_of_seed
from symphony_doctor.lab.identity import create_identity
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import EvidenceState, Missing, Seen
from symphony_doctor.model.finding import Severity, Subject
from symphony_doctor.model.identity import Located, OperatorIdentity, Token
from symphony_doctor.testing import NOW, OPERATOR, SYSTEM, USER, changed, healthy, stream_state, token

from .account_states import everywhere, with_user
from .judging import causes, found, only, silent, with_streams
from .trees import Tree

DAY = 86_400


def test_id005_absent_on_three_nodes(tmp_path: Path) -> None:
    """Every JWT of the configuration is signed by whom it should be."""
    assert silent("ID005", Tree(tmp_path).cluster())


def test_id005_near_miss_account_signed_by_a_signing_key(tmp_path: Path) -> None:
    """Accounts that one of the operator's signing keys signed are as good as those of the operator itself."""
    from symphony_doctor.lab.identity import sign_user_account

    tree = Tree(tmp_path)
    signed = sign_user_account(tree.identity, tree.identity.symphony.seed, "symphony")
    for name in tree.names:
        tree.edit(name, "nats.config", lambda text: text.replace(tree.identity.symphony.jwt, signed))
    assert silent("ID005", tree.cluster())


def test_id005_near_miss_expired_is_another_matter(tmp_path: Path) -> None:
    """A JWT that is out of date is intact: ID006 reports it, not this check."""
    assert silent("ID005", everywhere(healthy(), expires_at=int(NOW) - DAY))


@pytest.mark.parametrize(
    ("change", "said"),
    [
        (lambda jwt, _: jwt[:-8] + "AAAAAAAA", "signature"),
        (lambda jwt, _: jwt[: len(jwt) // 2], "is truncated: it ends in"),
        (lambda _, tree: tree.identity.operator_jwt, "expected type account"),
        (lambda _, tree: tree.user.jwt, "is the JWT of another account"),
        (lambda *_: create_identity().symphony.jwt, "is the JWT of another account"),
    ],
    ids=["signature", "cut off", "operator", "other account", "other cluster"],
)
def test_id005_fault_in_the_preload(change: object, said: str, tmp_path: Path) -> None:
    """A preloaded JWT that was changed, cut off or is of something else is found on the node that has it."""
    tree = Tree(tmp_path)
    own = tree.identity.symphony
    assert callable(change)
    tree.replace("node2", "nats.config", f"{own.key}: {own.jwt}", f"{own.key}: {change(own.jwt, tree)}")
    finding = only("ID005", tree.cluster())
    assert finding.nodes == ("node2",)
    assert said in finding.detail


def test_id005_fault_signed_by_another_operator(tmp_path: Path) -> None:
    """A preloaded account that another operator signed."""
    from symphony_doctor.lab.identity import sign_user_account

    tree = Tree(tmp_path)
    own = tree.identity.symphony
    foreign = sign_user_account(create_identity(), own.seed, "symphony")
    tree.replace("node3", "nats.config", f"{own.key}: {own.jwt}", f"{own.key}: {foreign}")
    finding = only("ID005", tree.cluster())
    assert (finding.nodes, "not a key of this cluster's operator" in finding.detail) == (("node3",), True)


def test_id005_fault_operator_changed(tmp_path: Path) -> None:
    """An operator JWT whose signature does not hold, in both files of one node."""
    tree = Tree(tmp_path)
    own = tree.identity.operator_jwt
    for file in ("nats.config", "symphony.config"):
        tree.replace("node1", file, own, own[:-6] + "AAAAAA")
    key = public_of_seed(tree.identity.operator_seed)
    assert {finding.subject for finding in found("ID005", tree.cluster())} == {
        Subject("setting", f"nats.config/{key}"), Subject("setting", f"symphony.config/{key}"),
    }  # fmt: skip


def test_id005_fault_beside_an_operator_in_a_file_that_is_not_here(tmp_path: Path) -> None:
    """Of several operators each is looked at; one that is cut off has no key to be called by."""
    tree = Tree(tmp_path)
    own = tree.identity.operator_jwt
    tree.replace("node1", "nats.config", f"operator: {own}", f'operator: ["/etc/nats/operator.jwt", "{own[:40]}"]')
    assert only("ID005", tree.cluster()).subject == Subject("setting", "nats.config/operator")


@pytest.mark.parametrize(
    ("operator", "said"),
    [
        (token("account", SYSTEM, OPERATOR), "is a JWT of type account; expected type operator"),
        (token("operator", OPERATOR, "O" + "X" * 55), "is signed by another operator"),
        (token("operator", OPERATOR, OPERATOR, strict_signing=True), f"is signed by {OPERATOR}, which is not a key of"),
    ],
    ids=["an account", "another operator", "signing keys alone"],
)
def test_id005_fault_of_an_operator_and_of_what_it_signs(operator: Token, said: str) -> None:
    """An operator that demands its signing keys does not accept what its own key has signed."""
    config = healthy().nodes[0].nats_config.get()
    config = replace(config, operators=(Located(operator, "nats.config:14:1"),))
    findings = found("ID005", changed(healthy(), "node1", nats_config=Seen(config, "nats.config")))
    assert said in findings[0].detail


def test_id005_folds_under_a_file_that_is_cut_off(tmp_path: Path) -> None:
    """nats.config ends within the operator's JWT, as a full disk leaves it: one problem, not two."""
    tree = Tree(tmp_path)
    tree.edit("node2", "nats.config", lambda text: text[: text.index("operator: ") + 300])
    assert set(causes(tree.cluster(), "ID005", "CF001").values()) == {"CF001"}


def test_id006_absent_without_expiry() -> None:
    """JWTs that never expire."""
    assert silent("ID006", healthy())


def test_id006_near_miss_expires_in_31_days() -> None:
    """A JWT that holds for longer than the threshold."""
    assert silent("ID006", everywhere(healthy(), expires_at=int(NOW) + 31 * DAY))


def test_id006_near_miss_valid_since_now() -> None:
    """A JWT whose time has just begun."""
    assert silent("ID006", everywhere(healthy(), not_before=int(NOW)))


def test_id006_near_miss_an_older_jwt_that_expired_beside_its_successor() -> None:
    """The account was issued again in time: one node still holds the old JWT, which AC002 reports."""
    cluster = everywhere(healthy(), issued_at=int(NOW) - DAY, digest="d" * 64)
    cluster = with_user(cluster, "node3", issued_at=int(NOW) - 40 * DAY, expires_at=int(NOW) - 5)
    assert silent("ID006", cluster)


@pytest.mark.parametrize(
    ("claims", "severity", "said"),
    [
        ({"expires_at": int(NOW)}, Severity.ERROR, "expired 1 minute ago"),
        ({"expires_at": int(NOW) - 3 * DAY}, Severity.ERROR, "expired 3 days ago"),
        ({"not_before": int(NOW) + 30}, Severity.ERROR, "is not valid yet (it becomes valid in 1 minute)"),
        ({"not_before": int(NOW) + 7200}, Severity.ERROR, "is not valid yet (it becomes valid in 2 hours)"),
        ({"expires_at": int(NOW) + 30 * DAY}, Severity.WARNING, "expires in 30 days"),
        ({"expires_at": int(NOW) + DAY}, Severity.WARNING, "expires in 1 day"),
        ({"expires_at": int(NOW) + 3600}, Severity.WARNING, "expires in 1 hour"),
        ({"expires_at": int(NOW) + 120}, Severity.WARNING, "expires in 2 minutes"),
    ],
)
def test_id006_fault_of_an_account(claims: dict[str, int], severity: Severity, said: str) -> None:
    """Expired, not yet valid, and soon to expire: each with its severity and its time in words."""
    finding = only("ID006", everywhere(healthy(), **claims))
    assert (finding.severity, finding.title.endswith(said)) == (severity, True), finding.title
    assert finding.subject == Subject("account", USER)
    (remedy,) = finding.remedies
    assert (
        f"tr -d '[:space:]' < {USER}.jwt | nats req --replies 0 '$SYS.REQ.CLAIMS.UPDATE' --force-stdin" in remedy.lines
    )
    # its streams are loaded only when a server starts
    assert ("sudo systemctl restart symphony" in remedy.lines) is said.startswith("expired")


@pytest.mark.parametrize(("expires_in", "cause"), [(-DAY, "ID006"), (3 * DAY, "")])
def test_id006_explains_streams_that_nobody_can_change(expires_in: int, cause: str) -> None:
    """Servers refuse all users of an expired account, also one who scales its streams."""
    one = stream_state("ORDERS", USER, ("node1",))
    cluster = with_streams(healthy(), lambda node, _: one if node == "node1" else None)
    assert causes(everywhere(cluster, expires_at=int(NOW) + expires_in), "JS001", "ID006") == {"ORDERS": cause}


def test_id006_names_the_file_of_each_node() -> None:
    """Each node's evidence is its own file, also where all hold the very same JWT."""
    cluster = everywhere(healthy(), expires_at=int(NOW) - DAY)
    for node in cluster.nodes:
        own = tuple(replace(each, source=f"/{node.name}/accounts") for each in node.account_claims.get())
        cluster = changed(cluster, node.name, account_claims=Seen(own, "accounts"))
    said = [(entry.source, entry.where) for entry in only("ID006", cluster).evidence]
    assert said == [(name, f"/{name}/accounts") for name in ("node1", "node2", "node3")]


def test_id006_fault_of_an_operator() -> None:
    """An operator's JWT that has expired: the servers go on, and the finding does not say otherwise."""
    cluster = healthy()
    old = token("operator", OPERATOR, OPERATOR, expires_at=int(NOW) - DAY)
    for node in cluster.nodes:
        config = replace(node.nats_config.get(), operators=(Located(old, "nats.config:1:1"),))
        operator = OperatorIdentity((OPERATOR,), (old,))
        cluster = changed(cluster, node.name, operator=Seen(operator, "VARZ"), nats_config=Seen(config, "nats.config"))
    finding = only("ID006", cluster)
    assert finding.subject == Subject("operator", OPERATOR)
    assert "keep running" in finding.detail
    assert "Edit nats.config on node1, node2 and node3: replace the operator's JWT" in finding.remedies[0].title
    assert not any("CLAIMS.UPDATE" in line for line in finding.remedies[0].lines)


def test_id006_a_renewed_operator_that_is_not_loaded_needs_a_restart() -> None:
    """No reload loads it, and the file needs no edit."""
    expired = token("operator", OPERATOR, OPERATOR, expires_at=int(NOW) - DAY)
    cluster = healthy()
    for node in cluster.nodes:
        cluster = changed(cluster, node.name, operator=Seen(OperatorIdentity((OPERATOR,), (expired,)), "VARZ"))
    title = only("ID006", cluster).remedies[0].title
    assert title.startswith("Restart Symphony on node1, node2 and node3,")
    assert "one node at a time" in title
    assert "renewed" in title


def test_id006_near_miss_deleted_on_all_nodes() -> None:
    """The servers have deleted the file of an account that expired: nothing is left to report, here or by AC001."""
    cluster = healthy()
    for node in cluster.nodes:
        assert isinstance(node.account_files, Seen)
        assert isinstance(node.account_claims, Seen)
        assert isinstance(node.accounts, Seen)
        files = tuple(file for file in node.account_files.value if file.account != USER)
        known = tuple(each for each in node.account_claims.value if each.key != USER)
        cluster = changed(
            cluster,
            node.name,
            account_files=Seen(files, "accounts"),
            account_claims=Seen(known, "accounts"),
            accounts=Seen(node.accounts.value - {USER}, "accounts"),
        )
    assert silent("ID006", cluster)
    assert silent("AC001", cluster)
    assert replace(cluster) == cluster


def given(*claims: Token) -> Cluster:
    return replace(healthy(), credentials=Seen(tuple(Located(each, "system.creds") for each in claims), "system.creds"))


def test_id006_fault_credentials_have_expired() -> None:
    """The user JWT of the credentials given is out of its time: the title names the file."""
    expired = token("user", "U" + "B" * 55, SYSTEM, expires_at=int(NOW) - 7200)
    finding = only("ID006", given(expired))
    assert finding.title == "The user JWT in system.creds expired 2 hours ago"
    assert finding.severity is Severity.ERROR
    assert finding.subject == Subject("file", "system.creds")


def test_id006_fault_credentials_expire_soon() -> None:
    """Credentials of a year that end in ten days are a warning."""
    year = token("user", "U" + "B" * 55, SYSTEM, issued_at=int(NOW) - 355 * 86_400, expires_at=int(NOW) + 10 * 86_400)
    finding = only("ID006", given(year))
    assert "system.creds expires in 10 days" in finding.title
    assert finding.severity is Severity.WARNING


@pytest.mark.parametrize("lifetime", [3600, 30 * DAY])
def test_id006_near_miss_credentials_made_for_a_short_time(lifetime: int) -> None:
    """Credentials that were issued for an hour or a month are renewed all the time: that they end soon is no news."""
    issued = int(NOW) - 60
    short = token("user", "U" + "B" * 55, SYSTEM, issued_at=issued, expires_at=issued + lifetime)
    assert silent("ID006", given(short))
    expired = token("user", "U" + "B" * 55, SYSTEM, expires_at=issued)
    assert only("ID006", given(short, expired)).severity is Severity.ERROR


def test_id006_absent_without_credentials() -> None:
    """Where no credentials were given, none can expire: the check is not undecided for want of them."""
    none = Missing(EvidenceState.ABSENT, "no credentials file (--creds)")
    assert silent("ID006", replace(healthy(), credentials=none))
