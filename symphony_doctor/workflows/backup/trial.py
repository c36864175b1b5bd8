"""``backup verify --restore-test``: a real restore of every stream into temporary servers on loopback."""

from __future__ import annotations

import json
import secrets
import shutil
import tempfile
from collections.abc import AsyncIterator, Callable, Coroutine, Iterable, Iterator, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any, Final

from msgspec import Struct
from msgspec.structs import asdict, replace

from symphony_doctor.changes.backup.restore.capacity import consumer_replicas, saved_replicas
from symphony_doctor.changes.backup.restore.origins import Key
from symphony_doctor.changes.backup.restore.plan import account_names, needs_new_server
from symphony_doctor.changes.backup.restore.stream import LoadedStream, Loader
from symphony_doctor.changes.backup.restore_problems import account_limits
from symphony_doctor.changes.backup.save.text import reasons_document
from symphony_doctor.changes.backup.saved_gaps import Gaps
from symphony_doctor.changes.jetstream.client import JetStreamClient
from symphony_doctor.changes.jetstream.concurrency import for_each
from symphony_doctor.changes.jetstream.connection import RESPONSE_TIMEOUT_SECONDS
from symphony_doctor.changes.jetstream.errors import FAILURES
from symphony_doctor.changes.jetstream.ledger import ACCOUNT_INFO, Ledger, Servers
from symphony_doctor.changes.jetstream.login import LoginEndpoint, connect
from symphony_doctor.common.errors import InputError
from symphony_doctor.common.polling import poll
from symphony_doctor.formats.backup_manifest import JETSTREAM_LIMITS, BackupManifest, SavedStream
from symphony_doctor.formats.printable import one_line
from symphony_doctor.lab import processes
from symphony_doctor.lab.errors import LabError
from symphony_doctor.lab.ports import HOST, Reservation
from symphony_doctor.lab.server import find_server
from symphony_doctor.model.action import RepairRefused
from symphony_doctor.model.sizes import format_size
from symphony_doctor.model.words import plural
from symphony_doctor.safety.ledger import DifferenceKind, LedgerRecord
from symphony_doctor.sources.backups import Backup
from symphony_doctor.sources.nats.credentials import Credentials

_START_SECONDS: Final = 120.0
_MAX_SERVERS: Final = 5
_SYSTEM_ACCOUNT: Final = "SYS"
_SMALL_STREAM_BYTES: Final = 16 * 1024 * 1024
_UNLIMITED_BYTES: Final = 2**60
_MAX_PAYLOAD_BYTES: Final = 64 * 1024 * 1024
_COPIED_ACCOUNT_LIMITS: Final = (
    "max_ack_pending",
    "max_bytes_required",
    "mem_max_stream_bytes",
    "disk_max_stream_bytes",
)
"""The limits that have the same name in an account JWT and in a server's configuration."""


class RestoreTestResult(Struct, frozen=True):
    """The result of a restore test. ``failed`` has the reason for each stream that differs from the manifest."""

    server_version: str
    streams: int
    messages: int
    consumers: int
    failed: dict[Key, str]
    notes: list[str]
    not_tested: list[str]
    gaps: Gaps
    """for each incomplete stream, the data that the cluster had and the backup lacks"""

    def lines(self, backup: Backup) -> Iterator[str]:
        """Yield the result as text. The verdict comes last."""
        names_by_account = account_names(backup.manifest)
        for note in self.notes:
            yield one_line(note)
        for aspect in self.not_tested:
            yield one_line(f"Not tested: {aspect}.")
        for (account, name), reason in sorted(self.failed.items()):
            yield one_line(f"{names_by_account[account]}/{name}: {reason}")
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


