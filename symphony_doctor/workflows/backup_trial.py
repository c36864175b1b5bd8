"""``backup verify --restore-test``: a real restore of every stream into temporary servers on loopback."""

from __future__ import annotations

import asyncio
import json
import secrets
import shutil
import tempfile
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Final

from msgspec import Struct
from msgspec.structs import asdict, replace

from symphony_doctor.backup.restore_origins import Key
from symphony_doctor.backup.restore_plan import account_names, needs_new_server
from symphony_doctor.backup.restore_room import consumer_replicas
from symphony_doctor.backup.restore_stream import Loader
from symphony_doctor.errors import InputError
from symphony_doctor.formats.backup_manifest import SavedStream
from symphony_doctor.formats.printable import one_line
from symphony_doctor.jetstream.client import JetStream
from symphony_doctor.jetstream.connection import RESPONSE
from symphony_doctor.jetstream.errors import FAILURES
from symphony_doctor.jetstream.ledger import ACCOUNT_INFO, Ledger, Servers
from symphony_doctor.jetstream.login import Endpoint, connect
from symphony_doctor.lab import processes
from symphony_doctor.lab.errors import LabError
from symphony_doctor.lab.ports import HOST, Reservation
from symphony_doctor.lab.server import find_server
from symphony_doctor.model.action import RepairRefused
from symphony_doctor.model.sizes import size_words
from symphony_doctor.model.words import plural
from symphony_doctor.polling import poll
from symphony_doctor.safety.ledger import Kind, Record
from symphony_doctor.sources.backups import Backup
from symphony_doctor.sources.nats.credentials import Credentials

_STARTS: Final = 120.0
_MOST_SERVERS: Final = 5
_ACCOUNTS: Final = tuple(f"A{each}" for each in range(8))
"""Each restores one stream at a time, so that equal names of several tenants do not meet."""

_SYSTEM: Final = "SYS"
_SMALL: Final = 16 * 1024 * 1024
_UNLIMITED: Final = 2**60


class Trial(Struct, frozen=True):
    """The result of a restore test. ``failed`` has the reason for each stream that differs from the manifest."""

    server_version: str
    streams: int
    messages: int
    consumers: int
    failed: dict[Key, str]

    def lines(self, backup: Backup) -> Iterator[str]:
        """Yield the result as text. The verdict comes last."""
        names = account_names(backup.manifest)
        yield from (one_line(f"{names[account]}/{name}: {why}") for (account, name), why in sorted(self.failed.items()))
        if self.failed:
            yield f"The restore test on NATS {self.server_version} failed for {plural(len(self.failed), 'stream')}."
        else:
            yield (
                f"The restore test on NATS {self.server_version} passed: {plural(self.streams, 'stream')}, "
                f"{self.messages:,} messages, {plural(self.consumers, 'consumer')}."
            )

    def document(self) -> dict[str, object]:
        """Return the result for ``--json``."""
        failed = [{"account": key[0], "name": key[1], "reason": why} for key, why in sorted(self.failed.items())]
        return {**asdict(self), "failed": failed}


async def restore_test(backup: Backup, advance: Callable[[int], None] = lambda _: None) -> Trial:
    """Restore each archive, compare it with the manifest, and delete it. ``advance`` gets the bytes that are sent.

    Raises ``InputError`` if the test cannot run here.
    """
    streams = [each for each in backup.manifest.streams if each.archive is not None]
    # a consumer can demand replicas, and with them more than one server
    count = min(_MOST_SERVERS, max((1, *map(consumer_replicas, streams))))
    failed: dict[Key, str] = {}
    counts = [0, 0]
    with tempfile.TemporaryDirectory(prefix="symphony-doctor-restore-") as name:
        _require_space(Path(name), streams)
        async with _servers(Path(name), count) as clients:
            servers = Servers(clients.pop(_SYSTEM), count)
            found = servers.system.nats.connected_server_version
            version = (found.major or 0, found.minor or 0)
            text = f"{found.major}.{found.minor}.{found.patch}"
            if any(needs_new_server(each, version) for each in streams):
                raise InputError(f"the backup needs nats-server 2.15 or later for the restore test; found {text}")

            async def work(account: str, waiting: list[SavedStream]) -> None:
                while waiting:
                    saved = waiting.pop()
                    try:
                        messages = await _try(
                            Loader(clients[account].for_new_streams(), backup, version, advance),
                            saved,
                            account,
                            servers,
                        )
                    except FAILURES as error:
                        failed[saved.key] = str(error)
                    else:
                        counts[0] += messages
                        counts[1] += len(saved.consumers)

            small = [each for each in streams if each.bytes <= _SMALL]
            await asyncio.gather(*(work(account, small) for account in clients))
            await work(_ACCOUNTS[0], [each for each in streams if each.bytes > _SMALL])
    return Trial(text, len(streams) - len(failed), counts[0], counts[1], failed)


