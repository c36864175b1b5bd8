"""``backup restore`` and ``backup restore-node``: verify, plan, ask, apply."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, nullcontext, suppress
from itertools import chain
from pathlib import Path

from msgspec.structs import replace

from symphony_doctor.changes.backup.digests import damaged_files
from symphony_doctor.changes.backup.identity import decrypt_identity
from symphony_doctor.changes.backup.keys.comparison import MISSING, BucketComparison
from symphony_doctor.changes.backup.restore import history as restore_history
from symphony_doctor.changes.backup.restore.clients import client_notes, read_imports
from symphony_doctor.changes.backup.restore.follower_plan import whole_plan
from symphony_doctor.changes.backup.restore.gaps import lacks_messages, with_other_copies
from symphony_doctor.changes.backup.restore.history import Recorder, RestoreHistory
from symphony_doctor.changes.backup.restore.nodes import (
    FileDecision,
    TargetFileState,
    plan_files,
    saved_node,
    write_files,
)
from symphony_doctor.changes.backup.restore.origins import Key
from symphony_doctor.changes.backup.restore.plan import (
    RECREATED,
    RestoreAction,
    RestorePlan,
    RestoreSelection,
    RestoreSituation,
    StreamDecision,
    backup_id,
    oldest_version,
    require_same_installation,
    select,
    with_pushed,
)
from symphony_doctor.changes.backup.restore.result import RestoreResult
from symphony_doctor.changes.backup.restore.run import LOGIN_LASTS, RestoreExecution, upload_size
from symphony_doctor.changes.backup.restore.side_effects import find_side_effects
from symphony_doctor.changes.backup.restore.text import document, plan_lines, result_lines, rewrite_command
from symphony_doctor.changes.backup.saved_gaps import find_gaps
from symphony_doctor.changes.jetstream.client import JetStreamClient
from symphony_doctor.changes.jetstream.errors import FAILURES, RequestFailed
from symphony_doctor.changes.jetstream.login import connect
from symphony_doctor.changes.jetstream.server_reports import ServerState, read_all_streams, read_state
from symphony_doctor.changes.nodes.shell import NodeShell
from symphony_doctor.changes.session.access import endpoints_of
from symphony_doctor.changes.session.dialogue import Dialogue
from symphony_doctor.changes.session.repair_access import system_user
from symphony_doctor.changes.session.session import ChangeSession, ClusterChanged, Declined
from symphony_doctor.common.errors import InputError, UsageError
from symphony_doctor.common.polling import poll
from symphony_doctor.formats.backup_manifest import WHOLE_NAME, BadBackupError, SavedAccount, SavedFile, SavedStream
from symphony_doctor.formats.nats.jwt import Jwt, JwtError, decode
from symphony_doctor.formats.printable import one_line
from symphony_doctor.model import timing
from symphony_doctor.model.action import Access, RepairRefused
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import confirmation, doctor_command, shell_line
from symphony_doctor.model.keys import has_seed, trusted_signers
from symphony_doctor.model.sizes import format_size
from symphony_doctor.model.words import plural
from symphony_doctor.output.reports.stream_progress import StreamWorkProgress
from symphony_doctor.output.terminal.output import write_json
from symphony_doctor.safety.stopping import deleted_accounts
from symphony_doctor.sources.backups import Backup, other_backups
from symphony_doctor.workflows.access_step import (
    accounts_needing_keys,
    get_system_account,
    keys_lines,
    offer,
    propose_keys,
    ssh_option,
)

_SLOW_VERIFICATION_BYTES = 2**30
_MAX_CLIENT_LINES = 9
_MAX_COMPARED_MESSAGES = 50_000
_MAX_COMPARED_BYTES = 32 * 2**20
READ_SUBJECTS = ("$JS.API.STREAM.INFO.*", "$JS.API.STREAM.MSG.GET.*")


def require_intact(backup: Backup, files: Iterable[SavedFile]) -> None:
    """Raise ``BadBackupError`` if one of the files differs from the manifest."""
    damaged = damaged_files(backup, files)
    if not damaged:
        return
    first_path, reason = next(iter(damaged.items()))
    hint = f" {doctor_command('backup verify')} lists all {len(damaged)} damaged files." if len(damaged) > 1 else ""
    raise BadBackupError(f"{backup.folder / first_path} is damaged: {reason}.{hint} Nothing was changed")


def select_or_offer(
    backup: Backup, selection: RestoreSelection, session: ChangeSession
) -> tuple[list[str], list[SavedStream]]:
    """Return the keys of the accounts and the saved streams that the ``selection`` names in a backup.

    Raises ``UsageError`` for a name that is unknown or ambiguous. If another backup in the same directory has what
    this one lacks, the error offers the command for that backup.
    """
    try:
        return select(backup.manifest, selection)
    except UsageError as error:
        for other in other_backups(backup):
            if _has_more_of_selection(other, backup, selection):
                command = rewrite_command(session.options.typed, backup, other.folder)
                raise UsageError(f"{error}. Another backup has it:\n  {command}") from None
        raise


def _has_more_of_selection(other: Backup, backup: Backup, selection: RestoreSelection) -> bool:
    """Tell whether ``other`` has all selected names, among them an account or a stream that ``backup`` lacks."""
    try:
        account_keys, streams = select(other.manifest, selection)
    except UsageError:
        return False
    saved_accounts = {account.id for account in backup.manifest.accounts}
    saved_streams = {stream.key for stream in backup.manifest.streams}
    has_further_accounts = any(key not in saved_accounts for key in account_keys)
    return has_further_accounts or any(stream.key not in saved_streams for stream in streams)


async def restore(backup: Backup, selection: RestoreSelection, session: ChangeSession) -> int:
    """Restore accounts and streams into a running cluster, and return the exit status.

    This function checks the preconditions: the selected files are intact, the cluster runs and has the backup's
    identity, and the doctor has the system account. ``_RestoreWorkflow`` then plans, asks and executes.
    """
    account_keys, streams = select_or_offer(backup, selection, session)
    selected_keys = set(account_keys)
    accounts = [account for account in backup.manifest.accounts if account.id in selected_keys]
    files = _files_of(accounts, streams)
    _announce_slow_verification(files, session.dialogue)
    _, cluster = await asyncio.gather(asyncio.to_thread(require_intact, backup, files), session.observe())
    jwts = {account.id: read_jwt(backup, account.jwt) for account in accounts if account.jwt}

    _require_running_node(cluster)
    require_same_installation(backup.manifest, cluster)
    propose_keys(session)
    try:
        next_step = f"Then restore up to {plural(len(streams), 'stream')} and their accounts from {backup.folder}."
        await get_system_account(session, next_step, [stream.account for stream in streams])
        await _prepare_cluster(session)
        situation = await read_situation(backup, jwts, session)
        return await _RestoreWorkflow(backup, situation, selection, session).run()
    except RepairRefused as error:
        raise InputError(str(error)) from None


def _require_running_node(cluster: Cluster) -> None:
    """Raise ``InputError`` if no node is up, because streams are restored through running servers."""
    if not any(node.is_up for node in cluster.nodes):
        raise InputError(
            f"no node is up. Start Symphony. On new hosts, run {doctor_command('backup restore-node')} first"
        )


async def _prepare_cluster(session: ChangeSession) -> None:
    """Wait for the meta group, and offer to remove the signing keys that an earlier command has left behind.

    After a wait or a removal, the cluster differs from the last observation, so it is observed again.
    """
    has_waited = await wait_for_meta_group(session)
    has_removed_keys = await session.offer_to_remove_left_keys()
    if has_removed_keys or has_waited:
        await session.observe()


def _files_of(accounts: Sequence[SavedAccount], streams: Sequence[SavedStream]) -> list[SavedFile]:
    """Return the backup's files that belong to these accounts and streams."""
    files = [account.jwt for account in accounts if account.jwt]
    for stream in streams:
        files.extend(stream.files)
    return files


