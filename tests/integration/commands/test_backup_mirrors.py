"""``backup save`` needs no login to an account that has only mirrors in memory."""

import asyncio
from pathlib import Path

import pytest

from symphony_doctor.lab import buckets
from symphony_doctor.sources.backups import open_backup
from tests.support.backups import ask, backup, held_jwt
from tests.support.servers import NEWEST, OLDEST, server_of

pytestmark = pytest.mark.cluster

MIRRORS = {buckets.system_stream(bucket) for bucket in buckets.SYSTEM_BUCKETS}
ROLES = "KV_symphony_roles"


async def leave_only_mirrors(lab, user):
    async with lab.client(user) as client:
        for bucket in buckets.EXTENSION_BUCKETS:
            await ask(client, f"STREAM.DELETE.KV_{bucket}")


def saved_in(report, account):
    return {
        each.name: each for each in open_backup(Path(report["path"])).manifest.streams if each.account == account.key
    }


async def settings_of(client):
    configs = [(await ask(client, f"STREAM.INFO.{name}"))["config"] for name in sorted(MIRRORS)]
    return [config | {"metadata": None} for config in configs]


@pytest.mark.parametrize("version", [pytest.param(NEWEST, marks=pytest.mark.extended), OLDEST])
def test_mirrors_are_saved_without_a_key_and_come_back(start, tmp_path, version):
    lab = start(user_accounts=1, server=server_of(version))

    async def scenario():
        await leave_only_mirrors(lab, "alice")
        jwt = await held_jwt(lab)
        done = await backup(lab, "save", tmp_path / "backups", "--temporary-keys", "--yes", "--json")
        assert (done.status, await held_jwt(lab)) == (0, jwt)
        assert saved_in(done.report, lab.keys.users[0]).keys() == MIRRORS

        async with lab.client("alice") as client:
            settings = await settings_of(client)
            for name in MIRRORS:
                await ask(client, f"STREAM.DELETE.{name}")
        restored = await backup(lab, "restore", done.report["path"], "--account=alice", "--temporary-keys", "--yes")
        assert restored.status == 0, restored.out
        async with lab.client("alice") as client:
            assert await settings_of(client) == settings
            assert (await ask(client, f"STREAM.INFO.{ROLES}"))["state"]["messages"] > 0

    asyncio.run(scenario())


def test_a_bucket_or_a_durable_consumer_needs_a_login(start, tmp_path):
    lab = start(user_accounts=3)
    with_mirrors, with_consumer, with_buckets = lab.keys.users

    async def scenario():
        for user in (with_mirrors, with_consumer):
            await leave_only_mirrors(lab, user.name)
        async with lab.client(with_consumer.name) as client:
            config = {"durable_name": "reader", "ack_policy": "explicit"}
            await ask(client, f"CONSUMER.CREATE.{ROLES}.reader", {"stream_name": ROLES, "config": config})
        exclusion = f"--exclude={with_mirrors.name}/{ROLES}"
        without_keys = (await backup(lab, "save", tmp_path / "first", exclusion, "--json")).report
        with_keys = (await backup(lab, "save", tmp_path / "second", "--temporary-keys", "--yes", "--json")).report
        return without_keys, with_keys

    without_keys, with_keys = asyncio.run(scenario())
    missing = open_backup(Path(without_keys["path"])).manifest.missing
    assert {each.account for each in missing} == {with_consumer.key, with_buckets.key}
    assert saved_in(without_keys, with_mirrors).keys() == MIRRORS - {ROLES}
    assert [each.name for each in saved_in(with_keys, with_consumer)[ROLES].consumers] == ["reader"]
