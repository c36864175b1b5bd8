"""``backup restore`` and ``backup restore-node``: verify, plan, ask, apply."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Callable, Iterable, Iterator
from contextlib import asynccontextmanager, nullcontext, suppress
from itertools import chain
from pathlib import Path

from msgspec.structs import replace

from symphony_doctor.backup.digests import damaged_files
from symphony_doctor.backup.identity import decrypt_identity
from symphony_doctor.backup.keys.comparison import MISSING, Comparison
from symphony_doctor.backup.restore import history as restore_history
from symphony_doctor.backup.restore.clients import client_notes, read_imports
from symphony_doctor.backup.restore.follower_plan import whole_plan
from symphony_doctor.backup.restore.gaps import lacks_messages, with_other_copies
from symphony_doctor.backup.restore.history import History, Recorder
from symphony_doctor.backup.restore.nodes import FileStep, State, plan_files, saved_node, write_files
from symphony_doctor.backup.restore.origins import Key
from symphony_doctor.backup.restore.plan import (
    RECREATED,
    Action,
    RestorePlan,
    Selection,
    Situation,
    backup_id,
    require_same_installation,
    select,
    with_pushed,
)
from symphony_doctor.backup.restore.run import LOGIN_LASTS, Restore, upload_size
from symphony_doctor.backup.restore.text import document, plan_lines, result_lines, retyped
from symphony_doctor.backup.saved_gaps import find_gaps
from symphony_doctor.changes.access import endpoints_of
from symphony_doctor.changes.dialogue import Dialogue
from symphony_doctor.changes.node_shell import NodeShell
from symphony_doctor.changes.repair_access import system_user
from symphony_doctor.changes.session import ChangeSession, Declined, Outdated
from symphony_doctor.console.output import write_json
from symphony_doctor.errors import InputError, UsageError
from symphony_doctor.formats.backup_manifest import WHOLE_NAME, BadBackupError, SavedFile, SavedStream
from symphony_doctor.formats.nats.jwt import Jwt, JwtError, decode
from symphony_doctor.formats.printable import one_line
from symphony_doctor.jetstream.client import JetStream
from symphony_doctor.jetstream.errors import FAILURES, RequestFailed
from symphony_doctor.jetstream.login import connect
from symphony_doctor.jetstream.server_reports import read_all_streams, read_state
from symphony_doctor.model import timing
from symphony_doctor.model.action import Access, RepairRefused
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import confirmation, doctor_command, shell_line
from symphony_doctor.model.keys import has_seed, trusted_signers
from symphony_doctor.model.sizes import size_words
from symphony_doctor.model.words import plural
from symphony_doctor.polling import poll
from symphony_doctor.reports.stream_progress import Progress
from symphony_doctor.safety.stopping import deleted_accounts
from symphony_doctor.sources.backups import Backup, other_backups
from symphony_doctor.workflows.access_step import (
    get_system_account,
    keys_lines,
    needing_keys,
    offer,
    propose_keys,
    ssh_option,
)

_KEYS = 50_000
_BYTES = 32 * 2**20
_READING = ("$JS.API.STREAM.INFO.*", "$JS.API.STREAM.MSG.GET.*")


def require_intact(backup: Backup, files: Iterable[SavedFile]) -> None:
    """Raise ``BadBackupError`` if one of the files differs from the manifest."""
    if damaged := damaged_files(backup, files):
        path, why = next(iter(damaged.items()))
        more = f" {doctor_command('backup verify')} lists all {len(damaged)} damaged files." if len(damaged) > 1 else ""
        raise BadBackupError(f"{backup.folder / path} is damaged: {why}.{more} Nothing was changed")


def select_or_offer(
    backup: Backup, selection: Selection, session: ChangeSession
) -> tuple[list[str], list[SavedStream]]:
    """Return the selected accounts and streams. Raises ``UsageError``, with a command if another backup has them."""
    try:
        return select(backup.manifest, selection)
    except UsageError as error:
        own = {*(each.id for each in backup.manifest.accounts), *(each.key for each in backup.manifest.streams)}
        for other in other_backups(backup):
            try:
                keys, streams = select(other.manifest, selection)
            except UsageError:
                continue
            if not own >= {*keys, *(each.key for each in streams)}:
                command = retyped(session.options.typed, backup, other.folder)
                raise UsageError(f"{error}. Another backup has it:\n  {command}") from None
        raise


async def restore(backup: Backup, selection: Selection, session: ChangeSession) -> int:
    """Restore accounts and streams into a running cluster, and return the exit status."""
    keys, streams = select_or_offer(backup, selection, session)
    accounts = [each for each in backup.manifest.accounts if each.id in set(keys) and each.jwt is not None]
    files = [*(each.jwt for each in accounts if each.jwt), *(file for each in streams for file in each.files)]
    if (size := sum(each.size for each in files)) > 2**30:
        session.dialogue.warn(f"Verifying {size_words(size)} of the backup")
    _, cluster = await asyncio.gather(asyncio.to_thread(require_intact, backup, files), session.observe())
    jwts = {each.id: read_jwt(backup, each.jwt) for each in accounts if each.jwt}
    if not any(node.is_up for node in cluster.nodes):
        raise InputError(
            f"no node is up. Start Symphony. On new hosts, run {doctor_command('backup restore-node')} first"
        )
    require_same_installation(backup.manifest, cluster)
    propose_keys(session)
    try:
        then = f"Then restore up to {plural(len(streams), 'stream')} and their accounts from {backup.folder}."
        await get_system_account(session, then, [each.account for each in streams])
        has_waited = await _wait_until_formed(session)
        if await session.remove_left_keys() or has_waited:
            await session.observe()
        return await _restore(backup, jwts, selection, session)
    except RepairRefused as error:
        raise InputError(str(error)) from None


def read_jwt(backup: Backup, file: SavedFile) -> Jwt:
    """Return a saved account JWT. Raises ``BadBackupError``."""
    try:
        return decode(backup.read(file), kind="account")
    except JwtError as error:
        raise BadBackupError(f"{backup.folder / file.path} is not a valid account JWT: {error}") from None


@asynccontextmanager
async def _system(session: ChangeSession) -> AsyncIterator[JetStream]:
    access = session.access
    cluster = session.cluster
    async with connect(
        endpoints_of(cluster, access), await system_user(access, cluster), session.request.seconds
    ) as system:
        yield system


async def _wait_until_formed(session: ChangeSession) -> bool:
    """Wait until the meta leader knows every node that is up; tell whether that took time. Raises ``RequestFailed``."""
    names = [node.peer_name for node in session.cluster.nodes if node.is_up]
    async with _system(session) as system:
        async for attempt in poll(timing.ELECTION, 0.5):
            states = [each for each in await asyncio.gather(*(read_state(system, name) for name in names)) if each]
            reached = ({each.name, *each.peers} for each in states if each.leader == each.name or not each.is_clustered)
            if any(each >= set(names) for each in reached):
                return attempt.count > 1
            if attempt.count == 1:
                session.dialogue.warn("Waiting for the meta group to form")
    raise RequestFailed(
        "the meta group has no leader that reaches every running node. Nothing was changed. "
        f"Run {doctor_command('run')} to find the cause"
    )


async def _situation(backup: Backup, jwts: dict[str, Jwt], session: ChangeSession) -> Situation:
    access = session.access
    cluster = session.cluster

    def obstacle(account: str, future: Cluster) -> str:
        if access.can(account, future):
            return ""
        keys = "--temporary-keys, or " if has_seed(trusted_signers(future), future) else ""
        return f"No credentials for its account. Use {keys}--repair-creds FILE"

    async with _system(session) as system:
        streams = await read_all_streams(system, [node.peer_name for node in cluster.nodes if node.is_up])
    history = History.read(session.journal.entries(), backup_id(backup.manifest))
    live = {each.key: each for each in streams}
    deleted = frozenset(deleted_accounts(cluster))
    lacks = {it.key: lacks_messages(backup, it, live[it.key]) for it in backup.manifest.streams if it.key in live}
    situation = Situation(backup.manifest, jwts, cluster, live, history, deleted, obstacle, lacks)
    async with _system(session) as system:
        return replace(situation, index=await read_imports(system, situation))


async def _compare_keys(backup: Backup, plan: RestorePlan, session: ChangeSession) -> dict[Key, bool | None]:
    """Tell which small buckets in doubt lack saved keys. In the counts, a deletion looks like a new value."""
    found: dict[Key, bool | None] = {}
    unsure = (each.saved for each in plan.streams if each.may_lack and not each.action.changes)
    small = [each for each in unsure if each.is_bucket and each.messages <= _KEYS and each.bytes <= _BYTES]
    accounts = {each.account for each in small if session.access.can(each.account, session.cluster)}
    # a temporary key is not confirmed yet
    accounts -= set() if session.options.yes and not session.options.dry_run else needing_keys(session, accounts)
    session.dialogue.show(pushes := keys_lines(session, accounts))
    async with (
        session.locks.held() if pushes else nullcontext(),
        session.keys.clients(session.cluster, LOGIN_LASTS) as every,
    ):
        for account in accounts:
            with suppress(*FAILURES):
                async with every.client(Access(account, _READING)) as client:
                    for saved in (each for each in small if each.account == account):
                        keys = await Comparison(backup, saved).compare(client)
                        found[saved.key] = any(each.state in MISSING for each in keys)
    return found


def _show_and_ask(
    backup: Backup, situation: Situation, selection: Selection, session: ChangeSession
) -> tuple[RestorePlan, Selection, bool]:
    """Show the plan, and ask for existing streams. Also tell whether one word has yet to confirm them all."""
    dialogue = session.dialogue
    typed = session.options.typed
    plan = with_other_copies(backup, whole_plan(situation, selection), situation, selection)
    skipped = {each.word for each in plan.streams if each.action is Action.UNCONFIRMED}
    if skipped and not session.options.temporary_keys:
        # the offered replacement must reach the mirrors in other accounts
        offered = whole_plan(situation, replace(selection, confirmed=selection.confirmed | skipped))
        typed += ("--temporary-keys",) if needing_keys(session, (key[0] for key in offered.mirrors)) else ()
    can_ask = not session.options.dry_run and dialogue.can_ask
    # after the loss of all nodes, one word confirms the whole plan
    is_one = can_ask and skipped == {RECREATED}
    dialogue.show(() if is_one else plan_lines(backup, plan, typed))
    if can_ask and (words := {RECREATED} if is_one else _ask_names(plan, dialogue)):
        selection = replace(selection, confirmed=selection.confirmed | words)
        plan = with_other_copies(backup, whole_plan(situation, selection), situation, selection)
        dialogue.show(plan_lines(backup, plan, typed))
    return plan, selection, is_one


async def _restore(backup: Backup, jwts: dict[str, Jwt], selection: Selection, session: ChangeSession) -> int:  # noqa: PLR0915
    dialogue = session.dialogue
    is_dry = session.options.dry_run
    result = None
    situation = await _situation(backup, jwts, session)
    recorder = Recorder(session.journal, backup_id(backup.manifest))
    compared = await _compare_keys(backup, whole_plan(situation, selection), session)
    gaps = find_gaps(backup, select(backup.manifest, selection)[1])
    situation = replace(situation, lacks={**situation.lacks, **compared}, gaps=gaps)
    plan, selection, is_one = _show_and_ask(backup, situation, selection, session)
    async with _system(session) as system:
        readers = await client_notes(system, situation, plan, [*session.request.options, *ssh_option(session)])
    dialogue.show([*readers[:6], "  (--dry-run lists all)", *readers[-2:]] if readers[9:] and not is_dry else readers)
    plan = replace(plan, notes=(*plan.notes, *readers))
    pushed = {each.key: each.jwt for each in plan.accounts if each.action.changes and each.jwt}
    used = {each.saved.account for each in plan.streams if each.action.changes}
    dialogue.show(keys_lines(session, used - {key for key, jwt in pushed.items() if jwt.key_salt}, pushed))
    if is_one and not dialogue.agrees_to_loss("This replaces Symphony's new buckets", RECREATED):
        raise Declined("nothing was changed. To restore only the other streams, add --yes")
    is_plain = plan.is_complete and not plan.others and all(each.action is not Action.REPLACE for each in plan.accounts)
    session.is_confirmed = is_one or (session.is_confirmed and is_plain and not gaps)
    if not plan.changes:
        # the streams can be those of a restore that still runs
        async with nullcontext() if is_dry else session.locks.held((), session.shells.values()):
            is_sure = is_plain and not any(each.may_lack for each in plan.streams)
            dialogue.show(["Nothing to restore." if is_sure else "Nothing was restored."])
            if situation.history.unfinished and plan.is_complete and not is_dry:
                recorder.write(restore_history.RESTORE, f"Restore the backup {backup.folder.name}")
    elif not is_dry:
        try:
            async with session.change(nodes=()):
                situation = replace(await _situation(backup, jwts, session), lacks=situation.lacks, gaps=gaps)
                plan = _confirmed_part(plan, whole_plan(situation, selection), dialogue)
                sizes = [upload_size(each.saved) for each in plan.streams if each.action.changes]
                progress = Progress(len(sizes), sum(sizes), tell=dialogue.warn)
                future = with_pushed(session.cluster, plan.accounts)
                async with _system(session) as system, session.keys.clients(future, LOGIN_LASTS) as clients:
                    run = Restore(backup, plan, future, clients, system, recorder, progress, situation.history)
                    result = await run.carry_out()
            result.notes += readers if result.restored else ()
            dialogue.show(result_lines(backup, plan, result, session.options.typed))
        except asyncio.CancelledError:
            dialogue.tell("A stream can be closed or missing now. Run the same command again to finish the restore.")
            raise
        except (Declined, Outdated) as error:
            dialogue.tell(f"{error}.")
    refused = (each.saved.account for each in plan.streams if each.action is Action.REFUSE)
    more = ["--temporary-keys"] if not session.options.temporary_keys and needing_keys(session, refused) else []
    stale = (it for it in plan.streams if it.action is Action.UNCONFIRMED and it.saved.key in plan.mirrors)
    if more := more + [f"--yes-destructive={each.word}" for each in stale if result]:
        dialogue.tell(offer(session, more))
    content = document(backup, plan, result)
    if dialogue.is_json:
        write_json(content, dialogue.secrets)
    return 0 if content["complete"] or (is_dry and plan.is_complete) else 1


def _confirmed_part(confirmed: RestorePlan, fresh: RestorePlan, dialogue: Dialogue) -> RestorePlan:
    """Return a new plan if it does no more than the confirmed one, and name what it leaves out. Raises ``Outdated``."""
    pushed = {each.key for each in confirmed.accounts if each.action.changes}
    for account in fresh.accounts:
        if account.action.changes and account.key not in pushed:
            raise Outdated(f"account {fresh.names.get(account.key, account.key)} has another JWT")
    before = {each.saved.key: each.action for each in confirmed.streams}
    for step in fresh.streams:
        was = before.get(step.saved.key, Action.KEEP)
        label = fresh.label(step.saved.key)
        if step.action is not was and (step.action is Action.REPLACE or (step.action.changes and not was.changes)):
            raise Outdated(f"stream {label} was changed")
        if was.changes and not step.action.changes:
            dialogue.warn(f"Stream {label} was changed since the plan, and stays as it is")
    return replace(fresh, others=confirmed.others)


def _ask_names(plan: RestorePlan, dialogue: Dialogue) -> frozenset[str]:
    """Ask for the name of each existing stream, until an answer is empty. Return the confirmed names."""
    confirmed = set()
    for word in dict.fromkeys(each.word for each in plan.streams if each.action is Action.UNCONFIRMED):
        answer = dialogue.ask(f"Type {one_line(word)} to save and replace it, - to skip it, or nothing to skip all:  ")
        if not answer:
            break
        if answer == word:
            confirmed.add(word)
    return frozenset(confirmed)


async def restore_node(backup: Backup, secret: Callable[[], str], shell: NodeShell, session: ChangeSession) -> int:
    """Write the configuration of the node of a shell to its directory, and return the exit status."""
    manifest = backup.manifest
    options = session.options
    dialogue = session.dialogue
    session.journal.cluster = manifest.cluster
    every = (each for each in chain([backup], other_backups(backup)) if each.manifest.identity)
    best = next((each for each in every for it in each.manifest.nodes if it.name == shell.name and it.files), backup)
    if best is not backup or manifest.identity is None:
        way = f"Run:\n  {retyped(options.typed, backup, best.folder)}" if best is not backup else "Use another copy"
        raise InputError(f"{backup.folder} lacks the identity of {shell.name} (symphony.config, nats.config). {way}")
    node = saved_node(backup, shell.name)
    system = (each.jwt for each in manifest.accounts if each.id == manifest.system_account and each.jwt)
    require_intact(backup, [manifest.identity.file, *system])
    steps = await plan_files(backup, node, decrypt_identity(backup, secret()), shell)
    suffix = f".before-restore-{time.strftime('%Y%m%dT%H%M%SZ', time.gmtime())}"
    dialogue.show(_file_lines(steps, shell, suffix))
    is_allowed = node.name in options.confirmed or all(each.state is not State.DIFFERENT for each in steps)
    if not is_allowed and not options.dry_run:
        is_allowed = dialogue.agrees_to_loss(f"This replaces the configuration in {shell.directory}", node.name)
    is_applied = False
    is_needed = any(each.changes for each in steps)
    if not is_allowed:
        dialogue.show([f"Nothing was changed. To replace the existing files, add {confirmation(node.name)}"])
    elif is_needed and not options.dry_run and dialogue.agrees():
        async with session.change("", nodes=[shell] if await shell.exists(shell.directory) else []):
            await write_files(steps, shell, suffix)
            Recorder(session.journal, backup_id(manifest)).write(
                restore_history.NODE, f"Restore the configuration of {node.name}", words=f"in {shell.directory}"
            )
        is_applied = True
    if options.dry_run:
        dialogue.show(["This is a dry run. Nothing was changed."])
    elif is_applied or not is_needed:
        dialogue.show(_next_lines(steps, shell, backup.folder))
    files = [{"path": shell.path(each.path), "origin": each.origin, "existing": each.state.value} for each in steps]
    if dialogue.is_json:
        write_json(
            {"backup": str(backup.folder), "node": node.name, "applied": is_applied, "files": files}, dialogue.secrets
        )
    return 0 if is_applied or not is_needed or (options.dry_run and is_allowed) else 1


def _file_lines(steps: Iterable[FileStep], shell: NodeShell, suffix: str) -> Iterator[str]:
    words = {
        State.ABSENT: "Write {}",
        State.SAME: "Keep {}: it is identical",
        State.NEWER: "Keep {}: it is newer",
        State.DIFFERENT: f"Replace {{}}, and keep a copy as *{suffix}",
    }
    yield f"Configuration of {shell.name} in {shell.directory}" + (f" on {shell.host}" if shell.host else "")
    yield from (f"  {words[each.state].format(each.path)}" for each in steps)


def _next_lines(steps: Iterable[FileStep], shell: NodeShell, folder: Path) -> Iterator[str]:
    yield f"The configuration of {shell.name} is restored."
    yield "The files belong to the owner of the directory. That must be the user of the service."
    if outside := [each for each in steps if each.is_outside]:
        yield "These files were outside its directory. Check their paths, then copy them:"
        yield from (f"  {shell_line('cp', '-pi', '--', shell.path(each.path), each.origin)}" for each in outside)
    yield f"If any node still has its data, do not start this one: use {doctor_command('join')}."
    yield "If all nodes are new, start Symphony on each, then run on one of them:"
    # the newest backup can be another one than that with the identity
    directory = folder.parent if WHOLE_NAME.fullmatch(folder.name) else folder
    yield f"  {shell_line('symphony-doctor', 'backup', 'restore', str(directory), '--temporary-keys')}"
