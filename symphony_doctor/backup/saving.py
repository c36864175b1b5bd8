"""Saving the streams and the JWTs of all accounts. What cannot be saved is recorded, and the rest continues."""

from __future__ import annotations

import asyncio
import shutil
from collections import Counter, defaultdict
from contextlib import nullcontext, suppress
from functools import partial
from pathlib import Path
from typing import Final

from symphony_doctor.backup.folder import EarlierCopies, OpenFolder
from symphony_doctor.backup.live_stream import ELECTION, LiveStream, read_stream
from symphony_doctor.backup.save_plan import PlannedStream, SavePlan, is_definition
from symphony_doctor.backup.stream_copy import entry_of, save_stream, write_file
from symphony_doctor.changes.access import RepairAccess
from symphony_doctor.changes.node_shell import NodeFailed
from symphony_doctor.changes.temporary_keys import AccountClients
from symphony_doctor.errors import DoctorError
from symphony_doctor.formats.backup_manifest import Omission, SavedAccount, SavedStream, safe_name
from symphony_doctor.formats.nats.jwt_change import issued_at, trusted_jwts
from symphony_doctor.jetstream.client import JetStream
from symphony_doctor.jetstream.closing import has_own_subjects, restoring
from symphony_doctor.jetstream.concurrency import for_each
from symphony_doctor.jetstream.errors import Code, RequestFailed
from symphony_doctor.jetstream.resolvers import look_up
from symphony_doctor.model.action import Access, RepairRefused
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.keys import operator_keys
from symphony_doctor.model.mirroring import is_system_view
from symphony_doctor.model.words import first_few
from symphony_doctor.polling import poll
from symphony_doctor.reports.stream_progress import Progress

SUBJECTS: Final = (
    *(f"$JS.API.STREAM.{each}" for each in ("NAMES", "INFO.*", "SNAPSHOT.*", "MSG.GET.*")),
    "$JS.API.CONSUMER.LIST.*",
    "$JS.SNAPSHOT.ACK.>",
)
"""The subjects that a backup publishes to. None of them changes a stream."""


_ACCOUNTS: Final = 8
_STREAMS: Final = 16
_LARGE_STREAMS: Final = 2
"""Accounts and streams at the same time. A server sends up to 8 MB of each stream ahead."""

_LARGE: Final = 2 * 1024 * 1024
_ATTEMPTS: Final = 3
_PAUSE: Final = 0.75
_RESERVE: Final = 256 * 1024 * 1024
_CHECK_EVERY: Final = 16 * 1024 * 1024


class NoSpaceError(DoctorError):
    """The disk is too full for the backup."""

    exit_code = 1


