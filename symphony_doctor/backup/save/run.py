"""Saving the streams and the JWTs of all accounts. What cannot be saved is recorded, and the rest continues."""

from __future__ import annotations

import asyncio
import shutil
import time
from collections import Counter, defaultdict
from collections.abc import Iterator
from contextlib import nullcontext, suppress
from functools import partial
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from symphony_doctor.backup.folder import EarlierCopies, EarlierCopy, OpenFolder
from symphony_doctor.backup.live_stream import ELECTION, LiveStream, read_stream
from symphony_doctor.backup.save.plan import PlannedStream, SavePlan, is_definition
from symphony_doctor.backup.stream_copy import entry_of, save_stream, write_file
from symphony_doctor.changes.access import RepairAccess
from symphony_doctor.changes.node_shell import NodeFailed
from symphony_doctor.changes.temporary_keys import AccountClients
from symphony_doctor.errors import NotDoneError
from symphony_doctor.formats.backup_manifest import Omission, SavedAccount, SavedStream, safe_name
from symphony_doctor.formats.nats.jwt import Jwt, untimely
from symphony_doctor.formats.nats.jwt_change import covers, issued_at, trusted_jwts
from symphony_doctor.jetstream import resolvers
from symphony_doctor.jetstream.client import JetStream
from symphony_doctor.jetstream.closing import has_own_subjects, is_trial, restoring
from symphony_doctor.jetstream.concurrency import for_each
from symphony_doctor.jetstream.errors import Code, RequestFailed
from symphony_doctor.model.action import Access, RepairRefused
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.keys import newest_token, operator_keys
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


class NoSpaceError(NotDoneError):
    """The disk is too full for the backup."""


