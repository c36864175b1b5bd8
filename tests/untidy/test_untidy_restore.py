"""The worst day: a backup under load, all nodes destroyed, and a restore onto new ones that is killed at each phase."""

from __future__ import annotations

import asyncio
import copy
import re
import shutil
import signal
import time
from pathlib import Path

import pyrage
import pytest

from symphony_doctor.changes.backup.restore.plan import RECREATED
from tests.support.program import PROGRAM
from tests.support.servers import LAST_PATCHES, MIDDLE, NEWEST, OLDEST, server_of
from tests.untidy import audit, clients, commands, data, reading, site, variants
from tests.untidy.data import Name
from tests.untidy.record import StreamRecord
from tests.untidy.site import Site

pytestmark = pytest.mark.cluster

_PHASES = (
    ("system", "$SYS.REQ.CLAIMS.UPDATE"),
    ("symphony", "$JS.API.STREAM.RESTORE.*"),
    ("alice", "$JS.SNAPSHOT.RESTORE.ORDERS.*"),
    ("alice", "$JS.API.CONSUMER.NAMES.ORDERS"),
    ("alice", "$JS.API.STREAM.UPDATE.ORDERS"),
    ("alice", "$JS.API.STREAM.UPDATE.ALL"),
)
"""The requests at which a restore is killed: accounts, start, upload, consumers, opening, and sources."""


def _backup(one: Site, *words: object) -> list[str]:
    return [str(PROGRAM), "backup", *map(str, words), "--journal", str(one.root.parent / "journal"), "--yes"]


def _access(one: Site, *nodes: str) -> list[str]:
    places = [word for each in nodes for word in ("--node", str(one.root / each))]
    return [*places, "--creds", str(one.lab.system_credentials), "--temporary-keys"]


def _rewind(one: Site, before: dict[Name, StreamRecord]) -> None:
    """Expect what was acknowledged before the backup began. What clients did afterwards may or may not be there."""
    for name, record in one.records.items():
        old = before[name]
        certain = {each.identity for each in old.messages} & {each.identity for each in record.messages}
        record.uncertain |= {each.identity for each in (*old.messages, *record.messages)} - certain
        # the backup of a stream can precede a deletion that came after the record
        record.uncertain |= {
            (stream.subject_of(number), f"{stream.name}:{number}:".encode())
            for stream in one.streams
            if (stream.account, stream.name) == name
            for number in range(old.published, record.published + 1)
        }
        record.messages = [each for each in record.messages if each.identity in certain]
        for key, consumer in record.consumers.items():
            done = old.consumers[key].acknowledged
            # a backup promises the acknowledgement floor
            floor = next(n for n in range(len(done) + 1) if n + 1 not in done)
            consumer.acknowledged = set(range(1, floor + 1))


async def _replace_nodes(one: Site, backups: Path, key: Path, server: Path) -> None:
    lab = one.lab
    await lab.stop()
    for node in commands.NODES:
        shutil.rmtree(one.root / node)
        words = ("restore-node", backups, node, one.root / node, "--key", key)
        assert (await commands.run(_backup(one, *words))).status == 0
    lab.state.server = str(server)
    lab.save()
    for node in commands.NODES:
        await lab.start_node(node)


async def _accept_noted_starts(one: Site, output: str) -> None:
    """Expect the start sequences that keep a source from being copied twice; only these may differ."""
    detail = next(iter((await reading.replicas(one.lab))["alice", "ALL"].values()))
    for expected, found in zip(one.records["alice", "ALL"].config["sources"], detail["config"]["sources"], strict=True):
        if "opt_start_seq" in found:
            assert one.minor_version >= 15, output
            expected["opt_start_seq"] = found["opt_start_seq"]


@pytest.mark.safety_case(saved_by=NEWEST)
@pytest.mark.drawn("saved_by", "restored_on")
@pytest.mark.parametrize(
    ("saved_by", "restored_on"),
    [*((version, version) for version in (NEWEST, MIDDLE, OLDEST, *LAST_PATCHES)), (OLDEST, NEWEST)],
)
def test_new_nodes_get_all_that_was_acknowledged(tmp_path: Path, saved_by: str, restored_on: str) -> None:
    async def scenario() -> None:
        async with site.running(tmp_path / "lab", nodes=3, server=old_server) as one:
            async with clients.busy(one):
                before = copy.deepcopy(one.records)
                words = ("save", backups, "--recipient", str(identity.to_public()), *_access(one, *commands.NODES))
                assert (await commands.run(_backup(one, *words))).status == 0
            expiry = time.monotonic() + before["alice", "FADING"].config["max_age"] / data.SECOND
            _rewind(one, before)
            await _replace_nodes(one, backups, key, new_server)

            restore = _backup(one, "restore", backups, *_access(one, "node1"))
            # the clients acknowledge out of order, which only some archives record
            offer = (await commands.run([*restore, "--dry-run"])).output
            names = set(re.findall(r"--yes-destructive[= ](\S+)", offer)) - {RECREATED}
            confirmed = [*restore, *(f"--yes-destructive={name}" for name in names)]
            statuses = [await commands.kill_at(one, confirmed, *each) for each in _PHASES]
            # a call can pass a later phase before the signal arrives
            assert statuses[0] == -signal.SIGKILL
            assert set(statuses) <= {-signal.SIGKILL, 0}
            done = await commands.run(confirmed)
            assert done.status == 0

            await _accept_noted_starts(one, done.output)
            if saved_by != restored_on:
                # NATS 2.15 repeats the name in the configuration of the consumers that it creates
                for stream, consumer in (("TASKS", "worker"), ("ORDERS", "volatile")):
                    one.records["alice", stream].consumers[consumer].config["name"] = consumer
            assert await variants.single_replicas(one) == data.UNFIT
            # while only some saved messages have expired, counts cannot tell whether others are lost
            await asyncio.sleep(expiry - time.monotonic())
            again = await commands.run(restore)
            assert (again.status, again.output.splitlines()[-1]) == (0, "Nothing to restore.")
            assert await audit.after_change(one) == []

    backups = tmp_path / "backups"
    key = tmp_path / "age.key"
    identity = pyrage.x25519.Identity.generate()
    key.write_text(f"{identity}\n")
    old_server = server_of(saved_by)
    new_server = server_of(restored_on)
    asyncio.run(scenario())
