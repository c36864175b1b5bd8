"""``backup restore`` and ``backup restore-node``: verify, plan, ask, apply."""

from __future__ import annotations

import asyncio
import json
import os
import sys
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.backup import restore_history
from symphony_doctor.backup.digests import damaged_files
from symphony_doctor.backup.identity import decrypt_identity
from symphony_doctor.backup.restore_history import History, Recorder
from symphony_doctor.backup.restore_nodes import FileStep, State, plan_files, saved_node, write_files
from symphony_doctor.backup.restore_plan import (
    Action,
    RestorePlan,
    Selection,
    Situation,
    backup_id,
    make_plan,
    require_same_installation,
    select,
    with_pushed,
)
from symphony_doctor.backup.restore_run import LOGIN_LASTS, Restore, Result
from symphony_doctor.backup.restore_text import document, plan_lines, result_lines
from symphony_doctor.changes.access import RepairAccess, endpoints_of
from symphony_doctor.changes.journal import Journal
from symphony_doctor.changes.lock import locked
from symphony_doctor.changes.node_shell import NodeShell
from symphony_doctor.changes.repair_access import repair_access_of, system_user
from symphony_doctor.changes.repair_options import RepairOptions
from symphony_doctor.changes.temporary_keys import TemporaryKeys
from symphony_doctor.console.prompts import ask, confirm, confirm_by_name
from symphony_doctor.errors import InputError
from symphony_doctor.formats.backup_manifest import WHOLE_NAME, BadBackupError, SavedFile
from symphony_doctor.formats.nats.jwt import Jwt, JwtError, decode
from symphony_doctor.formats.printable import one_line
from symphony_doctor.jetstream.login import connect
from symphony_doctor.jetstream.servers import RequestFailed, read_all_streams, read_state
from symphony_doctor.model.action import RepairRefused
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import confirmation, shell_line
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.keys import has_seed, trusted_signers
from symphony_doctor.model.sizes import size_words
from symphony_doctor.model.words import plural
from symphony_doctor.secrets.redaction import Secrets
from symphony_doctor.sources.backups import Backup, whole_backups
from symphony_doctor.sources.request import Request
from symphony_doctor.workflows.fix import cluster_title, print_message
from symphony_doctor.workflows.gather import observe

_FORMING: Final = 30.0
"""Seconds in which new nodes elect a leader and find each other."""

_REPORT_EVERY: Final = 5.0
_ESTIMATE_FROM: Final = 0.02
_NOT_A_TERMINAL: Final = "Not a terminal, so nothing was changed; use --yes to apply the plan"


class Dialogue(Struct, frozen=True):
    """The output of a command. With ``is_json``, all text goes to ``err``, and one document to ``out``."""

    known: Secrets
    out: Callable[[str], None]
    err: Callable[[str], None]
    is_json: bool

    def show(self, lines: Iterable[str]) -> None:
        """Print lines of the plan or of the result."""
        # names from the backup must not start a line of their own
        text = "\n".join(" " * (len(each) - len(each.lstrip(" "))) + one_line(each.lstrip(" ")) for each in lines)
        print_message(text, self.known, self.err if self.is_json else self.out)

    def tell(self, text: str) -> None:
        """Print progress or a warning."""
        print_message(one_line(text), self.known, self.err)

    def finish(self, content: dict[str, Any]) -> None:
        """Print the document, if one was asked for."""
        if self.is_json:
            self.out(self.known.clean(json.dumps(content, indent=2))[0])

    def agrees(self, options: RepairOptions) -> bool:
        """Tell whether the plan may be applied."""
        if not options.yes and not sys.stdin.isatty():
            self.tell(_NOT_A_TERMINAL)
            return False
        return options.yes or confirm("Apply this plan?")


def require_intact(backup: Backup, files: Iterable[SavedFile]) -> None:
    """Raise ``BadBackupError`` if one of the files differs from the manifest."""
    if damaged := damaged_files(backup, files):
        path, why = next(iter(damaged.items()))
        more = f" `symphony-doctor backup verify` lists all {len(damaged)} damaged files." if len(damaged) > 1 else ""
        raise BadBackupError(f"{backup.folder / path} is damaged: {why}.{more} Nothing was changed")


