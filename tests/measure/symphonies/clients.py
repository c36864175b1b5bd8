"""The clients of a Symphony, which show without the doctor whether it works."""

from __future__ import annotations

import asyncio
import http.client
from collections import defaultdict
from http import HTTPStatus
from itertools import count

from symphony_doctor.lab import buckets, control
from symphony_doctor.lab.errors import LabError
from symphony_doctor.lab.node import LabNode
from tests.hosts.lab import BALANCER
from tests.hosts.symphonies.lab import SymphonyLab

_WRITES_WITHIN = 30.0
_UPGRADE = {
    "Connection": "Upgrade",
    "Upgrade": "websocket",
    "Origin": f"https://{BALANCER}",
    "Sec-WebSocket-Version": "13",
    "Sec-WebSocket-Key": "AAAAAAAAAAAAAAAAAAAAAA==",
}


class Clients:
    """Remembers each key that a bucket has acknowledged."""

    def __init__(self, lab: SymphonyLab) -> None:
        self._lab = lab
        self._numbers = count()
        self._written: dict[tuple[str, str], set[str]] = defaultdict(set)
        self.buckets = {user.name: list(lab.symphony.user_buckets) for user in lab.keys.users}
        """the buckets to which each account writes"""
        self.buckets["symphony"] = [lab.symphony.buckets[0]]

    async def work(self) -> None:
        """Use each port of each node. Raises ``LabError``, or an error of the connection, if a client fails."""
        for node in self._lab.nodes:
            await asyncio.gather(*(self._write_and_read(account, node.name) for account in self.buckets))
            if await control.http_status(node.ui_port, "/api/v1/ping", node.host) != HTTPStatus.OK:
                raise LabError(f"the UI of {node.name} does not respond")
            if _upgrade_status(node) != HTTPStatus.SWITCHING_PROTOCOLS:
                raise LabError(f"the WebSocket port of {node.name} rejects a browser")

    async def _write_and_read(self, account: str, node: str) -> None:
        async with self._lab.client(account, node) as client:
            for bucket in self.buckets[account]:
                subject = f"$KV.{bucket}.written.{next(self._numbers)}"
                await buckets.put(client, subject, b"x", within=_WRITES_WITHIN)
                self._written[account, bucket].add(subject)
                info = await buckets.request(client, f"STREAM.INFO.KV_{bucket}", {"subjects_filter": ">"})
                if lost := self._written[account, bucket] - info["state"].get("subjects", {}).keys():
                    raise LabError(f"{bucket} of {account} has lost {sorted(lost)}")


def _upgrade_status(node: LabNode) -> int:
    connection = http.client.HTTPConnection(node.host, node.websocket_port, timeout=10)
    try:
        connection.request("GET", "/", headers=_UPGRADE)
        return connection.getresponse().status
    finally:
        connection.close()
