"""Another program pushes the JWT of an account between the doctor's read and its push."""

import asyncio
import random
import time
from contextlib import asynccontextmanager

import pytest

from symphony_doctor.changes.jetstream import account_edit, resolvers
from symphony_doctor.changes.jetstream.account_watch import UpdateWatch
from symphony_doctor.changes.jetstream.client import JetStreamClient
from symphony_doctor.changes.jetstream.errors import RequestFailed
from symphony_doctor.changes.session.account_logins import AccountLogins
from symphony_doctor.formats.nats import jwt_make, nkey
from symphony_doctor.formats.nats.jwt import decode
from symphony_doctor.formats.nats.jwt_change import claims_of
from symphony_doctor.lab import control
from symphony_doctor.lab.cluster import Lab
from symphony_doctor.lab.identity import create_user_account
from tests.support.account_writer import AccountWriter, held_claims
from tests.support.backups import save_words
from tests.support.program import call
from tests.support.servers import NEWEST, OLDEST, server_of

pytestmark = [pytest.mark.cluster, pytest.mark.drawn("lab")]

SUBJECTS = (resolvers.UPDATE, "$SYS.REQ.ACCOUNT.{}.CLAIMS.UPDATE", "$SYS.ACCOUNT.{}.CLAIMS.UPDATE")


@pytest.fixture(scope="module", params=[pytest.param(NEWEST, marks=pytest.mark.extended), OLDEST])
def lab(request, tmp_path_factory):
    root = tmp_path_factory.mktemp("updates") / "lab"
    made = asyncio.run(Lab.create(root, server=server_of(request.param), user_accounts=1, detached=True))
    yield made
    asyncio.run(made.stop())


class Doctor:
    """The keys of the doctor in one account, through another server than that of the writer."""

    def __init__(self, lab, system, account):
        self.system = JetStreamClient(system)
        self.account = account
        self.keys = []
        seed = f'"{lab.keys.identity.operator_seed}"'
        self.logins = AccountLogins({}, seed, makes_keys=True, note=lambda _, key: self.keys.append(key))

    async def add(self):
        await self.logins.signer(self.system, self.account, 3)

    async def remove(self):
        assert await self.logins.remove_key(self.system, self.account, self.keys[-1], 3)


@asynccontextmanager
async def new_account(lab, **options):
    account = create_user_account(lab.keys.identity, "tenant")
    async with lab.system_client("node1") as own, lab.system_client("node2") as foreign:
        await control.push_account(foreign, account.jwt, expect=3)
        yield Doctor(lab, own, account.key), AccountWriter(lab, foreign, account.jwt, **options), foreign


def around_next_push(monkeypatch, before, after=None):
    async def push(*arguments):
        monkeypatch.setattr(account_edit, "push", resolvers.push)
        await before()
        await resolvers.push(*arguments)
        if after:
            await after()

    monkeypatch.setattr(account_edit, "push", push)


@pytest.mark.parametrize("subject", SUBJECTS)
@pytest.mark.parametrize("reads_resolvers", [False, True])
def test_an_overwritten_update_is_carried_over(lab, subject, reads_resolvers, monkeypatch):
    async def scenario():
        async with new_account(lab, subject=subject, reads_resolvers=reads_resolvers) as (doctor, writer, _):
            for step, description in ((doctor.add, "first"), (doctor.remove, "second")):
                around_next_push(monkeypatch, lambda: writer.revoke(description=description))  # noqa: B023
                await step()
                for claims in held_claims(lab, writer.account):
                    assert (claims["description"], set(claims["revocations"])) == (description, writer.revoked)
                    assert (doctor.keys[0] in claims.get("signing_keys", ())) == (step == doctor.add)
            assert "symphony-doctor" not in str(held_claims(lab, writer.account))

    asyncio.run(scenario())


def test_the_push_that_carries_an_update_over_can_overwrite_the_next(lab, monkeypatch):
    async def scenario():
        async with new_account(lab) as (doctor, writer, _):

            async def once_more():
                around_next_push(monkeypatch, writer.revoke)

            await doctor.add()
            around_next_push(monkeypatch, writer.revoke, once_more)
            await doctor.remove()
            assert len(writer.revoked) == 2
            assert [set(claims["revocations"]) for claims in held_claims(lab, writer.account)] == [writer.revoked] * 3

    asyncio.run(scenario())