def _announce_slow_verification(files: Sequence[SavedFile], dialogue: Dialogue) -> None:
    """Tell the operator that the files are being verified, if they are so large that this takes a while."""
    total_bytes = sum(file.size for file in files)
    if total_bytes > _SLOW_VERIFICATION_BYTES:
        dialogue.warn(f"Verifying {format_size(total_bytes)} of the backup")


def read_jwt(backup: Backup, file: SavedFile) -> Jwt:
    """Return a saved account JWT. Raises ``BadBackupError``."""
    try:
        return decode(backup.read(file), kind="account")
    except JwtError as error:
        raise BadBackupError(f"{backup.folder / file.path} is not a valid account JWT: {error}") from None


@asynccontextmanager
async def _system_client(session: ChangeSession) -> AsyncIterator[JetStreamClient]:
    """Connect to the cluster as a user of the system account."""
    endpoints = endpoints_of(session.cluster, session.access)
    user = await system_user(session.access, session.cluster)
    async with connect(endpoints, user, session.request.seconds) as system:
        yield system


async def wait_for_meta_group(session: ChangeSession) -> bool:
    """Wait until the meta group has a leader that knows every running node. Raises ``RequestFailed`` at a timeout.

    Return whether any waiting was needed, in which case an earlier observation of the cluster is out of date.
    """
    running_peers = [node.peer_name for node in session.cluster.nodes if node.is_up]
    async with _system_client(session) as system:
        async for attempt in poll(timing.ELECTION, 0.5):
            states = await asyncio.gather(*(read_state(system, name) for name in running_peers))
            if any(_leads_all(state, running_peers) for state in states):
                return attempt.count > 1
            if attempt.count == 1:
                session.dialogue.warn("Waiting for the meta group to form")
    raise RequestFailed(
        "the meta group has no leader that reaches every running node. Nothing was changed. "
        f"Run {doctor_command('run')} to find the cause"
    )


