"""Restores the streams in restore points, by the plan and the execution of ``backup restore``."""

from __future__ import annotations

import posixpath
import secrets
import shutil
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from datetime import UTC, datetime
from itertools import chain
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from symphony_doctor.backup.kept.export import Place, export_streams
from symphony_doctor.backup.kept.presence import has_messages, has_reached
from symphony_doctor.backup.restore.follower_plan import whole_plan
from symphony_doctor.backup.restore.gaps import lacks_messages
from symphony_doctor.backup.restore.history import Recorder
from symphony_doctor.backup.restore.origins import Key
from symphony_doctor.backup.restore.plan import (
    RestoreAction,
    RestorePlan,
    Selection,
    Situation,
    backup_id,
    is_original,
    is_restored,
)
from symphony_doctor.backup.restore.result import Result
from symphony_doctor.backup.restore.run import LOGIN_LASTS
from symphony_doctor.changes import journal as journals
from symphony_doctor.changes.session import Change, ChangeSession
from symphony_doctor.errors import NotDoneError
from symphony_doctor.formats.backup_manifest import Manifest, SavedAccount, SavedStream
from symphony_doctor.formats.nats.s2 import S2Error
from symphony_doctor.jetstream.closing import is_replacing, restoring
from symphony_doctor.jetstream.errors import FAILURES
from symphony_doctor.model.action import Access
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import confirmation
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.keys import operator_keys, system_account
from symphony_doctor.model.lookup import account_name, by_key
from symphony_doctor.model.restore_points import SECOND_COPIES, KeptStream
from symphony_doctor.model.steps import Aside
from symphony_doctor.model.words import first_few, plural
from symphony_doctor.operations import files, restore_points
from symphony_doctor.repairs.step_io import shells_with_points
from symphony_doctor.safety.node_store import are_stored_streams_known, held_streams
from symphony_doctor.sources.backups import Backup
from symphony_doctor.workflows.backup.restore import (
    READ_SUBJECTS,
    ask_names,
    carry_out,
    read_situation,
    wait_for_meta_group,
)

_READ_POINTS: Final = "backup.read-restore-points"
"""The journal's action that gives some restore points the id of a backup."""


@contextmanager
def snapshot_folder(session: ChangeSession) -> Iterator[Path]:
    """Yield the folder for the snapshots of kept streams. It never has the only copy, so it is removed afterwards."""
    folder = session.journal.directory / "kept-streams"
    shutil.rmtree(folder, ignore_errors=True)
    try:
        yield folder
    finally:
        shutil.rmtree(folder, ignore_errors=True)


async def restore_kept(change: Change) -> str:
    """Compare all restore points, and restore their lost streams. Raises ``NotDoneError`` if one stays in its point."""
    session = change.session
    await wait_for_meta_group(session)
    await change.net.settle(shells_with_points(session))
    await session.observe()
    places = _places(session)
    if not places:
        return "the servers have deleted nothing"

    with snapshot_folder(session) as folder:
        session.dialogue.warn("Reading the restore points ...")
        export = await export_streams(places, folder)
        # first, so that no later run takes such a copy for one that is restored
        await _set_aside(export.second_copies, session)
        backup = Backup(folder, _manifest(session.cluster, export.streams.values(), _first_read_at(session, places)))
        situation = await read_situation(backup, {}, session)
        present = await _present_streams(backup, situation, session)
        continued = _continued_streams(backup, situation) - present
        for place in places:
            old_copies = {(place, key) for key in place.streams & continued}
            await _set_aside(old_copies.difference(export.second_copies), session)
        verified, problems = await _restore(backup, situation, present | continued, session)
    for place in places:
        await restore_points.discard(place.shell, place.path, [KeptStream(*key) for key in place.streams & verified])

    problems += [f"{name}: {reason}" for (_, name), reason in export.unreadable.items()]
    summary = f"the cluster has {plural(len(verified), 'kept stream')} again, with the consumers"
    if not problems:
        return summary
    for problem in problems:
        session.dialogue.warn(f"Not restored: {problem}")
    left = {*export.streams, *export.unreadable} - verified
    names = first_few(sorted(name for _, name in left), 3)
    raise NotDoneError(f"the restore points still have {names}. {problems[0]}")


