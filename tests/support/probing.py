"""Means for the tests of `probe`: the command, tenants with limits, and a relay that stops a probe halfway."""

from __future__ import annotations

import asyncio
import contextlib
import signal
import socket
import subprocess
import time
from collections.abc import AsyncIterator, Iterable, Iterator
from dataclasses import dataclass, field
from pathlib import Path

from symphony_doctor.formats.nats import jwt_make
from symphony_doctor.formats.nats.jwt import JetStreamLimits
from symphony_doctor.formats.nats.nkey import NkeyKind, create_seed, public_of_seed
from symphony_doctor.lab import buckets, control, layout
from symphony_doctor.lab.cluster import Lab
from symphony_doctor.lab.identity import AccountKeys
from symphony_doctor.model.probe import BUCKET_PREFIX
from tests.support.program import PROGRAM, Done, assert_clean, doctor

API_KEY = ("_INBOX.>", "$SYS.REQ.USER.INFO", "$JS.>", "$KV.>", "$O.>", "$SRV.>")
"""The subjects that Symphony gives to every API key."""

WRITE = f"PUB $KV.{BUCKET_PREFIX}".encode()
_WITHIN = 120


def arguments(lab: Lab, *more: str | Path) -> list[str]:
    """Return the arguments of an operator who has the directory of the first node alone."""
    return ["probe", "--node", str(lab.nodes[0].directory), "--timeout", "60s", "--ignore", "PR005", *map(str, more)]


def probe(lab: Lab, *more: str | Path) -> Done:
    """Run the probe, with a report in JSON."""
    done = doctor(*arguments(lab, "--json", *more), within=_WITHIN)
    print(done.out, done.err)  # noqa: T201 - pytest shows it where a test fails
    return done


def statuses(done: Done) -> dict[str, set[str]]:
    """Return the outcomes of all steps of each client."""
    return {
        each["name"]: {
            step["status"] for step in (each["login"], each["write"], each["read"], *each["messages"].values())
        }
        for each in done.report["probe"]["clients"]
    }


async def probe_streams(lab: Lab, account: str = "symphony") -> list[str]:
    """Return the streams of an account whose names look like those of a probe."""
    async with lab.client(account) as client:
        names = (await buckets.request(client, "STREAM.NAMES", {}, within=_WITHIN))["streams"]
    return [each for each in names or () if BUCKET_PREFIX in each]


async def add_tenant(
    lab: Lab, name: str, limits: JetStreamLimits | None, *, connections: int = -1, deny: Iterable[str] = ()
) -> Path:
    """Create an account, and return the credentials of an API key of it."""
    now = int(time.time())
    seed = create_seed(NkeyKind.ACCOUNT)
    claims = jwt_make.account_claims(public_of_seed(seed), name, jetstream=limits)
    claims["nats"]["limits"]["conn"] = connections
    jwt = jwt_make.encode(claims, lab.keys.identity.operator_signing_seed, issued_at=now)
    async with lab.system_client() as system:
        await control.push_account(system, jwt, expect=len(lab.nodes))
    lab.keys.users.append(AccountKeys(name, seed, jwt))
    return add_key(lab, lab.keys.users[-1], name, deny=deny)


def add_key(lab: Lab, account: AccountKeys, name: str, *, deny: Iterable[str] = ()) -> Path:
    """Return the credentials of a new API key, which may not publish to ``deny``."""
    user = create_seed(NkeyKind.USER)
    claims = jwt_make.user_claims(public_of_seed(user), name, publish=API_KEY, subscribe=API_KEY, deny_publish=deny)
    text = jwt_make.credentials_file(jwt_make.encode(claims, account.seed, issued_at=int(time.time())), user)
    path = lab.system_credentials.with_name(f"{name}.creds")
    layout.write_private(path, text)
    return path


@contextlib.contextmanager
def refusing_port() -> Iterator[int]:
    """Give a port that refuses connections, and that no other test can take."""
    with socket.socket() as bound:
        bound.bind(("127.0.0.1", 0))
        yield bound.getsockname()[1]


@dataclass
class Relay:
    """A public address in front of a node. What a client sends from ``marker`` on is held back until ``release``.

    With ``is_cutting``, the relay closes the connection there.
    """

    marker: bytes
    url: str = ""
    is_cutting: bool = False
    reached: asyncio.Event = field(default_factory=asyncio.Event)
    release: asyncio.Event = field(default_factory=asyncio.Event)


@contextlib.asynccontextmanager
async def relay(lab: Lab, marker: bytes = WRITE) -> AsyncIterator[Relay]:
    """Start a relay to the first node."""
    made = Relay(marker)
    tasks = set()

    async def pipe(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, *, is_held: bool) -> None:
        with contextlib.closing(writer), contextlib.suppress(OSError):
            while data := await reader.read(65536):
                if is_held and marker in data:
                    if made.is_cutting:
                        return
                    made.reached.set()
                    await made.release.wait()
                writer.write(data)

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        from_node, to_node = await asyncio.open_connection(lab.nodes[0].host, lab.nodes[0].client_port)
        tasks.add(asyncio.create_task(pipe(reader, to_node, is_held=True)))
        tasks.add(asyncio.create_task(pipe(from_node, writer, is_held=False)))

    server = await asyncio.start_server(serve, "127.0.0.1", 0)
    made.url = f"nats://127.0.0.1:{server.sockets[0].getsockname()[1]}"
    try:
        yield made
    finally:
        server.close()
        for each in tasks:
            each.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


@dataclass
class Halfway:
    """A probe that has created its bucket, and whose write through the public address is held back."""

    process: asyncio.subprocess.Process
    relay: Relay

    async def end(self, with_signal: signal.Signals | None = None) -> Done:
        """Send the signal, or let the write pass, and wait for the end."""
        if with_signal is None:
            self.relay.release.set()
        else:
            self.process.send_signal(with_signal)
        out, err = await asyncio.wait_for(self.process.communicate(), _WITHIN)
        assert_clean(out.decode() + err.decode())
        return Done(await self.process.wait(), out.decode(), err.decode())


@contextlib.asynccontextmanager
async def halfway(lab: Lab, *more: str | Path) -> AsyncIterator[Halfway]:
    """Start a probe, and give it once it writes."""
    async with relay(lab) as held:
        command = arguments(lab, "--json", "--url", held.url, *more)
        process = await asyncio.create_subprocess_exec(
            PROGRAM,
            *command,
            preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
        )
        waits = [asyncio.create_task(each) for each in (held.reached.wait(), process.wait())]
        try:
            await asyncio.wait(waits, timeout=_WITHIN, return_when=asyncio.FIRST_COMPLETED)
            assert held.reached.is_set(), process.returncode is not None and await process.communicate()
            yield Halfway(process, held)
        finally:
            waits[0].cancel()
            if process.returncode is None:
                process.kill()
            await waits[1]
