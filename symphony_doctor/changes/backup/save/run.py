"""Saving the streams and the JWTs of all accounts. A failure is recorded, and the backup continues."""

from __future__ import annotations

import asyncio
import shutil
import time
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping
from contextlib import nullcontext, suppress
from functools import partial
from pathlib import Path
from typing import Any, Final

from msgspec.structs import replace

from symphony_doctor.changes.backup.folder import EarlierCopies, EarlierCopy, OpenFolder
from symphony_doctor.changes.backup.live_stream import ELECTION_SECONDS, LiveStream, read_stream
from symphony_doctor.changes.backup.save.plan import PlannedStream, SavePlan, is_memory_mirror
from symphony_doctor.changes.backup.stream_copy import manifest_entry_of, save_stream, write_file
from symphony_doctor.changes.jetstream import resolvers
from symphony_doctor.changes.jetstream.client import JetStreamClient
from symphony_doctor.changes.jetstream.closing import has_own_subjects, is_trial, restoring
from symphony_doctor.changes.jetstream.concurrency import for_each
from symphony_doctor.changes.jetstream.errors import Code, RequestFailed
from symphony_doctor.changes.nodes.shell import NodeFailed
from symphony_doctor.changes.session.access import RepairAccess
from symphony_doctor.changes.session.temporary_keys import AccountClients, RenewableLogin
from symphony_doctor.common.errors import NotDoneError
from symphony_doctor.common.polling import poll
from symphony_doctor.formats.backup_manifest import Omission, SavedAccount, SavedStream, safe_name
from symphony_doctor.formats.nats.jwt import Jwt, untimely
from symphony_doctor.formats.nats.jwt_change import covers, issued_at, trusted_jwts
from symphony_doctor.model.action import Access, RepairRefused
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.keys import newest_token, operator_keys
from symphony_doctor.model.mirroring import is_system_view
from symphony_doctor.model.words import first_few
from symphony_doctor.output.reports.stream_progress import StreamWorkProgress

SUBJECTS: Final = (
    "$JS.API.STREAM.NAMES",
    "$JS.API.STREAM.INFO.*",
    "$JS.API.STREAM.SNAPSHOT.*",
    "$JS.API.STREAM.MSG.GET.*",
    "$JS.API.CONSUMER.LIST.*",
    "$JS.SNAPSHOT.ACK.>",
)
"""The subjects that a backup publishes to. None of them changes a stream."""


_ACCOUNTS_AT_ONCE: Final = 8
_STREAMS_AT_ONCE: Final = 16
_LARGE_STREAMS_AT_ONCE: Final = 2
"""A server sends up to 8 MB of each stream ahead."""

_LARGE_STREAM_BYTES: Final = 2 * 1024 * 1024
_MAX_ATTEMPTS: Final = 3
_RETRY_SECONDS: Final = 0.75
_RESERVE_BYTES: Final = 256 * 1024 * 1024
_BYTES_PER_SPACE_CHECK: Final = 16 * 1024 * 1024

_ALL_STREAMS: Final = ""
"""The stream name under which a failure of a whole account is recorded."""


class NoSpaceError(NotDoneError):
    """The disk is too full for the backup."""