def usable_space(directory: Path) -> int:
    """Return the free bytes without a reserve, because a server can use the same disk. Raises ``OSError``."""
    usage = shutil.disk_usage(next(each for each in (directory, *directory.parents) if each.exists()))
    return max(0, usage.free - min(_RESERVE, usage.total // 20))


class AccountSaver:
    """The JWTs of all accounts. They are read before and after the streams, for new keys and revocations."""

    def __init__(self, clients: AccountClients, access: RepairAccess) -> None:
        self._clients = clients
        self._access = access
        cluster = clients.cluster
        keys = {each.key for each in cluster.accounts}
        keys |= {each.account for each in cluster.streams if each.listed_by or each.assigned}
        keys |= {key for node in cluster.nodes if isinstance(node.accounts, Seen) for key in node.accounts.value}
        self._jwts: dict[str, Jwt | None] = dict.fromkeys(sorted(keys))
        self.missing = {key: Omission(key, "", "no server returned the JWT of the account") for key in self._jwts}

    async def read(self) -> None:
        """Read the newest JWT of every account. Raises ``RepairRefused``."""
        await for_each(partial(self._read, await self._clients.system(resolvers.SUBJECTS)), self._jwts, _STREAMS)

    async def _read(self, system: JetStream, key: str) -> None:
        cluster = self._clients.cluster
        held = []
        known = self._jwts[key]
        servers = sum(each.is_up for each in cluster.nodes)
        trusted = operator_keys(cluster)
        with suppress(RequestFailed):
            held = await resolvers.look_up(system, key, servers)
        if not (jwts := list(trusted_jwts(held, key, trusted))):
            with suppress(NodeFailed):
                jwts = list(trusted_jwts(await self._access.account_files(key, cluster.nodes), key, trusted))
        jwt = max(jwts, key=issued_at, default=None)
        if jwt and not (known and (covers(known, jwt) or (len(held) < servers and issued_at(jwt) < issued_at(known)))):
            self._jwts[key] = jwt
        # if all resolvers have responded, the cluster has no valid JWT either
        if jwt or len(held) >= servers:
            self.missing.pop(key, None)

    def write(self, root: Path) -> Iterator[SavedAccount]:
        """Write the files. Raises ``OSError``."""
        for key, jwt in self._jwts.items():
            named = jwt or self._clients.cluster.account(key)
            file = write_file(root, f"accounts/{safe_name(key)}/account.jwt", jwt.text.encode()) if jwt else None
            yield SavedAccount(key, named.name if named else "", file)


class StreamSaver:
    """The copying of a plan's streams into a folder. ``saved`` and ``missing`` are the result."""

    def __init__(
        self, plan: SavePlan, accounts: AccountClients, folder: OpenFolder, earlier: EarlierCopies, progress: Progress
    ) -> None:
        self._plan = plan
        self._accounts = accounts
        self._folder = folder
        self._earlier = earlier
        self._progress = progress
        self._turns = asyncio.Semaphore(_STREAMS)
        self._large_turns = asyncio.Semaphore(_LARGE_STREAMS)
        self._unchecked = 0
        self.saved: dict[tuple[str, str], SavedStream] = {}
        self.offline_mirrors: list[str] = []
        self.trials: list[str] = []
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
        if account in self._plan.unchanged and await self._link(self._plan.unchanged[account]):
            return
        # a large stream should not cross a route, where it would delay the replication
        leader = max(planned.values(), key=lambda each: each.size, default=PlannedStream()).leader
        access = Access(account, SUBJECTS)
        failures = dict[str, str]()
        done = set[str]()
        at_once = _STREAMS
        try:
            async with self._accounts.log_in(access) as login:
                async for attempt in poll(every=_PAUSE):
                    is_last = attempt.count == _ATTEMPTS
                    try:
                        async with self._accounts.connect(login, leader) as client:
                            failures = await self._streams(client, account, phase, done, at_once, is_last=is_last)
                            # each snapshot needs a subscription, and the account can limit them
                            at_once = 1 if client.is_closed else at_once
                    except (RepairRefused, RequestFailed) as error:
                        failures = {"": f"{error}{self._flaw(account)}"}
                    if not failures or is_last:
                        break
        except (RepairRefused, NodeFailed) as error:
            failures = {"": str(error)}
        for name, reason in failures.items():
            self.missing[account, name] = Omission(account, name, reason)

    def _flaw(self, account: str) -> str:
        """Return why the JWT of an account allows no login. A server reports only an authorization violation."""
        token = newest_token(account, self._accounts.cluster)
        now = time.time()
        if token and (why := untimely(token.expires_at, token.not_before, now)):
            return f". Reissue its JWT: {why}"
        return ". Its JWT revokes all users" if token and dict(token.revocations).get("*", 0) >= int(now) else ""

    async def _streams(
        self, client: JetStream, account: str, phase: int, done: set[str], at_once: int, *, is_last: bool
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
            await for_each(save, levels[depth], at_once)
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
            if not is_view or error.code == Code.NO_STREAM or client.was_lost:
                raise
            self._keep_definition(account, name)
            return
        if is_trial(live.info.config):
            self.trials.append(name)
            return
        if (assigned := self._plan.assigned.get((account, name))) is not None:
            live = replace(live, unanswered=tuple(each for each in live.unanswered if each in assigned.consumers))
        if restoring(live.info.config) or has_own_subjects(live.info.config):
            raise RequestFailed("an unfinished restore or join has closed it. Run that command again")
        if live.info.config.get("mirror") and live.info.config.get("storage") == "memory":
            self.saved[account, name] = entry_of(account, live)
            return
        saved = await self._reused(account, live, relative)
        saved = saved or await save_stream(client, account, name, self._folder.path, relative, live, advance)
        self._folder.note(saved)
        self.saved[account, name] = saved
        if saved.gap:
            raise RequestFailed(saved.gap)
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
            is_same = copy.stream.fingerprint and copy.stream.fingerprint == live.fingerprint
            if is_same and (saved := await self._reuse(copy, relative)):
                return saved
        return None

    async def _reuse(self, copy: EarlierCopy, relative: str) -> SavedStream | None:
        reuse = partial(self._folder.reuse, copy, relative)
        return await asyncio.to_thread(reuse) if copy.stream.bytes > _LARGE else reuse()

    async def _link(self, copies: list[EarlierCopy]) -> bool:
        """Take over the earlier copies of all streams of an account. Return false if one is damaged."""
        for copy in copies:
            meta = copy.stream.meta
            if not (saved := await self._reuse(copy, meta.path.rpartition("/")[0]) if meta else copy.stream):
                return False
            self.saved[saved.key] = saved
        for copy in copies:
            self._progress.end(copy.stream.key, copy.stream.bytes if copy.stream.files else 0)
        return True

    def _check_space(self, count: int) -> None:
        self._unchecked += count
        if self._unchecked >= _CHECK_EVERY:
            self._unchecked = 0
            if not usable_space(self._folder.path):
                raise NoSpaceError(
                    f"the disk of {self._folder.path.parent} is almost full. Free some space, and run the command again"
                )
