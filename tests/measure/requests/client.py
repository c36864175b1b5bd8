"""A nats-py client that sends the plan's own request, also with fields that the library has no option for."""

from __future__ import annotations

import json
from typing import Any

from nats.aio.client import Client


class PlannedClient(Client):
    def __init__(self, request: dict[str, Any]) -> None:
        super().__init__()
        self._planned = request

    async def publish(self, subject: str, payload: bytes = b"", reply: str = "", headers=None) -> None:
        planned = self._planned
        if ".STREAM.CREATE." in subject:
            subject = f"{subject.rpartition('.')[0]}.{planned['declaration']['name']}"
            payload = json.dumps(planned["declaration"]).encode()
        elif ".CONSUMER.MSG.NEXT." in subject:
            payload = json.dumps(planned["pull"]).encode()
        elif ".CONSUMER.CREATE." in subject and "watch" in planned:
            if name := planned["watch"].get("name") or planned["watch"].get("durable_name"):
                subject += f".{name}"
            body = json.loads(payload)
            body["config"] = {"deliver_subject": body["config"]["deliver_subject"]} | planned["watch"]
            payload = json.dumps(body).encode()
        elif not subject.startswith("$JS.") and planned.get("headers"):
            headers = (headers or {}) | {name: self._header_text(value) for name, value in planned["headers"].items()}
        await super().publish(subject, payload, reply, headers)

    def _header_text(self, value: Any) -> str:
        if value == "@unique":
            return self._nuid.next().decode()
        return value if isinstance(value, str) else json.dumps(value)
