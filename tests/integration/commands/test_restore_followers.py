"""Mirrors, sources and clients of a stream that is restored into a running cluster."""

from __future__ import annotations

import asyncio
import json
import shlex
import signal
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any, TypeVar

import pytest

from symphony_doctor.changes.jetstream.client import JetStreamClient, until
from symphony_doctor.formats.backup_manifest import CHECKSUM, MANIFEST, checksum_of
from symphony_doctor.lab import buckets, control
from symphony_doctor.lab.cluster import Lab
from symphony_doctor.sources.backups import open_backup
from tests.support.backups import PATIENCE, restore_archive, save_words, stream_of
from tests.support.program import PROGRAM
from tests.support.servers import LAST_PATCHES, MIDDLE, NEWEST, OLDEST, server_of
from tests.untidy import commands
from tests.untidy.commands import Done

pytestmark = [pytest.mark.cluster, pytest.mark.drawn("cluster")]

T = TypeVar("T")
KEYS = "--temporary-keys"


@dataclass(frozen=True)
class Site:
    """A lab, and the backups of one test. Streams are named ``ACCOUNT/STREAM``."""

    lab: Lab
    backups: Path

    def call(self, stream: str, work: Callable[[JetStreamClient, str], Awaitable[T]]) -> T:
        async def connected() -> T:
            async with self.lab.client(account) as client:
                return await work(JetStreamClient(client).for_new_streams(), name)

        account, name = stream.split("/")
        return asyncio.run(connected())

    def make(self, stream: str, **config: Any) -> None:
        subjects = [] if config.keys() & {"mirror", "sources"} else [f"{stream.split('/')[1]}.>"]
        self.call(
            stream, lambda it, name: it.create_stream({"subjects": subjects, "num_replicas": 3, **config, "name": name})
        )

    def delete(self, stream: str) -> None:
        self.call(stream, JetStreamClient.delete_stream)

    def put(self, stream: str, values: str) -> None:
        """Publish each letter, under a subject of its own."""

        async def publish(client: JetStreamClient, name: str) -> None:
            prefix = (await client.stream(name)).config["subjects"][0][:-1]
            for each in values:
                await client.deliver(prefix + each.lower(), object, each.encode())

        self.call(stream, publish)

    def values(self, stream: str, end: str = "") -> str:
        """Return the joined messages of a stream, as soon as they have this end."""

        async def read(client: JetStreamClient, name: str) -> str:
            async def once() -> bool:
                last = (await client.stream(name)).state.last_seq
                found = [await client.message(name, at) for at in range(1, last + 1)]
                seen.append("".join(each.data.decode() for each in found if each))
                return seen[-1].endswith(end)

            seen: list[str] = []
            await until(once, PATIENCE)
            return seen[-1]

        return self.call(stream, read)

    def finish(self, queue: str, *jobs: int) -> None:
        for each in jobs:
            body = {"seq": each, "no_erase": True}
            self.call(queue, lambda it, name: it.change(f"$JS.API.STREAM.MSG.DELETE.{name}", object, body))  # noqa: B023 - called at once

    def save(self) -> None:
        assert run([str(PROGRAM), *save_words(self.lab, self.backups, KEYS, "--yes")]).status == 0

    def edit(self, change: Callable[[dict[str, Any]], object]) -> None:
        """Change each stream in the manifest."""
        folder = open_backup(self.backups).folder
        manifest = json.loads((folder / MANIFEST).read_bytes())
        for each in manifest["streams"]:
            change(each)
        (folder / MANIFEST).write_bytes(content := json.dumps(manifest).encode())
        (folder / CHECKSUM).write_bytes(checksum_of(content))

    def command(self, stream: str, *more: str) -> list[str]:
        account, name = stream.split("/")
        selection = ("--account", account, "--stream", name, "--yes-destructive", name, "--yes", *more)
        return [str(PROGRAM), "backup", "restore", *save_words(self.lab, self.backups, *selection)[2:]]

    def restore(self, stream: str, *more: str) -> str:
        done = run(self.command(stream, KEYS, *more))
        assert done.status == 0
        return done.output