async def restore(
    backup: Backup, selection: Selection, request: Request, options: RepairOptions, journal: Journal, dialogue: Dialogue
) -> int:
    """Restore accounts and streams into a running cluster, and return the exit status."""
    keys, streams = select(backup.manifest, selection)
    accounts = [each for each in backup.manifest.accounts if each.id in set(keys) and each.jwt is not None]
    files = [*(each.jwt for each in accounts if each.jwt), *(file for each in streams for file in each.files)]
    if (size := sum(each.size for each in files)) > 2**30:
        dialogue.tell(f"Verifying {size_words(size)} of the backup")
    _, cluster = await asyncio.gather(
        asyncio.to_thread(require_intact, backup, files), observe(request, dialogue.known)
    )
    jwts = {each.id: _read_jwt(backup, each.jwt) for each in accounts if each.jwt}
    if not any(node.is_up for node in cluster.nodes):
        raise InputError("no node is up. Start Symphony. On new hosts, run `symphony-doctor backup restore-node` first")
    require_same_installation(backup.manifest, cluster)
    try:
        cluster = await _formed(cluster, request, options, dialogue)
        access = repair_access_of(request, options, cluster)
        if options.dry_run:
            return await _restore(backup, jwts, selection, cluster, access, request.seconds, options, journal, dialogue)
        journal.prepare()
        # the nodes' directories keep another doctor from restarting them meanwhile
        with locked([journal.directory, *(each for each in access.directories.values() if os.access(each, os.W_OK))]):
            return await _restore(backup, jwts, selection, cluster, access, request.seconds, options, journal, dialogue)
    except RepairRefused as error:
        raise InputError(str(error)) from None


def _read_jwt(backup: Backup, file: SavedFile) -> Jwt:
    try:
        return decode(backup.read(file), kind="account")
    except JwtError as error:
        raise BadBackupError(f"{backup.folder / file.path} is not a valid account JWT: {error}") from None


async def _formed(cluster: Cluster, request: Request, options: RepairOptions, dialogue: Dialogue) -> Cluster:
    """Return the cluster when its meta leader knows every node that is up. Raises ``RequestFailed``."""
    access, until = repair_access_of(request, options, cluster), time.monotonic() + _FORMING
    names, has_waited = [node.peer_name for node in cluster.nodes if node.is_up], False
    async with connect(endpoints_of(cluster, access), await system_user(access, cluster), request.seconds) as system:
        while True:
            states = [each for each in await asyncio.gather(*(read_state(system, name) for name in names)) if each]
            reached = ({each.name, *each.peers} for each in states if each.leader == each.name or not each.is_clustered)
            if any(each >= set(names) for each in reached):
                return await observe(request, dialogue.known) if has_waited else cluster
            if time.monotonic() > until:
                raise RequestFailed(
                    "the meta group has no leader that reaches every running node. Nothing was changed. "
                    "Run `symphony-doctor` to find the cause"
                )
            if not has_waited:
                dialogue.tell("Waiting for the meta group to form")
            has_waited = True
            await asyncio.sleep(0.5)


async def _restore(
    backup: Backup,
    jwts: dict[str, Jwt],
    selection: Selection,
    cluster: Cluster,
    access: RepairAccess,
    seconds: float,
    options: RepairOptions,
    journal: Journal,
    dialogue: Dialogue,
) -> int:
    def obstacle(account: str, future: Cluster) -> str:
        if access.can(account, future):
            return ""
        keys = "--temporary-keys, or " if has_seed(trusted_signers(future), future) else ""
        return f"No credentials for its account. Use {keys}--repair-creds FILE"

    endpoints, name = endpoints_of(cluster, access), backup_id(backup.manifest)
    async with connect(endpoints, await system_user(access, cluster), seconds) as system:
        streams = await read_all_streams(system, [node.peer_name for node in cluster.nodes if node.is_up])
    history, deleted = History.read(journal.entries(), name), frozenset(_deleted_accounts(cluster))
    situation = Situation(
        backup.manifest, jwts, cluster, {each.key: each for each in streams}, history, deleted, obstacle
    )
    plan = make_plan(situation, selection)
    dialogue.show(plan_lines(backup, plan))
    if not options.dry_run and not options.yes and sys.stdin.isatty() and (words := _ask_names(plan)):
        plan = make_plan(situation, replace(selection, confirmed=selection.confirmed | words))
        dialogue.show(plan_lines(backup, plan))
    result: Result | None = None
    keys = TemporaryKeys(access, journal, dialogue.tell, seconds, cluster_title(cluster))
    if not options.dry_run and keys.left(cluster):
        await keys.remove_left(cluster, endpoints)
    if not plan.changes:
        dialogue.show(["Nothing to restore." if plan.is_complete else "Nothing was restored."])
        if history.unfinished and plan.is_complete and not options.dry_run:
            Recorder(journal, name, keys.name).write(
                restore_history.RESTORE, f"Restore the backup {backup.folder.name}"
            )
    elif not options.dry_run and dialogue.agrees(options):
        future = with_pushed(cluster, plan.accounts)
        # a new connection: the first one may not have outlasted the questions
        async with (
            connect(endpoints, await system_user(access, cluster), seconds) as system,
            keys.clients(future, endpoints, LOGIN_LASTS) as clients,
        ):
            recorder, progress = Recorder(journal, name, keys.name), _Progress(plan, dialogue.tell)
            run = Restore(backup, plan, future, clients, system, recorder, progress.advance, set(history.begun))
            result = await run.carry_out()
        dialogue.show(result_lines(plan, result))
    content = document(backup, plan, result)
    dialogue.finish(content)
    return 0 if content["complete"] or (options.dry_run and plan.is_complete) else 1