def _leads_all(state: ServerState | None, peer_names: Iterable[str]) -> bool:
    """Tell whether a server is the meta leader, and knows all the named peers. A standalone server counts as a leader.

    ``state`` is ``None`` if the server has not responded.
    """
    if state is None:
        return False
    is_leader = state.leader == state.name or not state.is_clustered
    return is_leader and {state.name, *state.peers}.issuperset(peer_names)


async def read_situation(backup: Backup, jwts: Mapping[str, Jwt], session: ChangeSession) -> RestoreSituation:
    """Read the evidence for a plan: the existing streams, earlier restores in the journal, and account imports.

    ``jwts`` are the saved JWTs of the selected accounts, by public key.
    """
    access = session.access
    cluster = session.cluster

    def login_refusal(account: str, future_cluster: Cluster) -> str:
        """Return why the doctor cannot log in to an account after the saved JWTs are pushed; empty if it can."""
        if access.can_log_in(account, future_cluster):
            return ""
        can_add_key = has_seed(trusted_signers(future_cluster), future_cluster)
        alternative = "--temporary-keys, or " if can_add_key else ""
        return f"No credentials for its account. Use {alternative}--repair-creds FILE"

    async with _system_client(session) as system:
        streams = await read_all_streams(system, [node.peer_name for node in cluster.nodes if node.is_up])
    history = RestoreHistory.read(session.journal.entries(), backup_id(backup.manifest))
    live_streams = {stream.key: stream for stream in streams}
    # whether each existing stream lacks saved messages; `None` if that is unknown
    lacks_data = {}
    for saved in backup.manifest.streams:
        if saved.key in live_streams:
            lacks_data[saved.key] = lacks_messages(backup, saved, live_streams[saved.key])
    situation = RestoreSituation(
        manifest=backup.manifest,
        jwts=jwts,
        cluster=cluster,
        streams=live_streams,
        history=history,
        deleted=frozenset(deleted_accounts(cluster)),
        refusal=login_refusal,
        lacks_data=lacks_data,
    )
    # the imports of accounts show which streams of other accounts their mirrors and sources follow
    async with _system_client(session) as system:
        origin_index = await read_imports(system, situation)
    version = oldest_version(cluster)
    side_effects = await asyncio.to_thread(find_side_effects, backup, live_streams, origin_index, version)
    return replace(situation, index=origin_index, side_effects=side_effects)


async def execute_restore(
    backup: Backup, plan: RestorePlan, history: RestoreHistory, recorder: Recorder, session: ChangeSession
) -> RestoreResult:
    """Connect to the cluster, execute a confirmed restore plan, and return its result. The caller holds the locks.

    ``history`` has the progress of earlier restores, and ``recorder`` writes that of this one to the journal.
    """
    sizes = [upload_size(step.saved) for step in plan.streams if step.action.changes]
    # the logins need the accounts whose JWTs the restore has yet to push
    future_cluster = with_pushed(session.cluster, plan.accounts)
    async with _system_client(session) as system, session.keys.clients(future_cluster, LOGIN_LASTS) as clients:
        execution = RestoreExecution(
            backup=backup,
            plan=plan,
            cluster=future_cluster,
            clients=clients,
            system=system,
            recorder=recorder,
            progress=StreamWorkProgress(len(sizes), sum(sizes), notify=session.dialogue.warn),
            history=history,
        )
        return await execution.execute()