def run(command: list[str]) -> Done:
    return asyncio.run(commands.run(command))


def offered(done: Done) -> list[str]:
    assert done.status == 1
    lines = [each for each in done.output.splitlines() if each.startswith("  symphony-doctor backup restore")]
    return [str(PROGRAM), *shlex.split(lines[-1])[1:]]


@pytest.fixture(scope="module", params=[NEWEST, MIDDLE, OLDEST, *LAST_PATCHES])
def cluster(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Lab]:
    root = tmp_path_factory.mktemp("followers")
    server = server_of(request.param)
    lab = asyncio.run(Lab.create(root / "lab", user_accounts=2, server=server, detached=True))
    yield lab
    asyncio.run(lab.stop())


@pytest.fixture
def site(cluster: Lab, tmp_path: Path) -> Site:
    return Site(cluster, tmp_path / "backups")


def test_mirrors_of_all_accounts_have_the_restored_keys(site: Site) -> None:
    name = "KV_symphony_roles"
    origin = f"symphony/{name}"
    mirrors = (f"alice/{name}", f"bob/{name}", "alice/KV_second")
    site.save()
    site.make(mirrors[2], mirror={"name": name}, max_msgs_per_subject=1)
    site.call(mirrors[2], lambda it, name: it.create_consumer(name, {"durable_name": "reader"}))
    saved = site.values(origin)
    site.put(origin, "abc")
    site.values(mirrors[2], "abc")

    async def watched() -> Done:
        async with site.lab.client("bob") as watcher, site.lab.client("bob"):
            await watcher.jetstream().subscribe("$KV.symphony_roles.>", stream=name, ordered_consumer=True)
            return await commands.run(site.command(origin, KEYS))

    done = asyncio.run(watched())
    assert done.status == 0
    assert [site.values(each) for each in mirrors] == [saved] * 3
    # the watcher, and not the other client; in the plan and in the result
    assert done.output.count("\n  bob: ") == done.output.count("\n  symphony-doctor restart ") == 2
    assert [each.name for each in site.call(mirrors[2], JetStreamClient.consumers)] == ["reader"]
    site.put(origin, "d")
    assert [site.values(each, "d") for each in mirrors] == [f"{saved}d"] * 3


def test_mirrors_without_a_login_are_rebuilt_by_the_offered_command(site: Site) -> None:
    origin = "symphony/KV_symphony_shares"
    view = "bob/KV_symphony_shares"
    site.save()
    saved = site.values(origin)
    site.put(origin, "ab")
    site.values(view, "ab")
    site.delete(origin)
    command = offered(run(site.command(origin)))
    site.put(origin, "c")
    done = run([*command, "--json"])
    assert done.status == 0
    assert site.values(view, "c") == site.values(origin) == f"{saved}c"
    assert done.output.count("/replaced/") >= 1


def test_mirrors_that_a_kill_has_left_are_rebuilt_by_the_same_command(site: Site) -> None:
    origin = "symphony/KV_symphony_usage"
    late = "alice/KV_late"
    site.save()
    site.make(late, **buckets.mirror_config("KV_symphony_usage", site.lab.keys.users[0].key, 3))
    saved = site.values(origin)
    site.put(origin, "ab")

    async def killed() -> Done:
        async with site.lab.client("alice") as client:
            requests = await client.subscribe("$JS.API.STREAM.DELETE.KV_late")
            await client.flush()
            return await commands.run(site.command(origin, KEYS), stop_when=lambda: requests.next_msg(timeout=None))

    assert asyncio.run(killed()).status == -signal.SIGKILL
    site.put(origin, "c")
    site.restore(origin)
    assert {site.values(each, "c") for each in (origin, late, "bob/KV_symphony_usage")} == {f"{saved}c"}