async def restore_test(
    backup: Backup, known_gaps: Gaps, advance: Callable[[int], None] = lambda _: None
) -> RestoreTestResult:
    """Test a backup: restore each stream into temporary servers, compare it with the manifest, and delete it again.

    The servers run on this machine, with the limits of the saved cluster and accounts. ``known_gaps`` describe the
    streams that the backup is known to have only in part; the result adds those that the test finds. ``advance``
    gets the number of bytes that are sent. Raises ``InputError`` if the test cannot run here.
    """
    manifest = backup.manifest
    failed = dict[Key, str]()
    passed = list[LoadedStream]()
    stream_by_account = _assign_test_accounts(manifest)
    account_configs = {
        name: _account_config(account_limits(backup, saved.account), saved) for name, saved in stream_by_account.items()
    }
    server_count = _count_needed_servers(stream_by_account.values())

    with tempfile.TemporaryDirectory(prefix="symphony-doctor-restore-") as directory:
        _require_space(Path(directory), list(stream_by_account.values()))
        async with (
            _temporary_servers(Path(directory), server_count, manifest.limits, account_configs) as log_in,
            log_in(user=_SYSTEM_ACCOUNT) as system,
        ):
            version = _require_server_version(system, stream_by_account.values())

            async def test_account(account: str) -> None:
                """Test the one stream of a temporary account, and add it to ``passed`` or ``failed``."""
                try:
                    async with log_in(user=account) as client:
                        await client.read(ACCOUNT_INFO, object, patience=_START_SECONDS)  # waits for JetStream
                        loader = Loader(client.for_new_streams(), backup, version, advance)
                        servers = Servers(system, server_count)
                        loaded = await _test_stream(loader, stream_by_account[account], account, servers)
                        passed.append(loaded)
                except FAILURES as error:
                    failed[stream_by_account[account].key] = str(error)

            await _test_small_streams_first(test_account, stream_by_account)

    return RestoreTestResult(
        server_version=version,
        streams=len(passed),
        messages=sum(loaded.messages for loaded in passed),
        consumers=sum(len(loaded.saved.consumers) for loaded in passed),
        failed=failed,
        notes=sorted(_stream_notes(manifest, passed)),
        not_tested=list(_untested_aspects(manifest, version, account_configs.values())),
        gaps=known_gaps | {loaded.saved.key: loaded.gap for loaded in passed if loaded.gap},
    )


def _assign_test_accounts(manifest: BackupManifest) -> dict[str, SavedStream]:
    """Return the streams that have an archive, each by the name of a temporary account of its own.

    In separate accounts, streams with equal names do not collide, and no stream copies from another.
    """
    return {f"A{index}": saved for index, saved in enumerate(manifest.streams) if saved.archive is not None}


def _count_needed_servers(streams: Iterable[SavedStream]) -> int:
    """Return how many servers a restore test starts: one, unless a consumer demands several replicas."""
    max_replicas = max((_required_replicas(saved) for saved in streams), default=1)
    return min(_MAX_SERVERS, max_replicas)


def _require_server_version(client: JetStreamClient, streams: Iterable[SavedStream]) -> str:
    """Return the version of the connected server. Raises ``InputError`` if it is too old to load a saved stream."""
    reported = client.nats.connected_server_version
    version = f"{reported.major}.{reported.minor}.{reported.patch}"
    if any(needs_new_server(saved, version) for saved in streams):
        raise InputError(f"the backup needs nats-server 2.15 or later for the restore test; found {version}")
    return version


async def _test_small_streams_first(
    test_account: Callable[[str], Coroutine[Any, Any, None]], stream_by_account: dict[str, SavedStream]
) -> None:
    """Call ``test_account`` for the account of each stream: eight small streams at once, then each large one alone."""
    small = [account for account, saved in stream_by_account.items() if saved.bytes <= _SMALL_STREAM_BYTES]
    large = [account for account, saved in stream_by_account.items() if saved.bytes > _SMALL_STREAM_BYTES]
    await for_each(test_account, small, at_once=8)
    await for_each(test_account, large, at_once=1)


def _required_replicas(saved: SavedStream) -> int:
    """Return the replicas with which a stream is tested: one, unless a consumer demands more."""
    return max(1, consumer_replicas(saved))