async def _compare_keys(backup: Backup, plan: RestorePlan, session: ChangeSession) -> dict[Key, bool | None]:
    """Compare small buckets with the backup key by key, and return whether each lacks saved keys.

    Message counts cannot show such a loss, because a deletion looks like a new value. Only the buckets are compared
    that may have lost data, and that the plan leaves unchanged. The result is by account and stream name. A bucket
    that cannot be read gets no entry.
    """
    buckets = _buckets_to_compare(plan)
    accounts = _accounts_readable_before_confirmation(buckets, session)
    signing_key_lines = keys_lines(session, accounts)
    session.dialogue.show(signing_key_lines)

    lacks_keys: dict[Key, bool | None] = {}
    # the lines announce signing keys that the logins add to accounts. That is a change, so it needs the locks
    lock = session.locks.held() if signing_key_lines else nullcontext()
    async with lock, session.keys.clients(session.cluster, LOGIN_LASTS) as clients:
        for account in accounts:
            account_buckets = [saved for saved in buckets if saved.account == account]
            with suppress(*FAILURES):
                async with clients.client(Access(account, READ_SUBJECTS)) as client:
                    for saved in account_buckets:
                        keys = await BucketComparison(backup, saved).compare(client)
                        lacks_keys[saved.key] = any(key.state in MISSING for key in keys)
    return lacks_keys


def _buckets_to_compare(plan: RestorePlan) -> list[SavedStream]:
    """Return the small buckets that may have lost data since the backup, and that the plan leaves unchanged."""
    doubtful = [step.saved for step in plan.streams if step.may_lack_data and not step.action.changes]
    return [saved for saved in doubtful if _is_small_bucket(saved)]


def _accounts_readable_before_confirmation(streams: Sequence[SavedStream], session: ChangeSession) -> set[str]:
    """Return the accounts of these streams to which the doctor may log in before the operator has confirmed a plan.

    A login that needs a temporary signing key changes the cluster, so it is allowed only with ``--yes``, and never in
    a dry run.
    """
    accounts = {saved.account for saved in streams if session.access.can_log_in(saved.account, session.cluster)}
    may_add_signing_keys = session.options.yes and not session.options.dry_run
    if not may_add_signing_keys:
        accounts -= accounts_needing_keys(session, accounts)
    return accounts


def _is_small_bucket(saved: SavedStream) -> bool:
    """Tell whether a stream is a bucket that is small enough to compare key by key during planning."""
    return saved.is_bucket and saved.messages <= _MAX_COMPARED_MESSAGES and saved.bytes <= _MAX_COMPARED_BYTES


