"""A key or an object that existed during a whole backup is restored whole, with a value that it had in that time."""

import asyncio
import random
from contextlib import AsyncExitStack

import pytest

from symphony_doctor.lab.cluster import Lab
from symphony_doctor.sources.backups import open_backup
from tests.support.backups import ask, save_words
from tests.support.program import PROGRAM
from tests.support.servers import BETWEEN, LAST_PATCHES, MIDDLE, NEWEST, OLDEST, server_of
from tests.untidy import commands
from tests.untidy.busy_buckets import BusyBucket, BusyObjectStore

pytestmark = pytest.mark.cluster

KB = 1024
MB = 1024 * 1024


def _shapes(seed, nodes):
    """Yield class, name, size, value size and settings of each bucket. A block has 4 or 8 MB."""
    draw = random.Random(seed)  # noqa: S311

    def settings(**config):
        return {"num_replicas": draw.choice((1, nodes)), **config}

    yield BusyBucket, "large", 40 * MB, draw.choice((16, 64)) * KB, settings(max_msgs_per_subject=1)
    yield BusyObjectStore, "files", 48 * MB, draw.choice((300, 1000)) * KB, settings()
    if nodes > 1:
        compression = draw.choice(("none", "s2"))
        yield BusyBucket, "history", 24 * MB, 16 * KB, settings(max_msgs_per_subject=3, compression=compression)
        yield BusyBucket, "small", 1 * MB, 300, settings(max_msgs_per_subject=1)
        yield BusyBucket, "memory", 4 * MB, 8 * KB, settings(max_msgs_per_subject=draw.choice((1, 2)), storage="memory")
        yield BusyObjectStore, "memory", 8 * MB, 200 * KB, settings(storage="memory")


async def _problems(lab, seed, directory):
    async def backup(*words):
        done = await commands.run([str(PROGRAM), "backup", *words])
        assert done.status == 0
        assert "lacks" not in done.output

    async def compare():
        async with lab.client("alice") as client:
            for bucket in buckets:
                bucket.client = client
            found = await asyncio.gather(*(bucket.problems(start, end) for bucket in buckets))
        return [problem for problems in found for problem in problems]

    options = save_words(lab, directory, "--yes", "--temporary-keys")[2:]
    async with AsyncExitStack() as stack:
        buckets = [
            kind(await stack.enter_async_context(lab.client("alice")), name, seed, *sizes, **config)
            for kind, name, *sizes, config in _shapes(seed, len(lab.nodes))
        ]
        await asyncio.gather(*(bucket.create() for bucket in buckets))
        writing = asyncio.gather(*(bucket.write() for bucket in buckets))
        try:
            await backup("save", *options)
        finally:
            for bucket in buckets:
                bucket.is_writing = False
            await writing
        manifest = open_backup(directory).manifest
        start = manifest.started_at.timestamp()
        end = manifest.finished_at.timestamp()
        for bucket in buckets:
            assert any(start < write.confirmed < end for writes in bucket.writes.values() for write in writes)
            await ask(bucket.client, f"STREAM.DELETE.{bucket.stream}")
    await backup("verify", str(directory), "--restore-test")
    await backup("restore", *options, "--account", "alice")
    if problems := await compare():
        return problems
    for node in lab.nodes:
        await lab.restart_node(node.name)
        await lab.wait_healthy()
    return await compare()


@pytest.mark.drawn("version", "seed", count=2)
@pytest.mark.parametrize(
    ("version", "nodes", "seed"),
    [
        *(pytest.param(version, 1, 0, marks=pytest.mark.safety) for version in (MIDDLE, NEWEST)),
        *((version, 3, seed) for version in (OLDEST, MIDDLE, *BETWEEN, *LAST_PATCHES, NEWEST) for seed in range(1, 4)),
    ],
)
def test_a_complete_backup_has_every_key_and_object(tmp_path, version, nodes, seed):
    async def scenario():
        async with Lab.running(tmp_path / "lab", nodes=nodes, user_accounts=1, server=server) as lab:
            return await _problems(lab, seed, tmp_path / "backups")

    server = server_of(version)
    problems = asyncio.run(scenario())
    assert not problems, f"{len(problems)} problems: {problems[:20]}"
