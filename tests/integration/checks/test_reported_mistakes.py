"""Mistakes in accounts, users and sources that operators have reported, on a real server."""

from __future__ import annotations

import asyncio
import time

import nats.errors
import pytest

from symphony_doctor.formats.nats import jwt_make
from symphony_doctor.formats.nats.nkey import NkeyKind, create_seed, public_of_seed
from symphony_doctor.lab import buckets, control
from symphony_doctor.lab.errors import LabError
from symphony_doctor.lab.identity import create_user_account, credentials
from tests.support.diagnosing import Doctor
from tests.support.program import call
from tests.support.servers import server_of

pytestmark = pytest.mark.cluster


def push(lab, account, signer=None, **shares):
    async def send():
        async with lab.system_client() as system:
            await control.push_account(system, jwt, expect=1)

    claims = jwt_make.account_claims(account.key, account.name, jetstream=jwt_make.UNLIMITED_JETSTREAM, **shares)
    jwt = jwt_make.encode(claims, signer or lab.keys.identity.operator_signing_seed, issued_at=int(time.time()))
    lab.credentials_of(account.name).write_text(credentials(account, "user"))
    asyncio.run(send())


def create(lab, account, name, messages=0, **config):
    async def send():
        async with lab.client(account) as client:
            await client.request(f"$JS.API.STREAM.DELETE.{name}", timeout=10)
            await buckets.request(client, f"STREAM.CREATE.{name}", {"name": name, **config})
            for _ in range(messages):
                await client.jetstream().publish(name, b"x" * 8192)

    asyncio.run(send())


def remedies(lab, code):
    return [found["remedies"][0]["title"] for found in Doctor(lab).run("both", "--select", code)[1]["findings"]]


def why(lab, *arguments):
    return " ".join(call("why", *arguments, *Doctor(lab).arguments("both")).stdout.split())


def test_a_mirror_that_stalls_on_flow_control_needs_an_import(start):
    lab = start(nodes=1, user_accounts=0)
    origin, reader = (create_user_account(lab.keys.identity, name) for name in ("origin", "reader"))
    api = {"subject": "$JS.API.CONSUMER.>", "type": "service"}
    delivery = {"subject": "handover.>", "type": "stream"}
    push(lab, origin, exports=[api | {"response_type": "Stream"}, delivery])
    imports = [api | {"local_subject": "other.CONSUMER.>"}, delivery]
    push(lab, reader, imports=[share | {"account": origin.key} for share in imports])
    create(lab, "origin", "READINGS", 1000)
    assert remedies(lab, "AC011") == []
    create(lab, "reader", "COPY", mirror={"name": "READINGS", "external": {"api": "other", "deliver": "handover"}})
    time.sleep(20)
    (remedy,) = remedies(lab, "AC011")
    assert "First: Export $JS.FC.> as a service from origin" in remedy


def test_the_jwt_of_an_account_whose_clients_are_refused_is_not_moved_aside(start):
    lab = start(nodes=1, user_accounts=0)
    push(lab, create_user_account(lab.keys.identity, "billing"), signer=create_seed(NkeyKind.OPERATOR))
    assert remedies(lab, "AC003")[0].endswith("If: the account is no longer needed")
    with pytest.raises((LabError, nats.errors.Error), match="Authorization"):
        create(lab, "billing", "ANY")
    assert remedies(lab, "AC003")[0].startswith("Reissue the account's JWT")


def test_why_names_an_invalid_subject_and_an_old_server_does_not_discredit_the_system_account(start):
    lab = start(nodes=1, user_accounts=1, server=server_of("2.10.25"))
    seed = create_seed(NkeyKind.USER)
    claims = jwt_make.user_claims(public_of_seed(seed), "cacher")
    claims["nats"]["pub"] = {"allow": ["$KV.cache.>", ".API.STREAM.INFO.*"]}
    path = lab.root / "cacher.creds"
    path.write_text(jwt_make.credentials_file(jwt_make.encode(claims, lab.keys.users[0].seed, issued_at=1000), seed))
    assert "the invalid subject '.API.STREAM.INFO.*'" in why(lab, "Authorization Violation", "--as", path)
    (result,) = Doctor(lab).run("both", "--select", "SV014")[1]["checks"]
    assert "RAFTZ needs nats-server 2.10.26" in result["reason"]


def test_why_doubts_the_lag_of_a_source_whose_origin_was_just_created_again(start):
    lab = start(nodes=1, user_accounts=1, server=server_of("2.14.6"))
    create(lab, "alice", "BRANCH", 20)
    create(lab, "alice", "TOTAL", sources=[{"name": "BRANCH"}])
    time.sleep(2)
    assert "has stored nothing" not in why(lab, "--stream", "TOTAL")
    create(lab, "alice", "BRANCH", 3)
    assert "TOTAL has stored nothing since its origin BRANCH was created" in why(lab, "--stream", "TOTAL")
