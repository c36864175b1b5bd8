"""The accounts, streams and other parties of one plan in a lab."""

from __future__ import annotations

import asyncio
import contextlib
import json
from collections.abc import AsyncIterator
from typing import Any

import nats.errors
from nats.aio.client import Client
from nats.aio.msg import Msg

from symphony_doctor.common.polling import poll
from symphony_doctor.lab import control
from symphony_doctor.lab.cluster import Lab
from symphony_doctor.lab.errors import LabError
from tests.support.clients import ignore

from .baselines import BATCH, Plan
from .draws import Draw
from .identities import Identities, account_claims
from .servers import ADMIN_NODE, CLIENT_NODE, SYSTEM_NODE, RefusedError
from .values import SECOND

_CREATE_ATTEMPTS = 3
_NOT_ENABLED = 10039

STORED_VALUE = b"stored ".ljust(2000, b".")
_OTHER_KEY = "status"
_SERVICE_DELAY = 0.01
_MIRROR_WITHIN = 1.5
_SHARING = {"import", "export", "mapping"}


class Deployment:
    def __init__(self, lab: Lab, system: Client, baseline: Plan) -> None:
        self.lab = lab
        self.baseline = baseline
        self.plan = baseline
        self.identities = Identities(lab.keys.identity.operator_signing_seed)
        self.account_name = self.identities.names["account"]
        self.credentials = lab.root / f"{self.account_name}.creds"
        self._system = system
        self._admins: dict[str, Client] = {}
        self._pushed: dict[str, Any] = {}

    async def change(self, draw: Draw) -> None:
        """Apply a draw; a server setting is already in effect. Raises `RefusedError`, which needs `restore` too."""
        self.plan = draw.applied_to(self.baseline)
        owner = draw.field.owner
        await self._push_identities()
        if draw.full_name == "server.max_connections":
            self._admins["neighbour"] = await self._connect("account", CLIENT_NODE)
        elif owner == "stream":
            await self._change_stream()
        elif owner == "consumer":
            await self._change_consumer()
        elif owner in _SHARING and "origin" in self.plan:
            # a running mirror no longer needs the import through which it was set up
            await self._recreate_streams()
        await asyncio.sleep(_seconds_until_effect(draw))

    async def restore(self, *, recreates_streams: bool = True) -> None:
        """Return to the baseline."""
        has_changed_streams = any(self.plan.get(name) != self.baseline.get(name) for name in ("stream", "consumer"))
        await self._restore_identities()
        if recreates_streams or has_changed_streams or "stream" not in self.plan:
            await self._recreate_streams()
        if "provider" in self.plan:
            await self.admin("provider")

    async def remove(self) -> None:
        """Restore the accounts, and delete the streams."""
        try:
            await self._restore_identities()
            with contextlib.suppress(RefusedError):
                await self._delete_streams()
        finally:
            for role in list(self._admins):
                await self.disconnect(role)

    async def admin(self, role: str = "account") -> Client:
        """Return the connection of another user of the client's account, or of the provider."""
        if role in self._admins and self._admins[role].is_connected:
            return self._admins[role]
        self._admins[role] = client = await self._connect(role, ADMIN_NODE)
        with _as_refusal():
            if role == "provider" and self.plan["workload"].startswith("call"):
                await client.subscribe(self.plan["subject"], cb=self._reply)
                await client.flush()
                await asyncio.sleep(0.05)  # the subscription must reach the client's node
        return client

    async def disconnect(self, role: str) -> None:
        if client := self._admins.pop(role, None):
            with contextlib.suppress(nats.errors.Error, OSError):
                await client.close()

    async def request(self, subject: str, body: bytes, role: str = "account", seconds: float = 1) -> dict[str, Any]:
        """Return JetStream's response to the other user. Raises `RefusedError` if there is none."""
        client = await self.admin(role)
        with _as_refusal():
            return json.loads((await client.request(subject, body, timeout=seconds)).data)

    async def store(self, subject: str, value: bytes, role: str = "account") -> None:
        _require_success(await self.request(subject, value, role))

    async def api(self, operation: str, body: dict[str, Any] | None = None, role: str = "account") -> dict[str, Any]:
        payload = json.dumps(self.identities.resolve(body)).encode() if body else b""
        return await self.request(f"$JS.API.{operation}", payload, role, seconds=3)

    async def _connect(self, role: str, node: str) -> Client:
        file = self.lab.root / f"{self.identities.names[role]}-admin.creds"
        file.write_text(self.identities.admin_credentials(role))
        client = Client()
        options = {"name": "backend", "allow_reconnect": False, "error_cb": ignore}
        with _as_refusal():
            await client.connect(self.lab.urls(node), user_credentials=str(file), **options)
        return client

    async def _reply(self, request: Msg) -> None:
        for _ in range(BATCH if self.plan["workload"] == "call-many" else 1):
            await asyncio.sleep(_SERVICE_DELAY)
            await self._admins["provider"].publish(request.reply, request.data)

    async def _restore_identities(self) -> None:
        self.plan = self.baseline
        await self._push_identities()

    async def _push_identities(self) -> None:
        self.credentials.write_text(self.identities.user_credentials(self.plan))
        for role, claims in (("provider", self.plan.get("provider")), ("account", account_claims(self.plan))):
            if claims != self._pushed.get(role):
                self._pushed[role] = claims
                with _as_refusal():
                    jwt = self.identities.account_jwt(claims)
                    await control.push_account(self._system, jwt, expect=len(self.lab.nodes))

    async def _delete_streams(self) -> None:
        config = self.plan.get("stream") or self.plan["request"].get("declaration")
        if config:
            for name in (await self.api("STREAM.NAMES")).get("streams") or ():
                await self.api(f"STREAM.DELETE.{name}")
        if "origin" in self.plan:
            await self.api(f"STREAM.DELETE.{config['name']}", role="provider")

    async def _recreate_streams(self) -> None:
        await self._delete_streams()
        if "origin" in self.plan:
            await self._create_stream(self.plan["origin"], "provider")
            await self._fill("provider")
        if "stream" in self.plan:
            await self._create_stream(self.plan["stream"], "account")
        if self.plan["workload"] in {"get", "watch", "put"}:
            await self._fill("account")
        if "consumer" in self.plan:
            _require_success(await self._put_consumer())
        if "origin" in self.plan:
            await self._wait_for_mirror()

    async def _create_stream(self, config: dict[str, Any], role: str) -> None:
        # a server can lack a new account, or drop the request, for a moment
        for _ in range(_CREATE_ATTEMPTS - 1):
            with contextlib.suppress(RefusedError):
                response = await self.api(f"STREAM.CREATE.{config['name']}", config, role)
                if response.get("error", {}).get("err_code") != _NOT_ENABLED:
                    break
                await asyncio.sleep(0.3)
        else:
            response = await self.api(f"STREAM.CREATE.{config['name']}", config, role)
        _require_success(response)
        await asyncio.sleep(0.02)  # its subscriptions must reach the other nodes

    async def _fill(self, role: str) -> None:
        await self.store(self.plan["subject"], STORED_VALUE, role)
        await self.store(f"$KV.{self.plan['request']['names']['bucket']}.{_OTHER_KEY}", b"ready", role)

    async def _wait_for_mirror(self) -> None:
        async for _ in poll(_MIRROR_WITHIN, 0.03):
            info = await self.api(f"STREAM.INFO.{self.plan['stream']['name']}")
            if info.get("state", {}).get("messages"):
                return

    async def _change_stream(self) -> None:
        config = self.plan["stream"]
        has_same_sources = config.get("sources") == self.baseline["stream"].get("sources")
        if not has_same_sources or "error" in await self.api(f"STREAM.UPDATE.{config['name']}", config):
            await self._recreate_streams()

    async def _change_consumer(self) -> None:
        if "error" in await self._put_consumer():
            await self.api(f"CONSUMER.DELETE.{self.plan['stream']['name']}.{self.plan['consumer']['durable_name']}")
            _require_success(await self._put_consumer())

    async def _put_consumer(self) -> dict[str, Any]:
        stream = self.plan["stream"]["name"]
        config = self.plan["consumer"]
        body = {"stream_name": stream, "config": config}
        return await self.api(f"CONSUMER.CREATE.{stream}.{config['durable_name']}", body)


@contextlib.asynccontextmanager
async def deployed(lab: Lab, baseline: Plan) -> AsyncIterator[Deployment]:
    """Create a baseline in new accounts, and remove it at the end."""
    async with lab.system_client(SYSTEM_NODE) as system:
        deployment = Deployment(lab, system, baseline)
        try:
            await deployment.restore()
            yield deployment
        finally:
            await deployment.remove()


def _seconds_until_effect(draw: Draw) -> float:
    """Return how long a time limit of the draw takes to pass."""
    if draw.value == "@time+2" and draw.field.name == "exp":
        return 3
    is_timer = draw.field.kind == "duration" and draw.field.owner in {"stream", "consumer"}
    return 0.5 if is_timer and 0 < (draw.value or 0) < SECOND else 0


def _require_success(response: dict[str, Any]) -> None:
    if "error" in response:
        raise RefusedError(response["error"])


@contextlib.contextmanager
def _as_refusal():
    try:
        yield
    except (nats.errors.Error, LabError, OSError, json.JSONDecodeError) as error:
        raise RefusedError(repr(error)) from error
