"""``backup diff``, ``backup restore --keys`` and ``--missing``, and their undo."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack, asynccontextmanager
from itertools import pairwise
from secrets import token_hex

from msgspec import DecodeError, Struct, field

from symphony_doctor.backup.keys import text as key_text
from symphony_doctor.backup.keys.comparison import MISSING, Comparison
from symphony_doctor.backup.keys.writing import ACTION, WholeBucketOnly, Writer, kept_file, require_single_writes
from symphony_doctor.backup.restore.origins import OriginIndex
from symphony_doctor.backup.restore.plan import Selection, account_names, require_same_installation
from symphony_doctor.backup.restore.run import LOGIN_LASTS
from symphony_doctor.backup.restore.text import retyped
from symphony_doctor.backup.saved_gaps import find_gaps, gap_warning
from symphony_doctor.changes.journal import BEGAN, DONE, FAILED, UNDONE, Entry, StepRecord, last_of_each
from symphony_doctor.changes.session import ChangeSession
from symphony_doctor.changes.temporary_keys import AccountClients, Login
from symphony_doctor.console.output import write_json
from symphony_doctor.errors import InputError, UsageError
from symphony_doctor.formats.nats.buckets import Bucket
from symphony_doctor.formats.nats.jwt_change import claims_of
from symphony_doctor.jetstream.errors import FAILURES, Code, RequestFailed
from symphony_doctor.model.action import Access, RepairFailed, RepairRefused
from symphony_doctor.model.command import shell_line
from symphony_doctor.model.evidence import Seen
from symphony_doctor.safety.scaling import version_numbers
from symphony_doctor.sources.backups import Backup, is_fuller, other_backups
from symphony_doctor.workflows.access_step import get_system_account, keys_lines, needing_keys, offer, propose_keys
from symphony_doctor.workflows.backup.restore import read_jwt, require_intact, select_or_offer

_SUBJECTS = ("$JS.API.STREAM.INFO.*", "$JS.API.STREAM.MSG.GET.*", "$JS.API.STREAM.PURGE.*", "$KV.>", "$O.>")


class KeyCommand(Struct, frozen=True):
    """A comparison or a restore of the keys that match ``patterns``, by default all."""

    session: ChangeSession
    backup: Backup
    patterns: tuple[str, ...]
    only_missing: bool = False
    is_diff: bool = False
    logins: dict[str, Login] = {}
    stack: AsyncExitStack = field(default_factory=AsyncExitStack)

    async def run(self, selection: Selection) -> int:
        """Compare, restore unless it is a diff, and return the exit status."""
        session = self.session
        dialogue = self.session.dialogue
        plan = ""
        buckets = [*self._buckets(selection)]
        files = [file for each in buckets for file in each.saved.files]
        await asyncio.gather(asyncio.to_thread(require_intact, self.backup, files), session.observe())
        require_same_installation(self.backup.manifest, session.cluster)
        gaps = find_gaps(self.backup, (bucket.saved for bucket in buckets))
        async with self.stack as stack:
            is_changing = await self._get_access([each.saved.account for each in buckets])
            clients = await stack.enter_async_context(session.keys.clients(session.cluster, LOGIN_LASTS))
            for each in buckets:
                await self._compare(clients, each)
            self._name_other_backups(buckets)
            dialogue.show(key_text.plan_lines(self.backup, buckets, is_diff=self.is_diff))
            dialogue.show(
                gap_warning(found.label, gaps[found.saved.key]) for found in buckets if found.saved.key in gaps
            )
            if not (self.is_diff or session.options.dry_run) and any(each.pending for each in buckets):
                plan = await self._restore(clients, buckets, is_changing) if dialogue.agrees() else ""
        is_complete = not any(each.error or any(key.error for key in each.keys) for each in buckets)
        if self.patterns and not any(each.matched or each.keys or each.error for each in buckets):
            is_complete = False
            dialogue.tell("No key of the backup matches --keys. Use '>' for all, or --at for another backup.")
        if not (self.is_diff or session.options.dry_run):
            is_complete &= not any(each.pending or (each.advice and not each.matched) for each in buckets)
            undoing = _command(session, "fix", "undo", plan) if plan else ""
            dialogue.show(key_text.result_lines(buckets, undoing, is_complete=is_complete))
        if dialogue.is_json:
            write_json(key_text.document(self.backup, buckets, plan) | {"complete": is_complete}, dialogue.secrets)
        return 0 if is_complete else 1

    def _buckets(self, selection: Selection) -> Iterator[Comparison]:
        backup = self.backup
        manifest = self.backup.manifest
        typed = self.session.options.typed
        streams = select_or_offer(self.backup, selection, self.session)[1]
        buckets = [each for each in streams if each.is_bucket and each.archive]
        for other in (each for each in streams if selection.streams and each not in buckets):
            if not (mirror := other.config.get("mirror")):
                raise UsageError(f"--stream: {other.name} is not a bucket or an object store, so it has no keys")
            jwts = {it.id: read_jwt(backup, it.jwt) for it in manifest.accounts if it.jwt and it.id == other.account}
            index = OriginIndex({key: claims_of(jwt)["nats"].get("imports") or () for key, jwt in jwts.items()})
            origins = (each.key for each in manifest.streams if each.key == index.find(other.account, mirror))
            way = "".join(f":\n  {retyped(typed, backup, backup.folder, *self._names(each))}" for each in origins)
            raise InputError(f"{other.name} is a mirror, which follows {mirror.get('name')}. Use that origin{way}")
        if not buckets:
            raise UsageError("the backup has no bucket or object store of these accounts")
        return (Comparison(self.backup, each, self.patterns) for each in buckets)

    def _names(self, key: tuple[str, str]) -> tuple[str, ...]:
        return "--account", account_names(self.backup.manifest)[key[0]], "--stream", key[1]

    def _for(self, key: tuple[str, str], verb: str) -> str:
        return _command(self.session, "backup", verb, str(self.backup.folder), *self._names(key))

    def _name_other_backups(self, buckets: list[Comparison]) -> None:
        left = {each.saved.key: each for each in buckets if not each.advice}
        for other in other_backups(self.backup):
            is_newer = other.manifest.started_at > self.backup.manifest.started_at
            for copy, own in ((each, left[each.key].saved) for each in other.manifest.streams if each.key in left):
                is_before = copy.last_seq < left[own.key].deleted_at
                if copy.last_seq > own.last_seq if is_newer else is_before or is_fuller(copy, own):
                    command = retyped(self.session.options.typed, self.backup, other.folder, *self._names(own.key))
                    which = "backup from before an earlier deletion" if is_before else "fuller backup"
                    left.pop(own.key).advice = [f"To use a {'newer backup' if is_newer else which}, run:", command]

    async def _get_access(self, accounts: list[str]) -> bool:
        """Get the consent to temporary keys, which the plan itself needs. Tell whether that began the change."""
        session = self.session
        is_given = session.options.temporary_keys and (self.is_diff or session.dialogue.can_ask)
        if not needing_keys(session, accounts) or session.options.dry_run:
            return False
        propose_keys(session)
        try:
            await get_system_account(session, "Then compare the keys with the backup.", accounts)
        except RepairRefused as error:
            raise InputError(str(error)) from None
        if not session.options.temporary_keys:
            raise InputError(f"no credentials for the account. {offer(session, ['--temporary-keys'])}")
        session.dialogue.show(keys_lines(session, accounts))
        await self.stack.enter_async_context(
            session.change("" if is_given else "Add it, to compare the keys?", nodes=())
        )
        return True

    @asynccontextmanager
    async def _writer(self, clients: AccountClients, found: Comparison) -> AsyncIterator[Writer]:
        # the login lasts, because each one can push a JWT; a connection would not survive a slow answer to the plan
        if (account := found.saved.account) not in self.logins:
            self.logins[account] = await self.stack.enter_async_context(clients.log_in(Access(account, _SUBJECTS)))
        async with clients.connect(self.logins[account]) as client:
            yield Writer(client, found.bucket, _has_old_mirror(self.session, found.saved.name))

    async def _compare(self, clients: AccountClients, found: Comparison) -> None:
        session = self.session
        key = found.saved.key
        try:
            if session.options.dry_run and needing_keys(session, key[:1]):
                await found.read()
                found.advice = ["A dry run adds no signing key. To compare the keys, run:", self._for(key, "diff")]
                if not self.is_diff:
                    require_single_writes(found.saved.config)
                return
            async with self._writer(clients, found) as writer:
                await writer.client.stream(found.saved.name)
                keys = await found.compare(writer.client, with_added=self.is_diff)
                if self.is_diff:
                    return
                for each in keys:
                    each.is_wanted = not self.only_missing or each.state in MISSING
                if found.bucket.has_objects and not session.options.dry_run:
                    async with session.locks.held():
                        steps = (it for it in last_of_each(session.journal.entries()).values() if it.action == ACTION)
                        await writer.sweep([each.step for each in steps if each.phase in {BEGAN, FAILED}])
                if found.pending:
                    await writer.check(found, found.pending)
        except WholeBucketOnly as error:
            found.error = str(error)
            found.advice = ["To plan its replacement, run:", self._for(key, "restore")]
        except (RequestFailed, RepairRefused) as error:
            is_gone = isinstance(error, RequestFailed) and error.code == Code.NO_STREAM
            found.error = "The bucket does not exist" if is_gone else str(error)
            found.advice = ["To restore it as a whole, run:", self._for(key, "restore")] if is_gone else []

    async def _restore(self, clients: AccountClients, buckets: list[Comparison], is_changing: bool) -> str:
        if not is_changing:  # a second one would remove the temporary keys
            await self.stack.enter_async_context(self.session.change("", nodes=()))
        plan = token_hex(3)
        for number, found in enumerate((each for each in buckets if each.pending), 1):
            (account, stream) = found.saved.key
            title = f"Restore keys of {found.label} from {self.backup.folder.name}"
            record = self.session.journal.step(f"{plan}-{number}", ACTION, title, account=account, stream=stream)
            try:
                async with self._writer(clients, found) as writer:
                    await writer.restore(found, record)
            except (*FAILURES, OSError) as error:
                found.error = f"{error}. To continue, run the same command again"
            record.write(FAILED if found.error else DONE, f"wrote {sum(each.is_restored for each in found.keys)}")
        return plan


def _has_old_mirror(session: ChangeSession, stream: str) -> bool:
    """Tell whether a mirror before NATS 2.12 may follow. It stalls at a key's guard that its own content fails."""
    nodes = session.cluster.nodes
    origins = {each.config.mirror for each in session.cluster.streams}
    is_old = any(version_numbers(each.version.value) < (2, 12) for each in nodes if isinstance(each.version, Seen))
    return is_old and (stream in origins or not all(isinstance(each.jetstream, Seen) for each in nodes))