def usable_space(directory: Path) -> int:
    """Return the free bytes minus a reserve, because a server can use the same disk. Raises ``OSError``."""
    nearest_existing = next(path for path in (directory, *directory.parents) if path.exists())
    usage = shutil.disk_usage(nearest_existing)
    reserve = min(_RESERVE_BYTES, usage.total // 20)
    return max(0, usage.free - reserve)


class AccountSaver:
    """The JWTs of all accounts. They are read before and after the streams, for new keys and revocations."""

    def __init__(self, clients: AccountClients, access: RepairAccess) -> None:
        """Collect the public keys of all accounts that the cluster, its streams or any node names."""
        self._clients = clients
        self._access = access
        cluster = clients.cluster
        keys = {account.key for account in cluster.accounts}
        keys.update(stream.account for stream in cluster.streams if stream.listed_by or stream.assigned)
        for node in cluster.nodes:
            if isinstance(node.accounts, Seen):
                keys.update(node.accounts.value)
        self._jwts: dict[str, Jwt | None] = dict.fromkeys(sorted(keys))
        """the JWT to save, by the account's public key; ``None`` until one is read"""
        # every account counts as missing until its JWT is read
        self.missing = {key: Omission(key, "", "no server returned the JWT of the account") for key in self._jwts}

    async def read(self) -> None:
        """Read the newest JWT of every account. Raises ``RepairRefused``."""
        system = await self._clients.system(resolvers.SUBJECTS)
        await for_each(partial(self._read_jwt, system), self._jwts, _STREAMS_AT_ONCE)

    async def _read_jwt(self, system: JetStreamClient, key: str) -> None:
        """Look up the newest trusted JWT of the account ``key``, and choose it for the backup if it is an update.

        The servers' resolvers are asked first. If none returns a trusted JWT, the nodes' files are read. The account
        stops counting as missing if a JWT was found, or if all resolvers have responded that they have none.
        """
        cluster = self._clients.cluster
        previous = self._jwts[key]
        server_count = sum(1 for node in cluster.nodes if node.is_up)
        trusted_keys = operator_keys(cluster)
        responses = []
        with suppress(RequestFailed):
            responses = await resolvers.look_up(system, key, server_count)
        have_all_responded = len(responses) >= server_count
        jwts = list(trusted_jwts(responses, key, trusted_keys))
        if not jwts:
            with suppress(NodeFailed):
                files = await self._access.account_files(key, cluster.nodes)
                jwts = list(trusted_jwts(files, key, trusted_keys))
        newest = max(jwts, key=issued_at, default=None)
        if newest and _supersedes(newest, previous, have_all_responded=have_all_responded):
            self._jwts[key] = newest
        # if all resolvers have responded without a valid JWT, the backup lacks nothing that the cluster has
        if newest or have_all_responded:
            self.missing.pop(key, None)

    def write(self, root: Path) -> Iterator[SavedAccount]:
        """Write the JWT of each account, and yield its entry for the manifest. Raises ``OSError``."""
        for key, jwt in self._jwts.items():
            if jwt:
                file = write_file(root, f"accounts/{safe_name(key)}/account.jwt", jwt.text.encode())
                yield SavedAccount(key, name=jwt.name, jwt=file)
            else:
                account = self._clients.cluster.account(key)
                yield SavedAccount(key, name=account.name if account else "", jwt=None)


def _supersedes(jwt: Jwt, previous: Jwt | None, *, have_all_responded: bool) -> bool:
    """Tell whether a JWT is to be saved instead of the one that was read before.

    It must have other claims or further revocations. If some resolvers have not responded, it must not be older.
    """
    if previous is None:
        return True
    if covers(previous, jwt):
        return False
    return have_all_responded or issued_at(jwt) >= issued_at(previous)


class StreamSaver:
    """The copying of a plan's streams into a folder. ``saved`` and ``missing`` are the result."""

    def __init__(
        self,
        plan: SavePlan,
        clients: AccountClients,
        folder: OpenFolder,
        earlier: EarlierCopies,
        progress: StreamWorkProgress,
    ) -> None:
        """Prepare to save the plan's streams to ``folder``. Unchanged ones are linked from ``earlier`` backups."""
        self._plan = plan
        self._clients = clients
        self._folder = folder
        self._earlier = earlier
        self._progress = progress
        self._slots = asyncio.Semaphore(_STREAMS_AT_ONCE)
        self._large_slots = asyncio.Semaphore(_LARGE_STREAMS_AT_ONCE)
        """a large stream needs one of these in addition to one of ``_slots``"""
        self._bytes_since_space_check = 0
        self.saved: dict[tuple[str, str], SavedStream] = {}
        """the entries for the manifest, by account key and stream name"""
        self.offline_mirrors: list[str] = []
        """the names of the mirrors in memory that did not respond, which is not a failure"""
        self.trials: list[str] = []
        """the names of the skipped temporary streams with which a restore tests a backup"""
        self.missing: dict[tuple[str, str], Omission] = {}
        """the failures, by account key and stream name; the name is empty for a whole account"""

    async def run(self) -> None:
        """Save all streams, one phase after the other. Raises ``OSError`` and ``NoSpaceError``.

        The phases put each stream before the streams of other accounts that it mirrors or sources.
        """
        accounts_by_phase = defaultdict(list)
        for account, streams in self._plan.accounts.items():
            # an account without planned streams can have some that no server has reported
            phases = {stream.phase for stream in streams.values()} if streams else {0}
            for phase in phases:
                accounts_by_phase[phase].append(account)
        for phase in sorted(accounts_by_phase):
            await for_each(partial(self._save_account, phase), accounts_by_phase[phase], _ACCOUNTS_AT_ONCE)

    async def _save_account(self, phase: int, account: str) -> None:
        """Save those streams of an account that the plan puts in this ``phase``, and add the failures to ``missing``.

        Two kinds of account need no login. One has only mirrors in memory, whose configurations are already in the plan
        (``definitions``). The other is unchanged, so that its streams can be hard-linked from earlier backups.
        """
        if account in self._plan.definitions:
            self._note_definitions(self._plan.definitions[account])
            return
        if account in self._plan.unchanged:
            is_linked = await self._link_account(self._plan.unchanged[account])
            if is_linked:
                return
        failures = dict[str, str]()
        try:
            async with self._clients.log_in(Access(account, SUBJECTS)) as login:
                failures = await self._save_with_retries(login, account, phase)
        except (RepairRefused, NodeFailed) as error:
            failures = {_ALL_STREAMS: str(error)}
        for name, reason in failures.items():
            self.missing[account, name] = Omission(account, name, reason)

    def _note_definitions(self, mirrors: list[SavedStream]) -> None:
        """Add mirrors in memory to ``saved``, unless they are excluded. They have no files to write."""
        for mirror in mirrors:
            if mirror.key not in self._plan.excluded:
                self.saved[mirror.key] = mirror
                self._progress.end(mirror.key, 0)

    async def _save_with_retries(self, login: RenewableLogin, account: str, phase: int) -> dict[str, str]:
        """Save an account's streams of one phase, and retry the failed ones on a new connection.

        Return the reason of each failure of the last attempt, by the name of the stream.
        """
        planned_streams = self._plan.accounts[account].values()
        largest = max(planned_streams, key=lambda stream: stream.size, default=PlannedStream())
        failures = dict[str, str]()
        done = set[str]()
        at_once = _STREAMS_AT_ONCE
        async for attempt in poll(every=_RETRY_SECONDS):
            is_last_attempt = attempt.count == _MAX_ATTEMPTS
            try:
                # connect to the largest stream's leader: on a route, its snapshot would delay the replication
                async with self._clients.connect(login, largest.leader) as client:
                    failures = await self._save_streams(
                        client, account, phase, done, at_once, is_last_attempt=is_last_attempt
                    )
                    if client.is_closed:
                        # the cause can be the account's limit on subscriptions, of which each snapshot needs one
                        at_once = 1
            except (RepairRefused, RequestFailed) as error:
                failures = {_ALL_STREAMS: f"{error}{self._login_hint(account)}"}
            if not failures or is_last_attempt:
                break
        return failures

    def _login_hint(self, account: str) -> str:
        """Return a sentence to append to an error if the account's JWT allows no login; otherwise empty.

        A server reports only an authorization violation.
        """
        token = newest_token(account, self._clients.cluster)
        if not token:
            return ""
        now = time.time()
        if reason := untimely(token.expires_at, token.not_before, now):
            return f". Reissue its JWT: {reason}"
        all_revoked_until = dict(token.revocations).get("*", 0)
        if all_revoked_until >= int(now):
            return ". Its JWT revokes all users"
        return ""

    async def _save_streams(
        self, client: JetStreamClient, account: str, phase: int, done: set[str], at_once: int, *, is_last_attempt: bool
    ) -> dict[str, str]:
        """Make one attempt to save the streams that an account has in a ``phase``, ``at_once`` at a time.

        A mirror must be saved before its origin: if it were ahead of the restored origin, it would skip new messages.
        So a backup runs in numbered phases, which give that order across accounts, and in batches within an account.

        ``done`` has the names of the streams that need no further attempt, and is extended. Return the reason of each
        failure, by the name of the stream.
        """
        planned = self._plan.accounts[account]
        names = await client.stream_names(ELECTION_SECONDS)
        # names that differ only in case need distinct folders, because some file systems ignore case
        spelling_counts = Counter(name.lower() for name in names)
        pending_names = self._pending_names(account, names, done)
        failures = {}

        async def save(name: str) -> None:
            """Save a stream, and note it as done or failed. One that was deleted meanwhile counts as done."""
            folder = safe_name(name, is_ambiguous=spelling_counts[name.lower()] > 1)
            size = planned.get(name, PlannedStream()).size
            relative = f"accounts/{safe_name(account)}/streams/{folder}"
            try:
                await self._save_in_free_slot(client, account, name, relative, size)
            except RequestFailed as error:
                if error.code != Code.NO_STREAM:
                    failures[name] = self._failure_reason(error)
                    return
            done.add(name)
            self._progress.end((account, name), size)

        for batch in _batches_of_phase(planned, pending_names, phase):
            await for_each(save, batch, at_once)
            # a failed stream may be a mirror of one in a later batch, which must then wait for the next attempt
            if failures and not is_last_attempt:
                break
        return failures

    def _pending_names(self, account: str, names: Iterable[str], done: set[str]) -> list[str]:
        """Return the ``names`` of an account's streams, without those that are ``done`` or that the plan excludes."""
        return [name for name in names if name not in done and (account, name) not in self._plan.excluded]

    async def _save_in_free_slot(
        self, client: JetStreamClient, account: str, name: str, relative: str, size: int
    ) -> None:
        """Wait until few enough streams are being saved, then save this one. Large streams have a lower limit."""
        large_slot = self._large_slots if size > _LARGE_STREAM_BYTES else nullcontext()
        async with large_slot, self._slots:
            await self._save_stream(client, account, name, relative, size)

    def _failure_reason(self, error: RequestFailed) -> str:
        """Return the reason of an error, followed by the nodes that are down, if any."""
        down = [node.name for node in self._clients.cluster.nodes if not node.is_up]
        return f"{error.reason}. Down: {first_few(down, 3)}" if down else error.reason

    async def _save_stream(self, client: JetStreamClient, account: str, name: str, relative: str, size: int) -> None:
        """Save or link a stream to the directory ``relative``, and add it to ``saved``. ``size`` is its planned bytes.

        Three kinds of stream get no files: a mirror in memory that is offline, the temporary stream with which a
        restore tests a backup, and a running mirror in memory, of which only the configuration is saved. Raises
        ``RequestFailed``. An incomplete copy raises it too, but stays in the backup.
        """
        key = (account, name)

        def advance(written_bytes: int) -> None:
            self._progress.advance(key, written_bytes, size)
            self._check_space(written_bytes)

        # forget the result of an earlier attempt
        self.saved.pop(key, None)
        live = await self._read_live_stream(client, account, name)
        if live is None:
            self._note_offline_mirror(account, name)
            return
        config = live.info.config
        if is_trial(config):
            self.trials.append(name)
            return
        _require_open(config)
        if config.get("mirror") and config.get("storage") == "memory":
            self.saved[key] = manifest_entry_of(account, live)
            return

        saved = await self._reuse_if_unchanged(account, live, relative)
        if saved is None:
            saved = await save_stream(client, account, name, self._folder.path, relative, live, advance)
        self._folder.note(saved)
        self.saved[key] = saved
        _require_complete(saved, live)

    async def _read_live_stream(self, client: JetStreamClient, account: str, name: str) -> LiveStream | None:
        """Query a stream and its consumers. Raises ``RequestFailed``.

        A stream without a leader gets time for an election, unless it may be a mirror in memory on a node that is down.
        Such a mirror has no messages to save, so if it does not respond, the result is ``None`` and not a failure.
        """
        may_be_offline_mirror = self._may_be_offline_mirror(account, name)
        wait_seconds = 0 if may_be_offline_mirror else ELECTION_SECONDS
        try:
            live = await read_stream(client, name, wait_seconds)
        except RequestFailed as error:
            # a deleted stream or a lost connection does not show that the mirror is offline
            is_offline_mirror = may_be_offline_mirror and error.code != Code.NO_STREAM and not client.was_lost
            if is_offline_mirror:
                return None
            raise
        return self._without_unassigned_failures(account, name, live)

    def _without_unassigned_failures(self, account: str, name: str, live: LiveStream) -> LiveStream:
        """Remove from ``live.unanswered`` the consumers that the meta group's log does not assign to the stream.

        Each consumer in that list makes the stream's backup fail. If the doctor has not read the stream's assignment,
        the list stays as it is.
        """
        assignment = self._plan.assigned.get((account, name))
        if assignment is None:
            return live
        unanswered = tuple(consumer for consumer in live.unanswered if consumer in assignment.consumers)
        return replace(live, unanswered=unanswered)

    def _may_be_offline_mirror(self, account: str, name: str) -> bool:
        """Tell whether a stream may be a mirror in memory on a node that is down, so that no leader is waited for.

        Such a mirror has no messages to save. The answer is no if every server has listed its streams. Otherwise,
        the first available evidence decides: the observed configuration, the latest backup, the stream's name.
        """
        cluster = self._clients.cluster
        if self._plan.sees_all:
            return False
        stream = cluster.stream(account, name)
        if stream is not None:
            return is_memory_mirror(stream)
        earlier = self._earlier.get((account, name))
        if earlier:
            # only a mirror in memory is saved without files
            latest = earlier[0].stream
            return not latest.files
        # the name is the last clue: it can be that of a tenant's mirror of a system bucket
        is_tenant = cluster.symphony_account is not None and cluster.symphony_account != account
        return is_tenant and is_system_view(name, "memory")

    def _note_offline_mirror(self, account: str, name: str) -> None:
        """Record that a mirror in memory is offline, and take its configuration from the latest copy, if any."""
        self.offline_mirrors.append(name)
        copies = self._earlier.get((account, name))
        if not copies:
            return
        latest = copies[0].stream
        # a copy with files is of another kind of stream that had this name
        if not latest.files:
            self.saved[account, name] = latest

    async def _reuse_if_unchanged(self, account: str, live: LiveStream, relative: str) -> SavedStream | None:
        """Link the first intact earlier copy that has the stream's fingerprint. Return its entry, or ``None``.

        ``relative`` is the stream's directory within the new backup.
        """
        for copy in self._earlier.get((account, live.info.name), ()):
            fingerprint = copy.stream.fingerprint
            if not fingerprint or fingerprint != live.fingerprint:
                continue
            if saved := await self._reuse(copy, relative):
                return saved
        return None

    async def _reuse(self, copy: EarlierCopy, relative: str) -> SavedStream | None:
        """Verify and link an earlier copy, a large one in a thread. Return its entry; ``None`` if that fails.

        ``relative`` is the stream's directory within the new backup.
        """
        if copy.stream.bytes > _LARGE_STREAM_BYTES:
            return await asyncio.to_thread(self._folder.reuse, copy, relative)
        return self._folder.reuse(copy, relative)

    async def _link_account(self, copies: list[EarlierCopy]) -> bool:
        """Hard-link all streams of an account from earlier backups into this one. Return false if one fails."""
        for copy in copies:
            meta = copy.stream.meta
            if meta is None:
                # a mirror in memory has no files to link
                self.saved[copy.stream.key] = copy.stream
                continue
            directory, _, _ = meta.path.rpartition("/")
            saved = await self._reuse(copy, directory)
            if saved is None:
                return False
            self.saved[saved.key] = saved
        # progress is reported only now, because after a failure the caller saves the whole account anew
        for copy in copies:
            saved_bytes = copy.stream.bytes if copy.stream.files else 0
            self._progress.end(copy.stream.key, saved_bytes)
        return True

    def _check_space(self, written_bytes: int) -> None:
        """Count written bytes, and check the disk at intervals. Raises ``NoSpaceError`` if only the reserve is free."""
        self._bytes_since_space_check += written_bytes
        if self._bytes_since_space_check >= _BYTES_PER_SPACE_CHECK:
            self._bytes_since_space_check = 0
            if not usable_space(self._folder.path):
                raise NoSpaceError(
                    f"the disk of {self._folder.path.parent} is almost full. Free some space, and run the command again"
                )


def _batches_of_phase(planned: Mapping[str, PlannedStream], names: Iterable[str], phase: int) -> list[list[str]]:
    """Return the stream ``names`` that an account saves in one ``phase`` of a backup, in batches by rising depth.

    An origin has a greater depth than its mirrors, so it comes in a later batch. A stream that is not among the
    account's ``planned`` ones is saved in the account's first phase.
    """
    first_phase = min((stream.phase for stream in planned.values()), default=0)
    unplanned = PlannedStream(phase=first_phase)
    names_by_depth = defaultdict(list)
    for name in names:
        stream = planned.get(name, unplanned)
        if stream.phase == phase:
            names_by_depth[stream.depth].append(name)
    return [names_by_depth[depth] for depth in sorted(names_by_depth)]


def _require_open(config: Mapping[str, Any]) -> None:
    """Raise ``RequestFailed`` if an unfinished restore or join has closed a stream to its clients.

    These commands replace the stream's subjects by private ones, so its ``config`` is not the one to save.
    """
    if restoring(config) or has_own_subjects(config):
        raise RequestFailed("an unfinished restore or join has closed it. Run that command again")


def _require_complete(saved: SavedStream, live: LiveStream) -> None:
    """Raise ``RequestFailed`` if a saved stream lacks keys or messages (its ``gap``), or consumers did not respond."""
    if saved.gap:
        raise RequestFailed(saved.gap)
    if live.unanswered:
        raise RequestFailed(f"its messages are saved, but consumers do not respond: {first_few(live.unanswered, 3)}")