def _stream_notes(manifest: BackupManifest, streams: Iterable[LoadedStream]) -> Iterator[str]:
    """Yield the notes on loaded streams, each prefixed with ``ACCOUNT/STREAM``."""
    names_by_account = account_names(manifest)
    for loaded in streams:
        for note in loaded.notes:
            yield f"{names_by_account[loaded.saved.account]}/{loaded.saved.name}: {note}."


def _untested_aspects(
    manifest: BackupManifest, tested_version: str, account_configs: Iterable[dict[str, object]]
) -> Iterator[str]:
    """Yield the aspects of a real restore that the test does not cover.

    ``account_configs`` are the settings of the accounts on the temporary servers.
    """
    yield "replicas, placement, and the room for all streams together"
    other_versions = {node.version for node in manifest.nodes} - {tested_version, ""}
    if other_versions:
        yield f"the cluster's version of NATS, {', '.join(sorted(other_versions))}"
    if not manifest.limits:
        yield "the servers' limits, which this backup lacks"
    if not any(node.files for node in manifest.nodes):
        yield "jetstream.limits, because no nats.config was read"
    if any("limits" not in account for account in account_configs):
        yield "the limits of accounts without a saved JWT"


def _account_config(limits: dict[str, Any], saved: SavedStream) -> dict[str, object]:
    """Translate the ``limits`` of an account JWT to the account settings of a test server, for one saved stream.

    In both, -1 means unlimited. An account without ``limits`` only gets JetStream enabled.
    """
    if not limits:
        return {"jetstream": True}
    tier = _limits_for_stream(limits, saved)
    # the storage limit of a tier counts one replica, but that of a configured account counts all
    storage_factor = _required_replicas(saved) if limits.get("tiered_limits") else 1
    jetstream = _jetstream_limits(tier, storage_factor)
    return {"jetstream": jetstream, "limits": {"max_payload": limits.get("payload") or -1}}


def _limits_for_stream(limits: dict[str, Any], saved: SavedStream) -> dict[str, Any]:
    """Return those JetStream ``limits`` of an account JWT that apply to a saved stream.

    A JWT can have a tier of limits for each replica count, such as ``R3``. Use the stream's tier, else the first tier,
    else the limits without tiers.
    """
    tiers: dict[str, dict[str, Any]] = limits.get("tiered_limits") or {}
    own_tier = tiers.get(f"R{saved_replicas(saved)}")
    first_tier = next(iter(tiers.values()), None)
    return own_tier or first_tier or limits


def _jetstream_limits(tier: dict[str, Any], storage_factor: int) -> dict[str, Any]:
    """Translate JetStream limits from a JWT to a server's configuration, with ``storage_factor`` times the storage."""
    jetstream = {}
    for storage in ("mem", "disk"):
        limit = tier.get(f"{storage}_storage") or 0
        jetstream[storage] = max(-1, limit * storage_factor)  # -1 means unlimited
    jetstream.update({key: tier[key] for key in _COPIED_ACCOUNT_LIMITS if tier.get(key)})
    jetstream["consumers"] = tier.get("consumer") or -1
    return jetstream


def _require_space(folder: Path, streams: Sequence[SavedStream]) -> None:
    """Raise ``InputError`` unless the largest stream fits into a folder, with its replicas and a margin of 10 %."""
    largest_bytes = max((saved.bytes * _required_replicas(saved) for saved in streams), default=0)
    needed_bytes = largest_bytes * 1.1
    free_bytes = shutil.disk_usage(folder).free
    if free_bytes < needed_bytes:
        raise InputError(
            f"the restore test needs {format_size(int(needed_bytes))} in {folder.parent}, "
            f"which has {format_size(free_bytes)}. Set TMPDIR to another directory"
        )


