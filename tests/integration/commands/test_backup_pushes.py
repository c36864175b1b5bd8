"""``backup save`` pushes as few JWTs as it can, names their cost, and undoes no revocation."""

import asyncio
import re
import shlex
import shutil
import time

import pytest

from symphony_doctor.changes.backup.restore.run import RestoreExecution
from symphony_doctor.changes.backup.save import run as saving
from symphony_doctor.formats.nats import jwt_make, nkey
from symphony_doctor.formats.nats.jwt import decode
from symphony_doctor.formats.nats.jwt_change import claims_of
from symphony_doctor.lab import buckets, control
from symphony_doctor.sources.backups import open_backup
from tests.support.backups import PATIENCE, ask, backup, held_jwt, reissue, save_words, stream_of
from tests.support.program import call, doctor
from tests.support.servers import NEWEST, OLDEST, server_of
from tests.untidy import reading

pytestmark = pytest.mark.cluster

TEMPORARY = ("--temporary-keys", "--yes")
LASTING = ("--lasting-keys", "--yes")
SERVICE = [{"name": "work", "subject": "work", "type": "service"}]


async def write(lab):
    async with lab.client("alice") as client:
        await ask(client, "STREAM.CREATE.orders", {"name": "orders", "num_replicas": len(lab.nodes)})
        await buckets.put(client, "orders", b"one more", within=PATIENCE)


async def lose_everything(lab):
    """Leave the nodes with their configuration, and the doctor without its journal."""
    for node in lab.nodes:
        await lab.stop_node(node.name)
    shutil.rmtree(lab.root / "journal")
    for node in lab.nodes:
        shutil.rmtree(next(node.directory.rglob("jetstream")))
        next(node.directory.rglob(f"{lab.keys.users[0].key}.jwt")).unlink()
        await lab.start_node(node.name)


def test_a_lasting_key_is_added_once_and_can_be_removed(start, tmp_path):
    lab = start(nodes=3, user_accounts=1)
    directory = tmp_path / "backups"
    where = save_words(lab, directory)[3:]

    async def succeeds(verb, *more):
        done = await backup(lab, verb, directory, *more)
        assert done.status == 0, done.out + done.err
        return done.out

    async def scenario():
        await write(lab)
        await reissue(lab, exports=SERVICE)
        plain = claims_of(await held_jwt(lab))["nats"]
        plan = await succeeds("save", *TEMPORARY)
        assert "Accounts that export services: alice" in plan
        async with lab.client("alice") as client:
            await ask(client, "STREAM.CREATE.KV_single", buckets.bucket_config("KV_single", 1))
        fix = ("fix", *where, "--select", "JS001")
        assert "export services: alice" in doctor(*fix, "--temporary-keys", "--dry-run").out
        first = doctor(*shlex.split(re.search(r"symphony-doctor (.*--lasting-keys.*)", plan)[1]))
        assert (first.status, "export services: alice" in first.out) == (0, True)
        keyed = await held_jwt(lab)
        assert keyed.key_salt
        assert doctor(*fix, "--yes").status == 0
        assert doctor("run", *where[:-4], "--wait", "60s", "--fail-on", "warning").status == 0

        for options in (LASTING, TEMPORARY, ()):
            await write(lab)
            assert "signing key" not in await succeeds("save", *options)
        assert await held_jwt(lab) == keyed

        for changes in ({"exports": SERVICE}, {"is_fresh": False, "signing_keys": plain.get("signing_keys", [])}):
            await reissue(lab, **changes)
            assert "lasting signing key is added to 1 account" in await succeeds("save", *LASTING)
        keyed = await held_jwt(lab)

        await lose_everything(lab)
        assert "signing key" not in await succeeds("restore", "--yes")
        assert await held_jwt(lab) == keyed
        async with lab.client("alice") as client:
            assert len(await reading.messages(client, "orders")) == 4

        step = re.search(r"fix undo (\S+)", await succeeds("save", *LASTING))[1]
        undone = doctor("fix", "undo", step, *where, "--yes")
        assert (undone.status, "export services: alice" in undone.out) == (0, True)
        await succeeds("restore", *TEMPORARY)
        assert claims_of(await held_jwt(lab))["nats"] == plain
        assert (await backup(lab, "save", directory)).status == 1

    asyncio.run(scenario())


