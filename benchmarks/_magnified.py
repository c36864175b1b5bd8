"""Stand-ins for the servers of a lab that report many more accounts and streams than these have.

Run: python -m benchmarks._magnified LAB ACCOUNTS. Prints their addresses once they listen, and runs until it is killed.

Each answers for JetStream, subscriptions and the resolver with what its server answers, in which the accounts
``bench...`` are repeated under other names, keys and Raft groups. All other requests go on to the server.
"""

from __future__ import annotations

import asyncio
import itertools
import json
import re
import sys
import time
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

import nats
from nats.aio.client import Client
from nats.aio.msg import Msg

from symphony_doctor.formats.nats import jwt_make
from symphony_doctor.formats.nats.nkey import NkeyKind, create_seed, public_of_seed
from symphony_doctor.lab.cluster import Lab

REPEATED: Final = "bench"
"""Begins the names of the accounts that are repeated."""

_GROUP: Final = re.compile(r"(?<=S-R3F-)\w{8}")
_ALL_ACCOUNTS: Final = 4_096


class Accounts:
    """Further accounts: their keys, their names and their JWTs, signed by the operator of a lab."""

    def __init__(self, lab: Lab, count: int) -> None:
        self.names: dict[str, str] = {}
        self.tokens: dict[str, str] = {}
        operator = lab.keys.identity.operator_seed
        for number in range(count):
            key = public_of_seed(create_seed(NkeyKind.ACCOUNT))
            name = f"user{number:06}"
            claims = jwt_make.account_claims(key, name, jetstream=jwt_make.UNLIMITED_JETSTREAM)
            self.names[key] = name
            self.tokens[key] = jwt_make.encode(claims, operator, issued_at=int(time.time()) - 3600)