def test_mirrors_with_the_only_copy_are_confirmed_and_saved(site: Site) -> None:
    site.make("alice/LOG")
    site.make("alice/ARCHIVE", mirror={"name": "LOG"}, storage="memory")
    site.put("alice/LOG", "ab")
    site.save()
    site.put("alice/LOG", "cd")
    site.values("alice/ARCHIVE", "d")
    site.delete("alice/LOG")
    site.make("alice/LOG")
    command = offered(run(site.command("alice/LOG", KEYS)))
    assert site.values("alice/ARCHIVE") == "abcd"
    done = run(command)
    assert (done.status, site.values("alice/ARCHIVE")) == (0, "ab")
    folder = next(each for each in done.output.split() if "/replaced/" in each)
    assert stream_of(open_backup(Path(folder)), "ARCHIVE").messages == 4


def test_the_copy_of_a_mirror_names_an_account_that_the_backup_lacks(site: Site) -> None:
    async def sign_up() -> None:
        async with site.lab.system_client() as system:
            await control.push_account(system, site.lab.keys.users[-1].jwt, expect=3)

    site.make("symphony/NEWS")
    site.put("symphony/NEWS", "a")
    site.save()
    site.lab.add_account("late")
    asyncio.run(sign_up())
    key = site.lab.keys.users[-1].key
    site.make("late/NEWS", mirror=buckets.mirror_config("NEWS", key, 3)["mirror"])
    site.put("symphony/NEWS", "b")
    site.values("late/NEWS", "b")
    folders = [each for each in site.restore("symphony/NEWS").split() if "/replaced/" in each]
    assert site.values("late/NEWS") == "a"
    assert key in {open_backup(Path(each)).manifest.accounts[0].id for each in folders}


def test_a_mirror_that_stalls_at_a_guarded_write_is_not_called_restored(site: Site) -> None:
    """A new mirror of NATS 2.10 refuses a value whose expected revision it has never had."""
    origin = "symphony/KV_symphony_business_units"
    view = "bob/KV_symphony_business_units"

    async def update(client: JetStreamClient, name: str) -> None:
        header = (
            f"NATS/1.0\r\nNats-Expected-Last-Subject-Sequence: {(await client.stream(name)).state.last_seq}\r\n\r\n"
        )
        await client.deliver(f"$KV.{name[3:]}.a", object, b"A", header.encode())

    site.put(origin, "a")
    site.call(origin, update)
    saved = site.values(view, "A")
    site.save()
    site.restore(origin)
    assert site.values(view) == saved
    site.put(origin, "b")
    site.values(view, "b")
    done = run(site.command(origin, KEYS))
    status, values = (1, saved[:-1]) if "can stall" in done.output else (0, saved)
    assert (done.status, site.values(view, values)) == (status, values)
    # the tests share the cluster, and a later one would find the stalled mirrors
    for account in ("alice", "bob"):
        site.delete(view.replace("bob", account))


def test_followers_of_a_stream_that_is_put_back_go_on(site: Site) -> None:
    site.make("bob/BACK")
    site.make("bob/BACK_COPY", mirror={"name": "BACK"})
    site.make("bob/BACK_SUM", sources=[{"name": "BACK"}])
    site.put("bob/BACK", "a")
    site.save()
    site.put("bob/BACK", "bc")
    site.edit(lambda each: each.update(last_seq=2))
    created = site.call("bob/BACK_COPY", JetStreamClient.stream).created
    done = run(site.command("bob/BACK", KEYS))
    assert (done.status, "The former stream is back" in done.output) == (1, True)
    site.put("bob/BACK", "d")
    assert site.values("bob/BACK_COPY", "d") == site.values("bob/BACK_SUM", "d") == "abcd"
    assert site.call("bob/BACK_COPY", JetStreamClient.stream).created == created