def _places(session: ChangeSession) -> list[Place]:
    """Return the lost streams of each restore point. Raises ``NotDoneError`` for one that is not ready."""
    shells = session.shells
    places = []
    for node in session.cluster.nodes:
        points = node.store.value.restore_points if isinstance(node.store, Seen) else ()
        for point in points:
            # the most complete copy can be in any of them
            if point.streams is None or node.name not in shells:
                raise NotDoneError(f"cannot read {point.path} on {node.name}")
            if not point.is_compared:
                raise NotDoneError(f"cannot compare {point.path}, until {node.name} runs and has a meta leader")
            streams = frozenset((stream.account, stream.name) for stream in point.streams)
            places.append(Place(shells[node.name], point.path, streams))
    return places


async def _set_aside(copies: Iterable[tuple[Place, Key]], session: ChangeSession) -> None:
    """Turn the copies that the restored ones do not cover into second copies, which only their owners remove."""
    for place, keys in by_key(copies).items():
        folder = Aside(f"{posixpath.dirname(place.path)}/{SECOND_COPIES}").marked(secrets.token_hex(3))
        for key in keys:
            stream = KeptStream(*key)
            target = f"{folder}/{stream.directory}"
            await files.make_directories(place.shell, posixpath.dirname(target))
            await files.move(place.shell, f"{place.path}/{stream.directory}", target, is_aside=True)
            session.dialogue.warn(f"{place.shell.name} has a different copy of {stream.name}. It stays in {folder}")


def _first_read_at(session: ChangeSession, places: Sequence[Place]) -> datetime:
    """Return the time that identifies these restore points as a backup, so that a later run continues this one."""
    points = {posixpath.basename(place.path) for place in places}
    for entry in reversed(session.journal.entries()):
        if entry.action == _READ_POINTS and points.issubset(entry.parameters["points"].split("/")):
            return datetime.fromisoformat(entry.parameters["backup"])
    now = datetime.now(UTC)
    recorder = Recorder(session.journal, now.isoformat())
    recorder.write(_READ_POINTS, "Read the restore points", phase=journals.DONE, points="/".join(sorted(points)))
    return now


def _manifest(cluster: Cluster, streams: Iterable[SavedStream], started_at: datetime) -> Manifest:
    saved = tuple(streams)
    accounts = sorted({stream.account for stream in saved})
    return Manifest(
        started_at=started_at,
        finished_at=started_at,
        cluster=cluster.name,
        operators=tuple(sorted(operator_keys(cluster))),
        system_account=system_account(cluster) or "",
        accounts=tuple(SavedAccount(key, account_name(cluster, key)) for key in accounts),
        streams=saved,
    )


async def _restore(
    backup: Backup, situation: Situation, present: set[Key], session: ChangeSession
) -> tuple[set[Key], list[str]]:
    """Restore the streams that are not ``present``. Return all that the cluster has then, and why others are not."""
    lacking = {saved.key: saved for saved in backup.manifest.streams if saved.key not in present}
    # the restore frees the names in ``begun`` if no server has their stream
    history = replace(situation.history, begun=situation.history.begun | _on_no_disk(session.cluster, lacking))
    situation = replace(
        situation,
        manifest=replace(backup.manifest, streams=tuple(lacking.values())),
        history=history,
        lacks_data=dict.fromkeys(lacking, True),
    )
    plan = _confirmed_plan(situation, session)
    result = Result()
    if plan.changes:
        result = await carry_out(backup, plan, history, Recorder(session.journal, backup_id(backup.manifest)), session)
    for key, folders in result.copies.items():
        session.dialogue.warn(f"The former stream {plan.label(key)} is saved in {', '.join(folders)}")
    for note in (*plan.notes, *result.notes):
        session.dialogue.warn(note)

    verified = present | (lacking.keys() & result.restored.keys())
    # only a later run with its origin rebuilds a mirror
    for step in plan.streams:
        if step.saved.key in plan.mirrors and step.saved.key not in result.restored:
            verified.difference_update(plan.index.origins(step.saved))
    # a mirror that was rebuilt has only the messages that its origin still has
    rebuilt = (verified - present) & plan.mirrors
    problems = [f"{plan.label(key)} was rebuilt from its origin. Run the same command again" for key in sorted(rebuilt)]
    return verified - rebuilt, [*_problems(plan, result), *problems]