class Server:
    """One stand-in: ``client`` is a connection to its server, ``greeting`` the line that this one greets with."""

    def __init__(self, client: Client, greeting: bytes, accounts: Accounts) -> None:
        self._client = client
        self._greeting = greeting
        self._accounts = accounts
        self._responses: dict[str, tuple[dict[str, Any], list[bytes]]] = {}
        self._originals: dict[str, str] = {}

    async def prepare(self) -> None:
        """Make the answers that take long, so that no client waits for that."""
        server_id = json.loads(self._greeting.removeprefix(b"INFO "))["server_id"]
        await self._page(
            f"$SYS.REQ.SERVER.{server_id}.JSZ", dict.fromkeys(("accounts", "streams", "config", "raft"), True)
        )

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Speak the protocol of NATS with one client, which may send whatever credentials it has."""
        # a client may be killed at any moment
        with suppress(ConnectionError):
            await self._serve(reader, writer)

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        subscribed: dict[str, str] = {}
        tasks: set[asyncio.Task[None]] = set()
        writer.write(self._greeting)
        while line := await reader.readline():
            verb, *words = line.decode().split()
            if verb == "PING":
                writer.write(b"PONG\r\n")
            elif verb == "SUB":
                subscribed[words[0]] = words[-1]
            elif verb == "PUB":
                body = (await reader.readexactly(int(words[-1]) + 2))[:-2]
                task = asyncio.create_task(self._answer(words[0], words[1], body, subscribed, writer))
                tasks.add(task)
                task.add_done_callback(tasks.discard)
        writer.close()

    async def _answer(
        self, subject: str, inbox: str, body: bytes, subscribed: dict[str, str], writer: asyncio.StreamWriter
    ) -> None:
        name = next(each for each in subscribed if each == inbox or inbox.startswith(each.removesuffix("*")))

        def reply(data: bytes) -> None:
            writer.write(f"MSG {inbox} {subscribed[name]} {len(data)}\r\n".encode() + data + b"\r\n")

        if subject.endswith(".JSZ"):
            reply(await self._page(subject, json.loads(body)))
        elif subject.endswith(".SUBSZ"):
            options = json.loads(body)
            options["account"] = self._originals.get(options.get("account"), options.get("account"))
            await self._forward(subject, json.dumps(options).encode(), reply)
        elif subject.endswith(".ROUTEZ"):
            await self._forward(subject, body, lambda data: reply(self._with_subscriptions(data)))
        elif subject.endswith(".CLAIMS.PACK"):
            for key, token in self._accounts.tokens.items():
                reply(f"{key}|{token}".encode())
            await self._forward(subject, body, reply)
        elif subject.endswith(".CLAIMS.LIST"):
            await self._forward(subject, body, lambda data: reply(self._with_accounts(data)))
        else:
            await self._forward(subject, body, reply)
        await writer.drain()

    async def _forward(self, subject: str, body: bytes, reply: Any) -> None:  # noqa: ANN401 - takes bytes
        async def take(message: Msg) -> None:
            reply(message.data)

        inbox = self._client.new_inbox()
        await self._client.subscribe(inbox, cb=take)
        await self._client.publish(subject, body, reply=inbox)

    def _with_accounts(self, data: bytes) -> bytes:
        answer = json.loads(data)
        return json.dumps({**answer, "data": [*answer["data"], *self._accounts.names]}).encode()

    def _with_subscriptions(self, data: bytes) -> bytes:
        """Let the routes carry the subscriptions of the repeated accounts too. Their number is an estimate."""
        answer = json.loads(data)
        for route in answer["data"]["routes"]:
            route["subscriptions"] *= 1 + len(self._originals) // len(set(self._originals.values()))
            if own := route.get("subscriptions_list_detail"):
                own += [
                    {**each, "account": key, "sid": each["sid"].replace(original, key)}
                    for key, original in self._originals.items()
                    for each in own
                    if original in each["sid"]
                ]
        return json.dumps(answer).encode()

    async def _page(self, subject: str, options: dict[str, Any]) -> bytes:
        """Return one page of JSZ; the first request with some options makes all pages."""
        offset = options.pop("offset", 0)
        limit = options.pop("limit", _ALL_ACCOUNTS)
        key = json.dumps([subject, options])
        if key not in self._responses:
            reply = await self._client.request(
                subject, json.dumps({**options, "limit": _ALL_ACCOUNTS}).encode(), timeout=60
            )
            answer = json.loads(reply.data)
            # unsorted, the doctor takes this for 2.10 and sends requests that ``prepare`` has not made
            repeated = sorted(self._repeat(answer["data"].pop("account_details")))
            self._responses[key] = answer, [text for _, text in repeated]
        answer, every = self._responses[key]
        answer["data"]["total"] = len(every)
        head = json.dumps(answer).encode().removesuffix(b"}}")
        return b'%s, "account_details": [%s]}}' % (head, b",".join(every[offset : offset + limit]))

    def _repeat(self, details: Iterable[dict[str, Any]]) -> Iterable[tuple[str, bytes]]:
        # by key, so that all servers repeat the same account under the same name
        own = sorted(details, key=lambda each: str(each["id"]))
        yield from ((each["id"], json.dumps(each, separators=(",", ":")).encode()) for each in own)
        patterns = [
            (each["id"], each["name"], json.dumps(each, separators=(",", ":")))
            for each in own
            if each["name"].startswith(REPEATED)
        ]
        copies = zip(self._accounts.names.items(), itertools.cycle(patterns), strict=False)
        for number, ((key, name), (own_key, own_name, text)) in enumerate(copies):
            self._originals[key] = own_key
            # the names of Raft groups have eight letters and digits
            groups = {each: f"{number % 10**6:06}{at:02}" for at, each in enumerate(sorted(set(_GROUP.findall(text))))}
            renamed = _GROUP.sub(lambda found, groups=groups: groups[found[0]], text)  # type: ignore[misc]
            yield key, renamed.replace(own_key, key).replace(own_name, name).encode()


async def _start(url: str, credentials: str, accounts: Accounts) -> str:
    """Start the stand-in for one server, and return its URL."""
    reader, writer = await asyncio.open_connection(*url.removeprefix("nats://").split(":"))
    greeting = await reader.readline()
    writer.close()
    client = await nats.connect(url, user_credentials=credentials)
    server = Server(client, greeting, accounts)
    await server.prepare()
    listening = await asyncio.start_server(server.serve, "127.0.0.1")
    return "nats://{}:{}".format(*listening.sockets[0].getsockname())


async def main(root: Path, accounts: int) -> None:
    """Start a stand-in for each server of the lab that runs, and print their URLs."""
    lab = Lab.open(root)
    every = Accounts(lab, accounts)
    urls = [await _start(node.client_url, str(lab.system_credentials), every) for node in lab.nodes if node.pid]
    print(",".join(urls), flush=True)
    await asyncio.Event().wait()


if __name__ == "__main__":
    asyncio.run(main(Path(sys.argv[1]), int(sys.argv[2])))
