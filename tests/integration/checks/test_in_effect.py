"""Imports and subjects that are declared, and that a server has not put into effect."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from itertools import count
from typing import Any

import nats.errors
import pytest

from symphony_doctor.formats.nats import jwt_make
from symphony_doctor.lab import buckets, control
from symphony_doctor.lab.cluster import Lab
from symphony_doctor.lab.identity import AccountKeys, create_user_account, credentials
from tests.support.diagnosing import Doctor
from tests.support.fixing import Repairer
from tests.support.servers import server_of

pytestmark = pytest.mark.cluster
Json = dict[str, Any]
VERSIONS = pytest.mark.parametrize("version", ["", "2.10.26"])


def found(lab: Lab, code: str, mode: str = "nats") -> dict[str, Json]:
    _, report = Doctor(lab).run(mode, "--select", code)
    assert [each["status"] for each in report["checks"] if each["code"] == code] in (["passed"], ["failed"])
    return {each["subject"]["name"]: each for each in report["findings"]}


class Accounts:
    """New accounts, which every server loads."""

    def __init__(self, lab: Lab) -> None:
        self.lab = lab
        self.clock = count(int(time.time()) - 500)

    def new(self, name: str) -> AccountKeys:
        return create_user_account(self.lab.keys.identity, name)

    def sign(self, account: AccountKeys, **shares: Any) -> str:
        claims = jwt_make.account_claims(account.key, account.name, **shares)
        return jwt_make.encode(claims, self.lab.keys.identity.operator_signing_seed, issued_at=next(self.clock))

    def push(self, account: AccountKeys, **shares: Any) -> None:
        async def send() -> None:
            async with self.lab.system_client() as system:
                await control.push_account(system, self.sign(account, **shares), expect=len(self.lab.nodes))
            for url in self.lab.urls():
                async with control.connected([url], path, None):
                    pass

        path = self.lab.root / f"{account.name}.creds"
        path.write_text(credentials(account, "user"))
        asyncio.run(send())


def activation(signer: AccountKeys, exporter: AccountKeys, importer: AccountKeys, **claims: int) -> str:
    own = {"subject": "private", "kind": "service", "type": "activation", "version": 2, "issuer_account": exporter.key}
    return jwt_make.encode({"sub": importer.key, "nats": own} | claims, signer.seed, issued_at=1000)


@pytest.mark.drawn("version")
@VERSIONS
def test_imports_that_a_server_refuses(start: Callable[..., Lab], version: str) -> None:
    """Each has its reason. Corrected imports are in effect, in every notation."""
    lab = start(nodes=1, user_accounts=0, server=server_of(version) if version else None)
    accounts = Accounts(lab)
    reasons = ("no activation", "has expired", "revoked", "not list the key", "as a stream", "no export", "unknown")
    users = {words: accounts.new(f"user{number}") for number, words in enumerate(reasons)}
    shop = accounts.new("shop")
    stranger = accounts.new("stranger")
    private = {"subject": "private", "type": "service", "token_req": True}
    exports: list[Json] = [
        {"subject": "news.>", "type": "stream"},
        {"subject": "ask.>", "type": "service"},
        {"subject": "own.*", "type": "service", "account_token_position": 2},
    ]
    accounts.push(shop, exports=[private, *exports, {"subject": "gone", "type": "stream"}])
    entry = {"account": shop.key, "subject": "private", "type": "service"}
    changes: list[Json] = [
        {},
        {"token": activation(shop, shop, users["has expired"], exp=2000)},
        {"token": activation(shop, shop, users["revoked"])},
        {"token": activation(stranger, shop, users["not list the key"])},
        {"subject": "news.a"},
        {"subject": "gone", "type": "stream"},
        {"account": stranger.key},
    ]
    for user, change in zip(users.values(), changes, strict=True):
        accounts.push(user, imports=[entry | change])
    accounts.push(shop, exports=[private | {"revocations": {users["revoked"].key: 1000}}, *exports])
    findings = found(lab, "AC011")
    assert findings.keys() == {each.key for each in users.values()}
    for words, user in users.items():
        assert words in findings[user.key]["detail"]
        assert [each["where"] for each in findings[user.key]["evidence"]] == ["ACCOUNTZ"]
    assert found(lab, "AC011", "files").keys() == findings.keys() - {users["unknown"].key}

    accounts.push(shop, exports=[private, *exports])
    for user in users.values():
        notations: list[Json] = [
            {"token": activation(shop, shop, user)},
            {"subject": "mine", "to": "ask.old"},
            {"subject": "ask.new.*.*", "local_subject": "swap.$2.$1"},
            {"subject": f"own.{user.key}"},
            {"subject": "news.old", "to": "prefix", "type": "stream"},
            {"subject": "news.new.*", "local_subject": "latest.$1", "type": "stream"},
        ]
        accounts.push(user, imports=[entry | each for each in notations])
    assert found(lab, "AC011") == found(lab, "AC011", "files") == {}

    loop = {"subject": "ask.loop", "type": "service"}
    accounts.push(user, exports=[loop], imports=[entry | loop])
    accounts.push(shop, exports=[private, *exports], imports=[loop | {"account": user.key}])
    (finding,) = found(lab, "AC011").values()
    assert "cycle" in finding["detail"]


def test_an_import_that_one_server_lacks(start: Callable[..., Lab]) -> None:
    """The JWT was copied into the resolvers' directories, and only two servers have restarted since."""
    lab = start(nodes=3, user_accounts=1)
    accounts = Accounts(lab)
    shop = accounts.new("shop")
    user = accounts.new("user")
    service = {"subject": "ask", "type": "service"}
    imports = [service | {"account": shop.key}]
    accounts.push(shop, exports=[service])
    accounts.push(user)
    newer = accounts.sign(user, imports=imports)
    for node in lab.nodes:
        (node.directory / "accounts" / f"{user.key}.jwt").write_text(newer)
    for name in ("node1", "node3"):
        asyncio.run(lab.restart_node(name))
    asyncio.run(lab.wait_healthy())
    assert found(lab, "AC011")[user.key]["nodes"] == ["node2"]
    accounts.push(user, imports=imports)
    assert found(lab, "AC011") == {}