class _RestoreWorkflow:
    """One restore from the plan to the exit status. The operator's answers change its selection and its plan."""

    def __init__(
        self, backup: Backup, situation: RestoreSituation, selection: RestoreSelection, session: ChangeSession
    ) -> None:
        """Make a first plan for the ``selection`` of accounts and streams, from the evidence in ``situation``."""
        self._backup = backup
        self._situation = situation
        self._selection = selection
        self._session = session
        self._dialogue = session.dialogue
        self._recorder = Recorder(session.journal, backup_id(backup.manifest))
        """writes the progress of this restore to the journal"""
        self._plan = whole_plan(situation, selection)
        self._result: RestoreResult | None = None
        """``None`` until the plan was executed"""

    async def run(self) -> int:
        """Show the plan, get it confirmed, apply it, and return the exit status."""
        is_dry_run = self._session.options.dry_run
        # find the existing buckets that lack saved keys, and the streams that are incomplete in the backup (``gaps``)
        await self._find_missing_data()
        needs_bucket_confirmation = self._show_plan_and_ask()
        client_lines = await self._show_clients()
        self._show_signing_keys()

        if needs_bucket_confirmation:
            self._confirm_recreated_buckets()
        elif _has_surprises(self._plan) or self._situation.gaps:
            # ask again, even if the operator has agreed to a restore when the system account got its key
            self._session.ask_again()

        if not self._plan.changes:
            await self._finish_without_changes()
        elif not is_dry_run:
            await self._apply(client_lines)
        self._offer_missing_options()
        return self._report_outcome()

    def _confirm_recreated_buckets(self) -> None:
        """Ask whether to replace the buckets that Symphony has created on new nodes. Raises ``Declined`` if not.

        The operator types the word ``RECREATED``. That also confirms the plan, so no second question follows.
        """
        if not self._dialogue.agrees_to_loss("This replaces Symphony's new buckets", RECREATED):
            raise Declined("nothing was changed. To restore only the other streams, add --yes")
        self._session.confirm_next_plan()

    def _report_outcome(self) -> int:
        """Print the report for ``--json``. Return 0 if the restore is complete, or would be after a dry run; else 1."""
        report = document(self._backup, self._plan, self._result)
        if self._dialogue.is_json:
            write_json(report, self._dialogue.secrets)
        is_complete_dry_run = self._session.options.dry_run and self._plan.is_complete
        return 0 if report["complete"] or is_complete_dry_run else 1

    async def _find_missing_data(self) -> None:
        """Add to the situation which existing buckets lack saved keys, and which saved streams are incomplete."""
        lacks_keys = await _compare_keys(self._backup, self._plan, self._session)
        _, streams = select(self._backup.manifest, self._selection)
        gaps = find_gaps(self._backup, streams)
        self._situation = replace(self._situation, lacks_data={**self._situation.lacks_data, **lacks_keys}, gaps=gaps)

    def _show_plan_and_ask(self) -> bool:
        """Show the plan, and ask the operator to confirm each replacement of an existing stream by typing its name.

        If any is confirmed, the plan is made and shown again.

        Return whether the caller has yet to ask for the word ``RECREATED``. That is so if a person can answer, and
        the only streams in the way are the buckets that Symphony has created on new nodes. The plan is then shown as
        if they were confirmed, and that one word confirms it all.
        """
        self._update_plan()
        words_to_confirm = {
            step.confirm_with for step in self._plan.streams if step.action is RestoreAction.UNCONFIRMED
        }
        offered_arguments = self._arguments_for_replacement(words_to_confirm)

        can_ask = not self._session.options.dry_run and self._dialogue.can_ask
        needs_bucket_confirmation = can_ask and words_to_confirm == {RECREATED}
        if needs_bucket_confirmation:
            confirmed_words = frozenset({RECREATED})
        else:
            self._dialogue.show(plan_lines(self._backup, self._plan, offered_arguments))
            confirmed_words = ask_names(self._plan, self._dialogue) if can_ask else frozenset()
        if confirmed_words:
            self._selection = _with_confirmed(self._selection, confirmed_words)
            self._update_plan()
            self._dialogue.show(plan_lines(self._backup, self._plan, offered_arguments))
        return needs_bucket_confirmation

    def _arguments_for_replacement(self, words_to_confirm: set[str]) -> tuple[str, ...]:
        """Return the arguments on which the plan bases the command that it offers to replace existing streams.

        They are those that the operator typed. A replacement also affects the mirrors of a stream, which can be in
        other accounts. If a login to those accounts needs a signing key, ``--temporary-keys`` is added.
        """
        typed = self._session.options.typed
        if not words_to_confirm or self._session.options.temporary_keys:
            return typed
        offered_plan = whole_plan(self._situation, _with_confirmed(self._selection, words_to_confirm))
        mirror_accounts = (account for account, _ in offered_plan.mirrors)
        if accounts_needing_keys(self._session, mirror_accounts):
            return (*typed, "--temporary-keys")
        return typed

    def _update_plan(self) -> None:
        """Plan again for the current situation and selection, and add the better copies that other backups have."""
        plan = whole_plan(self._situation, self._selection)
        self._plan = with_other_copies(self._backup, plan, self._situation, self._selection)

    async def _show_clients(self) -> list[str]:
        """Show the clients that must restart after the restore. Add all lines to the plan's notes, and return them."""
        session = self._session
        async with _system_client(session) as system:
            restart_options = [*session.request.options, *ssh_option(session)]
            lines = await client_notes(system, self._situation, self._plan, restart_options)
        if len(lines) > _MAX_CLIENT_LINES and not session.options.dry_run:
            # the last two lines can be the advice to restart Symphony
            self._dialogue.show([*lines[:6], "  (--dry-run lists all)", *lines[-2:]])
        else:
            self._dialogue.show(lines)
        self._plan = replace(self._plan, notes=(*self._plan.notes, *lines))
        return lines

    def _show_signing_keys(self) -> None:
        """Show the signing keys that the restore adds to accounts, and the side effects of pushing JWTs."""
        pushed_jwts = {step.key: step.jwt for step in self._plan.accounts if step.action.changes and step.jwt}
        needing_login = {step.saved.account for step in self._plan.streams if step.action.changes}
        # `key_salt` marks a JWT that already lists a signing key of the doctor
        having_key = {account for account, jwt in pushed_jwts.items() if jwt.key_salt}
        self._dialogue.show(keys_lines(self._session, needing_login - having_key, pushed_jwts))

    async def _finish_without_changes(self) -> None:
        """Report that the plan changes nothing. If an interrupted run has left nothing to do, record it as done."""
        session = self._session
        plan = self._plan
        is_dry_run = session.options.dry_run
        # without the lock, the streams of a restore that still runs could be mistaken for finished ones
        lock = nullcontext() if is_dry_run else session.locks.held((), session.shells.values())
        async with lock:
            has_doubts = _has_surprises(plan) or any(step.may_lack_data for step in plan.streams)
            self._dialogue.show(["Nothing was restored." if has_doubts else "Nothing to restore."])
            completes_earlier_run = self._situation.history.unfinished and plan.is_complete
            if completes_earlier_run and not is_dry_run:
                self._recorder.write(restore_history.RESTORE, f"Restore the backup {self._backup.folder.name}")

    async def _apply(self, client_lines: Sequence[str]) -> None:
        """Ask for confirmation, lock the cluster, and execute the plan if it is still valid. Show the outcome.

        ``client_lines`` name the clients that must restart. They are repeated if anything was restored.
        """
        session = self._session
        try:
            async with session.change(nodes=()):
                await self._refresh_plan()
                history = self._situation.history
                self._result = await execute_restore(self._backup, self._plan, history, self._recorder, session)
            if self._result.restored:
                self._result.notes.extend(client_lines)
            self._dialogue.show(result_lines(self._backup, self._plan, self._result, session.options.typed))
        except asyncio.CancelledError:
            self._dialogue.notify(
                "A stream can be closed or missing now. Run the same command again to finish the restore."
            )
            raise
        except (Declined, ClusterChanged) as error:
            self._dialogue.notify(f"{error}.")

    async def _refresh_plan(self) -> None:
        """Read the cluster and plan again.

        Raises ``ClusterChanged`` if the new plan does more than the confirmed one.
        """
        earlier = self._situation
        current = await read_situation(self._backup, earlier.jwts, self._session)
        self._situation = replace(current, lacks_data=earlier.lacks_data, gaps=earlier.gaps)
        fresh_plan = whole_plan(self._situation, self._selection)
        _require_within_confirmed(self._plan, fresh_plan, self._dialogue)
        self._plan = replace(fresh_plan, other_copies=self._plan.other_copies)

    def _offer_missing_options(self) -> None:
        """Print a command that also restores the refused streams and replaces the stale mirrors, if there are any."""
        options = []
        if self._refused_streams_need_keys():
            options.append("--temporary-keys")
        options += [f"--yes-destructive={step.confirm_with}" for step in self._stale_mirrors()]
        if options:
            self._dialogue.notify(offer(self._session, options))

    def _refused_streams_need_keys(self) -> bool:
        """Tell whether a refused stream is in an account that needs ``--temporary-keys``, which was not given."""
        accounts = [step.saved.account for step in self._plan.streams if step.action is RestoreAction.REFUSE]
        return not self._session.options.temporary_keys and bool(accounts_needing_keys(self._session, accounts))

    def _stale_mirrors(self) -> list[StreamDecision]:
        """Return the mirrors of restored streams that were not replaced, because the operator has not confirmed that.

        No mirror is stale as long as the plan has not been applied.
        """
        if self._result is None:
            return []
        unconfirmed = [step for step in self._plan.streams if step.action is RestoreAction.UNCONFIRMED]
        return [step for step in unconfirmed if step.saved.key in self._plan.mirrors]