def test_an_update_that_starts_from_the_outdated_jwt_loses_nothing(lab, monkeypatch):
    async def scenario():
        async with new_account(lab, reads_resolvers=True) as (doctor, writer, _):
            around_next_push(monkeypatch, lambda: writer.revoke(description="overwritten"), writer.revoke)
            await doctor.add()
            for claims in held_claims(lab, writer.account):
                assert (claims["description"], set(claims["revocations"])) == ("overwritten", writer.revoked)

    asyncio.run(scenario())


@pytest.mark.parametrize("in_background", [False, True])
def test_an_update_that_a_server_forwards_late_is_carried_over(lab, in_background, monkeypatch):
    late = []
    receive = UpdateWatch.receive

    async def held_back(watch, message):
        late.append((watch, message))

    async def scenario():
        async with new_account(lab) as (doctor, writer, _):
            ended = account_edit.EndedEdits() if in_background else None
            monkeypatch.setattr(UpdateWatch, "receive", held_back)
            async with account_edit.editing(doctor.system, writer.account, ended=ended) as edit:
                (stale,) = (await edit.read()).jwts()
                await writer.revoke()
                await edit.push(stale, 3)
                for watch, message in late:
                    await receive(watch, message)
            if ended:
                await ended.finish()
            assert [set(claims["revocations"]) for claims in held_claims(lab, writer.account)] == [writer.revoked] * 3

    asyncio.run(scenario())


def test_a_deleted_account_stays_deleted(lab, monkeypatch):
    async def scenario():
        async with new_account(lab) as (doctor, writer, foreign):
            claims = {"accounts": [writer.account], "type": "generic", "version": 2}
            signer = nkey.public_of_seed(writer.seed)
            request = jwt_make.encode({"sub": signer, "nats": claims}, writer.seed, issued_at=int(time.time()))

            async def delete():
                assert await JetStreamClient(foreign).change_all(resolvers.DELETE, request.encode(), 3) == (3, [])

            around_next_push(monkeypatch, delete)
            with pytest.raises(RequestFailed, match="deleted meanwhile"):
                await doctor.add()
            assert await resolvers.look_up(doctor.system, writer.account, 3) == [b""] * 3

    asyncio.run(scenario())


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("reads_resolvers", [False, True])
def test_no_revocation_is_lost_at_random_moments(lab, seed, reads_resolvers):
    draw = random.Random(seed)  # noqa: S311

    async def revoke_soon(writer):
        for _ in range(draw.randint(1, 3)):
            await asyncio.sleep(draw.uniform(0, 0.01))
            await writer.revoke()

    async def scenario():
        async with new_account(lab, reads_resolvers=reads_resolvers) as (doctor, writer, foreign):
            for step in (doctor.add, doctor.remove) * 5:
                await asyncio.gather(step(), revoke_soon(writer))
                # through the writer's server, so that the request follows its last update on each route
                held = await resolvers.look_up(JetStreamClient(foreign), writer.account, 3)
                assert [set(dict(decode(text).revocations)) for text in held] == [writer.revoked] * 3

    asyncio.run(scenario())


def test_an_update_that_cannot_be_carried_over_names_the_account_and_fails_the_command(lab, tmp_path, monkeypatch):
    alice = lab.keys.users[0]

    async def push_with_foreign_key():
        async with lab.system_client("node2") as system:
            seed = nkey.create_seed(nkey.NkeyKind.OPERATOR)
            jwt = jwt_make.encode(claims_of(decode(alice.jwt)), seed, issued_at=int(time.time()))
            await control.push_account(system, jwt, expect=3)

    async def push(system, jwt, servers):
        if not jwt.temporary_keys:
            await push_with_foreign_key()
        await resolvers.push(system, jwt, servers)

    monkeypatch.setattr(account_edit, "push", push)
    done = call(*save_words(lab, tmp_path / "backups", "--temporary-keys", "--yes"))
    assert "The backup is complete" in done.stdout
    assert done.returncode == 1
    assert f"may have overwritten an update of account alice ({alice.key})" in done.stderr.splitlines()[-1]
