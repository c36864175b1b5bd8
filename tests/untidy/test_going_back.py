"""A failed change goes back, on untidy data and under load."""

import asyncio
from dataclasses import replace
from pathlib import Path

import pytest

from symphony_doctor.lab import buckets, control, sample_data
from tests.support.program import crashing_service, lab_service
from tests.untidy import audit, clients, commands, data, site, variants

pytestmark = pytest.mark.cluster

_HARMFUL_CHECKS = ("--checks-dir", str(Path(__file__).parents[1] / "support" / "harmful_checks"))
_STREAMS = tuple(
    replace(stream, consumers={name: config for name, config in stream.consumers.items() if name != "volatile"})
    for stream in data.STREAMS
)
"""The way back restarts no node that has the only replica of a consumer in its memory."""


@pytest.mark.parametrize(
    ("fault", "codes", "file"), [("config-drift", "CF008", "symphony.config"), ("wizard-per-node", "ID", "nats.config")]
)
def test_a_node_that_does_not_start_after_its_repair_runs_as_before(tmp_path, fault, codes, file):
    """Its service fails to start unless the file is as it was. Only a `fix` with another journal repeats it."""

    async def scenario():
        async with site.running(tmp_path / "lab", nodes=3, single=site.AS_JOINED) as one:
            await one.lab.break_(fault, "node2")
            path = one.root / "node2" / file
            before = tmp_path / "before"
            before.write_bytes(path.read_bytes())
            service = lab_service(one.root, f'[ "$1" != start ] || cmp -s {path} {before} || exit 1')
            options = ("--restart", "--yes-destructive=node2", "--select", codes, "--service")
            async with clients.busy(one):
                failed = await commands.run(commands.fix(one, *options, service))
                assert (failed.status, path.read_bytes()) == (1, before.read_bytes())
                assert None not in {node.pid for node in one.lab.nodes}
                chosen = ("--value-of", "node1") if fault == "config-drift" else ()
                again = commands.fix(one, *options, lab_service(one.root), *chosen)
                assert "Plan with" not in (await commands.run(again)).output
                assert (await commands.run([*again, "--journal", str(tmp_path / "journal")])).status == 0
                await clients.until_acknowledged(one)
            # with interest retention, a restarted replica can miss an acknowledgement
            one.records["alice", "EVENTS"].may_keep_more = True
            assert await audit.after_change(one) == []

    asyncio.run(scenario())


@pytest.mark.parametrize("code", ["BAD001", "BAD002", "BAD003"])
def test_a_repair_that_makes_things_worse_is_taken_back_and_not_repeated(tmp_path, code):
    async def scenario():
        async with site.running(tmp_path / "lab", nodes=3, single=site.AS_JOINED, streams=_STREAMS) as one:
            paths = [node.directory / "nats.config" for node in one.lab.nodes]
            before = [path.read_bytes() for path in paths]
            options = ("--restart", "--allow-pause", "--service", lab_service(one.root))
            command = commands.fix(one, *_HARMFUL_CHECKS, "--select", code, *options)
            async with clients.busy(one):
                failed = await commands.run(command)
                assert (failed.status, [path.read_bytes() for path in paths]) == (1, before)
                assert "Up: node1, node2, node3." in failed.output
                assert not any(text in failed.output for text in ("Another plan", "still runs"))
                assert (await commands.run([*command, "--select", "BAD009,RT001", "--dry-run"])).status == 0
                again = await commands.run(command)
                assert ("Plan with" in again.output, "made things worse" in again.output) == (False, True)
                await clients.until_acknowledged(one)
            one.records["alice", "EVENTS"].may_keep_more = True
            assert await audit.after_change(one) == []

    asyncio.run(scenario())


@pytest.mark.parametrize(("written", "limit"), [(5, 10), (50, 99999)])
def test_a_limit_goes_back_only_if_the_messages_written_since_the_step_fit(tmp_path, written, limit):
    async def scenario():
        async with (
            site.running(tmp_path / "lab", nodes=3, single=site.AS_JOINED) as one,
            one.lab.client("alice") as client,
        ):
            config = {"name": "CAPPED", "subjects": ["capped"], "num_replicas": 3, "max_msgs": 10}
            await buckets.request(client, "STREAM.CREATE.CAPPED", config)
            command = commands.fix(one, *_HARMFUL_CHECKS, "--select", "BAD004")
            repair = asyncio.create_task(commands.run(command))

            async def unchanged():
                info = await buckets.request(client, "STREAM.INFO.CAPPED")
                return "the limit is not raised" if info["config"]["max_msgs"] == 10 else None

            await control.until(unchanged, within=audit.WITHIN)
            for _ in range(written):
                await buckets.put(client, "capped", b"acknowledged")
            failed = await repair
            info = await buckets.request(client, "STREAM.INFO.CAPPED")
            assert (failed.status, info["config"]["max_msgs"], info["state"]["messages"]) == (1, limit, written)
            assert "fix undo" not in failed.output
            assert "Plan with" not in (await commands.run(command)).output

    asyncio.run(scenario())


def test_a_removal_that_loses_the_quorum_starts_its_node_again(tmp_path):
    """node2 is killed at the moment at which node4 stops."""

    async def scenario():
        async with site.running(tmp_path / "lab", nodes=4) as one:
            await site.place(one, "node4", ("basic", "NOTES"), ("tight", "KV_data"))
            service = crashing_service(one.root, "stop", one.lab.node("node2").pid)
            command = commands.remove_node(one, "node4", "--service", service)
            async with clients.busy(one):
                assert (await commands.run(command)).status == 1
                assert [node.name for node in one.lab.nodes if node.pid is None] == ["node2"]
                await one.lab.start_node("node2")
                await sample_data.wait_settled(one.lab, [node.name for node in one.lab.nodes], within=audit.WITHIN)
                assert (await commands.run(command)).status == 0
            variants.expect_replicated_consumers(one)
            assert await audit.after_change(one) == []

    asyncio.run(scenario())