def _with_confirmed(selection: RestoreSelection, words: Iterable[str]) -> RestoreSelection:
    """Return the selection as if the operator had also passed these words to ``--yes-destructive``."""
    return replace(selection, confirmed=selection.confirmed.union(words))


def _has_surprises(plan: RestorePlan) -> bool:
    """Tell whether a plan is incomplete, names better copies in other backups, or replaces an account's JWT."""
    if not plan.is_complete or plan.other_copies:
        return True
    return any(step.action is RestoreAction.REPLACE for step in plan.accounts)


def _require_within_confirmed(confirmed: RestorePlan, fresh: RestorePlan, dialogue: Dialogue) -> None:
    """Raise ``ClusterChanged`` if a ``fresh`` plan changes an account or a stream that the ``confirmed`` one did not.

    The cluster can change while the operator reads a plan, and a restore must do no more than was confirmed. It may
    do less: a stream that is no longer restored only gets a warning.
    """
    _require_confirmed_accounts(confirmed, fresh)
    confirmed_actions = {step.saved.key: step.action for step in confirmed.streams}
    for step in fresh.streams:
        confirmed_action = confirmed_actions.get(step.saved.key, RestoreAction.KEEP)
        label = fresh.label(step.saved.key)
        is_confirmed_rebuild = step.saved.key in confirmed.mirrors and step.saved.key in fresh.mirrors
        if _exceeds_confirmed(step.action, confirmed_action, is_confirmed_rebuild=is_confirmed_rebuild):
            raise ClusterChanged(f"stream {label} was changed")
        if confirmed_action.changes and not step.action.changes:
            dialogue.warn(f"Stream {label} was changed since the plan, and stays as it is")