def usable_space(directory: Path) -> int:
    """Return the free bytes without a reserve, because a server can use the same disk. Raises ``OSError``."""
    usage = shutil.disk_usage(next(each for each in (directory, *directory.parents) if each.exists()))
    return max(0, usage.free - min(_RESERVE, usage.total // 20))


async def save_accounts(
    system: JetStream, cluster: Cluster, access: RepairAccess, root: Path
) -> tuple[list[SavedAccount], list[Omission]]:
    """Save the newest JWT of every account. Raises ``OSError``."""
    servers, trusted = sum(each.is_up for each in cluster.nodes), operator_keys(cluster)
    keys = {each.key for each in cluster.accounts} | {
        each.account for each in cluster.streams if each.listed_by or each.assigned
    }
    keys |= {key for node in cluster.nodes if isinstance(node.accounts, Seen) for key in node.accounts.value}
    saved, missing = [], []

    async def save(key: str) -> None:
        held = []
        with suppress(RequestFailed):
            held = await look_up(system, key, servers)
        if not (jwts := list(trusted_jwts(held, key, trusted))):
            try:
                jwts = list(trusted_jwts(await access.account_files(key, cluster.nodes), key, trusted))
            except NodeFailed:
                jwts = []
        account = cluster.account(key)
        if jwt := max(jwts, key=issued_at, default=None):
            file = write_file(root, f"accounts/{safe_name(key)}/account.jwt", jwt.text.encode())
            saved.append(SavedAccount(key, jwt.name, file))
            return
        saved.append(SavedAccount(key, account.name if account else ""))
        # if all resolvers have responded, the cluster has no valid JWT either
        if len(held) < servers:
            missing.append(Omission(key, "", "no server returned the JWT of the account"))

    await for_each(save, keys, _STREAMS)
    return sorted(saved, key=lambda each: each.id), missing


class StreamSaver:
    """The copying of a plan's streams into a folder. ``saved`` and ``missing`` are the result."""

    def __init__(
        self, plan: SavePlan, accounts: AccountClients, folder: OpenFolder, earlier: EarlierCopies, progress: Progress
    ) -> None:
        self._plan, self._accounts, self._folder, self._earlier = plan, accounts, folder, earlier
        self._progress = progress
        self._turns, self._large_turns = asyncio.Semaphore(_STREAMS), asyncio.Semaphore(_LARGE_STREAMS)
        self._unchecked = 0
        self.saved: dict[tuple[str, str], SavedStream] = {}
        self.offline_mirrors: list[str] = []
        self.missing: dict[tuple[str, str], Omission] = {}

    async def run(self) -> None:
        """Save all streams. Raises ``OSError`` and ``NoSpaceError``."""
        phases = defaultdict(list)
        for account, streams in self._plan.accounts.items():
            for phase in {each.phase for each in streams.values()} or {0}:
                phases[phase].append(account)
        for phase in sorted(phases):
            await for_each(partial(self._account, phase), phases[phase], _ACCOUNTS)

    async def _account(self, phase: int, account: str) -> None:
        planned = self._plan.accounts[account]
        # a large stream should not cross a route, where it would delay the replication
        leader = max(planned.values(), key=lambda each: each.size, default=PlannedStream()).leader
        failures: dict[str, str] = {}
        done: set[str] = set()
        try:
            async with self._accounts.log_in(Access(account, SUBJECTS)) as login:
                async for attempt in poll(every=_PAUSE):
                    is_last = attempt.count == _ATTEMPTS
                    try:
                        async with self._accounts.connect(login, leader) as client:
                            failures = await self._streams(client, account, phase, done, is_last=is_last)
                    except (RepairRefused, RequestFailed) as error:
                        failures = {"": str(error)}
                    if not failures or is_last:
                        break
        except (RepairRefused, NodeFailed) as error:
            failures = {"": str(error)}
        for name, reason in failures.items():
            self.missing[account, name] = Omission(account, name, reason)

    async def _streams(
        self, client: JetStream, account: str, phase: int, done: set[str], *, is_last: bool
    ) -> dict[str, str]:
        """Save an account's streams of one phase that are not ``done``. Return the reason of each failure."""
        planned = self._plan.accounts[account]
        names = await client.stream_names(ELECTION)
        # some file systems ignore case
        spellings = Counter(each.lower() for each in names)
        new = PlannedStream(phase=min((each.phase for each in planned.values()), default=0))
        levels = defaultdict(list)
        for name in names:
            stream = planned.get(name, new)
            if stream.phase == phase and name not in done and (account, name) not in self._plan.excluded:
                levels[stream.depth].append(name)
        failures = {}

        async def save(name: str) -> None:
            folder = safe_name(name, is_ambiguous=spellings[name.lower()] > 1)
            size = planned.get(name, new).size
            try:
                async with self._large_turns if size > _LARGE else nullcontext(), self._turns:
                    await self._stream(client, account, name, f"accounts/{safe_name(account)}/streams/{folder}", size)
            except RequestFailed as error:
                if error.code != Code.NO_STREAM:
                    failures[name] = self._reason(error)
                    return
            done.add(name)
            self._progress.end((account, name), size)

        for depth in sorted(levels):
            await for_each(save, levels[depth], _STREAMS)
            # origins wait for the next attempt of their mirrors
            if failures and not is_last:
                break
        return failures

    def _reason(self, error: RequestFailed) -> str:
        down = [each.name for each in self._accounts.cluster.nodes if not each.is_up]
        return f"{error.reason}. Down: {first_few(down, 3)}" if down else error.reason

    async def _stream(self, client: JetStream, account: str, name: str, relative: str, size: int) -> None:
        def advance(count: int) -> None:
            self._progress.advance((account, name), count, size)
            self._check_space(count)

        self.saved.pop((account, name), None)
        is_view = self._may_be_definition(account, name)
        try:
            live = await read_stream(client, name, 0 if is_view else ELECTION)
        except RequestFailed as error:
            if not is_view or error.code == Code.NO_STREAM or client.is_closed:
                raise
            self._keep_definition(account, name)
            return
        if restoring(live.info.config) or has_own_subjects(live.info.config):
            raise RequestFailed("an unfinished restore or join has closed it. Run that command again")
        if live.info.config.get("mirror") and live.info.config.get("storage") == "memory":
            self.saved[account, name] = entry_of(account, live)
            return
        saved = await self._reused(account, live, relative)
        saved = saved or await save_stream(client, account, name, self._folder.path, relative, live, advance)
        self._folder.note(saved)
        self.saved[account, name] = saved
        if live.unanswered:
            raise RequestFailed(
                f"its messages are saved, but consumers do not respond: {first_few(live.unanswered, 3)}"
            )

    def _may_be_definition(self, account: str, name: str) -> bool:
        """Tell whether a stream is a mirror in memory, which has nothing to save, on a node that may be down."""
        cluster = self._accounts.cluster
        if self._plan.sees_all:
            return False
        if (stream := cluster.stream(account, name)) is not None:
            return is_definition(stream)
        earlier = self._earlier.get((account, name))
        if earlier:
            return not earlier[0].stream.files
        return cluster.symphony_account not in {None, account} and is_system_view(name, "memory")

    def _keep_definition(self, account: str, name: str) -> None:
        self.offline_mirrors.append(name)
        for copy in self._earlier.get((account, name), ())[:1]:
            if not copy.stream.files:
                self.saved[account, name] = copy.stream

    async def _reused(self, account: str, live: LiveStream, relative: str) -> SavedStream | None:
        for copy in self._earlier.get((account, live.info.name), ()):
            if copy.stream.fingerprint and copy.stream.fingerprint == live.fingerprint:
                reuse = partial(self._folder.reuse, copy, relative)
                if saved := await asyncio.to_thread(reuse) if copy.stream.bytes > _LARGE else reuse():
                    return saved
        return None

    def _check_space(self, count: int) -> None:
        self._unchecked += count
        if self._unchecked >= _CHECK_EVERY:
            self._unchecked = 0
            if not usable_space(self._folder.path):
                raise NoSpaceError(
                    f"the disk of {self._folder.path.parent} is almost full. Free some space, and run the command again"
                )
