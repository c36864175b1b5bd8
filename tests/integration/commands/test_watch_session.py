"""``--watch`` keeps its connections and asks for less while nothing changes, and still sees each change at once."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress

import pytest

from symphony_doctor.lab import buckets
from symphony_doctor.lab.cluster import Lab
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import Seen
from symphony_doctor.sources.nats import session as sessions
from symphony_doctor.sources.nats.connection import OWN_NAME
from symphony_doctor.sources.nats.credentials import Credentials
from symphony_doctor.sources.nats.session import Session
from symphony_doctor.sources.observation import Address
from symphony_doctor.sources.request import Request
from symphony_doctor.workflows.diagnose import new_secrets
from symphony_doctor.workflows.gather import observe
from tests.support.clients import allow

pytestmark = pytest.mark.cluster

WITHIN = 60.0


def port_of(lab: Lab) -> int:
    return int(lab.nodes[0].client_url.rpartition(":")[2])


class Watcher:
    """Looks at a lab again and again through one port. ``configs`` counts those in the JSZ of the last look."""

    def __init__(self, lab: Lab, session: Session, port: int = 0) -> None:
        self.configs = 0
        self._session = session
        self._secrets = new_secrets()
        self._request = Request(
            servers=(Address("127.0.0.1", port or port_of(lab)),),
            credentials=Credentials(lab.system_credentials),
            seconds=10.0,
            record=self._record,
            session=session,
        )

    def _record(self, _server: str, endpoint: str, answer: bytes) -> None:
        if endpoint == "JSZ" and b'"consumer_detail"' not in answer:
            self.configs += answer.count(b'"retention"')

    async def take_snapshot(self) -> Cluster:
        self.configs = 0
        cluster = await observe(self._request, self._secrets)
        await self._session.tidy()
        return cluster

    async def until(self, is_reached: Callable[[Cluster], object]) -> Cluster:
        async with asyncio.timeout(WITHIN):
            while not is_reached(cluster := await self.take_snapshot()):  # noqa: ASYNC110 - nothing announces it
                await asyncio.sleep(0.1)
        return cluster


async def own_connections(lab: Lab) -> dict[int, int]:
    """Return the number of subscriptions of the doctor's connections to the first node, by their ids."""
    async with lab.system_client() as system:
        request = json.dumps({"server_name": lab.nodes[0].name}).encode()
        answer = json.loads((await system.request("$SYS.REQ.SERVER.PING.CONNZ", request, timeout=WITHIN)).data)
    return {
        each["cid"]: each["subscriptions"] for each in answer["data"]["connections"] if each.get("name") == OWN_NAME
    }


def watch(scenario: Callable[[Session], Awaitable[None]]) -> None:
    async def run() -> None:
        async with Session() as session:
            await scenario(session)

    asyncio.run(run())


def test_what_is_unchanged_is_not_sent_again_and_changes_are_seen(start: Callable[..., Lab]) -> None:
    lab = start()

    async def scenario(session: Session) -> None:
        watcher = Watcher(lab, session)
        first = await watcher.take_snapshot()
        assert watcher.configs >= len(first.streams) > 0
        connections = await own_connections(lab)
        tokens = session.tokens

        again = await watcher.until(lambda _: not watcher.configs)
        assert [each.config for each in again.streams] == [each.config for each in first.streams]
        assert again.accounts == first.accounts
        assert session.tokens is tokens
        assert (await own_connections(lab)).keys() == connections.keys()
        assert max((await own_connections(lab)).values()) <= 2

        account = lab.keys.users[0]
        config = buckets.bucket_config("KV_new", 1)
        for verb, replicas in (("CREATE", 1), ("UPDATE", 3)):
            async with lab.client(account.name) as client:
                await buckets.request(client, f"STREAM.{verb}.KV_new", {**config, "num_replicas": replicas})
            seen = await watcher.until(lambda cluster: cluster.stream(account.key, "KV_new"))
            assert getattr(seen.stream(account.key, "KV_new"), "config").num_replicas == replicas  # noqa: B009
            await watcher.until(lambda _: not watcher.configs)

        await allow(lab, account.name, conn=77)
        assert 77 in {each.token.max_connections for each in (await watcher.take_snapshot()).accounts}

    watch(scenario)


@asynccontextmanager
async def firewall(target: int) -> AsyncIterator[tuple[int, Callable[[], None]]]:
    """Give the port of a relay, and a function after which it drops the packets of the connections so far."""
    passing: set[asyncio.StreamWriter] = set()
    writers: list[asyncio.StreamWriter] = []

    async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        passing.add(writer)
        writers.append(writer)
        with suppress(OSError):
            while data := await reader.read(65536):
                if writer in passing:
                    writer.write(data)
        writer.close()

    async def relay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        from_server, to_server = await asyncio.open_connection("127.0.0.1", target)
        await asyncio.gather(copy(reader, to_server), copy(from_server, writer))

    async with await asyncio.start_server(relay, "127.0.0.1") as server:
        try:
            yield server.sockets[0].getsockname()[1], passing.clear
        finally:
            for each in writers:
                each.close()


def test_a_connection_that_is_lost_or_old_is_replaced(
    start: Callable[..., Lab], monkeypatch: pytest.MonkeyPatch
) -> None:
    lab = start(nodes=1)

    async def scenario(session: Session) -> None:
        async with firewall(port_of(lab)) as (port, drop):
            watcher = Watcher(lab, session, port)
            await watcher.take_snapshot()
            first = await own_connections(lab)

            drop()
            assert isinstance((await watcher.take_snapshot()).nodes[0].jetstream, Seen)
            assert (await own_connections(lab)).keys() - first.keys()

            await lab.restart_node(lab.nodes[0].name)
            assert isinstance((await watcher.take_snapshot()).nodes[0].jetstream, Seen)

            monkeypatch.setattr(sessions, "LIFETIME", 0.0)
            await session.tidy()
            assert not session.tokens
            async with asyncio.timeout(WITHIN):
                while await own_connections(lab):  # noqa: ASYNC110 - nothing announces it
                    await asyncio.sleep(0.1)

    watch(scenario)