def _require_confirmed_accounts(confirmed: RestorePlan, fresh: RestorePlan) -> None:
    """Raise ``ClusterChanged`` if a ``fresh`` plan pushes an account JWT that the ``confirmed`` one did not."""
    confirmed_accounts = {step.key for step in confirmed.accounts if step.action.changes}
    for account in fresh.accounts:
        if account.action.changes and account.key not in confirmed_accounts:
            raise ClusterChanged(f"account {fresh.names.get(account.key, account.key)} has another JWT")


def _exceeds_confirmed(action: RestoreAction, confirmed: RestoreAction, *, is_confirmed_rebuild: bool) -> bool:
    """Tell whether an action changes a stream that was to stay, or replaces data whose loss was not confirmed.

    A mirror of a restored stream is rebuilt either way. Whether it is saved first (``REPLACE``) depends on its
    sequences at that moment, so for a confirmed rebuild this difference needs no new confirmation.
    """
    is_new_change = action.changes and not confirmed.changes
    is_new_replacement = action is RestoreAction.REPLACE and confirmed is not RestoreAction.REPLACE
    return is_new_change or (is_new_replacement and not is_confirmed_rebuild)


def ask_names(plan: RestorePlan, dialogue: Dialogue) -> frozenset[str]:
    """Ask the operator to type the name of each stream whose restore needs a confirmation.

    Return the names that were typed correctly. An empty answer skips all remaining streams.
    """
    unconfirmed = [step for step in plan.streams if step.action is RestoreAction.UNCONFIRMED]
    # several streams can share one word
    verbs = {step.confirm_with: "save and replace" if step.existing else "restore" for step in unconfirmed}
    confirmed = set()
    for word, verb in verbs.items():
        answer = dialogue.ask(f"Type {one_line(word)} to {verb} it, - to skip it, or nothing to skip all:  ")
        if not answer:
            break
        if answer == word:
            confirmed.add(word)
    return frozenset(confirmed)


async def restore_node(backup: Backup, secret: Callable[[], str], shell: NodeShell, session: ChangeSession) -> int:
    """Write a node's saved configuration to the directory of ``shell``, and return the exit status.

    Existing files with other content are replaced only if the operator confirms the node's name. ``secret`` returns the
    passphrase or the private key that decrypts the saved files.
    """
    manifest = backup.manifest
    options = session.options
    dialogue = session.dialogue
    session.journal.cluster = manifest.cluster
    identity_file = _require_identity(backup, shell.name, options.typed)
    node = saved_node(backup, shell.name)
    require_intact(backup, [identity_file, *_system_jwt_files(backup)])
    content_by_member = decrypt_identity(backup, secret())
    steps = await plan_files(backup, node, content_by_member, shell)
    old_file_suffix = f".before-restore-{time.strftime('%Y%m%dT%H%M%SZ', time.gmtime())}"
    dialogue.show(_file_lines(steps, shell, old_file_suffix))

    is_allowed = _may_write_files(steps, node.name, shell, session)
    is_up_to_date = _are_files_up_to_date(steps)
    is_applied = False
    if options.dry_run:
        dialogue.show(["This is a dry run. Nothing was changed."])
        has_succeeded = is_up_to_date or is_allowed
    else:
        if is_allowed and not is_up_to_date:
            is_applied = await _ask_and_write_files(backup, steps, old_file_suffix, shell, session)
        has_succeeded = is_applied or is_up_to_date
        if has_succeeded:
            dialogue.notify("\n".join(_next_step_lines(steps, shell, backup.folder)))
    report = {"backup": str(backup.folder), "node": node.name, "applied": is_applied}
    _report_files_as_json(report, steps, shell, dialogue)
    return 0 if has_succeeded else 1


def _are_files_up_to_date(steps: Iterable[FileDecision]) -> bool:
    """Tell whether the restore of a node has no file to write."""
    return not any(step.changes for step in steps)


def _may_write_files(steps: Sequence[FileDecision], node_name: str, shell: NodeShell, session: ChangeSession) -> bool:
    """Tell whether a node's saved files may be written: none replaces other content, or the operator confirms that.

    Without the confirmation, print the option that gives it.
    """
    replaces_files = any(step.state is TargetFileState.DIFFERENT for step in steps)
    if not replaces_files or _confirms_replacement(node_name, shell, session):
        return True
    session.dialogue.show([f"Nothing was changed. To replace the existing files, add {confirmation(node_name)}"])
    return False


def _report_files_as_json(
    report: Mapping[str, object], steps: Sequence[FileDecision], shell: NodeShell, dialogue: Dialogue
) -> None:
    """With ``--json``, print the ``report`` of a node's restore, followed by the list of its files."""
    files = [{"path": shell.path(step.path), "origin": step.origin, "existing": step.state.value} for step in steps]
    if dialogue.is_json:
        write_json({**report, "files": files}, dialogue.secrets)


