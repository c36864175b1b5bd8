"""``restart`` and ``fix --restart`` on untidy data and under load: an upgrade, and a kill in each phase."""

from __future__ import annotations

import asyncio
import re
import shlex
import signal
import sys
import time
from collections.abc import Awaitable, Callable
from functools import partial
from itertools import pairwise
from pathlib import Path

import pytest

from symphony_doctor.changes.session.unfinished_work import abandoned_work
from symphony_doctor.formats.nats import jwt
from tests.support.program import PROGRAM, crashing_service, lab_service
from tests.support.servers import LAST_PATCHES, MIDDLE, NEWEST, OLDEST, server_of
from tests.untidy import audit, clients, commands, data, repairing, site
from tests.untidy.data import Name
from tests.untidy.site import Site

pytestmark = pytest.mark.cluster

_SINGLE = data.UNFIT | {("alice", "TASKS")}
"""As `fix` leaves them: it asks for no replicas of a stream in memory."""

_INSTALL = """
import sys
from pathlib import Path
from symphony_doctor.lab.cluster import Lab
root, name, server = sys.argv[1:]
lab = Lab.open(Path(root))
assert lab.node(name).pid is None
next(each for each in lab.state.nodes if each.address.name == name).server = server
lab.save()
"""


def _restart(one: Site, *options: str) -> list[str]:
    """Return a command line that accepts the costs of the single copies that ``fix`` leaves."""
    nodes = [word for node in one.lab.nodes for word in ("--node", str(node.directory))]
    service = lab_service(one.root)
    access = ("--creds", str(one.lab.system_credentials), "--journal", str(one.root / "journal"))
    losses = (f"--yes-destructive={each}" for each in commands.NODES)
    return [str(PROGRAM), "restart", *nodes, *access, "--service", service, "--yes", "--allow-pause", *losses, *options]


async def _until(condition: Callable[[], bool]) -> None:
    while not condition():  # noqa: ASYNC110 - another process makes it true
        await asyncio.sleep(0.02)


def _pauses(one: Site, since: float) -> dict[Name, float]:
    """Return the longest time between two acknowledged messages of each stream."""
    now = time.monotonic()
    return {
        (each.account, each.name): max(b - a for a, b in pairwise((since, *times, now)))
        for each in one.streams
        if each.is_written
        for times in [[sent.sent for sent in one.records[each.account, each.name].messages if sent.sent > since]]
    }


def test_a_restart_that_is_killed_while_it_adds_the_system_key_continues(tmp_path: Path) -> None:
    """It is killed after the stop, after it has written the key, and after the start, before the push."""

    async def scenario() -> None:
        async with site.running(tmp_path / "lab", nodes=3, single=_SINGLE) as one:
            await audit.expect_losses_in_memory(one)
            command = _restart(one, "--temporary-keys", "--system-key")
            undo = commands.fix(one, "undo")
            for each in (command, undo):
                del each[each.index("--creds") : each.index("--creds") + 2]
            name = f"accounts/{one.lab.keys.identity.system.key}.jwt"

            def holders() -> int:
                return sum(bool(jwt.decode((node.directory / name).read_bytes()).key_salt) for node in one.lab.nodes)

            async with clients.busy(one):
                stopped = await commands.run(command, stop_when=partial(_until, lambda: not one.lab.node("node1").pid))
                assert stopped.status == -signal.SIGKILL
                for is_reached in (holders, lambda: one.lab.node("node1").pid):
                    killed = await commands.run(command, stop_when=partial(_until, is_reached))
                    assert (killed.status, holders()) == (-signal.SIGKILL, 1)
                await _until(lambda: len(one.lab.urls()) == 3)
                first = one.lab.node("node1").pid
                assert ((await commands.run(command)).status, holders(), one.lab.node("node1").pid) == (0, 3, first)
                assert ((await commands.run(undo)).status, holders()) == (0, 0)
            # with interest retention, a restarted replica can miss an acknowledgement
            one.records["alice", "EVENTS"].may_keep_more = True
            assert await audit.after_change(one) == []

    asyncio.run(scenario())


def test_a_restart_stops_when_a_second_node_fails_and_continues_later(tmp_path: Path) -> None:
    """The last node of the plan is killed while the first one is down."""

    async def scenario() -> None:
        async with site.running(tmp_path / "lab", nodes=3, single=_SINGLE) as one:
            await audit.expect_losses_in_memory(one)
            before = {node.name: node.pid for node in one.lab.nodes}
            first, second, last = re.findall(r"\d\. (node\d)", (await commands.run(_restart(one, "--dry-run"))).output)
            command = _restart(one, "--temporary-keys", "--service", crashing_service(one.root, "start", before[last]))
            async with clients.busy(one):
                stopped = await commands.run(command)
                assert (stopped.status, f"{last} went down during the restart of {first}" in stopped.output) == (
                    1,
                    True,
                )
                assert (one.lab.node(second).pid, one.lab.node(last).pid) == (before[second], None)
                restarted = one.lab.node(first).pid
                assert (await commands.run(command)).status == 0
            assert one.lab.node(first).pid == restarted
            assert all(node.pid not in {None, before[node.name]} for node in one.lab.nodes)
            # with interest retention, a restarted replica can miss an acknowledgement
            one.records["alice", "EVENTS"].may_keep_more = True
            assert await audit.audit(one, is_last=True) == []

    asyncio.run(scenario())


