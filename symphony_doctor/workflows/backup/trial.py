"""``backup verify --restore-test``: a real restore of every stream into temporary servers on loopback."""

from __future__ import annotations

import json
import secrets
import shutil
import tempfile
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any, Final

from msgspec import Struct
from msgspec.structs import asdict, replace

from symphony_doctor.backup.obstacles import account_limits
from symphony_doctor.backup.restore.capacity import consumer_replicas, saved_replicas
from symphony_doctor.backup.restore.origins import Key
from symphony_doctor.backup.restore.plan import account_names, needs_new_server
from symphony_doctor.backup.restore.stream import Loaded, Loader
from symphony_doctor.backup.save.text import reasons_document
from symphony_doctor.backup.saved_gaps import Gaps
from symphony_doctor.errors import InputError
from symphony_doctor.formats.backup_manifest import JETSTREAM_LIMITS, SavedStream
from symphony_doctor.formats.printable import one_line
from symphony_doctor.jetstream.client import JetStream
from symphony_doctor.jetstream.concurrency import for_each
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
_MAX_SERVERS: Final = 5
_SYSTEM: Final = "SYS"
_SMALL: Final = 16 * 1024 * 1024
_UNLIMITED: Final = 2**60
_MAX_PAYLOAD: Final = 64 * 1024 * 1024
_OF_ACCOUNTS: Final = ("max_ack_pending", "max_bytes_required", "mem_max_stream_bytes", "disk_max_stream_bytes")


class Trial(Struct, frozen=True):
    """The result of a restore test. ``failed`` has the reason for each stream that differs from the manifest."""

    server_version: str
    streams: int
    messages: int
    consumers: int
    failed: dict[Key, str]
    notes: list[str]
    not_tested: list[str]
    gaps: Gaps

    def lines(self, backup: Backup) -> Iterator[str]:
        """Yield the result as text. The verdict comes last."""
        names = account_names(backup.manifest)
        yield from map(one_line, (*self.notes, *(f"Not tested: {each}." for each in self.not_tested)))
        yield from (one_line(f"{names[account]}/{name}: {why}") for (account, name), why in sorted(self.failed.items()))
        if self.failed:
            yield f"The restore test on NATS {self.server_version} failed for {plural(len(self.failed), 'stream')}."
        elif self.gaps:
            lacking = plural(len(self.gaps), "stream")
            yield f"The restore test on NATS {self.server_version} loaded the backup, but it lacks data of {lacking}."
        else:
            yield (
                f"The restore test on NATS {self.server_version} passed: {plural(self.streams, 'stream')}, "
                f"{self.messages:,} messages, {plural(self.consumers, 'consumer')}."
            )

    def document(self) -> dict[str, object]:
        """Return the result for ``--json``."""
        return {**asdict(self), "failed": reasons_document(self.failed), "gaps": reasons_document(self.gaps)}


async def restore_test(backup: Backup, known_gaps: Gaps, advance: Callable[[int], None] = lambda _: None) -> Trial:
    """Restore each archive, compare it with the manifest, and delete it. ``advance`` gets the bytes that are sent.

    Raises ``InputError`` if the test cannot run here.
    """
    manifest = backup.manifest
    failed = dict[Key, str]()
    passed = list[Loaded]()
    # each stream has an account of its own, so that equal names do not meet, and none copies from another
    streams = {f"A{at}": each for at, each in enumerate(manifest.streams) if each.archive is not None}
    accounts = {key: _account(account_limits(backup, each.account), each) for key, each in streams.items()}
    # a consumer can demand replicas, and with them more than one server
    count = min(_MAX_SERVERS, max((1, *map(consumer_replicas, streams.values()))))
    with tempfile.TemporaryDirectory(prefix="symphony-doctor-restore-") as name:
        _require_space(Path(name), [*streams.values()])
        async with _servers(Path(name), count, manifest.limits, accounts) as log_in, log_in(user=_SYSTEM) as system:
            found = system.nats.connected_server_version
            version = (found.major or 0, found.minor or 0)
            text = f"{found.major}.{found.minor}.{found.patch}"
            if any(needs_new_server(each, version) for each in streams.values()):
                raise InputError(f"the backup needs nats-server 2.15 or later for the restore test; found {text}")

            async def work(account: str) -> None:
                try:
                    async with log_in(user=account) as client:
                        await client.read(ACCOUNT_INFO, object, patience=_STARTS)
                        loader = Loader(client.for_new_streams(), backup, version, advance)
                        passed.append(await _try(loader, streams[account], account, Servers(system, count)))
                except FAILURES as error:
                    failed[streams[account].key] = str(error)

            await for_each(work, (key for key, each in streams.items() if each.bytes <= _SMALL), at_once=8)
            await for_each(work, (key for key, each in streams.items() if each.bytes > _SMALL), at_once=1)
    names = account_names(manifest)
    versions = {each.version for each in manifest.nodes} - {text, ""}
    notes = sorted(f"{names[it.saved.account]}/{it.saved.name}: {note}." for it in passed for note in it.notes)
    gaps = known_gaps | {loaded.saved.key: loaded.gap for loaded in passed if loaded.gap}
    untested = {
        "replicas, placement, and the room for all streams together": True,
        f"the cluster's version of NATS, {', '.join(sorted(versions))}": versions,
        "the servers' limits, which this backup lacks": not manifest.limits,
        "jetstream.limits, because no nats.config was read": not any(each.files for each in manifest.nodes),
        "the limits of accounts without a saved JWT": any("limits" not in each for each in accounts.values()),
    }
    counts = len(passed), sum(each.messages for each in passed), sum(len(each.saved.consumers) for each in passed)
    return Trial(text, *counts, failed, notes, [each for each in untested if untested[each]], gaps)