def test_run_finds_only_the_views_with_other_values_and_fix_rebuilds_them(site: Site) -> None:
    name = "KV_symphony_licenses"
    access = save_words(site.lab, Path())[3:]
    origin = f"symphony/{name}"
    views = (f"alice/{name}", f"bob/{name}")

    async def churn(_: JetStreamClient, name: str) -> None:
        headers = (None, {"KV-Operation": "DEL"}, {"Nats-Expected-Stream": name}, {"Nats-Rollup": "sub"})
        async with site.lab.client("symphony") as writer:
            for at in range(60):
                await writer.request(f"$KV.{name[3:]}.record.{at % 7}", b"x" * at, 20, headers=headers[at % 4])

    async def replace_by_hand(client: JetStreamClient, name: str) -> None:
        await client.delete_stream(name)
        async with site.lab.client("symphony") as writer:
            backup = open_backup(site.backups)
            await restore_archive(
                writer, backup, next(it for it in backup.manifest.streams if it.name == name and it.archive)
            )

    site.call("symphony/KV_symphony_enforcement", churn)
    site.save()
    saved = site.values(origin)
    site.put(origin, "a")
    assert {site.values(each, "a") for each in views} == {f"{saved}a"}
    site.call(origin, replace_by_hand)
    site.put(origin, "A")
    report = run([str(PROGRAM), "run", *access[:-4], "--select", "JS029", "--format", "json"]).output
    findings = json.JSONDecoder().raw_decode(report[report.index("{") :])[0]["findings"]
    assert [each["title"].endswith(f"other values than its origin {name}") for each in findings] == [True] * 2
    chosen = ("--select", ",".join(each["id"] for each in findings), "--yes-destructive", name)
    assert run([str(PROGRAM), "fix", *access, *chosen, KEYS, "--yes"]).status == 0
    assert {site.values(each, "A") for each in views} == {f"{saved}A"}


@pytest.mark.parametrize("kind", ["DRAINED", "UNORDERED", "UNRECORDED"])
def test_sources_of_a_restored_queue_repeat_no_job(site: Site, kind: str) -> None:
    origin = f"bob/{kind}"
    queue = f"bob/{kind}_JOBS"
    left = "a" if kind == "UNORDERED" else ""
    site.make(origin)
    site.make(queue, sources=[{"name": kind}], retention="workqueue")
    site.put(origin, "abc")
    site.values(queue, "c")
    site.finish(queue, *range(1 + len(left), 4))
    site.save()
    backup = open_backup(site.backups)
    assert stream_of(backup, f"{kind}_JOBS").positions == (3,)
    if kind == "UNRECORDED":
        site.edit(lambda each: each.pop("positions", None))
    site.delete(queue)
    site.put(origin, "d")
    assert ("has no position" in site.restore(queue)) == (kind == "UNRECORDED")
    assert site.values(queue, "d") == f"{left}d"


def test_sources_of_streams_that_stay_skip_and_repeat_nothing(site: Site) -> None:
    origin = "symphony/ORDERS"
    queue = "symphony/JOBS"
    log = "alice/ALL"
    part = "symphony/PART"
    site.make(origin)
    site.make(queue, sources=[{"name": "ORDERS"}], retention="workqueue")
    site.make(part, sources=[{"name": "ORDERS", "filter_subject": "ORDERS.*"}])
    site.make(log, sources=[buckets.mirror_config("ORDERS", site.lab.keys.users[0].key, 1)["mirror"]])
    site.make("symphony/MAPPED", sources=[{"name": "ORDERS", "subject_transforms": [{"src": ">", "dest": "old.>"}]}])
    site.put(origin, "ab")
    site.save()
    site.put(origin, "cde")
    assert [site.values(each, "e") for each in (queue, log, part)] == ["abcde"] * 3
    site.finish(queue, 1, 2, 3, 4, 5)
    site.restore(origin)
    site.put(origin, "f")
    assert [site.values(each, "f") for each in (queue, log, part)] == ["f", "abcdef", "abcdef"]
    site.finish(queue, 6)
    for node in commands.NODES:
        asyncio.run(site.lab.restart_node(node))
    site.put(origin, "g")
    assert [site.values(each, "g") for each in (queue, log, part)] == ["g", "abcdefg", "abcdefg"]
    assert site.values("symphony/MAPPED", "g") == "abcdefg"
    assert getattr(site.call("symphony/MAPPED", lambda it, name: it.message(name, 7)), "subject", "") == "old.ORDERS.g"