async def _test_stream(loader: Loader, saved: SavedStream, account: str, servers: Servers) -> LoadedStream:
    """Restore one stream, compare its replicas with the backup, apply its final configuration, and delete it.

    ``account`` is its account on the temporary ``servers``. Raises one of ``FAILURES``.
    """
    # the temporary servers have no tags
    saved = replace(saved, config={key: value for key, value in saved.config.items() if key != "placement"})
    delete_stream = partial(loader.client.delete_stream, saved.name)
    try:
        loaded = await loader.load(saved, _required_replicas(saved), delete_stream)
        ledger = Ledger(loader.client, servers)
        differences = await ledger.compare(LedgerRecord(account, (loaded.expected,)), {})
        for difference in differences:
            # FULL only means that a limit is reached, not that data differs
            if difference.kind is not DifferenceKind.FULL:
                raise InputError(difference.text)
        # the servers must also accept the configuration that a real restore sets after the load
        await loader.client.update_stream(loaded.config)
    finally:
        await delete_stream()
    return loaded


@asynccontextmanager
async def _temporary_servers(
    root: Path, count: int, limits: dict[str, int], accounts: dict[str, dict[str, object]]
) -> AsyncIterator[Callable[..., AbstractAsyncContextManager[JetStreamClient]]]:
    """Run servers that only this process can log in to, and kill them on exit. Raises ``InputError``.

    The servers get the ``limits`` of the saved cluster, and the settings in ``accounts``, by account name. Yields a
    function that logs in as a ``user``. Each account has one user, with the name of the account.
    """
    password = secrets.token_hex(16)
    accounts_with_users = {}
    for name, settings in {**accounts, _SYSTEM_ACCOUNT: {}}.items():
        accounts_with_users[name] = {**settings, "users": [{"user": name, "password": password}]}
    servers = []
    try:
        binary = find_server()
        # each server needs a free port for clients and one for routes
        with Reservation(2 * count) as reservation:
            ports = reservation.ports
        for index in range(count):
            path = root / f"server{index}.conf"
            config = _server_config(root / str(index), index, ports, password, limits)
            path.write_text(json.dumps({**config, "accounts": accounts_with_users}, indent=1))
            command = (str(binary), "-c", str(path))
            servers.append(processes.start(command, directory=root, output=root / "output", detached=False))

        log_in = partial(
            connect, [LoginEndpoint(f"{HOST}:{ports[0]}")], Credentials(), RESPONSE_TIMEOUT_SECONDS, password=password
        )
        # wait until the first server accepts a login
        async for attempt in poll(every=0.05):
            if attempt.waited > _START_SECONDS or not all(server.alive for server in servers):
                raise InputError("the temporary server for the restore test has exited, or does not respond")
            with suppress(RepairRefused):
                async with log_in(user=_SYSTEM_ACCOUNT):
                    break
        yield log_in
    except LabError as error:
        raise InputError(f"cannot start a temporary server for the restore test: {error}") from None
    finally:
        processes.kill(servers)


def _server_config(
    store: Path, index: int, ports: Sequence[int], password: str, limits: dict[str, int]
) -> dict[str, object]:
    """Return the configuration of a temporary server, with the ``limits`` of the saved cluster, and without accounts.

    The first half of ``ports`` has the client port of each server, and the second half their route ports.
    """
    storage_limits = {key: limits.get(key, _UNLIMITED_BYTES) for key in ("max_file", "max_mem")}
    jetstream_limits = {}
    for key in JETSTREAM_LIMITS:
        if limit := limits.get(key):
            jetstream_limits[key] = f"{limit}ms" if key == "duplicate_window" else limit
    config: dict[str, object] = {
        "server_name": f"restore-test-{index}",
        "listen": f"{HOST}:{ports[index]}",
        "max_payload": min(limits.get("max_payload", _MAX_PAYLOAD_BYTES), _MAX_PAYLOAD_BYTES),
        "jetstream": {"store_dir": str(store), **storage_limits, "limits": jetstream_limits},
        "system_account": _SYSTEM_ACCOUNT,
    }
    route_ports = ports[len(ports) // 2 :]
    if len(route_ports) > 1:
        config["cluster"] = {
            "name": "restore-test",
            "listen": f"{HOST}:{route_ports[index]}",
            "authorization": {"user": "route", "password": password},
            "routes": [f"nats-route://route:{password}@{HOST}:{port}" for port in route_ports],
        }
    return config