async def _present_streams(backup: Backup, situation: Situation, session: ChangeSession) -> set[Key]:
    """Return the kept streams that an interrupted run has restored, or whose data the cluster has anyway."""
    present = set()
    candidates = []
    for saved in backup.manifest.streams:
        live = situation.streams.get(saved.key)
        if live is None or restoring(live.config) or is_replacing(live.config):
            continue
        # only for an unfinished run does the journal show whether a mirror was restored, or merely rebuilt
        history = situation.history
        may_be_rebuilt = live.is_mirror and (saved.key in history.mirrors or saved.key not in history.unfinished)
        if is_restored(history, live) and live.last >= saved.last_seq and not may_be_rebuilt:
            present.add(saved.key)
        elif has_reached(live, saved):
            candidates.append(saved)
    async with session.keys.clients(session.cluster, LOGIN_LASTS) as clients:
        for account, streams in by_key((saved.account, saved) for saved in candidates).items():
            with suppress(S2Error, *FAILURES):
                async with clients.client(Access(account, READ_SUBJECTS)) as client:
                    present.update([saved.key for saved in streams if await has_messages(client, backup, saved)])
    return present


def _continued_streams(backup: Backup, situation: Situation) -> set[Key]:
    """Return the streams that have got newer messages, and whose limits or consumers may have removed the kept ones.

    To replace such a stream would lose the newer messages. Its owner may still need the kept copy.
    """
    continued = set()
    for saved in backup.manifest.streams:
        live = situation.streams.get(saved.key)
        if live is None or restoring(live.config) or is_replacing(live.config):
            continue
        has_continued = is_original(saved, live) and has_reached(live, saved) and live.last > saved.last_seq
        if has_continued and not lacks_messages(backup, saved, live):
            continued.add(saved.key)
    return continued


def _on_no_disk(cluster: Cluster, keys: Iterable[Key]) -> set[Key]:
    """Return the streams that no node has in its store. The former name of a node can still have their assignment."""
    if not all(map(are_stored_streams_known, cluster.nodes)):
        return set()
    held = chain.from_iterable(map(held_streams, cluster.nodes))
    return set(keys) - {(stream.account, stream.name) for stream in held}


def _confirmed_plan(situation: Situation, session: ChangeSession) -> RestorePlan:
    """Plan with the names of ``--yes-destructive``, and ask a person for each further stream that is in the way."""
    confirmed = session.options.confirmed
    plan = whole_plan(situation, Selection(confirmed=confirmed))
    if not session.dialogue.can_ask:
        return plan
    for step in plan.streams:
        if step.action is RestoreAction.UNCONFIRMED:
            session.dialogue.warn(f"Stream {plan.label(step.saved.key)} exists. {step.reason}")
    return whole_plan(situation, Selection(confirmed=confirmed | ask_names(plan, session.dialogue)))


def _problems(plan: RestorePlan, result: Result) -> Iterator[str]:
    """Yield the reason for each stream of a plan that is not restored."""
    for step in plan.streams:
        label = plan.label(step.saved.key)
        if step.action is RestoreAction.UNCONFIRMED:
            yield f"{label} exists. {step.reason}. To save and replace it, add {confirmation(step.confirm_with)}"
        elif step.saved.key not in result.restored:
            yield f"{label}: {result.failed.get(label) or step.reason or 'its origin is not restored'}"
