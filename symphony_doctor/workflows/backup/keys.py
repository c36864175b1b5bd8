"""``backup diff``, ``backup restore --keys`` and ``--missing``, and their undo."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from itertools import pairwise
from secrets import token_hex

from msgspec import DecodeError, Struct, field

from symphony_doctor.changes.backup.keys import text as key_text
from symphony_doctor.changes.backup.keys.comparison import MISSING, BucketComparison
from symphony_doctor.changes.backup.keys.writing import (
    ACTION,
    KeyWriter,
    WholeBucketOnly,
    require_single_writes,
    undo_file,
)
from symphony_doctor.changes.backup.restore.origins import OriginIndex
from symphony_doctor.changes.backup.restore.plan import RestoreSelection, account_names, require_same_installation
from symphony_doctor.changes.backup.restore.run import LOGIN_LASTS
from symphony_doctor.changes.backup.restore.text import rewrite_command
from symphony_doctor.changes.backup.saved_gaps import find_gaps, gap_warning
from symphony_doctor.changes.jetstream.errors import FAILURES, Code, RequestFailed
from symphony_doctor.changes.session.journal import (
    BEGAN,
    DONE,
    FAILED,
    UNDONE,
    JournalEntry,
    StepJournal,
    last_entry_by_step,
)
from symphony_doctor.changes.session.session import ChangeSession
from symphony_doctor.changes.session.temporary_keys import AccountClients, RenewableLogin
from symphony_doctor.common.errors import InputError, UsageError
from symphony_doctor.formats.backup_manifest import SavedFile, SavedStream
from symphony_doctor.formats.nats.buckets import Bucket
from symphony_doctor.formats.nats.jwt_change import claims_of
from symphony_doctor.model.action import Access, RepairFailed, RepairRefused
from symphony_doctor.model.command import shell_line
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.server_versions import MIRROR_CHECKS_REVISIONS
from symphony_doctor.output.terminal.output import write_json
from symphony_doctor.sources.backups import Backup, has_lost_messages_since, other_backups
from symphony_doctor.workflows.access_step import (
    accounts_needing_keys,
    get_system_account,
    keys_lines,
    offer,
    propose_keys,
)
from symphony_doctor.workflows.backup.restore import read_jwt, require_intact, select_or_offer

_SUBJECTS = ("$JS.API.STREAM.INFO.*", "$JS.API.STREAM.MSG.GET.*", "$JS.API.STREAM.PURGE.*", "$KV.>", "$O.>")


class KeyCommand(Struct, frozen=True):
    """A comparison or a restore of the keys that match ``patterns``, by default all."""

    session: ChangeSession
    backup: Backup
    patterns: tuple[str, ...]
    only_missing: bool = False
    """``--missing``: restore only the keys that are deleted or damaged in the cluster"""
    is_diff: bool = False
    logins: dict[str, RenewableLogin] = {}
    """the open logins, by the public key of their account"""
    stack: AsyncExitStack = field(default_factory=AsyncExitStack)
    """holds the logins and the locks until the keys are written"""

    @property
    def _is_read_only(self) -> bool:
        """Tell whether the command writes no keys."""
        return self.is_diff or self.session.options.dry_run

    async def run(self, selection: RestoreSelection) -> int:
        """Compare the selected buckets with the cluster, show the differences, and return the exit status.

        Unless this is a diff or a dry run, the operator is then asked, and the saved keys are written back.
        """
        session = self.session
        dialogue = session.dialogue
        buckets = self._select_buckets(selection)
        files = _saved_files(buckets)
        await asyncio.gather(asyncio.to_thread(require_intact, self.backup, files), session.observe())
        require_same_installation(self.backup.manifest, session.cluster)
        # by bucket, the data that the cluster had and the backup lacks
        gaps = find_gaps(self.backup, (bucket.saved for bucket in buckets))
        plan_id = ""
        async with self.stack as stack:
            # if a login needs a temporary signing key, the session's change begins here, with its locks
            accounts = [bucket.saved.account for bucket in buckets]
            has_change_begun = await self._get_access(accounts)
            clients = await stack.enter_async_context(session.keys.clients(session.cluster, LOGIN_LASTS))
            for bucket in buckets:
                await self._compare(clients, bucket)
            self._suggest_other_backups(buckets)
            dialogue.show(key_text.plan_lines(self.backup, buckets, is_diff=self.is_diff))
            with_gaps = [bucket for bucket in buckets if bucket.saved.key in gaps]
            dialogue.show(gap_warning(bucket.label, gaps[bucket.saved.key]) for bucket in with_gaps)
            if self._has_keys_to_write(buckets) and dialogue.agrees():
                plan_id = await self._restore(clients, buckets, has_change_begun)
        return self._report(buckets, plan_id)

    def _has_keys_to_write(self, buckets: list[BucketComparison]) -> bool:
        """Tell whether this is a real restore, not a diff or a dry run, and any bucket has keys to write back."""
        return not self._is_read_only and any(bucket.pending for bucket in buckets)

    def _report(self, buckets: list[BucketComparison], plan_id: str) -> int:
        """Show the result, and return the exit status. ``plan_id`` is empty unless a restore was applied.

        The status is 1 after an error, if ``--keys`` matches nothing, or if a restore leaves work undone.
        """
        dialogue = self.session.dialogue
        is_complete = not any(bucket.has_errors for bucket in buckets)
        if self.patterns and _matches_nothing(buckets):
            is_complete = False
            dialogue.notify("No key of the backup matches --keys. Use '>' for all, or --at for another backup.")
        if not self._is_read_only:
            if _has_work_left(buckets):
                is_complete = False
            self._show_restore_result(buckets, plan_id, is_complete=is_complete)
        if dialogue.is_json:
            write_json(key_text.document(self.backup, buckets, plan_id) | {"complete": is_complete}, dialogue.secrets)
        return 0 if is_complete else 1

    def _show_restore_result(self, buckets: list[BucketComparison], plan_id: str, *, is_complete: bool) -> None:
        """Show the result of a restore. If it was applied, it has a ``plan_id``, and its undo command is shown too."""
        undo_command = _command_with_same_access(self.session, "fix", "undo", plan_id) if plan_id else ""
        self.session.dialogue.show(key_text.result_lines(buckets, undo_command, is_complete=is_complete))

    def _select_buckets(self, selection: RestoreSelection) -> list[BucketComparison]:
        """Return an empty comparison for each selected bucket.

        Raises ``UsageError`` or ``InputError`` if no bucket is selected, or ``--stream`` names another kind of stream.
        """
        _, streams = select_or_offer(self.backup, selection, self.session)
        buckets = []
        for stream in streams:
            if stream.is_bucket and stream.archive:
                buckets.append(stream)
            # other kinds of streams are skipped, unless the user has named them
            elif selection.streams:
                if stream.config.get("mirror"):
                    raise InputError(self._refer_to_origin(stream))
                raise UsageError(f"--stream: {stream.name} is not a bucket or an object store, so it has no keys")
        if not buckets:
            raise UsageError("the backup has no bucket or object store of these accounts")
        return [BucketComparison(self.backup, bucket, self.patterns) for bucket in buckets]

    def _refer_to_origin(self, mirror: SavedStream) -> str:
        """Return the error text for a selected mirror, with the command for its origin if the backup has that."""
        manifest = self.backup.manifest
        # the origin can be in another account, to which an import of the mirror's account leads
        imports_by_account = {}
        for account in manifest.accounts:
            if account.id == mirror.account and account.jwt:
                claims = claims_of(read_jwt(self.backup, account.jwt))
                imports_by_account[account.id] = claims["nats"].get("imports") or ()
        origin = mirror.config["mirror"]
        origin_key = OriginIndex(imports_by_account).find(mirror.account, origin)
        text = f"{mirror.name} is a mirror, which follows {origin.get('name')}. Use that origin"
        if any(stream.key == origin_key for stream in manifest.streams):
            text += f":\n  {self._same_command_for(self.backup, origin_key)}"
        return text

    def _stream_options(self, stream_key: tuple[str, str]) -> tuple[str, ...]:
        """Return the command-line options that select one stream of the backup."""
        account, stream = stream_key
        return "--account", account_names(self.backup.manifest)[account], "--stream", stream

    def _same_command_for(self, backup: Backup, stream_key: tuple[str, str]) -> str:
        """Return the command that the user typed, changed to select one stream in ``backup``."""
        return rewrite_command(
            self.session.options.typed, self.backup, backup.folder, *self._stream_options(stream_key)
        )

    def _backup_command(self, verb: str, comparison: BucketComparison) -> str:
        """Return the command ``backup VERB`` for one bucket of this backup."""
        options = self._stream_options(comparison.saved.key)
        return _command_with_same_access(self.session, "backup", verb, str(self.backup.folder), *options)

    def _suggest_other_backups(self, buckets: list[BucketComparison]) -> None:
        """Give each bucket without ``advice`` the command for the newest other backup that may suit it better."""
        unadvised_by_key = {bucket.saved.key: bucket for bucket in buckets if not bucket.advice}
        for other in other_backups(self.backup):
            is_newer = other.manifest.started_at > self.backup.manifest.started_at
            for other_copy in other.manifest.streams:
                bucket = unadvised_by_key.get(other_copy.key)
                if bucket is None:
                    continue
                if alternative := _describe_alternative(bucket, other_copy, is_newer=is_newer):
                    bucket.advice = [f"To use a {alternative}, run:", self._same_command_for(other, other_copy.key)]
                    del unadvised_by_key[other_copy.key]

    async def _get_access(self, accounts: list[str]) -> bool:
        """Get the permit for temporary signing keys, if the comparison needs them to log in to the ``accounts``.

        Adding a key changes the cluster, so this also begins the session's change, and keeps its locks in
        ``self.stack``. Return whether it has done so: false if no key is needed, and in a dry run. Raises
        ``InputError``.
        """
        session = self.session
        # Read --temporary-keys now, because in a terminal `propose_keys` turns it on in order to ask for it.
        # The option alone permits the key for a diff. A restore without a terminal needs --yes too.
        is_permitted_by_option = session.options.temporary_keys and (self.is_diff or session.dialogue.can_ask)
        if not accounts_needing_keys(session, accounts) or session.options.dry_run:
            return False
        propose_keys(session)
        try:
            await get_system_account(session, "Then compare the keys with the backup.", accounts)
        except RepairRefused as error:
            raise InputError(str(error)) from None
        if not session.options.temporary_keys:
            raise InputError(f"no credentials for the account. {offer(session, ['--temporary-keys'])}")
        session.dialogue.show(keys_lines(session, accounts))
        # an empty question begins the change without asking
        question = "" if is_permitted_by_option else "Add it, to compare the keys?"
        await self.stack.enter_async_context(session.change(question, nodes=()))
        return True

    @asynccontextmanager
    async def _writer(self, clients: AccountClients, comparison: BucketComparison) -> AsyncIterator[KeyWriter]:
        """Yield a writer for a bucket, on a new connection.

        Logins are reused, because each one can push a JWT. A connection would not survive a slow confirmation.
        """
        account = comparison.saved.account
        if account not in self.logins:
            self.logins[account] = await self.stack.enter_async_context(clients.log_in(Access(account, _SUBJECTS)))
        async with clients.connect(self.logins[account]) as client:
            yield KeyWriter(client, comparison.bucket, is_serial=_has_old_mirror(self.session, comparison.saved.name))

    async def _compare(self, clients: AccountClients, comparison: BucketComparison) -> None:
        """Compare a bucket with the cluster, and plan its restore unless it is a diff.

        A failure becomes the comparison's ``error``. A dry run without credentials only reads the saved keys.
        """
        session = self.session
        try:
            cannot_log_in = session.options.dry_run and accounts_needing_keys(session, [comparison.saved.account])
            if cannot_log_in:
                await self._read_saved_keys_only(comparison)
                return
            async with self._writer(clients, comparison) as writer:
                # this fails if the bucket does not exist, before its archive is read
                await writer.client.stream(comparison.saved.name)
                await comparison.compare(writer.client, with_added=self.is_diff)
                if not self.is_diff:
                    await self._prepare_restore(writer, comparison)
        except WholeBucketOnly as error:
            comparison.error = str(error)
            comparison.advice = ["To plan its replacement, run:", self._backup_command("restore", comparison)]
        except (RequestFailed, RepairRefused) as error:
            self._note_failure(comparison, error)

    async def _read_saved_keys_only(self, comparison: BucketComparison) -> None:
        """Read a bucket's keys from the backup, in a dry run that cannot log in to compare them with the cluster.

        For a restore, also check that the saved configuration of the bucket allows writing single keys.
        """
        await comparison.read()
        diff_command = self._backup_command("diff", comparison)
        comparison.advice = ["A dry run adds no signing key. To compare the keys, run:", diff_command]
        if not self.is_diff:
            require_single_writes(comparison.saved.config)

    def _note_failure(self, comparison: BucketComparison, error: RequestFailed | RepairRefused) -> None:
        """Record why a bucket could not be compared. If it does not exist, advise restoring it as a whole."""
        if isinstance(error, RequestFailed) and error.code == Code.NO_STREAM:
            comparison.error = "The bucket does not exist"
            comparison.advice = ["To restore it as a whole, run:", self._backup_command("restore", comparison)]
        else:
            comparison.error = str(error)
            comparison.advice = []

    async def _prepare_restore(self, writer: KeyWriter, comparison: BucketComparison) -> None:
        """Mark the keys to restore, remove the orphaned chunks of unfinished restores, and check that the keys fit.

        Chunks are the pieces of an object. An interrupted upload leaves some that belong to no object.
        """
        session = self.session
        for key in comparison.keys:
            key.is_wanted = not self.only_missing or key.state in MISSING
        if comparison.bucket.has_objects and not session.options.dry_run:
            async with session.locks.held():
                unfinished_steps = _unfinished_restore_steps(session.journal.entries())
                await writer.remove_orphaned_chunks(unfinished_steps)
        if comparison.pending:
            await writer.check(comparison, comparison.pending)

    async def _restore(self, clients: AccountClients, buckets: list[BucketComparison], has_change_begun: bool) -> str:
        """Write the pending keys, with a journal step for each bucket. Return the plan ID that ``fix undo`` takes.

        ``has_change_begun`` means that the command is inside ``session.change`` already, and so holds the locks.
        """
        # beginning a second change would remove the temporary keys
        if not has_change_begun:
            await self.stack.enter_async_context(self.session.change("", nodes=()))
        plan_id = token_hex(3)
        to_restore = [bucket for bucket in buckets if bucket.pending]
        for number, bucket in enumerate(to_restore, start=1):
            await self._restore_bucket(clients, bucket, f"{plan_id}-{number}")
        return plan_id

    async def _restore_bucket(self, clients: AccountClients, bucket: BucketComparison, step_id: str) -> None:
        """Write the pending keys of one bucket, as the journal step ``step_id``.

        A failure becomes the bucket's ``error`` and is not raised, so that the other buckets are still restored.
        """
        account, stream = bucket.saved.key
        title = f"Restore keys of {bucket.label} from {self.backup.folder.name}"
        record = self.session.journal.step(step_id, ACTION, title, account=account, stream=stream)
        try:
            async with self._writer(clients, bucket) as writer:
                await writer.restore(bucket, record)
        except (*FAILURES, OSError) as error:
            bucket.error = f"{error}. To continue, run the same command again"
        restored_count = sum(1 for key in bucket.keys if key.is_restored)
        record.write(FAILED if bucket.error else DONE, f"wrote {restored_count}")


def _saved_files(buckets: list[BucketComparison]) -> list[SavedFile]:
    """Return the files that the backup has for these buckets."""
    files: list[SavedFile] = []
    for bucket in buckets:
        files += bucket.saved.files
    return files


def _unfinished_restore_steps(entries: tuple[JournalEntry, ...]) -> list[str]:
    """Return the journal steps that began to restore keys, and then failed or were interrupted."""
    last_entries = last_entry_by_step(entries).values()
    restores = [entry for entry in last_entries if entry.action == ACTION]
    return [entry.step for entry in restores if entry.phase in {BEGAN, FAILED}]


def _matches_nothing(buckets: list[BucketComparison]) -> bool:
    """Tell whether all buckets were compared without an error, and none has a matching key, saved or live."""
    return not any(bucket.matched or bucket.keys or bucket.error for bucket in buckets)


def _has_work_left(buckets: list[BucketComparison]) -> bool:
    """Tell whether a restore has left keys unwritten, or a bucket needs another command."""
    has_unwritten_keys = any(bucket.pending for bucket in buckets)
    # the backup has no matching key in such a bucket, and its advice names a command that can help
    needs_other_command = any(bucket.advice and not bucket.matched for bucket in buckets)
    return has_unwritten_keys or needs_other_command


def _describe_alternative(bucket: BucketComparison, other_copy: SavedStream, *, is_newer: bool) -> str:
    """Name the advantage of another backup, if its copy of a bucket may have keys that the chosen backup lacks.

    A backup that ``is_newer`` than the chosen one must have later writes. An older one must precede the last deletion
    of a selected key, or else have messages that were lost since. Otherwise, return an empty string.
    """
    if is_newer:
        return "newer backup" if other_copy.last_seq > bucket.saved.last_seq else ""
    # `deleted_at` is a sequence number, not a time
    if other_copy.last_seq < bucket.deleted_at:
        return "backup from before an earlier deletion"
    if has_lost_messages_since(other_copy, bucket.saved):
        return "fuller backup"
    return ""


def _has_old_mirror(session: ChangeSession, stream: str) -> bool:
    """Tell whether a stream may have a mirror on a server before NATS 2.11.5.

    Such a mirror checks the expected revision of a key against its own content, and stalls if that differs.
    """
    cluster = session.cluster
    versions = [node.version.value for node in cluster.nodes if isinstance(node.version, Seen)]
    if not any(version in MIRROR_CHECKS_REVISIONS for version in versions):
        return False
    is_mirrored = any(other.config.mirror == stream for other in cluster.streams)
    have_all_reported = all(isinstance(node.jetstream, Seen) for node in cluster.nodes)
    return is_mirrored or not have_all_reported


def _command_with_same_access(session: ChangeSession, *arguments: str) -> str:
    """Return a doctor command that repeats this call's options for the cluster, journal, credentials and permits."""
    options_with_value = {"--journal", "--repair-creds"}
    options_to_keep = options_with_value | {"--temporary-keys", "--yes"}
    repeated_arguments = []
    for previous, argument in pairwise(("", *session.options.typed)):
        option, _, _ = argument.partition("=")
        if option in options_to_keep or previous in options_with_value:
            repeated_arguments.append(argument)
    return shell_line("symphony-doctor", *arguments, *session.request.options, *repeated_arguments)