def _system_jwt_files(backup: Backup) -> list[SavedFile]:
    """Return the backup's file with the JWT of the system account; an empty list if it has none."""
    manifest = backup.manifest
    return [account.jwt for account in manifest.accounts if account.id == manifest.system_account and account.jwt]


def _confirms_replacement(node_name: str, shell: NodeShell, session: ChangeSession) -> bool:
    """Tell whether the operator confirms replacing a node's files, by option or at a prompt. A dry run never asks."""
    if node_name in session.options.confirmed:
        return True
    if session.options.dry_run:
        return False
    return session.dialogue.agrees_to_loss(f"This replaces the configuration in {shell.directory}", node_name)


def _require_identity(backup: Backup, node_name: str, typed: Sequence[str]) -> SavedFile:
    """Return the backup's identity file: the encrypted archive with the configuration files of the nodes.

    Raises ``InputError`` if the backup has none, or if only another backup has the files of this node. The error
    then offers the command for that backup, which is built from the ``typed`` arguments of this call.
    """
    suitable = _find_backup_with_node(backup, node_name)
    problem = f"{backup.folder} lacks the identity of {node_name} (symphony.config, nats.config)"
    if suitable is not None and suitable is not backup:
        raise InputError(f"{problem}. Run:\n  {rewrite_command(typed, backup, suitable.folder)}")
    if backup.manifest.identity is None:
        raise InputError(f"{problem}. Use another copy")
    return backup.manifest.identity.file


def _find_backup_with_node(backup: Backup, node_name: str) -> Backup | None:
    """Return this backup if it has the files of a node, or else the newest one in its directory that has them."""
    for candidate in chain([backup], other_backups(backup)):
        manifest = candidate.manifest
        if manifest.identity and any(node.name == node_name and node.files for node in manifest.nodes):
            return candidate
    return None


async def _ask_and_write_files(
    backup: Backup, steps: Sequence[FileDecision], suffix: str, shell: NodeShell, session: ChangeSession
) -> bool:
    """If the operator agrees, write the files of a node and record that in the journal. Return whether it was done.

    A replaced file is kept, with ``suffix`` added to its name.
    """
    if not session.dialogue.agrees():
        return False
    has_directory = await shell.exists(shell.directory)
    nodes_to_lock = [shell] if has_directory else []
    async with session.change("", nodes=nodes_to_lock):
        await write_files(steps, shell, suffix)
        recorder = Recorder(session.journal, backup_id(backup.manifest))
        recorder.write(
            restore_history.NODE, f"Restore the configuration of {shell.name}", words=f"in {shell.directory}"
        )
    return True


def _file_lines(steps: Iterable[FileDecision], shell: NodeShell, old_file_suffix: str) -> Iterator[str]:
    """Yield the plan of ``restore-node``: a heading, and the action for each file."""
    templates = {
        TargetFileState.ABSENT: "Write {}",
        TargetFileState.SAME: "Keep {}: it is identical",
        TargetFileState.NEWER: "Keep {}: it is newer",
        TargetFileState.DIFFERENT: f"Replace {{}}, and keep a copy as *{old_file_suffix}",
    }
    on_host = f" on {shell.host}" if shell.host else ""
    yield f"Configuration of {shell.name} in {shell.directory}{on_host}"
    for step in steps:
        yield f"  {templates[step.state].format(step.path)}"


def _next_step_lines(steps: Iterable[FileDecision], shell: NodeShell, folder: Path) -> Iterator[str]:
    """Yield the instructions for the operator after ``restore-node`` has restored the backup in ``folder``."""
    yield f"The configuration of {one_line(shell.name)} is restored."
    yield "The files belong to the owner of the directory. That must be the user of the service."
    if outside := [step for step in steps if step.is_outside]:
        yield "These files were outside its directory. Check their paths, then copy them:"
        for step in outside:
            yield f"  {shell_line('cp', '-pi', '--', shell.path(step.path), step.origin)}"
    yield f"If any node still has its data, do not start this one: use {doctor_command('join')}."
    yield "If all nodes are new, start Symphony on each, then run on one of them:"
    # Offer the parent of a folder with a standard backup name, so that the streams come from the newest backup. The
    # configuration may have come from an older one.
    directory = folder.parent if WHOLE_NAME.fullmatch(folder.name) else folder
    yield f"  {shell_line('symphony-doctor', 'backup', 'restore', str(directory), '--temporary-keys')}"
