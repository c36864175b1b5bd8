"""What ok-to-stop promises is what happens: the nodes are stopped, and every stream is asked for its leader."""

from __future__ import annotations

import asyncio
import json
import subprocess
import time
from collections.abc import Callable
from typing import Any

import nats.errors
import pytest
from nats.js.errors import APIError, ServiceUnavailableError

from symphony_doctor.lab import buckets, control
from symphony_doctor.lab.cluster import Lab
from symphony_doctor.model.command import Operation
from symphony_doctor.safety.only_copies import OnlyCopy, lost_with
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.sources.request import Request
from symphony_doctor.workflows.diagnose import new_secrets
from symphony_doctor.workflows.gather import observe
from tests.support.background import end
from tests.support.diagnosing import Doctor, StartBroken
from tests.support.program import PROGRAM

pytestmark = pytest.mark.cluster

Key = tuple[str, str]


def asked(lab: Lab, *names: str) -> tuple[int, dict[str, Any]]:
    nodes = [argument for node in lab.nodes for argument in ("--node", str(node.directory))]
    done = subprocess.run(
        [PROGRAM, "ok-to-stop", *names, "--no-inventory", *nodes, "--creds", lab.system_credentials, "--json"],
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert done.stdout, done.stderr
    return done.returncode, json.loads(done.stdout)


async def streams(lab: Lab) -> set[Key]:
    """Return the streams of all users' accounts that are not mirrors."""
    found: set[Key] = set()
    for account in lab.keys.users:
        async with lab.client(account.name) as client:
            every = (await buckets.request(client, "STREAM.LIST", within=60, attempt=6))["streams"]
            found |= {(account.name, each["config"]["name"]) for each in every if not each["config"].get("mirror")}
    return found


async def unavailable(lab: Lab, every: set[Key]) -> set[Key]:
    """Return the streams without a leader."""
    lost: set[Key] = set()
    for account in sorted({account for account, _ in every}):
        async with lab.client(account) as client:
            manager = client.jetstream(timeout=2)
            for key in sorted(each for each in every if each[0] == account):
                try:
                    info = await manager.stream_info(key[1])
                except (nats.errors.Error, APIError, ServiceUnavailableError):
                    lost.add(key)
                else:
                    lost |= {key} if info.cluster is not None and not info.cluster.leader else set()
    return lost


def test_it_is_right_about_every_node(start_broken: StartBroken) -> None:
    """A bucket has one replica: its node may not stop, the others may."""
    lab, _ = start_broken("r1-bucket")
    names = {account.key: account.name for account in lab.keys.users}
    for node in ("node1", "node2", "node3"):
        status, said = asked(lab, node)
        predicted = {
            (names[each["account"]], each["name"]) for each in said["unavailable_streams"] if each["account"] in names
        }
        assert (status == 0, said["ok"]) == (not predicted, not predicted), said
        every = asyncio.run(streams(lab))
        asyncio.run(lab.stop_node(node))
        deadline = time.monotonic() + 30
        while (lost := asyncio.run(unavailable(lab, every))) != predicted:
            assert time.monotonic() < deadline, (node, lost, predicted)
        asyncio.run(lab.start_node(node))
        asyncio.run(lab.wait_healthy())
    assert asked(lab, "node1", "node2")[0] == 1


def test_with_a_dead_node_no_other_one_may_stop(start: Callable[..., Lab]) -> None:
    lab = start(nodes=3)
    asyncio.run(lab.stop_node("node3"))
    status, said = asked(lab, "node1")
    assert (status, said["quorum"]) == (1, {"left": 1, "needed": 2})
    assert asked(lab, "node3")[0] in {0, 3}
    assert Doctor(lab).run("both")[0] == 1


async def place_only_copies(lab: Lab) -> dict[str, str]:
    """Create what has a single copy, and return the node of each by its name."""
    history = {"name": "HISTORY", "storage": "memory", "mirror": {"name": "LIVE"}}
    live = {"name": "LIVE", "subjects": ["live"], "num_replicas": 3, "max_msgs": 10}
    found = {}
    async with lab.client(lab.keys.users[0].name) as client:
        await buckets.create_streams(client, [live])
        for config in (history, {"name": "SINGLE", "subjects": ["single"]}):
            made = await buckets.request(client, f"STREAM.CREATE.{config['name']}", dict(config))
            found[str(config["name"])] = made["cluster"]["leader"]
        for name, settings in (("billing", {}), ("mailer", {"mem_storage": True})):
            consumer = {"durable_name": name, "ack_policy": "explicit", "num_replicas": 1, **settings}
            made = await buckets.request(
                client, f"CONSUMER.CREATE.LIVE.{name}", {"stream_name": "LIVE", "config": consumer}
            )
            found[f"LIVE > {name}"] = made["cluster"]["leader"]
        replicated = {"durable_name": "replicated", "ack_policy": "explicit", "mem_storage": True}
        await buckets.request(client, "CONSUMER.CREATE.LIVE.replicated", {"stream_name": "LIVE", "config": replicated})
        await buckets.put(client, "single", b"x")

        async def complaint() -> str | None:
            await buckets.put(client, "live", b"x")
            mirrored = (await buckets.request(client, "STREAM.INFO.HISTORY"))["state"]["messages"]
            return None if mirrored > 10 else "the mirror has no more than its origin"

        await control.until(complaint, within=60)
    return found


def test_it_names_what_a_node_alone_holds(start: Callable[..., Lab]) -> None:
    """By its server while it runs, and by the log of the meta group when it is dead."""
    lab = start(nodes=3)
    placed = asyncio.run(place_only_copies(lab))
    for node in ("node1", "node2", "node3"):
        status, said = asked(lab, node)
        own = {name for name, holder in placed.items() if holder == node}
        lost = {" > ".join(filter(None, (each["stream"], each["consumer"]))) for each in said["lost"]}
        stopped = {f"{each['stream']} > {each['name']}" for each in said["stopped_consumers"]}
        assert lost == own & {"HISTORY", "LIVE > mailer"}
        assert (stopped | {each["name"] for each in said["unavailable_streams"]}, status) == (own, int(bool(own)))
    dead = placed["LIVE > billing"]
    asyncio.run(lab.stop_node(dead))
    alive = tuple(NodeDirectory(each.directory) for each in lab.nodes if each.name != dead)
    cluster = asyncio.run(observe(Request(alive, read_logs=False, seconds=60.0), new_secrets()))
    found = lost_with(cluster, Operation.REPLACE, [dead])
    assert {each.name if isinstance(each, OnlyCopy) else each for each in found} == {
        name for name, holder in placed.items() if holder == dead
    }


def test_a_busy_cluster_may_lose_any_node(start: Callable[..., Lab]) -> None:
    """The copies of a stream differ at every moment, and so do a mirror and its origin."""
    lab = start(nodes=3)

    async def scenario() -> list[tuple[int, dict[str, Any]]]:
        async with lab.client(lab.keys.users[0].name) as client:
            limited = {"max_msgs": 2000, "storage": "memory"}
            await buckets.create_streams(client, [{"name": "BUSY", "subjects": ["busy"], "num_replicas": 3, **limited}])
            await buckets.create_streams(client, [{"name": "VIEW", "mirror": {"name": "BUSY"}, **limited}])

            async def write() -> None:
                while True:
                    await asyncio.gather(*(buckets.put(client, "busy", b"x" * 100, within=60) for _ in range(10)))

            writer = asyncio.create_task(write())
            answers = [await asyncio.to_thread(asked, lab, node.name) for node in lab.nodes]
            assert not writer.done()
            await end(writer)
            return answers

    answers = asyncio.run(scenario())
    assert [status for status, _ in answers] == [0, 0, 0], answers