def _account(limits: dict[str, Any], saved: SavedStream) -> dict[str, object]:
    """Return the settings of an account with the limits of a JWT, in the tier of a stream."""
    tiers = limits.get("tiered_limits") or {}
    tier = tiers.get(f"R{saved_replicas(saved)}") or next(iter(tiers.values()), None) or limits
    # the storage of a tier counts one replica
    copies = max(1, consumer_replicas(saved)) if tiers else 1
    own = {key: max(-1, (tier.get(f"{key}_storage") or 0) * copies) for key in ("mem", "disk")}
    own |= {key: tier[key] for key in _OF_ACCOUNTS if tier.get(key)} | {"consumers": tier.get("consumer") or -1}
    return {"jetstream": own, "limits": {"max_payload": limits.get("payload") or -1}} if limits else {"jetstream": True}


def _require_space(folder: Path, streams: Sequence[SavedStream]) -> None:
    largest = max((each.bytes * max(1, consumer_replicas(each)) for each in streams), default=0)
    if (free := shutil.disk_usage(folder).free) < largest * 1.1:
        raise InputError(
            f"the restore test needs {size_words(int(largest * 1.1))} in {folder.parent}, "
            f"which has {size_words(free)}. Set TMPDIR to another directory"
        )


async def _try(loader: Loader, saved: SavedStream, account: str, servers: Servers) -> Loaded:
    """Restore one stream, open it, and delete it. Raises one of ``FAILURES``."""
    # the temporary servers have no tags
    saved = replace(saved, config={key: value for key, value in saved.config.items() if key != "placement"})
    remove = partial(loader.client.delete_stream, saved.name)
    try:
        loaded = await loader.load(saved, max(1, consumer_replicas(saved)), remove)
        ledger = Ledger(loader.client, servers)
        differences = await ledger.compare(Record(account, (loaded.expected,)), {})
        if differences := [each for each in differences if each.kind is not Kind.FULL]:
            raise InputError(differences[0].text)
        await loader.client.update_stream(loaded.config)
    finally:
        await remove()
    return loaded


@asynccontextmanager
async def _servers(
    root: Path, count: int, limits: dict[str, int], accounts: dict[str, dict[str, object]]
) -> AsyncIterator[Callable[..., AbstractAsyncContextManager[JetStream]]]:
    """Start servers that only this process can log in to. Yield a function that logs in the ``user`` of an account."""
    password = secrets.token_hex(16)
    started = []
    users = {
        key: {**it, "users": [{"user": key, "password": password}]} for key, it in {**accounts, _SYSTEM: {}}.items()
    }
    try:
        binary = find_server()
        with Reservation(2 * count) as reservation:
            ports = reservation.ports
        for at in range(count):
            path = root / f"server{at}.conf"
            config = _config(root / str(at), at, ports, password, limits)
            path.write_text(json.dumps({**config, "accounts": users}, indent=1))
            command = (str(binary), "-c", str(path))
            started.append(processes.start(command, directory=root, output=root / "output", detached=False))
        log_in = partial(connect, [Endpoint(f"{HOST}:{ports[0]}")], Credentials(), RESPONSE, password=password)
        async for attempt in poll(every=0.05):
            if attempt.waited > _STARTS or not all(each.alive for each in started):
                raise InputError("the temporary server for the restore test has exited, or does not respond")
            with suppress(RepairRefused):
                async with log_in(user=_SYSTEM):
                    break
        yield log_in
    except LabError as error:
        raise InputError(f"cannot start a temporary server for the restore test: {error}") from None
    finally:
        processes.kill(started)


def _config(store: Path, at: int, ports: Sequence[int], password: str, limits: dict[str, int]) -> dict[str, object]:
    stores = {key: limits.get(key, _UNLIMITED) for key in ("max_file", "max_mem")}
    more = {key: f"{it}ms" if key == "duplicate_window" else it for key in JETSTREAM_LIMITS if (it := limits.get(key))}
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
        "max_payload": min(limits.get("max_payload", _MAX_PAYLOAD), _MAX_PAYLOAD),
        "jetstream": {"store_dir": str(store), **stores, "limits": more},
        "system_account": _SYSTEM,
        **({"cluster": cluster} if len(routes) > 1 else {}),
    }