def _deleted_accounts(cluster: Cluster) -> Iterator[str]:
    for node in cluster.nodes:
        if isinstance(node.store, Seen):
            yield from (each.subject for each in node.store.value.deleted_accounts)
        if isinstance(node.server, Seen):
            yield from (each.subject for each in node.server.value.deleted_accounts or ())


def _ask_names(plan: RestorePlan) -> frozenset[str]:
    """Ask for the name of each existing stream, until an answer is empty. Return the confirmed names."""
    confirmed = set()
    for word in dict.fromkeys(each.word for each in plan.streams if each.action is Action.UNCONFIRMED):
        answer = ask(f"Type {one_line(word)} to save and replace it, - to skip it, or nothing to skip all:  ")
        if not answer:
            break
        if answer == word:
            confirmed.add(word)
    return frozenset(confirmed)


class _Progress:
    """Counts of a restore, reported every few seconds with an estimate."""

    def __init__(self, plan: RestorePlan, tell: Callable[[str], None]) -> None:
        wanted = [each.saved for each in plan.streams if each.action.changes]
        self._all = max(1, sum(each.archive.size for each in wanted if each.archive)), len(wanted)
        self._tell = tell
        self._bytes = self._streams = 0
        self._began = self._told = time.monotonic()

    def advance(self, size: int, streams: int) -> None:
        """Count bytes that were sent, and streams that were opened."""
        self._bytes, self._streams, now = self._bytes + size, self._streams + streams, time.monotonic()
        if now - self._told < _REPORT_EVERY:
            return
        self._told, (total, count) = now, self._all
        # opening a stream takes about as long as sending a megabyte
        share = (min(self._bytes, total) + self._streams * 2**20) / (total + count * 2**20)
        left = f"; about {(now - self._began) * (1 - share) / share:,.0f} s left" if share > _ESTIMATE_FROM else ""
        self._tell(f"{self._streams} of {plural(count, 'stream')}, {size_words(self._bytes)}{left}")


async def restore_node(
    backup: Backup,
    secret: Callable[[], str],
    shell: NodeShell,
    options: RepairOptions,
    journal: Journal,
    dialogue: Dialogue,
) -> int:
    """Write the configuration of the node of a shell to its directory, and return the exit status."""
    manifest = backup.manifest
    if manifest.identity is None:
        raise InputError(f"{backup.folder} was saved without the identity. {_other_identity(backup)}")
    node = saved_node(backup, shell.name)
    system = (each.jwt for each in manifest.accounts if each.id == manifest.system_account and each.jwt)
    require_intact(backup, [manifest.identity.file, *system])
    steps = await plan_files(backup, node, decrypt_identity(backup, secret()), shell)
    suffix = f".before-restore-{time.strftime('%Y%m%dT%H%M%SZ', time.gmtime())}"
    dialogue.show(_file_lines(steps, shell, suffix))
    is_allowed = node.name in options.confirmed or all(each.state is not State.DIFFERENT for each in steps)
    if not is_allowed and not options.dry_run and not options.yes and sys.stdin.isatty():
        is_allowed = confirm_by_name(f"This replaces the configuration in {shell.directory}", node.name)
    is_applied, is_needed = False, any(each.changes for each in steps)
    if not is_allowed:
        dialogue.show([f"Nothing was changed. To replace the existing files, add {confirmation(node.name)}"])
    elif is_needed and not options.dry_run and dialogue.agrees(options):
        journal.prepare()
        with locked([journal.directory]):
            await write_files(steps, shell, suffix)
            Recorder(journal, backup_id(manifest), manifest.cluster).write(
                restore_history.NODE, f"Restore the configuration of {node.name}", words=f"in {shell.directory}"
            )
        is_applied = True
    if options.dry_run:
        dialogue.show(["This is a dry run. Nothing was changed."])
    elif is_applied or not is_needed:
        dialogue.show(_next_lines(steps, shell, backup.folder))
    files = [{"path": shell.path(each.path), "origin": each.origin, "existing": each.state.value} for each in steps]
    dialogue.finish({"backup": str(backup.folder), "node": node.name, "applied": is_applied, "files": files})
    return 0 if is_applied or not is_needed or (options.dry_run and is_allowed) else 1


def _other_identity(backup: Backup) -> str:
    """Return where the identity is that a backup lacks."""
    with suppress(OSError):
        for other in whole_backups(backup.folder.parent):
            if other.manifest.identity is not None and other.manifest.operators == backup.manifest.operators:
                return f"The newest backup with it is {other.folder}. Use that folder for this command"
    return "Restore symphony.config and nats.config from another copy"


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
    yield "If any node still has its data, do not start this one: use `symphony-doctor join`."
    yield "If all nodes are new, start Symphony on each, then run on one of them:"
    # the newest backup can be another one than that with the identity
    directory = folder.parent if WHOLE_NAME.fullmatch(folder.name) else folder
    yield f"  {shell_line('symphony-doctor', 'backup', 'restore', str(directory), '--temporary-keys')}"