@pytest.mark.drawn("version")
@pytest.mark.parametrize("version", [NEWEST, OLDEST])
def test_an_unchanged_account_gets_no_key(version, start, tmp_path):
    lab = start(nodes=3, user_accounts=1, server=server_of(version))
    directory = tmp_path / "backups"
    reader = {"stream_name": "orders", "config": {"durable_name": "reader", "ack_policy": "explicit"}}

    async def pushes():
        before = await held_jwt(lab)
        assert (await backup(lab, "save", directory, *TEMPORARY)).status == 0
        return await held_jwt(lab) != before

    async def scenario():
        await write(lab)
        async with lab.client("alice") as client:
            await ask(client, "CONSUMER.CREATE.orders.reader", reader)
            assert await pushes()
            first = open_backup(directory)
            assert not await pushes()
            assert [it.key for it in open_backup(directory).manifest.streams] == [
                it.key for it in first.manifest.streams
            ]
            (first.folder / stream_of(first, "orders").archive.path).write_bytes(b"lost")
            assert await pushes()
            inbox = await client.subscribe(client.new_inbox())
            await client.publish("$JS.API.CONSUMER.MSG.NEXT.orders.reader", b"1", reply=inbox.subject)
            await client.request((await inbox.next_msg(PATIENCE)).reply, b"+ACK", PATIENCE)
            assert await pushes()
            await write(lab)
            assert await pushes()
            for subject, body in (
                ("STREAM.MSG.DELETE.orders", {"seq": 2}),
                ("STREAM.UPDATE.orders", {"name": "orders", "num_replicas": 3, "metadata": {"a": "b"}}),
                ("STREAM.CREATE.new", {"name": "new"}),
            ):
                await ask(client, subject, body)
                assert await pushes(), subject
        assert not await pushes()
        assert doctor("backup", "verify", directory).status == 0

    asyncio.run(scenario())


@pytest.mark.parametrize(("options", "drops_key"), [(TEMPORARY, False), (TEMPORARY, True), (LASTING, True)])
def test_a_revocation_during_a_backup_stays_in_force(options, drops_key, start, tmp_path, monkeypatch):
    lab = start(nodes=1, user_accounts=1)
    directory = tmp_path / "backups"
    save_stream = saving.save_stream
    user = nkey.public_of_seed(next(iter(nkey.seeds_of(lab.credentials_of("alice").read_text(), nkey.NkeyKind.USER))))
    revoked = {}

    async def revoking(client, account, name, *more):
        if name == "orders" and not revoked:
            revoked[user] = int(time.time())
            await reissue(lab, is_fresh=drops_key, revocations=revoked)
        return await save_stream(client, account, name, *more)

    async def scenario():
        for has_lost_all in (False, True):
            if has_lost_all:
                await lose_everything(lab)
            assert (await backup(lab, "restore", directory, *TEMPORARY)).status == 0
            held = await held_jwt(lab)
            assert dict(held.revocations) == revoked != {}
            assert len(held.signing_keys) - len(decode(lab.keys.users[0].jwt).signing_keys) == (options == LASTING)

    asyncio.run(write(lab))
    monkeypatch.setattr(saving, "save_stream", revoking)
    done = call(*save_words(lab, directory, *options))
    assert done.returncode == 0, done.stdout
    asyncio.run(scenario())


def test_a_saved_jwt_that_only_seems_newer_undoes_no_revocation(start, tmp_path):
    lab = start(nodes=1, user_accounts=1)
    directory = tmp_path / "backups"
    claims = claims_of(decode(lab.keys.users[0].jwt))
    user = nkey.public_of_seed(nkey.create_seed(nkey.NkeyKind.USER))

    async def push(ahead):
        jwt = jwt_make.encode(claims, lab.keys.identity.operator_signing_seed, issued_at=int(time.time()) + ahead)
        async with lab.system_client() as system:
            await control.push_account(system, jwt, expect=1)

    async def scenario():
        await push(600)
        assert (await backup(lab, "save", directory, *LASTING)).status == 0
        claims["nats"]["revocations"] = {user: int(time.time())}
        await push(0)
        assert (await backup(lab, "restore", directory, *TEMPORARY)).status == 0
        assert user in dict((await held_jwt(lab)).revocations)

    asyncio.run(scenario())


def test_a_jwt_that_is_pushed_after_the_plan_of_a_restore_stays(start, tmp_path, monkeypatch):
    lab = start(nodes=1, user_accounts=1)
    directory = tmp_path / "backups"
    user = nkey.public_of_seed(nkey.create_seed(nkey.NkeyKind.USER))
    claims = claims_of(decode(lab.keys.users[0].jwt))
    claims["nats"]["revocations"] = {user: int(time.time())}
    execute = RestoreExecution.execute

    async def execute_after_a_push(execution):
        jwt = jwt_make.encode(claims, lab.keys.identity.operator_signing_seed, issued_at=int(time.time()) + 1)
        async with lab.system_client() as system:
            await control.push_account(system, jwt, expect=1)
        return await execute(execution)

    async def scenario():
        assert (await backup(lab, "save", directory, *LASTING)).status == 0
        await lose_everything(lab)
        monkeypatch.setattr(RestoreExecution, "execute", execute_after_a_push)
        # in this process, which has the patch
        done = await asyncio.to_thread(call, "backup", "restore", *save_words(lab, directory, *TEMPORARY)[2:])
        assert "JWT has changed since the plan" in " ".join(done.stdout.split())
        assert user in dict((await held_jwt(lab)).revocations)

    asyncio.run(scenario())