def _command(session: ChangeSession, *words: str) -> str:
    """Return another command with the access of this one."""
    typed = session.options.typed
    named = {"--journal", "--repair-creds"}
    flags = named | {"--temporary-keys", "--yes"}
    kept = (word for before, word in pairwise(("", *typed)) if before in named or word.partition("=")[0] in flags)
    return shell_line("symphony-doctor", *words, *session.request.options, *kept)


async def undo(session: ChangeSession, entry: Entry) -> str:
    """Put back the keys that a step has written, inside a change. Raises ``RepairRefused`` and ``RepairFailed``."""
    record = StepRecord(session.journal, entry)
    account = entry.parameters["account"]
    stream = entry.parameters["stream"]
    is_given = session.options.temporary_keys
    propose_keys(session)
    session.dialogue.show(lines := keys_lines(session, [account]))
    if lines and not is_given and not session.dialogue.agrees("Add it?"):
        raise RepairRefused("no credentials for its account. Use --repair-creds FILE")
    async with (
        session.keys.clients(session.cluster, LOGIN_LASTS) as every,
        every.client(Access(account, _SUBJECTS)) as one,
    ):
        try:
            left = await Writer(one, Bucket(stream), _has_old_mirror(session, stream)).undo(record)
        except (OSError, DecodeError) as error:
            raise RepairFailed(f"cannot read the former values: {error}") from None
    if left:
        session.dialogue.show([f"All keys of {stream} are as before, except:", *key_text.reason_lines(left.items())])
        raise RepairFailed(f"{len(left)} of its keys could not be put back")
    record.write(UNDONE, words := f"the keys of {stream} are as before the restore")
    kept_file(record).unlink()
    return words
