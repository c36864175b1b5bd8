"""Temporary keys and the key of the system account on real resolvers that do not agree."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable

import pytest
from msgspec.structs import replace

from symphony_doctor.changes.jetstream.client import JetStreamClient
from symphony_doctor.changes.session import system_key
from symphony_doctor.changes.session.account_logins import AccountLogins
from symphony_doctor.changes.session.journal import Journal
from symphony_doctor.changes.session.repair_access import repair_access_of
from symphony_doctor.changes.session.repair_options import RepairOptions
from symphony_doctor.changes.session.temporary_keys import TemporaryKeys
from symphony_doctor.common.errors import DoctorError
from symphony_doctor.formats.nats import jwt_make, nkey
from symphony_doctor.formats.nats.jwt import TEMPORARY_TAG, decode
from symphony_doctor.formats.nats.jwt_change import claims_of
from symphony_doctor.lab import control, layout
from symphony_doctor.lab.cluster import Lab
from symphony_doctor.lab.faults import common
from symphony_doctor.model.action import Access
from symphony_doctor.sources.nats.credentials import creds_file
from symphony_doctor.sources.nats.key_owners import process_id
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.sources.request import Request
from symphony_doctor.workflows.diagnose import new_secrets
from symphony_doctor.workflows.gather import observe
from tests.support.account_writer import held_claims
from tests.support.scoped_keys import scoped_key

pytestmark = pytest.mark.cluster


def new_key(kind: nkey.NkeyKind) -> str:
    return nkey.public_of_seed(nkey.create_seed(kind))


def changed(lab: Lab, text: str, later: int, **more: object) -> str:
    """Return a JWT with more claims, as its owner would sign it some seconds later."""
    claims = claims_of(decode(text))
    claims["nats"] |= more
    return jwt_make.encode(claims, lab.keys.identity.operator_signing_seed, issued_at=claims["iat"] + later)


def untidy(lab: Lab, text: str) -> str:
    scoped = scoped_key(new_key(nkey.NkeyKind.ACCOUNT), "reader", publish=["a.>"], subscribe=[])
    revoked = {new_key(nkey.NkeyKind.USER): int(time.time())}
    return changed(lab, text, 10, revocations=revoked, signing_keys=[scoped], of_a_later_version={"x": [1]})


def logins(seed: str, noted: list[str]) -> AccountLogins:
    return AccountLogins({}, f'"{seed}"', makes_keys=True, note=lambda _, key: noted.append(key))


def test_a_temporary_key_keeps_the_claims_of_the_newest_jwt(start: Callable[..., Lab]) -> None:
    lab = start()
    alice = common.user(lab, None)
    noted = list[str]()
    newest = untidy(lab, alice.jwt)
    layout.write_private(common.jwt_file(lab, "node3", alice.key), newest)
    wanted = claims_of(decode(newest))["nats"]

    async def run() -> None:
        async with lab.system_client("node1") as system:
            foreign = logins(nkey.create_seed(nkey.NkeyKind.OPERATOR), noted)
            own = logins(lab.keys.identity.operator_seed, noted)
            before = held_claims(lab, alice.key)
            assert "no readable seed" in await foreign.refusal(JetStreamClient(system), alice.key)
            for refused, servers, words in ((foreign, 3, "no readable seed"), (own, 4, "only 3 of 4 servers")):
                with pytest.raises(DoctorError, match=words):
                    await refused.log_in(JetStreamClient(system), alice.key, servers)
            assert (held_claims(lab, alice.key), noted) == (before, [])

            assert await own.log_in(JetStreamClient(system), alice.key, 3) is not None
            tags = [f"{TEMPORARY_TAG}{process_id()}:{noted[0].lower()}"]
            assert (
                held_claims(lab, alice.key)
                == [wanted | {"signing_keys": [*wanted["signing_keys"], *noted], "tags": tags}] * 3
            )
            meanwhile = changed(lab, common.jwt_file(lab, "node2", alice.key).read_text(), 10, description="new")
            layout.write_private(common.jwt_file(lab, "node2", alice.key), meanwhile)
            assert await own.remove_key(JetStreamClient(system), alice.key, noted[0], 3)

    asyncio.run(run())
    assert held_claims(lab, alice.key) == [wanted | {"description": "new"}] * 3


def test_a_repair_reads_the_jwt_of_a_node_that_is_down(start: Callable[..., Lab]) -> None:
    lab = start()
    alice = common.user(lab, None)
    asyncio.run(lab.stop_node("node3"))
    newest = untidy(lab, alice.jwt)
    layout.write_private(common.jwt_file(lab, "node3", alice.key), newest)

    async def run() -> None:
        nodes = tuple(NodeDirectory(node.directory) for node in lab.nodes)
        request = Request(nodes, (), creds_file(lab.system_credentials))
        cluster = await observe(request, new_secrets())
        repair_access = repair_access_of(request, RepairOptions(), cluster)
        journal = Journal(lab.root / "journal", lambda _: ())
        journal.prepare()
        keys = TemporaryKeys(replace(repair_access, makes_keys=True), journal, pytest.fail, 5)
        async with keys.clients(cluster) as clients, clients.client(Access(alice.key, ("a",))):
            assert keys.leftovers(cluster)
        assert not keys.leftovers(cluster)

    asyncio.run(run())
    assert held_claims(lab, alice.key) == [claims_of(decode(newest))["nats"]] * 3


def test_the_system_key_keeps_a_newer_jwt_of_a_node_that_was_not_read(start: Callable[..., Lab]) -> None:
    lab = start()
    account = lab.keys.identity.system
    newest = untidy(lab, account.jwt)

    async def run() -> str:
        request = Request(directories=(NodeDirectory(lab.node("node1").directory),))
        cluster = await observe(request, new_secrets())
        key = (await system_key.find(repair_access_of(request, RepairOptions(), cluster), cluster, 5)).with_key()
        async with lab.system_client() as system:
            # in place of the restart of node1
            await control.push_account(system, key.jwt.text, expect=3)
        layout.write_private(common.jwt_file(lab, "node3", account.key), newest)
        await key.push(await key.accepting())
        return nkey.public_of_seed(key.seed or "")

    public = asyncio.run(run())
    wanted = claims_of(decode(newest))["nats"]
    for claims in held_claims(lab, account.key):
        assert claims == wanted | {"signing_keys": [*wanted["signing_keys"], public], "tags": claims["tags"]}
