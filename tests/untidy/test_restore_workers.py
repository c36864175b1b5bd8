"""A worker that keeps reading while its stream is restored: no job is done twice, wherever the restore ends."""

from __future__ import annotations

import asyncio
import signal
from collections import Counter
from contextlib import asynccontextmanager, suppress

import nats.errors
import pytest

from symphony_doctor.changes.jetstream.client import JetStreamClient, until
from symphony_doctor.lab.cluster import Lab
from tests.support.backups import promise_more, save_words
from tests.support.program import PROGRAM
from tests.support.servers import MIDDLE, NEWEST, OLDEST, server_of
from tests.untidy import commands

pytestmark = pytest.mark.cluster

_JOBS = 40


def _command(lab, verb, *more):
    words = save_words(lab, lab.root / "backups", "--yes", "--temporary-keys", *more)[2:]
    return [str(PROGRAM), "backup", verb, *words]


def _restore(lab):
    return _command(lab, "restore", "--account", "alice", "--stream", "JOBS")


async def _kill_at(lab, client, subject):
    requests = await client.nats.subscribe(subject)
    await client.nats.flush()
    return (await commands.run(_restore(lab), stop_when=lambda: requests.next_msg(timeout=None))).status


@asynccontextmanager
async def _working(connection):
    """Yield how often each job was done, counted when the servers have confirmed its acknowledgement."""
    done = Counter()

    async def work():
        inbox = await connection.subscribe(connection.new_inbox())
        while True:
            with suppress(nats.errors.Error, TimeoutError):
                body = b'{"batch":1,"expires":200000000}'
                await connection.publish("$JS.API.CONSUMER.MSG.NEXT.JOBS.worker", body, reply=inbox.subject)
                if (job := await inbox.next_msg(0.3)).reply:
                    await connection.request(job.reply, b"+ACK", timeout=10)
                    done[job.subject] += 1
            await asyncio.sleep(0.01)

    task = asyncio.create_task(work())
    try:
        yield done
    finally:
        task.cancel()


def _with_lost_stream(tmp_path, version, retention, scenario, replicas=0):
    async def run():
        async with Lab.running(tmp_path / "lab", server=server) as lab, lab.client("alice") as connection:
            client = JetStreamClient(connection, 20)
            config = {"name": "JOBS", "subjects": ["jobs.*"], "num_replicas": 3, "retention": retention}
            # a full interest stream is the hardest to give its replicas
            config["max_msgs"] = _JOBS
            await client.create_stream(config)
            worker = {"durable_name": "worker", "ack_policy": "explicit", "num_replicas": replicas}
            await client.create_consumer("JOBS", worker)
            for number in range(_JOBS):
                await client.deliver(f"jobs.{number}", dict, b"job")
            assert (await commands.run(_command(lab, "save"))).status == 0
            await client.delete_stream("JOBS")
            await scenario(lab, client, config)

    server = server_of(version)
    asyncio.run(run())


async def _await_jobs(done):
    async def has_all():
        return len(done) == _JOBS

    assert await until(has_all, 60), done


@pytest.mark.parametrize(
    ("version", "retention", "replicas"), [(NEWEST, "interest", 3), (MIDDLE, "limits", 2), (OLDEST, "workqueue", 3)]
)
def test_each_job_is_done_once_when_the_restore_is_killed_at_each_phase(tmp_path, version, retention, replicas):
    async def scenario(lab, client, _config):
        async with _working(client.nats) as done:
            assert await _kill_at(lab, client, "$JS.API.CONSUMER.NAMES.JOBS") == -signal.SIGKILL
            assert (await client.for_new_streams().stream("JOBS")).config["num_replicas"] == 1
            if version == OLDEST:
                # it has no pause
                await _await_jobs(done)
            else:
                await asyncio.sleep(2)
                assert not done
                assert await _kill_at(lab, client, "$JS.API.CONSUMER.PAUSE.JOBS.worker") == -signal.SIGKILL
                await _await_jobs(done)
            finished = await commands.run(_restore(lab))
            assert (finished.status, "Restored 1 stream" in finished.output) == (0, True)
            await asyncio.sleep(2)
        assert set(done.values()) == {1}

        for node in lab.nodes:
            await lab.restart_node(node.name)
            await lab.wait_healthy()
        async with lab.client("alice") as connection:
            client = JetStreamClient(connection, 20)
            await client.deliver("jobs.new", dict, b"job")
            worker = await client.find_consumer("JOBS", "worker")
        assert (worker.ack_floor.stream_seq, worker.config.get("pause_until")) == (_JOBS, None)
        assert (worker.config["num_replicas"], worker.members) == (replicas, replicas)

    _with_lost_stream(tmp_path, version, retention, scenario, replicas)


def test_a_failed_restore_delivers_nothing_and_a_stream_that_a_client_opens_gets_its_consumers(tmp_path):
    async def scenario(lab, client, config):
        async with _working(client.nats) as done:
            assert await _kill_at(lab, client, "$JS.API.CONSUMER.NAMES.JOBS") == -signal.SIGKILL
            await client.update_stream(config)
            assert not done
            await commands.run(_restore(lab))
            await _await_jobs(done)

            await client.delete_stream("JOBS")
            promise_more(lab.root / "backups", {"alice"})
            assert (await commands.run(_restore(lab))).status == 1
        assert set(done.values()) == {1}

    _with_lost_stream(tmp_path, NEWEST, "limits", scenario)