async def configure(lab: Lab, verb: str, replicas: int, *subjects: str) -> None:
    async with lab.client("alice") as client:
        config = {"name": "ORDERS", "num_replicas": replicas, "subjects": subjects}
        await buckets.request(client, f"STREAM.{verb}.ORDERS", config)

        async def unsettled() -> str | None:
            group = (await buckets.request(client, "STREAM.INFO.ORDERS"))["cluster"]
            current = [each for each in group.get("replicas", ()) if each["current"]]
            return None if group.get("leader") and len(current) == replicas - 1 else str(group)

        await control.until(unsettled, within=60)


async def refusing(lab: Lab, subject: str) -> list[str]:
    """Return the nodes on which a publisher gets no responders."""
    nodes = []
    for node in lab.nodes:
        async with lab.client("alice", node.name) as client:
            try:
                await client.request(subject, b"", timeout=20)
            except nats.errors.NoRespondersError:
                nodes.append(node.name)
    return nodes


def test_js036_fault_subjects_and_replicas_changed_at_once(start: Callable[..., Lab]) -> None:
    """The leader does not subscribe to the new subject (nats-server #7996). Its successor does."""
    lab = start(nodes=3, user_accounts=1, server=server_of("2.11.11"))
    asyncio.run(configure(lab, "CREATE", 1, "eu.>"))
    asyncio.run(configure(lab, "UPDATE", 3, "eu.>", "us.>"))
    assert len(asyncio.run(refusing(lab, "us.1"))) == 3
    (finding,) = found(lab, "JS036").values()
    assert "ORDERS does not receive" in finding["title"]
    assert finding["title"].endswith(f"us.> on {finding['nodes'][0]}")
    done = Repairer(lab).fix("--yes", "--temporary-keys", "--select", finding["id"])
    assert " 1. fixed: " in done.stdout, done.stdout + done.stderr
    assert asyncio.run(refusing(lab, "us.1")) == []
    assert found(lab, "JS036") == {}


def test_a_stream_with_one_replica_subscribes_after_a_restart(start: Callable[..., Lab]) -> None:
    lab = start(nodes=3, user_accounts=1, server=server_of("2.11.11"))
    asyncio.run(configure(lab, "CREATE", 1, "eu.>"))
    for replicas in (3, 1):
        asyncio.run(configure(lab, "UPDATE", replicas, "eu.>", "us.>"))
    (finding,) = found(lab, "JS036").values()
    (node,) = finding["nodes"]
    assert f"Restart Symphony on {node}" in finding["remedies"][0]["title"]
    asyncio.run(lab.restart_node(node))
    asyncio.run(lab.wait_healthy())
    assert asyncio.run(refusing(lab, "us.1")) == []


@pytest.mark.drawn("version")
@VERSIONS
def test_a_subject_that_the_routes_do_not_carry(start: Callable[..., Lab], version: str) -> None:
    """The finding names exactly the nodes whose publishers fail."""
    lab = start(nodes=3, user_accounts=1, server=server_of(version) if version else None)
    assert found(lab, "JS036") == {}
    asyncio.run(lab.stop())
    for node in lab.nodes:
        path = node.directory / "nats.config"
        path.write_text(path.read_text().replace("cluster {", 'cluster {\n  permissions { export { deny: "us.>" } }'))
    asyncio.run(lab.start())
    asyncio.run(lab.wait_healthy())
    asyncio.run(configure(lab, "CREATE", 3, "eu.>", "us.>"))
    (finding,) = found(lab, "JS036").values()
    assert finding["nodes"] == asyncio.run(refusing(lab, "us.1"))
    assert "cluster.permissions" in finding["remedies"][0]["title"]
