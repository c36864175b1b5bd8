"""``backup save`` on untidy data and under load: killed, run again, and its archives restored on another server."""

from __future__ import annotations

import asyncio
import signal
from collections.abc import Callable
from pathlib import Path

import pytest

from symphony_doctor.changes.backup.digests import damaged_files
from symphony_doctor.formats.backup_manifest import BadBackupError
from symphony_doctor.lab.cluster import Lab
from symphony_doctor.sources.backups import Backup, open_backup
from tests.support.backups import ask, restore_archive, save_words, signing_keys, stream_of
from tests.support.program import PROGRAM
from tests.support.servers import NEWEST, server_of
from tests.untidy import audit, clients, commands, reading, site, variants
from tests.untidy.data import Name
from tests.untidy.record import Message
from tests.untidy.site import Site

pytestmark = pytest.mark.cluster

_EXPIRING = {"RING", "FADING"}


async def _kill(command: list[str], is_due: Callable[[], object]) -> bool:
    """Kill the command at a phase. Return false if it has ended before the signal."""

    async def due() -> None:
        while not is_due():  # noqa: ASYNC110 - the condition is on the disk
            await asyncio.sleep(0.002)

    return (await commands.run(command, stop_when=due)).status == -signal.SIGKILL


def _kept(one: Site, name: Name, before: list[Message]) -> list[Message]:
    """Return the messages from before the backup that no client has deleted or replaced since."""
    record = one.records[name]
    taken = {sequence for each in record.consumers.values() for sequence in each.attempted}
    acks_remove_messages = record.config["retention"] != "limits"
    return [
        each
        for each in before
        if each in record.messages and each.identity not in record.uncertain
        if not (acks_remove_messages and each.sequence in taken)
    ]


async def _compare(one: Site, backup: Backup, before: dict[Name, list[Message]], target: Lab) -> None:
    async with target.client("alice") as client:
        for stream in one.streams:
            saved = stream_of(backup, stream.name)
            assert {each.name for each in saved.consumers} == {*stream.consumers}
            await restore_archive(client, backup, saved, placement=None)
            found = await reading.messages(client, stream.name)
            assert len({each.identity for each in found}) == len(found)
            wanted = _kept(one, (stream.account, stream.name), before[stream.account, stream.name])
            if stream.keys:
                assert {each.subject for each in wanted} <= {each.subject for each in found}, stream.name
            elif stream.name not in _EXPIRING:
                assert {each.identity for each in wanted} <= {each.identity for each in found}, stream.name
            if stream.name in {"TASKS", "JOBS"}:
                worker = await ask(client, f"CONSUMER.INFO.{stream.name}.worker")
                assert worker["ack_floor"]["stream_seq"] >= saved.consumers[0].acknowledged > 0
            # a mirror must not fill from its origin, and the accounts' streams need not fit together
            await ask(client, f"STREAM.DELETE.{stream.name}")


@pytest.mark.safety_case(version=NEWEST, encrypted=False)
@variants.drawn_server
def test_a_killed_backup_continues_and_has_every_message(tmp_path: Path, version: str, *, encrypted: bool) -> None:
    async def scenario() -> None:
        async with site.running(tmp_path / "lab", nodes=3, server=server, encrypted=encrypted) as one:
            keys = await signing_keys(one.lab)
            command = [str(PROGRAM), *save_words(one.lab, directory, "--temporary-keys", "--yes")]
            journal = one.root / "journal" / "journal.jsonl"
            async with clients.busy(one):
                for phase in (
                    lambda: any(directory.glob("*.partial/accounts")),
                    lambda: journal.exists() and '"added"' in journal.read_text(),
                    lambda: any(directory.glob("*.partial/accounts/*/streams/RESERVED/backup.json")),
                    lambda: any(directory.glob("*.partial/nodes")),
                ):
                    if await _kill(command, phase) and not any(directory.glob("*Z")):
                        with pytest.raises(BadBackupError, match="unfinished"):
                            open_backup(directory)
                before = {name: [*record.messages] for name, record in one.records.items()}
                done = await commands.run(command)
            assert done.status == 0, done.output
            assert await signing_keys(one.lab) == keys
            assert await audit.after_change(one) == []
        backup = open_backup(directory)
        assert (damaged_files(backup), [*directory.glob("*.partial")]) == ({}, [])
        assert {each.name for each in backup.manifest.streams} == {name for _, name in one.records}
        for copy, origin in (("COPY", "ORDERS"), ("ARCHIVE", "RECENT"), ("AUDIT_COPY", "AUDIT")):
            assert stream_of(backup, copy).last_seq <= stream_of(backup, origin).last_seq
        async with Lab.running(tmp_path / "target", nodes=1, user_accounts=1) as target:
            await _compare(one, backup, before, target)

    server = server_of(version)
    directory = tmp_path / "backups"
    asyncio.run(scenario())
