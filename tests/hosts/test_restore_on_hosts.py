"""The operator's worst day: all nodes are empty, and only the backup and its passphrase are left."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from symphony_doctor.lab import buckets
from tests.support.how_to import Documented

from .clients import BUCKET, restart_all, stored, writing
from .lab import HostLab, lab_of_hosts, roots

pytestmark = pytest.mark.cluster

_BACKUPS = "/var/backups/symphony"
_SECRET = "--passphrase-file /root/passphrase"


async def _delete(lab: HostLab) -> None:
    async with lab.client("alice") as client:
        await buckets.request(client, f"STREAM.DELETE.KV_{BUCKET}", within=90, attempt=20)


def test_a_backup_and_its_passphrase_bring_the_cluster_back(tmp_path: Path, documented: Documented) -> None:
    with lab_of_hosts(tmp_path) as lab:
        node1 = lab["node1"]
        node1.write("/root/passphrase", "correct horse battery staple\n")
        with lab.following():
            assert node1.doctor("credentials --yes").status == 0
        asyncio.run(lab.wait_healthy())
        with writing(lab) as acknowledged:
            before = asyncio.run(stored(lab)) | set(acknowledged)
            assert node1.doctor(f"backup save {_BACKUPS} --ssh --temporary-keys --yes {_SECRET}").status == 0

        for machine in lab.machines.values():
            machine.sh(
                "systemctl stop symphony; find /opt/symphony -mindepth 1 -delete; rm -rf ~/*.creds ~/.local/state"
            )
        for name in lab.machines:
            node1.sh(f"{documented.take(f'restore-node .* {name} ')} --yes {_SECRET}")
        for machine in lab.machines.values():
            machine.sh("systemctl start symphony")
        with lab.following():
            print(node1.sh(f"{documented.take('restore [^ ]+ --temporary-keys')} --yes").out)  # noqa: T201
        asyncio.run(_delete(lab))
        node1.sh(f"{documented.take('--stream', {'ORDERS': f'KV_{BUCKET}'})} --yes")

        restart_all(lab)
        assert asyncio.run(stored(lab)) >= before
        assert roots(node1.doctor("run --json --wait 120s")) == []