def test_an_upgrade_under_load_loses_nothing(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with site.running(tmp_path / "lab", nodes=3, single=_SINGLE, server=old) as one:
            await audit.expect_losses_in_memory(one)
            counts = await audit.replica_counts(one)
            install = f"{shlex.join((sys.executable, '-c', _INSTALL, str(one.root)))} {{node}} {new}"
            async with clients.busy(one):
                began = time.monotonic()
                done = await commands.run(_restart(one, "--run", install, "--temporary-keys"))
                pauses = _pauses(one, began)
            for replicas in (3, 1):
                found = sorted((round(pause, 1), name[1]) for name, pause in pauses.items() if counts[name] == replicas)
                print(f"longest pauses of writes with {replicas} replicas:", found)  # noqa: T201
            assert done.status == 0
            assert "The servers run " in done.output
            assert MIDDLE not in done.output.splitlines()[-1]
            assert "no credentials" not in done.output
            # with interest retention, a restarted replica can miss an acknowledgement
            one.records["alice", "EVENTS"].may_keep_more = True
            assert await audit.audit(one, is_last=True) == []

    old = server_of(MIDDLE)
    new = server_of(NEWEST)
    asyncio.run(scenario())


@pytest.mark.safety_case(version=NEWEST)
@pytest.mark.drawn("version")
@pytest.mark.parametrize("version", [NEWEST, MIDDLE, OLDEST, *LAST_PATCHES])
def test_a_restart_that_is_killed_in_each_phase_continues(tmp_path: Path, version: str) -> None:
    log = tmp_path / "ran"

    def noted(one: Site, phase: str, count: int) -> Callable[[], Awaitable[None]]:
        path = one.root / "journal" / "journal.jsonl"
        entry = f'"phase":"{phase}","action":"node.rolling-restart"'
        return lambda: _until(lambda: path.read_text().count(entry) >= count)

    async def scenario() -> None:
        async with site.running(tmp_path / "lab", nodes=3, single=_SINGLE, server=server) as one:
            await audit.expect_losses_in_memory(one)
            before = {node.name: node.pid for node in one.lab.nodes}
            credentials = ("--repair-creds", str(one.lab.credentials_of("alice")))
            command = _restart(one, *credentials, "--run", f"sleep 1; echo {{node}} >> {log}")

            async def moving() -> None:
                async with one.lab.client("alice") as client:
                    await (await client.subscribe("$JS.API.*.LEADER.STEPDOWN.>")).next_msg(timeout=600)

            async def catching_up() -> None:
                await noted(one, "starting", 3)()
                await _until(lambda: len(one.lab.urls()) == 3)

            async with clients.busy(one):
                phases = (("stopping", 1), ("running the command", 1), ("starting", 1), ("done", 1))
                for stop_when in (moving, *(noted(one, *each) for each in phases), catching_up):
                    assert (await commands.run(command, stop_when=stop_when)).status == -signal.SIGKILL
                    assert len(abandoned_work(one.root / "journal")) == 1
                done = await commands.run(command)
            assert (done.status, abandoned_work(one.root / "journal")) == (0, [])
            assert all(node.pid not in {None, before[node.name]} for node in one.lab.nodes)
            # only the command that was interrupted runs twice
            ran = log.read_text().split()
            assert sorted(ran[-3:]) == sorted(before)
            assert ran[:-3] in ([], ran[-3:-2])
            repairing.expect_missed_acknowledgements(one)
            # with interest retention, a restarted replica can miss an acknowledgement
            one.records["alice", "EVENTS"].may_keep_more = True
            assert await audit.after_change(one) == []

    server = server_of(version)
    asyncio.run(scenario())


@pytest.mark.safety_case(version=NEWEST)
@pytest.mark.drawn("version")
@pytest.mark.parametrize("version", [NEWEST, MIDDLE, OLDEST, *LAST_PATCHES])
def test_a_fix_that_is_killed_in_its_restart_continues(tmp_path: Path, version: str) -> None:
    async def scenario() -> None:
        async with site.running(tmp_path / "lab", nodes=3, single=_SINGLE, server=server) as one:
            await audit.expect_losses_in_memory(one)
            name = "node2"
            await one.lab.break_("config-drift", name)
            outside = tmp_path / "outside"
            outside.write_text("not of the cluster")
            configs = [one.root / name / file for file in ("nats.config", "symphony.config")]
            for config in configs:
                config.with_name(f"{config.name}.symphony-doctor").symlink_to(outside)
            service = lab_service(one.root)
            command = [*commands.fix(one), "--restart", "--service", service]
            before = one.lab.node(name).pid
            async with clients.busy(one):
                killed = await commands.run(command, stop_when=lambda: _until(lambda: one.lab.node(name).pid is None))
                assert killed.status == -signal.SIGKILL
                ((_, work),) = abandoned_work(one.root / "journal")
                assert name in work.nodes
                done = await commands.run(command)
            assert abandoned_work(one.root / "journal") == []
            # its status can be 1: some streams have no room for replicas
            assert "CF008" not in done.output
            assert outside.read_text() == "not of the cluster"
            assert not any(config.is_symlink() for config in configs)
            assert one.lab.node(name).pid not in {None, before}
            assert await audit.after_change(one) == []

    server = server_of(version)
    asyncio.run(scenario())