def _require_space(folder: Path, streams: Sequence[SavedStream]) -> None:
    largest = max((each.bytes * max(1, consumer_replicas(each)) for each in streams), default=0)
    if (free := shutil.disk_usage(folder).free) < largest * 1.1:
        raise InputError(
            f"the restore test needs {size_words(int(largest * 1.1))} in {folder.parent}, "
            f"which has {size_words(free)}. Set TMPDIR to another directory"
        )


async def _try(loader: Loader, saved: SavedStream, account: str, servers: Servers) -> int:
    """Restore one stream, and return its messages. Raises one of ``FAILURES``."""
    # the temporary servers have no tags
    saved = replace(saved, config={key: value for key, value in saved.config.items() if key != "placement"})
    remove = partial(loader.client.delete_stream, saved.name)
    try:
        loaded = await loader.load(saved, max(1, consumer_replicas(saved)), remove)
        ledger = Ledger(loader.client, servers)
        differences = await ledger.compare(Record(account, (loaded.expected,)), {})
        if differences := [each for each in differences if each.kind is not Kind.FULL]:
            raise InputError(differences[0].text)
    finally:
        await remove()
    return loaded.messages


@asynccontextmanager
async def _servers(root: Path, count: int) -> AsyncIterator[dict[str, JetStream]]:
    """Start servers that only this process can log in to. Yield a client of each account."""
    password, started = secrets.token_hex(16), []
    async with AsyncExitStack() as stack:
        try:
            binary = find_server()
            with Reservation(2 * count) as reservation:
                ports = reservation.ports
            for at in range(count):
                path = root / f"server{at}.conf"
                path.write_text(json.dumps(_config(root / str(at), at, ports, password), indent=1))
                command = (str(binary), "-c", str(path))
                started.append(processes.start(command, directory=root, output=root / "output", detached=False))
            clients = {
                each: await _connect(stack, ports[0], started, user=each, password=password)
                for each in (*_ACCOUNTS, _SYSTEM)
            }
            await clients[_ACCOUNTS[0]].read(ACCOUNT_INFO, object, patience=_STARTS)
            yield clients
        except LabError as error:
            raise InputError(f"cannot start a temporary server for the restore test: {error}") from None
        finally:
            await stack.aclose()
            processes.kill(started)


def _config(store: Path, at: int, ports: Sequence[int], password: str) -> dict[str, object]:
    routes = ports[len(ports) // 2 :]
    cluster = {
        "name": "restore-test",
        "listen": f"{HOST}:{routes[at]}",
        "authorization": {"user": "route", "password": password},
        "routes": [f"nats-route://route:{password}@{HOST}:{port}" for port in routes],
    }
    return {
        "server_name": f"restore-test-{at}",
        "listen": f"{HOST}:{ports[at]}",
        "max_payload": 64 * 1024 * 1024,
        "jetstream": {"store_dir": str(store), "max_file": _UNLIMITED, "max_mem": _UNLIMITED},
        "system_account": _SYSTEM,
        "accounts": {
            each: {"jetstream": each != _SYSTEM, "users": [{"user": each, "password": password}]}
            for each in (*_ACCOUNTS, _SYSTEM)
        },
        **({"cluster": cluster} if len(routes) > 1 else {}),
    }


async def _connect(stack: AsyncExitStack, port: int, servers: list[processes.Process], **user: str) -> JetStream:
    """Connect when the server has started. Raises ``LabError``."""
    reason = ""
    async for _ in poll(_STARTS, every=0.05):
        if not all(each.alive for each in servers):
            raise LabError("nats-server has exited")
        try:
            return await stack.enter_async_context(
                connect([Endpoint(f"{HOST}:{port}")], Credentials(), RESPONSE, **user)
            )
        except RepairRefused as error:
            reason = str(error)
    raise LabError(reason)
