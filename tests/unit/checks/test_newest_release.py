"""What nats-server 2.15.4 does differently. The files and responses follow its source."""

import asyncio
import base64
import json
from types import SimpleNamespace

import pytest
from msgspec import convert
from msgspec.structs import replace

from symphony_doctor.api import Located, Operation, Seen
from symphony_doctor.changes.jetstream import account_edit
from symphony_doctor.changes.jetstream.account_watch import UpdateWatch
from symphony_doctor.changes.jetstream.resolvers import UPDATE
from symphony_doctor.formats.nats import jwt_make
from symphony_doctor.formats.nats.jwt import decode
from symphony_doctor.formats.nats.jwt_change import claims_of
from symphony_doctor.lab.identity import create_identity, create_user_account
from symphony_doctor.model.configuration import Stage
from symphony_doctor.safety.gate import Gate
from symphony_doctor.testing import NOW, changed, healthy, judge, judge_all

from .trees import Tree


def of_version(version):
    return changed(healthy(), "node2", version=Seen(version, "INFO"))


@pytest.mark.parametrize(("version", "is_reported"), [("2.14.11", True), ("2.15.3", True), ("2.15.4", False)])
def test_a_reload_ends_the_fetching_of_jwts_only_on_earlier_releases(version, is_reported):
    cluster = of_version(version)
    server = cluster.node("node2").server
    reloaded = replace(server.value, config_loaded_at=server.value.started_at + 60)
    cluster = changed(cluster, "node2", server=replace(server, value=reloaded))
    assert bool(judge("AC006", cluster).findings) is is_reported


@pytest.mark.parametrize(
    ("version", "expires_at", "is_refused"),
    [("2.15.4", NOW - 60, True), ("2.15.4", NOW + 3600, False), ("2.15.4", None, False), ("2.15.3", NOW - 60, False)],
)
def test_a_node_may_not_stop_if_it_would_refuse_its_expired_operator(version, expires_at, is_refused):
    cluster = of_version(version)
    config = cluster.node("node2").nats_config
    operator = Located(replace(config.value.operators[0].value, expires_at=expires_at), "nats.config:1:1")
    cluster = changed(cluster, "node2", nats_config=replace(config, value=replace(config.value, operators=(operator,))))
    assert bool(list(Gate(cluster).gate_refusals(("node2",), Operation.RESTART))) is is_refused


def with_ml_dsa(jwt, algorithm="ML-DSA-44", **changes):
    """Return a JWT with the header, the issuer and the size of a signature of ML-DSA."""
    claims = {**claims_of(decode(jwt)), "iss": "O" + "B" * 59, **changes}
    parts = (json.dumps({"typ": "JWT", "alg": algorithm}).encode(), json.dumps(claims).encode(), bytes(2420))
    return ".".join(base64.urlsafe_b64encode(part).rstrip(b"=").decode() for part in parts)


def verdict(tree):
    """Return the codes of the findings, and of the checks that would make the result unproven."""
    outcomes = judge_all(tree.cluster()).items()
    return {code for code, outcome in outcomes if outcome.findings or outcome.result.unproven} - {"JS005"}


@pytest.mark.parametrize("key", [None, "A" + "B" * 59], ids=["Ed25519 account", "ML-DSA account"])
def test_an_account_with_an_ml_dsa_signature_is_unknown(tmp_path, key):
    tree = Tree(tmp_path)
    key = key or tree.user.key
    for name in tree.names:
        tree.write(name, f"accounts/{key}.jwt", with_ml_dsa(tree.user.jwt, sub=key))
    assert verdict(tree) == set()
    assert "ML-DSA" in judge("AC003", tree.cluster()).result.reason


def test_another_algorithm_is_still_not_valid(tmp_path):
    tree = Tree(tmp_path)
    tree.write("node2", f"accounts/{tree.user.key}.jwt", with_ml_dsa(tree.user.jwt, "RS256"))
    assert "AC003" in verdict(tree)


def test_an_identity_with_ml_dsa_signatures_is_unknown(tmp_path):
    tree = Tree(tmp_path)
    identity = tree.identity
    for name in tree.names:
        for jwt in (identity.operator_jwt, identity.system.jwt, identity.symphony.jwt):
            for file in ("nats.config", "symphony.config"):
                tree.write(name, file, tree.read(name, file).replace(jwt, with_ml_dsa(jwt)))
        for account in (identity.system, identity.symphony, tree.user):
            tree.write(name, f"accounts/{account.key}.jwt", with_ml_dsa(account.jwt))
    assert verdict(tree) == set()


@pytest.mark.parametrize(
    ("setting", "accepting", "refusing"),
    [
        ("max_connect_line: 16384", "2.15.4", "2.15.3"),
        ('allowed_algorithms: ["Ed25519", "ML-DSA-65"]', "2.15.4", "2.14.11"),
        ('leafnodes { ping_interval: "20s", ping_max: 3 }', "2.14.10", "2.15.2"),
        ("gateway { ping_max: 3 }", "2.15.3", "2.14.9"),
        ("tls { verify: optional }", "2.15.4", "2.12.15"),
    ],
)
def test_a_new_setting_is_refused_only_by_earlier_releases(tmp_path, setting, accepting, refusing):
    tree = Tree(tmp_path)
    tree.edit("node1", "nats.config", lambda text: f"{text}{setting}\n")
    problems = tree.cluster(["node1"]).node("node1").nats_config.get().problems
    parsing = [problem for problem in problems if problem.stage is Stage.PARSING]
    refusals = [any(problem.concerns(version) for problem in parsing) for version in (accepting, refusing, None)]
    assert refusals == [False, True, False]


class Resolver:
    """The system account's client of one server that stores a JWT."""

    def __init__(self, version, operator, jwt):
        self._varz = {"version": version, "trusted_operators_claim": [claims_of(decode(operator))]}
        self._jwt = jwt

    async def servers(self, _subject, kind, **_):
        return {"node1": convert(self._varz, kind)}

    async def read_all(self, *_):
        return [self._jwt.encode()]


@pytest.mark.parametrize(("version", "age", "count"), [("2.15.4", 60, 0), ("2.15.4", 0, 1), ("2.15.3", 60, 1)])
def test_an_update_that_the_resolvers_refuse_is_not_carried_over(version, age, count):
    """With a new signature, the older JWT would undo what was changed since, such as a revocation."""
    identity = create_identity()
    stored = decode(create_user_account(identity, "alice").jwt)
    older = jwt_make.encode(claims_of(stored), identity.operator_signing_seed, issued_at=stored.issued_at - age)

    async def updates():
        resolver = Resolver(version, identity.operator_jwt, stored.text)
        watch = UpdateWatch(resolver, stored.subject)
        await account_edit.AccountEdit(resolver, watch, ()).read()
        await watch.receive(SimpleNamespace(subject=UPDATE, data=older.encode()))
        return watch.updates

    assert len(asyncio.run(updates())) == count
