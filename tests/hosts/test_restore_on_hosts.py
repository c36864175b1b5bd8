"""The operator's worst day: all nodes are empty, and only the backup and its passphrase are left."""

from __future__ import annotations

import asyncio
import re
from pathlib import Path

import pytest

from symphony_doctor.changes.backup.restore.plan import RECREATED
from symphony_doctor.changes.jetstream.client import JetStreamClient
from symphony_doctor.lab import buckets, control
from symphony_doctor.model.policy import SYSTEM_BUCKETS
from tests.support.documented import user_commands
from tests.support.how_to import Documented
from tests.support.terminal import on_terminal

from .clients import BUCKET, restart_all, stored, writing
from .lab import HostLab, lab_of_hosts, roots
from .machine import Machine

pytestmark = pytest.mark.cluster

_ROLES = "KV_symphony_roles"
_SECRET = "--passphrase-file /root/backup-passphrase"


async def _delete(lab: HostLab) -> None:
    async with lab.client("alice") as client:
        await buckets.request(client, f"STREAM.DELETE.KV_{BUCKET}", within=90, attempt=20)


async def _start_as_symphony(lab: HostLab) -> None:
    """Create the system buckets with a first record each, as Symphony does on new nodes."""
    async with lab.client("symphony") as client:
        for name in SYSTEM_BUCKETS:
            await buckets.request(client, f"STREAM.CREATE.{name}", buckets.bucket_config(name, 3), within=90)
            await buckets.put_records(client, name, 1)


def _in_terminal(machine: Machine, command: str, question: str, answer: str) -> None:
    """Run a command that must succeed after one answer."""
    with on_terminal(*machine.command("sh", "-c", command)) as terminal:
        terminal.wait(lambda: question in terminal.text, 120)
        terminal.press(f"{answer}\n".encode())
        assert terminal.end(150) == 0, terminal.text
        print(terminal.text)  # noqa: T201


def test_a_backup_and_its_passphrase_bring_the_cluster_back(tmp_path: Path, documented: Documented) -> None:
    with lab_of_hosts(tmp_path) as lab:
        node1 = lab["node1"]
        node1.write("/root/backup-passphrase", "correct horse battery staple\n")
        (first,) = (each for each in user_commands() if "backup save" in each and _SECRET in each)
        with writing(lab) as acknowledged, lab.following():
            before = asyncio.run(stored(lab)) | set(acknowledged)
            _in_terminal(node1, first, "[y/N]", "y")

        for machine in lab.machines.values():
            machine.sh(
                "systemctl stop symphony; find /opt/symphony -mindepth 1 -delete; rm -rf ~/*.creds ~/.local/state"
            )
        for name in lab.machines:
            node1.sh(f"{documented.take(f'restore-node .* {name} ')} --yes {_SECRET}")
        for machine in lab.machines.values():
            machine.sh("systemctl start symphony")
        node1.doctor("run --select QU --wait 60s")
        lab.follow_services()
        asyncio.run(_start_as_symphony(lab))
        with lab.following():
            _in_terminal(node1, documented.take("restore [^ ]+ --temporary-keys"), f"Type {RECREATED}", RECREATED)
        asyncio.run(_delete(lab))
        node1.sh(f"{documented.take('--stream ORDERS', {'ORDERS': f'KV_{BUCKET}'})} --yes")
        node1.sh(documented.take("backup diff", {"KV_users": f"KV_{BUCKET}"}))
        node1.sh(f"{documented.take('--missing', {'KV_users': f'KV_{BUCKET}'})} --yes")

        restart_all(lab)
        assert asyncio.run(stored(lab)) >= before
        assert roots(node1.doctor("run --json --wait 120s")) == []


async def _role(lab: HostLab, account: str, *, deletes: bool = False) -> bytes:
    """Return the value of a role as an account reads it: from the bucket, or from its mirror."""
    async with lab.client(account) as connection:
        client = JetStreamClient(connection, 20)
        subject = min((await connection.jetstream().stream_info(_ROLES, ">")).state.subjects)
        if deletes:
            await client.deliver(subject, dict, b"", b"NATS/1.0\r\nKV-Operation: DEL\r\n\r\n")
        return (await client.message(_ROLES, subject)).data


def _await_role(lab: HostLab, wanted: bytes) -> None:
    async def differs() -> str | None:
        return None if await _role(lab, "alice") == wanted else "the mirror has another value"

    asyncio.run(control.until(differs, within=90))


def test_the_offered_commands_bring_a_deleted_role_back_to_its_users(tmp_path: Path) -> None:
    def offers(command: str) -> list[str]:
        screen = node1.sh(f"{command} 2>&1 || true").out
        print(f"$ {command}\n{screen}")  # noqa: T201
        return re.findall(r"(?m)^ +(symphony-doctor .*)", screen)

    with lab_of_hosts(tmp_path) as lab:
        node1 = lab["node1"]
        role = asyncio.run(_role(lab, "alice"))
        with lab.following():
            _in_terminal(node1, "symphony-doctor backup save /var/backups/symphony --ssh", "[y/N]", "y")
        asyncio.run(_role(lab, "symphony", deletes=True))
        _await_role(lab, b"")

        keys, whole = offers(f"symphony-doctor backup restore /var/backups/symphony --stream {_ROLES} --dry-run")
        (undo,) = offers(keys.replace("--dry-run", "--yes"))
        _await_role(lab, role)
        offers(undo)
        _await_role(lab, b"")

        restart = offers(whole.replace("--dry-run", "--yes"))[-1]
        assert asyncio.run(_role(lab, "alice")) == role != b""
        with lab.following():
            _in_terminal(node1, restart, "[y/N]", "y")
        assert roots(node1.doctor("run --json --wait 120s")) == []