async def undo(session: ChangeSession, entry: JournalEntry) -> str:
    """Undo one bucket's restore of keys, which the journal ``entry`` records, and return the result as text.

    Each key gets back the value that it had before. The session's change must have begun. If the login needs a
    temporary signing key that no option permits, the operator is asked. Raises ``RepairRefused`` without a login,
    and ``RepairFailed`` if a key cannot be reverted.
    """
    record = StepJournal(session.journal, entry)
    account = entry.parameters["account"]
    stream = entry.parameters["stream"]
    # read before `propose_keys` turns the option on in a terminal
    is_permitted_by_option = session.options.temporary_keys
    propose_keys(session)
    signing_key_lines = keys_lines(session, [account])
    session.dialogue.show(signing_key_lines)
    needs_confirmation = bool(signing_key_lines) and not is_permitted_by_option
    if needs_confirmation and not session.dialogue.agrees("Add it?"):
        raise RepairRefused("no credentials for its account. Use --repair-creds FILE")
    async with (
        session.keys.clients(session.cluster, LOGIN_LASTS) as clients,
        clients.client(Access(account, _SUBJECTS)) as client,
    ):
        try:
            # A mirror before NATS 2.11.5 can stall on a write that expects a revision of its key. With ``is_serial``,
            # each write expects the last sequence of the whole stream instead.
            writer = KeyWriter(client, Bucket(stream), is_serial=_has_old_mirror(session, stream))
            failures = await writer.undo(record)
        except (OSError, DecodeError) as error:
            raise RepairFailed(f"cannot read the former values: {error}") from None
    if failures:
        session.dialogue.show(
            [f"All keys of {stream} are as before, except:", *key_text.reason_lines(failures.items())]
        )
        raise RepairFailed(f"{len(failures)} of its keys could not be put back")
    result = f"the keys of {stream} are as before the restore"
    record.write(UNDONE, result)
    undo_file(record).unlink()  # it has the former values, which are all back in the bucket
    return result
